"""Turn the names in a listing into paths that stay in their folder."""

import re
from urllib.parse import unquote

from ariacluster.domain.errors import InvalidInput, ListingFailed
from ariacluster.domain.file_names import (
    DEFAULT_NAME,
    MAX_PATH_BYTES,
    STAGING,
    fit,
    is_absolute,
    is_printable,
    split_path,
)
from ariacluster.domain.url_parser import split

_RAW_BYTE = re.compile("[\udc80-\udcff]")

_PLAIN = re.compile(r"\w[\w .+-]{0,127}+(?:/\w[\w .+-]{0,127}+){0,15}+", re.ASCII)
"""Fast path: most paths match this, and are clean and valid."""


def check_length(path: str) -> None:
    """Raise `ListingFailed` if a path is too long. Call this first: encoding a huge one would block the node."""
    if len(path) > MAX_PATH_BYTES:
        raise ListingFailed("listing.long_path", path=shown(path))


def clean_path(path: str) -> str:
    """Change only the names that no task can have. Bytes that are not UTF-8 (`surrogateescape`) are read as Latin-1."""
    if _PLAIN.fullmatch(path):
        return path
    check_length(path)
    return "/".join(map(_clean_name, path.split("/")))


def _clean_name(name: str) -> str:
    if not is_printable(name):
        name = _RAW_BYTE.sub(lambda found: chr(ord(found[0]) - 0xDC00), name)
        name = "".join(sign if is_printable(sign) else "_" for sign in name)
    name = name.replace("\\", "_")
    return fit(f"_{name}" if name.startswith(STAGING) or is_absolute(name) else name)


def check_path(path: str) -> None:
    """Raise `ListingFailed` if a cleaned path leaves the folder or is too long."""
    if _PLAIN.fullmatch(path):
        return
    if {"", ".", ".."}.intersection(path.split("/")):
        raise ListingFailed("listing.outside", path=shown(path))
    try:
        split_path(path)
    except InvalidInput:
        raise ListingFailed("listing.long_path", path=shown(path)) from None


def shown(path: str) -> str:
    """Return a path for a message."""
    return "".join(sign if is_printable(sign) else "_" for sign in path[:200])


def last_name(url: str) -> str:
    """Return the decoded name of the folder that a link leads to."""
    return unquote(folder_of(split(url).path).rstrip("/"), errors="surrogateescape").rpartition("/")[2]


def folder_of(path: str) -> str:
    """Return the path of a folder's link with a slash at its end, and without the name of its index page."""
    return path.removesuffix(f"/{DEFAULT_NAME}").removesuffix("/") + "/"
