"""`get` and `share`: save or share the files of a task, whichever node has them."""

import asyncio
import fcntl
import os
import re
import sys
import time
from collections.abc import AsyncIterator, Callable, Container, Sequence
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path, PurePosixPath
from typing import TYPE_CHECKING, Annotated, BinaryIO

import msgspec
import typer
from msgspec.structs import replace
from rich.text import Text

from ariacluster import units
from ariacluster.cli.output import Output
from ariacluster.cli.prompt import YesOption
from ariacluster.cli.safe_text import plain
from ariacluster.cli.task_selection import Selection, for_each, has_files, print_json, select, with_selection
from ariacluster.cli.typer_setup import Invocation, command
from ariacluster.client.client import FileInfo, NodeClient
from ariacluster.domain.errors import AriaClusterError, Conflict, InvalidInput, NotFound, Unavailable
from ariacluster.domain.file_names import FOLDER_MARKER, portable_paths
from ariacluster.protocol.requests import (
    DEFAULT_SHARE_LIFETIME_S,
    MAX_SHARE_LIFETIME_S,
    MIN_SHARE_LIFETIME_S,
    ShareRequest,
)
from ariacluster.protocol.task_resources import ShareResource, TaskFileResource, TaskFilesResource

if TYPE_CHECKING:
    from rich.progress import Progress

MAX_OUTAGE_S = 60.0
"""Seconds without a new byte after which an interrupted download fails."""

RETRY_DELAY_S = 1.0

MAX_NAMED = 10
"""Files that an error names."""

TIME_STEPS_NS = (1, 100, 1_000_000_000)
"""Precision of modification times over NFS, SMB and SFTP."""


class SavedFile(msgspec.Struct, frozen=True):
    """A file that was saved here."""

    path: str
    length: int


def add_to(app: typer.Typer) -> None:
    examples = ["ariacluster get debian.iso", "ariacluster get --search debian -O ~/Videos/"]
    command(app, "get", examples=examples)(get)
    share_examples = ["ariacluster share debian.iso --for 1h", "ariacluster share debian.iso --revoke"]
    command(app, "share", examples=share_examples)(share)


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

    It doesn't matter which node has them. Run it again to continue after an interruption. A download that is still
    running is saved as it arrives; a filter selects only finished ones. If a folder has failed or is still running, you
    get its finished files, and the exit code is 1.
    """
    if path == "-" and sys.stdout.isatty():
        raise typer.BadParameter("A file could mess up your terminal. Pipe it into a program.", param_hint="--out")
    if path == "-" and not selection.is_single:
        raise typer.BadParameter("`-O -` writes only one file. Name one download.", param_hint="--out")
    if path and not selection.is_single:
        path = os.path.join(path, "")  # It is a folder, even if it doesn't exist yet.
    output = invocation.output
    saved: list[SavedFile] = []
    async with invocation.client() as client:
        targets = await select(
            output, client, selection, applies=has_files, needs_files=True, question="Save {} here?", yes=yes
        )
        _, code = await for_each(output, targets, lambda task_id: _get_files(output, client, task_id, path, saved))
    if output.format == "json" and path != "-" and (saved or not code):
        output.document(saved)
    return code


async def _get_files(output: Output, client: NodeClient, task_id: str, path: str, saved: list[SavedFile]) -> None:
    """Save the files of one task, and print them. With `-o json`, add them to `saved` instead."""
    skipped_names: list[str] = []
    skipped_count = listed_count = 0
    found = await client.task(task_id)
    async for page in client.file_pages(found.id):
        _check_available(page)
        listed_count += len(page.files)
        if page.next_after is None and listed_count < page.file_count and not found.group:
            raise Conflict(
                f"The download has too many files to list. Get them as an archive: ariacluster share {page.id}"
            )
        skipped = {file.index: file.name for file in page.files if found.group and file.status != "completed"}
        if path == "-":
            await _write_to_stdout(client, page, skipped)
        else:
            # Choose a name for skipped files, too, so that the others keep theirs in the next run.
            targets = _targets_in(path, page.files) if found.group else _choose_targets(page, path)
            pairs = list(zip(page.files, targets, strict=True))
            saved += await _save_all(client, output, found.id, [pair for pair in pairs if pair[0].index not in skipped])
            for file, target in pairs:
                may_be_on_a_keeper = file.status in ("missing", "kept") or (
                    file.status == "failed" and file.available > 0
                )
                if file.index in skipped and may_be_on_a_keeper:
                    with suppress(NotFound, Conflict):
                        saved += await _save_all(client, output, found.id, [(file, target)])
                        del skipped[file.index]
        skipped_names = [*skipped_names, *skipped.values()][:MAX_NAMED]
        skipped_count += len(skipped)
        if output.format != "json" and path != "-":
            _print_saved(output, saved)
            saved.clear()
    if skipped_count:
        names = ", ".join(skipped_names) + (", …" if skipped_count > MAX_NAMED else "")
        raise Conflict(
            f"The folder lacks {units.plural(skipped_count, 'file')}: {names}. "
            f"To see why: ariacluster show {found.id} --files all"
        )


async def _save_all(
    client: NodeClient, output: Output, task_id: str, files: Sequence[tuple[TaskFileResource, Path]]
) -> list[SavedFile]:
    saved = []
    with _progress(output) as progress:
        for file, target in files:
            bar = progress.add_task(plain(target.name), total=file.length or None)

            def show(done: int, total: int, bar: object = bar) -> None:
                progress.update(bar, completed=done, total=total)  # type: ignore[arg-type]

            length = await _save(client, task_id, file.index, target, show)
            saved.append(SavedFile(str(target), length))
            progress.remove_task(bar)
    return saved


def _print_saved(output: Output, saved: list[SavedFile]) -> None:
    if not output.for_people:
        output.document(saved)
        return
    for file in saved:
        output.sentence(Text(plain(f"{file.path}  {units.format_size(file.length)}")))


@with_selection()
async def share(
    invocation: Invocation,
    selection: Selection,
    file: Annotated[
        int | None, typer.Option("--file", metavar="N", min=1, help="Share only this file, from 1.")
    ] = None,
    lifetime: Annotated[
        str | None,
        typer.Option(
            "--for",
            metavar="TIME",
            help=f"How long the link works: 1h, 7d. Default: {DEFAULT_SHARE_LIFETIME_S // units.DAY}d.",
        ),
    ] = None,
    revoke: Annotated[bool, typer.Option("--revoke", help="Revoke all links to these downloads.")] = False,
    yes: YesOption = False,
) -> int:
    """Create a link to a download, for a phone or another person.

    The link works on your network until it expires or you revoke it. Several files come as one zip archive.
    """
    request = ShareRequest() if lifetime is None else ShareRequest(expires_in=_parse_lifetime(lifetime))
    request = replace(request, file=file or 0)
    output = invocation.output
    async with invocation.client() as client:
        if revoke:

            async def revoke_links(task_id: str) -> None:
                output.say(await client.revoke_links(task_id))

            targets = await select(output, client, selection, question="Revoke the links to {}?", yes=yes)
            _, code = await for_each(output, targets, revoke_links)
            return code
        targets = await select(
            output, client, selection, applies=has_files, needs_files=True, question="Share {}?", yes=yes
        )

        async def create_link(task_id: str) -> object:
            link = await client.share(task_id, request)
            if not selection.is_single:
                output.note(targets[task_id], style="bold")
            _print_link(output, link)
            if (task := await client.task(task_id)).is_out_of_reach:
                nodes = ", ".join(place.node.name for place in task.locations)
                output.note(f"The files are offline. The link works once they are back on {nodes}.", style="yellow")
            return link

        links, code = await for_each(output, targets, create_link)
    print_json(output, selection, links)
    return code


def _print_link(output: Output, link: ShareResource) -> None:
    if output.format == "ndjson":
        output.record(link)
    if not output.for_people:
        return
    output.sentence(Text(link.url, no_wrap=True, overflow="ignore"))
    if output.live:
        output.lines(_qr_code(link.url))
    output.note(f"It works until {link.expires_at.astimezone():%Y-%m-%d %H:%M}.")


def _parse_lifetime(text: str) -> int:
    seconds = units.parse_duration(text)
    if seconds is None or not MIN_SHARE_LIFETIME_S <= seconds <= MAX_SHARE_LIFETIME_S:
        raise typer.BadParameter("Use a time from 1 minute to 1 year, such as 1h or 7d.", param_hint="--for")
    return int(seconds)


def _qr_code(url: str) -> list[Text]:
    """Return a QR code, two rows of it per line."""
    import segno

    rows = [list(row) for row in segno.make(url, micro=False).matrix_iter(border=2)]
    if len(rows) % 2:
        rows.append([0] * len(rows[0]))
    lines = (
        "".join(" ▀▄█"[upper + 2 * lower] for upper, lower in zip(*pair, strict=True))
        for pair in zip(rows[::2], rows[1::2], strict=True)
    )
    return [Text(line, style="black on white", no_wrap=True) for line in lines]


def _choose_targets(page: TaskFilesResource, path: str) -> list[Path]:
    """Return where to save each file of a page. `path` may be the new name of a task's only file."""
    if page.file_count > 1:
        return _targets_in(path, page.files)
    destination = Path(path).expanduser()
    if path and not path.endswith(os.sep) and not destination.is_dir():
        return [destination for _ in page.files]
    return _targets_in(path, [replace(file, name=_relative_path(file.name).name) for file in page.files])


def _check_available(files: TaskFilesResource) -> None:
    if files.node is None or not files.file_count:
        raise NotFound(
            "file_error.node_removed" if files.complete and not files.node else "The download has no files yet."
        )
    if not files.online:
        seen = f" It was last seen {units.format_age(files.last_seen, datetime.now(UTC))}." if files.last_seen else ""
        state = files.offline_reason or "offline"
        raise Unavailable(f"The files are on {files.node.name}, which is {state}.{seen} Try again when it is back.")


def _relative_path(text: str) -> PurePosixPath:
    name = PurePosixPath(text)
    if name.is_absolute() or ".." in name.parts or not name.parts or "\0" in text:
        raise InvalidInput(f"The node sent the file name {text!r}, which does not stay in the folder.")
    return name


def _targets_in(path: str, files: Sequence[TaskFileResource]) -> list[Path]:
    """Return where to save each file in the folder `path`. Raises an error if a name leads out of it."""
    destination = Path(path).expanduser()
    # Save no hidden files: in a home folder they would configure programs. Names must also be valid on a Windows disk.
    visible = (re.sub(r"^\.", "_", str(_relative_path(file.name))) for file in files)
    targets = [destination / name for name in portable_paths(visible)]
    for folder in {target.parent for target in targets}:
        if not Path(os.path.realpath(folder)).is_relative_to(os.path.realpath(destination)):
            raise Conflict(f"{str(folder)!r} is a link to another folder. Choose another folder with -O.")
    return targets


async def _save(client: NodeClient, task_id: str, index: int, target: Path, show: Callable[[int, int], None]) -> int:
    """Save one file, and return its length. Continues a part that an interrupted run left, and skips a file that it saved.

    Raises `Conflict` if something else is at `target`.
    """
    info = await client.file_info(task_id, index)
    # The name contains the number and the ETag, so that a part of another file or version is never continued.
    part = target.with_name(f"{target.name[:50]}.{index}.{re.sub('[^0-9a-zA-Z-]', '', info.etag)[:40]}.part")
    try:
        if _may_be_saved(target, info):
            with target.open("rb") as saved:
                async for block in _read(client, task_id, index, info, 0, show):
                    if saved.read(len(block)) != block:
                        raise _name_taken(target)
            return info.length
        target.parent.mkdir(parents=True, exist_ok=True)
        # Don't append: where there are no locks, two commands must write the same bytes to the same places.
        with os.fdopen(os.open(part, os.O_WRONLY | os.O_CREAT, 0o666), "wb") as output:
            if not _try_lock(output):
                raise Conflict(f"Another command is saving {target}. Wait for it, or choose another name with -O.")
            async for block in _read(client, task_id, index, info, output.seek(0, os.SEEK_END), show):
                output.write(block)
            output.flush()
            os.fsync(output.fileno())  # the user may delete the original next
            _rename_without_replacing(part, target)
    except OSError as error:
        raise AriaClusterError(f"Cannot write {error.filename or target}: {error.strerror or error}.") from None
    return info.length


def _try_lock(file: BinaryIO) -> bool:
    """Lock the file until it is closed. Return False if another process has locked it."""
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError as error:
        return not isinstance(error, BlockingIOError)  # some network file systems have no locks
    return True


def _rename_without_replacing(part: Path, target: Path) -> None:
    """Raise `Conflict` if something has appeared at `target` during the download."""
    try:
        os.link(part, target)
    except OSError:  # the name is taken, or the disk has no hard links
        if os.path.lexists(target):
            raise _name_taken(target) from None
        part.rename(target)
    else:
        part.unlink()


async def _write_to_stdout(client: NodeClient, page: TaskFilesResource, skipped: Container[int]) -> None:
    if page.file_count > 1:
        raise Conflict(
            f"The download has {page.file_count:,} files, but `-O -` writes only one. Give a folder instead."
        )
    if not page.files or (index := page.files[0].index) in skipped:
        return
    info = await client.file_info(page.id, index)
    async for block in _read(client, page.id, index, info, 0, lambda done, total: None):
        written = 0
        while written < len(block):  # in a thread and unbuffered, so that Ctrl-C works while the reader pauses
            written += await asyncio.to_thread(os.write, sys.stdout.fileno(), block[written:])


async def _read(
    client: NodeClient, task_id: str, index: int, info: FileInfo, done: int, show: Callable[[int, int], None]
) -> AsyncIterator[bytes]:
    """Yield the file from the byte `done` on. Continues after an interruption."""
    progress_at = time.monotonic()
    while done < info.length:
        try:
            async for block in client.read_file(task_id, index, start=done, etag=info.etag):
                yield block
                done, progress_at = done + len(block), time.monotonic()
                show(done, info.length)
        except AriaClusterError as error:
            if error.status != 503 or time.monotonic() - progress_at > MAX_OUTAGE_S:
                raise
            await asyncio.sleep(RETRY_DELAY_S)


def _may_be_saved(target: Path, info: FileInfo) -> bool:
    """Return whether a file of this length is there. Raises `Conflict` if something else is, or if it may be a node's."""
    if not os.path.lexists(target):
        return False
    if not (target.is_file() and target.stat().st_size == info.length):
        raise _name_taken(target)
    # A mount of a subfolder hides the marker. There, only the time tells the node's file from one that `get` has saved.
    has_same_time = any(target.stat().st_mtime_ns == info.modified // step * step for step in TIME_STEPS_NS)
    if has_same_time or any(os.path.isdir(folder / FOLDER_MARKER) for folder in target.resolve().parents):
        raise Conflict(
            f"{target} seems to be in a node's download folder, where `rm --data` may delete it. "
            "To save a copy, choose another folder with -O."
        )
    return True


def _name_taken(target: Path) -> Conflict:
    return Conflict(f"{target} exists already. Choose another name with -O, or move it away.")


def _progress(output: Output) -> "Progress":
    from rich.progress import BarColumn, DownloadColumn, Progress, TextColumn, TimeRemainingColumn, TransferSpeedColumn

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
