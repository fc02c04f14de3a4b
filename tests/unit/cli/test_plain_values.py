"""Our conversion of options and arguments gives the same values and errors as Typer's own."""

from pathlib import Path
from typing import Annotated, Literal

import pytest
import typer
from typer.core import TyperCommand
from typer.testing import CliRunner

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


@pytest.mark.parametrize(
    "line",
    [
        *("", "a", "a null 1", "a --tag 1 --tag x", "a --no-color", "a --file x", "\udcff --tag \udcff", "--help"),
        *(f"a --limit={text}" for text in ("5", "0", "-1", "007", "1.5", "2.0", "1_000", "x", "", "\udcff")),
        *(f"a --seconds={text}" for text in ("5", "0.5", "1e3", "inf", "x")),
        *(f"a --output={text}" for text in ("json", "JSON", "")),
    ],
    ids=ascii,
)
def test_result_is_that_of_typer(line: str) -> None:
    results = []
    for kind in (TyperCommand, Plain):
        app = typer.Typer(add_completion=False, rich_markup_mode=None)
        app.command(cls=kind)(show)
        ran = CliRunner().invoke(app, line.split())
        results.append((ran.exit_code, ran.output))
    assert results[0] == results[1]
