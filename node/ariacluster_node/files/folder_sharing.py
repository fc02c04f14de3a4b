"""Tell a download folder that several nodes share from a copy of it.

A copy, such as a cloned SD card, has the same marker. So two nodes keep the same folder id in the state
only if one has seen a `Trace` that the other has just written. Otherwise:

- If the other node doesn't see the trace, this node gives its folder a new id. The files in it are then found as copies.
- If the other node can't be asked, its disk may have moved here. It loses the id, and must ask in turn when it is back.
  But a folder that lacks files which are listed under its id is an older copy, and gets a new id.
"""

import asyncio
from collections.abc import Callable, Iterable
from contextlib import suppress
from enum import Enum
from math import inf

import structlog
from msgspec.structs import replace

from ariacluster.domain.errors import AriaClusterError, NotReady, Unavailable
from ariacluster.domain.member import Member
from ariacluster.domain.task import Copy, CopyJob, CopyState, Task
from ariacluster_node.cluster.peer_client import PeerClient
from ariacluster_node.files.groups.group_folder import first_outdated
from ariacluster_node.files.groups.group_space import ReadPage
from ariacluster_node.files.proven_deletion import unchanged_report
from ariacluster_node.state.commands import CancelCopy, Command, SetFolder, WantCopy
from ariacluster_node.state.file_locations import folders_of, is_present, target_folders
from ariacluster_node.state.keepers import awaited_copies, pass_on
from ariacluster_node.state.replica import Replica
from ariacluster_node.storage.checked_files import read_in_thread
from ariacluster_node.storage.download_folder import are_related, in_thread
from ariacluster_node.storage.interface import RowsRequest, Trace
from ariacluster_node.storage.manifests import Manifests
from ariacluster_node.storage.stored_files import StoredFiles
from ariacluster_node.system.concurrency import in_turns

log = structlog.get_logger()

ANSWER_S = 3.0
"""Seconds for which a node tries to ask another one for a trace. A node that has just joined may have no link to it yet."""

ASK_AGAIN_S = 0.25
"""Seconds between two of these tries."""


class _Answer(Enum):
    """The result of asking another node for a trace."""

    SHARED = "It sees the trace."
    SEPARATE = "It has another folder with the same id."
    SILENT = "It is offline, or can't look."
    UNABLE = "It runs 0.1.0, or this node can't write a trace. The marker has to be believed."


class FolderSharing:
    """Finds out whether the members with this node's folder id have the same folder, or a copy.

    `enqueue` gets the ids of the tasks whose copies in this folder must be checked.
    """

    def __init__(
        self,
        replica: Replica,
        files: StoredFiles,
        peers: PeerClient,
        read_page: ReadPage,
        enqueue: Callable[[Iterable[str]], None],
    ) -> None:
        self._replica = replica
        self._files = files
        self._folder = files.download_folder
        self._peers = peers
        self._read_page = read_page
        self._enqueue = enqueue
        self._fingerprint = ""
        """The fingerprint of the marker file for which the next two sets hold."""
        self._seen_now: set[str] = set()
        """The ids of the nodes that have been seen to share the folder since this node has started."""
        self._seen_ever: set[str] = set()
        """The ids of those that have been seen to share it at any time. They count as sharing while they can't be asked."""
        self._askers: set[str] = set()
        """The ids of the nodes that have asked this one during its own question, and may give their folders a new id."""
        self._is_renewing = False
        self._former_ids: set[str] = set()
        """The ids that this folder has given up, until the deliveries that it has missed under them are requested."""
        self._known_relatives: set[str] = set()
        """The ids of the related folders since whose appearance the copies that are listed for this one were compared."""

    def others(self) -> list[Member]:
        """Return the other members that have this folder's id, except for the ones that this node has replaced."""
        members = self._replica.state.members
        me = members.get(self._replica.node_id)
        ignored = (me.id, *me.aliases) if me else members
        return [node for node in members.values() if node.folder == self._files.folder and node.id not in ignored]

    def unconfirmed(self) -> list[Member]:
        """Return those of `others` that have to be asked for a trace, or to lose the folder's id."""
        unseen = (member for member in self.others() if member.id not in self._seen_now)
        return [member for member in unseen if is_present(member) or member.id not in self._seen_ever]

    def new_relatives(self) -> set[str]:
        """Return the ids of the members' folders that are related to this one, and that `correct_copies` hasn't seen."""
        folders = (member.folder for member in self._replica.state.members.values())
        return {folder for folder in folders if are_related(folder, self._files.folder)} - self._known_relatives

    def has_relative_among(self, copies: Iterable[Copy]) -> bool:
        """Return whether one of these copies is in a folder that has once had the same id as this one."""
        return any(are_related(copy.folder, self._files.folder) for copy in copies)

    async def settle(self) -> Member | None:
        """See that no member has this folder's id without sharing it. Return one for which that is still open, if any.

        Raises `AriaClusterError`.
        """
        if not self.others():
            return None
        await self._load()
        silent = []
        for member in self.unconfirmed():
            self._askers.discard(member.id)
            answer = await self._ask(member) if is_present(member) else _Answer.SILENT
            if answer is _Answer.SHARED:
                await self._note(member.id, is_shared=True)
            elif answer is _Answer.SEPARATE:
                return await self._separate_from(member)
            elif answer is _Answer.SILENT:
                silent.append(member.id)
        return await self._settle_without(set(silent) - self._seen_ever)

    async def has_trace(self, trace: Trace) -> bool:
        """Answer whether this node sees another one's trace. Raises `AriaClusterError` if it can't tell now."""
        self._askers.add(trace.node)
        is_shared = await read_in_thread(self._folder.has_trace, trace)
        if self._is_renewing or trace.folder != self._files.folder:
            raise NotReady("file_error.outdated")
        await self._load()
        await self._note(trace.node, is_shared=is_shared)
        return is_shared

    async def correct_copies(self) -> None:
        """Deal with the copies that were listed for this folder while it was taken for a related one, but that it lacks.

        It gets the files that were to be delivered to it. The other copies are checked, which takes them off the list.
        """
        relatives, own = self.new_relatives(), self._files.folder
        if not (relatives or self._former_ids):
            return
        me = self._replica.state.members.get(self._replica.node_id)
        joined_at = me.joined_at if me else inf
        for folder in sorted({own, *self._former_ids}):
            lacking, folders = await self.lacking(folder), folders_of(self._replica.state.members)
            # Deliveries from before this node joined were not meant for it, even if they name all nodes.
            recent = (task for task in lacking if (copy := task.copy_in(folder)) and copy.arrived_at >= joined_at)
            if folder == own:
                await self._withdraw_groups(lacking)
            if missed := [task for task in recent if own in target_folders(task, folders)]:
                await self._replica.propose([WantCopy(task.id, own, CopyJob.USER) for task in missed])
            self._enqueue(task.id for task in lacking)
        self._former_ids.clear()
        self._known_relatives |= relatives

    async def _withdraw_groups(self, lacking: list[Task]) -> None:
        """Take this folder's copies of these groups off the list, because they were those of the related folder."""
        for task in lacking:
            if task.is_group and (copy := task.copy_in(self._files.folder)):
                await self._replica.propose([replace(unchanged_report(task, copy), state=CopyState.WANTED)])

    async def _ask(self, member: Member) -> _Answer:
        try:
            request = RowsRequest(task="", trace=await in_thread("storage.cannot_write", self._folder.leave_trace))
        except Unavailable:
            if await self._files.is_away():
                raise
            return _Answer.UNABLE  # Nodes must go on with a full disk, if only to delete files.
        answer = _Answer.SILENT
        with suppress(TimeoutError):
            async with asyncio.timeout(ANSWER_S):
                while answer is _Answer.SILENT:
                    try:
                        has_trace = (await self._peers.fetch_rows(member, request)).has_trace
                        answer = {True: _Answer.SHARED, False: _Answer.SEPARATE, None: _Answer.UNABLE}[has_trace]
                    except AriaClusterError:
                        await asyncio.sleep(ASK_AGAIN_S)
        await in_thread("storage.cannot_delete", self._folder.remove_traces)
        return answer

    async def _separate_from(self, member: Member) -> Member | None:
        """Give this folder a new id. If `member` has just found the same and has joined later, return it instead."""
        me = self._replica.state.members.get(self._replica.node_id, member)
        if member.id in self._askers and (me.joined_at, me.id) < (member.joined_at, member.id):
            return None if me.folder == member.folder else member
        await self._renew(member)
        return None

    async def _settle_without(self, silent: set[str]) -> Member | None:
        """Do the work of `settle` for the members with these ids, which can't be asked."""
        members = [member for member in self.others() if member.id in silent]
        established = [member for member in members if not member.joining]
        is_alone = len(members) == len(self.others())
        if established and is_alone and await self.lacking(self._files.folder):
            await self._renew(established[0])
            return None
        for member in members:
            # Two running nodes that can't reach each other must not keep taking the id from each other.
            if is_present(member) and self._replica.folder != self._files.folder:
                return member
            if member.id not in self._seen_ever:  # It may have asked this node meanwhile.
                log.info("download folder not known to be shared", node=member.name)
                await self._take_id_from(member)
        return None

    async def _take_id_from(self, member: Member) -> None:
        """Make a silent member a folder of its own. The files that were on their way to it go on waiting for it."""
        await self._replica.change(SetFolder(member.id, "", member.folder_away))
        own, me = self._files.folder, self._replica.state.members.get(self._replica.node_id)
        # A node with the member's name is the same machine, whose data folder was emptied.
        if me is None or me.name == member.name or self.others():
            return
        # Requests since this node has had the id may be meant for it.
        until = me.joined_at if me.folder == own else inf
        commands: list[Command] = []
        for task, copy in awaited_copies(self._replica.state, own):
            if copy.changed_at >= until:
                continue
            if copy.job is CopyJob.USER:
                commands += pass_on(task, copy, member.id)
            elif copy.job is CopyJob.DELIVERY and task.spec.deliver_to in member.references:
                commands.append(CancelCopy(task.id, own, copy.job))  # The leader requests it again for the target.
        if commands:
            await self._replica.propose_to_cluster(commands)

    async def _renew(self, other: Member) -> None:
        former_id, self._is_renewing = self._files.folder, True
        try:
            await in_thread("storage.cannot_write", self._folder.marker.renew)
        finally:
            self._is_renewing = False
        self._former_ids.add(former_id)
        log.info("download folder is a copy, and now has its own marker", other=other.name)

    async def lacking(self, folder: str) -> list[Task]:
        """Return the tasks that list an intact copy under this folder id, but whose files this node's folder has never had."""
        listed = [
            (task, task.result.manifest)
            async for task in in_turns(list(self._replica.state.tasks.values()))
            if task.result and task.result.file_count and _is_stored_in(task, folder)
        ]
        known = {manifest_id for _, manifest_id in await self._files.from_manifests(Manifests.tasks)}
        lacking = [task for task, manifest_id in listed if manifest_id not in known or await self._is_outdated(task)]
        # A copy may have been deleted meanwhile.
        return [task for task in lacking if _is_stored_in(self._replica.state.tasks.get(task.id), folder)]

    async def _is_outdated(self, task: Task) -> bool:
        """Return whether the task is a group that is known to have been synced since this folder had its files."""
        with suppress(Unavailable):
            return task.is_group and await first_outdated(self._files, self._read_page, task) is not None
        return False

    async def _load(self) -> None:
        """Read which nodes share the folder, at the start and if another folder with the same id has taken its place."""
        if (fingerprint := self._folder.marker.fingerprint) != self._fingerprint:
            self._seen_ever = set(await read_in_thread(self._folder.marker.shared_with))
            self._seen_now, self._fingerprint = set(), fingerprint

    async def _note(self, node: str, *, is_shared: bool) -> None:
        for seen in (self._seen_now, self._seen_ever):
            if is_shared:
                seen.add(node)
            else:
                seen.discard(node)
        with suppress(Unavailable):  # The next start asks again.
            await in_thread("storage.cannot_write", self._folder.marker.set_shared_with, frozenset(self._seen_ever))


def _is_stored_in(task: Task | None, folder: str) -> bool:
    copy = task.copy_in(folder) if task else None
    return copy is not None and copy.state is CopyState.STORED
