"""Keep BitTorrent from a node that may not use it (`ClusterSettings.torrent_obstacle`), whichever tasks it is given.

Every job passes this gate on its way to aria2, also one that seeds, and one that a link has led to. aria2 opens its ports for
peers, the DHT and Local Peer Discovery only when its first torrent starts. But it then keeps them open until it exits.
"""

from collections.abc import Callable, Iterable

from msgspec.structs import replace

from ariacluster.credential_detection import is_private_magnet
from ariacluster.domain.documents import metalink
from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.member import Member
from ariacluster.domain.settings import TorrentUse
from ariacluster.domain.task import use_of_peers
from ariacluster.domain.url_parser import is_torrent_request
from ariacluster_node.aria2.download_options import Aria2Job
from ariacluster_node.gateway.errors import Redirected
from ariacluster_node.state.replica import Replica


class TorrentPermission:
    """Knows how this node may use BitTorrent.

    `me` has the tags and the proxy of its start, which the state may not have yet. `is_private` returns whether it is a laptop
    away from home.
    """

    def __init__(self, replica: Replica, me: Member, is_private: Callable[[], bool]) -> None:
        self._replica = replica
        self._me = me
        self._is_private = is_private
        self._granted: frozenset[TorrentUse] = frozenset()

    def is_granted(self, use: TorrentUse) -> bool:
        """Return whether the rule allows this use here. Without a leader, the last settings that the node has seen apply."""
        state = self._replica.state
        me = replace(state.record_of(self._me), away=self._is_private())
        allowed = frozenset(known for known in TorrentUse if not state.settings.torrent_obstacle(me, known))
        # While the node starts or moves to another cluster, its state may lack the setting. Such a state can take a
        # permission away, but must not give it.
        is_complete = self._replica.has_own_tasks and self._replica.import_done
        self._granted = allowed if is_complete else self._granted & allowed
        return use in self._granted


class BitTorrentGate:
    """Decides which jobs aria2c gets, and when it must end.

    `is_allowed` returns whether this node may use BitTorrent in this way now. `has_dht` says whether aria2c has its DHT on.
    """

    def __init__(self, is_allowed: Callable[[TorrentUse], bool] = lambda _: True, *, has_dht: bool = False) -> None:
        self._is_allowed = is_allowed
        self._has_dht = has_dht
        self._may_have_torrents = False
        """Whether the running aria2c has been given a torrent since its start, or a Metalink, which may have some."""

    def admit(self, job: Aria2Job) -> Aria2Job:
        """Return the job as aria2 may run it: a Metalink loses its torrents if they must not run. Blocking.

        Raises `InvalidInput` for a job that needs BitTorrent on a node that may not use it (see `causes.shows_torrent`), and
        for a magnet link that would reveal a private torrent.
        """
        if job.document is None and not job.is_magnet:
            if self._bars(job, job.urls):
                raise InvalidInput("released.bittorrent")
            return job
        files = metalink.read_metalink(job.document.data).files if job.document and job.is_metalink else ()
        refusal = self._refusal(job, [*job.urls, *(link for file in files for link in file.documents)])
        if not refusal:
            self._may_have_torrents = True
            return job
        if job.document and files and all(file.urls or not file.documents for file in files):
            return replace(job, document=replace(job.document, data=metalink.without_torrents(job.document.data)))
        raise InvalidInput(refusal)

    def check_redirect(self, job: Aria2Job, target: str) -> None:
        """Raise `Redirected` if the job's link leads to a .torrent file that this node must not fetch. `admit` refuses it."""
        if job.document is None and self._bars(job, [target]):
            raise Redirected(target)

    def _bars(self, job: Aria2Job, links: Iterable[str]) -> bool:
        """Return whether a link leads to a .torrent file that this node must not fetch. One in a folder is a mere file."""
        return not job.group_id and is_torrent_request(links, job.out) and not self._is_allowed(TorrentUse.FILE)

    def _refusal(self, job: Aria2Job, links: Iterable[str]) -> str:
        """Return the message that says why the job must not use BitTorrent here; empty if it may."""
        if not self._is_allowed(use_of_peers(job.options)):
            return "released.bittorrent"
        # aria2 has one DHT for all its downloads, and asks it for every magnet link.
        if self._has_dht and any(is_private_magnet(link, job.options) for link in links):
            return "input.private_magnet"
        return ""

    @property
    def must_end_aria2(self) -> bool:
        """Whether this node has lost the permission, and its aria2c may still talk to peers or to the DHT."""
        # The permission is asked first, and so at every poll, because it has to remember its value during a merge.
        return not self._is_allowed(TorrentUse.PEERS) and self._may_have_torrents

    def on_aria2_start(self) -> None:
        """Note that a new aria2c runs, which has no torrent yet."""
        self._may_have_torrents = False
