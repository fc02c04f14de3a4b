"""Follow links to documents: the torrent or Metalink behind a URL, and the torrent behind a magnet link.

A document behind a URL is downloaded like any file and then started like an uploaded one. aria2 follows magnet links itself,
but paused (`pause-metadata`), so that padding files (BEP 47) can be deselected first. It saves their metadata as a .torrent in
the job's folder (`bt-save-metadata`).

aria2 also reports "complete" for a document that selects no file. So `check_completed` looks at every download that ends.
"""

import asyncio
import os
from collections.abc import Collection, Container, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import msgspec
import structlog

from ariacluster.domain.errors import InvalidInput, PayloadTooLarge, explain
from ariacluster.domain.file_selection import SELECT_FILE
from ariacluster.domain.task import MAX_DOCUMENT
from ariacluster.domain.task_validation import METALINKS
from ariacluster.messages import message
from ariacluster_node.aria2.document_file import DocumentFile, decompress, file_of, may_be_torrent
from ariacluster_node.aria2.download_options import Aria2Job, options_of
from ariacluster_node.aria2.file_lists import adapt_to_disk, complete_files
from ariacluster_node.aria2.rpc import Call
from ariacluster_node.aria2.status import Entry
from ariacluster_node.gateway import error_pages
from ariacluster_node.gateway.remote_file import METALINK_NAME
from ariacluster_node.state.retry import BAD_METALINK, BAD_OPTION, BAD_TORRENT, IO_ERROR
from ariacluster_node.storage.interface import StagedFile
from ariacluster_node.storage.partial_downloads import SUFFIX, VERSIONS
from ariacluster_node.storage.safe_paths import list_tree

log = structlog.get_logger()

_HEAD_BYTES = 1024
"""Enough to decompress the first byte of a gzip file."""

MAX_CHAIN = 4
"""Documents that may lead to each other. A Metalink may list itself."""


async def continue_magnet(job: Aria2Job, entry: Entry) -> tuple[Aria2Job, list[Call]]:
    """Return the job with a `document` that names the padding, and the calls that start the paused torrent without it."""
    document = await asyncio.to_thread(_take_saved_torrent, job, job.folder / f"{entry.info_hash}.torrent")
    before, with_document = options_of(job), msgspec.structs.replace(job, document=document)
    changed = {name: value for name, value in options_of(with_document).items() if before.get(name) != value}
    return with_document, [Call("aria2.changeOption", (entry.gid, changed)), Call("aria2.unpause", (entry.gid,))]


def _take_saved_torrent(job: Aria2Job, path: Path) -> DocumentFile:
    """Read the .torrent and remove it from the job's folder. If only aria2 can parse it, all files are downloaded. Blocking."""
    try:
        data = path.read_bytes()
        path.unlink()
        document = adapt_to_disk(_torrent_document(job, data), job.folder)
    except (OSError, InvalidInput):
        return DocumentFile(kind="torrent", data=b"")
    return msgspec.structs.replace(document, data=b"")


def _torrent_document(job: Aria2Job, data: bytes) -> DocumentFile:
    try:
        return file_of("torrent", data, job.options)
    except InvalidInput:  # the torrent may be valid and only lack a selected file, which `_check` reports later
        return msgspec.structs.replace(file_of("torrent", data, {}), padding_size=0)


class Fault(NamedTuple):
    """A failure that aria2 has not detected."""

    code: int
    reason: str


class Ended(NamedTuple):
    """A job that aria2 reports as complete; see `complete_files`."""

    job: Aria2Job
    members: Collection[str] = ()
    plain: StagedFile | None = None


Verdict = Fault | Aria2Job | tuple[StagedFile, ...]


def check_completed(jobs: Sequence[Ended]) -> list[Verdict]:
    """Return for each job its fault, the job that continues it, or its files if it is really complete. Blocking."""
    results: list[Verdict] = []
    for ended in jobs:
        try:
            results.append(_check(*ended))
        except Exception as error:
            log.exception("download not checked", task=ended.job.gid)
            results.append(Fault(IO_ERROR, explain(error)))
    return results


def _check(job: Aria2Job, members: Collection[str], plain: StagedFile | None) -> Verdict:
    try:
        found = {entry.name: entry.is_file(follow_symlinks=False) for entry in os.scandir(job.folder)}
        followed = _follow_document(job, job.folder / name) if (name := _new_file(found)) else None
        if isinstance(followed, Aria2Job):
            return followed
        if job.linked_document and job.document is None and (followed or not name or _is_message(job.folder / name)):
            if name:  # the link has expired, and this is the page that says so
                (job.folder / name).unlink()
            return job.with_stored_document()
        if followed:
            return followed
        if job.is_metalink or not (job.document or job.is_magnet):
            _remove_partial_files(job.folder, found, keep={job.folder / path for path in members})
        if found.get(VERSIONS):
            (job.folder / VERSIONS).unlink()
        return complete_files(job, members, plain) or fault_of_empty(job)
    except (FileNotFoundError, NotADirectoryError):
        return Fault(IO_ERROR, message("failure.folder_gone", folder=job.folder.name))
    except OSError as error:
        return Fault(IO_ERROR, message("failure.unreadable", error=error.strerror))


def _is_message(path: Path) -> bool:
    with path.open("rb") as file:
        return error_pages.may_be_page(os.fstat(file.fileno()).st_size, file.read(_HEAD_BYTES))


def _remove_partial_files(folder: Path, found: Mapping[str, bool], keep: Container[Path]) -> None:
    """Remove the files that an earlier attempt has begun for another selection or Metalink, and empty folders."""
    if all(is_file and not name.endswith(SUFFIX) for name, is_file in found.items()):
        return  # the usual case, which needs no further listing
    for path in reversed([Path(entry) for entry in list_tree(folder)]):  # children before their folders
        if path.is_dir():
            with suppress(OSError):
                path.rmdir()
        elif path not in keep and os.path.isfile(control := f"{path}{SUFFIX}"):
            path.unlink()
            os.unlink(control)


def fault_of_empty(job: Aria2Job) -> Fault:
    """Return why a job has no file to download."""
    if selection := job.options.get(SELECT_FILE):
        return Fault(BAD_OPTION, message("failure.no_such_file", option=SELECT_FILE, number=selection))
    if job.document and job.document.kind == "torrent":
        return Fault(BAD_TORRENT, "failure.empty_torrent")
    return Fault(BAD_METALINK, "failure.empty_metalink")


def _follow_document(job: Aria2Job, path: Path) -> Fault | Aria2Job | None:
    """Return the job for the document that `job` has downloaded, and remove that file. Return None for other files."""
    # A checksum refers to the file itself.
    if job.checksum is not None or (job.document and job.document.kind == "torrent"):
        return None
    is_metalink = path.name.lower().endswith(METALINKS)
    is_named = is_metalink or path.name.endswith(".torrent")
    if job.document and not is_metalink:
        return None  # the torrent that a Metalink lists as a file is what the user wants
    with path.open("rb", buffering=0) as file:
        data = file.read(_HEAD_BYTES)
        if not (is_named or may_be_torrent(data)):
            return None
        data += file.read(MAX_DOCUMENT)
    kind = "metalink" if is_metalink else "torrent"
    try:
        if len(data) > MAX_DOCUMENT:
            raise PayloadTooLarge("document.too_large", most=MAX_DOCUMENT)
        if job.depth >= MAX_CHAIN:
            raise InvalidInput("metalink.invalid", reason=message("metalink.chain", most=MAX_CHAIN))
        data = decompress(kind, data)
        document = file_of(kind, data, job.options) if is_metalink else _torrent_document(job, data)
    except (InvalidInput, PayloadTooLarge) as error:
        return Fault(BAD_METALINK if is_metalink else BAD_TORRENT, error.message) if is_named else None
    path.unlink()
    return msgspec.structs.replace(job, urls=(), document=document, out=None, depth=job.depth + 1)


def _new_file(found: Mapping[str, bool]) -> str | None:
    """Return the file that has just been downloaded, not partial ones from an earlier attempt. `found`: the names in the
    job's folder, and whether each is a file."""
    if METALINK_NAME in found:
        return METALINK_NAME
    own = (SUFFIX, f"{SUFFIX}__temp")
    files = [
        name for name, is_file in found.items() if is_file and not name.endswith(own) and name + SUFFIX not in found
    ]
    return files[0] if len(files) == 1 else None
