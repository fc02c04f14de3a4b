"""Start child processes, which the keys of the terminal don't reach.

On Windows, the system kills a child and its descendants when this process ends. Elsewhere, the child must notice that itself.
"""

import asyncio
import contextlib
import sys
from collections.abc import AsyncIterator, Mapping

from ariacluster.host import process_tree

if sys.platform == "win32":
    from ariacluster.host.windows.children import KILLED_CODES, limit_memory, spawn
    from ariacluster.host.windows.children import shell as _system_shell
else:
    from ariacluster.host.posix.children import KILLED_CODES, limit_memory, spawn
    from ariacluster.host.posix.children import shell as _system_shell

__all__ = ["KILLED_CODES", "limit_memory", "shell", "spawn"]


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
