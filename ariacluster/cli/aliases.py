"""Rewrite earlier spellings of commands, so that old scripts keep working. No help, advice or completion shows them."""

import re
from collections.abc import Mapping
from typing import NamedTuple

GLOBAL_OPTIONS_WITH_VALUE = ("-o", "--output", "--url")


class Alias(NamedTuple):
    """An earlier spelling of a command, and how to rewrite it."""

    old: str
    """The first words of the old command line, such as `task keep`."""
    new: str
    """The words and options that replace `old`, such as `retry --keep`."""
    renamed_options: Mapping[str, str] = {}
    """The new spelling of each old option, such as `--watch` for `--wait`."""
    dropped_flags: tuple[str, ...] = ()
    """Old options without a value that the new command doesn't have. They are removed."""
    dropped_options: tuple[str, ...] = ()
    """Old options with a value that the new command doesn't have. They are removed together with their value."""
    only_with: tuple[str, ...] = ()
    """If not empty, the alias applies only to a command line that has one of these options."""
    option_for_later_arguments: str = ""
    """The option that now takes each argument after the first: `task trust ID HOST` becomes `login ID --host=HOST`."""
    only_without_assignment: bool = False
    """Whether the alias is skipped if an argument is `KEY=VALUE`: `settings get a=1` must not change a setting."""


ALIASES = [
    Alias("task edit", "edit", {"--node": "--set-node", "--tag": "--set-tag"}),
    Alias("task keep", "retry --keep"),
    Alias("task stop-seeding", "cancel --seeding"),
    Alias("task trust", "login", option_for_later_arguments="--host"),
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
        dropped_flags=("--watch", "-w", "--all", "-a"),
        dropped_options=("--sort", "--limit", "-n"),
        only_with=("--watch", "-w"),
    ),
    Alias("events", "events", {"--task": "--download"}),
    Alias("node ls", "node status"),
    Alias("node show", "node status"),
    Alias("node undrain", "node drain --undo"),
    Alias("settings get", "settings", only_without_assignment=True),
    Alias("settings set", "settings"),
    Alias("cluster status", "status"),
    Alias("token ls", "token list"),
    Alias("version", "--version"),
    Alias("completion", "--completion"),
]
"""All aliases, in the order in which they are applied.

Each works on the result of those before it: `task ls -w` becomes `ls -w`, and then `watch`.
"""


def expand(arguments: list[str]) -> list[str]:
    """Return the command line in today's spelling."""
    for alias in ALIASES:
        arguments = _apply(alias, arguments)
    return arguments


def _apply(alias: Alias, arguments: list[str]) -> list[str]:
    """Return the command line rewritten by one alias, or unchanged if the alias doesn't apply to it."""
    words = alias.old.split()
    positions = _word_positions(arguments)[: len(words)]
    if [arguments[position] for position in positions] != words:
        return arguments
    before = [argument for position, argument in enumerate(arguments[: positions[-1]]) if position not in positions]
    after = arguments[positions[-1] + 1 :]
    end = after.index("--") if "--" in after else len(after)
    options = [part for argument in after[:end] for part in _split_short_options(alias, argument)]
    if alias.only_with and set(alias.only_with).isdisjoint(options):
        return arguments
    if alias.only_without_assignment and any("=" in after[position] for position in _word_positions(after)):
        return arguments
    after = [*_respell_options(alias, options), *after[end:]]
    if alias.option_for_later_arguments:
        after = _as_options(alias.option_for_later_arguments, after)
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


def _split_short_options(alias: Alias, argument: str) -> list[str]:
    """Turn `-awn5` into `-a -w -n 5`, if the alias renames or drops all these options."""
    known = {*alias.renamed_options, *alias.dropped_flags, *alias.dropped_options}
    if found := re.fullmatch("-([a-z]+)([0-9]*)", argument):
        options = [f"-{letter}" for letter in found[1]]
        if known.issuperset(options):
            return [*options, found[2]] if found[2] else options
    return [argument]


def _respell_options(alias: Alias, arguments: list[str]) -> list[str]:
    """Return the arguments with the alias's options renamed or dropped."""
    result = []
    remaining = iter(arguments)
    for argument in remaining:
        name, equals, value = argument.partition("=")
        if name in alias.dropped_options:
            if not equals:
                next(remaining, None)  # The option's value is the next argument.
        elif name in alias.renamed_options:
            result.append(f"{alias.renamed_options[name]}{equals}{value}")
        elif name not in alias.dropped_flags:
            result.append(argument)
    return result


def _as_options(option: str, arguments: list[str]) -> list[str]:
    """Turn each argument after the first into a value of `option`."""
    later = _word_positions(arguments, (*GLOBAL_OPTIONS_WITH_VALUE, "--user", "--header"))[1:]
    return [f"{option}={argument}" if position in later else argument for position, argument in enumerate(arguments)]
