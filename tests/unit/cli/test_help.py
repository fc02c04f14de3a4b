"""The size and the words of the command line, its aliases, and the commands that other texts quote."""

import ast
import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from ariacluster.cli.main import ALIASES, build, main
from tests.support.documentation.commands import ROOT

FORBIDDEN = re.compile(r"(?i)\b(task|job|group|member|worker|vote|voter|witness|quorum)s?\b|\btask_")

QUOTED_COMMAND = re.compile(
    r"(?:^|(?<=[`(\"])|(?<=[:|$] )|(?<=sudo ))ariacluster ([\w-][^`|#;<>()\"\n]+)", re.MULTILINE
)


def every_command() -> dict[str, Any]:
    """Return the commands by their words, such as `node drain`."""
    root: Any = build()
    found: dict[str, Any] = {}
    for name, lazy in root.commands.items():
        subcommands = getattr(lazy.command, "commands", {})
        found |= {f"{name} {word}": command for word, command in subcommands.items()} or {name: lazy.command}
    return found


COMMANDS = every_command()


def help_page(capsys: pytest.CaptureFixture[str], words: str) -> str:
    assert main(words.split()) == 0
    return capsys.readouterr().out


def listed(page: str, title: str) -> list[str]:
    """Return the left column of a section."""
    section = page.split(f"\n{title}:\n")[1].partition("\n\n")[0]
    return re.findall(r"(?m)^  (\S.*?)(?:  |$)", section)


def test_first_page_has_15_commands_and_there_are_42(capsys: pytest.CaptureFixture[str]) -> None:
    first, whole = help_page(capsys, "--help"), help_page(capsys, "help --all")
    assert first == help_page(capsys, "") and "`ariacluster help --all`" in first
    assert len(listed(first, "Downloads") + listed(first, "Nodes and cluster")) <= 15
    assert listed(whole, "Downloads") + listed(whole, "Nodes and cluster") == list(COMMANDS)
    assert len(COMMANDS) <= 42
    assert listed(whole, "Aliases") == ["create", "tasks", "workers"]


def test_add_begins_with_eight_options(capsys: pytest.CaptureFixture[str]) -> None:
    assert len(listed(help_page(capsys, "add --help"), "Options")) == 8


def test_help_of_every_command_has_an_example_and_no_forbidden_noun(capsys: pytest.CaptureFixture[str]) -> None:
    assert help_page(capsys, "help tasks") == help_page(capsys, "ls -h")
    # `doctor` hands over to another program, also for its help.
    for words in {*COMMANDS, "node", "cluster", "token", "service", ""} - {"doctor"}:
        page = help_page(capsys, f"{words} --help")
        assert f"ariacluster {words}" in page.partition("Example")[2], words
        assert not FORBIDDEN.findall(page), words


def texts_in(path: Path) -> Iterator[str]:
    """Yield the strings of a module, without docstrings. `X` stands for each value in an f-string."""
    nodes = list(ast.walk(ast.parse(path.read_text("utf-8"))))
    skipped = {id(node.value) for node in nodes if isinstance(node, ast.Expr)}
    for node in nodes:
        if isinstance(node, ast.JoinedStr):
            skipped |= set(map(id, node.values))
            yield "".join(str(part.value) if isinstance(part, ast.Constant) else "X" for part in node.values)
        elif isinstance(node, ast.Constant) and isinstance(node.value, str) and id(node) not in skipped:
            yield node.value


def test_output_has_no_forbidden_noun() -> None:
    paths = (ROOT / "ariacluster/cli").rglob("*.py")
    # Kinds of events, keys of messages and templates of rich are code, not text.
    texts = [text for path in paths for text in texts_in(path) if not re.fullmatch(r"\{?\w+[._][\w.]+\}?", text)]
    assert [text for text in texts if FORBIDDEN.search(text) and text not in ALIASES] == []


@pytest.mark.parametrize(("alias", "words"), [("create", "add"), ("tasks", "ls"), ("workers", "node status")])
def test_alias_runs_its_command(capsys: pytest.CaptureFixture[str], alias: str, words: str) -> None:
    assert help_page(capsys, f"-o json {alias} --help") == help_page(capsys, f"{words} --help")


@pytest.mark.parametrize("words", ["task ls", "node ls", "ls --watch", "add URL --wait", "pause a -y", "up --witness"])
def test_other_spelling_is_a_usage_error(words: str) -> None:
    assert main(words.split()) == 2


def fault_of(arguments: list[str]) -> str:
    """Return why the help doesn't have this command line; empty if it does."""
    while arguments and arguments[0].startswith("-"):
        arguments = arguments[1 if arguments[0] == "--debug" else 2 :]
    if not arguments or arguments[0] in ("help", "COMMAND", "X"):
        return ""
    command = COMMANDS.get(arguments[0]) or COMMANDS.get(" ".join(arguments[:2]))
    if command is None:
        is_family = len(arguments) == 1 and any(words.startswith(f"{arguments[0]} ") for words in COMMANDS)
        return "" if is_family else "no such command"
    # These take all options of `up`, but their help lists only a few.
    shares_options = arguments[0] in ("doctor", "join", "service")
    parameters = [*command.params, *(COMMANDS["up"].params if shares_options else [])]
    known = {name for option in parameters if not option.hidden for name in (*option.opts, *option.secondary_opts)}
    given = {argument.partition("=")[0].rstrip(".,") for argument in arguments if argument.startswith("--")}
    return " ".join(sorted(given - known - {"--help"}))


def quoting_texts() -> Iterator[str]:
    for path in (ROOT / "ariacluster/lang").glob("*.json"):
        yield from json.loads(path.read_text("utf-8")).values()
    for package in ("ariacluster", "node/ariacluster_node", "ui/ariacluster_ui"):
        for path in (ROOT / package).rglob("*.py"):
            if re.search(r"(?<!from )ariacluster ", path.read_text("utf-8")):  # Parsing all modules would take seconds.
                yield from texts_in(path)
    for pattern in ("README.md", "docs/**/*.md", "config/*", "compose*.yaml"):
        yield from (path.read_text("utf-8") for path in ROOT.glob(pattern) if path.is_file())


def test_quoted_commands_are_in_the_help() -> None:
    quoted = {line for text in quoting_texts() for line in QUOTED_COMMAND.findall(text)}
    assert len(quoted) > 150
    faults = {line: fault_of(line.split()) for line in quoted}
    assert {line: fault for line, fault in faults.items() if fault} == {}
