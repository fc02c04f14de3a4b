"""URL parsing never raises and is the same on every Python version."""

from urllib.parse import urlsplit

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ariacluster.domain.url_parser import Url, decoded, fields, lower, split


@pytest.mark.parametrize(
    ("text", "parts"),
    [
        ("http://one/f?a=b#c", Url("http", None, "one", 80, "/f", "a=b")),
        ("HTTPS://Me:S%40@One:8443", Url("https", "Me:S%40", "one", 8443, "", "")),
        ("ftp://a@b@one//f", Url("ftp", "a@b", "one", 21, "//f", "")),
        ("http://[2001:DB8::1]:81/f", Url("http", None, "[2001:db8::1]", 81, "/f", "")),
        ("http://[fe80::1%25eth0]/f", Url("http", None, "[fe80::1%25eth0]", 80, "/f", "")),
        ("http://one:/f", Url("http", None, "", 0, "/f", "")),
        ("http://one:65536/f", Url("http", None, "", 0, "/f", "")),
        ("http://one:٣/f", Url("http", None, "", 0, "/f", "")),
        ("http://[::1/f", Url("http", None, "", 0, "/f", "")),
        ("http://[::1]x/f", Url("http", None, "", 0, "/f", "")),
        ("http://[::1]@nas/film.mkv", Url("http", "[::1]", "nas", 80, "/film.mkv", "")),
        ("http://[:~sealed@nas/film.mkv", Url("http", "[:~sealed", "nas", 80, "/film.mkv", "")),
        ("http://a\u2100b@one/f", Url("http", "a\u2100b", "one", 80, "/f", "")),
        ("http://\u0130\u212a/f", Url("http", None, "\u0130\u212a", 80, "/f", "")),
        ("magnet:?xt=urn:btih:aa", Url("magnet", None, "", 0, "", "xt=urn:btih:aa")),
        ("urn:sha256:aa", Url("urn", None, "", 0, "sha256:aa", "")),
        ("a b\n\0", Url("", None, "", 0, "a b\n\0", "")),
        ("", Url("", None, "", 0, "", "")),
    ],
)
def test_split(text: str, parts: Url) -> None:
    assert split(text) == parts


@given(st.text() | st.text("htp:/@[]?#%&=\ud800\u2100é0"))
def test_split_reads_any_text(text: str) -> None:
    parts = split(text)
    assert 0 <= parts.port < 65_536
    fields(parts.query, "xt")
    decoded(text)


@given(st.from_regex(r"(https?|ftp)://([a-z]+(:[a-z]*)?@)?[A-Za-z0-9.-]+(:[1-9][0-9]{0,3})?(/[!-~]*)?", fullmatch=True))
def test_split_reads_plain_urls_as_the_standard_library_does(text: str) -> None:
    parts, other = split(text), urlsplit(text)
    assert (parts.scheme, parts.host, parts.path, parts.query) == (
        other.scheme,
        other.hostname,
        other.path,
        other.query,
    )
    assert other.port in (None, parts.port)


def test_only_latin_letters_are_lowered() -> None:
    assert lower("AZÉ\u0130") == "azÉ\u0130"


def test_escapes_are_read_as_utf_8() -> None:
    assert decoded("%C3%a9%zz%2") == "é%zz%2"
    assert decoded("é%ff%C3") == "é\ufffd\ufffd"


def test_fields_of_a_query() -> None:
    assert fields("dn=a+b&dn=&x%74=1&xt=2&=3&dn", "dn") == ["a b"]
    assert fields("x%74=1&xt=2", "xt") == ["1", "2"]
    assert fields("&".join(["a=1"] * 501), "a") == []
