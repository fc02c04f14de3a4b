"""A listing's tables can be sent to another node."""

import pytest

from ariacluster.domain.listing import Entry, SkippedEntry
from ariacluster_node.sources.entry_table import EntryTable
from ariacluster_node.sources.namesakes import Namesakes


@pytest.mark.slow
def test_loaded_tables_have_the_files_and_can_restore_a_name() -> None:
    table = EntryTable()
    namesakes = Namesakes(table)
    for number in range(3000):  # That is more than SQLite keeps in its cache.
        entry = Entry(path=f"folder/{number}.pdf", url=f"http://site/get?id={number}&pad={'-' * 900}")
        table.add(entry)
        namesakes.note(entry)
    table.skip(SkippedEntry("locked", "listing.no_folder", True))

    loaded = EntryTable.load(table.dump(), table.next_number)
    assert (list(loaded), list(loaded.skipped())) == (list(table), list(table.skipped()))
    Namesakes.load(loaded, namesakes.dump()).restore(Entry(path="folder/2999.1.pdf", url=entry.url))
    assert loaded.find("folder/2999.1.pdf")
    assert not loaded.find("folder/2999.pdf")
