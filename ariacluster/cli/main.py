"""The `ariacluster` program: its commands, each imported when it runs."""

import os
import re
import sys
from collections.abc import Sequence
from typing import Annotated, Any, NamedTuple

import typer
import typer.main
from typer.completion import get_completion_script  # type: ignore[attr-defined]
from typer.core import TyperGroup

from ariacluster import __version__
from ariacluster.cli.safe_text import use_ascii_fallbacks
from ariacluster.cli.typer_setup import (
    COMPLETION_VARIABLE,
    DebugOption,
    GroupWithSuggestions,
    LazyCommand,
    OutputOption,
    UrlOption,
    example_text,
    group_callback,
    program,
)
from ariacluster.host.terminal import prepare_streams

EXAMPLES = [
    "ariacluster up                                     # start a node",
    "ariacluster add -w https://example.org/debian.iso  # download, show progress",
    "ariacluster get debian.iso                         # save it here",
    "ariacluster add --help                             # a command's options",
]

MORE_COMMANDS = (
    "`ariacluster help --all` lists all commands: also those to watch, move and share downloads, give them a password, "
    "open the web app, start a node at boot, lock or recover the cluster, and find problems."
)

SHELLS = ("bash", "zsh", "fish")


class Entry(NamedTuple):
    """A command in the program's help, and where to load it from."""

    module: str
    """The name of the module in `cli/commands` that defines the command."""
    summary: str
    """The first paragraph of the command's help. It is repeated here, so that `--help` imports no command."""


SECTIONS = {
    "Downloads": {
        "add": Entry("add", "Download files, folders, models and torrents."),
        "ls": Entry("ls_show_watch", "List the downloads."),
        "show": Entry("ls_show_watch", "Show the details of downloads, and where their files are."),
        "watch": Entry("ls_show_watch", "Show the progress of downloads until they finish."),
        "get": Entry("get", "Save the files of downloads on this machine."),
        "pause": Entry("change_tasks", "Pause downloads."),
        "resume": Entry("change_tasks", "Resume paused downloads."),
        "retry": Entry("change_tasks", "Try failed or canceled downloads again."),
        "cancel": Entry("change_tasks", "Stop downloads and delete their partial files."),
        "edit": Entry("change_tasks", "Change the options of downloads."),
        "rm": Entry("change_tasks", "Remove downloads from the list, or also delete their files."),
        "sync": Entry("sync", "Download what is new in folders and models."),
        "move": Entry("change_tasks", "Move downloads to another node."),
        "copy": Entry("change_tasks", "Copy finished downloads to another node."),
        "share": Entry("share", "Create a link to a download, for a phone or another person."),
        "verify": Entry("verify", "Check that finished files are intact."),
        "relink": Entry("change_tasks", "Give a download a new link."),
        "login": Entry("change_tasks", "Give downloads or a server a password, token or cookie."),
    },
    "Nodes and cluster": {
        "up": Entry("up_doctor", "Start a node on this machine."),
        "allow": Entry("allow", "Let in a node, browser or command line that shows a code."),
        "join": Entry("join", "Join the cluster of another node."),
        "ui": Entry("ui", "Open the web app, with a link that logs you in once."),
        "status": Entry("status", "Show the nodes, what they do, and any problems."),
        "events": Entry("events", "Show the history of the cluster, and new events."),
        "doctor": Entry("up_doctor", "Find problems with this machine and its network."),
        "node": Entry("node", "Show, tag, limit, drain and remove nodes."),
        "settings": Entry("settings", "Show or change settings, such as the speed limit."),
        "cluster": Entry("cluster", "Set a password, invite a node, or recover the cluster."),
        "token": Entry("token", "Create tokens for programs, and end their access or a login."),
        "service": Entry("service", "Keep a node running in the background."),
    },
}
"""All commands, by their section in the help."""

FIRST_PAGE = frozenset(
    {"add", "ls", "show", "get", "pause", "resume", "retry", "edit", "rm", "sync"}
    | {"up", "allow", "status", "node", "settings"}
)
"""The commands that `--help` lists."""

ALIASES = {"create": ["add"], "tasks": ["ls"], "workers": ["node", "status"]}
"""Other names of commands, with the words that they stand for. `help --all` lists them."""


class Program(GroupWithSuggestions):
    """The root command group, `ariacluster` itself. It accepts the `ALIASES` and has a short help page."""

    lists_all = False
    """Whether the help lists all commands, rather than only those in `FIRST_PAGE`."""

    def resolve_command(self, ctx: Any, args: list[str]) -> Any:
        words = ALIASES.get(args[0], args[:1])
        return super().resolve_command(ctx, [*words, *args[1:]])

    def format_commands(self, ctx: Any, formatter: Any) -> None:
        for title, entries in SECTIONS.items():
            with formatter.section(title):
                formatter.write_dl([row for name in entries for row in self._rows(name)])
        if self.lists_all:
            with formatter.section("Aliases"):
                formatter.write_dl([(alias, f"The same as `{' '.join(words)}`.") for alias, words in ALIASES.items()])

    def format_epilog(self, ctx: Any, formatter: Any) -> None:
        super().format_epilog(ctx, formatter)
        if not self.lists_all:
            formatter.write_paragraph()
            formatter.write_text(MORE_COMMANDS)

    def _rows(self, name: str) -> list[tuple[str, str]]:
        """Return the lines of the help for a command, or for its subcommands."""
        lazy: Any = self.commands[name]
        if not self.lists_all:
            return [(name, lazy.help)] if name in FIRST_PAGE else []
        subcommands = getattr(lazy.command, "commands", {})
        rows = [(f"{name} {word}", command.get_short_help_str(limit=200)) for word, command in subcommands.items()]
        return rows or [(name, lazy.help)]


def _print_version(ctx: typer.Context, requested: bool) -> None:
    if requested and not ctx.resilient_parsing:  # Shell completion also parses the line, and must print no version.
        typer.echo(f"ariacluster {__version__}")
        raise typer.Exit


def _print_completion_script(ctx: typer.Context, shell: str | None) -> None:
    if shell is None or ctx.resilient_parsing:
        return
    if shell not in SHELLS:
        raise typer.BadParameter(f"Unknown shell {shell!r}. Valid shells: {', '.join(SHELLS)}.")
    typer.echo(get_completion_script(prog_name="ariacluster", complete_var=COMPLETION_VARIABLE, shell=shell))
    raise typer.Exit


def common(
    ctx: typer.Context,
    output: OutputOption = None,
    url: UrlOption = None,
    debug: DebugOption = False,
    completion: Annotated[
        str | None,
        typer.Option(
            "--completion",
            metavar="SHELL",
            callback=_print_completion_script,
            autocompletion=lambda: SHELLS,
            help="Print the script that completes commands and names in bash, zsh or fish.",
        ),
    ] = None,
    version: Annotated[
        bool, typer.Option("--version", callback=_print_version, is_eager=True, help="Show the version and exit.")
    ] = False,
) -> None:
    """One download list for all machines of a network. Each runs a node, and every node accepts every command."""
    group_callback(ctx, output, url, debug)


def build(*, lists_all: bool = False) -> TyperGroup:
    """Return the root command with all commands attached. With `lists_all`, its help also lists the rarely used ones."""
    app = program()
    app.callback(cls=Program, invoke_without_command=True, epilog=example_text(EXAMPLES))(common)
    root = typer.main.get_group(app)
    assert isinstance(root, Program)
    root.lists_all = lists_all
    for entries in SECTIONS.values():
        for name, entry in entries.items():
            root.add_command(LazyCommand(name, module=entry.module, help=entry.summary))
    return root


def _rejoin_bash_words() -> None:
    """Undo bash's split at `:` and `=` before the cursor. Typer would take the parts of a `--url` for arguments."""
    words, cursor = os.environ["COMP_WORDS"].split("\n"), int(os.environ["COMP_CWORD"])
    before = re.sub(r"(?m)^(--[\w-]+)\n=$", r"\1", "\n".join(words[:cursor]).replace("\n:\n", ":")).split("\n")
    joined = before + words[cursor:]
    os.environ.update(COMP_WORDS="\n".join(joined), COMP_CWORD=str(cursor - len(words) + len(joined)))


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command line with `arguments` (default: those of the process) and return the exit code."""
    prepare_streams()
    use_ascii_fallbacks()
    arguments = list(sys.argv[1:] if arguments is None else arguments)
    lists_all = set(arguments) - {"help", "--help", "-h"} in ({"--all"}, {"-a"})
    if lists_all:
        arguments = ["--help"]
    elif arguments[:1] == ["help"]:
        arguments = [*arguments[1:], "--help"]
    if COMPLETION_VARIABLE in os.environ:
        typer.main.get_install_completion_arguments()  # Typer registers its shells only as a side effect of this call.
        if "COMP_WORDS" in os.environ:
            _rejoin_bash_words()
    try:
        build(lists_all=lists_all)(args=arguments, prog_name="ariacluster", complete_var=COMPLETION_VARIABLE)
    except SystemExit as end:
        return end.code if isinstance(end.code, int) else 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
