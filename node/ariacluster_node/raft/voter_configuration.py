"""Voter configurations. Each takes effect when it is appended to the log, committed or not (Raft §4.1).

A configuration is the sorted tuple of the voters' ids.
"""

from bisect import bisect_right
from collections.abc import Collection
from typing import NamedTuple

import msgspec

from ariacluster.domain.errors import AriaClusterError, Conflict, Unavailable

Voters = tuple[str, ...]

_decoder = msgspec.msgpack.Decoder(Voters)


def encode(voters: Collection[str]) -> bytes:
    """Return the voters' ids as the payload of a log entry: a sorted list in MessagePack."""
    return msgspec.msgpack.encode(sorted(voters))


def decode(data: bytes) -> Voters:
    """Return the voters in the payload of a log entry. Raises `ValueError` if it is malformed."""
    return _decoder.decode(data)


def majority(voters: Collection[str]) -> int:
    """Return how many of these voters make a majority."""
    return len(voters) // 2 + 1


class Configuration(NamedTuple):
    """The voters that apply from the log entry with the index `since` on. `since` is 0 if no voters are known yet."""

    since: int
    voters: Voters


UNKNOWN = Configuration(0, ())


class Configurations:
    """The configurations of the snapshot and the log, oldest first. There is always at least one."""

    def __init__(self, base: Configuration = UNKNOWN) -> None:
        self._known = [base]

    @property
    def latest(self) -> Configuration:
        """The configuration in effect: the last in the log, committed or not."""
        return self._known[-1]

    def at(self, index: int) -> Configuration:
        """Return the configuration at `index`, or the oldest known one."""
        position = bisect_right(self._known, index, key=lambda known: known.since)
        return self._known[max(position - 1, 0)]

    def since(self, index: int) -> list[Voters]:
        """Return the configuration at `index` and all later ones."""
        return [self.at(index).voters, *(known.voters for known in self._known if known.since > index)]

    def add(self, index: int, voters: Voters) -> None:
        """Record the voters of the log entry at `index`. Does nothing unless it is newer than the latest configuration."""
        if index > self.latest.since:
            self._known.append(Configuration(index, voters))

    def cut_from(self, index: int) -> bool:
        """Drop the configurations from `index` on. Return whether the voters changed."""
        before = self.latest
        while len(self._known) > 1 and self._known[-1].since >= index:
            self._known.pop()
        return self.latest != before

    def forget_before(self, index: int) -> None:
        """Drop the configurations that were replaced before `index`."""
        oldest = self.at(index)
        self._known = [oldest, *(known for known in self._known if known.since > oldest.since)]


def refusal(
    old: Configuration, new: Voters, *, leader: str, commit: int, fit: Collection[str], present: Collection[str]
) -> AriaClusterError | None:
    """Return why the leader must not change the voters from `old` to `new` now, or None if it may.

    Args:
        commit: The leader's commit index.
        fit: The followers that are up to date enough to become voters.
        present: The followers that have responded recently. The leader always counts as present.
    """
    added, removed = set(new) - set(old.voters), set(old.voters) - set(new)
    if len(added) + len(removed) != 1:
        return Conflict("raft.voters_changed")
    if old.since > commit:
        return Conflict("raft.change_pending")
    if leader in removed:
        return Conflict("raft.remove_leader")
    if added and not added <= set(fit):
        return Unavailable("raft.behind", node=added.pop())
    reachable = {leader, *present}
    if len(reachable.intersection(new)) < majority(new):
        return Conflict("raft.few_voters")
    return None
