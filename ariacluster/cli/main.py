"""The `ariacluster` program: its commands, each imported when it runs."""

import os
import re
import sys
from collections.abc import Sequence
from typing import Annotated

import typer
import typer.main
from typer.core import TyperGroup

from ariacluster.cli.command_groups import (
    COMPLETION_VARIABLE,
    CommandWithSections,
    DebugOption,
    LazyCommand,
    OutputOption,
    UrlOption,
    example_text,
    group_callback,
    program,
)
from ariacluster.cli.safe_text import use_ascii_fallbacks

EXAMPLES = [
    "ariacluster up                                        # start a node on this machine",
    "ariacluster add --watch https://example.org/disk.iso  # download a file and show the progress",
    "ariacluster status                                    # the nodes and what they do",
    "ariacluster task --help                               # what you can do with downloads",
]

ALIASES = "The commands of the original Aria Cluster still work: create (add), tasks (task ls) and workers (node ls)."

COMMANDS = {
    "up": "Start a node on this machine.",
    "join": "Join the cluster of another machine.",
    "ui": "Open the web app as the owner, with a link that works once.",
    "status": "Show the leader, the nodes and the number of tasks.",
    "add": "Add downloads: one task per URL, file or line of a list.",
    "task": "List, follow and change downloads.",
    "group": "List and update folders, models and named lists of links.",
    "node": "List, drain, configure and remove nodes.",
    "events": "Show the history of the cluster, and new events.",
    "settings": "Show and change the settings of the cluster.",
    "cluster": "Show, lock or recover the cluster.",
    "token": "Create and revoke the tokens of a locked cluster.",
    "service": "Run a node with systemd.",
    "doctor": "Find problems with this machine and its network.",
    "completion": "Print the completion script for a shell.",
}
"""The first paragraph of each command's help. It is repeated here, so that `--help` imports no command."""

SHORTCUTS = {
    "ls": "List downloads",
    "pause": "Pause downloads",
    "resume": "Resume downloads",
    "get": "Save a download on this machine",
    "rm": "Remove downloads",
}
"""Commands of `task` that also work without this word."""

MODULES = {"up": "up_doctor", "doctor": "up_doctor", "task": "ls_show_watch", "group": "sync"}
"""These share the module `up_doctor`. Every other command has a module of its name in `cli/commands`."""

HIDDEN = {"create": "add", "tasks": "ls_show_watch", "workers": "node"}
"""Aliases and their modules."""


def print_version() -> None:
    from ariacluster import __version__

    typer.echo(f"ariacluster {__version__}")


def _version_option(ctx: typer.Context, requested: bool) -> None:
    if requested and not ctx.resilient_parsing:  # completion parses the line, too
        print_version()
        raise typer.Exit


def common(
    ctx: typer.Context,
    output: OutputOption = None,
    url: UrlOption = None,
    debug: DebugOption = False,
    version: Annotated[
        bool, typer.Option("--version", callback=_version_option, is_eager=True, help="Show the version and exit.")
    ] = False,
) -> None:
    """One download queue for all machines of a network. Every node accepts every command."""
    group_callback(ctx, output, url, debug)


def build() -> TyperGroup:
    """Return the whole command line."""
    app = program()
    epilog = f"{example_text(EXAMPLES)}\n\n{ALIASES}"
    app.callback(invoke_without_command=True, epilog=epilog)(common)
    root = typer.main.get_group(app)
    for name, summary in COMMANDS.items():
        root.add_command(LazyCommand(name, module=MODULES.get(name, name), help=summary))
        if name == "add":
            for shortcut, text in SHORTCUTS.items():
                root.add_command(
                    LazyCommand(shortcut, module="ls_show_watch", help=f"{text} (short for `task {shortcut}`).")
                )
    version_help, version_example = "Show the version of this program.", example_text(["ariacluster version"])
    root.add_command(CommandWithSections("version", callback=print_version, help=version_help, epilog=version_example))
    for name, module in HIDDEN.items():
        root.add_command(LazyCommand(name, module=module, hidden=True))
    return root


def _rejoin_bash_words() -> None:
    """Undo bash's split at `:` and `=` before the cursor. Typer would take the parts of a `--url` for arguments."""
    words, cursor = os.environ["COMP_WORDS"].split("\n"), int(os.environ["COMP_CWORD"])
    before = re.sub(r"(?m)^(--[\w-]+)\n=$", r"\1", "\n".join(words[:cursor]).replace("\n:\n", ":")).split("\n")
    joined = before + words[cursor:]
    os.environ.update(COMP_WORDS="\n".join(joined), COMP_CWORD=str(cursor - len(words) + len(joined)))


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command line with `arguments` (default: those of the process) and return the exit code."""
    use_ascii_fallbacks()
    arguments = list(sys.argv[1:] if arguments is None else arguments)
    if arguments[:1] == ["help"]:
        arguments = [*arguments[1:], "--help"]
    if COMPLETION_VARIABLE in os.environ:
        typer.main.get_install_completion_arguments()  # Typer registers its shells only when it creates these options
        if "COMP_WORDS" in os.environ:
            _rejoin_bash_words()
    try:
        build()(args=arguments, prog_name="ariacluster", complete_var=COMPLETION_VARIABLE)
    except SystemExit as end:
        return end.code if isinstance(end.code, int) else 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
