"""Follow links to documents: the torrent or Metalink behind a URL, and the torrent behind a magnet link.

A document behind a URL is downloaded like any file. For a magnet link, aria2 fetches only the metadata and saves it as a
.torrent. The document then runs as if the user had uploaded it: a Metalink at once, and a torrent when the cluster has stored
and recorded it.

aria2 also reports "complete" for a document that selects no file. So `check_completed` looks at every download that ends.
"""

import os
from collections.abc import Collection, Container, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import msgspec
import structlog

from ariacluster.credential_detection import has_passkey, is_trusted, with_login, without_login, without_path_keys
from ariacluster.domain.documents.file_selection import SELECT_FILE
from ariacluster.domain.documents.torrent import read_torrent, with_sources
from ariacluster.domain.error_codes import BAD_METALINK, BAD_OPTION, BAD_TORRENT, IO_ERROR, WRONG_CHECKSUM
from ariacluster.domain.errors import InvalidInput, PayloadTooLarge, explain
from ariacluster.domain.task import FileEntry
from ariacluster.domain.task_spec import MAX_DOCUMENT, MAX_NAME_CHARS
from ariacluster.domain.task_validation import METALINKS
from ariacluster.domain.url_parser import fields, info_hash_of, split
from ariacluster.messages import message
from ariacluster_node.aria2.control_backups import remove_backups
from ariacluster_node.aria2.document_file import DocumentFile, decompress, file_of, may_be_torrent
from ariacluster_node.aria2.download_options import Aria2Job
from ariacluster_node.aria2.file_lists import complete_files
from ariacluster_node.aria2.interface import FetchedDocument
from ariacluster_node.gateway import error_pages
from ariacluster_node.gateway.remote_file import METALINK_NAME
from ariacluster_node.storage.interface import StagedFile
from ariacluster_node.storage.partial_downloads import SUFFIX, VERSIONS
from ariacluster_node.storage.safe_paths import list_tree

log = structlog.get_logger()

_HEAD_BYTES = 1024
"""The first bytes of a file that are read to recognize a torrent or an error page. They are enough to decompress the first byte
of a gzip file."""

MAX_CHAIN = 4
"""The most Metalinks or torrents that may lead to one another in a row. Without a limit, a Metalink could list itself
forever."""


class Fault(NamedTuple):
    """A failure that aria2 has not detected."""

    code: int
    reason: str


class Ended(NamedTuple):
    """A job that aria2 reports as complete, with the facts that are needed to check it."""

    job: Aria2Job
    members: Collection[str] = ()
    """For a Metalink or a job with a checksum, the paths that aria2 has selected. They may still have control files."""
    plain: StagedFile | None = None
    """For a plain link, the file as the gateway has named it."""
    addresses: Mapping[str, str] = {}
    """The URL that each file has come from after redirects, by the file's name."""
    is_listed_encoded: bool = False
    """See `RemoteFile.is_listed_encoded`."""


Verdict = Fault | Aria2Job | FetchedDocument | tuple[StagedFile, ...]


def check_completed(jobs: Sequence[Ended]) -> list[Verdict]:
    """Check the jobs that aria2 reports as complete, and return a verdict for each. Blocking.

    A verdict is one of these:
    - A `Fault`, if the job has in fact failed.
    - An `Aria2Job` or a `FetchedDocument`, if its link has led to a torrent or Metalink with which it goes on.
    - The job's files, if it really is complete. There are none if its options ask for none, as in a dry run.
    """
    results: list[Verdict] = []
    for ended in jobs:
        try:
            results.append(_check(ended))
        except Exception as error:
            log.exception("download not checked", task=ended.job.gid)
            results.append(Fault(IO_ERROR, explain(error)))
    return results


def _check(ended: Ended) -> Verdict:
    job, members, plain, addresses, is_listed_encoded = ended
    if job.is_set("dry-run"):
        return ()
    try:
        remove_backups(job)
        if job.is_magnet:
            return _follow_magnet(job)
        found = {entry.name: entry.is_file(follow_symlinks=False) for entry in os.scandir(job.folder)}
        name, own_name = _new_file(found), job.out or (plain.name if plain else "")
        followed = _follow_document(job, job.folder / name, own_name or name, addresses) if name else None
        if isinstance(followed, Aria2Job | FetchedDocument):
            return followed
        can_fall_back = job.linked_document and job.document is None
        if can_fall_back and (followed or not name or _is_message(job.folder / name)):
            if name:  # The link has expired, and this file is only the page that says so.
                (job.folder / name).unlink()
            return job.with_stored_document()
        if followed:
            return followed
        if job.is_metalink or not job.document:
            _remove_partial_files(job.folder, found, keep={job.folder / path for path in members})
        if found.get(VERSIONS):
            (job.folder / VERSIONS).unlink()
        if not (files := complete_files(job, members, plain)):
            return fault_of_empty(job)
        if not is_listed_encoded and (fault := _compare_with_listing(job, job.folder / files[0].path)):
            return fault
        return files + _save_metadata(job, job.document) if job.document else files
    except FileNotFoundError, NotADirectoryError:
        return Fault(IO_ERROR, message("failure.folder_gone", folder=job.folder.name))
    except OSError as error:
        return Fault(IO_ERROR, message("failure.unreadable", error=error.strerror))


def _compare_with_listing(job: Aria2Job, path: Path) -> Fault | None:
    """Return a fault if a finished file has another size than its listing gives. The gateway doesn't learn every size."""
    if job.listed is None or job.listed.size is None:
        return None
    if (size := path.stat().st_size) != job.listed.size:
        return Fault(WRONG_CHECKSUM, message("failure.listed_size", listed=job.listed.size, sent=size))
    return None


def _follow_magnet(job: Aria2Job) -> Verdict:
    """Return the torrent that aria2 has fetched for a magnet link, with the trackers, web seeds and peers of that link.

    They must be added again, because aria2 knows only the gateway's addresses for them.
    """
    info_hash, query = info_hash_of(job.urls[0]), split(job.urls[0]).query
    path = job.folder / f"{info_hash}.torrent"
    # The file is small enough to read at once, because aria2 accepts at most 8 MiB of metadata.
    saved = path.read_bytes()
    path.unlink()
    trackers, web_seeds, peers = (fields(query.replace("+", "%2B"), name) for name in ("tr", "ws", "x.pe"))
    try:
        if read_torrent(saved).is_private:
            # Sites and programs append public trackers to magnet links. The user's own tracker is the one with a passkey.
            trackers = list(filter(has_passkey, trackers)) or trackers
        document = file_of("torrent", with_sources(saved, trackers, web_seeds, peers), job.options)
    except InvalidInput as error:
        return Fault(BAD_TORRENT, error.message)
    if job.is_set("bt-metadata-only"):
        return _save_metadata(job, document)
    name = next(iter(fields(query, "dn")), info_hash)
    return FetchedDocument(document, FileEntry(name[:MAX_NAME_CHARS], len(with_sources(saved, ())) - len("d4:infoe")))


def _save_metadata(job: Aria2Job, document: DocumentFile) -> tuple[StagedFile, ...]:
    """Save the torrent of a magnet link as a file if the job asks for it, and return that file.

    Trackers with passkeys are left out, because other users can read the file.
    """
    if document.peers is None or not job.is_set("bt-save-metadata"):
        return ()
    torrent = read_torrent(document.data)
    trackers = [url for tier in torrent.trackers for url in tier if not has_passkey(url)]
    name = f"{torrent.info_hash}.torrent"
    (job.folder / name).write_bytes(with_sources(document.data, trackers))
    return (StagedFile(name, name),)


def _is_message(path: Path) -> bool:
    with path.open("rb") as file:
        return error_pages.may_be_page(os.fstat(file.fileno()).st_size, file.read(_HEAD_BYTES))


def _remove_partial_files(folder: Path, found: Mapping[str, bool], keep: Container[Path]) -> None:
    """Remove the files that an earlier attempt has begun for another selection or Metalink, and empty folders."""
    if all(is_file and not name.endswith(SUFFIX) for name, is_file in found.items()):
        return  # Usually there is neither a subfolder nor a control file, so nothing needs to be listed.
    # The order is reversed, so that files are removed before their folders.
    for path in reversed([Path(entry) for entry in list_tree(folder)]):
        if path.is_dir():
            with suppress(OSError):
                path.rmdir()
        elif path not in keep and os.path.isfile(control := f"{path}{SUFFIX}"):
            path.unlink()
            os.unlink(control)


def fault_of_empty(job: Aria2Job) -> Fault:
    """Return why a job has no file to download."""
    if job.document and job.document.links_note:
        return Fault(BAD_TORRENT, "failure.only_links")
    if selection := job.options.get(SELECT_FILE):
        return Fault(BAD_OPTION, message("failure.no_such_file", number=selection))
    if job.document and job.document.kind == "torrent":
        return Fault(BAD_TORRENT, "failure.empty_torrent")
    return Fault(BAD_METALINK, "failure.empty_metalink")


def _follow_document(
    job: Aria2Job, path: Path, name: str, addresses: Mapping[str, str]
) -> Fault | Aria2Job | FetchedDocument | None:
    """If the downloaded file at `path` is a torrent or Metalink to follow, delete it and return how the job goes on.

    That is the document under the file name `name`, the job for a Metalink's files, or the fault of a broken document. Return
    None for any other file.
    """
    is_metalink = path.name.lower().endswith(METALINKS)
    kind = "metalink" if is_metalink else "torrent"
    if not job.follows(kind) or (job.document and job.document.kind == "torrent"):
        return None
    is_named = is_metalink or path.name.endswith(".torrent")
    if job.document and not is_metalink:
        # If a Metalink lists a .torrent as one of its files, the user wants that file itself, so it is not followed.
        return None
    with path.open("rb", buffering=0) as file:
        data = file.read(_HEAD_BYTES)
        if not (is_named or may_be_torrent(data)):
            return None
        data += file.read(MAX_DOCUMENT)
    try:
        if len(data) > MAX_DOCUMENT:
            raise PayloadTooLarge("document.too_large", most=MAX_DOCUMENT)
        if job.depth >= MAX_CHAIN:
            raise InvalidInput("metalink.invalid", reason=message("metalink.chain", most=MAX_CHAIN))
        # Relative links in the document must not inherit the login or query of its URL, because the document may be stored.
        address = without_login(addresses.get(path.name) or next(iter(job.urls), "")).partition("?")[0]
        document = file_of(kind, decompress(kind, data), job.options, address)
    except (InvalidInput, PayloadTooLarge) as error:
        # A file that only began like a torrent, and is not named like one, is an ordinary download.
        if not is_named:
            return None
        return Fault(BAD_METALINK if is_metalink else BAD_TORRENT, error.message)
    path.unlink()
    pauses_at_metalink = job.is_set("pause-metadata") and not (job.document or job.linked_document)
    if not is_metalink or pauses_at_metalink:
        return FetchedDocument(document, FileEntry(without_path_keys(name, job.links)[:MAX_NAME_CHARS], len(data)))
    redirects = {**_with_logins(document.links, job.urls), **job.redirects}
    return msgspec.structs.replace(job, urls=(), document=document, out=None, depth=job.depth + 1, redirects=redirects)


def _with_logins(links: Sequence[str], sources: Sequence[str]) -> dict[str, str]:
    """Add the login in a Metalink's own URLs (`sources`) to those of its `links` that lead to the same server.

    Return the new links by the old ones.
    """
    return {
        link: with_login(link, login)
        for source in sources
        if (login := split(source).login)
        for link in links
        if split(link).login is None and is_trusted(link, [source])
    }


def _new_file(found: Mapping[str, bool]) -> str | None:
    """Return the name of the one file that has just been downloaded, ignoring partial files; None if there is no such file.

    `found` has the names in the job's folder, and whether each is a file.
    """
    if METALINK_NAME in found:
        return METALINK_NAME
    own = (SUFFIX, f"{SUFFIX}__temp")
    files = [
        name for name, is_file in found.items() if is_file and not name.endswith(own) and name + SUFFIX not in found
    ]
    return files[0] if len(files) == 1 else None
