"""Several nodes on one download folder."""

import asyncio
import errno
import os
import stat
import time
from pathlib import Path

import pytest

from ariacluster_node.storage.interface import PublishRequest, Receipt
from ariacluster_node.storage.staging import LocalDownloadStorage
from tests.support.control_file import control_file
from tests.support.single_calls import discard, publish

from .test_staging import below, refuse, write

A, B = "00000000000000aa", "00000000000000bb"
HALF = {"film.mkv": b"12345", "film.mkv.aria2": control_file(5, have=(0,))}


@pytest.fixture
def root(tmp_path: Path) -> Path:
    return tmp_path / "share"


@pytest.fixture
def nodes(root: Path) -> list[LocalDownloadStorage]:
    return [LocalDownloadStorage(root, f"{number:016x}") for number in range(1, 4)]


async def test_node_neither_sees_nor_clears_the_staging_of_another(nodes: list[LocalDownloadStorage]) -> None:
    one, two, _ = nodes
    data = await one.open(A, discard_existing=True)
    write(data, HALF)
    assert await two.list_staging() == {}
    await discard(two, A)
    assert await two.open(A, discard_existing=True) != data, "the same task may have been on both nodes"
    await discard(two, A)
    assert {path.name: path.read_bytes() for path in data.iterdir()} == HALF
    assert set(await one.list_staging()) == {A}


async def test_receipts_are_per_node(nodes: list[LocalDownloadStorage], root: Path) -> None:
    one, two, _ = nodes
    for node in (one, two):
        write(await node.open(A, discard_existing=True), {"film.mkv": b"1"})
    first, second = await publish(one, A, 1, ""), await publish(two, A, 2, "")
    assert [first.result.files[0].path, second.result.files[0].path] == ["film.mkv", "film.1.mkv"]
    await discard(two, A)
    assert below(root) == {"film.mkv": b"1", "film.1.mkv": b"1"}
    assert (await LocalDownloadStorage(root, f"{1:016x}").list_staging())[A].receipt == first


@pytest.mark.parametrize("links", [True, False])
async def test_nodes_that_publish_at_the_same_moment_overwrite_nothing(
    nodes: list[LocalDownloadStorage], root: Path, monkeypatch: pytest.MonkeyPatch, links: bool
) -> None:
    real = os.replace

    def slowly(source: Path, target: Path) -> None:
        time.sleep(0.005)  # the window in which another node could take the reserved name
        real(source, target)

    monkeypatch.setattr(os, "replace", slowly)
    if not links:
        monkeypatch.setattr(os, "link", refuse(errno.EPERM))
    tasks = [f"{number:016x}" for number in range(10)]
    for node in nodes:
        for task in tasks:
            mark = f"{node} {task}".encode()
            write(await node.open(task, discard_existing=True), {"film.mkv": mark, "album/1": mark, "empty": b""})
    jobs = [PublishRequest(task, 1, "new/place") for task in tasks]
    published = await asyncio.gather(*(node.publish_all([work]) for work in jobs for node in nodes))
    seen = below(root)
    assert len(seen) == 3 * len(nodes) * len(tasks)
    known = [file.path for [one] in published if isinstance(one, Receipt) for file in one.result.files]
    assert sorted(known) == sorted(seen)
    marks = {f"{node} {task}".encode() for node in nodes for task in tasks}
    assert {data for path, data in seen.items() if "film" in path} == marks
    assert {data for path, data in seen.items() if "album" in path} == marks


@pytest.mark.parametrize("links", [True, False])
async def test_foreign_empty_file_keeps_its_name(
    nodes: list[LocalDownloadStorage], root: Path, monkeypatch: pytest.MonkeyPatch, links: bool
) -> None:
    """It appears between the search for a free name and the move."""
    write(await nodes[0].open(A, discard_existing=True), {"film.mkv": b"1"})
    real = os.link

    def link(source: Path, target: Path, **kwargs: bool) -> None:
        if not target.exists():
            target.write_bytes(b"")
        monkeypatch.setattr(os, "link", real if links else refuse(errno.EPERM))
        os.link(source, target, **kwargs)

    monkeypatch.setattr(os, "link", link)
    await publish(nodes[0], A, 1, "")
    assert below(root) == {"film.mkv": b"", "film.1.mkv": b"1"}


async def test_share_without_directory_fsync_works(
    nodes: list[LocalDownloadStorage], root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    real = os.fsync

    def fsync(fd: int) -> None:
        if stat.S_ISDIR(os.fstat(fd).st_mode):
            raise OSError(errno.EINVAL, os.strerror(errno.EINVAL))
        real(fd)

    monkeypatch.setattr(os, "fsync", fsync)
    write(await nodes[0].open(A, discard_existing=True), {"film.mkv": b"1"})
    await publish(nodes[0], A, 1, "new")
    assert below(root) == {"new/film.mkv": b"1"}


async def test_shared_staging_folder_has_the_permissions_of_its_parent(
    nodes: list[LocalDownloadStorage], root: Path
) -> None:
    root.mkdir()
    root.chmod(0o2775)
    assert await nodes[0].problem() == ""
    assert stat.S_IMODE((root / ".ariacluster").stat().st_mode) == 0o2775
