"""`up` and `doctor`: each replaces this process with a program of the node package, which the CLI must not import."""

import importlib.util
import os
from typing import Any, NoReturn

import typer
from typer.core import TyperCommand

from ariacluster.cli.exit_codes import ExitCode
from ariacluster.cli.node_options import ConfigOption, with_node_options
from ariacluster.cli.typer_setup import PROGRAM_NAME_VARIABLE, CommandWithSections, example_text, invocation_of
from ariacluster.domain.errors import StartFailed
from ariacluster.host.processes import replace_process
from ariacluster.installed_programs import NODE_PACKAGE, NODE_PROGRAM, find_program


class PassThroughCommand(TyperCommand):
    """A command that doesn't parse its arguments, not even `--help` and `--`."""

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        ctx.args = list(args)
        return list(args)


class CheckedCommand(CommandWithSections):
    """A command that passes its arguments on to another program, but handles `--help` and usage errors itself.

    That is much faster than starting the node's program for them.
    """

    def parse_args(self, ctx: Any, args: list[str]) -> list[str]:
        super().parse_args(ctx, list(args))
        ctx.args = list(args)
        return list(args)


def add_to(app: typer.Typer) -> None:
    """Register the commands `up` and `doctor`."""
    examples = ["ariacluster up", "ariacluster up --dir ~/Media --tag place=attic"]
    app.command(cls=CheckedCommand, epilog=example_text(examples))(up)
    options = "[OPTIONS of the node]"
    epilog = example_text(["sudo ariacluster doctor --config /etc/ariacluster/node.toml"])
    app.command(cls=PassThroughCommand, add_help_option=False, options_metavar=options, epilog=epilog)(doctor)


@with_node_options()
def up(ctx: typer.Context, config: ConfigOption = None, **_options: Any) -> None:
    """Start a node on this machine.

    New nodes on one LAN form a cluster by themselves. A later one works alone, and shows a code for `ariacluster allow`. It
    runs until Ctrl-C. To start it at boot, use `ariacluster service install` instead.

    Most nodes need no options. Instead of an option such as --ui-port 9000, you can write
    `ui_port = 9000` in the settings file, or set ARIACLUSTER_UI_PORT.
    """
    _execute(ctx, "main", program=_require(ctx, NODE_PROGRAM))


def doctor(ctx: typer.Context) -> None:
    """Find problems with this machine and its network.

    It says how to fix them. `ariacluster doctor --help` lists its options.
    """
    if importlib.util.find_spec(NODE_PACKAGE) is None:
        _fail(ctx, "The node program is not installed.")
    output_format = invocation_of(ctx).format
    _execute(ctx, "doctor", *(["-o", output_format] if output_format else []))


def _require(ctx: typer.Context, program: str) -> str:
    return find_program(program) or _fail(ctx, f"The program {program} is not installed.")


def _execute(ctx: typer.Context, module: str, *options: str, program: str | None = None) -> NoReturn:
    """Replace this process with a module of the node package, which gets `options` and the user's arguments."""
    os.environ[PROGRAM_NAME_VARIABLE] = f"ariacluster {ctx.info_name}"
    try:
        replace_process(f"{NODE_PACKAGE}.{module}", [*options, *ctx.args], program)
    except OSError as error:
        _fail(ctx, f"Can't start {program or module}: {error.strerror}.")


def _fail(ctx: typer.Context, reason: str) -> NoReturn:
    invocation_of(ctx).output.problem(StartFailed(f"{reason} Reinstall ariacluster."))
    raise typer.Exit(ExitCode.FAILED)
