"""The promises about votes while paths are missing, or a laptop is away. They are judged by the simulated network."""

from collections.abc import Iterator
from itertools import combinations
from typing import TYPE_CHECKING

from .machine import Machine
from .network import API_PORT, RAFT_PORT

if TYPE_CHECKING:
    from .rounds import Round

LASTING_S = 60.0
"""Replaces the five minutes of `LASTING_AFTER_S`, which would make the rounds slow."""

NOTICE_S = 20.0
"""The time that the nodes may take to notice that a path has gone or come back."""


class PathChecks:
    def __init__(self, home: Round) -> None:
        self._home = home
        self._missing_since: dict[frozenset[str], float] = {}
        self._lasted_until: dict[frozenset[str], float] = {}
        self._disturbed_at: dict[str, float] = {}

    def every_second(self) -> None:
        now = self._home.loop.now
        up = [machine for machine in self._home.machines.values() if machine.is_up]
        for machine in self._home.machines.values():
            if machine not in up or not all(map(machine.works_with, up)):
                self._disturbed_at[machine.id] = now
        for one, other in combinations(self._home.machines.values(), 2):
            pair = frozenset({one.id, other.id})
            if one.lacks_path_to(other):
                if now - self._missing_since.setdefault(pair, now) >= LASTING_S - NOTICE_S:
                    self._lasted_until[pair] = now
            else:
                self._missing_since.pop(pair, None)

    def is_steady(self, node: str) -> bool:
        """Return whether all running nodes must know by now that they reach this one."""
        return self._home.loop.now - self._disturbed_at.get(node, 0) > NOTICE_S

    def may_cost_a_vote(self, voters: set[str]) -> bool:
        """Return whether two of these voters have lacked a path for long."""
        now = self._home.loop.now
        return any(pair <= voters and now - until <= NOTICE_S for pair, until in self._lasted_until.items())

    def has_only_raft_to_majority(self, machine: Machine) -> bool:
        """Return whether the machine can follow a leader, but can't send a document to a majority of the voters."""
        voter_ids = self._home.checks.voters
        voters = [one for one in self._home.machines.values() if one.is_up and one.id in voter_ids]

        def reaches_majority(sender: Machine, port: int) -> bool:
            return 2 * sum(sender.reaches(voter, port) for voter in voters) > len(voter_ids)

        may_follow = any(machine.reaches(voter, RAFT_PORT) and reaches_majority(voter, RAFT_PORT) for voter in voters)
        return may_follow and not reaches_majority(machine, API_PORT)

    def when_lasting(self) -> Iterator[str]:
        """Yield the broken promises, after nothing has changed for longer than `LASTING_S`."""
        up = [machine for machine in self._home.machines.values() if machine.is_up]
        leader = next((machine for machine in up if machine.running.wiring.replica.is_active_leader), None)
        voters = [machine for machine in up if machine.id in self._home.checks.voters]
        if leader is None:
            if any(2 * sum(map(voter.works_with, voters)) > len(self._home.checks.voters) for voter in voters):
                yield "a majority of the voters has no leader"
            return
        near = [machine for machine in up if leader.works_with(machine)]
        for machine in up:
            if machine not in near and not machine.running.wiring.replica.standalone:
                yield f"{machine.name} neither gets work nor works on its own"
        if all(machine.is_away for machine in near):
            return
        if any(voter.is_away for voter in voters):
            yield "a laptop that is away votes"
        for one, other in combinations(voters, 2):
            has_observer = any(machine.works_with(one) and machine.works_with(other) for machine in near)
            if one.lacks_path_to(other) and has_observer:
                yield f"{one.name} and {other.name} both vote without a path"
        if near != up and any(all(map(voter.works_with, up)) for voter in voters):
            yield "the leader cuts off a node, although another voter reaches all"
