"""The sessions of a command line that has logged in with a code, in one private file for each node's address."""

import contextlib
import hashlib
import os
from pathlib import Path

import msgspec
import platformdirs

from ariacluster.host import files


class SavedLogin(msgspec.Struct, frozen=True, kw_only=True):
    """The login of this user's command line at one address."""

    url: str
    code: str = ""
    """The code that was shown and hasn't been redeemed yet. The next command tries it."""
    session: str = ""
    """The session that the node at `url` has returned together with its proof of the code."""
    cluster_id: str = ""
    members: list[str] = []
    """The URLs of the nodes that the cluster has listed. Besides `url`, only these get the session."""


def folder() -> Path:
    """Return the folder with the files. It is apart from a node's data folder, which users copy and delete."""
    return platformdirs.user_data_path("ariacluster-logins", appauthor=False)


def load(url: str) -> SavedLogin:
    """Return the login that was begun or made at exactly this address; an empty one if there is none."""
    return _read(_file_of(url)) or SavedLogin(url=url)


def find(url: str) -> SavedLogin | None:
    """Return the login whose session may be sent to this address, if any."""
    if (own := load(url)).session:
        return own
    return next((login for login in sessions() if url in login.members), None)


def session_for(url: str) -> str:
    """Return the session that may be sent to this address, or an empty string."""
    return login.session if (login := find(url)) else ""


def sessions() -> list[SavedLogin]:
    """Return all logins that have a session."""
    try:
        paths = sorted(folder().glob("*.json"))
    except OSError:
        return []
    return [login for path in paths if (login := _read(path)) and login.session]


def save(login: SavedLogin) -> None:
    """Replace the file for the login's address. Raises `OSError`."""
    files.private_folder(folder())
    file = _file_of(login.url)
    # Several commands may run at once, so each writes its own temporary file.
    temporary = file.with_suffix(f".{os.urandom(4).hex()}.tmp")
    try:
        with open(files.open_file(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as private:
            private.write(msgspec.json.encode(login))
        files.replace(temporary, file)
    finally:
        temporary.unlink(missing_ok=True)


def forget(url: str) -> None:
    """Delete the file for this address, if possible."""
    with contextlib.suppress(OSError):
        _file_of(url).unlink()


def _file_of(url: str) -> Path:
    return folder() / f"{hashlib.sha256(url.encode(errors='replace')).hexdigest()[:32]}.json"


def _read(file: Path) -> SavedLogin | None:
    try:
        return msgspec.json.decode(file.read_bytes(), type=SavedLogin)
    except OSError, msgspec.MsgspecError, UnicodeDecodeError:
        return None
