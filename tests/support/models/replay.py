"""Apply a recorded log, with snapshots, restarts and a merge, and print a digest of each resulting state.

`python replay.py LOG` needs the sources and `pythons.NEEDS`, and runs on every supported Python version.
"""

import hashlib
import sys
from collections.abc import Iterable, Iterator
from itertools import islice
from pathlib import Path

import msgspec

from ariacluster.domain.task import name_of
from ariacluster_node.events.history_query import history_entry
from ariacluster_node.state import log_codec, snapshot
from ariacluster_node.state.api_resources import task_resource
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import Command, Proposal
from ariacluster_node.state.merge_rules import export_commands
from ariacluster_node.state.state_machine import ApplyResult, apply

RESTART_EVERY = 400
"""Log entries."""


class Recorder:
    """Digests, in order. Each covers all that came before it."""

    def __init__(self) -> None:
        self.digests: list[str] = []
        self._hash = hashlib.sha256()

    def take(self, state: ClusterState, applied: ApplyResult, what: object) -> None:
        """Record the visible effects of an entry."""
        if applied.faults:
            raise AssertionError(f"{what} raised") from applied.faults[0]
        shown = [
            task_resource(row, None, {}, row.reason)
            for change in applied.changes
            if (row := change.after or change.before)
        ]
        self._hash.update(msgspec.json.encode((applied.outcomes, shown, list(map(history_entry, applied.events)))))

    def save(self, state: ClusterState) -> ClusterState:
        """Return the state after a snapshot and restart."""
        chunks = list(log_codec.encode_snapshot(snapshot.take(state)))
        for chunk in chunks:
            self._hash.update(chunk)
        self.digests.append(self._hash.hexdigest())
        again = log_codec.decode_snapshot(chunks)
        assert again.tasks == state.tasks, "rows changed on the way through a snapshot"
        assert list(log_codec.encode_snapshot(snapshot.take(again))) == chunks
        return again


def replay(log: Iterable[bytes]) -> list[str]:
    recorder, state = Recorder(), ClusterState()
    for number, entry in enumerate(log, 1):
        proposal = log_codec.decode_proposal(entry)
        recorder.take(state, apply(state, proposal), proposal)
        if number % RESTART_EVERY == 0:
            state = recorder.save(state)
    state = recorder.save(state)
    other = ClusterState()
    for number, commands in enumerate(_batches(export_commands(state, "old"))):
        received = log_codec.decode_proposal(
            log_codec.encode_proposal(Proposal(id=f"merge {number}", at=1, node="a", commands=commands))
        )
        recorder.take(other, apply(other, received), received)
    assert other.tasks.keys() == state.tasks.keys()
    assert all(name_of(other.tasks[task_id]) == name_of(row) for task_id, row in state.tasks.items())
    recorder.save(other)
    return recorder.digests


def _batches(commands: Iterator[Command]) -> Iterator[tuple[Command, ...]]:
    while batch := tuple(islice(commands, 50)):
        yield batch


if __name__ == "__main__":
    entries = msgspec.msgpack.decode(Path(sys.argv[1]).read_bytes(), type=list[bytes])
    sys.stdout.write(msgspec.json.encode(replay(entries)).decode())
