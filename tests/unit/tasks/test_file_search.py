"""A search finds a download by any of its files."""

from base64 import b64encode
from pathlib import Path

import pytest

from ariacluster.domain.errors import Unavailable
from ariacluster.domain.listing import PAGE_ENTRIES, Entry
from ariacluster.protocol.requests import TaskCreate
from ariacluster_node.tasks import file_search
from tests.support.fakes.site import FakeSite
from tests.support.servers.torrent import make_torrent
from tests.unit.tasks.test_group_tasks import names, site_with_group


@pytest.mark.parametrize("cached_chars", [0, file_search.MAX_CACHED_CHARS])
async def test_folder_is_found_by_its_last_file(monkeypatch: pytest.MonkeyPatch, cached_chars: int) -> None:
    monkeypatch.setattr(file_search, "MAX_CACHED_CHARS", cached_chars)
    entries = [Entry(path=f"{number}.txt", url="") for number in range(PAGE_ENTRIES)]
    entries += [Entry(path="gone", url="", is_dropped=True), Entry(path="red", url=""), Entry(path="a/Straße", url="")]
    site = await site_with_group(entries=entries)
    for words in ("9999.txt", "STRASSE", "set/a strasse"):
        assert await names(site, q=words) == ["set"]
    for words in ("gone", "red strasse"):
        assert await names(site, q=words) == []


async def test_torrent_is_found_by_a_file(tmp_path: Path) -> None:
    (tmp_path / "album").mkdir()
    for name in ("first.flac", "encore.flac"):
        (tmp_path / "album" / name).write_text(name)
    site = await FakeSite.with_nodes("m")
    torrent = make_torrent(tmp_path / "album", "http://tracker.example/announce")
    await site.leader().submit(TaskCreate(torrent=b64encode(torrent.data).decode()))
    assert await names(site, q="encore") == ["album"]


async def test_search_is_repeated_once_a_missing_listing_has_arrived(monkeypatch: pytest.MonkeyPatch) -> None:
    async def refuse(_digest: str) -> None:
        raise Unavailable("document.unavailable")

    site = await site_with_group()
    monkeypatch.setattr(site.leader().documents, "ensure_local", refuse)
    with pytest.raises(Unavailable, match="files of set can't be searched"):
        await names(site, q="second")
    assert await names(site, q="set") == ["set"]
    assert await names(site, q="second", status=["failed"]) == []
    monkeypatch.undo()
    assert await names(site, q="second") == ["set"]
