"""Show, edit, pause, move, relink and remove single tasks. Each response already includes the change that was requested."""

import asyncio
import re
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial

import msgspec

from ariacluster.domain.aria2_options import keeping_page
from ariacluster.domain.errors import (
    Conflict,
    Duplicate,
    InvalidTransition,
    NoQuorum,
    NotFound,
    StaleAttempt,
    TaskNotFound,
    UnknownOutcome,
    by_code,
)
from ariacluster.domain.member import Member, RemovedMember
from ariacluster.domain.task import DOWNLOADED, FINAL, CopyJob, CopyState, Task, TaskState, name_of
from ariacluster.domain.task_spec import spec_hash
from ariacluster.messages import message, to_text
from ariacluster.protocol.requests import RelinkRequest, TaskPatch, TrustRequest
from ariacluster.protocol.task_resources import TaskResource
from ariacluster.time_zones import to_datetime
from ariacluster.timing import loop_time
from ariacluster.units import format_size
from ariacluster_node.cluster.node_liveness import NodeStatuses
from ariacluster_node.files.copy_placement import folder_to_leave
from ariacluster_node.files.location_resources import holder_gone
from ariacluster_node.scheduler import decisions, placement
from ariacluster_node.state.api_resources import can_keep
from ariacluster_node.state.commands import (
    Assign,
    Cancel,
    Command,
    Edit,
    Move,
    Pause,
    ReleaseCopy,
    Remove,
    Resume,
    Retry,
    SetQueuePosition,
    StopSeeding,
    Verify,
    WantCopy,
)
from ariacluster_node.state.file_locations import (
    folders_of,
    keeping_folders,
    occupied_folders,
    size_of,
    target_folders,
)
from ariacluster_node.state.keepers import refuse_taken_folder
from ariacluster_node.state.origin_servers import allowed_connections
from ariacluster_node.state.queue import urgent_position
from ariacluster_node.state.replica import Replica
from ariacluster_node.state.retry import checksum_failure
from ariacluster_node.system.clock import Clock
from ariacluster_node.system.concurrency import in_turns
from ariacluster_node.tasks.attention_index import AttentionIndex
from ariacluster_node.tasks.submit import Submissions, valid_paths
from ariacluster_node.tasks.task_descriptions import TaskResources, keeping_nodes, spared_keepers

DROP_TIMEOUT_S = 5.0
"""Seconds for which a removal waits for the deletion of a temporary copy. Its node may be offline."""

ACTIONS: dict[str, Callable[[str], Command]] = {
    "pause": Pause,
    "resume": Resume,
    "retry": Retry,
    "cancel": Cancel,
    "verify": Verify,
    "start-seeding": partial(Resume, starts_seeding=True),
    "stop-seeding": StopSeeding,
}
"""The actions that need nothing but a task's id, by their name in the API, each with its command."""

MIN_PREFIX = 4
"""Shortest id prefix (hex digits) accepted in place of an id."""

MAX_NAMED_MATCHES = 10
"""Maximum number of matching tasks that the error about an ambiguous name lists."""

MOVE_ATTEMPTS = 3
"""How often a move is tried. A try fails if the leader assigns the task at the same moment."""

KEEP_DELAY_MS = 5_000
"""Delay before a task runs again after the user has accepted its file that looked like an error page.

In this time, the node that has the file publishes it, so that no other node requests the link again.
"""


@dataclass
class TaskActions:
    """Changes single tasks, and returns them as API resources."""

    replica: Replica
    node_status: NodeStatuses
    submissions: Submissions
    attention: AttentionIndex
    clock: Clock
    why_unlinked: Callable[[Task], str]
    """Returns a message if a model can't be linked into the Hugging Face cache, and else an empty string."""
    drop_moved_files: Callable[[Task], Awaitable[None]]
    """Awaited before a task gets another keeper."""

    async def edit(self, task_id: str, patch: TaskPatch, login: str = "") -> TaskResource:
        """Change a task's settings. Fields that are missing in the patch stay as they are.

        `login` is a new `user:password` for the link of a group.
        """
        task = self.find(task_id)
        if patch.first:
            is_scheduled = task.spec.not_before > self.clock.now() and patch.not_before is msgspec.UNSET
            if is_scheduled or task.state is TaskState.PAUSED:
                raise Conflict("refused.not_first", name=name_of(task))
            patch = msgspec.structs.replace(patch, priority="urgent")
        if patch.deliver_to and patch.deliver_to != task.spec.deliver_to:
            await self._prepare_for_keepers(task, patch.deliver_to)
        if not await self._correct_checksum(task, patch):
            await self.submissions.edit(task.id, patch, login=login)
        edited = self.find(task.id)
        if patch.first and edited.state in (TaskState.PENDING, TaskState.QUEUED):
            await self._put_first(edited)
        if patch.deliver_to and edited.spec.deliver_to == task.spec.deliver_to and edited.state is TaskState.COMPLETED:
            # Naming the same target again changes nothing in the spec, but asks for a copy that was removed from there.
            folders = folders_of(self.replica.state.members)
            targets = target_folders(edited, folders)
            if len(targets) == 1 and targets[0] not in keeping_folders(edited, folders) and not edited.is_dry_run:
                return await self.copy(task.id, folders[targets[0]].members[0])
        return self.show(task.id)

    async def run_action(self, action: str, task_id: str) -> TaskResource:
        """Run one of the `ACTIONS` on a task, and return the changed task."""
        if action not in ACTIONS:
            raise NotFound(
                "request.action", name=repr(action), valid=", ".join([*ACTIONS, "move", "relink", "keep", "trust"])
            )
        task = self.find(task_id)
        if action == "retry":
            await self.refresh_copies([task.id])
        await self.replica.change(ACTIONS[action](task.id))
        return self.show(task.id)

    async def refresh_copies(self, task_ids: Iterable[str]) -> None:
        """Make the nodes check that they still have the files of these tasks, because a user may have deleted them."""
        await self.submissions.refresh_copies(task_ids)

    async def move(self, task_id: str, target: Member, source: Member | RemovedMember | None = None) -> TaskResource:
        """Move a task to the node `target`. Raises `Conflict` if the task can't run there.

        An unfinished task takes its partial files along if their node is online. This needs recent status reports.

        For a downloaded task or a group, the files are copied to `target`, and then deleted from `source`. By default, that is
        their first location.
        """
        task = self.find(task_id)
        folders = folders_of(self.replica.state.members)
        if task.is_group or task.result:
            held = keeping_folders(task, folders)
            return await self.copy(task.id, target, replaces=folder_to_leave(task, held, target, source))
        for tries_left in reversed(range(MOVE_ATTEMPTS)):
            task = self.find(task.id)
            self._check_move(task, target)
            command = Move(
                task.id,
                task.attempt + 1,
                target.id,
                message("placement.by_user", node=target.name),
                connections=self._connections(task),
                transfer=self.node_status.is_online(task.data_node),
            )
            try:
                await self.replica.change(command)
                break
            except StaleAttempt:
                if not tries_left:
                    raise
        return self.show(task.id)

    async def copy(self, task_id: str, target: Member, *, replaces: str = "") -> TaskResource:
        """Copy the files of a downloaded task or a group to `target`, or check and repair the files that it has already.

        For a move, `replaces` is the id of the download folder whose copy is deleted once the new one is complete.
        """
        task = self.find(task_id)
        if task.state not in DOWNLOADED and not task.is_group:
            raise Conflict("file_error.unfinished", name=name_of(task), state=task.state)
        if task.is_dry_run:
            raise Conflict("file_error.dry_run")
        folders = folders_of(self.replica.state.members)
        if task.result and not any(copy.folder in folders for copy in task.copies):
            raise Conflict(holder_gone(self.replica.state, task))
        await self._prepare_for_keepers(task, target.id)
        await self.replica.change(WantCopy(task.id, target.folder, CopyJob.USER, replaces))
        return self.show(task.id)

    async def _prepare_for_keepers(self, task: Task, deliver_to: str) -> None:
        """Get the task ready for these nodes. Raises `Duplicate` if another group has its folder on one of them."""
        placed = msgspec.structs.replace(task.spec, deliver_to=deliver_to)
        if task.is_group and (refusal := refuse_taken_folder(self.replica.state, placed, [task.id])):
            raise Duplicate(refusal.detail, task=refusal.task)
        await self.drop_moved_files(task)

    async def remove_copy(self, task_id: str, node: Member) -> TaskResource:
        """Have `node` delete its copy of a task's files once another copy is proved. Raises `Conflict` for the last copy."""
        task = self.find(task_id)
        copy = task.copy_in(node.folder)
        if task.result and (copy is None or (copy.state is CopyState.WANTED and not copy.job)):
            raise Conflict("file_error.no_copy", name=name_of(task), node=node.name)
        # A copy that the user has deleted by hand must not count as the one that stays.
        await self.refresh_copies([task.id])
        await self.replica.change(ReleaseCopy(task.id, node.folder))
        return self.show(task.id)

    async def relink(self, task_id: str, request: RelinkRequest, *, by_admin: bool) -> TaskResource:
        """Give a task another link to the same file. Its partial files are kept."""
        task = self.find(task_id)
        await self.submissions.relink(task, request, by_admin=by_admin)
        return self.show(task.id)

    async def keep(self, task_id: str) -> TaskResource:
        """Accept the file of a task that has failed because the file looks like an error page.

        The node that has the file publishes it. If the file is gone, it is downloaded again. So are a group's refused files.
        """
        task = self.find(task_id)

        def command() -> Retry:
            current = self.find(task.id)
            if not can_keep(current):
                raise InvalidTransition("refused.no_page", id=task.id, name=name_of(task))
            spec = msgspec.structs.replace(current.spec, options=keeping_page(current.spec.options))
            return Retry(task.id, spec, spec_hash(current.spec), 0 if task.is_group else KEEP_DELAY_MS)

        await self.replica.change_current(command)
        return self.show(task.id)

    async def trust(self, task_id: str, request: TrustRequest) -> TaskResource:
        """Retry a failed task with a new login, which may also be sent to the hosts in the request. Partial files are kept."""
        task = self.find(task_id)
        await self.submissions.trust(task, request)
        return self.show(task.id)

    async def drop_seeded_copies(self, task_ids: Iterable[str]) -> None:
        """Stop the torrents that seed from a temporary copy, and wait a moment for its deletion.

        Once a task has left the list, no node can prove another copy, so the temporary one would stay for good.
        """

        def has_temporary_copy(task_id: str) -> bool:
            task = self.replica.state.tasks.get(task_id)
            return (
                task is not None
                and task.state is TaskState.COMPLETED
                and any(copy.is_temporary for copy in task.copies)
            )

        seeding = [
            task_id for task_id in task_ids if task_id in self.replica.state.seeding and has_temporary_copy(task_id)
        ]
        if not seeding:
            return
        await self.replica.propose([StopSeeding(task_id) for task_id in seeding])
        deadline = loop_time() + DROP_TIMEOUT_S
        while any(map(has_temporary_copy, seeding)) and loop_time() < deadline:  # noqa: ASYNC110
            await asyncio.sleep(DROP_TIMEOUT_S / 50)

    async def remove(self, task_id: str, *, data: bool = False) -> str:
        """Stop a task and remove it from the list, and return a confirmation for the user.

        With `data`, delete its files, too. Raises `UnknownOutcome` if the leader is lost meanwhile and other nodes have files.
        """
        before = self.find(task_id)
        await self.drop_seeded_copies([] if data else [before.id])
        task = self.find(before.id)
        shown = self.show(task.id)
        sizes = await self.stored_sizes([task.id] if data else [])
        folders = folders_of(self.replica.state.members)
        with self.deleting_from(sizes.keys()):
            await self.replica.change(Remove(task.id, data))
        spared = spared_keepers(self.replica, task, folders)
        if data and spared:
            return to_text(message("standalone.deleted_here", id=task.id, name=name_of(task), nodes=spared))
        sentences = [f"Removed {shown.name} from the list."]
        if task.data_node and not task.is_group:
            sentences.append("Its partial download is deleted.")
        if task.is_model and task.result and not data:
            sentences.append(to_text(message("hub_mirror.ends_offline_use", names=[shown.name])))
        if task.is_cache and not data:
            sentences.append(to_text("hub_mirror.ends_eviction"))
        holders = shown.locations or shown.partial
        # The temporary copy of a seeder stays, too, if it could not be deleted in time.
        staying = [place for place in holders if before.seeding or not place.temporary] or holders
        places = [f"{place.node.name}:{place.path}" for place in staying]
        if places and not data and (task.result or task.attempt):
            files = "files" if task.result else "finished files"
            # This sentence has no period, because a user who copies the path would copy the period with it.
            sentences.append(f"Its {files} stay at {', '.join(places)}")
        if data and task.checks_existing_files and task.result and task.result.home_bytes:
            sentences.append("The files that were there before the download stay.")
            sizes.pop(task.result.folder, None)
        bound = "" if task.result else "up to "
        for node in (folders[folder].node_for(task) for folder in sizes if folder in folders):
            when = "" if self.node_status.is_online(node.id) else " as soon as it is back"
            sentences.append(f"{node.name} deletes its files ({bound}{format_size(sizes[node.folder])}){when}.")
        if sizes and task.spec.checksum:
            sentences.append("If the file was there before the download, it stays.")
        return " ".join(sentences)

    @contextmanager
    def deleting_from(self, folders: Collection[str]) -> Iterator[None]:
        """Raise `UnknownOutcome` if this node loses its leader while the block deletes files in other download folders.

        This node then deletes its own files alone. But the command may also be in the Raft log already, and the next election
        decides whether it is committed. So nobody can tell yet whether the other nodes delete their files or keep them.
        """
        was_standalone = self.replica.standalone
        yield
        has_lost_leader = self.replica.standalone and not was_standalone
        if has_lost_leader and any(folder != self.replica.folder for folder in folders):
            raise UnknownOutcome("standalone.deletion_unconfirmed")

    async def stored_sizes(self, task_ids: Iterable[str]) -> Counter[str]:
        """Return the bytes that deleting these tasks frees at most in each download folder."""
        state, sizes = self.replica.state, Counter[str]()
        folders = folders_of(state.members)
        async for task_id in in_turns(task_ids):
            if (task := state.tasks.get(task_id)) and (task.result or (task.is_group and task.attempt)):
                occupied = occupied_folders(task)
                if spared_keepers(self.replica, task, folders):
                    occupied = [self.replica.folder]
                sizes.update({folder: size_of(task) for folder in occupied if folder in folders})
        return sizes

    def find(self, task_id: str) -> Task:
        """Return a task by its id or a unique prefix of it, or a group by its name. Raises `TaskNotFound` or `Conflict`."""
        tasks = self.replica.state.tasks
        wanted = task_id.lower()
        if (task := tasks.get(wanted)) is not None:
            return task
        found = [t for i, t in tasks.items() if i.startswith(wanted)] if MIN_PREFIX <= len(wanted) < 16 else []
        # A server may choose a group's name, which must not stand in for the id of a removed task.
        named = [] if re.fullmatch("[0-9a-f]{16}", wanted) else self._groups_named(task_id.removesuffix("/"))
        found += named
        if len(found) > 1 and named:
            matches = [self._with_keepers(task) for task in found[:MAX_NAMED_MATCHES]]
            raise Conflict("group.ambiguous", n=len(found), id=task_id, matches=matches)
        if len(found) > 1:
            raise Conflict("refused.several_tasks", n=len(found), id=task_id)
        if not found and self.replica.standalone and not self.replica.decides_alone(wanted):
            raise NoQuorum("standalone.unknown_task", id=task_id)
        if not found:
            raise TaskNotFound("refused.no_task", id=task_id)
        return found[0]

    def show(self, task_id: str) -> TaskResource:
        """Return the task as an API resource."""
        return next(self.resources([self.find(task_id)]))

    def resources(self, tasks: Iterable[Task]) -> Iterator[TaskResource]:
        """Return an iterator that converts the tasks to API resources one at a time."""
        return map(self.describer().describe, tasks)

    def describer(self) -> TaskResources:
        """Return the object that describes tasks as the nodes see them at this moment."""
        return TaskResources(self.replica, self.node_status, self.attention, self.clock.now(), self.why_unlinked)

    # -- inside -------------------------------------------------------------------------------------------------

    async def _correct_checksum(self, task: Task, patch: TaskPatch) -> bool:
        """Edit and retry a task that has failed its checksum, if the patch has another one. Return whether it has."""
        if patch.checksum is msgspec.UNSET:
            return False
        await self.replica.sync_for_write(fall_back=True)  # This node may not know of the failure yet.
        task, state = self.find(task.id), self.replica.state
        if not checksum_failure(task) or (spec := self.submissions.patched(task, patch)).checksum == task.spec.checksum:
            return False
        corrected = msgspec.structs.replace(task.spec, checksum=spec.checksum)
        commands: list[Command] = [Retry(task.id, corrected, spec_hash(task.spec))]
        if patch != TaskPatch(checksum=patch.checksum):
            spec = msgspec.structs.replace(spec, client_paths=valid_paths(task.spec, spec))
            commands.append(Edit(task.id, spec, spec_hash(corrected)))
        edit_count = len(commands)
        # The leader might prefer a node with a free slot, which would download the file again. The check needs no slot.
        holder = state.members.get(task.data_node or "")
        may_start = spec.not_before <= self.clock.now() and state.downloads_left() > 0 and not self.replica.standalone
        if (
            holder
            and may_start
            and self.node_status.is_online(holder.id)
            and holder.may_run(spec.node, spec.tags.items())
        ):
            reason = message("placement.chosen", node=holder.name, reasons=["placement.files"])
            commands.append(Assign(task.id, task.attempt + 1, holder.id, reason, connections=self._connections(task)))
        outcomes = await self.replica.propose(commands)
        if refusal := next(filter(None, outcomes[:edit_count]), None):
            raise by_code(refusal.code)(refusal.detail)
        return True

    async def _put_first(self, task: Task) -> None:
        """Move a waiting task to the front of the queue. Its priority alone would leave it behind old and other urgent ones."""
        state = self.replica.state
        idle = (other.queue_position for node in state.busy_nodes() for other in state.idle_at(node))
        front = min([urgent_position(task), *state.queue.first_positions(), *idle])
        await self.replica.change(SetQueuePosition(task.id, front - 1))

    def _groups_named(self, name: str) -> list[Task]:
        """Return the groups with this name. If this node keeps any of them, return only those."""
        state = self.replica.state
        named = [group for group in map(state.tasks.__getitem__, state.groups) if group.spec.out == name]
        folders, me = folders_of(state.members), state.members.get(self.replica.node_id)
        return [group for group in named if me and me.folder in keeping_folders(group, folders)] or named

    def _with_keepers(self, task: Task) -> str:
        """Return the task's id with the names of the nodes that keep it: `3f2a… (nas, laptop)`."""
        keepers = keeping_nodes(task, folders_of(self.replica.state.members))
        return f"{task.id} ({', '.join(node.name for node in keepers)})" if keepers else task.id

    def _check_move(self, task: Task, target: Member) -> None:
        """Raise an error if the task can't move to `target`."""
        now = self.clock.now()
        if task.state is TaskState.PAUSED:
            raise Conflict("refused.paused")
        if task.state in FINAL:
            raise InvalidTransition("refused.move_state", state=task.state)
        if task.assigned_to == target.id:
            raise Conflict("refused.on_node", node=target.name)
        candidate = next((c for c in self._candidates() if c.id == target.id), None)
        if candidate is None:
            raise Conflict("refused.node_left", node=target.name)
        if reason := candidate.unavailable_reason or candidate.disk_obstacle(task.spec.destination):
            raise Conflict("refused.unavailable", reason=reason)
        if task.spec.node and task.spec.node not in target.references:
            raise Conflict("refused.pinned", node=self.replica.state.name_of(task.spec.node))
        tags = target.tags
        if missing := [f"{key}={value}" for key, value in sorted(task.spec.tags.items()) if tags.get(key) != value]:
            raise Conflict("refused.tags", node=target.name, tags=missing)
        if reason := candidate.torrent_obstacle(task.torrent_use):
            raise Conflict("refused.bittorrent", reason=reason)
        if not candidate.has_space_for(task):
            spare, size = format_size(max(0, candidate.free_for(task.spec.destination))), format_size(task.size)
            raise Conflict("refused.space", node=target.name, free=spare, size=size)
        if task.state is TaskState.PENDING:
            if task.attempt == 0 and task.spec.not_before > now:
                start = to_datetime(task.spec.not_before)
                raise Conflict("refused.scheduled", time=f"{start:%Y-%m-%d %H:%M:%S}")
            if wait_reason := placement.origin_wait_reason(self.replica.state, task, [target.id], now):
                raise Conflict(wait_reason)

    def _connections(self, task: Task) -> int:
        """Return how many connections per server a task may use after a move.

        A running task keeps its number, and a waiting one gets what the connection limits leave.
        """
        if task.assigned_to is not None:
            return task.connections
        state = self.replica.state
        granted = allowed_connections(task.spec, state.settings, state.connections_to)
        return 1 if granted is None else granted

    def _candidates(self) -> list[placement.Candidate]:
        return decisions.candidates(self.replica.state, self.node_status.views())
