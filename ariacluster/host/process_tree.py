"""Tell the processes that belong to this program from the commands that it runs for its user."""

import asyncio
import contextlib
import os
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator

import psutil

_user_commands: list[asyncio.SubprocessTransport] = []


@contextlib.contextmanager
def user_command(child: asyncio.SubprocessTransport) -> Iterator[None]:
    """Leave a child and its descendants out of `own_pids` for the length of the block."""
    _user_commands.append(child)
    try:
        yield
    finally:
        _user_commands.remove(child)


def own_pids(children_of: Callable[[int], Iterable[int]] | None = None) -> set[int]:
    """Return the ids of this process and its descendants, without each `user_command` and its descendants. Blocking.

    `children_of` lists the children of a process. Without it, all processes of the machine are read. Raises `psutil.Error`.
    """
    children_of = children_of or _read_process_tree().__getitem__
    # The id of a command that has ended may belong to another child by now.
    commands = {child.get_pid() for child in _user_commands.copy() if child.get_returncode() is None}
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
