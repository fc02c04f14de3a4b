"""The program `ariacluster-node`: flags and exit codes."""

import asyncio
import os
import sys
from typing import Any

import structlog
import typer

from ariacluster import node_settings
from ariacluster.cli.node_options import ConfigOption, given_settings, with_node_options
from ariacluster.cli.typer_setup import PROGRAM_NAME_VARIABLE, CommandWithSections, program
from ariacluster.domain.errors import ConfigError, FatalError, StartFailed
from ariacluster.host.sockets import ignore_late_resets
from ariacluster.host.terminal import prepare_streams
from ariacluster.line_breaks import wrapped_for
from ariacluster.node_settings import Settings
from ariacluster_node.events import terminal_messages
from ariacluster_node.node import Node
from ariacluster_node.system import lifecycle, logs
from ariacluster_node.system.systemd import SystemdNotifier

log = structlog.get_logger()


class ExitCode:
    """The node's exit codes for errors, which tell a supervisor such as systemd whether to restart it.

    A normal stop gives 0.
    """

    FAILED = 1
    """Starting again may help, for example after a port was in use, or a disk was full or missing."""
    INVALID_CONFIG = 2
    """The settings or flags are wrong, so starting again does not help."""


app = program()


@app.command(cls=CommandWithSections)
@with_node_options()
def up(_context: typer.Context, config: ConfigOption = None, **options: Any) -> None:
    """Start a node. It joins the cluster on this LAN, or creates one."""
    settings = node_settings.load(given_settings(options), file=config)
    if terminal_messages.is_used(settings):
        logs.configure("warning", "terminal")
        terminal_messages.write("Looking for other nodes …\n")
    else:
        logs.configure(settings.log_level, "json" if settings.log_format == "json" else "text")
    systemd = SystemdNotifier()

    def on_stop() -> None:
        log.info("stopping")
        systemd.stopping()

    try:
        asyncio.run(lifecycle.run_until_signal(run_node(settings, systemd), on_stop=on_stop))
        log.info("stopped")
    except StartFailed as error:
        if settings.log_format != "json":
            raise
        log.error("node cannot start", reason=error.detail)
        sys.exit(_exit_code(error))


async def run_node(settings: Settings, systemd: SystemdNotifier) -> None:
    """Run a node until cancelled. Raise `StartFailed` or `FatalError` once everything has been stopped."""
    ignore_late_resets(asyncio.get_running_loop())
    node = Node(settings, systemd)
    try:
        await node.start()
        await node.run()
    finally:
        await node.stop()


def _exit_code(error: StartFailed) -> int:
    return ExitCode.INVALID_CONFIG if isinstance(error, ConfigError) else ExitCode.FAILED


def main() -> None:
    """Run the program `ariacluster-node`. `ariacluster up` runs it, too, and passes its own name in `ARIACLUSTER_PROG`."""
    prepare_streams()
    try:
        # On Windows, Typer would expand `*` and `$NAME` in arguments that it reads itself.
        app(args=sys.argv[1:], prog_name=os.environ.get(PROGRAM_NAME_VARIABLE, "ariacluster-node"))
    except StartFailed as error:
        sys.stderr.write(wrapped_for(sys.stderr, f"error: {error.detail}\n"))
        sys.exit(_exit_code(error))
    except FatalError as error:
        log.error("node failed", reason=error.detail)
        sys.exit(ExitCode.FAILED)


if __name__ == "__main__":
    main()
