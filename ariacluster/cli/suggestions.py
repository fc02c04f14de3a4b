"""Suggest what the user may have meant by an unknown command."""

from collections.abc import Iterator
from difflib import get_close_matches
from typing import Any

SYNONYMS = {
    "list": "ls",
    "remove": "rm",
    "delete": "rm",
    "del": "rm",
    "download": "add",
    "start": "up",
    "stop": "pause",
    "unpause": "resume",
    "continue": "resume",
    "info": "show",
    "mv": "move",
    "cp": "copy",
    "config": "settings",
    "log": "events",
    "logs": "events",
    "history": "events",
    "progress": "watch",
    "update": "sync",
    "nodes": "node",
    "trust": "login",
}
"""Command names that users know from other programs, each with the matching command of this program."""


def suggest(ctx: Any, word: str) -> list[str]:
    """Return the full commands whose last word is the same as or similar to the unknown `word`.

    Commands in the group that the user has typed, such as `node`, are preferred to those of other groups.
    """
    root = ctx.find_root()
    if "://" in word or word.startswith("magnet:"):
        return [f"{root.command_path} add URL"]
    own = [f"{ctx.command_path} {name}" for name in ctx.command.commands]
    everywhere = list(_paths(root.command, root.command_path))
    word = SYNONYMS.get(word.lower(), word.lower())
    if word == "ls" and f"{ctx.command_path} status" in own and ctx is not root:
        word = "status"
    for similarity in (1.0, 0.7):
        for paths in (own, everywhere):
            if names := get_close_matches(word, [path.split()[-1] for path in paths], n=1, cutoff=similarity):
                return [path for path in paths if path.split()[-1] in names]
    return []


def _paths(group: Any, path: str) -> Iterator[str]:
    """Yield the full name of each command and subcommand of a group, such as `ariacluster node drain`."""
    for name, command in getattr(group, "commands", {}).items():
        yield f"{path} {name}"
        yield from _paths(getattr(command, "command", command), f"{path} {name}")
