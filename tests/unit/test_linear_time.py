"""Work on foreign input takes linear time. The tests find patterns and parsers by themselves, so new ones are covered."""

import re

import pytest

from ariacluster.domain.pasted_links import find_links
from tests.support.repetitive_input import (
    Repetition,
    Use,
    all_uses,
    find_slow_input,
    mixtures,
    repetitions,
    scanners,
)

SHORT = 2_000


def slow_input(use: Use) -> Repetition | None:
    return find_slow_input(use.run, repetitions(use.pattern), SHORT)


@pytest.mark.slow
def test_every_pattern_takes_linear_time() -> None:
    assert len(all_uses()) > 100
    assert {f"{use.module}:{use.line}": slow for use in all_uses() if (slow := slow_input(use))} == {}


@pytest.mark.slow
def test_every_parser_takes_linear_time() -> None:
    assert len(scanners()) > 20
    inputs = {name: mixtures(name.rpartition(".")[0], 40) for name in scanners()}
    assert {name: slow for name, run in scanners().items() if (slow := find_slow_input(run, inputs[name], SHORT))} == {}


@pytest.mark.parametrize(
    "link", ["(http://a/b)", "'http://a/b'", "[url]http://a/b[/url]", "http://a/(]", "(magnet:?xt=a)", "magnet:?x[/"]
)
@pytest.mark.medium
def test_links_in_a_row_are_found_in_linear_time(link: str) -> None:
    assert find_slow_input(find_links, [Repetition("", link, "")], SHORT) is None


@pytest.mark.medium
@pytest.mark.parametrize(
    ("pattern", "method"),
    [(r"(?s)(?:<!--.*?-->\s*)*<html", "match"), (r"\s*(\w*)\s*=", "match"), (r"code=[5-8] failed .+;", "finditer")],
)
def test_slow_pattern_is_found(pattern: str, method: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tests.support.repetitive_input.LIMIT_S", 0.3)
    assert slow_input(Use("", 0, re.compile(pattern), method))
