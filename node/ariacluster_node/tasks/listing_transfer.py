"""Encode a `Listing` for another member, and check one that a member has sent."""

import msgspec

from ariacluster.domain.errors import ListingFailed
from ariacluster.domain.listing import MAX_ENTRIES, Entry, SkippedEntry
from ariacluster_node.sources.entry_table import EntryTable
from ariacluster_node.sources.interface import Listing
from ariacluster_node.sources.namesakes import Namesake, Namesakes
from ariacluster_node.sources.paths import clean_path, problem_of
from ariacluster_node.sources.walk import valid_size


class _SentListing(msgspec.Struct, frozen=True, kw_only=True):
    """The fields of a `Listing` that come from its server."""

    source: str
    name: str
    entries: list[msgspec.Raw]
    """Each `Entry` stays encoded until it is needed, because a million decoded ones would take 400 MB of memory."""
    skipped: list[SkippedEntry]
    file_count: int
    revision: str
    namesakes: list[Namesake]
    tree: list[Entry]


def encode_listing(listing: Listing) -> bytes:
    """Return the listing as bytes. Blocking."""
    sent = _SentListing(
        source=listing.source,
        name=listing.name,
        entries=[msgspec.Raw(msgspec.msgpack.encode(entry)) for _, entry in listing.entries],
        skipped=list(listing.entries.skipped()),
        file_count=listing.file_count,
        revision=listing.revision,
        namesakes=list(listing.namesakes or ()),
        tree=listing.tree,
    )
    return msgspec.msgpack.encode(sent)


def decode_listing(data: bytes) -> Listing:
    """Return the listing in a result of `encode_listing`. Raises `ListingFailed` if no server can have given it. Blocking."""
    try:
        sent = msgspec.msgpack.decode(data, type=_SentListing)
        entries = _table_of(sent)
    except msgspec.MsgspecError, ValueError:
        raise ListingFailed("listing.bad_node_answer") from None
    namesakes = Namesakes(entries)
    for file in sent.namesakes:
        namesakes.add(file)
    return Listing(
        source=sent.source,
        name=sent.name,
        entries=entries,
        file_count=sent.file_count,
        revision=sent.revision,
        namesakes=namesakes if namesakes.has_files else None,
        tree=sent.tree,
    )


def _table_of(sent: _SentListing) -> EntryTable:
    """Return the files and the skipped entries. Raises `ValueError` if there are too many files, or one is invalid."""
    if len(sent.entries) > MAX_ENTRIES:
        raise ValueError
    table, decoder = EntryTable(), msgspec.msgpack.Decoder(Entry)
    for entry in map(decoder.decode, sent.entries):
        if not _is_valid(entry) or table.add(entry):
            raise ValueError
    for skipped in sent.skipped:
        table.skip(skipped)
    return table


def _is_valid(entry: Entry) -> bool:
    has_valid_path = entry.path == clean_path(entry.path) and not problem_of(entry.path)
    return has_valid_path and entry.size == valid_size(entry.size)
