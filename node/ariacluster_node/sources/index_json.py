"""Read the index of a folder that Caddy or nginx sends as JSON."""

import re
from collections.abc import Iterator
from urllib.parse import quote

import msgspec

from ariacluster.domain.errors import ListingFailed
from ariacluster.domain.file_names import MAX_PATH_BYTES
from ariacluster.domain.url_parser import split
from ariacluster_node.sources.folder_tree import Child, Folder
from ariacluster_node.sources.http_folders import decode, link_to
from ariacluster_node.sources.page_requests import Page
from ariacluster_node.sources.paths import folder_of
from ariacluster_node.system.concurrency import in_turns

CADDY_FILE_LIMIT = 10_000
"""The number of entries after which Caddy ends an index by default, without saying whether the folder has more."""


_JSON_ENTRY = re.compile(
    rb"""\s{0,99}+[\[,]\s{0,99}+(\{(?:[^{}"]{1,999}+|"(?:[^"\\]{1,16384}+|\\.){0,4096}+"){0,99}+\})""", re.DOTALL
)
"""Matches the next object in a JSON list. Objects are decoded one by one, because the whole list could take many times the
memory of its page."""


class _JsonEntry(msgspec.Struct, gc=False):
    """A file or folder in a JSON index. Caddy sends `url`, `is_dir` and `mod_time`; nginx sends `type` and `mtime`."""

    name: str
    size: int | None = None
    url: str = ""
    is_dir: bool = False
    is_symlink: bool = False
    mod_time: str = ""
    type: str = ""
    mtime: str = ""


def is_empty_list(body: bytes) -> bool:
    """Return whether a body is the JSON index of an empty folder: `[]` or `null`."""
    return b"".join(body[:100].split()) in (b"[]", b"null")


async def add_json_entries(folder: Folder, page: Page, origin: str) -> None:
    """Add the entries of a JSON index to `folder`, with links that begin with `origin`.

    Raises `ListingFailed` if the index is malformed, or if Caddy may have cut it off.
    """
    path = folder_of(split(page.url).path)
    end = count = 0
    is_caddy = False
    async for found in in_turns(_json_objects(page.body)):
        try:
            entry = msgspec.json.decode(found[1], type=_JsonEntry)
        except ValueError, msgspec.DecodeError, RecursionError:
            raise ListingFailed("listing.malformed") from None
        end, count, is_caddy = found.end(), count + 1, bool(entry.url)
        segment = entry.url.removeprefix("./").removesuffix("/") or quote(entry.name[: MAX_PATH_BYTES + 1], safe="")
        is_folder = entry.is_dir or entry.type == "directory"
        child = Child(decode(segment), link_to(origin, path + segment + ("/" if is_folder else "")), is_folder)
        if not entry.is_symlink:  # Caddy describes a symbolic link, not its target.
            child = child._replace(size=entry.size, version=entry.mod_time or entry.mtime)
        folder.add(child)
    if page.body[end : end + 200].strip() != b"]":
        raise ListingFailed("listing.malformed")
    if is_caddy and count == CADDY_FILE_LIMIT:
        raise ListingFailed("listing.cut_off", most=CADDY_FILE_LIMIT)


def _json_objects(body: bytes) -> Iterator[re.Match[bytes]]:
    position = 0
    while found := _JSON_ENTRY.match(body, position):
        yield found
        position = found.end()
