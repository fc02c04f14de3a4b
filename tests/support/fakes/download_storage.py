"""A download folder in memory."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from itertools import count
from pathlib import Path

from ariacluster.domain.errors import Unavailable
from ariacluster.domain.file_names import numbered
from ariacluster.domain.task import MAX_FILES, FileEntry, Result, Task
from ariacluster_node.storage.interface import (
    BLOCK_BYTES,
    Arrived,
    Generation,
    Inventory,
    InventoryFile,
    ManifestFile,
    OpenRequest,
    PublishRequest,
    Receipt,
    StagingFolder,
    digest_of,
)
from ariacluster_node.storage.transfer import whole_file


class FakeDownloadStorage:
    """Implement `DownloadStorage`. Files are bytes by path: `staging` per task, `published` below the root.

    `put` writes as aria2 would. If `refusal` is set, opening, publishing and receiving fail with it. `problem` returns
    `folder_problem`. `sync` waits for `disk`. Any non-empty control file is valid.
    """

    def __init__(self, root: Path = Path("/downloads")) -> None:
        self.root = root
        self.staging: dict[str, dict[str, bytes]] = {}
        self.published: dict[str, bytes] = {}
        self.receipts: dict[str, Receipt] = {}
        self.content_hashes: dict[str, int | None] = {}
        self.refusal = ""
        self.folder_problem = ""
        self.disk = asyncio.Event()
        self.disk.set()
        self._complete: dict[str, dict[str, bytes]] = {}
        """The files that `finish_file` has kept, by task and name."""
        self._moved: dict[str, dict[str, bytes]] = {}
        self._manifests: dict[str, tuple[Receipt, int]] = {}
        """Each receipt with the time at which its task was added. Unlike `receipts`, they outlive the staging folders."""
        self._names: dict[str, str] = {}
        self._home_notes: dict[str, tuple[str, ...]] = {}
        self._arriving: dict[str, MemoryIncoming] = {}

    def put(self, task_id: str, path: str, data: bytes) -> None:
        self.staging[task_id][path] = data

    async def adopt_staging(self, nodes: Sequence[str]) -> None:
        """No other node has used this storage."""

    async def list_staging(self) -> dict[str, StagingFolder]:
        return {
            task_id: StagingFolder(self.receipts.get(task_id), content_hash=self.content_hashes.get(task_id))
            for task_id in sorted(self.staging)
        }

    async def restore_staging(self, tasks: Sequence[Task]) -> None:
        for task in tasks:
            receipt, added_at = self._manifests.get(task.id, (None, 0))
            if receipt and (receipt.attempt, added_at) == (task.attempt, task.created_at):
                self.staging.setdefault(task.id, {})
                self.receipts[task.id] = receipt

    async def open(self, task_id: str, *, discard_existing: bool, dir: str = "") -> Path:
        self._refuse()
        self._manifests.pop(task_id, None)
        self._forget(task_id)
        self._arriving.pop(task_id, None)
        if discard_existing:
            self._complete.pop(task_id, None)
        files = {} if discard_existing else self.staging.get(task_id, {})
        self.staging[task_id] = {path: data for path, data in files.items() if _resumable(path, files)}
        return self._data_folder(task_id)

    def _data_folder(self, task_id: str) -> Path:
        return self.root / ".ariacluster" / "00000000000000ee" / task_id / "data"

    async def open_file(self, task_id: str, name: str, *, discard_existing: bool) -> Path:
        files = self._open_folder(task_id)
        for path in [path for path in files if path.startswith(f"{name}/")]:
            if discard_existing or not _resumable(path, files):
                del files[path]
        return self._data_folder(task_id) / name

    async def finish_file(self, task_id: str, name: str, path: str | None) -> Path | None:
        files, complete = self._open_folder(task_id), self._complete.setdefault(task_id, {})
        if path is not None:
            data = files.get(f"{name}/{path}")
            await self.open_file(task_id, name, discard_existing=True)
            if data is None:
                raise Unavailable(f"There is no file {path}.")
            complete[name] = data
        return self._data_folder(task_id).with_name(f"complete-{name}") if name in complete else None

    def _open_folder(self, task_id: str) -> dict[str, bytes]:
        self._refuse()
        if task_id not in self.staging:
            raise Unavailable(f"The folder of task {task_id} is not open.")
        return self.staging[task_id]

    async def open_all(self, requests: Sequence[OpenRequest]) -> list[Path | Unavailable]:
        return [
            await _result_or_error(self.open(work.task_id, discard_existing=work.discard_existing)) for work in requests
        ]

    async def partial_source(self, task_id: str) -> MemorySource | None:
        inventory = self._describe(task_id)
        return (
            MemorySource({file.path: self.staging[task_id][file.path] for file in inventory.files})
            if inventory
            else None
        )

    async def adopt_followed(self, task_id: str, number: int = 1, name: str = "") -> int:
        return 0

    def _describe(self, task_id: str) -> Inventory | None:
        files = self.staging.get(task_id, {})
        tops = {path.removesuffix(".aria2") for path in files if path.endswith(".aria2") and files[path]}
        data = [path for path in sorted(files) if path not in _controls(files) and not tops.isdisjoint(_above(path))]
        used = {top for top in tops if any(top in _above(path) and files[path] for path in data)}
        data = [path for path in data if not used.isdisjoint(_above(path))]
        whole = [*data, *(f"{top}.aria2" for top in sorted(used))]
        return Inventory(files=tuple(whole_file(path, len(files[path])) for path in whole)) if whole else None

    async def completed_bytes(self, task_id: str) -> int:
        partial = self._describe(task_id)
        return sum(file.size for file in partial.files if not file.path.endswith(".aria2")) if partial else 0

    async def current_file_name(self, task_id: str) -> str | None:
        partial = self._describe(task_id)
        match [file.path for file in partial.files if not file.path.endswith(".aria2")] if partial else []:
            case [name] if "/" not in name and not any(self.staging[task_id][f"{name}.aria2"][6:10]):
                return name
        return None

    async def begin_receiving(self, task_id: str, dir: str = "") -> MemoryIncoming:
        await self.open(task_id, discard_existing=True)
        self._arriving[task_id] = MemoryIncoming(self._refuse)
        return self._arriving[task_id]

    async def finish_receiving(self, task_id: str, inventory: Inventory, checksum: str | None = None) -> None:
        self._refuse()
        if (incoming := self._arriving.pop(task_id, None)) is None:
            raise Unavailable(f"Nothing is being received for task {task_id}.")
        self.staging[task_id] = {file.path: bytes(incoming.files[n]) for n, file in enumerate(inventory.files, 1)}

    async def mark_complete(self, request: PublishRequest) -> None:
        raise NotImplementedError("Only tests with real nodes refuse a file.")

    async def checksum_of(self, task_id: str, checksum: str) -> str:
        raise NotImplementedError("Only tests with real nodes refuse a file.")

    async def sync(self, request: PublishRequest) -> None:
        if request.task_id in self.staging and request.task_id not in self.receipts:
            self.content_hashes[request.task_id] = request.content_hash
            if len(request.files) == 1:
                self._names[request.task_id] = request.files[0].name
                self._home_notes[request.task_id] = tuple(filter(None, [request.files[0].home_note]))
        self._refuse()
        await self.disk.wait()

    async def _publish(
        self, task_id: str, attempt: int, dir: str, content_hash: int | None, name: str, *_: object
    ) -> Receipt:
        if any(not path.endswith(".aria2") for path in self.staging.get(task_id, {})):
            self.content_hashes[task_id] = content_hash
        self._refuse()
        known = self.receipts.get(task_id)
        if known:
            return known
        staged = self.staging.get(task_id, {})
        tops = sorted({path.split("/")[0] for path in staged})
        tops = [top for top in tops if not top.endswith(".aria2") and not top.startswith("[METADATA]")]
        tops = [top for top in tops if f"{top}.aria2" not in staged] or tops
        if not tops:
            raise Unavailable("There is nothing to publish.")
        name = name or self._names.get(task_id, "")
        entries: list[FileEntry] = []
        for top in tops:
            target = self._free(
                "/".join(filter(None, (dir, name if name and [top] == tops and top in staged else top)))
            )
            for path in sorted(path for path in staged if path == top or path.startswith(f"{top}/")):
                self.published[target + path[len(top) :]] = data = staged.pop(path)
                entries.append(FileEntry(path=target + path[len(top) :], length=len(data)))
        self.content_hashes.pop(task_id, None)
        self._moved[task_id] = {entry.path: self.published[entry.path] for entry in entries}
        total = sum(entry.length for entry in entries)
        notes = self._home_notes.pop(task_id, ())
        result = Result(total_bytes=total, file_count=len(entries), files=tuple(entries[:MAX_FILES]), home_notes=notes)
        self.receipts[task_id] = Receipt(
            attempt=attempt, result=result, paths=tuple(file.path for file in result.files)
        )
        return self.receipts[task_id]

    async def publish_all(self, requests: Sequence[PublishRequest]) -> list[Receipt | Unavailable]:
        results = [await _result_or_error(self._publish(*work)) for work in requests]
        for request, result in zip(requests, results, strict=True):
            if isinstance(result, Receipt):
                self._manifests[request.task_id] = (result, request.naming.added_at)
        return results

    async def borrow(self, request: PublishRequest, files: Sequence[ManifestFile]) -> None:
        raise NotImplementedError("Pieces are checked only on a real disk.")

    async def is_intact(self, task_id: str) -> bool:
        moved = self._moved.get(task_id)
        return moved is not None and all(self.published.get(path) == data for path, data in moved.items())

    async def begin_view(self, request: PublishRequest) -> None:
        """Memory has no hard links."""

    async def _discard(self, task_id: str) -> None:
        self._forget(task_id)
        self._arriving.pop(task_id, None)
        self._complete.pop(task_id, None)
        self.staging.pop(task_id, None)

    async def discard_all(self, task_ids: Sequence[str]) -> list[Unavailable | None]:
        return [await _result_or_error(self._discard(task_id)) for task_id in task_ids]

    async def problem(self, *, after_error: bool = False) -> str:
        return self.folder_problem

    def _refuse(self) -> None:
        if self.refusal:
            raise Unavailable(self.refusal)

    def _forget(self, task_id: str) -> None:
        self.receipts.pop(task_id, None)
        self.content_hashes.pop(task_id, None)
        self._moved.pop(task_id, None)
        self._names.pop(task_id, None)

    def _free(self, target: str) -> str:
        taken = {_top(path, target) for path in self.published}
        names = (target if n == 0 else numbered(target, n) for n in count())
        return next(name for name in names if name not in taken)


class MemorySource:
    """Implement `Source` for these files by path."""

    def __init__(self, files: Mapping[str, bytes]) -> None:
        self._files = list(files.items())

    async def inventory(self) -> Inventory:
        return Inventory(files=tuple(whole_file(path, len(data)) for path, data in self._files))

    async def read(self, number: int, offset: int, length: int) -> bytes:
        if not (0 < number <= len(self._files) and (data := self._files[number - 1][1][offset : offset + length])):
            raise Unavailable("There are no such bytes.")
        return data

    async def digests(self, number: int, first: int) -> bytes:
        return digest_of(await self.read(number, first * BLOCK_BYTES, BLOCK_BYTES))

    def distrust(self) -> None:
        """There is no other source."""


class MemoryIncoming:
    """Implement `Incoming`. `refuse` may raise before each change."""

    def __init__(self, refuse: Callable[[], None] = lambda: None) -> None:
        self.files: dict[int, bytearray] = {}
        self._refuse = refuse

    async def prepare(self, files: Mapping[int, InventoryFile]) -> dict[int, Arrived]:
        self._refuse()
        for number, file in files.items():
            del self.files.setdefault(number, bytearray())[file.size :]
        return {number: Arrived(len(self.files[number])) for number in files}

    async def write(self, number: int, offset: int, data: bytes) -> None:
        self._refuse()
        self.files[number] = self.files[number].ljust(offset, b"\0")[:offset] + data

    async def read(self, number: int, offset: int, length: int) -> bytes:
        return bytes(self.files[number][offset : offset + length])

    def clone(self, number: int, descriptor: int) -> None:
        """Memory has no reflinks."""

    async def digest(self, number: int, size: int, block: int) -> bytes:
        return digest_of(bytes(self.files[number].ljust(size, b"\0")[block * BLOCK_BYTES :][:BLOCK_BYTES]))

    async def sync(self, number: int, unneeded_bytes: int) -> None:
        """Memory needs no sync."""

    async def list_pieces(self, number: int, arrived: Arrived, generation: Generation | None) -> None:
        """Memory doesn't outlast its transfer."""

    async def truncate(self, number: int, length: int) -> None:
        del self.files[number][length:]

    async def finish(self, files: Mapping[int, InventoryFile]) -> None:
        self._refuse()
        for number, file in files.items():
            self.files[number] = self.files[number].ljust(file.size, b"\0")


async def _result_or_error[T](answer: Awaitable[T]) -> T | Unavailable:
    try:
        return await answer
    except Unavailable as error:
        return error


def _above(path: str) -> list[str]:
    """Return the path and its parent folders."""
    parts = path.split("/")
    return ["/".join(parts[: n + 1]) for n in range(len(parts))]


def _controls(paths: Iterable[str]) -> set[str]:
    """Return the paths that are the control file of another path or of one of its parent folders."""
    tops = {top for path in paths for top in _above(path)}
    return {path for path in paths if path.endswith(".aria2") and path.removesuffix(".aria2") in tops}


def _top(path: str, like: str) -> str:
    """Return the sibling of `like` that contains `path`."""
    return "/".join(path.split("/")[: like.count("/") + 1])


def _resumable(path: str, files: dict[str, bytes]) -> bool:
    """Return whether the file is a non-empty control file, or whether it or a parent folder has one."""
    if any(files.get(f"{top}.aria2") for top in _above(path)):
        return True
    partner = path.removesuffix(".aria2")
    return (
        partner != path
        and bool(files[path])
        and any(other == partner or other.startswith(f"{partner}/") for other in files)
    )
