"""Typed values are read as users mean them, or refused with the cause."""

from collections.abc import Callable
from functools import partial

import pytest

from ariacluster.domain.errors import InvalidInput
from ariacluster.messages import split
from ariacluster.protocol.lock import check_new_password
from ariacluster.protocol.text_values import (
    read_data_caps,
    read_duration,
    read_size,
    read_speed,
    read_tag_option,
    read_tags,
    split_addresses,
)


def cause(read: Callable[[], object], field: str) -> str:
    with pytest.raises(InvalidInput) as caught:
        read()
    assert caught.value.field == field
    return split(caught.value.message)[0]


@pytest.mark.parametrize(
    ("read", "text", "value"),
    [
        (read_speed, "0", 0),
        (read_speed, " 10 Mbit/s ", 1_250_000),
        (read_speed, "50 B/s", 50),
        (read_speed, "5M", 5_000_000),
        (read_size, "1,5 GB", 1_500_000_000),
        (read_size, "0.125 GB", 125_000_000),
        (read_duration, "1,5 h", 5400),
        (read_duration, "0", 0),
    ],
)
def test_form_reads_a_value_with_its_unit(read: Callable[..., float], text: str, value: float) -> None:
    assert read(text, "limit", needs_unit=True) == value


@pytest.mark.parametrize("read", [read_size, read_speed, read_duration])
@pytest.mark.parametrize(
    ("text", "code"), [("50", "input.no_unit"), ("0.1", "input.no_unit"), ("1.500 m", "input.ambiguous_number")]
)
def test_form_refuses_what_it_would_have_to_guess(read: Callable[..., float], text: str, code: str) -> None:
    assert cause(partial(read, text, "limit", needs_unit=True), "limit") == code


def test_plain_numbers_keep_their_meaning_outside_of_forms() -> None:
    assert (read_speed("50", ""), read_size("1.500 MB", ""), read_duration("90", "")) == (50, 1_500_000, 90)


@pytest.mark.parametrize(
    ("text", "code"),
    [
        ("0.1", "input.below_byte"),
        ("1 bit/s", "input.below_byte"),
        ("1,000 MB", "input.ambiguous_number"),
        ("fast", "limits.speed_invalid"),
    ],
)
def test_wrong_speed_is_refused_with_its_cause(text: str, code: str) -> None:
    assert cause(partial(read_speed, text, "limit"), "limit") == code


@pytest.mark.parametrize(
    ("text", "caps"),
    [
        ("", {}),
        ("900, lte=900", {"default": 900, "lte": 900}),
        ("900,5g=1kB", {"default": 900, "5g": 1000}),
        ("lte=20000000000,1TB", {"lte": 2 * 10**10, "default": 10**12}),
        ("lte=1,5 kB", {"lte": 1500}),
        ("1,5kB,4g modem=2,5kB", {"default": 1500, "4g modem": 2500}),
    ],
)
def test_data_caps_are_read(text: str, caps: dict[str, int]) -> None:
    assert read_data_caps(text) == caps


@pytest.mark.parametrize(
    ("text", "code"),
    [
        ("500", "input.no_unit"),
        ("1 TB, lte=20", "input.no_unit"),
        ("lte=1,500 GB", "input.ambiguous_number"),
        ("1 TB lte=20 GB", "input.data_cap"),
        ("1 TB, 2 TB", "input.data_cap"),
    ],
)
def test_wrong_data_cap_is_refused_with_its_cause(text: str, code: str) -> None:
    assert cause(partial(read_data_caps, text, needs_unit=True), "data_cap") == code


@pytest.mark.parametrize(
    ("text", "tags"),
    [
        (" ", {}),
        ("vpn=yes gpu=yes", {"vpn": "yes", "gpu": "yes"}),
        ("vpn = yes  gpu = yes, ", {"vpn": "yes", "gpu": "yes"}),
        ("vpn= gpu=yes", {"vpn": "", "gpu": "yes"}),
        ("place=living room\ngpu=yes\n", {"place": "living room", "gpu": "yes"}),
        ("a=1,\nb = 2=3", {"a": "1", "b": "2=3"}),
    ],
)
def test_tags_are_separated_by_commas_or_spaces(text: str, tags: dict[str, str]) -> None:
    assert read_tags(text, "tags") == tags


def test_single_tag_of_an_option_may_have_commas() -> None:
    assert read_tag_option("place=attic, left", "--tag") == {"place": "attic, left"}
    assert read_tag_option("vpn=yes,gpu=yes", "--tag") == {"vpn": "yes", "gpu": "yes"}


@pytest.mark.parametrize("text", ["gpu", "=yes", "vpn=yes, gpu"])
def test_tag_needs_a_key_and_an_equals_sign(text: str) -> None:
    assert cause(partial(read_tags, text, "prefer_tags"), "prefer_tags") == "input.not_a_tag"


@pytest.mark.parametrize("separator", [",", ", ", " ", " , ", ";", "\n"])
def test_addresses_are_split_but_keep_their_own_commas(separator: str) -> None:
    addresses = ["https://example.org/one", "mailto://example.org?to=a@example.org,b@example.org", "ntfy://topic"]
    assert split_addresses(separator.join(addresses) + separator) == addresses


def test_new_password_is_not_only_spaces() -> None:
    assert cause(partial(check_new_password, " " * 9), "password") == "auth.blank_password"
    check_new_password(" two words ")
