"""Watch whether this node's download folder is mounted, and report that to the cluster."""

from collections.abc import Callable
from contextlib import suppress

from ariacluster.domain.errors import AriaClusterError
from ariacluster.timing import loop_time
from ariacluster_node.state.commands import SetFolder
from ariacluster_node.state.replica import Replica
from ariacluster_node.storage.stored_files import StoredFiles


class MountWatch:
    """Tracks whether the download folder is away, which means that it is not mounted or can't be read.

    `on_back` is called when the folder has returned, or another folder has taken its place. `node_timeout` is in seconds, and
    applies unless the cluster's settings have their own value.
    """

    def __init__(self, replica: Replica, files: StoredFiles, node_timeout: float, on_back: Callable[[], None]) -> None:
        self._replica = replica
        self._files = files
        self._node_timeout = node_timeout
        self._on_back = on_back
        self._away_since: float | None = None
        """The loop time at which the folder was first found to be away. None while it is there."""

    @property
    def may_work(self) -> bool:
        """Whether this node may change its download folder: the folder is there, and the node knows its tasks."""
        return self._replica.has_own_tasks and self._away_since is None

    async def check(self) -> None:
        """Read the folder's marker once, and report the folder's id and whether it has been away for `node_timeout`."""
        folder_before = self._files.folder
        is_away = await self._files.is_away()
        now = loop_time()
        if not is_away:
            if self._away_since is not None or folder_before != self._files.folder:
                self._on_back()
            self._away_since = None
        elif self._away_since is None:
            self._away_since = now
        await self._report(now)

    async def _report(self, now: float) -> None:
        state = self._replica.state
        timeout = self._node_timeout if state.settings.node_timeout is None else state.settings.node_timeout
        if (me := state.members.get(self._replica.node_id)) and self._replica.ready:
            is_lost = self._away_since is not None and (me.folder_away or now - self._away_since >= timeout)
            if (me.folder_marker, me.folder_away) != (self._files.folder, is_lost):
                with suppress(AriaClusterError):
                    await self._replica.change(SetFolder(me.id, self._files.folder, is_lost))
