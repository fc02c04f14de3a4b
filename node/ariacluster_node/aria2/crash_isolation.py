"""Find the download that crashes aria2c."""

from collections.abc import Collection, Iterable
from typing import NamedTuple

ISOLATE_AFTER = 2
"""Crashes of aria2 during a download before that download runs alone."""

ISOLATION_S = 30.0
"""Seconds that a suspect download must run alone to be cleared; doubled each time it is isolated again. Most crash
aria2 at once, some only after a while."""

MAX_ISOLATION_S = 480.0
"""Longest isolation, in seconds."""

FORGET_AFTER_S = 600.0
"""Seconds after which a crash is no longer related to the next one."""


class AttemptRef(NamedTuple):
    """One attempt of a task on this node."""

    task_id: str
    attempt: int


class CrashingTask(NamedTuple):
    """A download that crashes aria2, and how many crashes it was part of; in the last one it ran alone."""

    attempt: AttemptRef
    crashes: int


class _Record(NamedTuple):
    crashes: int
    last_crash_at: float


class CrashTracker:
    """Find the download that crashes aria2 by running suspects alone. All times are monotonic, in seconds."""

    def __init__(self) -> None:
        self._records: dict[AttemptRef, _Record] = {}
        self._crashing: dict[AttemptRef, int] = {}
        self._clearances: dict[AttemptRef, int] = {}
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
        """Update the isolation. `wanted`: attempts assigned to this node; records of others are dropped. `running`:
        attempts that aria2 has."""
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
        """Clear the record of an attempt: it completed or ran alone long enough."""
        self._records.pop(run, None)
        if run == self._isolated:
            self._isolated, self._isolated_since = None, None

    def held_back(self, wanted: Iterable[AttemptRef]) -> set[str]:
        """Return the ids of the tasks that aria2 must not run now: crashing ones, and during an isolation all
        others."""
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
