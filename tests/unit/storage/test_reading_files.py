"""Read published files and those of running downloads."""

import hashlib
import io
import zipfile
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from ariacluster.domain.errors import NotFound
from ariacluster.domain.file_names import STAGING
from ariacluster.domain.task import FileEntry
from ariacluster_node.storage.interface import FileToZip, PublishedFile
from ariacluster_node.storage.published_files import FileList, PublishedFiles
from ariacluster_node.storage.safe_paths import DATA

COMPLETED, RUNNING, NODE = "a" * 16, "b" * 16, "e" * 16
FILES = {"films/a.mkv": b"0123456789", "edited": b"first", "deleted": b"gone"}


@pytest.fixture
def store(tmp_path: Path) -> Iterator[PublishedFiles]:
    """One task has published `FILES`, of which the user has edited one and deleted one. Another one downloads `half`."""

    def write(path: str, data: bytes) -> PublishedFile:
        file = tmp_path / path
        file.parent.mkdir(parents=True, exist_ok=True)
        file.write_bytes(data)
        return PublishedFile(path, len(data), file.stat().st_mtime_ns)

    with closing(FileList(tmp_path / "files.sqlite")) as files:
        files.record({COMPLETED: [write(path, data) for path, data in FILES.items()]})
        write("edited", b"second")
        write(f"{STAGING}/{NODE}/{RUNNING}/{DATA}/half", b"ha")
        (tmp_path / "deleted").unlink()
        yield PublishedFiles(tmp_path, NODE, files)


async def test_list_has_published_and_current_lengths(store: PublishedFiles) -> None:
    listed = [(file.path, file.length, file.available) for file in await store.files_of(COMPLETED)]
    assert listed == [("films/a.mkv", 10, 10), ("edited", 5, 6), ("deleted", 4, 0)]
    assert await store.files_of(RUNNING) == []


async def test_files_are_numbered_from_one(store: PublishedFiles) -> None:
    found = [await store.file_of(COMPLETED, index) for index in range(5)]
    assert [file.path if file else None for file in found] == [None, *FILES, None]


async def test_range_is_read_and_hashed(store: PublishedFiles) -> None:
    with closing(await store.open("films/a.mkv")) as file:
        assert (file.length, await file.read(3, 4), await file.read(8, 100)) == (10, b"3456", b"89")
        assert await file.digest("sha256", 3, 4) == hashlib.sha256(b"3456").hexdigest()


async def test_changed_file_is_detected(store: PublishedFiles) -> None:
    film, edited, _ = await store.files_of(COMPLETED)
    for published, unchanged in ((film, True), (edited, False), (film._replace(modified=10**12), False)):
        with closing(await store.open(published.path)) as file:
            assert file.is_unchanged(published) is unchanged


@pytest.mark.parametrize("path", ["deleted", "films", "half"])
async def test_only_existing_files_can_be_opened(store: PublishedFiles, path: str) -> None:
    with pytest.raises(NotFound):
        await store.open(path)
    with pytest.raises(NotFound):
        await store.zip([FileToZip(path, "name")])


async def test_partial_file_belongs_to_its_task(store: PublishedFiles) -> None:
    with closing(await store.open_partial(RUNNING, "half")) as file:
        assert await file.read(0, 9) == b"ha"
    with pytest.raises(NotFound):
        await store.open_partial(COMPLETED, "half")


async def test_node_with_another_folder_shares_no_files(store: PublishedFiles) -> None:
    assert await store.shared_files("f" * 16, [FileEntry("films/a.mkv", 10)]) == []


async def test_zip_has_the_announced_length_and_the_given_names(store: PublishedFiles) -> None:
    length, blocks = await store.zip([FileToZip("films/a.mkv", "a.mkv"), FileToZip("edited", "notes/b")])
    data = b"".join([block async for block in blocks])
    assert len(data) == length
    with zipfile.ZipFile(io.BytesIO(data)) as archive:
        assert {name: archive.read(name) for name in archive.namelist()} == {
            "a.mkv": b"0123456789",
            "notes/b": b"second",
        }
