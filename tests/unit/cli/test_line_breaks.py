"""Lines end between words, and what users copy stays in one piece."""

import pytest
from rich.text import Text

from ariacluster.cli.tables_and_bars import wrap_words
from tests.support.cli import Run


@pytest.mark.parametrize(
    "lines",
    [
        ["The files are on", "nas, which is", "offline."],
        ["Then run", "`ariacluster retry a b`.", "It continues."],
        ["`ariacluster ls`", "lists all downloads."],
        ["To follow it:", "ariacluster watch debian.iso"],
        ["Can't read", "https://example.org/a-long-name.zip", "now."],
        ["Its files stay at", "nas:/srv/my holiday.mkv,", "pi:/my holiday.mkv", "(offline)"],
    ],
)
def test_sentence_breaks_between_words(lines: list[str]) -> None:
    assert [line.plain for line in wrap_words(Text(" ".join(lines)), 20)] == lines


async def test_error_fits_the_terminal(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    whole = (await run("add", "list.txt")).err
    monkeypatch.setenv("COLUMNS", "40")
    narrow = (await run("add", "list.txt")).err
    assert narrow.split() == whole.split() and max(map(len, narrow.splitlines())) <= 40 < len(whole)
