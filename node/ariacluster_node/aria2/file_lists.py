"""List the files of a download, with their paths in the staging folder and their final names.

A running download has the same files as the finished one, so their numbers never change.
"""

import os
import re
import secrets
from collections.abc import Collection, Iterable, Mapping, Sequence
from pathlib import Path
from urllib.parse import quote

from msgspec.structs import replace

from ariacluster.credential_detection import without_path_keys
from ariacluster.domain.documents.file_selection import selected_numbers
from ariacluster.domain.file_names import logical_paths, portable_name, staging_name
from ariacluster.host.paths import is_valid_name, valid_path
from ariacluster_node.aria2.document_file import DocumentFile
from ariacluster_node.aria2.download_options import Aria2Job
from ariacluster_node.aria2.interface import DetailFile, ForbiddenName
from ariacluster_node.storage.interface import StagedFile, digest_of
from ariacluster_node.storage.partial_downloads import SUFFIX, finished_files
from ariacluster_node.storage.safe_paths import accepts_file

_NAMED_BY_HASH = re.compile(r"[0-9A-Fa-f]{40}\.torrent")
"""Matches the names under which public sites offer torrents."""


def adapt_to_disk(document: DocumentFile, destination: Path) -> DocumentFile:
    """Rename the folder of a torrent if the disk of `destination` refuses it. Blocking.

    On such a disk, aria2 can't write the control file, which has the torrent's name. It still downloads the torrent, but
    another node can't resume it. Raises `ForbiddenName` if the name of the control file would be unsafe on this system.
    """
    if not document.folder:
        return document
    escaped = _as_aria2_writes(document.folder)
    check_own_paths([escaped.removesuffix("/") + SUFFIX])
    names = escaped.split("/")[:-1]
    has_control_file = document.has_control_file and all(_is_accepted(destination, name) for name in names)
    folder = escaped if has_control_file else "".join(f"{portable_name(name)}/" for name in names)
    if folder == document.folder:
        return document
    files = tuple(file._replace(path=folder + file.path.removeprefix(document.folder)) for file in document.files)
    moved = frozenset(range(1, len(files) + 1))
    return replace(document, folder=folder, files=files, moved=moved, has_control_file=has_control_file)


def check_own_paths(paths: Iterable[str]) -> None:
    """Raise `ForbiddenName` if aria2 may reach a device or another folder when it chooses a file's path from a torrent."""
    for path in map(_as_aria2_writes, paths):
        if valid_path(path) != path:
            raise ForbiddenName("engine.torrent_name", name=repr(path.removesuffix(SUFFIX)[:200]))


def _as_aria2_writes(path: str) -> str:
    """Percent-encode the characters that this system doesn't allow in names, as aria2 does with those from a torrent."""
    return re.sub(r'["*:<>?\\|]', lambda found: found[0] if is_valid_name(found[0]) else quote(found[0]), path)


def _is_accepted(destination: Path, name: str) -> bool:
    return portable_name(name) == name or (is_valid_name(name) and accepts_file(destination, name))


def complete_files(job: Aria2Job, members: Collection[str], plain: StagedFile | None) -> tuple[StagedFile, ...]:
    """Return the files of a complete download. Blocking.

    For a Metalink, `members` are the paths that aria2 has selected. For a plain link, `plain` is the file as the gateway has
    named it.
    """
    document, folder = job.document, os.path.join(job.folder, "")
    if document and job.is_metalink:
        listed = _metalink_files(document, members)
        return tuple(file for file in listed if file.path in members or os.path.isfile(folder + file.path))
    if document:
        numbers = sorted(selected_numbers(job.options, len(document.files)))
        return tuple(document.to_publish(numbers).values())
    if plain and os.path.isfile(folder + plain.path):
        paths = [plain.path]
    else:
        # The gateway doesn't know the file's name if aria2 has chosen it, as it does for FTP.
        paths = [file.path for file in finished_files(job.folder)]
    names = [plain.name] if plain and plain.name and len(paths) == 1 else paths
    names = [_without_passkey(job, name) for name in names]
    return tuple(map(StagedFile, paths, logical_paths(names), strict=True))


def _without_passkey(job: Aria2Job, name: str) -> str:
    """Return the name of a link's file without the link's passkey. A listed file and an info hash keep their names."""
    is_chosen = job.out or job.group_id or _NAMED_BY_HASH.fullmatch(name)
    return name if is_chosen else without_path_keys(name, job.links)


def content_id_for(job: Aria2Job) -> str:
    """Return the `Detail.content_id` for a job whose version the gateway doesn't know. Only that of a torrent is stable."""
    if job.document is None or job.is_metalink:
        return secrets.token_hex(8)
    # The selection counts, because readers ask for a file by its number among the selected ones.
    return digest_of(job.document.data + job.options.get("select-file", "").encode()).hex()[:16]


def running_files(
    job: Aria2Job, active: Sequence[DetailFile], members: Mapping[str, DetailFile], plain: StagedFile | None
) -> tuple[DetailFile, ...]:
    """Return the files of a running download, with their final names and their progress.

    Args:
        job: The download's job.
        active: The files that aria2's current bitfield of pieces covers.
        members: For a Metalink, all its selected files by path.
        plain: For a plain link, the file as the gateway has named it.
    """
    document = job.document
    if document and job.is_metalink:
        known = {**members, **{file.path: file for file in active}}
        unwritten = DetailFile("", "", 0, 0, selected=True, available=0)
        return tuple(
            replace(known.get(file.path, unwritten), path=file.path, name=file.name, number=0)
            for file in _metalink_files(document, members)
        )
    if document:
        return tuple(replace(file, name=document.files[file.number - 1].name) for file in active)
    names = {staging_name(name): name for name in (job.out or "", plain.name if plain else "")}
    return tuple(replace(file, name=_without_passkey(job, names.get(file.path, file.path))) for file in active)


def _metalink_files(document: DocumentFile, members: Collection[str]) -> list[StagedFile]:
    """Return the selected files of a Metalink and their signatures, sorted by name.

    Equal names get numbers only after the selection, because variants for several languages or systems often share a name.
    """
    chosen = [file for file in document.files if file.path in members]
    signed = (file for file in chosen if file.path in document.signed and f"{file.path}.sig" not in members)
    chosen = [*chosen, *(StagedFile(f"{file.path}.sig", f"{file.name}.sig") for file in signed)]
    named = map(StagedFile, (file.path for file in chosen), logical_paths(file.name for file in chosen), strict=True)
    return sorted(named, key=lambda file: file.name.split("/"))
