"""Turn the names in a server's index into paths that stay in their folder."""

import re
from urllib.parse import unquote

from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.file_names import (
    DEFAULT_NAME,
    MAX_PATH_BYTES,
    fit,
    is_absolute,
    is_printable,
    is_reserved,
    split_path,
)
from ariacluster.domain.url_parser import split

MAX_SHOWN_CHARS = 200

_RAW_BYTE = re.compile("[\udc80-\udcff]")

_PLAIN = re.compile(r"\w[\w .+-]{0,127}+(?:/\w[\w .+-]{0,127}+){0,15}+", re.ASCII)
"""Matches a path that is clean and valid as it is. Most paths are, and so skip the slower checks."""


def clean_path(path: str) -> str:
    """Return a server's path with only those names changed that no downloaded file may have.

    Bytes that are not UTF-8 (`surrogateescape`) are read as Latin-1. Empty names, as in the S3 key `a//b`, are left out.
    """
    if _PLAIN.fullmatch(path):
        return path
    if len(path) > MAX_PATH_BYTES:  # Cleaning a huge path would block the node, so return one that stays too long.
        return shown(path).ljust(MAX_PATH_BYTES + 1, "_")
    return "/".join(_clean_name(name) for name in path.split("/") if name not in ("", "."))


def _clean_name(name: str) -> str:
    if not is_printable(name):
        name = _RAW_BYTE.sub(lambda found: chr(ord(found[0]) - 0xDC00), name)
        name = "".join(sign if is_printable(sign) else "_" for sign in name)
    name = name.replace("\\", "_")
    return fit(f"_{name}" if is_reserved(name) or is_absolute(name) else name)


def problem_of(path: str) -> str:
    """Return an error message if a cleaned path leaves the folder or is too long; else empty."""
    if _PLAIN.fullmatch(path):
        return ""
    if {"", ".", ".."}.intersection(path.split("/")):
        return "listing.outside"
    try:
        split_path(path)
    except InvalidInput:
        return "listing.long_path"
    return ""


def shown(path: str) -> str:
    """Return a path for use in a message: shortened, and with unprintable characters replaced."""
    return "".join(sign if is_printable(sign) else "_" for sign in path[:MAX_SHOWN_CHARS])


def last_name(url: str) -> str:
    """Return the decoded name of the folder that a link leads to."""
    return unquote(folder_of(split(url).path).rstrip("/"), errors="surrogateescape").rpartition("/")[2]


def folder_of(path: str) -> str:
    """Return the path of a folder's link with a slash at its end, and without the name of its index page."""
    return path.removesuffix(f"/{DEFAULT_NAME}").removesuffix("/") + "/"
