"""Start child processes, which the keys of the terminal don't reach.

On Windows, the system kills a child and its descendants when this process ends. Elsewhere, the child must notice that itself.
"""

import asyncio
import contextlib
import os
import sys
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Iterable, Mapping

import psutil

if sys.platform == "win32":
    from ariacluster.host.windows.children import KILLED_CODES, limit_memory, spawn
    from ariacluster.host.windows.children import shell as _system_shell
else:
    from ariacluster.host.posix.children import KILLED_CODES, limit_memory, spawn
    from ariacluster.host.posix.children import shell as _system_shell

__all__ = ["KILLED_CODES", "limit_memory", "own_pids", "shell", "spawn"]

_shells: dict[int, asyncio.SubprocessTransport] = {}
"""The commands that `shell` is running, by their process ids."""


@contextlib.asynccontextmanager
async def shell(
    command: str, environment: Mapping[str, str], protocol: asyncio.SubprocessProtocol
) -> AsyncIterator[asyncio.SubprocessTransport]:
    """Run a command of the user in `sh` or PowerShell, and give all its output to `protocol`. Raises `OSError`.

    The command and its children are killed when the block or this process ends. The caller closes the transport.
    """
    async with _system_shell(command, environment, protocol) as transport:
        pid = transport.get_pid()
        _shells[pid] = transport
        try:
            yield transport
        finally:
            _shells.pop(pid, None)


def own_pids(children_of: Callable[[int], Iterable[int]] | None = None) -> set[int]:
    """Return the ids of this process and its descendants, without the commands of `shell` and theirs. Blocking.

    `children_of` lists the children of a process. Without it, all processes of the machine are read. Raises `psutil.Error`.
    """
    children_of = children_of or _read_process_tree().__getitem__
    # The id of a command that has ended may belong to another child by now.
    commands = {pid for pid, transport in _shells.copy().items() if transport.get_returncode() is None}
    found, waiting = set(), {os.getpid()}
    while waiting:
        pid = waiting.pop()
        found.add(pid)
        waiting |= set(children_of(pid)) - commands - found
    return found


def _read_process_tree() -> defaultdict[int, list[int]]:
    tree = defaultdict(list)
    for descendant in psutil.Process().children(recursive=True):
        with contextlib.suppress(psutil.NoSuchProcess):
            tree[descendant.ppid()].append(descendant.pid)
    return tree
