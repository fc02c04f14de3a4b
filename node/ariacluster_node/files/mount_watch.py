"""Tell the cluster which download folder this node has, and whether it is mounted."""

import asyncio
from collections.abc import Callable
from math import inf

import structlog

from ariacluster.domain.errors import AriaClusterError
from ariacluster.domain.member import Member
from ariacluster.messages import message
from ariacluster.timing import loop_time
from ariacluster_node.files.folder_sharing import FolderSharing
from ariacluster_node.state.keepers import set_folder
from ariacluster_node.state.replica import Replica
from ariacluster_node.state.state_machine import ApplyResult
from ariacluster_node.storage.download_folder import are_related
from ariacluster_node.storage.stored_files import StoredFiles
from ariacluster_node.system.check_schedule import CheckSchedule
from ariacluster_node.system.concurrency import WakeEvent

log = structlog.get_logger()


class MountWatch:
    """Reports the download folder's id, and whether the folder is away, which means that it is not mounted or can't be read.

    `on_back` is called when the folder has returned, or another folder has taken its place. `node_timeout` is in seconds, and
    applies unless the cluster's settings have their own value.
    """

    def __init__(
        self,
        replica: Replica,
        files: StoredFiles,
        sharing: FolderSharing,
        schedule: CheckSchedule,
        node_timeout: float,
        on_back: Callable[[], None],
    ) -> None:
        self.sharing = sharing
        self._replica = replica
        self._files = files
        self._schedule = schedule
        self._node_timeout = node_timeout
        self._on_back = on_back
        self._away_since: float | None = None
        """The loop time at which the folder was first found to be away. None while it is there."""
        self._usable_folder = files.folder
        """The folder's id at the last check; empty if it was away or in doubt."""
        self._checking = asyncio.Lock()
        self._members_changed = WakeEvent()
        replica.watch(self._on_applied)

    @property
    def may_work(self) -> bool:
        """Whether this node may change its download folder: the folder is there, and the node knows its id and its tasks."""
        has_unchecked_id = are_related(self._usable_folder, self._files.folder)
        is_in_doubt = has_unchecked_id or bool(self._files.download_folder.doubt)
        return self._replica.has_own_tasks and self._away_since is None and not is_in_doubt

    async def watch_members(self) -> None:
        """Check as soon as a change of the members concerns this folder, even if the node is idle. Run until cancelled."""
        while True:
            await self._members_changed.wait(inf)
            has_other_id = self._replica.folder != self._files.folder
            if has_other_id or self.sharing.unconfirmed() or self.sharing.new_relatives():
                await self.check()

    async def check(self) -> None:
        """Read the folder's marker once, and report the folder's id and whether it has been away for `node_timeout`."""
        async with self._checking:
            if not await self._files.is_away():
                self._away_since = None
            elif self._away_since is None:
                self._away_since = loop_time()
            try:
                await self._report()
            except AriaClusterError as error:
                log.debug("download folder not reported", reason=error.detail)
                self._schedule.note_activity()
            is_usable = self._away_since is None and not self._files.download_folder.doubt
            before, self._usable_folder = self._usable_folder, self._files.folder if is_usable else ""
            if is_usable and before != self._usable_folder:
                self._on_back()

    async def folder_to_register(self) -> str:
        """Check the folder, and return the id with which this node may register. It is empty while that is in doubt."""
        await self.check()
        me = self._replica.committed.members.get(self._replica.node_id)
        is_uncontested = self._away_since is None and not self.sharing.others()
        return self._files.folder if me is None or is_uncontested else me.folder_marker

    def _on_applied(self, applied: ApplyResult | None) -> None:
        if applied is None or applied.members_changed:
            self._members_changed()

    async def _report(self) -> None:
        folder, is_there = self._files.download_folder, self._away_since is None
        if not self._replica.ready:
            folder.doubt = ""
            return
        if is_there:
            rival = await self.sharing.settle()
            folder.doubt = message("storage.maybe_copied", node=rival.name) if rival else ""
        if folder.doubt:
            self._schedule.note_activity()
        if (me := self._replica.state.members.get(self._replica.node_id)) is None:
            return
        marker = self._files.folder if is_there else me.folder_marker
        if folder.doubt:
            marker = ""  # The node then counts as a folder of its own.
        is_lost = self._is_lost(me)
        if (me.folder_marker, me.folder_away) != (marker, is_lost):
            await self._replica.propose_to_cluster(set_folder(self._replica.state, me, marker, is_away=is_lost))
        if is_there and not folder.doubt:
            await self.sharing.correct_copies()

    def _is_lost(self, me: Member) -> bool:
        if self._away_since is None:
            return False
        timeout = self._replica.state.settings.node_timeout
        return me.folder_away or loop_time() - self._away_since >= (self._node_timeout if timeout is None else timeout)
