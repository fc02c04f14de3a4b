"""Keep BitTorrent from a node that the setting `torrent_nodes` excludes, whichever tasks the node is given.

Every job passes this gate on its way to aria2, also one that seeds, and one that a link has led to. aria2 opens its ports for
peers, the DHT and Local Peer Discovery only when its first torrent starts. But it then keeps them open until it exits.
"""

from collections.abc import Callable

from msgspec.structs import replace

from ariacluster.domain import metalink
from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.member import Member
from ariacluster_node.aria2.download_options import Aria2Job
from ariacluster_node.state.replica import Replica


class TorrentPermission:
    """Knows whether this node may use BitTorrent. `me` has the tags of its start, which the state may not have yet."""

    def __init__(self, replica: Replica, me: Member) -> None:
        self._replica = replica
        self._me = me
        self._is_granted = False

    def is_granted(self) -> bool:
        """Return whether `torrent_nodes` allows this node. Without a leader, the last value that the node has seen applies."""
        state = self._replica.state
        # While the node starts or moves to another cluster, its state may lack the setting. Such a state can take the
        # permission away, but must not give it.
        is_complete = self._replica.has_own_tasks and self._replica.import_done
        if is_complete or self._is_granted:
            self._is_granted = state.settings.allows_bittorrent(state.record_of(self._me))
        return self._is_granted


class BitTorrentGate:
    """Decides which jobs aria2c gets, and when it must end. `is_allowed` returns whether this node may use BitTorrent now."""

    def __init__(self, is_allowed: Callable[[], bool] = lambda: True) -> None:
        self._is_allowed = is_allowed
        self._may_have_torrents = False
        """Whether the running aria2c has got a torrent since its start, or a Metalink, which may have some."""

    def admit(self, job: Aria2Job) -> Aria2Job:
        """Return the job as aria2 may run it: without the permission, a Metalink loses its torrents. Blocking.

        Raises `InvalidInput` for a job that needs BitTorrent on a node that may not use it; see `causes.shows_torrent`.
        """
        if job.document is None and not job.is_magnet:
            return job
        if self._is_allowed():
            self._may_have_torrents = True
            return job
        if (
            job.document
            and job.is_metalink
            and all(file.urls for file in metalink.read_metalink(job.document.data).files)
        ):
            return replace(job, document=replace(job.document, data=metalink.without_torrents(job.document.data)))
        raise InvalidInput("released.bittorrent")

    @property
    def must_end_aria2(self) -> bool:
        """Whether this node has lost the permission, and its aria2c may still talk to peers or to the DHT."""
        # The permission is asked first, and so at every poll, because it has to remember its value during a merge.
        return not self._is_allowed() and self._may_have_torrents

    def on_aria2_start(self) -> None:
        """Note that a new aria2c runs, which has no torrent yet."""
        self._may_have_torrents = False
