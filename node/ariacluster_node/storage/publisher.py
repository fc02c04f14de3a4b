"""Publish finished downloads in batches: sync the data, write the receipts, then rename the files to free names. Blocking.

The receipt lists all renames and is synced before the first one, so the remaining work is known after a power cut.
aria2 never writes to the folder of receipts, so a download can't forge one. Published files belong to the user; this
module never removes them.
"""

import errno
import functools
import itertools
import os
import secrets
import threading
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import msgspec
import structlog

from ariacluster.domain.errors import InvalidInput, Unavailable
from ariacluster.domain.file_names import STAGING, fit, numbered, split_extension, split_path
from ariacluster.domain.task import MAX_FILES, FileEntry, Result
from ariacluster_node.storage.cross_device import CrossDeviceCopy, is_same_tree
from ariacluster_node.storage.download_folder import DownloadFolder, as_unavailable
from ariacluster_node.storage.interface import PublishRequest, Receipt, StagingFolder
from ariacluster_node.storage.partial_downloads import SUFFIX
from ariacluster_node.storage.published_files import FileList
from ariacluster_node.storage.receipts import Move, Publication, ReceiptBatches
from ariacluster_node.storage.safe_paths import (
    DATA,
    is_unchanged,
    list_tree,
    missing_folders,
    parts_of,
    real_folder,
    remove,
    sync_path,
    write_durably,
)

log = structlog.get_logger()

_LINKS = "twin"
"""Folder with hard links to the data. They are published while aria2 seeds the originals."""

_COMPLETE = "whole"
"""File that marks a download as complete and records what was requested (`StagingFolder.content_hash`).

Until the data is synced, it also has the boot id and is valid only until the next reboot.
"""

_COPY = "copy"
"""File that records where the copy on another file system is."""

_COPIED = "copied"
"""Temporary name of an original that is being removed after its copy was published."""

_NO_LINKS = {errno.EPERM, errno.EOPNOTSUPP, errno.ENOTSUP, errno.ENOSYS, errno.EMLINK, errno.EACCES}
"""Errors of file systems without hard links (FAT, some network shares)."""

_BOOT_ID = Path("/proc/sys/kernel/random/boot_id")

_PROCESS_ID = secrets.token_hex(8)

_SYNC_THREADS = 16
"""Concurrent fsyncs. They share the disk's flushes, for which aria2 waits, too."""

_SYNC_POOL = ThreadPoolExecutor(_SYNC_THREADS, "fsync")
"""Its threads stay, because starting one takes milliseconds while the event loop holds Python's global lock."""


class _BatchItem:
    """Progress of one task in a batch. `error`: why it has stopped."""

    data: Path
    publication: Publication

    def __init__(self, request: PublishRequest) -> None:
        self.request = request
        self.id = request.task_id
        self.entries: list[os.DirEntry[str]] = []
        self.is_new = False
        self.is_retry = False
        self.error: Unavailable | None = None


class Publisher:
    """Publishes the tasks of one node. The caller holds the locks of the tasks, except for `sync` and for stopping copies."""

    def __init__(self, folder: DownloadFolder, receipts: ReceiptBatches, published: FileList | None) -> None:
        self._root = folder.root
        self._folder = folder
        self._receipts = receipts
        self._published = published
        self._warned: set[str] = set()
        self._copies: dict[str, CrossDeviceCopy] = {}
        self._sync_failed: set[str] = set()
        """Tasks whose fsync has failed."""
        self._synced: set[str] = set()
        """Tasks whose files `sync` has written to the disk: doing that again takes seconds if they are many."""
        self._names_lock = threading.Lock()

    def publish_all(self, requests: Sequence[PublishRequest]) -> list[Receipt | Unavailable]:
        """Publish a batch, one step at a time for all tasks, to share the fsyncs. Names are final only after the renames."""
        batch = [_BatchItem(request) for request in requests]
        _step_for_all(batch, "storage.cannot_read", self._folder.has_staging)
        self._sync_all(batch)
        reserved: set[str] = set()
        with self._names_lock:
            _step_for_each(batch, "storage.cannot_publish", lambda item: self._prepare(item, reserved))
        new = [item for item in batch if item.is_new and item.error is None]
        _step_for_all(new, "storage.cannot_write", lambda: self._receipts.write({o.id: o.publication for o in new}))
        new = [item for item in new if item.error is None]
        _step_for_all(new, "storage.cannot_write", lambda: self._record_files({o.id: o.publication for o in new}))
        with self._names_lock:
            _step_for_each(batch, "storage.cannot_publish", self._move)
        into: dict[Path, list[_BatchItem]] = {}
        for item in batch:
            for folder in _destination_folders(self._root, item.publication) if item.error is None else ():
                into.setdefault(folder, []).append(item)
        for folder, items in into.items():
            _step_for_all(items, "storage.cannot_write", functools.partial(sync_path, folder))
        for item in batch:
            if item.error is None:
                self._clear_copy(item.id)
            elif item.id not in self._sync_failed and _has_files(item.entries):
                with suppress(OSError):  # its disk may be full
                    self._mark_complete(item.request, "")
        return [item.error or item.publication.receipt for item in batch]

    def sync(self, request: PublishRequest) -> None:
        data, publication = self._folder.data_of(request.task_id), self._receipts.get(request.task_id)
        if data is None or (publication and not _has_pending_moves(_source(data, publication), publication)):
            return
        with suppress(OSError):  # go on if the disk is full: the mark only matters if the node stops now
            self._mark_complete(request, _boot_id())
        self._sync(request.task_id, list(list_tree(data)))
        self._synced.add(request.task_id)
        with suppress(OSError):
            self._mark_complete(request, "")
        self._copy(request.task_id).prepare(data, request.dir)

    def inspect(self, task_id: str) -> StagingFolder:
        """Return how far the task is published."""
        receipt = self._receipt(task_id)
        return StagingFolder(receipt, content_hash=None if receipt else self._content_hash(task_id))

    def is_intact(self, task_id: str) -> bool:
        publication = self._receipts.get(task_id) if self._folder.data_of(task_id) else None
        return publication is not None and _are_files_intact(self._root, publication)

    def has_lost_data(self, task_id: str) -> bool:
        return task_id in self._sync_failed

    def has_pending_renames(self, task_id: str, data: Path) -> bool:
        publication = self._receipts.get(task_id)
        return publication is not None and _has_pending_moves(_source(data, publication), publication)

    def forget(self, task_id: str) -> None:
        """Forget whether the task's data has reached the disk, because it changes."""
        self._sync_failed.discard(task_id)
        self._synced.discard(task_id)

    def remove_leftovers(self, task_id: str) -> None:
        """Remove the task's copy on another file system, and its mark as complete."""
        self._new_copy(task_id).clear()
        with suppress(NotADirectoryError):
            remove(self._folder.of_task(task_id) / _COMPLETE)

    def is_copying(self, task_id: str) -> bool:
        return task_id in self._copies

    def stop_copy(self, task_id: str) -> None:
        """Ask the task's copy to stop. Does not block."""
        if copy := self._copies.get(task_id):
            copy.stop()

    def end_copy(self, task_id: str) -> None:
        """Stop the task's copy and wait for it."""
        if copy := self._copies.pop(task_id, None):
            copy.end()

    def _receipt(self, task_id: str) -> Receipt | None:
        """Return the task's receipt, after finishing a publication that a crash has interrupted."""
        try:
            data = self._folder.data_of(task_id)
            publication = self._receipts.get(task_id) if data else None
            data = _source(data, publication) if data and publication else None
            if data and publication and _has_pending_moves(data, publication):
                with self._names_lock:
                    publication = self._make_moves(task_id, data, publication, is_retry=True, may_copy=False)
                for folder in _destination_folders(self._root, publication):
                    sync_path(folder)
                log.info("publication finished", task=task_id)
        except Exception as error:  # one folder must not stop the scan of all
            if task_id not in self._warned:  # log once; this runs repeatedly
                self._warned.add(task_id)
                log.warning("receipt unreadable", task=task_id, error=str(error), exc_info=error)
            return None
        self._warned.discard(task_id)
        return publication.receipt if publication else None

    def _content_hash(self, task_id: str) -> int | None:
        """Return the hash of a complete but unpublished download; None if it is incomplete, or somebody has deleted it."""
        folder = self._folder.of_task(task_id)
        try:
            content, boot = (folder / _COMPLETE).read_text().split(" ")
            is_there = any(not name.endswith(SUFFIX) for name in os.listdir(folder / DATA))
            return (int(content) or None) if is_there and boot in ("", _boot_id()) else None
        except (OSError, ValueError):
            publication = self._receipts.get(task_id)  # left by an unfinished publication
            return (publication.content or None) if publication else None

    def _mark_complete(self, request: PublishRequest, boot: str) -> None:
        mark = self._folder.of_task(request.task_id) / _COMPLETE
        if boot:
            mark.write_text(f"{request.content_hash or 0} {boot}")
        else:
            write_durably(mark, f"{request.content_hash or 0} ".encode())

    def _new_copy(self, task_id: str) -> CrossDeviceCopy:
        return CrossDeviceCopy(
            self._root, self._folder.of_task(task_id) / _COPY, f"{STAGING}-{self._folder.staging.name}-{task_id}"
        )

    def _copy(self, task_id: str) -> CrossDeviceCopy:
        """Return the task's running copy, or a new one."""
        if (running := self._copies.get(task_id)) is not None and not running.ended:
            return running
        if running is not None:
            running.end()
        self._copies[task_id] = self._new_copy(task_id)
        return self._copies[task_id]

    def _clear_copy(self, task_id: str) -> None:
        if copy := self._copies.pop(task_id, None):
            copy.clear()

    def _sync(self, task_id: str, entries: list[os.DirEntry[str]]) -> None:
        """Sync the data and remember failures: Linux reports a lost write only once."""
        if task_id in self._sync_failed:
            raise Unavailable("storage.sync_failed", id=task_id)
        try:
            _sync_files(entries)
        except OSError:
            self._sync_failed.add(task_id)
            remove(self._folder.of_task(task_id) / _COMPLETE)
            raise

    def _sync_all(self, batch: Sequence[_BatchItem]) -> None:
        """Sync several files concurrently, so that they share a journal commit."""
        sync_items = functools.partial(_step_for_each, error_code="storage.cannot_write", do=self._sync_data)
        if len(batch) < 2:
            sync_items(batch)
            return
        threads = min(_SYNC_THREADS, len(batch))
        list(_SYNC_POOL.map(sync_items, [batch[start::threads] for start in range(threads)]))

    def _sync_data(self, item: _BatchItem) -> None:
        folder = self._folder.of_task(item.id)
        data = folder / DATA
        if not (real_folder(folder) and real_folder(data)):
            raise Unavailable("storage.no_files", id=item.id, folder=self._root)
        item.data, item.entries = data, list(list_tree(data))
        if item.id in self._sync_failed or item.id not in self._synced:
            self._sync(item.id, item.entries)
        self._synced.discard(item.id)
        if item.request.seeding and self._receipts.get(item.id) is None:
            item.data = data.with_name(_LINKS)
            _link_all(data, item.entries, item.data)
            item.entries = list(list_tree(item.data))

    def _prepare(self, item: _BatchItem, reserved: set[str]) -> None:
        """Determine what to publish, and whether a receipt must be written."""
        publication = self._receipts.get(item.id)
        item.is_retry = publication is not None
        item.is_new = publication is None or publication.attempt != item.request.attempt
        if publication is not None and item.is_new:  # an earlier attempt could not finish it
            if not publication.content or not _has_pending_moves(_source(item.data, publication), publication):
                raise Unavailable("storage.other_attempt", id=item.id)
            has_started = _has_moved_any(_source(item.data, publication), publication)
            publication = msgspec.structs.replace(publication, attempt=item.request.attempt) if has_started else None
        item.publication = publication or _plan_publication(self._root, item.data, item.entries, item.request, reserved)

    def _move(self, item: _BatchItem) -> None:
        item.publication = self._make_moves(
            item.id, _source(item.data, item.publication), item.publication, is_retry=item.is_retry
        )

    def _make_moves(
        self, task_id: str, data: Path, publication: Publication, *, is_retry: bool, may_copy: bool = True
    ) -> Publication:
        def copy_to_destination(source: Path) -> Path:
            return self._copy(task_id).copy_of(source, publication.dir, create=may_copy)

        def save(corrected: Publication) -> None:
            self._receipts.correct(task_id, corrected)
            self._record_files({task_id: corrected})

        return _run_moves(self._root, data, publication, save, copy_to_destination, is_retry=is_retry)

    def _record_files(self, published: Mapping[str, Publication]) -> None:
        if self._published is not None:
            self._published.record({task_id: publication.files for task_id, publication in published.items()})


def _step_for_each(batch: Sequence[_BatchItem], error_code: str, do: Callable[[_BatchItem], None]) -> None:
    """Run a step for each task; those that fail skip the remaining steps."""
    for item in batch:
        if item.error is None:
            _step_for_all((item,), error_code, functools.partial(do, item))


def _step_for_all(items: Sequence[_BatchItem], error_code: str, do: Callable[[], object]) -> None:
    """Run one step for the whole batch; if it fails, all tasks fail."""
    try:
        with as_unavailable(error_code):
            if items:
                do()
    except Unavailable as error:
        for item in items:
            item.error = item.error or error


def _source(data: Path, publication: Publication) -> Path:
    """Return the folder from which the files are published."""
    return data.with_name(_LINKS if publication.linked else DATA)


def _has_files(entries: Sequence[os.DirEntry[str]]) -> bool:
    return any(entry.is_file(follow_symlinks=False) and not entry.name.endswith(SUFFIX) for entry in entries)


def _boot_id() -> str:
    """Return the boot id, or an id of this process if the system has none."""
    try:
        return _BOOT_ID.read_text().strip() or _PROCESS_ID
    except OSError:
        return _PROCESS_ID


# -- the renames -------------------------------------------------------------------------------------------------------


def _plan_publication(
    root: Path, data: Path, entries: list[os.DirEntry[str]], request: PublishRequest, reserved_paths: set[str]
) -> Publication:
    """Plan the renames and the folders to create. `entries`: those of `data`. `reserved_paths`: the targets of the
    batch so far, which this extends.

    Renames files that are not UTF-8 and removes control files in subfolders. Control files and aria2's `[METADATA]`
    files are not published. Neither is a file with a control file if others have none: it is left from an attempt with
    another name. If all have one, that is due to `force-save` or `select-file`.
    """
    if _rename_non_utf8(entries) + _drop_inner_control_files(data, entries):
        entries = list(list_tree(data))
    at_top = len(os.path.join(data, ""))
    top = {entry.name for entry in entries if "/" not in entry.path[at_top:]}
    names = [name for name in sorted(top) if not name.endswith(SUFFIX) and not name.startswith("[METADATA]")]
    names = [name for name in names if name + SUFFIX not in top] or names
    stats = _stats(data, names, entries)
    if not any(stats.values()):
        raise Unavailable("storage.no_file")
    missing = missing_folders(root, request.dir)
    folder = os.path.join(root, request.dir)
    renamed = request.name if request.name and len(names) == 1 and (data / names[0]).is_file() else ""
    moves = tuple(Move(name, _free_name(folder, renamed or name, reserved_paths)) for name in names)
    reserved_paths.update(os.path.join(folder, move.target) for move in moves)
    at = "/".join(parts_of(request.dir))
    files = [
        (_entry("/".join(filter(None, (at, move.target, below))), status.st_size), status.st_mtime_ns)
        for move in moves
        for below, status in stats[move.source]
    ]
    file_entries = [entry for entry, _ in files]
    times = tuple(time for _, time in files)
    result = Result(
        total_bytes=sum(entry.length for entry in file_entries),
        file_count=len(file_entries),
        files=tuple(file_entries[:MAX_FILES]),
    )
    return Publication(
        attempt=request.attempt,
        dir=request.dir,
        made=tuple(missing),
        moves=moves,
        result=result,
        times=times,
        content=request.content_hash or 0,
        linked=request.seeding,
        unlisted=tuple(file_entries[MAX_FILES:]),
    )


def _sync_files(entries: list[os.DirEntry[str]]) -> None:
    """Sync all files of a finished download, so that it survives a power cut."""
    for entry in entries:
        if not entry.name.endswith(SUFFIX):
            sync_path(entry)


def _run_moves(
    root: Path,
    data: Path,
    publication: Publication,
    save: Callable[[Publication], None],
    copy_to_destination: Callable[[Path], Path],
    *,
    is_retry: bool,
) -> Publication:
    """Run the remaining renames and return the final publication. Safe to repeat (`is_retry`).

    If a name was taken in the meantime, a free one is saved in the receipt first (`save`). `copy_to_destination` copies a
    file or folder to the destination's file system and returns the copy.
    """
    destination = root / publication.dir
    missing_folders(root, publication.dir)  # a symlink may have appeared
    if publication.dir and not destination.is_dir():
        destination.mkdir(parents=True, exist_ok=True)
    for index, move in enumerate(publication.moves):
        reserved = is_retry
        while not _move_or_copy(data / move.source, destination / move.target, copy_to_destination, reserved=reserved):
            reserved = False
            is_renamed = not move.target.startswith(split_extension(move.source)[0])
            move = Move(move.source, _free_name(os.fspath(destination), move.target if is_renamed else move.source))
            publication = _renamed(publication, index, move)
            save(publication)
    return publication


def _destination_folders(root: Path, publication: Publication) -> list[Path]:
    """Return the destination folders, which must be synced. A lost change of the source only leaves a second hard link."""
    return list(dict.fromkeys((root, *(root / path for path in publication.made), root / publication.dir)))


def _has_pending_moves(data: Path, publication: Publication) -> bool:
    """Return whether any rename is left."""
    return any(os.path.lexists(data / move.source) for move in publication.moves)


def _link_all(data: Path, entries: list[os.DirEntry[str]], links: Path) -> None:
    """Hard-link all files except aria2's own. Raises `OSError` if the file system has no hard links."""
    remove(links)
    links.mkdir()
    for entry in entries:
        path = links / os.path.relpath(entry.path, data)
        if entry.is_dir(follow_symlinks=False):
            path.mkdir()
        elif not (entry.name.endswith(SUFFIX) and path.parent == links):
            os.link(entry.path, path, follow_symlinks=False)


def _has_moved_any(data: Path, publication: Publication) -> bool:
    """Return whether any rename was done."""
    return not all(os.path.lexists(data / move.source) for move in publication.moves)


def _are_files_intact(root: Path, publication: Publication) -> bool:
    """Return whether all published files still exist with the same size and modification time."""
    files = publication.result.files
    for file, time in itertools.zip_longest(files, publication.times[: len(files)]):
        try:
            status = (root / file.path).lstat()
        except OSError:
            return False
        if not is_unchanged(status, file.length, status.st_mtime_ns if time is None else time):
            return False
    return True


def _entry(path: str, length: int) -> FileEntry:
    """Raises `Unavailable` if the file could not be read or deleted under this path."""
    try:
        split_path(path)
    except InvalidInput as error:
        raise Unavailable(error.message) from None
    return FileEntry(path=path, length=length)


def _free_name(folder: str, name: str, reserved_paths: Collection[str] = ()) -> str:
    candidates: Iterator[str] = itertools.chain((name,), (numbered(name, n) for n in itertools.count(1)))
    return next(
        candidate
        for candidate in candidates
        if candidate != STAGING  # in any folder: a copy gets the path without the task's `dir`
        and (path := os.path.join(folder, candidate)) not in reserved_paths
        and not os.path.lexists(path)
    )


def _renamed(publication: Publication, index: int, move: Move) -> Publication:
    at = "/".join(parts_of(publication.dir))
    old, new = ("/".join(filter(None, (at, m.target))) for m in (publication.moves[index], move))

    def rename(files: tuple[FileEntry, ...]) -> tuple[FileEntry, ...]:
        return tuple(
            _entry(new + f.path[len(old) :], f.length) if f.path == old or f.path.startswith(f"{old}/") else f
            for f in files
        )

    moves = (*publication.moves[:index], move, *publication.moves[index + 1 :])
    result = msgspec.structs.replace(publication.result, files=rename(publication.result.files))
    return msgspec.structs.replace(publication, moves=moves, result=result, unlisted=rename(publication.unlisted))


def _move_or_copy(source: Path, target: Path, copy_to_destination: Callable[[Path], Path], *, reserved: bool) -> bool:
    """Move a file or folder, also across file systems."""
    # An equal file at the reserved target is the copy that was published before a crash.
    published = (
        reserved and os.path.lexists(source) and not _is_same_file(source, target) and is_same_tree(source, target)
    )
    if not published:
        try:
            return _move(source, target, reserved=reserved)
        except OSError as error:
            if error.errno != errno.EXDEV:
                raise
        if not _move(copy_to_destination(source), target, reserved=reserved):
            return False
    # Rename first: after a crash, a half-removed folder would not be recognized as published.
    aside = source.parent.with_name(_COPIED)
    remove(aside)
    os.rename(source, aside)
    remove(aside)
    return True


def _move(source: Path, target: Path, *, reserved: bool) -> bool:
    """Move `source` to `target`, unless that was done already. Return False if the name is taken.

    Other nodes may publish into the same folder, so the name is claimed atomically: with a hard link, or with an empty
    placeholder that is then replaced. `reserved`: an existing placeholder may be from an earlier try.
    """
    is_folder = source.is_dir()
    try:
        if not is_folder:
            os.link(source, target, follow_symlinks=False)
            source.unlink()
            return True
    except OSError as error:
        if not os.path.lexists(source):
            return True
        if error.errno not in _NO_LINKS | {errno.EEXIST}:
            raise
    if _is_same_file(source, target):  # linked before a crash
        source.unlink()
        return True
    if os.path.lexists(target) and not (reserved and _is_placeholder(source, target)):
        return False
    if is_folder:
        try:
            target.mkdir()
        except FileExistsError:
            if not reserved:
                return False
        try:
            os.rename(source, target)  # onto an empty folder only: POSIX refuses any other
        except OSError as error:
            if error.errno in (errno.ENOTEMPTY, errno.EEXIST, errno.ENOTDIR):
                return False
            with suppress(OSError):
                target.rmdir()  # our placeholder
            raise
        return True
    if not (reserved and os.path.lexists(target)):
        try:
            os.close(os.open(target, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC))
        except FileExistsError:
            return False
    try:
        os.replace(source, target)
    except OSError:
        if _is_placeholder(source, target):  # our placeholder
            target.unlink()
        raise
    return True


def _is_placeholder(source: Path, target: Path) -> bool:
    """Return whether `target` is an empty file or folder like the one with which `_move` claims a name."""
    if target.is_symlink() or source.is_dir() != target.is_dir():
        return False
    if target.is_dir():
        return not any(target.iterdir())
    return target.is_file() and target.stat().st_size == 0


def _is_same_file(source: Path, target: Path) -> bool:
    try:
        return os.path.samestat(source.lstat(), target.lstat())
    except FileNotFoundError:
        return False


def _stats(
    data: Path, names: list[str], entries: list[os.DirEntry[str]]
) -> dict[str, list[tuple[str, os.stat_result]]]:
    """Return the files of each entry, with paths relative to it; the path is empty for the entry itself."""
    stats: dict[str, list[tuple[str, os.stat_result]]] = {name: [] for name in names}
    begin = len(os.path.join(data, ""))
    for entry in entries:
        name, _, below = entry.path[begin:].partition("/")
        if name in stats and not entry.is_dir(follow_symlinks=False):
            stats[name].append((below, entry.stat(follow_symlinks=False)))
    return stats


def _drop_inner_control_files(data: Path, entries: list[os.DirEntry[str]]) -> int:
    """Remove control files in subfolders, which Metalinks leave. Return their number."""
    dropped = 0
    for path in (Path(entry) for entry in entries if entry.name.endswith(SUFFIX)):
        if path.suffix == SUFFIX and path.parent != data and path.with_suffix("").is_file() and _is_control_file(path):
            path.unlink()
            dropped += 1
    return dropped


def _is_control_file(path: Path) -> bool:
    """Return whether the file begins like a control file: a torrent may have any file with such a name."""
    with path.open("rb") as file:
        return file.read(5) == b"\0\1\0\0\0"  # version 1, no unknown extensions


def _rename_non_utf8(entries: list[os.DirEntry[str]]) -> int:
    """Rename files whose names are not UTF-8, because the API can't represent them. Return their number."""
    renamed = 0
    for entry in reversed(entries):  # children before their folders
        try:
            entry.name.encode()
        except UnicodeEncodeError:
            folder = os.path.dirname(entry.path)
            name = fit(os.fsencode(entry.name).decode(errors="replace"))
            os.rename(entry.path, os.path.join(folder, _free_name(folder, name)))
            renamed += 1
    return renamed
