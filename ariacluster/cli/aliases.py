"""Earlier spellings of commands. They keep working in scripts, but no help, advice or completion shows them."""

import re
from collections.abc import Mapping
from typing import NamedTuple

GLOBAL_OPTIONS_WITH_VALUE = ("-o", "--output", "--url")


class Alias(NamedTuple):
    """An earlier spelling of a command, and how to rewrite it."""

    old: str
    """The first words of the command line."""
    new: str
    """The words and options that replace them."""
    options: Mapping[str, str] = {}
    """The new spelling of each old option. An empty one drops the option; a key such as `--limit N` drops its value, too."""
    only_with: tuple[str, ...] = ()
    """If not empty, the alias applies only if one of these options is given."""
    later_arguments: str = ""
    """The option that now takes each argument after the first."""
    refuses_assignment: bool = False
    """If true, the alias doesn't apply when an argument is `KEY=VALUE`: `settings get a=1` must not change a setting."""


ALIASES = [
    Alias("task edit", "edit", {"--node": "--set-node", "--tag": "--set-tag"}),
    Alias("task keep", "retry --keep"),
    Alias("task stop-seeding", "cancel --seeding"),
    Alias("task trust", "login", later_arguments="--host"),
    Alias("task", ""),
    Alias("group ls", "ls --all --folders"),
    Alias("group show", "show", {"--status": "--files", "--all": "--files=all", "-a": "--files=all"}),
    Alias("group sync", "sync"),
    Alias("create", "add"),
    Alias("tasks", "ls"),
    Alias("workers", "node status"),
    Alias("add", "add", {"--group": "--as-folder", "--wait": "--watch"}),
    Alias("sync", "sync", {"--wait": "--watch"}),
    Alias(
        "ls",
        "watch",
        dict.fromkeys(("--watch", "-w", "--all", "-a", "--sort KEY", "--limit N", "-n N"), ""),
        only_with=("--watch", "-w"),
    ),
    Alias("events", "events", {"--task": "--download"}),
    Alias("node ls", "node status"),
    Alias("node show", "node status"),
    Alias("node undrain", "node drain --undo"),
    Alias("settings get", "settings", refuses_assignment=True),
    Alias("settings set", "settings"),
    Alias("cluster status", "status"),
    Alias("token ls", "token list"),
    Alias("version", "--version"),
    Alias("completion", "--completion"),
]
"""They apply in this order, each to the result of those before: `task ls -w` becomes `ls -w`, and then `watch`."""


def expand(arguments: list[str]) -> list[str]:
    """Return the command line in today's spelling."""
    for alias in ALIASES:
        arguments = _apply(alias, arguments)
    return arguments


def _apply(alias: Alias, arguments: list[str]) -> list[str]:
    words = alias.old.split()
    positions = _word_positions(arguments)[: len(words)]
    if [arguments[position] for position in positions] != words:
        return arguments
    before = [argument for position, argument in enumerate(arguments[: positions[-1]]) if position not in positions]
    after = arguments[positions[-1] + 1 :]
    end = after.index("--") if "--" in after else len(after)
    options = [part for argument in after[:end] for part in _split_short_options(alias.options, argument)]
    if alias.only_with and set(alias.only_with).isdisjoint(options):
        return arguments
    if alias.refuses_assignment and any("=" in after[position] for position in _word_positions(after)):
        return arguments
    after = [*_respell_options(alias.options, options), *after[end:]]
    if alias.later_arguments:
        after = _as_options(alias.later_arguments, after)
    return [*before, *alias.new.split(), *after]


def _word_positions(arguments: list[str], options_with_value: tuple[str, ...] = GLOBAL_OPTIONS_WITH_VALUE) -> list[int]:
    """Return the positions of the arguments that are neither an option nor its value."""
    positions = []
    is_value = False
    for position, argument in enumerate(arguments):
        if not is_value and not argument.startswith("-"):
            positions.append(position)
        is_value = not is_value and argument in options_with_value
    return positions


def _split_short_options(spellings: Mapping[str, str], argument: str) -> list[str]:
    """Turn `-awn5` into `-a -w -n 5`, if `spellings` has all these options."""
    known = {key.split()[0] for key in spellings}
    if found := re.fullmatch("-([a-z]+)([0-9]*)", argument):
        options = [f"-{letter}" for letter in found[1]]
        if known.issuperset(options):
            return [*options, found[2]] if found[2] else options
    return [argument]


def _respell_options(spellings: Mapping[str, str], arguments: list[str]) -> list[str]:
    dropped_with_value = {key.split()[0] for key in spellings if " " in key}
    result = []
    remaining = iter(arguments)
    for argument in remaining:
        name, equals, value = argument.partition("=")
        if name in dropped_with_value:
            if not equals:
                next(remaining, None)
        elif name not in spellings:
            result.append(argument)
        elif spellings[name]:
            result.append(f"{spellings[name]}{equals}{value}")
    return result


def _as_options(option: str, arguments: list[str]) -> list[str]:
    """Turn each argument after the first into a value of `option`."""
    later = _word_positions(arguments, (*GLOBAL_OPTIONS_WITH_VALUE, "--user", "--header"))[1:]
    return [f"{option}={argument}" if position in later else argument for position, argument in enumerate(arguments)]
