"""Untrusted text on the terminal: no markup, no control characters."""

import io
import json
import unicodedata

import msgspec
from hypothesis import example, given
from hypothesis import strategies as st
from rich.cells import cell_len

from ariacluster.cli.output import Output
from ariacluster.cli.safe_text import elide, json_safe, plain
from ariacluster.cli.tables_and_bars import Cell, Column, table

JOINERS = "\u200c\u200d"
ANY_TEXT = st.text(st.characters(), max_size=60)
NASTY = st.text(
    st.sampled_from("a[/]red\x1b\x07\x7f\x9b\n\r\t\u202e\u2066\u200b\u200d\u200c\ufeff\u0301日👩🏽🚀\ufe0f:"),
    max_size=40,
)


def harmless(char: str) -> bool:
    return unicodedata.category(char) not in ("Cc", "Cf", "Cs", "Zl", "Zp") or char in JOINERS


@given(ANY_TEXT | NASTY)
@example("\x1b]0;owned\x07\x1b[2J")
@example("\u202egnp.exe")
@example("\ud800")
def test_plain_text_has_no_control_characters(text: str) -> None:
    assert all(harmless(char) for char in plain(text))


@given(st.text(st.characters(categories=["L", "N", "P", "S", "Zs"]), max_size=60))
@example("[red]x[/red] :smile: \\[bold] 日本語 עברית 🇬🇧")
def test_plain_keeps_harmless_text(text: str) -> None:
    assert plain(text) == text


def test_plain_escapes_unsafe_characters() -> None:
    assert plain("a\x1b[31m\x7f\x9b\u202e\n") == "a\\x1b[31m\\x7f\\x9b\\u202e\\n"
    assert plain("👩🏽\u200d🚀 می\u200cخواهم") == "👩🏽\u200d🚀 می\u200cخواهم"
    assert plain("a\u200db") == "a\\u200db"
    assert "\u0301" * 5 not in plain("e" + "\u0301" * 50)


@given(ANY_TEXT | NASTY, st.integers(0, 40))
@example("\x80\U0001f3fb\ufe0f\x1f", 8)
def test_elide_keeps_both_ends(text: str, width: int) -> None:
    shown = elide(text, width)
    assert cell_len(shown) <= width
    assert all(harmless(char) for char in shown)
    if cell_len(plain(text)) <= width:
        assert shown == plain(text)
    elif width > 0:
        head, _, tail = shown.partition("…")
        assert plain(text).startswith(head)
        assert plain(text).endswith(tail)


TEXT_ON_THE_WIRE = st.text(max_size=60) | NASTY
"""Without lone surrogates: UTF-8 has none."""


@given(
    st.recursive(
        TEXT_ON_THE_WIRE | st.integers(), lambda inner: st.lists(inner) | st.dictionaries(NASTY, inner), max_leaves=10
    )
)
def test_json_safe_keeps_the_value(value: object) -> None:
    encoded = msgspec.json.encode(value).decode()
    safe = json_safe(encoded)
    assert json.loads(safe) == json.loads(encoded) == json.loads(json_safe(encoded, ascii_only=True))
    assert all(harmless(char) for char in safe)
    assert json_safe(encoded, ascii_only=True).isascii()


@given(st.lists(st.tuples(NASTY | ANY_TEXT, NASTY), max_size=4), st.integers(20, 100))
def test_table_rows_fit_the_width(rows: list[tuple[str, str]], width: int) -> None:
    columns = [Column("NAME", min_width=8), Column("N", right=True, min_width=4)]
    lines = table(columns, [[Cell(name), Cell(other)] for name, other in rows], width)
    assert len(lines) >= len(rows) + 1
    for line in lines:
        assert line.cell_len <= width
        assert all(harmless(char) for char in line.plain)


@given(NASTY)
def test_console_ignores_markup(text: str) -> None:
    out = io.StringIO()
    output = Output("table", out, out)
    output.lines(table([Column("NAME")], [[Cell("a" + text)]], 1000, titles=False))
    output.note(text)
    assert out.getvalue() == f"a{plain(text)}\n{plain(text)}\n"


def test_narrow_table_drops_less_important_columns() -> None:
    columns = [Column("NAME", min_width=6), Column("SIZE", right=True, priority=2), Column("AGE", priority=1)]
    rows = [[Cell("a-rather-long-name"), Cell("1 GB"), Cell("now")], [Cell("b"), Cell("12 GB"), Cell("now")]]
    assert [line.plain for line in table(columns, rows, 40)] == [
        "NAME                 SIZE  AGE",
        "a-rather-long-name   1 GB  now",
        "b                   12 GB  now",
    ]
    assert [line.plain for line in table(columns, rows, 20)] == [
        "NAME       SIZE  AGE",
        "a-rather   1 GB  now",
        "-long-na",
        "me",
        "b         12 GB  now",
    ]
    assert [line.plain for line in table(columns, rows, 13)] == [
        "NAME     SIZE",
        "a-rath   1 GB",
        "er-lon",
        "g-name",
        "b       12 GB",
    ]
    assert [line.plain for line in table(columns, rows, 8)] == ["NAME", "a-rather", "-long-na", "me", "b"]
