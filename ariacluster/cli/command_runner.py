"""Run a command: its connection to a node, signals, and exit codes for errors."""

import asyncio
import os
import socket
import threading
import traceback
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from importlib.metadata import metadata
from typing import NamedTuple

import typer

from ariacluster.cli import discovery
from ariacluster.cli.code_login import CodeLogin
from ariacluster.cli.exit_codes import ExitCode, exit_now
from ariacluster.cli.node_confirmation import ask_after_refusal
from ariacluster.cli.output import Output, exit_code
from ariacluster.client import saved_logins
from ariacluster.client.address import URL_VARIABLE, configured_token, configured_url, is_node, local_url
from ariacluster.client.client import NodeClient
from ariacluster.client.saved_logins import SavedLogin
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
    for entry in metadata("ariacluster").get_all("Project-URL", []):
        label, _, url = entry.partition(", ")
        if label.lower() in ("issues", "bug tracker"):
            return f" at {url}"
    return " to the maintainers of Aria Cluster"


class _Target(NamedTuple):
    """The node that a command uses."""

    url: str
    login: SavedLogin | None
    """The saved login whose session this node may get."""
    is_discovered: bool = False


@asynccontextmanager
async def connect(
    url_option: str | None, output: Output, *, sends_password: bool = False, asks: bool = True
) -> AsyncIterator[NodeClient]:
    """Connect to the node given by `--url`, the environment or discovery.

    If the node refuses the client, and the user has set no token, the client logs in with a code. With `asks`, it asks the user
    to confirm the nodes if a request needs that.
    """
    token = configured_token(os.environ)
    target = await _find_node(url_option, output, sends_token=bool(token), sends_password=sends_password)
    code_login = CodeLogin(target.url, output, is_discovered=target.is_discovered)
    client: NodeClient = NodeClient(
        target.url,
        client=f"cli@{socket.gethostname()}",
        token=token,
        as_owner=True,
        confirm_nodes=(lambda: ask_after_refusal(output, client)) if asks else None,
        log_in=lambda: code_login.log_in(client),
    )
    async with client:
        if target.login and not token:
            await code_login.resume(client, target.login)
        if target.is_discovered and not client.token:
            await client.status()  # Its refusal starts the login, before a stranger's node can see a link or a cookie.
        yield client


async def _find_node(url_option: str | None, output: Output, *, sends_token: bool, sends_password: bool) -> _Target:
    """Return the node to use: the configured one, else the one on this machine, else one found by mDNS.

    Anybody can answer mDNS. A node that is found that way never gets the user's token, and a password only if it has proved a
    code. Otherwise, this raises `InvalidInput`.
    """
    try:
        if url := configured_url(url_option, os.environ):
            return _Target(url, saved_logins.find(url))
        local = local_url()
        if await is_node(local):
            return _Target(local, saved_logins.find(local))
        found = await discovery.listen()
        # A login also tells which of several clusters is the user's.
        nodes = discovery.choose([node for node in found if discovery.saved_login_for(node)] or found)
    except InvalidInput as error:
        raise typer.BadParameter(error.detail, param_hint=error.field) from None
    for node in nodes:
        if await is_node(node.url):
            login = discovery.saved_login_for(node)
            if sends_token or (sends_password and not login):
                raise InvalidInput(
                    f"No node runs on this machine. Anybody could pose as {node.name}, so it gets no token or password "
                    f"unless you name it. If this is your node's address, set {URL_VARIABLE}={node.url}"
                )
            output.note(f"No node on this machine. Using {node.name} at {node.url}.", style="dim")
            return _Target(node.url, login, is_discovered=True)
    return _Target(local, None)  # No node was found. The request to this URL will fail with advice for the user.
