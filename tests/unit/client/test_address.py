"""The URL of the node: from `--url`, the environment, or this machine."""

import pytest

from ariacluster.client.address import LOCAL, locate
from ariacluster.domain.errors import InvalidInput


def test_url_option_overrides_the_environment() -> None:
    environ = {"ARIACLUSTER_URL": "http://environ:1"}
    assert locate("http://told:2", environ) == "http://told:2"
    assert locate(None, environ) == "http://environ:1"
    assert locate(None, {}) == locate(None, {"ARIACLUSTER_URL": ""}) == LOCAL == "http://127.0.0.1:8000"


@pytest.mark.parametrize(
    ("known", "url"),
    [
        ("nas", "http://nas:8000"),
        ("nas:8001", "http://nas:8001"),
        ("192.0.2.7", "http://192.0.2.7:8000"),
        ("fd00::12", "http://[fd00::12]:8000"),
        ("[fd00::12]:81", "http://[fd00::12]:81"),
        ("http://nas", "http://nas"),
        ("https://nas.example/aria/", "https://nas.example/aria"),
        (" nas:8000/ ", "http://nas:8000"),
    ],
)
def test_normalize_completes_short_addresses(known: str, url: str) -> None:
    assert locate(known, {}) == url


@pytest.mark.parametrize(
    "known",
    ["", "   ", "ftp://nas", "http://", "nas:port", "nas:99999", "nas:0", "a b", "http://[", "nas?x", "na\x1bs"],
)
def test_invalid_address_names_the_option(known: str) -> None:
    with pytest.raises(InvalidInput) as caught:
        locate(known, {})
    assert caught.value.field == "--url"
