"""The part of `add` that turns the user's links, torrent and Metalink files, and lists into requests for the API."""

import glob
import gzip
import os
import sys
import zlib
from base64 import b64encode
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

import msgspec
import typer

from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.pasted_links import find_links, with_scheme
from ariacluster.domain.task_spec import MAX_DOCUMENT
from ariacluster.protocol.input_file import InputEntry, parse
from ariacluster.protocol.requests import TaskCreate
from ariacluster.text_files import decode

DOCUMENTS = {".torrent": "torrent", ".metalink": "metalink", ".meta4": "metalink"}
"""The API field that takes a local torrent or Metalink file, by the suffix of the file's name."""


class TaskRequest(NamedTuple):
    """A task that the user wants to add, together with where it came from."""

    task: TaskCreate
    source: str
    """How error messages name the task: by its link, its file, or its line in a list."""
    skipped: Sequence[str] = ()
    """The options in the list's entry that are ignored, because the cluster sets them itself."""


def requests_for_urls(sources: Sequence[str], mirrors: Sequence[str] | None, common: TaskCreate) -> list[TaskRequest]:
    """Return a request for each link or file on the command line. With `mirrors`, all links make up one request."""
    if mirrors:
        if len(sources) != 1 or _document_kind(sources[0]):
            raise typer.BadParameter("`--mirror` works with a single URL only.", param_hint="--mirror")
        return [TaskRequest(msgspec.structs.replace(common, urls=[*sources, *mirrors]), sources[0])]
    return [_request_for(match, common) for source in sources for match in _expand(source)]


def _expand(source: str) -> list[str]:
    """Return the files that a pattern such as `*.torrent` matches, or else the argument itself.

    The shells of Windows leave this to the program.
    """
    if not _document_kind(source) or os.path.exists(source):
        return [source]
    # Only `*` and `?` are wildcards on Windows, and the names of torrents often have brackets.
    pattern = os.path.expanduser(source).replace("[", "[[]")
    return sorted(glob.glob(pattern)) or [source]


def _request_for(source: str, common: TaskCreate) -> TaskRequest:
    """Return the task for a link, or for a .torrent or Metalink file on this machine."""
    kind = _document_kind(source)
    if kind is None:
        if not _is_link(source) and Path(source).is_file():
            raise typer.BadParameter(
                f"{source} is a local file. To add the links in it, use `--input-file {source}`.", param_hint="URL"
            )
        return TaskRequest(msgspec.structs.replace(common, url=source), source)
    try:
        size = Path(source).expanduser().stat().st_size
        if size > MAX_DOCUMENT:
            raise typer.BadParameter(
                f"{source} is too large ({size:,} bytes; limit {MAX_DOCUMENT:,}).", param_hint="URL"
            )
        content = Path(source).expanduser().read_bytes()
    except OSError as error:
        raise typer.BadParameter(f"Can't read {source}: {error.strerror}.", param_hint="URL") from None
    fields: dict[str, Any] = {kind: b64encode(content).decode()}
    return TaskRequest(msgspec.structs.replace(common, **fields), source)


def _document_kind(source: str) -> str | None:
    """Return `torrent` or `metalink` for the name of such a file, else None."""
    return None if _is_link(source) else DOCUMENTS.get(Path(source).suffix.lower())


def _is_link(source: str) -> bool:
    """Return whether an argument is a link rather than a local path.

    `example.org/file` counts as a link, unless the working folder has a subfolder named `example.org`.
    """
    if with_scheme(source) != source:
        return not os.path.isdir(source.partition("/")[0])
    return bool(find_links(source))


def requests_from_list(text: str, path: str, common: TaskCreate) -> list[TaskRequest]:
    """Return the tasks in the list from `path`. Options in the list override those of the command line."""
    try:
        entries = parse(text)
    except InvalidInput as error:
        raise typer.BadParameter(error.detail, param_hint="--input-file") from None
    name = "stdin" if path == "-" else path
    return [
        TaskRequest(_task_of(entry, common), f"{name}:{entry.line}: {entry.urls[0]}", entry.skipped)
        for entry in entries
    ]


def _task_of(entry: InputEntry, common: TaskCreate) -> TaskCreate:
    """Return the task for an entry of a list. The entry may be the path of a torrent or Metalink, as in aria2's sessions."""
    task, source = entry.to_task(common), entry.urls[0]
    if _document_kind(source) and os.path.isfile(source):
        return _request_for(source, msgspec.structs.replace(task, urls=None, out=None)).task
    return task


def read_list(path: str) -> str:
    """Return the text of the file given by `--input-file`, or of stdin for `-`. Raises a usage error if it can't be read."""
    try:
        data = sys.stdin.buffer.read() if path == "-" else Path(path).expanduser().read_bytes()
        if path.endswith(".gz"):  # aria2 compresses its session file if the name ends in `.gz`.
            data = gzip.decompress(data)
        return decode(data)
    except gzip.BadGzipFile, EOFError, zlib.error:
        raise typer.BadParameter(f"{path} is not a complete gzip file.", param_hint="--input-file") from None
    except OSError as error:
        raise typer.BadParameter(f"Can't read {path}: {error.strerror}.", param_hint="--input-file") from None
    except UnicodeDecodeError:
        raise typer.BadParameter(f"{path} is not a UTF-8 text file.", param_hint="--input-file") from None
