"""The download folder under disk errors, crashes and malicious names."""

import asyncio
import errno
import os
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from ariacluster.domain.errors import Unavailable
from ariacluster.domain.file_names import numbered
from ariacluster.messages import to_text
from ariacluster_node.storage import publisher
from ariacluster_node.storage.interface import PublishRequest
from ariacluster_node.storage.staging import LocalDownloadStorage
from tests.support.control_file import control_file
from tests.support.single_calls import discard, publish

A, NODE = "00000000000000aa", "00000000000000ee"
FILES = {"film.mkv": b"12345", "album/1": b"1", "album/2": b"22"}


class PowerLoss(Exception):
    pass


@pytest.fixture
def root(tmp_path: Path) -> Path:
    return tmp_path / "downloads"


@pytest.fixture
def folders(root: Path) -> LocalDownloadStorage:
    return LocalDownloadStorage(root, NODE)


def write(folder: Path, files: dict[str, bytes]) -> None:
    for name, data in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(data)


def below(root: Path) -> dict[str, bytes]:
    """Return the visible content of the download folder: files with their bytes, empty folders with a slash."""
    seen = {}
    for path in root.rglob("*"):
        name = path.relative_to(root)
        if name.parts[0] == ".ariacluster":
            continue
        if path.is_file():
            seen[str(name)] = path.read_bytes()
        elif not any(path.iterdir()):
            seen[f"{name}/"] = b""
    return seen


class Fuse:
    """Cuts the power at the `limit`-th call that changes the disk, before it or right after it."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, limit: int, after: bool) -> None:
        self.calls = 0
        self.dead = False
        self._limit = limit
        self._after = after
        for name in ("link", "rename", "replace", "unlink", "mkdir", "open"):
            monkeypatch.setattr(os, name, self._wrapped(getattr(os, name)))

    def _wrapped(self, real: Callable[..., Any]) -> Callable[..., Any]:
        def call(*args: Any, **kwargs: Any) -> Any:
            if real.__name__ == "open" and not args[1] & os.O_CREAT:
                return real(*args, **kwargs)
            self.calls += 1
            if self.dead or (self.calls == self._limit and not self._after):
                self.dead = True
                raise PowerLoss
            last = self.calls == self._limit
            try:
                result = real(*args, **kwargs)
            except OSError:
                if not last:
                    raise
                result = None
            if last:
                self.dead = True
                if real.__name__ == "open":
                    os.close(result)
                raise PowerLoss
            return result

        return call


@pytest.mark.parametrize("after", [False, True])
@pytest.mark.parametrize("links", [True, False])
async def test_publish_recovers_from_a_crash_at_any_moment(root: Path, after: bool, links: bool) -> None:
    """In the end, every file exists once and nothing else is left."""
    for limit in range(1, 100):
        root = root.with_name(f"{limit}")
        folders = LocalDownloadStorage(root, NODE)
        write(await folders.open(A, discard_existing=True), FILES)
        write(root, {"media/film.mkv": b"somebody else's"})
        with pytest.MonkeyPatch.context() as patch:
            if not links:
                patch.setattr(os, "link", refuse(errno.EPERM))
            fuse = Fuse(patch, limit, after)
            try:
                await publish(folders, A, 1, "media/new")
            except PowerLoss:
                pass
            else:
                assert fuse.calls < limit
                return  # every call has been tried
        again = LocalDownloadStorage(root, NODE)
        receipt = (await again.list_staging())[A].receipt
        whole = {f"media/new/{name}": data for name, data in FILES.items()}
        if receipt is None:  # the power failed before the receipt was written
            assert below(root) == {"media/film.mkv": b"somebody else's"}
            receipt = await publish(again, A, 1, "media/new")
        assert below(root) == whole | {"media/film.mkv": b"somebody else's"}
        assert {f.path: f.length for f in receipt.result.files} == {name: len(data) for name, data in whole.items()}
        await discard(again, A)
        assert below(root) == whole | {"media/film.mkv": b"somebody else's"}
    pytest.fail("publishing never ended")


def refuse(code: int) -> Callable[..., None]:
    def call(*_args: object, **_kwargs: object) -> None:
        raise OSError(code, os.strerror(code))

    call.__name__ = "link"
    return call


async def test_name_taken_between_receipt_and_move_is_not_overwritten(
    folders: LocalDownloadStorage, root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write(await folders.open(A, discard_existing=True), FILES)
    real = os.link

    def link(source: Path, target: Path, **kwargs: Any) -> None:
        if not target.exists():
            target.write_bytes(b"just now")
        monkeypatch.setattr(os, "link", real)
        real(source, target, **kwargs)

    monkeypatch.setattr(os, "link", link)
    receipt = await publish(folders, A, 1, "")
    assert below(root)["film.mkv"] == b"just now"
    assert below(root)["film.1.mkv"] == b"12345"
    assert [entry.path for entry in receipt.result.files] == ["album/1", "album/2", "film.1.mkv"]
    assert (await LocalDownloadStorage(root, NODE).list_staging())[A].receipt == receipt


async def test_nothing_is_overwritten_without_hard_links(
    folders: LocalDownloadStorage, root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "link", refuse(errno.EPERM))
    write(await folders.open(A, discard_existing=True), FILES)
    write(root, {"film.mkv": b"old", "album/1": b"old"})
    await publish(folders, A, 1, "")
    assert below(root) == {
        "film.mkv": b"old",
        "album/1": b"old",
        "film.1.mkv": b"12345",
        "album.1/1": b"1",
        "album.1/2": b"22",
    }


async def test_publishing_is_serialized_without_atomic_renames(
    folders: LocalDownloadStorage, root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    real = os.replace

    def slowly(source: Path, target: Path) -> None:
        time.sleep(0.01)  # the window in which another task could take the reserved name
        real(source, target)

    monkeypatch.setattr(os, "link", refuse(errno.EPERM))
    monkeypatch.setattr(os, "replace", slowly)
    tasks = [f"{n:016x}" for n in range(8)]
    for task in tasks:
        write(await folders.open(task, discard_existing=True), {"same": task.encode()})
    await asyncio.gather(*(publish(folders, task, 1, "") for task in tasks))
    assert sorted(below(root).values()) == [task.encode() for task in tasks]


async def test_name_taken_during_a_power_cut_is_not_overwritten(
    folders: LocalDownloadStorage, root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write(await folders.open(A, discard_existing=True), FILES)
    with monkeypatch.context() as patch:
        patch.setattr(publisher, "_run_moves", lambda *_, **__: (_ for _ in ()).throw(PowerLoss))
        with pytest.raises(PowerLoss):
            await publish(folders, A, 1, "")
    write(root, {"film.mkv": b"theirs", "album/1": b"theirs"})
    receipt = (await LocalDownloadStorage(root, NODE).list_staging())[A].receipt
    assert receipt
    assert [entry.path for entry in receipt.result.files] == ["album.1/1", "album.1/2", "film.1.mkv"]
    assert below(root) == {
        "film.mkv": b"theirs",
        "album/1": b"theirs",
        "film.1.mkv": b"12345",
        "album.1/1": b"1",
        "album.1/2": b"22",
    }


async def test_published_files_are_intact_until_their_owner_changes_one(
    folders: LocalDownloadStorage, root: Path
) -> None:
    for change in ("longer", "as long", "removed"):
        write(await folders.open(A, discard_existing=True), {"album/1": b"1", "album/2": b"22"})
        receipt = await publish(folders, A, 1, "d")
        changed = root / receipt.result.files[1].path
        write(root, {"d/album/notes": b"mine"})
        assert await folders.is_intact(A)
        if change == "removed":
            changed.unlink()
        else:
            changed.write_bytes(b"333" if change == "longer" else b"33")
            os.utime(changed, (9, 9))
        assert not await folders.is_intact(A)


async def test_partly_published_files_stay_when_the_task_restarts(
    folders: LocalDownloadStorage, root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write(await folders.open(A, discard_existing=True), FILES)
    with monkeypatch.context() as patch:
        patch.setattr(os, "link", refuse(errno.ENOSPC))
        with pytest.raises(Unavailable, match="No space left on device"):
            await publish(folders, A, 1, "d")
    write(root, {"d/film.mkv": b"theirs", "d/album/notes": b"mine"})
    seen = below(root)
    assert {"d/album/1", "d/album/2"} <= seen.keys()
    data = await folders.open(A, discard_existing=False)
    assert below(root) == seen and not any(data.iterdir())
    assert (await folders.list_staging())[A].receipt is None


@pytest.mark.parametrize("place", ["film.mkv", "album/deep/link"])
async def test_symlink_in_the_staging_folder_is_refused(
    folders: LocalDownloadStorage, root: Path, tmp_path: Path, place: str
) -> None:
    (tmp_path / "secret").write_bytes(b"secret")
    data = await folders.open(A, discard_existing=True)
    write(data, {"ok": b"1", "album/deep/song": b"1", "album.aria2": b"1"})
    (data / place).symlink_to(tmp_path / "secret")
    for attempt in (publish(folders, A, 1, ""), folders.open(A, discard_existing=False)):
        with pytest.raises(Unavailable, match="neither a file nor a folder"):
            await attempt
    assert below(root) == {}
    await folders.open(A, discard_existing=True)  # removes the symlink, not its target
    assert (tmp_path / "secret").read_bytes() == b"secret"


@pytest.mark.parametrize("inside", [True, False])
async def test_dir_may_follow_symlinks_only_inside_the_root(
    folders: LocalDownloadStorage, root: Path, tmp_path: Path, inside: bool
) -> None:
    write(await folders.open(A, discard_existing=True), {"film.mkv": b"1"})
    target = root / "real" if inside else tmp_path / "elsewhere"
    target.mkdir()
    (root / "link").symlink_to(target)
    if inside:
        await publish(folders, A, 1, "link/sub")
        assert (target / "sub/film.mkv").read_bytes() == b"1"
    else:
        with pytest.raises(Unavailable, match="link that leads out"):
            await publish(folders, A, 1, "link/sub")
        assert not any(target.iterdir())


@pytest.mark.parametrize("dir", ["../out", "/tmp", "a/../../b", ".ariacluster", ".ariacluster/x", "a\0b"])
async def test_dir_stays_below_the_root(folders: LocalDownloadStorage, root: Path, dir: str) -> None:
    write(await folders.open(A, discard_existing=True), {"film.mkv": b"1"})
    with pytest.raises(Unavailable):
        await publish(folders, A, 1, dir)
    assert below(root) == {}


@pytest.mark.parametrize("part", ["", NODE, f"{NODE}/{A}", f"{NODE}/{A}/data"])
async def test_symlink_as_staging_folder_is_refused(
    folders: LocalDownloadStorage, root: Path, tmp_path: Path, part: str
) -> None:
    outside = tmp_path / "outside"
    write(outside, {f"{part}precious": b"1" for part in ("", "data/", f"{A}/data/", f"{NODE}/{A}/data/")})
    link = root / ".ariacluster" / part
    link.parent.mkdir(parents=True)
    link.symlink_to(outside)
    for fresh in (True, False):
        with pytest.raises(Unavailable, match="must be a plain folder"):
            await folders.open(A, discard_existing=fresh)
    with pytest.raises(Unavailable, match="must be a plain folder"):
        await publish(folders, A, 1, "")
    if A in part:
        await discard(folders, A)
    assert len([path for path in outside.rglob("precious") if path.read_bytes() == b"1"]) == 4


async def test_task_id_cannot_be_a_path(folders: LocalDownloadStorage) -> None:
    for bad in ("..", "../../../etc", "A" * 16, "0" * 15, ""):
        with pytest.raises(Unavailable, match="not a task id"):
            await discard(folders, bad)


async def test_download_named_like_the_receipt_forges_nothing(folders: LocalDownloadStorage, root: Path) -> None:
    write(await folders.open(A, discard_existing=True), {"receipt.json": b"{}"})
    assert (await folders.list_staging())[A].receipt is None
    await publish(folders, A, 1, "")
    assert below(root) == {"receipt.json": b"{}"}


async def test_unrelated_files_are_left_alone(folders: LocalDownloadStorage, root: Path) -> None:
    write(root, {f".ariacluster/{NODE}/notes/x": b"1", f".ariacluster/{NODE}/file": b"1"})
    assert await folders.list_staging() == {}


async def test_invalid_utf8_names_are_repaired(folders: LocalDownloadStorage, root: Path) -> None:
    data = await folders.open(A, discard_existing=True)
    (data / os.fsdecode(b"top\xff")).mkdir()
    write(data, {os.fsdecode(b"top\xff/in\xfe"): b"1"})
    receipt = await publish(folders, A, 1, "")
    assert [entry.path for entry in receipt.result.files] == ["top�/in�"]
    assert below(root) == {"top�/in�": b"1"}


async def test_control_files_in_folders_are_not_published(folders: LocalDownloadStorage, root: Path) -> None:
    write(
        await folders.open(A, discard_existing=True),
        {"pack/a.iso": b"1", "pack/a.iso.aria2": control_file(1), "pack/b": b"1", "pack/b.aria2": b"1"},
    )
    await publish(folders, A, 1, "")
    assert below(root) == {"pack/a.iso": b"1", "pack/b": b"1", "pack/b.aria2": b"1"}


@pytest.mark.parametrize("early", [False, True])
async def test_data_lost_by_the_disk_is_never_published(
    folders: LocalDownloadStorage, root: Path, monkeypatch: pytest.MonkeyPatch, early: bool
) -> None:
    """Linux reports a failed write only once: the next fsync of the file succeeds."""
    files = {"film.mkv": b"12345", "film.mkv.aria2": control_file(5, have=(0,))}
    write(await folders.open(A, discard_existing=True), files)
    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", refuse(errno.EIO))
        with pytest.raises(Unavailable, match="Input/output error"):
            await (folders.sync(PublishRequest(A, 1, "")) if early else publish(folders, A, 1, ""))
    for _ in range(2):
        with pytest.raises(Unavailable, match="failed to store"):
            await publish(folders, A, 1, "")
    data = await folders.open(A, discard_existing=False)
    assert os.listdir(data) == []
    write(data, files)
    await publish(folders, A, 2, "")
    assert below(root) == {"film.mkv": b"12345"}


async def test_folders_deeper_than_the_recursion_limit_are_refused_and_discarded(
    folders: LocalDownloadStorage, root: Path
) -> None:
    """aria2 creates any path that a torrent names."""
    place = os.fspath(await folders.open(A, discard_existing=True))
    for _ in range(sys.getrecursionlimit()):
        place += "/a"
        os.mkdir(place)
    (Path(place) / "x").write_bytes(b"x")
    assert await folders.describe_partial(A) is None
    with pytest.raises(Unavailable, match="too deep"):
        await publish(folders, A, 1, "")
    assert (await folders.list_staging())[A].receipt is None
    await discard(folders, A)
    assert os.listdir(root / ".ariacluster" / NODE) == []
    assert not (root / "a").exists()


def test_number_goes_before_the_extension_within_the_length_limit() -> None:
    assert numbered("a.iso", 1) == "a.1.iso"
    assert numbered("album", 12) == "album.12"
    assert numbered(".profile", 1) == ".profile.1"
    long = numbered("é" * 125 + ".iso", 7)
    assert long.endswith(".7.iso") and len(long.encode()) <= 255


async def test_problem_names_the_path(tmp_path: Path) -> None:
    assert await LocalDownloadStorage(tmp_path / "a/b", NODE).problem() == ""
    assert (tmp_path / "a/b").is_dir()
    (tmp_path / "file").write_bytes(b"")
    for path in (tmp_path / "file", tmp_path / "file/below"):
        assert f"{path} is not a folder" in to_text(await LocalDownloadStorage(path, NODE).problem())
    (tmp_path / "loop").symlink_to(tmp_path / "loop")
    assert str(tmp_path / "loop") in await LocalDownloadStorage(tmp_path / "loop", NODE).problem()


async def test_problem_reports_missing_write_permission(
    folders: LocalDownloadStorage, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "access", lambda path, mode: False)  # as root, every folder is writable
    assert "not writable" in to_text(await folders.problem())
    monkeypatch.undo()
    assert await folders.problem() == ""


async def test_disk_error_names_the_path(root: Path) -> None:
    write(root.parent, {root.name: b""})
    with pytest.raises(Unavailable, match=r"Cannot prepare .*Not a directory \(.*downloads"):
        await LocalDownloadStorage(root, NODE).open(A, discard_existing=False)


async def test_published_files_stay_when_staging_is_removed(folders: LocalDownloadStorage, root: Path) -> None:
    write(await folders.open(A, discard_existing=True), FILES)
    await publish(folders, A, 7, "d")
    await discard(folders, A)
    assert below(root) == {f"d/{name}": data for name, data in FILES.items()}
