"""`get`: where files are saved, and how an interrupted download continues."""

import asyncio
import errno
import hashlib
from collections.abc import AsyncIterator
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import AsyncMock, Mock

import msgspec
import pytest

from ariacluster.cli.commands import get
from ariacluster.client.client import FileInfo, NodeClient
from ariacluster.client.transport import NotReached
from ariacluster.domain.errors import Conflict, FileChanged, InvalidInput, NotFound, NotReady, Unavailable
from ariacluster.host import paths
from ariacluster.protocol.cluster_resources import NamedId
from ariacluster.protocol.task_resources import TaskFileResource, TaskFilesResource
from tests.support import resources

CONTENT = b"0123456789"

TASK = resources.task(1)


def listed(*names: str, **changes: Any) -> TaskFilesResource:
    files = [
        TaskFileResource(index=i, path=name, name=name, length=10, available=10) for i, name in enumerate(names, 1)
    ]
    page = TaskFilesResource(id="a", node=NamedId("n", "nas"), file_count=len(files), files=files)
    return msgspec.structs.replace(page, **changes)


def test_targets(tmp_path: Path) -> None:
    def targets(names: list[str], path: str) -> list[str]:
        return [str(target) for target in get._choose_targets(listed(*names), path, get._namer())]

    assert targets(["x/a"], "") == ["a"]
    assert targets(["a"], "b") == ["b"]
    assert targets(["a"], f"{tmp_path}") == [f"{tmp_path}/a"]
    assert targets(["a"], "new/") == ["new/a"]
    assert targets(["x/a", "x/b"], "new") == ["new/x/a", "new/x/b"]


def test_last_page_with_one_file_keeps_its_folder() -> None:
    assert get._choose_targets(listed("x/a", file_count=10_001), "new", get._namer()) == [Path("new/x/a")]


@pytest.mark.parametrize("name", ["../a", "/etc/passwd", "x/../../a", "", "a\0b"])
def test_name_from_node_can_not_leave_folder(name: str) -> None:
    with pytest.raises(InvalidInput):
        get._choose_targets(listed("a", name), "new", get._namer())


def test_names_from_node_are_harmless_on_any_disk() -> None:
    names = ["..\\up.bat", "C:/x", "a/NUL", "a/b", "a/b", ".ssh/authorized_keys", "\x1b[2J", "x" * 300]
    assert [str(target) for target in get._choose_targets(listed(*names), "", get._namer())] == [
        "_._up.bat", "C_/x", "a/_NUL", "a/b", "a/b.1", "_ssh/authorized_keys", "_[2J", "x" * 255,
    ]  # fmt: skip


@pytest.mark.parametrize(("system", "saved"), [("linux", "IMG~1.JPG"), ("win32", "IMG_1.JPG")])
def test_short_name_changes_only_on_windows(monkeypatch: pytest.MonkeyPatch, system: str, saved: str) -> None:
    monkeypatch.setattr(paths, "sys", SimpleNamespace(platform=system))
    assert get._choose_targets(listed("IMG~1.JPG"), "", get._namer()) == [Path(saved)]


def test_name_from_node_does_not_follow_link_out_of_folder(tmp_path: Path) -> None:
    (tmp_path / "link").symlink_to(tmp_path.parent)
    with pytest.raises(Conflict):
        get._choose_targets(listed("a", "link/new/b"), str(tmp_path), get._namer())


def test_missing_files_are_explained() -> None:
    with pytest.raises(NotFound):
        get._check_available(listed(node=None))
    with pytest.raises(Unavailable, match="on nas, which is offline"):
        get._check_available(listed("a", online=False, last_seen=datetime.now(UTC)))


class Client:
    """A connection that breaks after every three bytes."""

    def __init__(self) -> None:
        self.starts: list[int] = []

    async def file_info(self, ref: str, index: int) -> FileInfo:
        return FileInfo(len(CONTENT), '"v1"')

    async def read_file(self, ref: str, index: int, *, start: int, etag: str) -> AsyncIterator[bytes]:
        self.starts.append(start)
        yield CONTENT[start : start + 3]
        if start + 3 < len(CONTENT):
            raise NotReached("connection lost")


async def test_interrupted_download_continues(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(get, "RETRY_DELAY_S", 0)
    client, target = Client(), tmp_path / "new" / "a"

    async def save() -> int:
        return await get._save(cast(NodeClient, client), TASK, 1, target, lambda done, total: None)

    target.parent.mkdir()
    (target.parent / "a.1.v1.part").write_bytes(CONTENT[:2])
    assert await save() == 10
    assert (target.read_bytes(), client.starts) == (CONTENT, [2, 5, 8])
    assert [path.name for path in target.parent.iterdir()] == ["a"]
    assert await save() == 10
    target.write_bytes(CONTENT[:-1] + b"x")
    with pytest.raises(Conflict, match="exists already"):
        await save()


async def test_saving_starts_over_with_its_download(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def read_file(ref: str, index: int, *, start: int, etag: str) -> AsyncIterator[bytes]:
        if etag == "old":
            yield b"old"
            raise FileChanged("file_error.other_version")
        yield CONTENT[start:]

    monkeypatch.setattr(get, "RETRY_DELAY_S", 0)
    answers = [FileInfo(20, "old"), NotReady("file_error.moved"), FileInfo(len(CONTENT), "new")]
    client = Mock(file_info=AsyncMock(side_effect=answers), read_file=read_file)
    assert await get._save(client, TASK, 1, tmp_path / "a", lambda done, total: None) == len(CONTENT)
    assert [path.read_bytes() for path in tmp_path.iterdir()] == [CONTENT]


async def test_continued_file_of_a_running_download_is_verified_whole(tmp_path: Path) -> None:
    running = resources.task(1, checksum=f"sha-256={hashlib.sha256(CONTENT).hexdigest()}")

    async def save(start: bytes) -> None:
        (tmp_path / "a.1.v1.part").write_bytes(start)
        await get._save(cast(NodeClient, Client()), running, 1, tmp_path / "a", lambda done, total: None)

    with pytest.raises(Conflict, match="checksum"):
        await save(b"x" + CONTENT[1:8])
    assert list(tmp_path.iterdir()) == []
    await save(CONTENT[:8])
    assert (tmp_path / "a").read_bytes() == CONTENT


@pytest.mark.parametrize("has_links", [True, False])
async def test_file_that_appears_meanwhile_stays(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, has_links: bool
) -> None:
    monkeypatch.setattr(get, "RETRY_DELAY_S", 0)
    if not has_links:
        monkeypatch.setattr("os.link", Mock(side_effect=PermissionError))
    target = tmp_path / "a"

    def write_own_file(done: int, total: int) -> None:
        target.write_text("mine")

    with pytest.raises(Conflict, match="exists already"):
        await get._save(cast(NodeClient, Client()), TASK, 1, target, write_own_file)
    assert target.read_text() == "mine"
    target.unlink()
    await get._save(cast(NodeClient, Client()), TASK, 1, target, lambda done, total: None)
    assert [path.read_bytes() for path in tmp_path.iterdir()] == [CONTENT]


async def test_two_commands_do_not_write_one_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(get, "RETRY_DELAY_S", 0)
    target = tmp_path / "a"
    saves = [get._save(cast(NodeClient, Client()), TASK, 1, target, lambda done, total: None) for _ in range(2)]
    first, second = await asyncio.gather(*saves, return_exceptions=True)
    assert (first, target.read_bytes()) == (10, CONTENT)
    assert "Another command is saving" in str(second)


async def test_two_commands_without_locks_save_an_intact_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(get, "RETRY_DELAY_S", 0)
    monkeypatch.setattr("fcntl.flock", Mock(side_effect=OSError(errno.ENOLCK, "No locks available")))
    target = tmp_path / "a"
    saves = [get._save(cast(NodeClient, Client()), TASK, 1, target, lambda done, total: None) for _ in range(2)]
    first, _ = await asyncio.gather(*saves, return_exceptions=True)
    assert (first, target.read_bytes()) == (10, CONTENT)


async def test_names_on_different_pages_that_differ_in_case_get_their_own_files(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def pages(_task_id: str) -> AsyncIterator[TaskFilesResource]:
        yield listed("set/CD/a", "set/README", file_count=4, next_after=2)
        yield listed("set/cd/a", "set/readme", file_count=4)

    monkeypatch.setattr(get, "_save_page", save_page := AsyncMock(return_value={}))
    await get._get_files(Mock(format="json"), Mock(task=AsyncMock(), file_pages=pages), "a", "", [])
    assert save_page.call_args.args[4] == [Path("set/cd.1/a"), Path("set/readme.2")]
