"""Show, edit, pause, move, relink and remove single tasks. Responses include the caller's own changes."""

from collections.abc import Iterable, Iterator
from secrets import token_hex

import msgspec

from ariacluster.domain.aria2_options import keeping_page
from ariacluster.domain.errors import Conflict, InvalidTransition, NotFound, StaleAttempt, TaskNotFound
from ariacluster.domain.member import Member
from ariacluster.domain.task import FINAL, Task, TaskState, name_of, spec_hash
from ariacluster.messages import message
from ariacluster.protocol.requests import RelinkRequest, TaskPatch, TrustRequest
from ariacluster.protocol.resources import LocationResource, TaskResource
from ariacluster.time_zones import to_datetime
from ariacluster.units import format_size
from ariacluster_node.cluster.node_liveness import NodeStatuses
from ariacluster_node.files import copy_placement
from ariacluster_node.scheduler import decisions, placement
from ariacluster_node.scheduler.stalled_downloads import stall_reason
from ariacluster_node.state.api_resources import can_keep, location_resource, offline_message, task_resource
from ariacluster_node.state.commands import Cancel, Move, Pause, Remove, Resume, Retry, Submit
from ariacluster_node.state.file_locations import holders_of, locations_of, size_of, stored_bytes
from ariacluster_node.state.origin_servers import allowed_connections
from ariacluster_node.state.replica import Replica
from ariacluster_node.system.clock import Clock
from ariacluster_node.system.status_report import Progress
from ariacluster_node.tasks.submit import Submissions

ACTIONS: dict[str, type[Pause | Resume | Retry | Cancel]] = {
    "pause": Pause,
    "resume": Resume,
    "retry": Retry,
    "cancel": Cancel,
}

MIN_PREFIX = 4
"""Shortest id prefix (hex digits) accepted in place of an id."""

MOVE_ATTEMPTS = 3
"""Attempts per move: the leader may assign a new task at the same moment."""

KEEP_DELAY_MS = 5_000
"""Time for the node that has a kept file to publish it, before another node may request the link again."""


class TaskActions:
    """Changes single tasks, and returns them as API resources."""

    def __init__(
        self,
        replica: Replica,
        node_status: NodeStatuses,
        submissions: Submissions,
        clock: Clock,
    ) -> None:
        self._replica = replica
        self._node_status = node_status
        self._submissions = submissions
        self._clock = clock

    async def edit(self, task_id: str, patch: TaskPatch) -> TaskResource:
        """Change a task's settings. Fields missing in the patch stay as they are."""
        task = self.find(task_id)
        await self._submissions.edit(task.id, patch)
        return self.show(task.id)

    async def run_action(self, action: str, task_id: str) -> TaskResource:
        """Pause, resume, retry or cancel a task."""
        if action not in ACTIONS:
            raise NotFound(
                "request.action", name=repr(action), valid=", ".join([*ACTIONS, "move", "relink", "keep", "trust"])
            )
        task = self.find(task_id)
        await self._replica.change(ACTIONS[action](task.id))
        return self.show(task.id)

    async def move(self, task_id: str, target: Member) -> TaskResource:
        """Move a task to another node, with its partial files if they are reachable. Raises `Conflict` if the task
        can't run there. Needs recent status reports. For a completed task, see `copy`."""
        task = self.find(task_id)
        if task.state is TaskState.COMPLETED:
            return await self.copy(task.id, target, move=True)
        for tries_left in reversed(range(MOVE_ATTEMPTS)):
            task = self.find(task.id)
            self._check_move(task, target)
            command = Move(
                task.id,
                task.attempt + 1,
                target.id,
                message("placement.by_user", node=target.name),
                connections=self._connections(task),
                transfer=self._reachable(task.data_node),
            )
            try:
                await self._replica.change(command)
                break
            except StaleAttempt:
                if not tries_left:
                    raise
        return self.show(task.id)

    async def copy(self, task_id: str, target: Member, *, move: bool = False) -> TaskResource:
        """Copy the files of a completed task to `target`, and return the task that does so. `move`: delete them at their
        first location afterwards."""
        task, copy_id = self.find(task_id), token_hex(8)
        if task.state is not TaskState.COMPLETED:
            raise Conflict("file_error.unfinished", name=name_of(task), state=task.state)
        await self._replica.change(Submit(copy_id, copy_placement.copy_spec(task, target.id, move=move)))
        return self.show(copy_id if copy_id in self._replica.state.tasks else task.id)

    async def relink(self, task_id: str, request: RelinkRequest) -> TaskResource:
        """Give a task another link to the same file. Its partial files are kept."""
        task = self.find(task_id)
        await self._submissions.relink(task, request)
        return self.show(task.id)

    async def keep(self, task_id: str) -> TaskResource:
        """Accept the file of a task that failed because it looks like an error page. The node that has the file publishes it;
        if it is gone, it is downloaded again."""
        task = self.find(task_id)

        def command() -> Retry:
            current = self.find(task.id)
            if not can_keep(current):
                raise InvalidTransition("refused.no_page", id=task.id)
            spec = msgspec.structs.replace(current.spec, options=keeping_page(current.spec.options))
            return Retry(task.id, spec, spec_hash(current.spec), KEEP_DELAY_MS)

        await self._replica.change_current(command)
        return self.show(task.id)

    async def trust(self, task_id: str, request: TrustRequest) -> TaskResource:
        """Retry a failed task with a login that other hosts get, too. Its partial files are kept."""
        task = self.find(task_id)
        await self._submissions.trust(task, request)
        return self.show(task.id)

    async def remove(self, task_id: str, *, data: bool = False) -> str:
        """Stop a task and remove it from the list, with `data` also its files. Return a sentence for the user."""
        task = self.find(task_id)
        await self._replica.change(Remove(task.id, data))
        if not data or task.result is None:
            return f"Task {task.id} removed"
        state, size = self._replica.state, format_size(task.result.total_bytes)
        sentences = [
            f"{state.name_of(place.node)} deletes its files ({size})"
            + ("." if self._reachable(place.node) else " as soon as it is back.")
            for place in locations_of(task)
            if place.node in state.members
        ]
        return " ".join([f"Task {task.id} removed.", *sentences])

    def find(self, task_id: str) -> Task:
        """Return a task by its id or a unique prefix of it. Raises `TaskNotFound` or `Conflict`."""
        tasks = self._replica.state.tasks
        wanted = task_id.lower()
        if (task := tasks.get(wanted)) is not None:
            return task
        found = [t for i, t in tasks.items() if i.startswith(wanted)] if MIN_PREFIX <= len(wanted) < 16 else []
        if len(found) > 1:
            raise Conflict("refused.several_tasks", n=len(found), id=task_id)
        if not found:
            raise TaskNotFound("refused.no_task", id=task_id)
        return found[0]

    def show(self, task_id: str) -> TaskResource:
        """Return the task as an API resource."""
        return self._resource(self.find(task_id), self._names(), self._candidates())

    def resources(self, tasks: Iterable[Task]) -> Iterator[TaskResource]:
        """Return the tasks as API resources, each created when it is read."""
        names, candidates = self._names(), self._candidates()
        return (self._resource(task, names, candidates) for task in tasks)

    # -- inside -------------------------------------------------------------------------------------------------

    def _check_move(self, task: Task, target: Member) -> None:
        """Raise an error if the task can't move to `target`."""
        now = self._clock.now()
        if task.state is TaskState.PAUSED:
            raise Conflict("refused.paused")
        if task.state in FINAL:
            raise InvalidTransition("refused.move_state", state=task.state)
        if task.assigned_to == target.id:
            raise Conflict("refused.on_node", node=target.name)
        candidate = next((c for c in self._candidates() if c.id == target.id), None)
        if candidate is None:
            raise Conflict("refused.node_left", node=target.name)
        if candidate.unavailable_reason:
            raise Conflict("refused.unavailable", reason=candidate.unavailable_reason)
        if task.spec.node not in (None, target.id, target.name):
            raise Conflict("refused.pinned", node=self._replica.state.name_of(task.spec.node))
        tags = target.tags
        if missing := [f"{key}={value}" for key, value in sorted(task.spec.tags.items()) if tags.get(key) != value]:
            raise Conflict("refused.tags", node=target.name, tags=missing)
        if not candidate.has_space_for(task):
            spare, size = format_size(max(0, candidate.free)), format_size(task.size)
            raise Conflict("refused.space", node=target.name, free=spare, size=size)
        if task.state is TaskState.PENDING:
            if task.attempt == 0 and task.spec.not_before > now:
                start = to_datetime(task.spec.not_before)
                raise Conflict("refused.scheduled", time=f"{start:%Y-%m-%d %H:%M:%S}")
            if wait_reason := placement.origin_wait_reason(self._replica.state, task, [target.id], now):
                raise Conflict(wait_reason)

    def _connections(self, task: Task) -> int:
        """Return the connections per origin server: a running task keeps its number, a waiting one gets what the limits
        leave."""
        if task.assigned_to is not None:
            return task.connections
        state = self._replica.state
        granted = allowed_connections(task.spec, state.settings, state.connections_to)
        return 1 if granted is None else granted

    def _reachable(self, node: str | None) -> bool:
        return node in self._replica.state.members and self._node_status.view(node).online

    def _resource(self, task: Task, names: dict[str, str], candidates: list[placement.Candidate]) -> TaskResource:
        state, progress = self._replica.state, self._node_status.progress(task.node, task.id)
        reason = self._reason(task, progress, candidates)
        if task.state is not TaskState.COMPLETED:
            return task_resource(task, progress, names, self._copy_reason(task) or reason, state.settings)
        locations = self._locations(task)
        reason = _unavailable(locations) or self._copy_progress(task) or reason
        resource = msgspec.structs.replace(
            task_resource(task, progress, names, reason, state.settings),
            locations=locations,
            stored_bytes=stored_bytes(task, state.members),
            delivering=copy_placement.is_in_progress(state, task, candidates),
        )
        if locations and task.node not in names:
            return msgspec.structs.replace(resource, worker_id=locations[0].node.id, worker_name=locations[0].node.name)
        return resource

    def _reason(self, task: Task, progress: Progress | None, candidates: list[placement.Candidate]) -> str:
        """Say why a task waits or stalls; otherwise, return the reason in the log."""
        if task.state is TaskState.PENDING:
            return placement.explain(self._replica.state, task, candidates, self._clock.now())
        if task.state is TaskState.DOWNLOADING and progress and progress.stalled_for:
            return stall_reason(60 * progress.stalled_for, progress.connections)
        if (node := task.assigned_to) and (problem := next((c.problem for c in candidates if c.id == node), "")):
            return message("waiting.node", problem=problem)
        return task.reason

    def _locations(self, task: Task) -> list[LocationResource]:
        holders, now = holders_of(task, self._replica.state.members), self._clock.now()
        return [
            location_resource(task, one.location, self._node_status.view(node), now) for node, one in holders.items()
        ]

    def _copy_progress(self, task: Task) -> str:
        """Say how far the copies of a completed task are; empty if none is running."""
        state = self._replica.state
        if not (copies := [copy for copy in state.copies_of(task.id) if copy.assigned_to]):
            return ""
        done = sum(found.completed for copy in copies if (found := self._node_status.progress(copy.node, copy.id)))
        percent = 100 * done // max(1, len(copies) * size_of(task))
        return message("copy.to", nodes=[state.name_of(copy.node or "") for copy in copies], percent=percent)

    def _copy_reason(self, task: Task) -> str:
        """Say where a running task copies its files from; empty if it doesn't."""
        source = self._replica.state.tasks.get(task.source)
        if source is None or task.state is not TaskState.DOWNLOADING:
            return ""
        if source.state is not TaskState.COMPLETED:
            return message("copy.from", nodes=[self._replica.state.name_of(source.node or "")])
        locations = self._locations(source)
        return _unavailable(locations) or message("copy.from", nodes=[one.node.name for one in locations if one.online])

    def _names(self) -> dict[str, str]:
        return {member.id: member.name for member in self._replica.state.members.values()}

    def _candidates(self) -> list[placement.Candidate]:
        return decisions.candidates(self._replica.state, self._node_status.views())


def _unavailable(locations: list[LocationResource]) -> str:
    """Say why nobody can get the files at these locations now; empty if they are available."""
    if not locations:
        return "file_error.node_removed"
    return (
        "" if any(one.online for one in locations) else offline_message(locations[0].node.name, locations[0].last_seen)
    )
