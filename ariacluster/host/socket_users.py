"""Tell which user of this machine has a TCP socket. All functions block briefly, and answer False if they can't tell."""

import sys
from typing import Any

import psutil

from ariacluster.host.endpoint import Endpoint

if sys.platform == "win32":
    from ariacluster.host.windows import socket_users as system
elif sys.platform == "darwin":
    from ariacluster.host.macos import socket_users as system
else:
    from ariacluster.host.linux import socket_users as system


def is_opened_by_user(remote: tuple[Any, ...], local: tuple[Any, ...], also: str = "") -> bool:
    """Return whether another program of this process's user, on this machine, has the other end of a TCP connection.

    `remote` and `local` are the `peername` and `sockname` of an accepted connection. It must be established. This process and
    its descendants don't count, because they connect on behalf of others. Commands of `children.shell` do count.

    `also` is the name or id of a further user who counts. Windows ignores it, and on macOS it works only for root.
    """
    try:
        return system.is_opened_by_user(Endpoint.parse(remote), Endpoint.parse(local), also)
    except OSError, ValueError, psutil.Error:
        return False


def own_user_listens(port: int) -> bool:
    """Return whether this process's user, and nobody else, listens at this TCP port on any address of this machine."""
    try:
        return 0 < port <= 65_535 and system.own_user_listens(port)
    except OSError, ValueError, psutil.Error:
        return False
