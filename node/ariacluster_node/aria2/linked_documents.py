"""Follow links to documents: the torrent behind a URL or a magnet link, and the files of a Metalink.

A torrent behind a URL is downloaded like any file and then started like an uploaded one. aria2 follows magnet links and
Metalinks itself, but paused (`pause-metadata`), so that padding files (BEP 47) can be deselected first. It saves the
metadata of a magnet link as a .torrent in the job's folder (`bt-save-metadata`).

aria2 also reports "complete" for a broken document, and for one whose content is still to be downloaded. So `check_completed`
looks at every download that ends.
"""

import asyncio
import os
from collections.abc import Iterator, Mapping, MutableMapping, Sequence
from pathlib import Path
from typing import NamedTuple

import msgspec
import structlog

from ariacluster.domain.errors import InvalidInput, PayloadTooLarge, explain
from ariacluster.domain.file_selection import SELECT_FILE
from ariacluster.domain.metalink import MAX_FILES
from ariacluster.domain.task import MAX_DOCUMENT
from ariacluster.domain.torrent import read_torrent
from ariacluster.messages import message
from ariacluster_node.aria2 import http_workarounds
from ariacluster_node.aria2.document_file import DocumentFile, decompress, file_of, may_be_torrent
from ariacluster_node.aria2.download_options import Aria2Job, options_of
from ariacluster_node.aria2.egress_proxy import EgressProxy
from ariacluster_node.aria2.rpc import Call, Rpc
from ariacluster_node.aria2.status import Entry
from ariacluster_node.state.retry import BAD_OPTION, IO_ERROR
from ariacluster_node.system.credential_detection import LOGIN_OPTIONS, is_trusted

log = structlog.get_logger()

BAD_METALINK, BAD_TORRENT = 20, 25
"""aria2's error codes."""

_HEAD_BYTES = 1024
"""Enough to decompress the first byte of a gzip file."""

MAX_CHAIN = 4
"""Documents that may lead to each other. aria2 would follow a Metalink that lists itself forever."""


def excess_reason(family: Sequence[Entry]) -> str:
    """Return why the files that aria2 has found in linked Metalinks are too many to continue; empty if they are not."""
    children = level = [entry for entry in family if entry.following]
    for _ in range(MAX_CHAIN):
        parents = {entry.following for entry in level}
        level = [entry for entry in children if entry.gid in parents]
    if level:
        return message("metalink.invalid", reason=message("metalink.chain", most=MAX_CHAIN))
    if len(children) > MAX_FILES:
        return message("metalink.invalid", reason=message("metalink.many_files", most=MAX_FILES))
    return ""


async def continue_all(
    rpc: Rpc, egress: EgressProxy, families: Mapping[str, Sequence[Entry]], jobs: MutableMapping[str, Aria2Job]
) -> dict[str, list[Entry]]:
    """Continue the paused downloads of these `families`; return the families as they are afterwards. The jobs of torrents
    get a `document` that names the padding."""
    paused = [(gid, entry) for gid, family in families.items() for entry in family if entry.status == "paused"]
    if paused:
        torrents = [(jobs[gid], entry) for gid, entry in paused if entry.info_hash and gid in jobs]
        calls = await _deselect_padding(torrents, jobs)
        files = [(jobs[gid], entry) for gid, entry in paused if gid in jobs and jobs[gid].sends_secrets]
        calls += await _drop_secrets(rpc, egress, files) if files else []
        await rpc.multicall([*calls, *(Call("aria2.unpause", (entry.gid,)) for _, entry in paused)])
    return {gid: [_continued(entry) for entry in family] for gid, family in families.items()}


def _continued(entry: Entry) -> Entry:
    return msgspec.structs.replace(entry, status="waiting") if entry.status == "paused" else entry


async def _drop_secrets(rpc: Rpc, egress: EgressProxy, files: Sequence[tuple[Aria2Job, Entry]]) -> list[Call]:
    """Return the calls that remove the secrets from Metalink files that are only on other servers, or redirect there."""
    calls = []
    mirrors = await rpc.multicall([Call("aria2.getUris", (entry.gid,)) for _, entry in files])
    for (job, entry), uris in zip(files, mirrors, strict=True):
        if not isinstance(uris, list):
            continue
        urls = [uri["uri"] for uri in uris]
        if targets := [job.mirror_redirects[url] for url in urls if url in job.mirror_redirects]:
            calls.append(Call("aria2.changeUri", (entry.gid, 1, urls, targets)))
        if targets or not any(is_trusted(url, job.links) for url in urls):
            options = await egress.admit(msgspec.structs.replace(job, anonymous=True, urls=()))
            changed = {key: value for key, value in options.items() if key.endswith("-proxy") or key == "referer"}
            changed |= dict.fromkeys(LOGIN_OPTIONS & job.options.keys(), "")
            changed["header"] = options["header"] or ["Accept: */*"]  # an empty list would change nothing
            calls.append(Call("aria2.changeOption", (entry.gid, changed)))
    return calls


async def _deselect_padding(
    torrents: Sequence[tuple[Aria2Job, Entry]], jobs: MutableMapping[str, Aria2Job]
) -> list[Call]:
    """Return the calls that deselect the padding files."""
    calls = []
    for job, entry in torrents:
        document = await asyncio.to_thread(_take_saved_torrent, job, job.folder / f"{entry.info_hash}.torrent")
        with_document = msgspec.structs.replace(job, document=document)
        if jobs.get(job.gid) is job:
            jobs[job.gid] = with_document
        before = options_of(job)
        if changed := {name: value for name, value in options_of(with_document).items() if before.get(name) != value}:
            calls.append(Call("aria2.changeOption", (entry.gid, changed)))
    return calls


def _take_saved_torrent(job: Aria2Job, path: Path) -> DocumentFile:
    """Read the .torrent and remove it from the job's folder. If only aria2 can parse it, all files are downloaded. Blocking."""
    try:
        data = path.read_bytes()
        path.unlink()
        document = _torrent_document(job, data)
    except (OSError, InvalidInput):
        return DocumentFile(kind="torrent", data=b"")
    return msgspec.structs.replace(document, data=b"")


def _saved_metalink(job: Aria2Job) -> Aria2Job:
    """Return the job for the Metalink that `job` has saved, and remove that file. Blocking. Raises `InvalidInput` or
    `PayloadTooLarge` if it is unusable."""
    path = job.folder / str(job.out)
    with path.open("rb") as file:
        data = file.read(MAX_DOCUMENT + 1)
    path.unlink()
    if len(data) > MAX_DOCUMENT:
        raise PayloadTooLarge("document.too_large", most=MAX_DOCUMENT)
    document = file_of("metalink", decompress("metalink", data), job.options)
    return msgspec.structs.replace(job, urls=(), document=document, out=None, save_metalink=False)


def _torrent_behind_url(job: Aria2Job) -> Aria2Job | None:
    """Return the job for the .torrent that `job` has downloaded, and remove that file. Blocking.

    Returns None for other files. Raises `InvalidInput` if the torrent is unusable.
    """
    if job.document is not None or job.checksum is not None:  # a checksum refers to the file itself
        return None
    found = {entry.name: entry for entry in os.scandir(job.folder)}
    # The folder may also contain partial content and a control file from an earlier run.
    files = [
        entry
        for name, entry in found.items()
        if entry.is_file(follow_symlinks=False)
        and not name.endswith((".aria2", ".aria2__temp"))
        and f"{name}.aria2" not in found
    ]
    if len(files) != 1:
        return None
    path, has_torrent_name = files[0].path, files[0].name.endswith(".torrent")
    if files[0].stat().st_size > MAX_DOCUMENT:
        if has_torrent_name:
            raise InvalidInput("document.too_large", most=MAX_DOCUMENT)
        return None
    with open(path, "rb", buffering=0) as file:
        data = file.read(_HEAD_BYTES)
        if not (has_torrent_name or may_be_torrent(data)):
            return None
        data += file.read()
    try:
        document = _torrent_document(job, decompress("torrent", data))
    except (InvalidInput, PayloadTooLarge) as error:
        if has_torrent_name:
            raise InvalidInput(error.message) from None
        return None
    os.unlink(path)
    return msgspec.structs.replace(job, urls=(), document=document, out=None)


def _torrent_document(job: Aria2Job, data: bytes) -> DocumentFile:
    try:
        return file_of("torrent", data, job.options)
    except InvalidInput:  # the torrent may be valid and only lack a selected file, which `_check` reports later
        read_torrent(data)  # raises if the torrent itself is invalid
        return DocumentFile(kind="torrent", data=data)


class Fault(NamedTuple):
    """A failure that aria2 has not detected."""

    code: int
    reason: str


def check_completed(jobs: Sequence[Aria2Job]) -> list[Fault | Aria2Job | None]:
    """Return for each job its fault, the job that continues it, or None if it is really complete. Blocking."""
    results: list[Fault | Aria2Job | None] = []
    for job in jobs:
        try:
            results.append(_check(job))
        except Exception as error:
            log.exception("download not checked", task=job.gid)
            results.append(Fault(IO_ERROR, explain(error)))
    return results


def _check(job: Aria2Job) -> Fault | Aria2Job | None:
    if not job.folder.is_dir():
        return Fault(IO_ERROR, message("failure.folder_gone", folder=job.folder.name))
    selection = job.options.get(SELECT_FILE)
    try:
        if job.save_metalink:
            return _saved_metalink(job)
        if torrent := _torrent_behind_url(job):
            return torrent
    except (InvalidInput, PayloadTooLarge) as error:
        return Fault(BAD_METALINK if job.save_metalink else BAD_TORRENT, error.message)
    except OSError as error:
        return Fault(IO_ERROR, message("failure.unreadable", error=error.strerror))
    # The control file of a torrent stays when there was nothing to select.
    if any(not (selection and name.endswith(".aria2")) for name in _file_names(job.folder)):
        return None
    if selection:
        return Fault(BAD_OPTION, message("failure.no_such_file", option=SELECT_FILE, number=selection))
    if job.document and job.document.kind == "torrent":
        return Fault(BAD_TORRENT, "failure.empty_torrent")
    return http_workarounds.for_metalink_itself(job) or Fault(BAD_METALINK, "failure.empty_metalink")


def _file_names(folder: Path) -> Iterator[str]:
    """Yield the names of all files below the folder. `os.walk` recurses, and a torrent may exceed Python's limit."""
    pending = [os.fspath(folder)]
    while pending:
        top, folders, names = next(os.walk(pending.pop()), ("", [], []))
        pending += (os.path.join(top, name) for name in folders if not os.path.islink(os.path.join(top, name)))
        yield from names
