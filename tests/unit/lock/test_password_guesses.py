"""Guessing is slow, and doesn't keep the owner out."""

import asyncio
import operator

import pytest

from ariacluster.domain.errors import TooManyGuesses
from ariacluster_node.lock import password_guesses
from ariacluster_node.lock.password_guesses import FREE_GUESSES, FREE_NETWORK_GUESSES, MAX_DELAY_S, PasswordGuesses
from tests.support.fakes.clock import FakeClock


@pytest.fixture(autouse=True)
def _plain_passwords(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(password_guesses, "verify_password", operator.eq)


async def checked(guesses: PasswordGuesses, addresses: list[str]) -> int:
    """Guess from all addresses at once, and return how many guesses were checked."""
    results = await asyncio.gather(
        *(guesses.verify("wrong", "right", one) for one in addresses), return_exceptions=True
    )
    return results.count(False)


async def test_delay_doubles_for_the_guesser_only() -> None:
    clock = FakeClock()
    guesses = PasswordGuesses(clock)
    assert await checked(guesses, ["10.0.0.6"] * 50) == FREE_GUESSES
    for delay in (1, 2, 4, 8, 16, 32, 64, 128, 256, MAX_DELAY_S, MAX_DELAY_S):
        clock.advance(delay - 0.5)
        with pytest.raises(TooManyGuesses):
            await guesses.verify("right", "right", "::ffff:10.0.0.6")
        assert await guesses.verify("right", "right", "10.0.0.7")
        clock.advance(0.5)
        assert await checked(guesses, ["10.0.0.6"] * 5) == 1
    assert await guesses.verify("new", "new", "10.0.0.6"), "a new password ends the delay"


async def test_new_ipv6_addresses_neither_help_nor_lock_the_owner_out() -> None:
    guesses = PasswordGuesses(FakeClock())
    assert await guesses.verify("right", "right", "fd00::1:1")
    assert await checked(guesses, [f"fd00::{number}" for number in range(200)]) == FREE_NETWORK_GUESSES
    assert await guesses.verify("right", "right", "fd00::1:1")


async def test_known_address_overtakes_guessers() -> None:
    guesses = PasswordGuesses(FakeClock())
    assert await guesses.verify("right", "right", "10.0.1.1")
    queue = [asyncio.create_task(guesses.verify("wrong", "right", f"10.0.0.{number}")) for number in range(100)]
    assert await asyncio.create_task(guesses.verify("right", "right", "10.0.1.1"))
    assert sum(guess.done() for guess in queue) < 5
    await asyncio.gather(*queue)
