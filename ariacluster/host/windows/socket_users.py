"""The users of TCP sockets on Windows, whose table of connections names the process of each."""

import sys

import psutil

from ariacluster.host import process_tree
from ariacluster.host.endpoint import Endpoint

assert sys.platform == "win32"


def is_opened_by_user(remote: Endpoint, local: Endpoint, _also: str) -> bool:
    """Return whether the user, but none of `process_tree.own_pids`, has the socket at `remote`. Raises `psutil.Error`."""
    pid = _find_process(remote, local)
    if not pid:
        return False
    process = psutil.Process(pid)
    if not _is_own_user(process) or pid in process_tree.own_pids():
        return False
    # A descendant may have exited before it was listed, and another process may have got its id.
    return process.is_running() and _find_process(remote, local) == pid


def own_user_listens(port: int) -> bool:
    """Return whether this process's user has all listeners at this port, and at least one. Raises `psutil.Error`."""
    pids = {
        entry.pid
        for entry in psutil.net_connections("tcp")
        if entry.status == psutil.CONN_LISTEN and entry.laddr and entry.laddr.port == port
    }
    return bool(pids) and all(pid and _is_own_user(psutil.Process(pid)) for pid in pids)


def _find_process(own: Endpoint, other: Endpoint) -> int | None:
    """Return the id of the process whose socket at `own` is connected to `other`."""
    for entry in psutil.net_connections("tcp"):
        is_candidate = entry.status == psutil.CONN_ESTABLISHED and entry.laddr and entry.laddr.port == own.port
        if is_candidate and (Endpoint.parse(entry.laddr), Endpoint.parse(entry.raddr)) == (own, other):
            return entry.pid
    return None


def _is_own_user(process: psutil.Process) -> bool:
    return process.username() == psutil.Process().username()
