"""Names of a group that a disk takes for the same, and names that Windows doesn't allow."""

import os
from collections.abc import Callable, Mapping
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from ariacluster.domain.errors import NotFound, Unavailable
from ariacluster.domain.file_names import folded
from ariacluster.host import paths
from ariacluster_node.storage import group_paths, partial_downloads
from ariacluster_node.storage.group_parts import as_removed, digest_of_small
from ariacluster_node.storage.interface import ORIGINALS, Inventory, ManifestFile
from ariacluster_node.storage.manifests import Fate
from ariacluster_node.storage.safe_paths import open_regular, read_all
from ariacluster_node.storage.staging import LocalDownloadStorage
from ariacluster_node.storage.transfer import whole_file
from tests.support.disk_calls import MOVES, wrap_call

from .steps import A, B, Nodes, below, download, faults, receive, write
from .test_group_parts import head_of, publish

TWINS = {
    "README": "README",
    "readme": "readme.1",
    "readme.1": "readme.1.1",
    "CD/1": "CD/1",
    "cd/x/1": "cd.1/x/1",
    "cd/x/2": "cd.1/x/2",
    "CD/2": "CD/2",
    "cd/2": "cd.1/2",
    "Notes": "Notes",
    "notes/1": "notes.1/1",
    "caf\u00e9": "caf\u00e9",
    "cafe\u0301": "cafe\u0301.1",
    "Maße/a": "Maße/a",
    "Masse/a": "Masse.1/a",
}
"""Names in the order of their arrival, and their paths on a Mac."""


@pytest.fixture
def mac(monkeypatch: pytest.MonkeyPatch, root: Path) -> None:
    """Let the download folder's disk ignore case and normalization, and keep the spelling."""
    listdir = os.listdir

    def spelled(value: Any) -> Any:
        if not (isinstance(value, str | Path) and Path(value).is_relative_to(root)):
            return value
        path = str(root)
        for name in Path(value).relative_to(root).parts:
            there = listdir(path) if os.access(f"{path}/.", os.F_OK) else []
            path += "/" + next((other for other in there if folded(other) == folded(name)), name)
        return path

    def call(real: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
        return real(*map(spelled, arguments), **options)

    for name in ("stat", "lstat", "open", *MOVES, "unlink", "mkdir", "listdir"):
        wrap_call(monkeypatch, name, call)


@pytest.fixture
def windows(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(paths, "sys", SimpleNamespace(platform="win32"))


def numbered(names: Mapping[str, str], version: bytes = b"") -> dict[int, tuple[str, bytes]]:
    return {number: (name, name.encode() + version) for number, name in enumerate(names, 1)}


def stored(names: Mapping[str, str], version: bytes = b"") -> dict[str, bytes]:
    return {f"set/{path}": name.encode() + version for name, path in names.items()}


@pytest.mark.usefixtures("mac")
@pytest.mark.medium
async def test_twins_keep_their_numbers_across_batches_and_restarts(nodes: Nodes, root: Path) -> None:
    for number, file in numbered(TWINS).items():
        folders = nodes.start(root)
        assert await publish(folders, {number: file}) == {}
    assert below(root) == stored(TWINS)

    assert await publish(folders, numbered(TWINS, b" 2"), changed_at=2) == {}
    assert (below(root), await faults(folders, A)) == (stored(TWINS, b" 2"), {})
    await folders.files.delete(A)
    assert below(root) == {}


@pytest.mark.usefixtures("mac")
async def test_twins_of_one_batch_all_arrive(folders: LocalDownloadStorage) -> None:
    assert await publish(folders, numbered(TWINS)) == {}
    assert sorted(below(folders.root).values()) == sorted(stored(TWINS).values())
    assert below(folders.root)["set/cd.1/x/2"] == b"cd/x/2"
    assert await faults(folders, A) == {}


async def test_twins_keep_their_names_on_a_disk_that_tells_them_apart(folders: LocalDownloadStorage) -> None:
    assert await publish(folders, numbered(TWINS)) == {}
    assert below(folders.root) == stored({name: name for name in TWINS})


@pytest.mark.usefixtures("mac")
async def test_numbered_file_stays_in_place_when_its_twin_is_deleted(folders: LocalDownloadStorage) -> None:
    await publish(folders, {1: ("A", b"1"), 2: ("a", b"2")})
    (folders.root / "set/A").unlink()
    await publish(folders, {2: ("a", b"new")}, changed_at=2)
    assert (below(folders.root), await faults(folders, A)) == ({"set/a.1": b"new"}, {1: NotFound})


@pytest.mark.usefixtures("mac")
async def test_file_that_has_left_the_group_is_not_replaced_by_its_twin(folders: LocalDownloadStorage) -> None:
    await publish(folders, {1: ("A", b"1")})
    await folders.files.change_rows(head_of(A), [1], as_removed)
    await publish(folders, {2: ("a", b"2")})
    assert below(folders.root) == {"set/A": b"1", "set/a.1": b"2"}


@pytest.mark.usefixtures("mac")
async def test_twin_of_a_displaced_file_gets_a_number(folders: LocalDownloadStorage) -> None:
    write(folders.root, {"set/A": b"mine"})
    assert await publish(folders, {1: ("A", b"1"), 2: ("a", b"2")}) == {}
    assert below(folders.root) == {"set/A": b"mine", f"{ORIGINALS}/{A}/set/A": b"1", "set/a.1": b"2"}


@pytest.mark.usefixtures("mac")
async def test_later_group_inherits_numbered_files(folders: LocalDownloadStorage) -> None:
    await publish(folders, files := numbered(TWINS))
    folders.files.look_up_tasks_with(lambda task_id: Fate.GONE if task_id == A else Fate.LISTED)
    wanted = {
        number: ManifestFile(name=f"set/{name}", size=len(data), modified=0, digests=digest_of_small(data))
        for number, (name, data) in files.items()
    }
    assert (await folders.files.inherit(head_of(B), wanted)).keys() == wanted.keys()


@pytest.mark.usefixtures("mac")
async def test_too_many_twins_fail_one_by_one(folders: LocalDownloadStorage, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(group_paths, "MAX_TWINS", 2)
    assert (await publish(folders, {1: ("ab", b"1"), 2: ("Ab", b"2"), 3: ("AB", b"3")})).keys() == {3}
    assert below(folders.root) == {"set/ab": b"1", "set/Ab.1": b"2"}


ON_WINDOWS = {"aux/a:b": "_aux/a_b", "aux/a?b": "_aux/a_b.1", r"..\..\up": ".._.._up", "dot./NUL": "dot_/_NUL"}


@pytest.mark.usefixtures("windows")
async def test_group_gets_portable_names_on_windows(folders: LocalDownloadStorage) -> None:
    assert (await publish(folders, numbered(ON_WINDOWS) | {9: ("../up", b"")})).keys() == {9}
    assert below(folders.root) == stored(ON_WINDOWS)


async def test_windows_does_not_take_a_name_of_a_shared_folder_for_missing(
    folders: LocalDownloadStorage, request: pytest.FixtureRequest
) -> None:
    await publish(folders, {1: ("a:b", b"1")})
    request.getfixturevalue("windows")
    with pytest.raises(Unavailable, match="Windows does not allow"):
        await folders.files.check_page(head_of(A), range(1, 2), {})


@pytest.mark.usefixtures("windows")
async def test_copy_gets_portable_names_on_windows(folders: LocalDownloadStorage) -> None:
    manifest = await receive(folders, {name: name.encode() for name in ON_WINDOWS}, dir="C:x/ARIACL~1")
    assert below(folders.root) == {f"C_x/ARIACL_1/{path}": name.encode() for name, path in ON_WINDOWS.items()}
    assert [file.name for file in manifest.files] == list(ON_WINDOWS)


@pytest.mark.usefixtures("windows")
@pytest.mark.parametrize("name", ["aux", "a:stream", r"..\up"])
def test_windows_neither_reads_nor_receives_a_special_name(tmp_path: Path, name: str) -> None:
    write(tmp_path, {"a": b"a", name: b"secret", "incoming/1": b"x"})
    with pytest.raises(FileNotFoundError):
        open_regular(tmp_path, name)
    assert dict(read_all(tmp_path, ["a", name], 100)) == {"a": b"a"}
    with pytest.raises(FileNotFoundError):
        partial_downloads.arrange(
            tmp_path / "incoming", tmp_path / "data", Inventory(files=(whole_file(name, 1),)), None
        )


async def test_staging_folder_is_reserved_in_every_case(folders: LocalDownloadStorage) -> None:
    with pytest.raises(Unavailable, match="is reserved"):
        await download(folders, {"a": b"a"}, dir="x/.AriaCluster")
