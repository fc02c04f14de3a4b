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
    return msgspec.msgpack.encode(sorted(voters))


def decode(data: bytes) -> Voters:
    return _decoder.decode(data)


def majority(voters: Collection[str]) -> int:
    return len(voters) // 2 + 1


class Configuration(NamedTuple):
    """The voters from entry `since` on; 0 if they are not known yet."""

    since: int
    voters: Voters


UNKNOWN = Configuration(0, ())


class Configurations:
    """The configurations of the snapshot and the log, oldest first. There is always at least one."""

    def __init__(self, base: Configuration = UNKNOWN) -> None:
        self._known = [base]

    @property
    def latest(self) -> Configuration:
        return self._known[-1]

    def at(self, index: int) -> Configuration:
        """Return the configuration at `index`, or the oldest known one."""
        position = bisect_right(self._known, index, key=lambda known: known.since)
        return self._known[max(position - 1, 0)]

    def since(self, index: int) -> list[Voters]:
        """Return the configuration at `index` and all later ones."""
        return [self.at(index).voters, *(known.voters for known in self._known if known.since > index)]

    def add(self, index: int, voters: Voters) -> None:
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
    """Return why the leader must not change from `old` to `new` now, or None.

    `fit`: followers that have all committed entries. `present`: those that responded recently. The leader is both.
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
