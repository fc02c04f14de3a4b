"""Find the download that crashes aria2c."""

from collections.abc import Collection, Iterable
from typing import NamedTuple

ISOLATE_AFTER = 2
"""The number of aria2's crashes during a download after which that download is suspect, and must run alone."""

ISOLATION_S = 30.0
"""The time that a suspect download must run alone, without a crash, to be cleared. It doubles each time that the download is
suspected again, because some downloads crash aria2 only after a while."""

MAX_ISOLATION_S = 480.0
"""The longest time that a suspect download must run alone."""

FORGET_AFTER_S = 600.0
"""The time after which a crash no longer counts against the downloads that were running."""


class AttemptRef(NamedTuple):
    """One attempt of a task on this node."""

    task_id: str
    attempt: int


class CrashingTask(NamedTuple):
    """A download that was found to crash aria2, because aria2 has crashed while it ran alone."""

    attempt: AttemptRef
    crashes: int
    """The number of crashes during which the download was running."""


class _Record(NamedTuple):
    crashes: int
    last_crash_at: float


class CrashTracker:
    """Find the download that crashes aria2 by running suspects alone. All times are monotonic, in seconds."""

    def __init__(self) -> None:
        self._records: dict[AttemptRef, _Record] = {}
        self._crashing: dict[AttemptRef, int] = {}
        self._clearances: dict[AttemptRef, int] = {}
        """The number of times that each attempt has run alone without a crash."""
        self._isolated: AttemptRef | None = None
        self._isolated_since: float | None = None

    @property
    def crashing(self) -> list[CrashingTask]:
        """Downloads that crash aria2 and are still assigned to this node."""
        return [CrashingTask(run, crashes) for run, crashes in sorted(self._crashing.items())]

    def crashed(self, running: Iterable[AttemptRef], now: float) -> None:
        """Record that aria2 crashed while it ran these downloads."""
        active = set(running)
        self._isolated_since = None
        for run in active:
            known = self._records.get(run)
            crashes = known.crashes + 1 if known and now - known.last_crash_at < FORGET_AFTER_S else 1
            self._records[run] = _Record(crashes, now)
            if len(active) == 1 and crashes > ISOLATE_AFTER:
                self._crashing[run] = crashes
                self.clear(run)

    def observe(self, wanted: Collection[AttemptRef], running: Collection[AttemptRef], now: float) -> None:
        """Forget old crashes, and clear the isolated download once it has run alone for long enough.

        `wanted` are the attempts that are assigned to this node; all others are forgotten. `running` are those that aria2 has.
        """
        for run in [run for run, record in self._records.items() if now - record.last_crash_at >= FORGET_AFTER_S]:
            self.clear(run)
        for run in [run for run in self._records if run not in wanted]:
            self.clear(run)
        for known in (self._crashing, self._clearances):
            for run in [run for run in known if run not in wanted]:
                del known[run]
        if self._isolated is None or set(running) != {self._isolated}:
            self._isolated_since = None
        elif self._isolated_since is None:
            self._isolated_since = now
        elif now - self._isolated_since >= self._isolation_s(self._isolated):
            self._clearances[self._isolated] = self._clearances.get(self._isolated, 0) + 1
            self.clear(self._isolated)

    def clear(self, run: AttemptRef) -> None:
        """Stop suspecting an attempt, because it has completed or has run alone for long enough."""
        self._records.pop(run, None)
        if run == self._isolated:
            self._isolated, self._isolated_since = None, None

    def held_back(self, wanted: Iterable[AttemptRef]) -> set[str]:
        """Return the ids of the tasks that aria2 must not run now, and choose the next suspect to run alone if there is none.

        These are the tasks that crash aria2, and while a suspect runs alone, all other tasks.
        """
        assigned = set(wanted)
        suspects = sorted(run for run in assigned if self._needs_isolation(run))
        if self._isolated not in suspects:
            self._isolated, self._isolated_since = (suspects[0] if suspects else None), None
        blocked = assigned & self._crashing.keys()
        if self._isolated is not None:
            blocked |= assigned - {self._isolated}
        return {run.task_id for run in blocked}

    def _needs_isolation(self, run: AttemptRef) -> bool:
        record = self._records.get(run)
        return record is not None and record.crashes >= ISOLATE_AFTER

    def _isolation_s(self, run: AttemptRef) -> float:
        return min(MAX_ISOLATION_S, ISOLATION_S * (1 << self._clearances.get(run, 0)))
