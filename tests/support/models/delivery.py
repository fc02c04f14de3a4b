"""The real replicated state and delivery decisions for one task, `t`, with a set of keys as each node's disk."""

from itertools import count
from typing import Any

from ariacluster.domain.member import Member
from ariacluster.domain.task import FileEntry, Result, Task, TaskSpec, TaskState
from ariacluster_node.files import copy_placement
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import Assign, Command, Complete, FilesDeleted, Proposal, Register, Submit
from ariacluster_node.state.file_locations import holders_of
from ariacluster_node.state.state_machine import apply
from tests.support.models import full_scan

LINK = ("http://origin/f",)
RESULT = Result(total_bytes=7, file_count=1, files=(FileEntry("f", 7),))


class DeliveryModel:
    """Each letter of `nodes` is the id and name of a member. `fields`: more fields of the members."""

    def __init__(self, nodes: str, **fields: dict[str, Any]) -> None:
        self.state = ClusterState()
        self.disks: dict[str, set[str]] = {node: set() for node in nodes}
        self.members = {
            node: Member(id=node, name=node, address=node, port=1, raft_address=f"{node}:2", **fields.get(node, {}))
            for node in nodes
        }
        self._numbers = count()
        self.apply(*map(Register, self.members.values()))

    @property
    def task(self) -> Task:
        return self.state.tasks["t"]

    def online(self) -> list[str]:
        return [node for node, member in self.state.members.items() if not (member.lost_since or member.witness)]

    def stored_on(self) -> str:
        """Return the nodes that have the file, once for each copy."""
        return "".join(node * len(keys) for node, keys in self.disks.items())

    def apply(self, *commands: Command) -> list[str | None]:
        """Return the code of each refusal."""
        applied = apply(self.state, Proposal(id=str(next(self._numbers)), at=1, node="a", commands=commands))
        assert not applied.faults
        full_scan.check(self.state)
        return [outcome.code if outcome else None for outcome in applied.outcomes]

    def download(self, **fields: Any) -> None:
        """Complete the task on the node `a`."""
        self.disks["a"].add("t")
        spec = TaskSpec(urls=LINK, **fields)
        self.apply(Submit("t", spec), Assign("t", 1, "a", ""), Complete("t", 1, RESULT, 'etag:"1"'))

    def decide(self) -> list[Command]:
        """Return what the leader would propose."""
        if "t" not in self.state.tasks:
            return []
        plan = copy_placement.plan(self.state, self.task, dict.fromkeys(self.online(), 10**12))
        return [*plan.cleanup, *(self.new_copy(target.id, automatic=True) for target in plan.copy_to)]

    def new_copy(self, node: str, **flags: bool) -> Submit:
        return Submit(f"copy-{next(self._numbers)}", copy_placement.copy_spec(self.task, node, **flags))

    def work(self, node: str) -> list[Command]:
        """Let a node delete and copy files, and return what it would report."""
        deleted = list(self.state.deletions_on(node))
        self.disks[node].difference_update(deleted)
        reports: list[Command] = [FilesDeleted(key) for key in deleted]
        for copy in self.state.copies_of("t"):
            can_copy = not holders_of(self.task, self.state.members).keys().isdisjoint(self.online())
            if copy.spec.node == node and can_copy and copy.state in (TaskState.PENDING, TaskState.QUEUED):
                self.apply(Assign(copy.id, 1, node, ""))
                self.disks[node].add(copy.id)
                reports.append(Complete(copy.id, 1, RESULT))
        return reports

    def settle(self) -> None:
        """Let the leader and all online nodes work until nothing is left to do."""
        for _ in range(10):
            decided = self.apply(*self.decide())
            reported = [self.apply(*self.work(node)) for node in self.online()]
            if not decided and not any(reported):
                return
        raise AssertionError("The copies keep changing.")
