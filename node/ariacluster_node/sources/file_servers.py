"""Links and logins that FTP and SFTP folders have in common."""

from urllib.parse import quote_from_bytes, unquote_to_bytes

from ariacluster.domain.url_parser import split
from ariacluster_node.sources.folder_tree import Child, Folder
from ariacluster_node.sources.walk import Walk


def folder_link(walk: Walk) -> str:
    """Return the link to which names can be appended."""
    return walk.link.partition("#")[0].partition("?")[0].removesuffix("/") + "/"


def login_of(walk: Walk) -> tuple[bytes, bytes]:
    """Return the user and password that aria2 will use for the files."""
    options = walk.spec.options
    user, _, password = (split(walk.link).login or "").partition(":")
    return (
        unquote_to_bytes(user) or options.get("ftp-user", "anonymous").encode(),
        unquote_to_bytes(password) or options.get("ftp-passwd", "ARIA2USER@").encode(),
    )


def child_of(folder: Folder, name: bytes, is_folder: bool, size: int | None = None, version: str = "") -> Child:
    """Return an entry whose link has the server's own bytes, whatever their encoding."""
    link = folder.url + quote_from_bytes(name, safe="") + "/" * is_folder
    return Child(name.decode(errors="surrogateescape"), link, is_folder, size, version)
