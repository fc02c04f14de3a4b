"""The secrets in a task, and their names."""

import base64
from contextlib import nullcontext

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ariacluster.credential_detection import (
    check_inherited,
    display_option,
    is_public_request,
    is_trusted,
    map_secrets,
    redact_message,
    redact_url,
    secret_fields,
    with_links,
)
from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.task_spec import TaskSpec

FULL = TaskSpec(
    urls=("https://ada:p%40ss@one:8443/f?a=b@c", "http://two/f", "ftp://ada@three/f"),
    headers=("Cookie: sid=1", "authorization:Bearer x"),
    options={
        "http-passwd": "a",
        "header": "X-Key: b",
        "all-proxy": "http://me:c@proxy:3128",
        "http-proxy": "me:d@proxy",
        "https-proxy": "proxy:3128",
        "no-proxy": "one,two",
        "split": "4",
    },
)


def test_secrets_are_named_and_other_fields_unchanged() -> None:
    assert secret_fields(FULL) == [
        "password of the link",
        "header Cookie",
        "header authorization",
        "http-passwd",
        "header X-Key",
        "password of all-proxy",
        "password of http-proxy",
    ]
    hidden = map_secrets(FULL, lambda secret: f"<{len(secret)}>")
    assert hidden.urls == ("https://ada:<6>@one:8443/f?a=b@c", *FULL.urls[1:])
    assert hidden.headers == ("Cookie: <5>", "authorization: <8>")
    assert hidden.options == {
        "http-passwd": "<1>",
        "header": "X-Key: <1>",
        "all-proxy": "http://me:<1>@proxy:3128",
        "http-proxy": "me:<1>@proxy",
        "https-proxy": "proxy:3128",
        "no-proxy": "one,two",
        "split": "4",
    }


@pytest.mark.parametrize("url", ["http://one/f", "magnet:?xt=urn:btih:x:y@z", "http://one/a:b@c", "http://one?x=:@"])
def test_spec_without_secrets_is_returned_unchanged(url: str) -> None:
    spec = TaskSpec(urls=(url,), options={"split": "4"})
    assert map_secrets(spec, str.upper) is spec
    assert secret_fields(spec) == []


@pytest.mark.parametrize(
    ("url", "shown"),
    [
        ("https://one/f?id=7&file=ubuntu-24.04.iso", "https://one/f?id=7&file=ubuntu-24.04.iso"),
        ("https://one/f?X-Amz-Signature=ab12&x=1#y", "https://one/f?X-Amz-Signature=***&x=1#y"),
        ("https://one/f?u=1b2c3d4e5f6a7b8c9d0e1f", "https://one/f?u=***"),
        ("https://ghp_0123456789abcdefghij@one/f", "https://***@one/f"),
        ("https://ghp_0123456789abcdefghij:x@one/f", "https://***:***@one/f"),
        ("ftp://ada@one/f", "ftp://ada@one/f"),
        ("ftp://ada@example.org:word@one/f", "ftp://ada@example.org:***@one/f"),
        ("http://one/f?next=https%3A%2F%2Ftwo%2Fg%3Ftoken%3Da&x=1", "http://one/f?next=***&x=1"),
        ("magnet:?dn=a&tr=http%3A%2F%2Ft%2Fannounce%3Fpasskey%3Dab", "magnet:?dn=a&tr=***"),
        (
            "magnet:?xt=urn:btih:0123456789abcdef0123456789abcdef01234567&dn=a&tr=http%3A%2F%2Ft%2F0123456789abcdef%2Fannounce",
            "magnet:?xt=urn:btih:0123456789abcdef0123456789abcdef01234567&dn=a&tr=http%3A%2F%2Ft%2F***%2Fannounce",
        ),
    ],
)
def test_links_are_shown_without_secrets(url: str, shown: str) -> None:
    assert redact_url(url) == shown
    assert redact_message(f"Failed: {url} (403)") == f"Failed: {shown} (403)"


def test_passwords_are_removed_from_messages() -> None:
    text = "Failed: HTTP://me:s:e@c@one/f and ftp://a:b@c, but not me:x@y, http://one/a:b@c"
    assert redact_message(text) == "Failed: HTTP://me:***@one/f and ftp://a:***@c, but not me:x@y, http://one/a:b@c"
    assert redact_message("a" * 50_000 + "@") == "a" * 50_000 + "@"


def test_options_are_shown_without_secrets() -> None:
    known = {key: display_option(key, value) for key, value in FULL.options.items()}
    assert known["http-passwd"] == "***" and known["header"] == "X-Key: ***" and known["split"] == "4"
    assert known["http-proxy"] == "me:***@proxy" and known["https-proxy"] == "proxy:3128"


@pytest.mark.parametrize(
    ("url", "trusted"),
    [
        ("http://one:80/other", True),
        ("https://one/f", True),
        ("http://two:8080/g", True),
        ("http://one:8080/f", False),
        ("https://one:8443/f", False),
        ("https://two:8080/f", True),
        ("https://two/f", False),
        ("ftp://one/f", False),
        ("http://two/f", False),
        ("http://two.one/f", False),
        ("http://one@evil/f", False),
        ("http://evil/http://one/f", False),
        ("magnet:?xt=urn:btih:" + "a" * 40, False),
    ],
)
def test_secrets_only_apply_to_the_same_server(url: str, trusted: bool) -> None:
    spec = TaskSpec(
        urls=("http://one/f", "http://two:8080/f"),
        headers=("Cookie: a", "User-Agent: b"),
        options={"http-passwd": "c", "header": "X-Token: d", "split": "4"},
    )
    assert is_trusted(url, spec.urls) is trusted
    changed = with_links(spec, [url, "http://one/f"])
    assert (changed.headers, changed.options) == (
        (spec.headers, spec.options) if trusted else (("User-Agent: b",), {"split": "4"})
    )


@pytest.mark.parametrize(
    ("old", "new", "changes"),
    [
        ({}, {"all-proxy": "http://evil"}, True),
        ({"all-proxy": "http://good"}, {"all-proxy": "http://evil"}, True),
        ({"all-proxy": "http://good", "no-proxy": "one"}, {"all-proxy": "http://good"}, True),
        ({"all-proxy": "http://good"}, {}, True),
        ({}, {"all-proxy": "true"}, True),
        ({}, {"header": "Host: evil"}, True),
        ({"ssh-host-key-md": "md5=" + 32 * "0"}, {}, True),
        ({}, {"bt-tracker": "http://evil"}, True),
        ({"all-proxy": "http://good", "split": "2"}, {"all-proxy": "http://good", "split": "4"}, False),
        ({}, {"all-proxy": ""}, True),  # it switches off the proxy of the node
    ],
)
def test_options_that_could_leak_secrets(old: dict[str, str], new: dict[str, str], changes: bool) -> None:
    before, after = (TaskSpec(urls=("http://one/f?token=a",), options=options) for options in (old, new))
    check_inherited(after, before, entered=after)
    with pytest.raises(InvalidInput, match="token of the link") if changes else nullcontext():
        check_inherited(after, before, entered=TaskSpec(urls=(), options=new))


PIECES = [
    "http://",
    "magnet:?",
    "tr=",
    "token=",
    "a=",
    "%2F",
    "%3D",
    "%3F",
    "%40",
    "0123456789abcdef",
    "x" * 16,
    *"/?&;#:@,~-=",
]
TEXTS = st.lists(st.sampled_from(PIECES), max_size=12).map("".join)


@given(TEXTS, TEXTS)
def test_exactly_the_hidden_text_is_encrypted(url: str, value: str) -> None:
    names = ("referer", "bt-tracker", "all-proxy", "http-user")
    spec = TaskSpec(urls=(url,), headers=(f"Referer: {value}",), options=dict.fromkeys(names, value))
    stored = map_secrets(spec, lambda secret: "~" + base64.b32encode(f"{secret:!>20}".encode()).decode().strip("="))
    restored = map_secrets(
        stored, lambda text: base64.b32decode(text[1:] + "=" * (-len(text[1:]) % 8)).decode().lstrip("!")
    )
    assert restored == spec
    assert map_secrets(stored, lambda _: "***") == map_secrets(spec, lambda _: "***")


@pytest.mark.parametrize(
    ("spec", "is_public"),
    [
        (TaskSpec(urls=("https://host/a.iso",), headers=("User-Agent: me",)), True),
        (TaskSpec(urls=(f"https://host/org/gpt4all7b/resolve/{'1a' * 20}/a.bin",)), True),
        (TaskSpec(urls=("https://host/a.iso",), headers=("Cookie: a=b",)), False),
        (TaskSpec(urls=("https://host/a.iso",), options={"http-user": "ada"}), False),
        (TaskSpec(urls=("https://host/a.iso",), options={"all-proxy": "http://office:3128"}), False),
        (TaskSpec(urls=("https://host/a.iso", "ftp://ada@host/a.iso")), False),
        (TaskSpec(urls=("https://host/a.iso?e=1&h=2",)), False),
        (TaskSpec(urls=("https://host/s/4fPq8Zr2Lm9Xw7Kd/a.iso",)), False),
        (TaskSpec(urls=("https://download.host/LibreOffice/releases/20240131/My%20Documents_x86_64.iso",)), True),
        (TaskSpec(urls=("https://host/4fPq8Zr2Lm9Xw7K/a.iso",)), False),
        (TaskSpec(urls=("https://host/kTfPqZrLmXwKdaB/a.iso",)), False),
        (TaskSpec(urls=("https://host/index.php/s/holiday/download",)), False),
        (TaskSpec(urls=("https://host/4fPq8Zr2Lm9Xw7Kd/tree/a.iso",)), False),
        (TaskSpec(urls=("https://4fpq8zr2lm.host/a.iso",)), False),
    ],
)
def test_request_is_public_only_if_anybody_could_make_it(spec: TaskSpec, is_public: bool) -> None:
    assert is_public_request(spec) == is_public
