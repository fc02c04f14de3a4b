"""List a folder on a node that has the tags which its download requires.

A tag such as `vpn=yes` may be all that keeps a server from seeing the wrong address, so no other node asks that server.
"""

from dataclasses import dataclass
from typing import Literal

import msgspec

from ariacluster.domain.errors import ListingFailed, NotAFolder, Unavailable
from ariacluster.domain.hub_links import SOURCE
from ariacluster.domain.listing import Entry
from ariacluster.domain.task_spec import TaskSpec
from ariacluster.domain.url_parser import is_torrent_link
from ariacluster_node.cluster.node_liveness import NodeStatuses
from ariacluster_node.cluster.peer_client import PeerClient
from ariacluster_node.gateway.origin_probe import OriginProbe, Probe
from ariacluster_node.sources.entry_table import EntryTable
from ariacluster_node.sources.interface import Lister, Listing
from ariacluster_node.sources.namesakes import Namesakes
from ariacluster_node.state.replica import Replica
from ariacluster_node.system.concurrency import finish_in_thread

SOURCE_QUERIES_SINCE = 4
"""The command version from which a node answers a `SourceQuery`."""


class SourceQuery(msgspec.Struct, frozen=True):
    """Asks a member to contact the server of a spec, whose secrets are decrypted."""

    action: Literal["list", "detect", "probe"]
    spec: TaskSpec


class _PackedListing(msgspec.Struct, frozen=True, kw_only=True):
    """A `Listing` on its way to another member, with its tables as bytes."""

    source: str
    name: str
    entries: bytes
    next_number: int
    file_count: int
    revision: str
    namesakes: bytes
    tree: list[Entry]


@dataclass(frozen=True, kw_only=True)
class TaggedSources:
    """Lists and probes like `lister` and `origin_probe`, but on another node if this one lacks a required tag."""

    replica: Replica
    node_status: NodeStatuses
    peers: PeerClient
    lister: Lister
    origin_probe: OriginProbe

    async def list_files(self, spec: TaskSpec, *, local_servers: tuple[str, ...] = (), detect: bool = False) -> Listing:
        """See `Lister.list_files`."""
        is_on_hub = spec.group is not None and spec.group.source == SOURCE  # The hub lists a file without sending it.
        if detect and not is_on_hub and any(map(is_torrent_link, spec.urls)):
            raise NotAFolder("listing.no_folder")  # Only a node in `torrent_nodes` may ask that server.
        if self._has_tags_of(spec):
            return await self.lister.list_files(spec, local_servers=local_servers, detect=detect)
        if answer := await self._ask(SourceQuery("detect" if detect else "list", spec)):
            return await finish_in_thread(_unpack, answer)
        if detect:
            raise NotAFolder("listing.no_folder")  # The link is then added as a file, and waits for its node.
        raise _no_node(spec)

    async def probe(self, spec: TaskSpec, *, local_servers: tuple[str, ...] = ()) -> Probe | None:
        """See `OriginProbe.probe`. Raises `ListingFailed` if no node with the required tags answers."""
        if self._has_tags_of(spec):
            return await self.origin_probe.probe(spec, local_servers=local_servers)
        if answer := await self._ask(SourceQuery("probe", spec)):
            found: Probe | None = msgspec.msgpack.decode(answer, type=Probe | None)
            return found
        raise _no_node(spec)

    async def answer(self, query: SourceQuery) -> bytes:
        """Contact a server for another member, and return the encoded result. Raises `ListingFailed`."""
        if not self._has_tags_of(query.spec):
            raise _no_node(query.spec)
        if query.action == "probe":
            return msgspec.msgpack.encode(await self.origin_probe.probe(query.spec))
        listing = await self.lister.list_files(query.spec, detect=query.action == "detect")
        try:
            return await finish_in_thread(_pack, listing)
        finally:
            listing.entries.close()

    def _has_tags_of(self, spec: TaskSpec) -> bool:
        me = self.replica.state.members.get(self.replica.node_id)
        return not spec.tags or (me is not None and me.may_run(None, spec.tags.items()))

    async def _ask(self, query: SourceQuery) -> bytes:
        """Return the answer of the first member that has the required tags and answers; empty if there is none."""
        for member in list(self.replica.state.members.values()):
            is_able = member.command_version >= SOURCE_QUERIES_SINCE and self.node_status.is_reachable(member.id)
            if is_able and member.may_run(query.spec.node, query.spec.tags.items()):
                try:
                    return await self.peers.query_source(member, query)
                except Unavailable:
                    continue
        return b""


def _no_node(spec: TaskSpec) -> ListingFailed:
    return ListingFailed("listing.no_tagged_node", tags=[f"{key}={value}" for key, value in sorted(spec.tags.items())])


def _pack(listing: Listing) -> bytes:
    packed = _PackedListing(
        source=listing.source,
        name=listing.name,
        entries=listing.entries.dump(),
        next_number=listing.entries.next_number,
        file_count=listing.file_count,
        revision=listing.revision,
        namesakes=listing.namesakes.dump() if listing.namesakes else b"",
        tree=listing.tree,
    )
    return msgspec.msgpack.encode(packed)


def _unpack(answer: bytes) -> Listing:
    packed = msgspec.msgpack.decode(answer, type=_PackedListing)
    entries = EntryTable.load(packed.entries, packed.next_number)
    return Listing(
        source=packed.source,
        name=packed.name,
        entries=entries,
        file_count=packed.file_count,
        revision=packed.revision,
        namesakes=Namesakes.load(entries, packed.namesakes) if packed.namesakes else None,
        tree=packed.tree,
    )
