"""The cipher for the secrets of tasks."""

import re

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ariacluster.domain.errors import Unavailable
from ariacluster_node.state.credential_encryption import decrypt_text, encrypt_text

KEY, OTHER = b"k" * 32, b"o" * 32


@given(text=st.text(alphabet=st.characters(exclude_categories=["Cs"], exclude_characters="\0")))
def test_encryption_is_reversible_and_deterministic(text: str) -> None:
    sealed = encrypt_text(KEY, text)
    assert re.fullmatch(r"[A-Za-z0-9_-]+", sealed)
    assert decrypt_text(KEY, sealed) == text
    assert encrypt_text(KEY, text) == sealed


@pytest.mark.parametrize("text", ["", "s3cret", "é☃" * 500])
def test_wrong_key_cannot_decrypt(text: str) -> None:
    sealed = encrypt_text(KEY, text)
    assert len(text) < 4 or text not in sealed
    assert encrypt_text(OTHER, text) != sealed
    for key, damaged in ((OTHER, sealed), (KEY, ""), (KEY, "~"), (KEY, "é"), (KEY, sealed[4:])):
        with pytest.raises(Unavailable):
            decrypt_text(key, damaged)


def test_any_changed_character_is_detected() -> None:
    sealed = encrypt_text(KEY, "s3cret")
    for place, sign in enumerate(sealed[:-1]):
        damaged = sealed[:place] + ("A" if sign != "A" else "B") + sealed[place + 1 :]
        with pytest.raises(Unavailable):
            decrypt_text(KEY, damaged)


def test_encryption_uses_a_derived_key() -> None:
    """A fixed value: existing secrets must still decrypt after an update."""
    assert decrypt_text(b"\0" * 32, encrypt_text(b"\0" * 32, "s3cret")) == "s3cret"
    assert encrypt_text(b"\0" * 32, "s3cret") == PINNED


PINNED = "UlMWlj3RbGElPmSYJQWYCpiwcUuDnQ"
