"""Published files: what a node serves, and what it refuses."""

import hashlib
import io
import os
import zipfile
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from ariacluster.domain.errors import InvalidInput, NotFound, Unavailable
from ariacluster.domain.file_names import STAGING
from ariacluster.domain.task import FileEntry
from ariacluster_node.files.zip_archive import FileToZip, zip_files
from ariacluster_node.storage.interface import PublishedFile
from ariacluster_node.storage.published_files import FileList, PublishedFiles, delete_published
from ariacluster_node.storage.safe_paths import DATA

A, B, NODE = "00000000000000aa", "00000000000000bb", "00000000000000ee"


@pytest.fixture
def root(tmp_path: Path) -> Path:
    root = tmp_path / "downloads"
    (root / "films").mkdir(parents=True)
    (root / "films" / "a.mkv").write_bytes(b"0123456789")
    (tmp_path / "secret").write_bytes(b"secret")
    return root


@pytest.fixture
def files(tmp_path: Path) -> Iterator[FileList]:
    files = FileList(tmp_path / "files.sqlite")
    yield files
    files.close()


async def test_list_survives_restart_and_knows_missing_files(root: Path, files: FileList) -> None:
    files.record({A: [PublishedFile("films/a.mkv", 10, 1), PublishedFile("gone", 5, 2)], B: []})
    files.close()
    store = PublishedFiles(root, NODE, files)
    assert [(file.path, file.length, file.available) for file in await store.files_of(A)] == [
        ("films/a.mkv", 10, 10),
        ("gone", 5, 0),
    ]
    assert await store.files_of(B) == await store.files_of("unknown") == []


async def test_damaged_list_is_reported(root: Path, tmp_path: Path, files: FileList) -> None:
    (tmp_path / "files.sqlite").write_bytes(b"not a database" * 100)
    with pytest.raises(Unavailable, match="not a database"):
        await PublishedFiles(root, NODE, files).files_of(A)


async def test_read_part_of_file(root: Path, files: FileList) -> None:
    file = await PublishedFiles(root, NODE, files).open("films/a.mkv")
    (root / "films" / "a.mkv").unlink()
    try:
        assert (file.length, await file.read(3, 4), await file.read(8, 100)) == (10, b"3456", b"89")
    finally:
        file.close()


@pytest.mark.parametrize(
    "path",
    [
        "../secret", "films/../../secret", "/etc/passwd", "films//a.mkv", "./films/a.mkv", "", "films/a.mkv/", "a\0b",
        f"{STAGING}/x", f"{STAGING}/{NODE}/{A}/{DATA}/half", "link", "linked/secret", "into-staging/half", "films", "pipe",
        "films/a.mkv/x", "x" * 300, "/".join("x" * 100), "\udcff",
    ],
)  # fmt: skip
async def test_path_that_leads_out_is_refused(root: Path, files: FileList, path: str) -> None:
    data = root / STAGING / NODE / A / DATA
    data.mkdir(parents=True)
    (data / "half").write_bytes(b"half")
    (root / "link").symlink_to(root.parent / "secret")
    (root / "linked").symlink_to(root.parent)
    (root / "into-staging").symlink_to(data)
    os.mkfifo(root / "pipe")
    store = PublishedFiles(root, NODE, files)
    before = os.listdir("/proc/self/fd")
    with pytest.raises((InvalidInput, NotFound)):
        await store.open(path)
    with pytest.raises((InvalidInput, NotFound)):
        await zip_files(store.root, [FileToZip(path, "x")])
    assert len(os.listdir("/proc/self/fd")) <= len(before), "every descriptor is closed"


async def test_link_to_folder_inside_is_followed(root: Path, files: FileList) -> None:
    (root / "new").symlink_to("films")
    file = await PublishedFiles(root, NODE, files).open("new/a.mkv")
    assert file.length == 10
    file.close()


async def test_partial_file_is_read_only_from_folder_of_its_task(root: Path, files: FileList) -> None:
    data = root / STAGING / NODE / A / DATA
    data.mkdir(parents=True)
    (data / "half").write_bytes(b"half")
    (data / "link").symlink_to(root / "films" / "a.mkv")
    store = PublishedFiles(root, NODE, files)
    file = await store.open_partial(A, "half")
    assert await file.read(0, 9) == b"half"
    file.close()
    for path in ("link", f"../../{B}/{DATA}/half", "../../../../films/a.mkv"):
        with pytest.raises((InvalidInput, NotFound)):
            await store.open_partial(A, path)


async def test_delete_keeps_changed_files_and_the_folder_of_the_task(root: Path, files: FileList) -> None:
    album = root / "music" / "album"
    (album / "cd1").mkdir(parents=True)
    for name in ("cd1/1", "cd1/2", "cover"):
        (album / name).write_bytes(b"published")
    paths = sorted(path for path in album.rglob("*") if path.is_file())
    listed = [PublishedFile(str(p.relative_to(root)), 9, p.stat().st_mtime_ns, "music") for p in paths]
    (album / "cover").write_bytes(b"edited by its owner")
    delete_published(root, listed)
    assert [str(path.relative_to(root)) for path in (root / "music").rglob("*")] == ["music/album", "music/album/cover"]
    (album / "cover").write_bytes(b"published")
    os.utime(album / "cover", ns=(0, listed[2].modified))
    delete_published(root, listed)
    assert list((root / "music").iterdir()) == []
    delete_published(root, listed)


async def test_delete_passes_over_a_loop_of_links(root: Path, files: FileList) -> None:
    (root / "loop").symlink_to("loop")
    found = (root / "films" / "a.mkv").stat()
    paths = ("loop/a.mkv", "films/a.mkv")
    delete_published(root, [PublishedFile(path, found.st_size, found.st_mtime_ns) for path in paths])
    assert not (root / "films" / "a.mkv").exists()


async def test_delete_does_not_follow_links_out(root: Path, files: FileList) -> None:
    secret = root.parent / "secret"
    (root / "link").symlink_to(secret)
    (root / "linked").symlink_to(root.parent)
    modified = secret.stat().st_mtime_ns
    delete_published(root, [PublishedFile(path, 6, modified) for path in ("link", "linked/secret")])
    assert secret.read_bytes() == b"secret"
    assert (root / "link").is_symlink()


async def test_zip_has_known_length_and_any_name(root: Path) -> None:
    (root / "b").write_bytes(os.urandom(600_000))
    length, blocks = await zip_files(root, [FileToZip("films/a.mkv", "films/ä 本.mkv"), FileToZip("b", "b")])
    data = b"".join([block async for block in blocks])
    assert len(data) == length
    with zipfile.ZipFile(io.BytesIO(data)) as archive:
        assert archive.testzip() is None
        assert archive.read("films/ä 本.mkv") == b"0123456789"


async def test_zip_fails_when_file_is_truncated(root: Path) -> None:
    _, blocks = await zip_files(root, [FileToZip("films/a.mkv", "a")])
    (root / "films" / "a.mkv").write_bytes(b"0")
    with pytest.raises(Unavailable):
        [block async for block in blocks]


# -- reading -------------------------------------------------------------------------------------------------

COMPLETED, RUNNING = A, B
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
        await zip_files(store.root, [FileToZip(path, "name")])


async def test_partial_file_belongs_to_its_task(store: PublishedFiles) -> None:
    with closing(await store.open_partial(RUNNING, "half")) as file:
        assert await file.read(0, 9) == b"ha"
    with pytest.raises(NotFound):
        await store.open_partial(COMPLETED, "half")


async def test_node_with_another_folder_shares_no_files(store: PublishedFiles) -> None:
    assert await store.shared_files("f" * 16, [FileEntry("films/a.mkv", 10)]) == []


async def test_zip_has_the_announced_length_and_the_given_names(store: PublishedFiles) -> None:
    length, blocks = await zip_files(store.root, [FileToZip("films/a.mkv", "a.mkv"), FileToZip("edited", "notes/b")])
    data = b"".join([block async for block in blocks])
    assert len(data) == length
    with zipfile.ZipFile(io.BytesIO(data)) as archive:
        assert {name: archive.read(name) for name in archive.namelist()} == {
            "a.mkv": b"0123456789",
            "notes/b": b"second",
        }
