"""Start child processes, which the keys of the terminal don't reach.

On Windows, the system kills a child and its descendants when this process ends. Elsewhere, the child must notice that itself.
"""

import asyncio
import contextlib
import os
import sys
from collections.abc import AsyncIterator, Mapping

import psutil

from ariacluster.host import process_tree

if sys.platform == "win32":
    from ariacluster.host.windows.children import KILLED_CODES, limit_memory, spawn
    from ariacluster.host.windows.children import shell as _system_shell
else:
    from ariacluster.host.posix.children import KILLED_CODES, limit_memory, spawn
    from ariacluster.host.posix.children import shell as _system_shell

__all__ = ["KILLED_CODES", "limit_memory", "limit_own_growth", "shell", "spawn"]


@contextlib.asynccontextmanager
async def shell(
    command: str, environment: Mapping[str, str], protocol: asyncio.SubprocessProtocol
) -> AsyncIterator[asyncio.SubprocessTransport]:
    """Run a command of the user in `sh` or PowerShell, and give all its output to `protocol`. Raises `OSError`.

    The command and its children are killed when the block or this process ends. The caller closes the transport.
    """
    async with _system_shell(command, environment, protocol) as transport:
        with process_tree.user_command(transport):
            yield transport


def limit_own_growth(spare_bytes: int) -> None:
    """Let the allocations of this process fail once it has taken that many further bytes. macOS can't do that."""
    memory = psutil.Process().memory_info()
    # These are the figures to which the systems apply their limits.
    if sys.platform == "linux":
        used_bytes = memory.data
    else:
        used_bytes = memory.vms
    limit_memory(os.getpid(), used_bytes + spare_bytes)
