"""The promises, checked against the committed log, the nodes' tables and the answers that the user got."""

from collections import defaultdict
from collections.abc import Iterator
from typing import TYPE_CHECKING

import msgspec

from ariacluster.domain.task import Task, TaskState
from ariacluster_node.raft.core_interfaces import Status
from ariacluster_node.state import log_codec
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import Proposal, Release
from ariacluster_node.state.state_machine import apply
from tests.support.models.state_changes import illegal_changes

from .group_checks import GroupChecks
from .machine import NODE_TIMEOUT_S, SLOTS, HomeNode, Machine, is_repeatable
from .path_checks import PathChecks

if TYPE_CHECKING:
    from .rounds import Round

STUCK_S, FETCHING_S = 15, 65
"""The longest wait for a free slot's next download, and the additional wait for partial data from another node."""

GAP_MEMORY_S = 600


class Checks:
    """`truth`: the state after all commits. `voters`: those of the latest leader."""

    def __init__(self, home: Round) -> None:
        self._home = home
        self.groups = GroupChecks(home)
        self.paths = PathChecks(home)
        self.voter_changes = 0
        self.truth = ClusterState()
        self.voters: set[str] = set()
        self.submitted: dict[str, Machine] = {}
        self.accepted: list[str] = []
        self.requests: dict[str, list[tuple[str, bool]]] = defaultdict(list)
        """The actions on each task that may have had an effect, and whether they were confirmed."""
        self.pieces: dict[tuple[str, str], int] = {}
        """The progress of unfinished downloads, by node and task."""
        self._log: dict[int, bytes] = {}
        self._leaders: dict[int, Machine] = {}
        self._owners: dict[str, set[str | None]] = defaultdict(set)
        self._completed: dict[HomeNode, set[str]] = defaultdict(set)
        self._waited_s: dict[tuple[HomeNode, str], int] = {}
        self._moved_early_at: dict[tuple[str, str, float | None], float] = {}
        """The start of the last gap in which a task has moved early: by its node, the leader, and the start of that lead."""

    def on_entry(self, index: int, payload: bytes) -> None:
        if index in self._log:
            if self._log[index] != payload:
                self._home.fail(f"the logs differ at entry {index}")
            return
        self._log[index] = payload
        proposal = log_codec.decode_proposal(payload)
        for command in proposal.commands:
            if isinstance(command, Release) and 0 < command.silent_ms < 1000 * NODE_TIMEOUT_S:
                self._on_early_release(proposal, command)
        applied = apply(self.truth, proposal)
        for command, outcome in zip(proposal.commands, applied.outcomes, strict=True):
            self._home.on_commit(type(command).__name__)
            self._home.note(f"commits {msgspec.json.encode(command).decode()} {type(command).__name__} {outcome or ''}")
        for problem in illegal_changes(proposal, applied.changes):
            self._home.fail(problem)
        for before, after in applied.changes:
            if after:
                self._owners[after.id].add(after.assigned_to)
            if after and after.listing:  # A sync or a further keeper makes it run again.
                self._on_group_changed(before, after)
            elif before and after and before.state is TaskState.COMPLETED is not after.state:
                self._home.fail(f"a completed task is {after.state} again: {after.id}")

    def _on_early_release(self, proposal: Proposal, release: Release) -> None:
        task = self.truth.current(release.task, release.attempt)
        leader = next(machine for machine in self._home.machines.values() if machine.id == proposal.node)
        if not isinstance(task, Task) or task.node not in self.truth.members or leader.node is None:
            return
        if task.state is TaskState.DOWNLOADING and not (task.is_group or is_repeatable(task.id)):
            self._home.fail(f"a download that may not be repeatable has moved early: {task.id}")
        if self.truth.members[task.node].absence == "stopped":
            self._home.fail(f"an announced restart has moved {task.id} early")
        key = task.node, leader.id, leader.node.wiring.node_status._leading_since
        began_s = (proposal.at - release.silent_ms) / 1000
        if 1 < began_s - self._moved_early_at.get(key, began_s) < GAP_MEMORY_S:
            self._home.fail(f"a further gap has moved {task.id} early")
        self._moved_early_at[key] = began_s

    def _on_group_changed(self, before: Task | None, after: Task) -> None:
        self._home.group_ids.add(after.id)
        copies = [f"{copy.folder} {copy.state} {copy.job.name} {copy.role}" for copy in after.copies]
        self._home.note(f"{after.id} is {after.state}: {copies}")
        if after.state is TaskState.COMPLETED and not (before and before.state is TaskState.COMPLETED):
            for problem in self.groups.when_completed(after):
                self._home.fail(problem)
        elif after.state is TaskState.FAILED:
            self.groups.on_failed(after)

    def on_status(self, machine: Machine, status: Status) -> None:
        if not status.leads:
            return
        is_new = status.term not in self._leaders
        if self._leaders.setdefault(status.term, machine) is not machine:
            self._home.fail(f"two leaders in term {status.term}")
        if status.term < max(self._leaders):
            return
        before, self.voters = self.voters, set(status.voters)
        if is_new or before == self.voters:
            return
        self._home.on_commit("voters")
        self.voter_changes += 1
        if len(before ^ self.voters) > 1:
            self._home.fail("several voters have changed at once")
        # A silent desktop or laptop counts as asleep, so the promise is only about servers.
        servers = {one.id for one in self.truth.members.values() if one.machine == "server" and not one.vote_released}
        if len(self.voters) < len(before) == 3 and before <= servers and not self.paths.may_cost_a_vote(before):
            self._home.fail("a crash has shrunk three voters, or a short outage, or a learner")

    def on_download(self, machine: Machine, task: str, pieces: int) -> None:
        """Judge the start of a download, which has found this many pieces."""
        self._home.note(f"downloads {task} from piece {pieces}")
        owners = self._owners.get(task, set()) - {None}
        known = machine.running.wiring.replica.committed.tasks.get(task)
        was_waiting = known is not None and known.state is TaskState.PENDING and known.data_node is None
        may_start = self.submitted[task] is machine or (was_waiting and machine.kind == "server")
        if machine.id not in owners and not may_start:
            self._home.fail(f"a minority has taken over {task}")
        if owners <= {machine.id} and pieces < self.pieces.get((machine.id, task), 0) and not self._may(task, "remove"):
            self._home.fail(f"{task} has lost its bytes")

    def every_second(self) -> None:
        waited_s, self._waited_s = self._waited_s, {}
        self.groups.every_second()
        self.paths.every_second()
        for machine in self._home.machines.values():
            if not machine.is_up or (node := machine.node) is None:
                continue
            tasks, active = node.wiring.replica.state.tasks, node.downloader.active()
            active += [one.id for one in tasks.values() if one.listing and one.assigned_to == machine.id]
            for one in tasks.values():
                if one.state is TaskState.COMPLETED and not one.listing:
                    self._completed[node].add(one.id)
                elif one.id in self._completed[node]:
                    self._home.fail(f"a completed task is {one.state} again: {one.id}")
            is_cut_off = node.wiring.replica.stale
            for task_id in self.accepted:
                is_own = self.submitted[task_id] is machine and task_id not in self._owners
                if (task := tasks.get(task_id)) is None:
                    is_due = is_own and not self._may(task_id, "remove")
                else:
                    is_due = task.assigned_to == machine.id or (
                        is_own and is_cut_off and task.state is TaskState.PENDING
                    )
                if is_due and task_id not in active and len(active) < SLOTS:
                    self._waited_s[node, task_id] = waited = waited_s.get((node, task_id), 0) + 1
                    if waited > STUCK_S + (FETCHING_S if task and task.holder else 0):
                        self._home.fail(f"a download is {'stuck' if task else 'lost'} on {machine.name}: {task_id}")

    def when_healed(self) -> Iterator[str]:
        """Yield the promises that don't hold yet."""
        machines, tasks = self._home.machines.values(), self.truth.tasks
        for machine in machines:
            replica = machine.node.wiring.replica if machine.node else None
            if replica is None or replica.stale or replica.state.tasks != tasks:
                yield f"the table of {machine.name} differs"
        for task_id in self.accepted:
            requests, task = self.requests[task_id], tasks.get(task_id)
            if task is None:
                if not self._may(task_id, "remove"):
                    yield f"an accepted download is lost: {task_id}"
            elif ("remove", True) in requests:
                yield f"a removed task is back: {task_id}"
            elif task.state is TaskState.COMPLETED:
                if not any(any((one.folder / "downloads").glob(f"{task_id}*")) for one in machines):
                    yield f"a completed task has no file: {task_id}"
            elif any(task_id in completed for completed in self._completed.values()):
                yield f"a completed task is {task.state} again: {task_id}"
            elif task.state is TaskState.PAUSED:
                if not self._may(task_id, "pause") or (requests[-1] == ("resume", True) and self._is_clear(task_id)):
                    yield f"a task is paused against your will: {task_id}"
            elif requests[-1:] == [("pause", True)] and self._is_clear(task_id):
                yield f"a pause is lost: {task_id}"
            elif not self._home.long_downloads:
                yield f"{task_id} is stuck as {task.state}"
        yield from self.groups.when_healed()
        wanted = 1 if len(machines) < 3 else 3 if len(machines) < 5 else 5
        if len(self.voters) != wanted:
            yield f"there are {len(self.voters)} voters instead of {wanted}"
        kinds = {machine.kind for machine in machines if machine.id in self.voters}
        best = min((machine.kind for machine in machines), key=("server", "desktop", "laptop").index)
        if wanted == 1 and best not in kinds:
            yield f"the only vote is not on the {best}"

    def _may(self, task: str, action: str) -> bool:
        return any(asked == action for asked, _ in self.requests[task])

    def _is_clear(self, task: str) -> bool:
        """Return whether the last request must win: one without an answer may have taken effect later."""
        return all(is_confirmed for _, is_confirmed in self.requests[task])
