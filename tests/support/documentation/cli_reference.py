"""Generate `docs/reference/cli.md` from the help of the commands."""

import re
from collections.abc import Iterator
from typing import Any

from ariacluster.cli.main import ALIASES, build
from ariacluster.cli.typer_setup import FILTER_SECTION

HEAD = """# Command line

<!-- Generated from the help of the commands in ariacluster/cli/commands. Change that, then run scripts/docs. -->

This page has the help of every command, as `ariacluster COMMAND --help` shows it. All commands accept these options,
before or after the command's name:
"""

NAMES = """
To complete commands and names with the Tab key, put the line for your shell into its start-up file:

```sh
source <(ariacluster --completion bash)
source <(ariacluster --completion zsh)
ariacluster --completion fish > ~/.config/fish/completions/ariacluster.fish
```

## Names and filters

A `NAME` is a name from `ariacluster ls`, an id, or the first digits of an id. If a name matches several downloads, the
command changes nothing and lists their ids. A command with `NAME… | FILTER` takes several names, `-` to read them from
standard input, or the options below. With a filter, a command that changes something asks first, except `pause` and
`resume`; `--yes` skips the question.
"""

AFTER = """
## Scripts

The exit codes:

| code | meaning |
|---|---|
| 0 | done |
| 1 | rejected or failed; the reason is on standard error |
| 2 | wrong usage |
| 3 | can't reach a node |
| 4 | the cluster has no leader or no majority |
| 130, 143 | stopped by Ctrl-C or SIGTERM; downloads continue |

With `-o json`, the result is one JSON document on standard output, and an error is a problem document (RFC 9457) on standard
error. With `-o ndjson`, each line is an object, written as soon as it is known. Wrong usage is always reported as text.
Colors appear only on terminals; `NO_COLOR` turns them off.

Commands need no token on a node's machine. Run them as the user who runs the node, or with `docker exec` for a container. For
the system service, use `sudo`, unless you are its `owner` and the cluster has no password.

Elsewhere, a command shows a [code](../security.md). In a terminal, it waits up to 15 minutes for you to enter that. Otherwise
it exits with 1, and the next command uses the code. The login is kept in `~/.local/share/ariacluster-logins/`.

A script can instead set `ARIACLUSTER_TOKEN` to a token from `ariacluster token create NAME`, and `ARIACLUSTER_URL` to a node:
one that is only found on the LAN gets no token, because anybody could pose as it. If `ARIACLUSTER_TOKEN` is set, you have only
its rights, also on a node's machine.
"""

GLOBAL_OPTIONS = ("--output", "--url", "--debug", "--help")

SELECTION = ("names", "yes")
"""The parameters that "Names and filters" explains, besides the filter itself."""


def reference() -> str:
    """Return the page."""
    root = build()
    commands: dict[str, Any] = dict(root.commands)
    lines = [HEAD, *_table(parameter for parameter in root.params if _name(parameter) in GLOBAL_OPTIONS)]
    lines += [NAMES, *_table(filter(_is_filter, commands["pause"].command.params)), *_aliases(), AFTER]
    for name, lazy in commands.items():
        lines += _group(f"ariacluster {name}", lazy.command)
    return "\n".join(lines)


def _aliases() -> Iterator[str]:
    yield "\n## Aliases\n"
    yield "In a clone, `scripts/client.py` is the same program as `ariacluster`. Some commands have a second name:\n"
    yield "| alias | the same as |"
    yield "|---|---|"
    for alias, words in ALIASES.items():
        yield f"| `{alias}` | [`{' '.join(words)}`](#ariacluster-{'-'.join(words)}) |"


def _group(path: str, command: Any) -> Iterator[str]:
    if commands := getattr(command, "commands", None):
        yield f"## {path}\n"
        yield f"{_prose(command.help)}\n"
        for name, action in commands.items():
            yield from _command(f"{path} {name}", action, "###")
    else:
        yield from _command(path, command, "##")


def _command(path: str, command: Any, level: str) -> Iterator[str]:
    yield f"{level} {path}\n"
    yield f"{_prose(command.help)}\n"
    own = [parameter for parameter in command.params if not parameter.hidden and _name(parameter) not in GLOBAL_OPTIONS]
    usage = [_usage(parameter) for parameter in own if _is_argument(parameter)]
    if any(parameter.name == "names" for parameter in own):
        usage = ["NAME… | FILTER"]
        own = [parameter for parameter in own if parameter.name not in SELECTION]
    elif any(map(_is_filter, own)):
        usage.append("[FILTER]")
    own = [parameter for parameter in own if not _is_filter(parameter)]
    if usage:
        yield f"`{' '.join([path, *usage])}`\n"
    if own:
        yield from _table(own)
        yield ""
    yield from _examples(command)


def _usage(argument: Any) -> str:
    return str(argument.metavar if argument.required else f"[{argument.metavar}]")


def _is_filter(parameter: Any) -> bool:
    return getattr(parameter, "rich_help_panel", None) == FILTER_SECTION


def _examples(command: Any) -> Iterator[str]:
    examples = [line.strip() for line in (command.epilog or "").splitlines()[2:]]
    if examples:
        yield "```sh\n" + "\n".join(examples) + "\n```\n"


def _table(parameters: Any) -> Iterator[str]:
    yield "| option | meaning |"
    yield "|---|---|"
    for parameter in parameters:
        value = parameter.metavar
        if _is_argument(parameter):
            text = value
        else:
            text = ", ".join(sorted([*parameter.opts, *parameter.secondary_opts], key=len)) + (
                "" if parameter.is_flag else f" {value}"
            )
        yield f"| `{_cell(text)}` | {_cell(_prose(parameter.help) + _default(parameter))} |"


def _default(parameter: Any) -> str:
    """Return the default as `--help` shows it."""
    shown = parameter.show_default if isinstance(parameter.show_default, str) else parameter.default
    return f" Default: {shown}." if shown and parameter.show_default and not parameter.is_flag else ""


def _cell(text: str) -> str:
    return text.replace("|", r"\|")


def _name(parameter: Any) -> str:
    return str(max(parameter.opts, key=len))


def _is_argument(parameter: Any) -> bool:
    return bool(parameter.param_type_name == "argument")


def _prose(text: str | None) -> str:
    """Return the text with each paragraph on one line."""
    return "\n\n".join(re.sub(r"\s+", " ", part).strip() for part in (text or "").split("\n\n"))
