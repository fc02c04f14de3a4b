"""Turn the names in a listing into paths that stay in their folder."""

import re
from urllib.parse import unquote

from ariacluster.domain.errors import InvalidInput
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

MAX_SHOWN_CHARS = 200

_RAW_BYTE = re.compile("[\udc80-\udcff]")

_PLAIN = re.compile(r"\w[\w .+-]{0,127}+(?:/\w[\w .+-]{0,127}+){0,15}+", re.ASCII)
"""Fast path: most paths match this, and are clean and valid."""


def clean_path(path: str) -> str:
    """Change only the names that no task can have. Bytes that are not UTF-8 (`surrogateescape`) are read as Latin-1.

    Empty names, as in the S3 key `a//b`, are left out.
    """
    if _PLAIN.fullmatch(path):
        return path
    if len(path) > MAX_PATH_BYTES:  # It stays too long. Encoding all of a huge one would block the node.
        return shown(path).ljust(MAX_PATH_BYTES + 1, "_")
    return "/".join(_clean_name(name) for name in path.split("/") if name not in ("", "."))


def _clean_name(name: str) -> str:
    if not is_printable(name):
        name = _RAW_BYTE.sub(lambda found: chr(ord(found[0]) - 0xDC00), name)
        name = "".join(sign if is_printable(sign) else "_" for sign in name)
    name = name.replace("\\", "_")
    return fit(f"_{name}" if name.startswith(STAGING) or is_absolute(name) else name)


def problem_of(path: str) -> str:
    """Return a message if a cleaned path leaves the folder or is too long."""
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
    """Return a path for a message."""
    return "".join(sign if is_printable(sign) else "_" for sign in path[:MAX_SHOWN_CHARS])


def last_name(url: str) -> str:
    """Return the decoded name of the folder that a link leads to."""
    return unquote(folder_of(split(url).path).rstrip("/"), errors="surrogateescape").rpartition("/")[2]


def folder_of(path: str) -> str:
    """Return the path of a folder's link with a slash at its end, and without the name of its index page."""
    return path.removesuffix(f"/{DEFAULT_NAME}").removesuffix("/") + "/"
