"""`get`: save the files of a task on this machine, whichever node has them."""

import asyncio
import os
import re
import sys
import time
from collections.abc import AsyncGenerator, Callable, Container, Sequence
from contextlib import aclosing, suppress
from datetime import UTC, datetime
from pathlib import Path, PurePosixPath
from typing import Annotated, BinaryIO

import msgspec
import typer
from msgspec.structs import replace
from rich.progress import BarColumn, DownloadColumn, Progress, TextColumn, TimeRemainingColumn, TransferSpeedColumn
from rich.text import Text

from ariacluster import units
from ariacluster.cli.output import Output
from ariacluster.cli.prompt import YesOption
from ariacluster.cli.safe_text import plain
from ariacluster.cli.task_selection import Selection, find_task, for_each, has_files, select, with_selection
from ariacluster.cli.typer_setup import Invocation, command
from ariacluster.client.client import FileInfo, NodeClient
from ariacluster.domain.checksums import start_hash
from ariacluster.domain.errors import (
    AriaClusterError,
    Conflict,
    FileChanged,
    InvalidInput,
    NotFound,
    NotReady,
    TaskNotFound,
    Unavailable,
)
from ariacluster.domain.file_names import FOLDER_MARKER, exported_name, portable_name, portable_namer
from ariacluster.host.files import delete, mark_as_downloaded, open_file, sync, try_lock
from ariacluster.host.files import replace as replace_file
from ariacluster.host.paths import valid_path
from ariacluster.host.terminal import quote, write_output
from ariacluster.protocol.task_resources import TaskFileResource, TaskFilesResource, TaskResource

MAX_OUTAGE_S = 60.0
"""Seconds without a new byte after which an interrupted download fails."""

RETRY_DELAY_S = 1.0

READ_BYTES = 1 << 20

MAX_NAMED = 10
"""The maximum number of missing files that an error lists by name."""

TIME_STEPS_NS = (1, 100, 1_000_000_000)
"""The steps, in ns, to which NFS, SMB and SFTP round a file's modification time."""

TIME_OFFSETS_NS = (1_000, 2_000_000_000)
"""The time, in ns, by which a saved file is newer than the original. The second is for disks that round it."""


class SavedFile(msgspec.Struct, frozen=True):
    """A file that `get` has saved on this machine, as it appears in the JSON output."""

    path: str
    length: int


class _WrongChecksum(Conflict):
    """The error that the bytes of a running download don't match its checksum."""


def add_to(app: typer.Typer) -> None:
    """Register the command `get`."""
    examples = [
        "ariacluster get debian.iso",
        "ariacluster get photos/beach.jpg",
        "ariacluster get --search debian -O ~/Videos/",
    ]
    command(app, "get", examples=examples)(get)


@with_selection()
async def get(
    invocation: Invocation,
    selection: Selection,
    path: Annotated[
        str,
        typer.Option("--out", "-O", metavar="PATH", help="Save it as this file, or into this folder; - for stdout."),
    ] = "",
    yes: YesOption = False,
) -> int:
    """Save the files of downloads on this machine.

    It doesn't matter which node has them. NAME/PATH saves one file or subfolder of a folder, model or torrent. Run it again
    to continue after an interruption. A download that is still running is saved as it arrives; a filter selects only
    finished ones. If a folder has failed or is still running, you get its finished files, and the exit code is 1.
    """
    if path == "-" and sys.stdout.isatty():
        raise typer.BadParameter("A file could mess up your terminal. Pipe it into a program.", param_hint="--out")
    if path == "-" and not selection.is_single:
        raise typer.BadParameter("`-O -` writes only one file. Name one download.", param_hint="--out")
    if path and not selection.is_single:
        path = os.path.join(path, "")  # With several downloads, the path is a folder, even if it doesn't exist yet.
    output = invocation.output
    saved: list[SavedFile] = []
    async with invocation.client() as client:
        targets = await select(
            output, client, selection, applies=has_files, needs_files=True, question="Save {} here?", yes=yes
        )
        _, code = await for_each(output, targets, lambda ref: _get_files(output, client, ref, path, saved))
    if output.format == "json" and path != "-" and (saved or not code):
        output.document(saved)
    return code


async def _get_files(output: Output, client: NodeClient, ref: str, path: str, saved: list[SavedFile]) -> None:
    """Save the files of one task, and print them. With `-o json`, add them to `saved` instead of printing them.

    `ref` is the task's id, or `NAME/PATH` for a part of it.
    If some files of a group aren't available, the others are saved first, and then `Conflict` is raised.
    """
    missing_names: list[str] = []
    missing_count = 0
    task, inner_path = await _split_reference(client, ref)
    if task.attempt and not (task.group or task.result or task.attention):
        # Between two attempts, no node lists the files. If the wait doesn't help, the listing says what is wrong.
        with suppress(NotFound, Conflict):
            await _wait_for_file(client, task, 1)
    name_for = _namer()  # One namer serves all pages, because names on two pages may differ only in case.
    async for page, is_tree in _pages(client, task, inner_path):
        if path == "-":
            if is_tree and inner_path.parts:
                raise Conflict("This is a folder, but `-O -` writes only one file. Name a file in it.")
            elsewhere = {file.index for file in page.files if _may_be_on_another_node(file)}
            missing = {index: name for index, name in _unfinished_files(task, page).items() if index not in elsewhere}
            await _write_to_stdout(client, task, page, missing)
        else:
            # Missing files get a target, too, so that the other files keep their names in the next run.
            targets = _targets_in(path, page.files, name_for) if is_tree else _choose_targets(page, path, name_for)
            missing = await _save_page(output, client, task, page, targets, saved)
            if output.format != "json":
                _print_saved(output, saved)
                saved.clear()
        missing_names = [*missing_names, *missing.values()][:MAX_NAMED]
        missing_count += len(missing)
    if missing_count:
        names = ", ".join(missing_names) + (", …" if missing_count > MAX_NAMED else "")
        raise Conflict(
            f"The folder lacks {units.plural(missing_count, 'file')}: {names}. "
            f"To see why: ariacluster show {task.id} --files all"
        )


async def _split_reference(client: NodeClient, ref: str) -> tuple[TaskResource, PurePosixPath]:
    """Return the task that `NAME/PATH` begins with, and the path in it. The path is empty if `ref` means the whole task.

    The name may follow the task's `dir`, as in the paths that `show` prints, or the owner of a model, as in `ORG/NAME`.
    """
    parts = PurePosixPath(ref).parts
    if "/" not in ref or not parts or ref.startswith("/"):
        return await client.task(ref), PurePosixPath()
    readings = []
    for depth in range(1, len(parts)):
        prefix, named = "/".join(parts[:depth]), await client.page(name=parts[depth])
        if len(found := [task for task in named.tasks if _is_below(prefix, task)]) == 1:
            readings.append((found[0], PurePosixPath(*parts[depth + 1 :])))
    try:
        readings.insert(0, (await find_task(client, parts[0], needs_files=True), PurePosixPath(*parts[1:])))
    except TaskNotFound, Conflict:
        if not readings:
            raise
    # A `dir` may also be the name of a task, so the first task that has the path is meant.
    for reading in readings[:-1]:
        with suppress(NotFound, Conflict, Unavailable):
            async with aclosing(_pages(client, *reading)) as pages:
                await anext(pages)
            return reading
    return readings[-1]


def _is_below(prefix: str, task: TaskResource) -> bool:
    """Return whether `prefix` comes before the task's name: in the download folder, or in the link of a folder or model."""
    is_in_link = bool(task.group) and any(f"/{prefix}/{task.name}/" in f"{url}/" for url in task.urls)
    return prefix == task.dir or is_in_link


async def _pages(
    client: NodeClient, task: TaskResource, wanted: PurePosixPath
) -> AsyncGenerator[tuple[TaskFilesResource, bool]]:
    """Yield the pages of a task's files, each with whether they form a folder even if there is only one.

    Unless `wanted` is empty, only the file or subfolder at that path in the task is listed, and the names begin with its
    own name. Raises `NotFound` if there is none.
    """
    listed_count, is_found = 0, False
    namesake = ""
    async for page in client.file_pages(task.id):
        _check_available(page)
        listed_count += len(page.files)
        is_list_cut_off = page.next_after is None and listed_count < page.file_count
        if is_list_cut_off and not task.group:
            raise Conflict(
                f"The download has too many files to list. Get them as an archive: ariacluster share {page.id}"
            )
        if not wanted.parts:
            is_found = True
            yield page, bool(task.group)
        elif files := _files_at(wanted, task, page.files):
            is_found = True
            if files[0].name == wanted.name:
                yield replace(page, files=files[:1], file_count=1), False
                return
            yield replace(page, files=files), True
        elif not namesake:
            namesake = next((file.name for file in page.files if PurePosixPath(file.name).name == wanted.name), "")
    if not is_found:
        path = f"{task.name}/{namesake.removeprefix(f'{task.name}/')}"
        suggestion = f" Did you mean {quote(path)}?" if namesake else ""
        raise NotFound(
            f"{task.name} has no file or folder {str(wanted)!r}.{suggestion} "
            f"To see its files: ariacluster show {task.id} --files all"
        )


def _files_at(wanted: PurePosixPath, task: TaskResource, files: Sequence[TaskFileResource]) -> list[TaskFileResource]:
    """Return the files at or below a path in the task, with names that begin at the last part of that path."""
    paths = ((file, PurePosixPath(file.name.removeprefix(f"{task.name}/"))) for file in files)
    return [
        replace(file, name=str(path.relative_to(wanted.parent))) for file, path in paths if path.is_relative_to(wanted)
    ]


def _unfinished_files(task: TaskResource, page: TaskFilesResource) -> dict[int, str]:
    """Return the names of a group's files on this page that are not completed, by index. Other tasks have none."""
    if not task.group:
        return {}
    return {file.index: file.name for file in page.files if file.status != "completed"}


async def _save_page(
    output: Output,
    client: NodeClient,
    task: TaskResource,
    page: TaskFilesResource,
    targets: Sequence[Path],
    saved: list[SavedFile],
) -> dict[int, str]:
    """Save the files of one page, and add them to `saved`. Return the names of the unavailable files, by index."""
    missing = _unfinished_files(task, page)
    pairs = list(zip(page.files, targets, strict=True))
    available = [(file, target) for file, target in pairs if file.index not in missing]
    saved += await _save_all(client, output, task, available)
    for file, target in pairs:
        if file.index in missing and _may_be_on_another_node(file):
            with suppress(NotFound, Conflict, NotReady):
                saved += await _save_all(client, output, task, [(file, target)])
                del missing[file.index]
    return missing


def _may_be_on_another_node(file: TaskFileResource) -> bool:
    """Return whether one of the nodes that keep the group may have this file, although it isn't listed as completed."""
    return file.status in ("missing", "kept") or (file.status == "failed" and file.available > 0)


async def _save_all(
    client: NodeClient, output: Output, task: TaskResource, files: Sequence[tuple[TaskFileResource, Path]]
) -> list[SavedFile]:
    """Save each file at its path, one after another, with a progress bar."""
    saved = []
    with _progress(output) as progress:
        for file, target in files:
            bar = progress.add_task(plain(target.name), total=file.length or None)

            def show(done: int, total: int, bar: object = bar) -> None:
                progress.update(bar, completed=done, total=total)  # type: ignore[arg-type]

            length = await _save(client, task, file.index, target, show)
            saved.append(SavedFile(str(target), length))
            progress.remove_task(bar)
    return saved


def _print_saved(output: Output, saved: list[SavedFile]) -> None:
    if not output.for_people:
        output.document(saved)
        return
    for file in saved:
        output.sentence(Text(plain(f"{file.path}  {units.format_size(file.length)}")))


def _namer() -> Callable[[str], str]:
    """Return a function that gives each file a path of its own, which suits this system and also a disk from Windows."""
    return portable_namer(lambda name: valid_path(exported_name(name)))


def _choose_targets(page: TaskFilesResource, path: str, name_for: Callable[[str], str]) -> list[Path]:
    """Return where to save each file of a page. `path` may be the new name of a task's only file."""
    if page.file_count > 1:
        return _targets_in(path, page.files, name_for)
    destination = Path(path).expanduser()
    if path and not path.endswith(("/", os.sep)) and not destination.is_dir():
        return [destination for _ in page.files]
    return _targets_in(path, [replace(file, name=_relative_path(file.name).name) for file in page.files], name_for)


def _check_available(files: TaskFilesResource) -> None:
    """Raise `NotFound` if the task has no files, and `Unavailable` if the node that has them is offline."""
    if files.node is None or not files.file_count:
        raise NotFound(
            "file_error.node_removed" if files.complete and not files.node else "The download has no files yet."
        )
    if not files.online:
        seen = f" It was last seen {units.format_age(files.last_seen, datetime.now(UTC))}." if files.last_seen else ""
        state = files.offline_reason or "offline"
        raise Unavailable(f"The files are on {files.node.name}, which is {state}.{seen} Try again when it is back.")


def _relative_path(text: str) -> PurePosixPath:
    """Return a file name from the node as a path. Raises `InvalidInput` if it could lead out of the target folder."""
    name = PurePosixPath(text)
    if name.is_absolute() or ".." in name.parts or not name.parts or "\0" in text:
        raise InvalidInput(f"The node sent the file name {text!r}, which does not stay in the folder.")
    return name


def _targets_in(path: str, files: Sequence[TaskFileResource], name_for: Callable[[str], str]) -> list[Path]:
    """Return where to save each file in the folder `path`. Raises an error if a name leads out of it."""
    destination = Path(path).expanduser()
    # A leading dot becomes `_`, because a hidden file in a home folder could configure a program, as `.bashrc` does.
    # The names must also be valid on a Windows disk.
    visible = (re.sub(r"^\.", "_", str(_relative_path(file.name))) for file in files)
    targets = [destination / name_for(name) for name in visible]
    for folder in {target.parent for target in targets}:
        if not Path(os.path.realpath(folder)).is_relative_to(os.path.realpath(destination)):
            raise Conflict(f"{str(folder)!r} is a link to another folder. Choose another folder with -O.")
    return targets


async def _wait_for_file(client: NodeClient, task: TaskResource, index: int) -> FileInfo:
    """Return the facts about a file. While no node can send it, keep asking for `MAX_OUTAGE_S`."""
    deadline = time.monotonic() + MAX_OUTAGE_S
    while True:
        try:
            return await client.file_info(task.id, index)
        except Unavailable:
            if time.monotonic() > deadline:
                raise
        await asyncio.sleep(RETRY_DELAY_S)


async def _save(
    client: NodeClient, task: TaskResource, index: int, target: Path, show: Callable[[int, int], None]
) -> int:
    """Save one file at `target`, and return its length. `show` is called with the bytes done and the total.

    If the file's download starts over, so does this.
    """
    info = await client.file_info(task.id, index)
    while True:
        try:
            return await _save_version(client, task, index, info, target, show)
        except FileChanged:
            info, old = await _wait_for_file(client, task, index), info
            # The index means another file if a user has changed the selection of a torrent.
            is_new_version = info.etag != old.etag and info.disposition == old.disposition
            if not is_new_version:
                raise


async def _save_version(
    client: NodeClient, task: TaskResource, index: int, info: FileInfo, target: Path, show: Callable[[int, int], None]
) -> int:
    """Save the version of a file that `info` describes, or raise `FileChanged`.

    A partial file from an interrupted run is continued. If an earlier run has saved the file, it is only compared. Raises
    `Conflict` if something else is at `target`.
    """
    # The partial file's name has the file's index and ETag, so that another file or version is never resumed from it.
    version = re.sub("[^0-9a-zA-Z-]", "", info.etag)[:40]
    part = target.with_name(f"{portable_name(target.name[:50])}.{index}.{version}.part")
    try:
        if _may_be_saved(target, info):
            with target.open("rb") as saved:
                async with aclosing(_read(client, task, index, info, show)) as blocks:
                    async for block in blocks:
                        if saved.read(len(block)) != block:
                            raise _name_taken(target)
            return info.length
        target.parent.mkdir(parents=True, exist_ok=True)
        # The file is not opened for appending. On a file system without locks, two commands may write it at once, and
        # must then put the same bytes at the same offsets.
        with os.fdopen(open_file(part, os.O_RDWR | os.O_CREAT), "r+b") as output:
            if not _try_lock(output):
                raise Conflict(f"Another command is saving {target}. Wait for it, or choose another name with -O.")
            async with aclosing(_read(client, task, index, info, show, output)) as blocks:
                async for block in blocks:
                    output.write(block)
            output.flush()
            _keep_date(part, info)
            sync(output.fileno())  # The user may delete the original next, so this copy must be on the disk.
            mark_as_downloaded(part)
            _rename_without_replacing(part, target)
    except _WrongChecksum, FileChanged:
        with suppress(OSError):
            delete(part)
        raise
    except OSError as error:
        raise AriaClusterError(f"Cannot write {error.filename or target}: {error.strerror or error}.") from None
    return info.length


def _keep_date(part: Path, info: FileInfo) -> None:
    """Give a saved file the date of the original, if that has one yet and the disk allows it.

    The time is a little later, because `_may_be_saved` takes a file with the very same time for the original.
    """
    if not info.modified:
        return
    with suppress(OSError, OverflowError):
        for later_ns in TIME_OFFSETS_NS:
            os.utime(part, ns=(time.time_ns(), info.modified + later_ns))
            if not _has_same_time(part, info):
                return


def _has_same_time(file: Path, info: FileInfo) -> bool:
    return any(file.stat().st_mtime_ns == info.modified // step * step for step in TIME_STEPS_NS)


def _try_lock(file: BinaryIO) -> bool:
    """Lock the file until it is closed. Return False if another process has locked it."""
    try:
        return try_lock(file.fileno())
    except OSError:  # The file system has no locks, as with some network shares. Saving goes on without.
        return True


def _rename_without_replacing(part: Path, target: Path) -> None:
    """Give the finished file its final name. Raises `Conflict` if something has appeared there during the download."""
    try:
        os.link(part, target)
    except OSError:  # Linking fails if the name is taken, or if the disk has no hard links.
        if os.path.lexists(target):
            raise _name_taken(target) from None
        replace_file(part, target)
    else:
        delete(part)


async def _write_to_stdout(
    client: NodeClient, task: TaskResource, page: TaskFilesResource, skipped: Container[int]
) -> None:
    """Write a task's only file to stdout, unless its index is in `skipped`. Raises `Conflict` if it has several files."""
    if page.file_count > 1:
        raise Conflict(
            f"The download has {page.file_count:,} files, but `-O -` writes only one. Give a folder instead, "
            "or name one file as NAME/PATH."
        )
    if not page.files or (index := page.files[0].index) in skipped:
        return
    info = await client.file_info(page.id, index)
    async with aclosing(_read(client, task, index, info, lambda done, total: None)) as blocks:
        async for block in blocks:
            written = 0
            # Writing is unbuffered and in a thread, so that Ctrl-C works while the program that reads the pipe pauses.
            while written < len(block):
                written += await asyncio.to_thread(write_output, block[written:])


async def _read(
    client: NodeClient,
    task: TaskResource,
    index: int,
    info: FileInfo,
    show: Callable[[int, int], None],
    partial_file: BinaryIO | None = None,
) -> AsyncGenerator[bytes]:
    """Yield a file's content, except for the start that `partial_file` has. That file is left positioned at its end.

    After an interruption, this keeps trying to resume for `MAX_OUTAGE_S`. If no node has verified the task's checksum yet,
    this does, and raises `_WrongChecksum` after the last block.
    """
    hashed = None
    if task.checksum and not task.result:
        hashed, expected = start_hash(task.checksum, info.length)
    while hashed and partial_file and (block := partial_file.read(READ_BYTES)):
        hashed.update(block)
    done = partial_file.seek(0, os.SEEK_END) if partial_file else 0
    progress_at = time.monotonic()
    while done < info.length:
        try:
            async with aclosing(client.read_file(task.id, index, start=done, etag=info.etag)) as blocks:
                async for block in blocks:
                    if hashed:
                        hashed.update(block)
                    yield block
                    done, progress_at = done + len(block), time.monotonic()
                    show(done, info.length)
        except AriaClusterError as error:
            if error.status != 503 or time.monotonic() - progress_at > MAX_OUTAGE_S:
                raise
            await asyncio.sleep(RETRY_DELAY_S)
    if hashed and hashed.hexdigest() != expected:
        raise _WrongChecksum("failure.checksum")


def _may_be_saved(target: Path, info: FileInfo) -> bool:
    """Return whether `target` exists with the file's length, so that an earlier run may have saved it.

    Raises `Conflict` if something else is there, or if it seems to be the node's own file, which is no separate copy.
    """
    if not os.path.lexists(target):
        return False
    if not (target.is_file() and target.stat().st_size == info.length):
        raise _name_taken(target)
    # A node's download folder has a marker, but a mount of one of its subfolders hides that. There, only the modification
    # time tells the node's own file from one that `get` has saved.
    if _has_same_time(target, info) or any(
        os.path.isdir(folder / FOLDER_MARKER) for folder in target.resolve().parents
    ):
        raise Conflict(
            f"{target} seems to be in a node's download folder, where `rm --data` may delete it. "
            "To save a copy, choose another folder with -O."
        )
    return True


def _name_taken(target: Path) -> Conflict:
    return Conflict(f"{target} exists already. Choose another name with -O, or move it away.")


def _progress(output: Output) -> Progress:
    return Progress(
        TextColumn("{task.description}", markup=False),
        BarColumn(),
        DownloadColumn(),
        TransferSpeedColumn(),
        TimeRemainingColumn(),
        console=output.err_console,
        transient=True,
        disable=not output.live,
    )
