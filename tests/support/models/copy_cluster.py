"""The real state and plan for the copies of one task, `t`, with folders that do as they are told."""

from itertools import count
from typing import Any

from ariacluster.domain.member import Member
from ariacluster.domain.task import CopyState, FileEntry, Result, Task
from ariacluster.domain.task_spec import TaskSpec
from ariacluster_node.files import copy_placement
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import Assign, Command, Complete, DropCopy, Proposal, Register, ReportCopy, Submit
from ariacluster_node.state.file_locations import Folders, copy_hash, folders_of, stored_keepers
from ariacluster_node.state.state_machine import apply
from tests.support.models import full_scan

LINK = ("http://origin/f",)
RESULT = Result(total_bytes=7, file_count=1, files=(FileEntry("f", 7),), manifest="m", attempt=1)


def report(task: Task, folder: str, state: CopyState = CopyState.STORED, **fields: Any) -> ReportCopy:
    """Return the report of a folder that knows this version of the task."""
    manifest, expected = task.result.manifest if task.result else "", copy_hash(task.copy_in(folder))
    return ReportCopy(task=task.id, folder=folder, manifest=manifest, expected=expected, state=state, **fields)


class CopyCluster:
    """Each letter of `nodes` is the id, name and folder of a member. `fields`: more fields of the members."""

    def __init__(self, nodes: str, **fields: dict[str, Any]) -> None:
        self.state = ClusterState()
        self.free = dict.fromkeys(nodes, 10**12)
        self._numbers = count(1)
        for node in nodes:
            member = Member(id=node, name=node, address=node, port=1, raft_address=f"{node}:2", **fields.get(node, {}))
            self.apply(Register(member))

    @property
    def task(self) -> Task:
        return self.state.tasks["t"]

    @property
    def folders(self) -> Folders:
        return folders_of(self.state.members)

    def apply(self, *commands: Command) -> list[str | None]:
        """Return the code of each refusal."""
        number = next(self._numbers)
        applied = apply(self.state, Proposal(id=str(number), at=number, node="a", commands=commands))
        assert not applied.faults
        full_scan.check(self.state)
        return [outcome.code if outcome else None for outcome in applied.outcomes]

    def download(self, **fields: Any) -> None:
        """Download the task on the node `a`."""
        submit = Submit("t", TaskSpec(urls=LINK, **fields))
        assert not any(self.apply(submit, Assign("t", 1, "a", ""), Complete("t", 1, RESULT, 'etag:"1"')))

    def report(self, folder: str, state: CopyState = CopyState.STORED, **fields: Any) -> None:
        assert self.apply(report(self.task, folder, state, **fields)) == [None]

    def plan(self) -> list[Command]:
        return [*copy_placement.plan(self.task, self.folders, self.free)] if "t" in self.state.watched else []

    def jobs(self) -> str:
        """Run the leader's plan to its end, and return the folders that have to fetch files now."""
        for _ in range(10):
            if not (commands := self.plan()):
                return "".join(
                    sorted(copy.folder for copy in self.task.copies if copy.job and copy_placement.may_fetch(self.task))
                )
            assert not any(self.apply(*commands))
        raise AssertionError("The plan keeps changing.")

    def settle(self) -> str:
        """Let all folders that take files do their jobs and drop their temporary copies. Return those that have the files."""
        while ready := [folder for folder in self.jobs() if self.folders[folder].takes_files]:
            self.report(ready[0], arrived=True)
        for folder in self.stored():
            if self.apply(DropCopy("t", folder, self.provers())) == [None]:
                self.report(folder, CopyState.WANTED)
        assert not self.plan()
        return self.stored()

    def provers(self) -> tuple[str, ...]:
        return tuple(sorted(stored_keepers(self.task) & self.folders.keys()))

    def stored(self) -> str:
        return "".join(sorted(copy.folder for copy in self.task.copies if copy.state is CopyState.STORED))
