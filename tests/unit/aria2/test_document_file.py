"""The paths that the files of a torrent or Metalink get in the staging folder, and their own names."""

import hashlib
import unicodedata
from pathlib import Path
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ariacluster.domain.documents.metalink import V4
from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.file_names import MAX_NAME_BYTES, portable_name, split_path, staging_name
from ariacluster.host import paths as host_paths
from ariacluster_node.aria2 import file_lists
from ariacluster_node.aria2.document_file import DocumentFile, file_of
from ariacluster_node.aria2.download_options import Aria2Job, options_of
from ariacluster_node.aria2.file_lists import adapt_to_disk
from ariacluster_node.storage.interface import StagedFile
from tests.support.servers.torrent import Bencodable, bencode

PARTS = [
    "a",
    "A",
    ".1",
    ".",
    " ",
    ":",
    "_",
    "é",
    "e\u0301",
    "con",
    ".aria2",
    ".ARIA2",
    "__temp",
    "[METADATA]",
    "x" * 116,
]
NAMES = st.lists(st.sampled_from([*PARTS, ".ariacluster"]), min_size=1, max_size=4).map("".join)
PATHS = st.lists(NAMES.filter(lambda name: name not in (".", "..")), min_size=1, max_size=2).map("/".join)


def torrent(name: str, *paths: str) -> DocumentFile:
    """Return a torrent whose files have one byte each. Without `paths`, it is a single file."""
    files: Bencodable = [{"length": 1, "path": [*path.split("/")]} for path in paths]
    content: dict[str, Bencodable] = {"files": files} if paths else {"length": 1}
    info = {"name": name, "piece length": 16384, "pieces": hashlib.sha1().digest(), **content}
    return file_of("torrent", bencode({"info": info}), {})


def metalink(*paths: str) -> DocumentFile:
    files = "".join(f'<file name="{path}"><url>http://a.example/</url></file>' for path in paths)
    return file_of("metalink", f'<metalink xmlns="{V4}">{files}</metalink>'.encode(), {})


def options(document: DocumentFile) -> dict[str, object]:
    return options_of(Aria2Job(gid="1", urls=(), folder=Path("/staging"), document=document))


@given(st.lists(PATHS, min_size=1, max_size=8))
def test_no_disk_refuses_or_confuses_staged_files(paths: list[str]) -> None:
    for document in (torrent("t", *paths), metalink(*paths)):
        staged = [split_path(file.path) for file in document.files]
        assert all(portable_name(name) == name for parts in staged for name in parts)
        assert all(len(f"{parts[-1]}.aria2__temp".encode()) <= MAX_NAME_BYTES for parts in staged)
        folded = [unicodedata.normalize("NFC", file.path).lower() for file in document.files]
        folders = {path.rsplit("/", depth)[0] for path in folded for depth in (1, 2) if "/" in path}
        used = [*folders, *(path + suffix for path in folded for suffix in ("", ".aria2", ".aria2__temp"))]
        assert len(set(used)) == len(used)
        assert not any(path.endswith(".aria2") or path.startswith("[metadata]") for path in folded)


@given(NAMES.filter(lambda name: name not in (".", "..")), st.lists(PATHS, max_size=8))
def test_own_names_of_a_torrent_are_valid_and_distinct(name: str, paths: list[str]) -> None:
    files = torrent(name, *paths).files
    assert (
        len({split_path(file.name) for file in files}) == len({split_path(file.path) for file in files}) == len(files)
    )


@given(NAMES)
def test_resumed_file_keeps_its_staging_name(name: str) -> None:
    assert staging_name(staging_name(name)) == staging_name(name)


def test_only_changed_paths_are_passed_to_aria2() -> None:
    document = torrent("Part 2: Why?", "README", "readme", "a?/b.aria2")
    assert [file.name for file in document.files] == [
        f"Part 2: Why?/{name}" for name in ("README", "readme", "a?/b.aria2")
    ]
    assert options(document)["index-out"] == ["2=./Part 2: Why?/readme.1", "3=./Part 2: Why?/a_/_b.aria2_"]


def test_single_file_of_a_torrent_is_renamed_on_every_disk() -> None:
    assert torrent("Why?.mkv").files == (StagedFile("Why_.mkv", "Why?.mkv"),)


def test_padding_files_still_share_their_path() -> None:
    assert "index-out" not in options(torrent("t", "a", ".pad/1", "b", ".pad/1"))


@pytest.mark.parametrize("accepts", [True, False])
def test_folder_is_renamed_only_if_the_disk_refuses_it(monkeypatch: pytest.MonkeyPatch, accepts: bool) -> None:
    monkeypatch.setattr(file_lists, "accepts_file", lambda *_: accepts)
    document = adapt_to_disk(torrent("Why?", "a"), Path("/staging"))
    assert document.files == (StagedFile("Why?/a" if accepts else "Why_/a", "Why?/a"),)
    chosen = [options(document).get(name) for name in ("index-out", "check-integrity")]
    assert chosen == ([None, None] if accepts else [["1=./Why_/a"], "true"])


@pytest.mark.parametrize(
    ("name", "folder", "has_control_file"),
    [("Part 2: Why?", "Part 2%3A Why%3F", True), (r"..\up", "..%5Cup", True), ("Inc.", "Inc_", False)],
)
def test_folder_on_windows_has_the_name_of_its_control_file_if_possible(
    monkeypatch: pytest.MonkeyPatch, name: str, folder: str, has_control_file: bool
) -> None:
    monkeypatch.setattr(host_paths, "sys", SimpleNamespace(platform="win32"))
    document = adapt_to_disk(torrent(name, "aux"), Path("/staging"))
    assert document.files == (StagedFile(f"{folder}/_aux", f"{name}/aux"),)
    assert (options(document)["index-out"], document.has_control_file) == ([f"1=./{folder}/_aux"], has_control_file)
    assert adapt_to_disk(document, Path("/staging")) == document


@pytest.mark.parametrize("name", ["aux", "Con.Air", ".. /x"])
def test_windows_refuses_a_torrent_whose_control_file_is_unsafe(monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    monkeypatch.setattr(host_paths, "sys", SimpleNamespace(platform="win32"))
    with pytest.raises(InvalidInput, match="Windows does not allow"):
        adapt_to_disk(torrent(name, "a"), Path("/staging"))


def test_torrent_cannot_be_the_staging_folder_in_another_case() -> None:
    assert torrent(".AriaCluster", "a").files[0].name == ".AriaCluster.1/a"
