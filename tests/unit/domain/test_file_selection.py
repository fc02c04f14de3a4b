"""File selection accepts only what aria2 interprets the same way."""

import pytest

from ariacluster.domain.documents.file_selection import (
    MAX_FILE_NUMBER,
    METALINK_FILTERS,
    exclude_padding,
    format_ranges,
    parse_ranges,
    same_selection,
    selected_size,
)
from ariacluster.domain.errors import InvalidInput

LENGTHS = (1, 20, 300, 4000)


@pytest.mark.parametrize(
    ("text", "size"),
    [
        ("1", 1),
        ("4", 4000),
        ("1-4", 4321),
        ("4,1", 4001),
        ("2-3,1-2", 321),
        ("3,3", 300),
        (" 1 , 3 - 4 ", 4301),
        ("02", 20),
    ],
)
def test_selected_files_are_counted_once(text: str, size: int) -> None:
    assert selected_size(LENGTHS, {"select-file": text}) == size


def test_no_selection_means_all_files() -> None:
    assert selected_size(LENGTHS, {}) == 4321


@pytest.mark.parametrize(
    "text",
    ["", " ", ",", "1,", ",1", "1,,2", "0", "0-1", "3-1", "-2", "2-", "1-2-3", "+1", "x", "1;2", "1.0", "²", "１", "1\n",
     str(MAX_FILE_NUMBER + 1), f"1-{MAX_FILE_NUMBER + 1}", "9" * 4000],
)  # fmt: skip
def test_invalid_selection_error_names_the_option(text: str) -> None:
    with pytest.raises(InvalidInput, match="such as 1,3-5") as caught:
        parse_ranges(text)
    assert caught.value.field == "options.select-file"


@pytest.mark.parametrize(
    ("lengths", "text", "allowed"),
    [(LENGTHS, "5", "from 1 to 4"), (LENGTHS, "2-5,1", "from 1 to 4"), ((7,), "2", "Use 1 or omit the option")],
)
def test_unknown_file_error_lists_the_valid_ones(lengths: tuple[int, ...], text: str, allowed: str) -> None:
    for sifting in ({}, {METALINK_FILTERS[0]: "de"}):
        with pytest.raises(InvalidInput, match=allowed) as caught:
            selected_size(lengths, {"select-file": text, **sifting})
        assert caught.value.field == "options.select-file"


@pytest.mark.parametrize("name", METALINK_FILTERS)
def test_all_files_count_if_aria2_filters_first(name: str) -> None:
    assert selected_size(LENGTHS, {"select-file": "1", name: "x"}) == 4321
    assert not same_selection({"select-file": "1"}, {"select-file": "1", name: "x"})


def test_other_options_do_not_affect_the_selection() -> None:
    assert same_selection({"select-file": "1", "split": "2"}, {"select-file": "1"})
    assert not same_selection({}, {"select-file": "1"})


@pytest.mark.parametrize(
    ("text", "padding", "left"),
    [
        (None, {2, 5}, f"1-1,3-4,6-{MAX_FILE_NUMBER}"),
        (None, {1, 2}, f"3-{MAX_FILE_NUMBER}"),
        ("1-4,6", {2, 3, 6}, "1-1,4-4"),
        ("2", {2}, "2"),
        ("3-3", {1}, "3-3"),
    ],
)
def test_padding_is_never_selected(text: str | None, padding: set[int], left: str) -> None:
    assert exclude_padding(text, padding) == left


def test_overlapping_ranges_name_each_file_once() -> None:
    assert parse_ranges("2-9,1-5,3,1-5,12") == [range(5), range(5, 9), range(11, 12)]


def test_formatted_ranges_span_padding_files() -> None:
    offered = range(1, 10_000, 2)
    assert format_ranges(set(offered) - {3}, offered) == "1,5-9999"
