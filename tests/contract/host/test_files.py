"""The promises of `host.files`, on whichever system runs this."""

import errno
import os
import stat
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path

import pytest

from ariacluster.host import files
from tests.support.waiting import guard

EVERY_BYTE = bytes(range(256)) + b"\r\n\n"

only_windows = pytest.mark.skipif(sys.platform != "win32", reason="Only Windows protects open files.")


@contextmanager
def opened(path: Path, flags: int = os.O_RDONLY) -> Iterator[int]:
    descriptor = files.open_file(path, flags)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


@pytest.fixture
def file(tmp_path: Path) -> Path:
    path = tmp_path / "Grüße 日本.bin"
    path.write_bytes(EVERY_BYTE)
    return path


@pytest.fixture(params=["symlink", "junction"])
def link(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    """Return `root/link`, which leads to a folder with the file `secret`."""
    link, outside = tmp_path / "root" / "link", tmp_path / "outside"
    link.parent.mkdir()
    outside.mkdir()
    (outside / "secret").touch()
    try:
        if request.param == "symlink":
            link.symlink_to(outside, target_is_directory=True)
        else:
            pytest.importorskip("_winapi").CreateJunction(str(outside), str(link))
    except OSError as error:
        pytest.skip(f"No {request.param} can be made here: {error}")
    if not (link / "secret").exists():
        pytest.skip(f"A {request.param} has no effect here.")
    return link


def test_bytes_are_written_and_read_unchanged(tmp_path: Path) -> None:
    with opened(tmp_path / "a", os.O_RDWR | os.O_CREAT) as descriptor:
        os.write(descriptor, EVERY_BYTE)
        files.sync(descriptor)
        files.sync_data(descriptor)
        assert not os.get_inheritable(descriptor)
        assert files.read_at(descriptor, 1000, 0) == EVERY_BYTE
        assert files.read_at(descriptor, 2, 0x1A) == b"\x1a\x1b"
        assert files.read_at(descriptor, 1, 1 << 33) == b""
    assert (tmp_path / "a").read_bytes() == EVERY_BYTE


def test_flags_have_their_usual_meaning(file: Path) -> None:
    with pytest.raises(FileExistsError):
        files.open_file(file, os.O_WRONLY | os.O_CREAT | os.O_EXCL)
    with pytest.raises(FileNotFoundError):
        files.open_file(file.with_name("missing"), os.O_WRONLY)
    with opened(file, os.O_WRONLY | os.O_CREAT | os.O_APPEND) as descriptor:
        os.write(descriptor, b"!")
        files.truncate(file, 1)
        os.write(descriptor, b"?")
    assert file.read_bytes() == b"\0?"
    with opened(file, os.O_WRONLY | os.O_TRUNC):
        assert file.stat().st_size == 0


def test_open_file_can_be_moved_and_deleted(file: Path) -> None:
    with opened(file) as descriptor:
        files.replace(file, moved := file.with_name("moved"))
        files.delete(moved)
        assert files.read_at(descriptor, 1000, 0) == EVERY_BYTE
    assert not os.listdir(file.parent)


def test_read_only_file_is_replaced_and_deleted(file: Path) -> None:
    (old := file.with_name("old")).touch()
    old.chmod(stat.S_IREAD)
    files.replace(file, old)
    old.chmod(stat.S_IREAD)
    files.delete(old)
    assert not os.listdir(file.parent)


@pytest.mark.parametrize("create", [Path.touch, Path.mkdir])
def test_move_new_never_replaces(tmp_path: Path, create: Callable[[Path], None]) -> None:
    source, taken, free = tmp_path / "source", tmp_path / "taken", tmp_path / "free"
    create(source)
    create(taken)
    assert not files.move_new(source, taken, reserved=False)
    assert files.move_new(source, free, reserved=False)
    assert files.move_new(source, free, reserved=True)
    assert sorted(os.listdir(tmp_path)) == ["free", "taken"]


@only_windows
@pytest.mark.parametrize("change", ["delete", "move", "overwrite"])
def test_file_of_a_player_is_in_use(file: Path, change: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ariacluster.host.windows.files.IN_USE_WAIT_S", 0.05)
    (other := file.with_name("other")).touch()
    changes: dict[str, Callable[[], object]] = {
        "delete": lambda: files.delete(file),
        "move": lambda: files.move_new(file, file.with_name("new"), reserved=False),
        "overwrite": lambda: files.replace(other, file),
    }
    with file.open("rb"), pytest.raises(OSError) as raised:
        changes[change]()
    assert files.is_in_use(raised.value)
    assert raised.value.filename == str(file)
    assert file.read_bytes() == EVERY_BYTE


@only_windows
def test_folder_with_an_open_file_is_moved_or_in_use(file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ariacluster.host.windows.files.IN_USE_WAIT_S", 0.05)
    (folder := file.with_name("folder")).mkdir()
    with (folder / "open").open("wb"):
        try:
            is_as_promised = files.move_new(folder, file.with_name("new"), reserved=False)
        except OSError as error:
            is_as_promised = files.is_in_use(error)
    assert is_as_promised


def test_short_use_is_waited_for(file: Path) -> None:
    scanner = threading.Timer(0.1, file.open("rb").close)
    scanner.start()
    files.delete(file)
    scanner.join()
    assert not file.exists()


def test_other_errors_are_not_in_use(file: Path) -> None:
    (folder := file.with_name("folder")).mkdir()
    with pytest.raises(IsADirectoryError) as raised:
        files.replace(file, folder)
    assert not files.is_in_use(raised.value)
    with pytest.raises(FileNotFoundError):
        files.delete(file.with_name("missing"))


def test_change_time_shows_an_edit_that_keeps_the_modification_time(file: Path) -> None:
    before = files.lstat(file)
    deadline = time.monotonic() + guard()
    while files.lstat(file).st_ctime_ns == before.st_ctime_ns:  # The system's clock moves in steps.
        assert time.monotonic() < deadline
        with file.open("r+b") as editor:
            editor.write(b"x")
        os.utime(file, ns=(before.st_atime_ns, before.st_mtime_ns))
    with opened(file) as descriptor:
        by_path, by_descriptor = files.lstat(file), files.fstat(descriptor)
    assert abs(by_path.st_ctime_ns - time.time_ns()) < 60e9
    assert by_path.st_ctime_ns == by_descriptor.st_ctime_ns
    assert (by_path.st_mtime_ns, by_path.st_ino) == (before.st_mtime_ns, by_descriptor.st_ino)


def test_open_writer_is_noticed(file: Path) -> None:
    with file.open("r+b"), opened(file) as descriptor, files.without_writers(descriptor) as is_protected:
        assert not is_protected


@only_windows
def test_writers_are_kept_away(file: Path) -> None:
    with opened(file) as descriptor, files.without_writers(descriptor) as is_protected:
        assert is_protected
        with pytest.raises(PermissionError):
            file.open("r+b")
        os.link(file, file.with_name("pin"))
    file.write_bytes(b"")


def test_lock_excludes_others_but_not_readers(file: Path) -> None:
    with opened(file) as second:
        with opened(file, os.O_RDWR) as first:
            assert files.try_lock(first)
            assert not files.try_lock(second, shared=True)
            assert file.read_bytes() == EVERY_BYTE
        assert files.try_lock(second, shared=True)


def test_extended_file_reads_as_zeros_and_reports_its_data(file: Path) -> None:
    size = 1 << 24
    with opened(file, os.O_RDWR) as descriptor:
        files.allow_holes(descriptor)
        files.truncate(file, size)
        assert files.read_at(descriptor, 9, size - 2) == b"\0\0"
        start, length = next(files.data_ranges(descriptor, size))
    assert start == 0 and len(EVERY_BYTE) <= length <= size
    assert 0 < files.stored_bytes(str(file)) <= 2 * size


def test_files_and_folders_are_synced(file: Path) -> None:
    before = files.lstat(file)
    files.sync_path(file)
    files.sync_path(file.parent)
    assert files.lstat(file).st_mtime_ns == before.st_mtime_ns
    with pytest.raises(FileNotFoundError):
        files.sync_path(file.with_name("missing"))


def test_open_folder_reads_and_deletes(tmp_path: Path) -> None:
    (tmp_path / "a/b/empty").mkdir(parents=True)
    (tmp_path / "a/b/file").write_bytes(EVERY_BYTE)
    with closing(files.OpenFolder(tmp_path, ["a", "b"])) as folder:
        with open(folder.open("file"), "rb") as reader:
            assert reader.read() == EVERY_BYTE
        assert folder.lstat("file").st_ctime_ns == files.lstat(tmp_path / "a/b/file").st_ctime_ns
        with pytest.raises(NotADirectoryError):
            files.OpenFolder(tmp_path, ["a", "b", "file"])
        folder.delete("file")
        folder.remove_folder("empty")
    (tmp_path / "a/b").rmdir()


def test_links_are_not_followed(link: Path) -> None:
    assert files.is_link(link) and not files.is_link(link.parent)
    with os.scandir(link.parent) as entries:
        assert all(map(files.is_link, entries))
    with pytest.raises(OSError) as raised:
        files.OpenFolder(link.parent, [link.name])
    assert raised.value.errno in (errno.ELOOP, errno.ENOTDIR)
    with closing(files.OpenFolder(link.parent, [])) as folder, pytest.raises(NotADirectoryError):
        folder.remove_folder(link.name)
    with pytest.raises(OSError) as raised:
        files.open_no_link(link, os.O_RDONLY)
    assert raised.value.errno == errno.ELOOP
    secret = (link / "secret").resolve()
    files.delete(link)
    assert secret.exists() and not os.path.lexists(link)


def test_path_may_be_longer_than_260_characters(tmp_path: Path) -> None:
    parts = ["a" * 200, "b" * 200]
    (deep := tmp_path.joinpath(*parts)).mkdir(parents=True)
    (deep / "old").write_bytes(b"1")
    assert files.move_new(deep / "old", deep / "new", reserved=False)
    with closing(files.OpenFolder(tmp_path, parts)) as folder:
        assert folder.lstat("new").st_size == 1
        folder.delete("new")


def test_mark_keeps_content_and_modification_time(file: Path) -> None:
    os.utime(file, ns=(10**18, 10**18))
    files.mark_as_downloaded(file)
    assert (file.read_bytes(), file.stat().st_mtime_ns) == (EVERY_BYTE, 10**18)
    assert os.listdir(file.parent) == [file.name]


@pytest.mark.skipif(sys.platform == "linux", reason="Linux has no such mark.")
def test_mark_is_the_one_that_the_system_reads(file: Path) -> None:
    files.mark_as_downloaded(file)
    if sys.platform == "darwin":
        assert subprocess.check_output(["xattr", "-p", "com.apple.quarantine", file]).startswith(b"0081;")
        return
    Path(f"{file}:trial").touch()
    if len(os.listdir(file.parent)) > 1:
        pytest.skip("This disk has no streams.")
    assert "ZoneId=3" in Path(f"{file}:Zone.Identifier").read_text(encoding="ascii")


def test_private_folder_is_created_and_stays_usable(tmp_path: Path) -> None:
    folder = tmp_path / "deep" / "data"
    files.private_folder(folder)
    (folder / "key").write_bytes(b"1")
    files.private_folder(folder)
    assert (folder / "key").read_bytes() == b"1"
    assert sys.platform == "win32" or stat.S_IMODE(folder.stat().st_mode) == 0o700


@only_windows
def test_existing_folder_and_its_files_become_private(file: Path) -> None:
    def entries_of(path: Path) -> int:
        return subprocess.run(["icacls", path], capture_output=True, check=False).stdout.count(b":(")

    everybody = "*S-1-1-0"
    subprocess.run(["icacls", file.parent, "/grant", f"{everybody}:(OI)(CI)R"], capture_output=True, check=False)
    if not entries_of(file):
        pytest.skip("Permissions can't be listed here.")
    assert entries_of(file) > 2
    files.private_folder(file.parent)
    assert entries_of(file.parent) == entries_of(file) == 2
