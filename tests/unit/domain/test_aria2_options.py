"""The allow-list has no option that names a path or a program, or that affects all of aria2."""

import re

from ariacluster.domain.aria2_options import ALLOWED, DOWNLOAD_OPTIONS, REFUSED
from ariacluster.messages import to_text


def test_no_option_is_both_allowed_and_refused() -> None:
    assert not ALLOWED & REFUSED.keys()


def test_nothing_dangerous_is_allowed() -> None:
    dangerous = re.compile(
        r"^(on-|rpc-|enable-rpc|dir$|out$|gid$|log|conf-path|input-file|daemon|stop|save-|load-|netrc|dht-|listen-port"
        r"|index-out|max-overall|max-concurrent|interface|.*-path$|.*certificate$|.*private-key|continue|allow-overwrite)"
    )
    assert {option for option in ALLOWED if dangerous.match(option)} == set()


def test_options_are_spelled_as_aria2_does() -> None:
    assert all(re.fullmatch(r"[a-z0-9]+(-[a-z0-9]+)*", option) for option in ALLOWED | REFUSED.keys())


def test_values_of_every_allowed_option_are_known() -> None:
    assert DOWNLOAD_OPTIONS.keys() >= ALLOWED
    assert all(value.expected for value in DOWNLOAD_OPTIONS.values())


def test_every_refusal_has_its_reason() -> None:
    assert all(to_text(reason).endswith(".") for reason in REFUSED.values())
