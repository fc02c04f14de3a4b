"""The options passed to aria2 for a download."""

from pathlib import Path

import pytest

from ariacluster.domain.seeding import wants_seeding
from ariacluster_node.aria2.command_line import global_options
from ariacluster_node.aria2.download_options import Aria2Job, options_of
from ariacluster_node.aria2.interface import Aria2Limits

ONE = ("http://a/x",)
TWO = ("http://a/x", "https://a:8443/x", "http://b/x")


def connection_options(
    *, urls: tuple[str, ...] = ONE, connections: int = 0, options: dict[str, str] | None = None
) -> tuple[str | None, str | None]:
    """Return `max-connection-per-server` and `split`, None if unset."""
    job = Aria2Job(gid="a", urls=urls, folder=Path("/f"), connections=connections, options=options or {})
    text = options_of(job)
    return text.get("max-connection-per-server"), text.get("split")


def test_options_are_unchanged_without_a_limit() -> None:
    assert connection_options() == (None, None)
    assert connection_options(options={"split": "3"}) == (None, "3")


@pytest.mark.parametrize(
    ("connections", "urls", "options", "both"),
    [
        (1, ONE, {}, ("1", "1")),
        (4, ONE, {}, ("4", "4")),
        (12, ONE, {}, ("12", "8")),
        (40, ONE, {}, ("16", "8")),
        (3, TWO, {}, ("3", "6")),  # two hosts, three links
        (2, ONE, {"split": "16"}, ("2", "2")),
        (6, TWO, {"split": "16"}, ("6", "12")),
        (6, TWO, {"split": "2", "max-connection-per-server": "1"}, ("1", "2")),
        (6, ONE, {"max-connection-per-server": "9"}, ("6", "6")),
    ],
)
def test_connections_per_origin_are_capped(
    connections: int, urls: tuple[str, ...], options: dict[str, str], both: tuple[str, str]
) -> None:
    assert connection_options(connections=connections, urls=urls, options=options) == both


def test_invalid_values_are_left_for_aria2_to_refuse() -> None:
    assert connection_options(connections=2, options={"split": "many"}) == ("2", "many")


def test_download_ends_although_its_task_is_to_seed() -> None:
    options = options_of(
        Aria2Job(gid="a", urls=ONE, folder=Path("/f"), options={"seed-ratio": "1.5", "seed-time": "3"})
    )
    assert not options.keys() & {"seed-ratio", "seed-time"}


@pytest.mark.parametrize(
    ("options", "seeds"),
    [
        ({}, False),
        ({"seed-time": "0"}, False),
        ({"seed-time": "0.0"}, False),
        ({"seed-time": "0.5"}, True),
        ({"seed-time": "10"}, True),
        ({"seed-ratio": "1.0"}, True),
        ({"seed-ratio": "1.0", "select-file": "2"}, True),
    ],
)
def test_options_decide_whether_to_seed(options: dict[str, str], seeds: bool) -> None:
    assert wants_seeding(options) is seeds


def test_aria2_is_not_asked_to_remove_unselected_files() -> None:
    options = {"select-file": "1", "bt-remove-unselected-file": "true"}
    assert "bt-remove-unselected-file" not in options_of(
        Aria2Job(gid="a", urls=ONE, folder=Path("/f"), options=options)
    )


def test_limits_are_valid_for_aria2() -> None:
    assert global_options(Aria2Limits(slots=0, download_limit=5)) == {
        "max-concurrent-downloads": "1",
        "max-overall-download-limit": "5",
        "max-overall-upload-limit": "0",
    }


@pytest.mark.parametrize(("given", "used"), [("64", "64"), ("2000000000", "256")])
def test_split_is_limited(given: str, used: str) -> None:
    assert options_of(Aria2Job(gid="a", urls=ONE, folder=Path("/f"), options={"split": given}))["split"] == used
