"""What the tests of a download folder do to it: download, copy, edit, and cut the power."""

import os
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from ariacluster.domain.errors import Unavailable
from ariacluster_node.storage.check_results import Depth
from ariacluster_node.storage.interface import Inventory, PublishRequest, Receipt
from ariacluster_node.storage.manifests import Manifest
from ariacluster_node.storage.partial_downloads import BACKUP_PREFIX
from ariacluster_node.storage.staging import LocalDownloadStorage
from ariacluster_node.storage.transfer import IncomingFiles, Transfer
from tests.support.disk_calls import MOVES, wrap_call
from tests.support.fakes.download_storage import MemorySource
from tests.support.folders import files_in
from tests.support.single_calls import discard, publish

A, B, C = "00000000000000aa", "00000000000000bb", "00000000000000cc"
NODE, OTHER = "00000000000000ee", "00000000000000ff"
FILES = {"album/1": b"1", "album/2": b"22", "film.mkv": b"12345"}

COPY = "c" * 16
"""The manifest of the files that `receive` adds."""


def without_backups(data: Path) -> dict[str, bytes]:
    """Return the files of a data folder by relative path, except for the backups of its control files."""
    return {path: content for path, content in files_in(data).items() if BACKUP_PREFIX not in path}


class Nodes:
    """Starts the storage of nodes. Each keeps its data folder below `work`."""

    def __init__(self, work: Path) -> None:
        self._work = work
        self._running: dict[str, LocalDownloadStorage] = {}

    def data_folder(self, node: str = NODE) -> Path:
        (folder := self._work / "data" / node).mkdir(parents=True, exist_ok=True)
        return folder

    def start(self, root: Path, node: str = NODE) -> LocalDownloadStorage:
        """Start a node, or restart it."""
        if node in self._running:
            self._running[node].close()
        self._running[node] = LocalDownloadStorage(root, node, self.data_folder(node))
        return self._running[node]

    def close(self) -> None:
        for storage in self._running.values():
            storage.close()


def write(folder: Path, files: Mapping[str, bytes]) -> None:
    for name, data in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_bytes(data)


def edit(path: Path, data: bytes = b"", offset: int = 0) -> None:
    """Overwrite bytes and keep the file's time, as a tag editor does. Without `data`, only its fingerprint changes."""
    before = path.stat()
    with path.open("r+b") as file:
        os.pwrite(file.fileno(), data, offset)
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))
    while path.stat().st_ctime_ns == before.st_ctime_ns:  # the kernel's clock is coarse
        os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))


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


async def download(folders: LocalDownloadStorage, files: Mapping[str, bytes], task: str = A, dir: str = "") -> str:
    """Publish the files as the task's download, and return the id of their manifest."""
    write(await folders.open(task, discard_existing=True), files)
    receipt = await publish(folders, task, 1, dir)
    await discard(folders, task)
    return receipt.result.manifest


async def receive(
    folders: LocalDownloadStorage,
    files: Mapping[str, bytes],
    dir: str = "",
    numbers: set[int] | None = None,
    **fields: Any,
) -> Manifest:
    """Add the files as a copy of the task `A`, or repair those with these numbers. `fields`: of its manifest."""
    incoming = await folders.files.incoming_folder(A, dir)
    inventory: Inventory = await Transfer(MemorySource(files), IncomingFiles(incoming)).run(numbers)
    manifest = await folders.files.add(Manifest(id=COPY, task=A, dir=dir, **fields), inventory, numbers, incoming)
    await folders.files.discard_incoming(A)
    return manifest


async def faults(folders: LocalDownloadStorage, manifest: str, *, reread: bool = False) -> dict[int, type[Exception]]:
    """Check a manifest that the folder knows, and return the errors by file number."""
    findings = await folders.files.check(manifest, Depth.FULL if reread else Depth.QUICK)
    assert findings.files
    return {number: type(fault) for number, fault in findings.faults.items()}


async def content(folders: LocalDownloadStorage, manifest: str, number: int = 1) -> bytes:
    with closing(await folders.files.open(manifest, number)) as file:
        data = b""
        while more := await file.read(len(data), 1 << 20):
            data += more
    return data


class PowerLoss(Exception):
    pass


class Fuse:
    """Cuts the power at the `limit`-th call that changes the disk, before it or right after it."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, limit: int, after: bool) -> None:
        self.calls = 0
        self.dead = False
        self._limit = limit
        self._after = after
        # The page cache survives here, so a real fsync would only take time.
        monkeypatch.setattr(os, "fsync", lambda _: None)
        for name in (*MOVES, "unlink", "mkdir", "rmdir", "open", "fsync"):
            wrap_call(monkeypatch, name, partial(self._call, name))

    def _call(self, name: str, real: Callable[..., Any], *args: Any, **kwargs: Any) -> Any:
        if name == "open" and not args[1] & os.O_CREAT:
            return real(*args, **kwargs)
        self.calls += 1
        if self.dead or (self.calls == self._limit and not self._after):
            self.dead = True
            raise PowerLoss
        if self.calls < self._limit:
            return real(*args, **kwargs)
        self.dead = True
        with suppress(OSError):
            result = real(*args, **kwargs)
            if name == "open":
                os.close(result)
        raise PowerLoss


class PowerCut:
    """One run of a test, in the new download folder `root`. `happened`: false if the work had ended before."""

    def __init__(self, root: Path, limit: int) -> None:
        self.root = root
        self.happened = True
        self._limit = limit

    @contextmanager
    def armed(self) -> Iterator[None]:
        with pytest.MonkeyPatch.context() as patch:
            fuse = Fuse(patch, self._limit, after=False)
            with suppress(PowerLoss):
                yield
        self.happened = fuse.dead


def power_cuts(work: Path) -> Iterator[PowerCut]:
    """Yield a cut before each change of the disk, and one that comes too late."""
    for step in range(1, 200):
        yield (cut := PowerCut(work / str(step), step))
        if not cut.happened:
            assert step > 2
            return
    pytest.fail("it never ended")


async def publish_all(
    folders: LocalDownloadStorage, requests: list[PublishRequest], *, seeding: bool
) -> list[Receipt | Unavailable]:
    """Publish downloads as the worker does, which first begins the views of those that are `seeding`."""
    for request in requests if seeding else ():
        await folders.begin_view(request)
    return await folders.publish_all(requests)
