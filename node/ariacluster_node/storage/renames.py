"""Rename finished files into place: choose free names, and recover after a crash. Blocking.

The receipt lists all renames and is synced before the first one, so the remaining work is known after a power cut.
aria2 never writes to the folder of receipts, so a download can't forge one. Published files belong to the user; this
module never removes them.
"""

import errno
import itertools
import os
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from pathlib import Path

import msgspec

from ariacluster.domain.errors import InvalidInput, Unavailable
from ariacluster.domain.file_names import STAGING, fit, numbered, split_path
from ariacluster.domain.task import MAX_FILES, FileEntry, Result
from ariacluster_node.storage.cross_device import is_same_tree
from ariacluster_node.storage.interface import PublishedFile, PublishRequest, Receipt
from ariacluster_node.storage.partials import SUFFIX
from ariacluster_node.storage.safe_paths import is_unchanged, list_tree, missing_folders, parts_of, remove, sync_path

_COPIED = "copied"
"""Temporary name of an original that is being removed after its copy was published."""

_NO_LINKS = {errno.EPERM, errno.EOPNOTSUPP, errno.ENOTSUP, errno.ENOSYS, errno.EMLINK, errno.EACCES}
"""Errors of file systems without hard links (FAT, some network shares)."""


class Move(msgspec.Struct, frozen=True):
    """One rename: a name in the task's data folder, and its name in the destination."""

    source: str
    target: str


class Publication(msgspec.Struct, frozen=True, kw_only=True):
    """Content of a receipt.

    `made`: folders created for `dir`, relative to the root. `times`: modification times (ns). `content`: see
    `StagingFolder.whole`. `linked`: the files come from hard links (`link_all`). `unlisted`: files that don't fit into
    `result`.
    """

    v: int = 1
    attempt: int
    dir: str
    made: tuple[str, ...]
    moves: tuple[Move, ...]
    result: Result
    times: tuple[int, ...] = ()
    content: int = 0
    linked: bool = False
    unlisted: tuple[FileEntry, ...] = ()

    @property
    def receipt(self) -> Receipt:
        return Receipt(attempt=self.attempt, result=self.result)

    @property
    def files(self) -> list[PublishedFile]:
        """All files with their times."""
        entries = self.result.files + self.unlisted
        times = zip(entries, self.times, strict=True)
        return [PublishedFile(file.path, file.length, time, "/".join(parts_of(self.dir))) for file, time in times]


def checked(found: Publication) -> Publication:
    """Raise `ValueError` if the receipt is invalid or has unsafe paths."""
    names = [*(m.source for m in found.moves), *(m.target for m in found.moves)]
    if found.v != 1 or any(name in ("", ".", "..") or "/" in name or "\0" in name for name in names):
        raise ValueError("not a receipt of this version")
    try:
        for path in (found.dir, *found.made):
            parts_of(path)
    except Unavailable as error:
        raise ValueError(error.detail) from None
    return found


def prepare(
    root: Path, data: Path, found: list[os.DirEntry[str]], work: PublishRequest, promised: set[str]
) -> Publication:
    """Plan the renames and the folders to create. `found`: the entries of `data`. `promised`: reserved paths, which
    this extends.

    Renames files that are not UTF-8 and removes control files in subfolders. Control files and aria2's `[METADATA]`
    files are not published. Neither is a file with a control file if others have none: it is left from an attempt with
    another name. If all have one, that is due to `force-save` or `select-file`.
    """
    if _rename_non_utf8(found) + _drop_inner_control_files(data, found):
        found = list(list_tree(data))
    at_top = len(os.path.join(data, ""))
    top = {entry.name for entry in found if "/" not in entry.path[at_top:]}
    names = [name for name in sorted(top) if not name.endswith(SUFFIX) and not name.startswith("[METADATA]")]
    names = [name for name in names if name + SUFFIX not in top] or names
    stats = _stats(data, names, found)
    if not any(stats.values()):
        raise Unavailable("storage.no_file")
    missing = missing_folders(root, work.dir)
    folder = os.path.join(root, work.dir)
    renamed = work.name if work.name and len(names) == 1 and (data / names[0]).is_file() else ""
    moves = tuple(Move(name, _free_name(folder, renamed or name, promised)) for name in names)
    promised.update(os.path.join(folder, move.target) for move in moves)
    at = "/".join(parts_of(work.dir))
    files = [
        (_entry("/".join(filter(None, (at, move.target, below))), known.st_size), known.st_mtime_ns)
        for move in moves
        for below, known in stats[move.source]
    ]
    entries = [entry for entry, _ in files]
    times = tuple(time for _, time in files)
    result = Result(
        total_bytes=sum(entry.length for entry in entries), file_count=len(entries), files=tuple(entries[:MAX_FILES])
    )
    return Publication(
        attempt=work.attempt,
        dir=work.dir,
        made=tuple(missing),
        moves=moves,
        result=result,
        times=times,
        content=work.content,
        linked=work.seeding,
        unlisted=tuple(entries[MAX_FILES:]),
    )


def sync_data(found: list[os.DirEntry[str]]) -> None:
    """Sync all files of a finished download, so that it survives a power cut."""
    for entry in found:
        if not entry.name.endswith(SUFFIX):
            sync_path(entry)


def make_moves(
    root: Path,
    data: Path,
    publication: Publication,
    save: Callable[[Publication], None],
    carry: Callable[[Path], Path],
    *,
    again: bool,
) -> Publication:
    """Run the remaining renames and return the final publication. Safe to repeat (`again`).

    If a name was taken in the meantime, a free one is saved in the receipt first (`save`). `carry` copies a file or
    folder to the destination's file system and returns the copy.
    """
    destination = root / publication.dir
    missing_folders(root, publication.dir)  # a symlink may have appeared
    if publication.dir and not destination.is_dir():
        destination.mkdir(parents=True, exist_ok=True)
    for index, move in enumerate(publication.moves):
        reserved = again
        while not _move_or_copy(data / move.source, destination / move.target, carry, reserved=reserved):
            reserved = False
            is_renamed = not move.target.startswith(os.path.splitext(move.source)[0])
            move = Move(move.source, _free_name(os.fspath(destination), move.target if is_renamed else move.source))
            publication = _renamed(publication, index, move)
            save(publication)
    return publication


def moved_into(root: Path, publication: Publication) -> list[Path]:
    """Return the destination folders, which must be synced. The source need not be: a leftover there is the same file."""
    return list(dict.fromkeys((root, *(root / path for path in publication.made), root / publication.dir)))


def pending(data: Path, publication: Publication) -> bool:
    """Return whether any rename is left."""
    return any(os.path.lexists(data / move.source) for move in publication.moves)


def link_all(data: Path, found: list[os.DirEntry[str]], twin: Path) -> None:
    """Hard-link all files except aria2's own. Raises `OSError` if the file system has no hard links."""
    remove(twin)
    twin.mkdir()
    for entry in found:
        path = twin / os.path.relpath(entry.path, data)
        if entry.is_dir(follow_symlinks=False):
            path.mkdir()
        elif not (entry.name.endswith(SUFFIX) and path.parent == twin):
            os.link(entry.path, path, follow_symlinks=False)


def has_started(data: Path, publication: Publication) -> bool:
    """Return whether any rename was done."""
    return not all(os.path.lexists(data / move.source) for move in publication.moves)


def is_intact(root: Path, publication: Publication) -> bool:
    """Return whether all published files still exist with the same size and modification time."""
    files = publication.result.files
    for file, time in itertools.zip_longest(files, publication.times[: len(files)]):
        try:
            found = (root / file.path).lstat()
        except OSError:
            return False
        if not is_unchanged(found, file.length, found.st_mtime_ns if time is None else time):
            return False
    return True


def remove_if_empty(folder: Path, data: Path) -> bool:
    """Remove a task's folder after publishing. Return False if it is not empty."""
    try:
        os.rmdir(data)
        os.rmdir(folder)
    except OSError:
        return False
    return True


def _entry(path: str, length: int) -> FileEntry:
    """Raises `Unavailable` if the file could not be read or deleted under this path."""
    try:
        split_path(path)
    except InvalidInput as error:
        raise Unavailable(error.message) from None
    return FileEntry(path=path, length=length)


def _free_name(folder: str, name: str, promised: Collection[str] = ()) -> str:
    candidates: Iterator[str] = itertools.chain((name,), (numbered(name, n) for n in itertools.count(1)))
    return next(
        candidate
        for candidate in candidates
        if candidate != STAGING  # in any folder: a copy gets the path without the task's `dir`
        and (path := os.path.join(folder, candidate)) not in promised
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


def _move_or_copy(source: Path, target: Path, carry: Callable[[Path], Path], *, reserved: bool) -> bool:
    """Move a file or folder, also across file systems."""
    # The copy was published before a crash.
    published = reserved and os.path.lexists(source) and not _same(source, target) and is_same_tree(source, target)
    if not published:
        try:
            return _move(source, target, reserved=reserved)
        except OSError as error:
            if error.errno != errno.EXDEV:
                raise
        if not _move(carry(source), target, reserved=reserved):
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
    folder = source.is_dir()
    try:
        if not folder:
            os.link(source, target, follow_symlinks=False)
            source.unlink()
            return True
    except OSError as error:
        if not os.path.lexists(source):
            return True
        if error.errno not in _NO_LINKS | {errno.EEXIST}:
            raise
    if _same(source, target):  # linked before a crash
        source.unlink()
        return True
    if os.path.lexists(target) and not (reserved and _vacant(source, target)):
        return False
    if folder:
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
        if _vacant(source, target):  # our placeholder
            target.unlink()
        raise
    return True


def _vacant(source: Path, target: Path) -> bool:
    if target.is_symlink() or source.is_dir() != target.is_dir():
        return False
    if target.is_dir():
        return not any(target.iterdir())
    return target.is_file() and target.stat().st_size == 0


def _same(source: Path, target: Path) -> bool:
    try:
        return os.path.samestat(source.lstat(), target.lstat())
    except FileNotFoundError:
        return False


def _stats(data: Path, names: list[str], found: list[os.DirEntry[str]]) -> dict[str, list[tuple[str, os.stat_result]]]:
    """Return the files of each entry, with paths relative to it; the path is empty for the entry itself."""
    stats: dict[str, list[tuple[str, os.stat_result]]] = {name: [] for name in names}
    begin = len(os.path.join(data, ""))
    for entry in found:
        name, _, below = entry.path[begin:].partition("/")
        if name in stats and not entry.is_dir(follow_symlinks=False):
            stats[name].append((below, entry.stat(follow_symlinks=False)))
    return stats


def _drop_inner_control_files(data: Path, found: list[os.DirEntry[str]]) -> int:
    """Remove control files in subfolders, which Metalinks leave. Return their number."""
    dropped = 0
    for path in (Path(entry) for entry in found if entry.name.endswith(SUFFIX)):
        if path.suffix == SUFFIX and path.parent != data and path.with_suffix("").is_file() and _is_control_file(path):
            path.unlink()
            dropped += 1
    return dropped


def _is_control_file(path: Path) -> bool:
    """Return whether the file begins like a control file: a torrent may have any file with such a name."""
    with path.open("rb") as file:
        return file.read(5) == b"\0\1\0\0\0"  # version 1, no unknown extensions


def _rename_non_utf8(found: list[os.DirEntry[str]]) -> int:
    """Rename files whose names are not UTF-8, because the API can't represent them. Return their number."""
    renamed = 0
    for entry in reversed(found):  # children before their folders
        try:
            entry.name.encode()
        except UnicodeEncodeError:
            folder = os.path.dirname(entry.path)
            name = fit(os.fsencode(entry.name).decode(errors="replace"))
            os.rename(entry.path, os.path.join(folder, _free_name(folder, name)))
            renamed += 1
    return renamed
