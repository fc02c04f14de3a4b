"""Sizes, speeds, durations and times as text."""

import time
from datetime import UTC, datetime, timedelta

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ariacluster import units


@pytest.mark.parametrize(
    ("count", "shown"),
    [
        (0, "0 B"),
        (999, "999 B"),
        (1000, "1.00 kB"),
        (12_345, "12.3 kB"),
        (123_456, "123 kB"),
        (999_499, "999 kB"),
        (999_500, "1.00 MB"),
        (9_996_000, "10.0 MB"),
        (99_960_000, "100 MB"),
        (1_230_000_000, "1.23 GB"),
        (-5, "0 B"),
    ],
)
def test_format_size_returns_three_digits(count: int, shown: str) -> None:
    assert units.format_size(count) == shown


@given(st.integers(0, 999 * 10**18), st.integers(0, 999 * 10**18))
def test_formatted_numbers_fit_their_columns(one: int, other: int) -> None:
    done, total = sorted((one, other))
    assert len(units.format_size(total)) <= 7
    assert len(units.format_progress(done, total)) <= 12
    assert len(units.format_time_left(total / 10**6)) <= 7


def test_format_progress_uses_unit_of_total() -> None:
    assert units.format_progress(123_000_000, 1_230_000_000) == "0.12/1.23 GB"
    assert units.format_progress(5_000_000, 0) == "5.00 MB"
    assert units.format_progress(0, 0) == ""


def test_format_percent_rounds_down() -> None:
    assert units.format_percent(99.99) == "99%"
    assert units.format_percent(100) == "100%"


@pytest.mark.parametrize(
    ("seconds", "clock", "duration"),
    [
        (5, "0:05", "5 s"),
        (754, "12:34", "12 min 34 s"),
        (3_720, "1:02 h", "1 h 2 min"),
        (7_200, "2:00 h", "2 h"),
        (270_000, "3 d", "3 d 3 h"),
    ],
)
def test_durations_show_largest_units(seconds: int, clock: str, duration: str) -> None:
    assert units.format_time_left(seconds) == clock
    assert units.format_duration(seconds) == duration


@pytest.mark.parametrize(
    ("seconds", "shown"),
    [
        (0.001, "1 s"),
        (119, "119 s"),
        (120, "2 min"),
        (3_600, "60 min"),
        (7_200, "2 h"),
        (100_000, "28 h"),
        (1e7, "116 d"),
    ],
)
def test_format_wait_needs_two_of_its_unit(seconds: float, shown: str) -> None:
    assert units.format_wait(seconds) == shown


@pytest.mark.parametrize(
    ("seconds", "shown"),
    [(-3, "just now"), (0, "just now"), (40, "40 s ago"), (200, "3 min ago"), (8_000, "2 h ago"), (400_000, "4 d ago")],
)
def test_format_age_is_relative_to_now(seconds: int, shown: str) -> None:
    now = datetime(2026, 1, 1, tzinfo=UTC)
    assert units.format_age(now - timedelta(seconds=seconds), now) == shown


@pytest.mark.parametrize(
    ("text", "count"),
    [
        ("0", 0),
        ("5M", 5_000_000),
        ("2GB", 2_000_000_000),
        ("500 kB/s", 500_000),
        ("1.5g", 1_500_000_000),
        ("1Ki", 1024),
        ("1,5 GB", 1_500_000_000),
        ("2MiB", 2 * 1024**2),
        ("7B", 7),
        ("10 Mbit/s", 1_250_000),
        ("10 MBit", 1_250_000),
        ("10 Mbps", 1_250_000),
        ("10 MBps", 10_000_000),
        ("10 Mb/s", 10_000_000),
        ("10mb", 10_000_000),
        ("1 Mibit", 131_072),
        ("0,125 kB", 125),
        ("0.0", 0),
        ("0.1", None),
        ("", None),
        ("-1", None),
        ("M", None),
        ("1,000 MB", None),
        ("5X", None),
        ("5i", None),
        ("1e3", None),
        ("\u0665", None),
    ],
)
def test_parse_size(text: str, count: int | None) -> None:
    assert units.parse_size(text) == count


@given(st.integers(0, 999), st.sampled_from(["B", "kB", "MB", "GB", "TB"]))
def test_parse_size_reads_formatted_size(number: int, unit: str) -> None:
    count = number * 1000 ** ["B", "kB", "MB", "GB", "TB"].index(unit)
    assert units.parse_size(units.format_size(count)) == count
    assert units.parse_size(f"{units.format_size(count)}/s") == count


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        ("0", 0),
        ("90", 90),
        ("1.5", 1.5),
        ("10m", 600),
        ("10min", 600),
        ("1h30m", 5400),
        ("1.5h", 5400),
        ("1,5 h", 5400),
        ("2d", 172_800),
        ("7 days", 604_800),
    ]
    + [(wrong, None) for wrong in ("", "h", "10x", "m10", "10m5", "-5", "1,000 s")],
)
def test_parse_duration(text: str, seconds: float | None) -> None:
    assert units.parse_duration(text) == seconds


@given(st.integers(0, 10**15))
def test_exact_size_loses_nothing(count: int) -> None:
    assert units.parse_size(units.exact_size(count)) == count


@pytest.mark.parametrize("seconds", [0.5, 1, 20, 90, 600, 3600, 86_400, 604_800])
def test_exact_duration_loses_nothing(seconds: float) -> None:
    assert units.parse_duration(units.exact_duration(seconds)) == seconds


def test_parse_time_returns_next_matching_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("TZ", "Europe/Berlin")
    time.tzset()
    try:
        now = datetime(2026, 1, 2, 12, 0, tzinfo=UTC)
        for text, then in (
            ("2h", datetime(2026, 1, 2, 14, 0, tzinfo=UTC)),
            ("18:00", datetime(2026, 1, 2, 17, 0, tzinfo=UTC)),
            ("12:59", datetime(2026, 1, 3, 11, 59, tzinfo=UTC)),
            ("2026-12-24 18:00", datetime(2026, 12, 24, 17, 0, tzinfo=UTC)),
            ("2026-12-24T18:00:00Z", datetime(2026, 12, 24, 18, 0, tzinfo=UTC)),
            ("20261224", datetime(2026, 12, 23, 23, 0, tzinfo=UTC)),
        ):
            assert units.parse_time(text, now) == then
        for wrong in ("", "soon", "25:00", "90", "2026-13-01", "999999999d"):
            assert units.parse_time(wrong, now) is None
    finally:
        monkeypatch.undo()
        time.tzset()
