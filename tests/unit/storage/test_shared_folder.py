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
from tests.support.disk_calls import Way, publish_by
from tests.support.single_calls import discard, publish

from .steps import A, Nodes, below, faults, write

HALF = {"film.mkv": b"12345", "film.mkv.aria2": control_file(5, have=(0,))}


@pytest.fixture
def sharing(nodes: Nodes, root: Path) -> list[LocalDownloadStorage]:
    return [nodes.start(root, f"{number:016x}") for number in range(1, 4)]


async def test_node_neither_sees_nor_clears_the_staging_of_another(sharing: list[LocalDownloadStorage]) -> None:
    one, two, _ = sharing
    data = await one.open(A, discard_existing=True)
    write(data, HALF)
    assert await two.list_staging() == {}
    await discard(two, A)
    assert await two.open(A, discard_existing=True) != data, "the same task may have been on both nodes"
    await discard(two, A)
    assert {path.name: path.read_bytes() for path in data.iterdir()} == HALF
    assert set(await one.list_staging()) == {A}


async def test_receipts_are_per_node(nodes: Nodes, sharing: list[LocalDownloadStorage], root: Path) -> None:
    one, two, _ = sharing
    for node in (one, two):
        write(await node.open(A, discard_existing=True), {"film.mkv": b"1"})
    first, second = await publish(one, A, 1, ""), await publish(two, A, 2, "")
    assert [first.paths[0], second.paths[0]] == ["film.mkv", "film.1.mkv"]
    await discard(two, A)
    assert below(root) == {"film.mkv": b"1", "film.1.mkv": b"1"}
    assert (await nodes.start(root, f"{1:016x}").list_staging())[A].receipt == first


@pytest.mark.parametrize("way", ["rename", "link", "placeholder"])
@pytest.mark.medium
async def test_nodes_that_publish_at_the_same_moment_overwrite_nothing(
    sharing: list[LocalDownloadStorage], root: Path, monkeypatch: pytest.MonkeyPatch, way: Way
) -> None:
    real = os.replace

    def slowly(source: Path, target: Path) -> None:
        time.sleep(0.005)  # the window in which another node could take the reserved name
        real(source, target)

    monkeypatch.setattr(os, "replace", slowly)
    publish_by(monkeypatch, way)
    tasks = [f"{number:016x}" for number in range(10)]
    for node in sharing:
        for task in tasks:
            mark = f"{node} {task}".encode()
            write(await node.open(task, discard_existing=True), {"film.mkv": mark, "album/1": mark, "empty": b""})
    jobs = [PublishRequest(task, 1, "new/place") for task in tasks]
    published = await asyncio.gather(*(node.publish_all([work]) for work in jobs for node in sharing))
    seen = below(root)
    assert len(seen) == 3 * len(sharing) * len(tasks)
    known = [path for [one] in published if isinstance(one, Receipt) for path in one.paths]
    assert sorted(known) == sorted(seen)
    for [one] in published:
        assert isinstance(one, Receipt) and await faults(sharing[0], one.result.manifest) == {}
    marks = {f"{node} {task}".encode() for node in sharing for task in tasks}
    assert {data for path, data in seen.items() if "film" in path} == marks
    assert {data for path, data in seen.items() if "album" in path} == marks


async def test_share_without_directory_fsync_works(
    sharing: list[LocalDownloadStorage], root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    real = os.fsync

    def fsync(fd: int) -> None:
        if stat.S_ISDIR(os.fstat(fd).st_mode):
            raise OSError(errno.EINVAL, os.strerror(errno.EINVAL))
        real(fd)

    monkeypatch.setattr(os, "fsync", fsync)
    write(await sharing[0].open(A, discard_existing=True), {"film.mkv": b"1"})
    await publish(sharing[0], A, 1, "new")
    assert below(root) == {"new/film.mkv": b"1"}


async def test_shared_staging_folder_has_the_permissions_of_its_parent(
    sharing: list[LocalDownloadStorage], root: Path
) -> None:
    root.mkdir()
    root.chmod(0o2775)
    assert await sharing[0].problem() == ""
    assert stat.S_IMODE((root / ".ariacluster").stat().st_mode) == 0o2775
