"""Start a node for the length of one command, and stop it also if the command is interrupted."""

import asyncio
import contextlib
import os
import sys
import tempfile
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine, Sequence
from typing import Any, NoReturn

from ariacluster.cli.exit_codes import ExitCode
from ariacluster.client import local_nodes
from ariacluster.client.local_nodes import RunningNode
from ariacluster.host import children, processes, signals
from ariacluster.installed_programs import find_program
from ariacluster.line_breaks import wrapped_for
from ariacluster.node_settings import TEMPORARY_NODE

POLL_INTERVAL_S = 0.05


class Failed(Exception):
    """An error that ends the program with this exit code. Its text tells the user why."""

    def __init__(self, text: str, exit_code: int = ExitCode.FAILED) -> None:
        super().__init__(text)
        self.exit_code = exit_code


class NodeEnded(Failed):
    """The error when the temporary node exits before the work is done. Its text is the node's output."""


def run_until_signal(work: Coroutine[Any, Any, int], *, when_stopped: str) -> int:
    """Run a program's work in a new event loop, and return its exit code. If it raises `Failed`, print that.

    Ctrl-C, SIGTERM or a closed terminal cancel the work, and then `when_stopped` is printed.
    """
    try:
        return asyncio.run(_cancel_on_signal(work, when_stopped))
    except Failed as error:
        with contextlib.suppress(OSError):  # The terminal may be closed.
            sys.stderr.write(wrapped_for(sys.stderr, f"{error}\n"))
        return error.exit_code
    except KeyboardInterrupt:
        return ExitCode.INTERRUPTED


async def _cancel_on_signal(work: Coroutine[Any, Any, int], when_stopped: str) -> int:
    """Run the work, and cancel it on a signal. Further signals are ignored, so that its nodes are always stopped."""
    task = asyncio.create_task(work)
    exit_codes: list[int] = []

    def stop(exit_code: int) -> None:
        if not exit_codes:
            task.cancel()
        exit_codes.append(exit_code)

    signals.on_interrupt(lambda: stop(ExitCode.INTERRUPTED))
    signals.on_terminate(lambda: stop(ExitCode.TERMINATED))
    signals.on_hangup(lambda: stop(ExitCode.TERMINATED))
    try:
        return await task
    except asyncio.CancelledError:
        if not exit_codes:  # The work has called `sys.exit`, as rich does when its pipe is closed.
            raise
        raise Failed(when_stopped, exit_codes[0]) from None


def own_command(*arguments: str) -> list[str]:
    """Return the command line that runs this program with `arguments`."""
    return [find_program("ariacluster") or "ariacluster", *arguments]


def run_instead(*arguments: str) -> NoReturn:
    """Replace this process with a run of this program with `arguments`. No event loop may be running."""
    sys.stdout.flush()
    processes.replace_process("ariacluster", arguments, find_program("ariacluster"))


async def with_temporary_node[T](options: Sequence[str], work: Callable[[RunningNode], Awaitable[T]]) -> T:
    """Start a node with these options of `up`, run `work` once its API answers, and stop it. Raises `NodeEnded`."""
    with tempfile.TemporaryFile() as log:
        # The node doesn't get the terminal's Ctrl-C. It is stopped only after the work has ended.
        process = await children.spawn(
            *own_command("up", *options),
            stdin=asyncio.subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            env=os.environ | {TEMPORARY_NODE: "1"},
        )
        async with stopped_afterwards(process):
            working = asyncio.create_task(_when_running(process.pid, work))
            node_exit = asyncio.create_task(process.wait())
            try:
                await asyncio.wait([working, node_exit], return_when=asyncio.FIRST_COMPLETED)
            finally:
                working.cancel()
                await asyncio.wait([working])
            if not working.cancelled():
                return working.result()
        log.seek(0)
        raise NodeEnded(log.read().decode(errors="replace").rstrip(), max(ExitCode.FAILED, await node_exit))


async def _when_running[T](pid: int, work: Callable[[RunningNode], Awaitable[T]]) -> T:
    """Wait until the node with this process id has registered on this machine, then run `work` with it."""
    while True:
        for node in local_nodes.running():
            if node.pid in processes.with_descendants(pid):
                return await work(node)
        await asyncio.sleep(POLL_INTERVAL_S)


@contextlib.asynccontextmanager
async def stopped_afterwards(process: asyncio.subprocess.Process) -> AsyncIterator[asyncio.subprocess.Process]:
    """Ask the process to stop at the end of the block, and wait until it has ended."""
    try:
        yield process
    finally:
        if process.returncode is None and not signals.terminate(process.pid):
            with contextlib.suppress(ProcessLookupError):
                process.kill()
        await process.wait()
