"""List a folder on a node that may run its download: one with the required tags, or the one to which it is pinned.

A tag such as `vpn=yes` may be all that keeps a server from seeing the wrong address, so no other node asks that server.
The same holds for the setting `torrent_nodes` and a link that seems to lead to a .torrent file.
"""

from dataclasses import dataclass
from typing import Literal

import msgspec

from ariacluster.domain.errors import ListingFailed, NotAFolder, Unavailable
from ariacluster.domain.hub_links import SOURCE
from ariacluster.domain.member import Member
from ariacluster.domain.task_spec import TaskSpec
from ariacluster.domain.url_parser import is_torrent_link
from ariacluster_node.cluster.node_liveness import NodeStatuses
from ariacluster_node.cluster.peer_client import PeerClient
from ariacluster_node.gateway.origin_probe import OriginProbe, Probe
from ariacluster_node.sources.interface import Lister, Listing
from ariacluster_node.state.replica import Replica
from ariacluster_node.system.concurrency import finish_in_thread
from ariacluster_node.tasks.listing_transfer import decode_listing, encode_listing

SOURCE_QUERIES_SINCE = 4
"""The command version from which a node answers a `SourceQuery`."""


class SourceQuery(msgspec.Struct, frozen=True):
    """Asks a member to contact the server of a spec, whose secrets are decrypted."""

    action: Literal["list", "detect", "probe"]
    spec: TaskSpec


@dataclass(frozen=True, kw_only=True)
class TaggedSources:
    """Lists and probes like `lister` and `origin_probe`, but on another node if this one may not run the download."""

    replica: Replica
    node_status: NodeStatuses
    peers: PeerClient
    lister: Lister
    origin_probe: OriginProbe

    async def list_files(self, spec: TaskSpec, *, local_servers: tuple[str, ...] = (), detect: bool = False) -> Listing:
        """See `Lister.list_files`."""
        if self._may_ask_here(spec):
            return await self.lister.list_files(spec, local_servers=local_servers, detect=detect)
        if answer := await self._ask(SourceQuery("detect" if detect else "list", spec)):
            return await finish_in_thread(decode_listing, answer)
        if detect:
            raise NotAFolder("listing.no_folder")  # The link is then added as a file, and waits for its node.
        raise self._no_node(spec)

    async def probe(self, spec: TaskSpec, *, local_servers: tuple[str, ...] = ()) -> Probe | None:
        """See `OriginProbe.probe`. Raises `ListingFailed` if no node that may ask the server answers."""
        if self._may_ask_here(spec):
            return await self.origin_probe.probe(spec, local_servers=local_servers)
        if answer := await self._ask(SourceQuery("probe", spec)):
            found: Probe | None = msgspec.msgpack.decode(answer, type=Probe | None)
            return found
        raise self._no_node(spec)

    async def answer(self, query: SourceQuery) -> bytes:
        """Contact a server for another member, and return the encoded result. Raises `ListingFailed`."""
        if not self._may_ask_here(query.spec):
            raise self._no_node(query.spec)
        if query.action == "probe":
            return msgspec.msgpack.encode(await self.origin_probe.probe(query.spec))
        listing = await self.lister.list_files(query.spec, detect=query.action == "detect")
        try:
            return await finish_in_thread(encode_listing, listing)
        finally:
            listing.entries.close()

    def _may_ask_here(self, spec: TaskSpec) -> bool:
        if not (spec.node or spec.tags or self._needs_torrent_node(spec)):
            return True
        me = self.replica.state.members.get(self.replica.node_id)
        return me is not None and self._may_ask(me, spec)

    def _may_ask(self, member: Member, spec: TaskSpec) -> bool:
        is_barred = self._needs_torrent_node(spec) and not self.replica.state.settings.is_torrent_node(member)
        return member.may_run(spec.node, spec.tags.items()) and not is_barred

    def _needs_torrent_node(self, spec: TaskSpec) -> bool:
        """Return whether the link seems to be that of a .torrent file, which only the `torrent_nodes` may request."""
        is_on_hub = spec.group is not None and spec.group.source == SOURCE  # The hub lists a file without sending it.
        has_torrent_link = not (is_on_hub or spec.listed) and any(map(is_torrent_link, spec.urls))
        return has_torrent_link and bool(self.replica.state.settings.torrent_nodes)

    def _no_node(self, spec: TaskSpec) -> ListingFailed:
        if spec.node and not spec.tags:
            names = (member.name for member in self.replica.state.members.values() if spec.node in member.references)
            return ListingFailed("listing.pinned_node_away", node=next(names, self.replica.state.name_of(spec.node)))
        needs = [f"{key}={value}" for key, value in sorted(spec.tags.items())]
        if self._needs_torrent_node(spec):
            needs.append(self.replica.state.settings.torrent_nodes)
        return ListingFailed("listing.no_tagged_node", tags=needs)

    async def _ask(self, query: SourceQuery) -> bytes:
        """Return the answer of the first member that may ask the server, and answers; empty if there is none."""
        for member in list(self.replica.state.members.values()):
            is_able = member.command_version >= SOURCE_QUERIES_SINCE and self.node_status.is_reachable(member.id)
            if is_able and self._may_ask(member, query.spec):
                try:
                    return await self.peers.query_source(member, query)
                except Unavailable:
                    continue
        return b""
