"""A node with stock pysyncobj, in a process without our patches."""

import contextlib
import itertools
import sys
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec
from pysyncobj import FAIL_REASON, SyncObj, SyncObjConf, replicated

from tests.bench.raft.load import Load, Measured, measured, task
from tests.bench.raft.pipe import Answer, NodeEnd, Question

FILL_ROWS = 100
TIMEOUT_S = 10.0
AGAIN_S = 0.25
"""The retry interval, because a forwarded command may never get a response."""

TICK_S = 0.05
"""The library's default wait for messages, which doesn't count as a pause."""


class Counter(SyncObj):  # the library has no types
    """Counts, and holds rows."""

    def __init__(self, me: str | None, others: list[str], conf: SyncObjConf) -> None:
        super().__init__(me, others, conf)
        # The library treats attributes set after its `__init__` as replicated state.
        self.counted = 0
        self.rows: dict[int, Any] = {}

    @replicated
    def put(self, payload: bytes) -> None:
        self.counted += 1

    @replicated
    def fill(self, first: int) -> None:
        for number in range(first, first + FILL_ROWS):
            self.rows[number] = msgspec.to_builtins(task(number))


class Run:
    """One load with a full window of commands. The library calls back in its own thread."""

    def __init__(self, put: Callable[..., None], load: Load) -> None:
        self._put = put
        self._load = load
        self._payloads = load.payloads()
        self._numbers = itertools.count()
        self._lock = threading.Lock()
        self._open = 0
        self._done = threading.Event()
        self._latencies: list[float] = []
        self._failed = 0

    def measure(self) -> Measured:
        begun = time.perf_counter()
        self._ends = self._last = begun
        self._ends += self._load.seconds
        self._open = self._load.window
        for _ in range(self._load.window):
            self._next()
        self._done.wait(self._load.seconds + TIMEOUT_S)
        with self._lock:
            return measured(self._latencies[:], self._last - begun, self._load, self._failed + self._open)

    def _next(self) -> None:
        number, wanted = next(self._numbers), time.perf_counter()
        if (number > 0 and wanted >= self._ends) or number >= self._load.count:
            with self._lock:
                self._open -= 1
                if not self._open:
                    self._done.set()
            return

        def answered(_: object, reason: int) -> None:
            present = time.perf_counter()
            with self._lock:
                if reason == FAIL_REASON.SUCCESS:
                    self._latencies.append(present - wanted)
                    self._last = present
                else:
                    self._failed += 1
            self._next()

        self._put(self._payloads[number % len(self._payloads)], callback=answered)


class Node:
    """The driver can call the public methods."""

    def open(self, *, name: str, me: str | None, addresses: dict[str, str], folder: str, best: bool) -> None:
        self._name = name
        self._names = {address: node for node, address in addresses.items()}
        others = [address for address in addresses.values() if address != me]
        folder_path = Path(folder)
        folder_path.mkdir(parents=True, exist_ok=True)
        conf = SyncObjConf()
        if best and me is not None:
            conf.appendEntriesUseBatch = False
            conf.journalFile = str(folder_path / "journal")
            conf.fullDumpFile = str(folder_path / "dump")
        self._dump = folder_path / "dump"
        self._object = Counter(me, others, conf)
        self._longest = 0.0
        self._last_tick = time.monotonic()
        self._object.addOnTickCallback(self._ticked)

    def status(self) -> dict[str, Any]:
        known = self._object.getStatus()
        leader = known["leader"]
        return {
            "leader": self._names.get(leader.id) if leader is not None else None,
            "term": known["raft_term"],
            "ready": self._object.isReady(),
            "applied": known["last_applied"],
            "voters": sorted(self._names.values()),
            "followers": {
                name: max(known["commit_idx"] - known.get(f"match_idx_server_{address}", 0), 0)
                for address, name in self._names.items()
                if name != self._name and known.get(f"partner_node_status_server_{address}") == 2
            },
            "rows": len(self._object.rows),
        }

    def load(self, **args: Any) -> Measured:
        return Run(self._object.put, msgspec.convert(args, Load)).measure()

    def commit_one(self) -> None:
        """Commit one command, retrying as needed."""
        committed = threading.Event()
        while not committed.is_set():
            answered = threading.Event()

            def received(_: object, reason: int, answered: threading.Event = answered) -> None:
                if reason == FAIL_REASON.SUCCESS:
                    committed.set()
                answered.set()

            self._object.put(b"one", callback=received)
            answered.wait(AGAIN_S)
            if not committed.is_set():
                time.sleep(0.005)

    def fill(self, *, first: int, rows: int) -> None:
        for number in range(first, first + rows, FILL_ROWS):
            answered = threading.Event()
            self._object.fill(number, callback=lambda *_, answered=answered: answered.set())
            if not answered.wait(TIMEOUT_S):
                raise TimeoutError(f"row {number} was not committed")

    def compact(self) -> dict[str, float]:
        """Take a snapshot and wait until it is written."""
        before = self._dump.stat().st_mtime_ns if self._dump.exists() else 0
        begun = time.monotonic()
        self._object.forceLogCompaction()
        while not self._dump.exists() or self._dump.stat().st_mtime_ns == before:
            if time.monotonic() > begun + 60:
                raise TimeoutError("no snapshot was made")
            time.sleep(0.01)
        return {"seconds": time.monotonic() - begun, "bytes": self._dump.stat().st_size}

    def watch(self) -> None:
        self._longest = 0.0

    def watched(self) -> dict[str, float]:
        return {"tick_ms": max(self._longest - TICK_S, 0.0) * 1000}

    def _ticked(self) -> None:
        present = time.monotonic()
        self._longest = max(self._longest, present - self._last_tick)
        self._last_tick = present


def main() -> None:
    """Serve until the driver exits."""
    end, node = NodeEnd(), Node()
    if any(name.startswith("ariacluster_node") for name in sys.modules):
        raise ImportError("our Raft replaces parts of the library: this would not be stock")

    def answer(question: Question) -> None:
        try:
            value = getattr(node, question.what)(**question.args)
        except Exception as error:
            end.answer(Answer(question.number, error=f"{type(error).__name__}: {error}"))
        else:
            end.answer(Answer(question.number, value))

    for question in end.questions():
        if question.what == "open":
            answer(question)  # in this thread: the library ticks only while its creating thread lives
        else:
            threading.Thread(target=answer, args=(question,), daemon=True).start()


if __name__ == "__main__":
    with contextlib.suppress(KeyboardInterrupt):  # the driver ends it
        main()
