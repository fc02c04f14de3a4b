"""Build the links and the login that the listings of FTP and SFTP folders both need."""

from typing import NamedTuple
from urllib.parse import quote_from_bytes, unquote_to_bytes

from ariacluster.domain.url_parser import split
from ariacluster_node.sources.folder_tree import Child, Folder
from ariacluster_node.sources.walk import Walk


class Login(NamedTuple):
    """The login for an FTP or SFTP server."""

    user: bytes
    password: bytes


def folder_link(walk: Walk) -> str:
    """Return the folder's link without query or fragment and with a trailing slash, so that names can be appended."""
    return walk.link.partition("#")[0].partition("?")[0].removesuffix("/") + "/"


def login_of(walk: Walk) -> Login:
    """Return the user and password that aria2 will use for the files."""
    options = walk.spec.options
    user, _, password = (split(walk.link).login or "").partition(":")
    return Login(
        unquote_to_bytes(user) or options.get("ftp-user", "anonymous").encode(),
        unquote_to_bytes(password) or options.get("ftp-passwd", "ARIA2USER@").encode(),
    )


def child_of(folder: Folder, name: bytes, is_folder: bool, size: int | None = None, version: str = "") -> Child:
    """Return the entry `name` of a folder. Its link has the server's own bytes of the name, whatever their encoding."""
    link = folder.url + quote_from_bytes(name, safe="") + ("/" if is_folder else "")
    return Child(name.decode(errors="surrogateescape"), link, is_folder, size, version)
