"""Run a command: its connection to a node, signals, and exit codes for errors."""

import asyncio
import os
import socket
import threading
import traceback
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

import typer

from ariacluster.cli.exit_codes import ExitCode, exit_now
from ariacluster.cli.output import Output, exit_code
from ariacluster.client.address import URL_VARIABLE, configured_token, configured_url, is_node, local_url
from ariacluster.client.client import NodeClient
from ariacluster.domain.errors import AriaClusterError, InvalidInput, summarize
from ariacluster.host import processes, signals


def run_command(work: Callable[[], Awaitable[int | None]], output: Output, *, debug: bool = False) -> int:
    """Run a command's coroutine in a new event loop, and return the exit code.

    An error is printed as one sentence. The traceback of an unexpected error is printed only with `debug`.
    """

    async def report_errors() -> int | None:
        try:
            return await _interruptible(work)
        except AriaClusterError as error:
            output.problem(error)
            if error.code == "not_reached" and _in_main_thread():
                exit_now(ExitCode.NOT_REACHED)  # `asyncio.run` would wait for a thread that hangs in a DNS lookup.
            return exit_code(error)

    try:
        return asyncio.run(report_errors()) or ExitCode.DONE
    except KeyboardInterrupt, asyncio.CancelledError:
        return ExitCode.INTERRUPTED
    except BrokenPipeError:
        # The reader has closed the pipe (`| head`). Flushing the rest at exit must not fail again.
        processes.discard_output()
        return ExitCode.DONE
    except Exception as error:
        if isinstance(error, typer.BadParameter | typer.Exit | typer.Abort):
            raise  # Typer handles its own exceptions.
        if debug:
            for line in "".join(traceback.format_exception(error)).splitlines():
                output.say(line, style="dim")
        output.problem(unexpected(error))
        return ExitCode.FAILED


async def _interruptible(work: Callable[[], Awaitable[int | None]]) -> int | None:
    """Cancel `work` on SIGINT and SIGTERM, so that live views can restore the terminal.

    The handler runs between two callbacks of the loop. asyncio's own SIGINT handling can interrupt one halfway, which then
    prints an error about a cancelled future.
    """
    if not _in_main_thread():
        return await work()
    signal_exit_code: int | None = None
    task = asyncio.current_task()
    assert task is not None

    def cancel(code: int) -> None:
        nonlocal signal_exit_code
        signal_exit_code = signal_exit_code or code
        task.cancel()

    signals.on_interrupt(lambda: cancel(ExitCode.INTERRUPTED))
    signals.on_terminate(lambda: cancel(ExitCode.TERMINATED))
    try:
        return await work()
    finally:
        if signal_exit_code:
            exit_now(signal_exit_code)


def _in_main_thread() -> bool:
    return threading.current_thread() is threading.main_thread()


def unexpected(error: Exception) -> AriaClusterError:
    """Describe an unexpected exception in one sentence."""
    what = summarize(error)
    return AriaClusterError(f"Unexpected error ({what}). Please report it with the output of `--debug`{_report_to()}.")


def _report_to() -> str:
    """Return the end of the sentence that says where to report a bug: ` at URL` if the package names a tracker."""
    from importlib.metadata import metadata

    for entry in metadata("ariacluster").get_all("Project-URL", []):
        label, _, url = entry.partition(", ")
        if label.lower() in ("issues", "bug tracker"):
            return f" at {url}"
    return " to the maintainers of Aria Cluster"


@asynccontextmanager
async def connect(url_option: str | None, output: Output, *, sends_password: bool = False) -> AsyncIterator[NodeClient]:
    """Connect to the node given by `--url`, the environment or discovery.

    Anybody can answer mDNS, so a node that is found that way gets neither a token nor a password.
    """
    token = configured_token(os.environ)
    url = await _find_url(url_option, output, sends_secret=sends_password or bool(token))
    name = f"cli@{socket.gethostname()}"
    async with NodeClient(url, client=name, token=token, as_owner=True) as client:
        yield client


async def _find_url(url_option: str | None, output: Output, *, sends_secret: bool) -> str:
    """Return the URL of the node to use: the configured one, else the one on this machine, else one found by mDNS.

    With `sends_secret`, finding a node by mDNS raises `InvalidInput`, because anybody could pose as that node.
    """
    try:
        if url := configured_url(url_option, os.environ):
            return url
        local = local_url()
        if await is_node(local):
            return local
        from ariacluster.cli.discovery import choose, listen

        nodes = choose(await listen())
    except InvalidInput as error:
        raise typer.BadParameter(error.detail, param_hint=error.field) from None
    for node in nodes:
        if await is_node(node.url):
            if sends_secret:
                raise InvalidInput(
                    f"No node runs on this machine. Anybody could pose as {node.name}, so it gets no token or password "
                    f"unless you name it. If this is your node's address, set {URL_VARIABLE}={node.url}"
                )
            output.note(f"No node on this machine. Using {node.name} at {node.url}.", style="dim")
            return node.url
    return local  # No node was found. The request to this URL will fail with advice for the user.
