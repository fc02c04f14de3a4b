"""The program `ariacluster-node`: flags and exit codes."""

import asyncio
import os
import sys
from pathlib import Path
from typing import Annotated

import structlog
import typer

import ariacluster_node.system.aiohttp_preload  # noqa: F401
from ariacluster.cli.command_groups import PROGRAM_NAME_VARIABLE, program
from ariacluster.domain.errors import ConfigError, FatalError, StartFailed
from ariacluster_node import terminal_messages
from ariacluster_node.node import Node
from ariacluster_node.system import config, lifecycle, logs
from ariacluster_node.system.config import Settings
from ariacluster_node.system.systemd import SystemdNotifier

log = structlog.get_logger()


class ExitCode:
    """Exit codes for a supervisor such as systemd. 0 after SIGTERM or SIGINT."""

    FAILED = 1  # a port in use, a full or missing disk: starting again may help
    INVALID_CONFIG = 2  # wrong settings or flags: starting again does not help


app = program()


@app.command(epilog="Example: ariacluster up --dir /srv/downloads --slots 8 --tag place=attic")
def up(
    context: typer.Context,
    name: Annotated[str | None, typer.Option(help=config.help_text("name"))] = None,
    cluster: Annotated[str | None, typer.Option(help=config.help_text("cluster"))] = None,
    bind: Annotated[str | None, typer.Option(help=config.help_text("bind"), metavar="ADDRESS")] = None,
    port: Annotated[int | None, typer.Option(help=config.help_text("port"))] = None,
    peer_port: Annotated[int | None, typer.Option(help=config.help_text("peer_port"))] = None,
    ui: Annotated[bool | None, typer.Option(help=config.help_text("ui"))] = None,
    ui_port: Annotated[int | None, typer.Option(help=config.help_text("ui_port"))] = None,
    rpc_port: Annotated[int | None, typer.Option(help=config.help_text("rpc_port"))] = None,
    rpc_secret: Annotated[str | None, typer.Option(help=config.help_text("rpc_secret"))] = None,
    tls_cert: Annotated[str | None, typer.Option(help=config.help_text("tls_cert"), metavar="FILE")] = None,
    tls_key: Annotated[str | None, typer.Option(help=config.help_text("tls_key"), metavar="FILE")] = None,
    tls_port: Annotated[int | None, typer.Option(help=config.help_text("tls_port"))] = None,
    data: Annotated[str | None, typer.Option(help=config.help_text("data"), metavar="FOLDER")] = None,
    dir: Annotated[str | None, typer.Option(help=config.help_text("dir"), metavar="FOLDER")] = None,
    join: Annotated[list[str] | None, typer.Option(help=config.help_text("join"), metavar="HOST[:PORT]")] = None,
    password_file: Annotated[str | None, typer.Option(help=config.help_text("password_file"), metavar="FILE")] = None,
    join_secret_file: Annotated[
        str | None, typer.Option(help=config.help_text("join_secret_file"), metavar="FILE")
    ] = None,
    allow_host: Annotated[list[str] | None, typer.Option(help=config.help_text("allow_host"), metavar="NAME")] = None,
    allow_network: Annotated[
        list[str] | None, typer.Option(help=config.help_text("allow_network"), metavar="NETWORK")
    ] = None,
    allow_local: Annotated[bool | None, typer.Option(help=config.help_text("allow_local"))] = None,
    mdns: Annotated[bool | None, typer.Option(help=config.help_text("mdns"))] = None,
    tags: Annotated[list[str] | None, typer.Option("--tag", help=config.help_text("tags"), metavar="KEY=VALUE")] = None,
    slots: Annotated[int | None, typer.Option(help=config.help_text("slots"))] = None,
    witness: Annotated[bool | None, typer.Option("--witness", help=config.help_text("witness"))] = None,
    machine: Annotated[str | None, typer.Option(help=config.help_text("machine"), metavar="KIND")] = None,
    forget_after: Annotated[
        float | None, typer.Option(help=config.help_text("forget_after"), metavar="SECONDS")
    ] = None,
    node_timeout: Annotated[
        float | None, typer.Option(help=config.help_text("node_timeout"), metavar="SECONDS")
    ] = None,
    dht: Annotated[bool | None, typer.Option(help=config.help_text("dht"))] = None,
    aria2c: Annotated[str | None, typer.Option(help=config.help_text("aria2c"), metavar="FILE")] = None,
    proxy: Annotated[str | None, typer.Option(help=config.help_text("proxy"), metavar="URL")] = None,
    ca_certificate: Annotated[str | None, typer.Option(help=config.help_text("ca_certificate"), metavar="FILE")] = None,
    check_certificate: Annotated[bool | None, typer.Option(help=config.help_text("check_certificate"))] = None,
    on_arrival: Annotated[str | None, typer.Option(help=config.help_text("on_arrival"), metavar="COMMAND")] = None,
    on_arrival_timeout: Annotated[
        int | None, typer.Option(help=config.help_text("on_arrival_timeout"), metavar="SECONDS")
    ] = None,
    log_level: Annotated[str | None, typer.Option(help=config.help_text("log_level"))] = None,
    log_format: Annotated[str | None, typer.Option(help=config.help_text("log_format"))] = None,
    config_file: Annotated[Path | None, typer.Option("--config", help="A TOML file with these settings.")] = None,
) -> None:
    """Start a node. It joins the cluster on this LAN, or creates one."""
    flags = context.params | {"tags": config.parse_tags(tags or [])}
    del flags["config_file"]
    settings = config.load(flags, file=config_file)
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
    node = Node(settings, systemd)
    try:
        await node.start()
        await node.run()
    finally:
        await node.stop()


def _exit_code(error: StartFailed) -> int:
    return ExitCode.INVALID_CONFIG if isinstance(error, ConfigError) else ExitCode.FAILED


def main() -> None:
    """Run `ariacluster-node`. `ariacluster up` runs it, too, under its own name (`ARIACLUSTER_PROG`)."""
    try:
        app(prog_name=os.environ.get(PROGRAM_NAME_VARIABLE, "ariacluster-node"))
    except StartFailed as error:
        sys.stderr.write(f"error: {error.detail}\n")
        sys.exit(_exit_code(error))
    except FatalError as error:
        log.error("node failed", reason=error.detail)
        sys.exit(ExitCode.FAILED)


if __name__ == "__main__":
    main()
