"""Our conversion of options and arguments gives the same values as Typer's own."""

from pathlib import Path
from typing import Annotated, Literal

import pytest
import typer
from typer.core import TyperCommand
from typer.testing import CliRunner

from ariacluster.cli.main import build
from ariacluster.cli.plain_values import WithPlainValues


class Plain(WithPlainValues, TyperCommand):
    pass


def show(
    names: list[str],
    limit: Annotated[int, typer.Option(min=1)] = 50,
    seconds: float | None = None,
    output: Literal["table", "json"] | None = None,
    tag: list[str] | None = None,
    file: Path | None = None,
    color: bool | None = None,
) -> None:
    typer.echo(ascii(locals()))


def run(kind: type[TyperCommand], line: str) -> tuple[int, str]:
    app = typer.Typer(add_completion=False, rich_markup_mode=None)
    app.command(cls=kind)(show)
    ran = CliRunner().invoke(app, line.split())
    return ran.exit_code, ran.output


@pytest.mark.parametrize(
    "line",
    [
        *("", "a", "a null 1", "a --tag 1 --tag x", "a --no-color", "a --file x", "\udcff --tag \udcff", "--help"),
        *("a --limit 5", "a --limit 007", "a --seconds 5", "a --seconds 1e3", "a --output json"),
    ],
    ids=ascii,
)
def test_result_is_that_of_typer(line: str) -> None:
    assert run(Plain, line) == run(TyperCommand, line)


@pytest.mark.parametrize(
    ("option", "error"),
    [
        ("--limit=0", "'--limit': 0 is too small. Use at least 1."),
        ("--limit=1.5", "'--limit': '1.5' is not a whole number."),
        ("--seconds=x", "'--seconds': 'x' is not a number."),
        ("--output=xml", "'--output': 'xml' is not one of 'table', 'json'."),
    ],
)
def test_error_names_the_option_and_its_value(option: str, error: str) -> None:
    code, output = run(Plain, f"a {option}")
    assert (code, output.splitlines()[-1]) == (2, f"Error: Invalid value for {error}")


def test_no_parameter_has_a_rule_that_the_conversion_would_miss() -> None:
    commands = [lazy.command for lazy in build().commands.values()]
    commands += [below for group in commands for below in getattr(group, "commands", {}).values()]
    rules = ("max", "gt", "lt", "min_length", "max_length", "pattern", "parser")
    infos = [parameter.type_descriptor.parameter_info for command in commands for parameter in command.params]
    assert len(infos) > 100
    assert {rule for info in infos for rule in rules if getattr(info, rule) is not None} == set()
