"""The users of TCP sockets on macOS, where only root sees the sockets of other users' processes."""

import contextlib
import os
import subprocess
import sys
from collections.abc import Collection, Iterator
from typing import Any

import psutil

from ariacluster.host import process_tree
from ariacluster.host.endpoint import Endpoint
from ariacluster.host.macos.networks import NETSTAT, NETSTAT_TIMEOUT_S
from ariacluster.host.posix import users

assert sys.platform != "win32"


def is_opened_by_user(remote: Endpoint, local: Endpoint, also: str) -> bool:
    """Return whether the user, but none of `process_tree.own_pids`, has the socket at `remote`. Raises `psutil.Error`."""
    # A descendant may start or exit during the search, so they are listed before and after it.
    own_pids = process_tree.own_pids()
    holders = {
        pid
        for pid, entry in _list_sockets(users.user_ids(also), psutil.CONN_ESTABLISHED, remote.port)
        if (Endpoint.parse(entry.laddr), Endpoint.parse(entry.raddr)) == (remote, local)
    }
    return (
        bool(holders)
        and holders.isdisjoint(own_pids | process_tree.own_pids())
        and all(map(psutil.pid_exists, holders))
    )


def own_user_listens(port: int) -> bool:
    """Return whether this process's user has all listeners at this port, and at least one. Raises `OSError`."""
    own = {(entry.family, entry.laddr) for _, entry in _list_sockets({os.geteuid()}, psutil.CONN_LISTEN, port)}
    if not own:
        return False
    command = [NETSTAT, "-an", "-p", "tcp"]
    try:
        done = subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, timeout=NETSTAT_TIMEOUT_S, check=True
        )
    except subprocess.SubprocessError:
        return False
    return count_listeners(done.stdout.decode(errors="replace"), port) == len(own)


def count_listeners(table: str, port: int) -> int:
    """Return how many sockets listen at this port in the output of `netstat -an`, which has those of all users."""
    rows = (line.split() for line in table.splitlines())
    return sum(row[5:6] == ["LISTEN"] and row[3].endswith(f".{port}") for row in rows)


def _list_sockets(uids: Collection[int], status: str, port: int) -> Iterator[tuple[int, Any]]:
    """Yield the sockets in this state at this port that processes of these users have, each after its process's id."""
    for pid in psutil.pids():
        with contextlib.suppress(psutil.Error, OSError):
            process = psutil.Process(pid)
            if process.uids().effective in uids:
                for entry in process.net_connections("tcp"):
                    if entry.status == status and entry.laddr and entry.laddr.port == port:
                        yield pid, entry
