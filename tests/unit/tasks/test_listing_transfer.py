"""A listing can be sent to another node, which checks it."""

import pytest

from ariacluster.domain.errors import ListingFailed
from ariacluster.domain.listing import Entry, SkippedEntry
from ariacluster_node.sources.entry_table import EntryTable
from ariacluster_node.sources.interface import Listing
from ariacluster_node.sources.namesakes import Namesakes
from ariacluster_node.tasks.listing_transfer import decode_listing, encode_listing


def listing_of(*entries):
    table = EntryTable()
    namesakes = Namesakes(table)
    for entry in entries:
        table.add(entry)
        namesakes.note(entry)
    return Listing(source="index", name="set", entries=table, file_count=len(entries), namesakes=namesakes)


def test_received_listing_has_the_files_and_can_restore_a_name():
    entries = [Entry(path=f"folder/{number}.pdf", url=f"http://site/get?id={number}") for number in range(3)]
    sent = listing_of(*entries)
    sent.entries.skip(SkippedEntry("locked", "listing.no_folder", True))

    received = decode_listing(encode_listing(sent))
    assert [entry for _, entry in received.entries] == entries
    assert list(received.entries.skipped()) == list(sent.entries.skipped())
    received.namesakes.restore(Entry(path="folder/2.1.pdf", url=entries[2].url))
    assert received.entries.find("folder/2.1.pdf")
    assert not received.entries.find("folder/2.pdf")


@pytest.mark.parametrize(("path", "size"), [("../a", 1), ("/etc/a", 1), ("a\nb", 1), ("a", -1)])
def test_invalid_file_is_refused(path, size):
    with pytest.raises(ListingFailed, match="invalid list"):
        decode_listing(encode_listing(listing_of(Entry(path=path, url="http://site/a", size=size))))


def test_other_bytes_are_refused():
    with pytest.raises(ListingFailed, match="invalid list"):
        decode_listing(b"SQLite format 3\0")
