"""Guessing is slow from any number of addresses, and doesn't keep the owner out."""

import asyncio
from pathlib import Path

import pytest

from ariacluster.domain.errors import TooManyGuesses
from ariacluster_node.cluster.data_folder import DataFolder
from ariacluster_node.lock.guess_limit import FORGET_AFTER_S, FREE_GUESSES, MAX_DELAY_S, GuessLimit
from tests.support.fakes.clock import FakeClock

LAN = [f"10.0.0.{number}" for number in range(100)]


class Door:
    """A secret behind a limit."""

    def __init__(self, folder: Path) -> None:
        self.clock, self.secret = FakeClock(), "right"
        self.limit = GuessLimit("password", DataFolder(folder), self.clock)

    async def opens(self, address: str, guess: str = "right") -> bool:
        return await self.limit.check(address, self.secret, lambda: asyncio.sleep(0, guess == self.secret))

    async def checked(self, addresses: list[str]) -> int:
        """Guess from all addresses at once, and return how many guesses were checked."""
        results = await asyncio.gather(*(self.opens(address, "wrong") for address in addresses), return_exceptions=True)
        return results.count(False)


@pytest.fixture
def door(tmp_path: Path) -> Door:
    return Door(tmp_path)


@pytest.mark.parametrize("addresses", [LAN, ["10.0.0.6"] * 50, [f"fd00:{number}::1" for number in range(100)]])
async def test_new_addresses_share_a_delay_that_doubles(door: Door, addresses: list[str]) -> None:
    assert await door.opens("10.0.1.1")
    assert await door.checked(addresses) == FREE_GUESSES
    for delay in (1, 2, 4, 8, 16, 32, 64, 128, 256, MAX_DELAY_S, MAX_DELAY_S):
        door.clock.advance(delay - 0.5)
        with pytest.raises(TooManyGuesses, match="ariacluster ui"):
            await door.opens("10.0.2.2")
        assert await door.opens("::ffff:10.0.1.1")
        door.clock.advance(0.5)
        assert await door.checked(addresses) == 1
    door.clock.advance(FORGET_AFTER_S)
    assert await door.checked(addresses) == FREE_GUESSES


async def test_login_gives_a_guesser_no_further_guesses(door: Door) -> None:
    assert await door.checked(LAN) == FREE_GUESSES
    door.clock.advance(1)
    assert await door.opens("10.0.1.1")
    assert await door.checked(LAN) == 1


async def test_known_address_has_a_delay_of_its_own(door: Door) -> None:
    assert await door.opens("10.0.1.1")
    assert await door.checked(["10.0.1.1"] * 10) == FREE_GUESSES
    assert await door.opens("10.0.1.2")


async def test_address_is_still_known_after_a_restart(door: Door, tmp_path: Path) -> None:
    assert await door.opens("10.0.1.1")
    restarted = Door(tmp_path)
    assert await restarted.checked(LAN) == FREE_GUESSES
    assert await restarted.opens("10.0.1.1")


async def test_addresses_that_knew_the_old_secret_share_a_delay_but_not_that_of_strangers(door: Door) -> None:
    former = [f"10.0.1.{number}" for number in range(10)]
    assert all([await door.opens(address) for address in former])
    assert await door.checked(LAN) == FREE_GUESSES
    door.secret = "new"
    assert await door.checked(LAN) == FREE_GUESSES, "a new secret ends the delay"
    assert await door.opens(former[0], "new")
    assert await door.checked(former[1:]) == FREE_GUESSES


async def test_guess_counts_if_the_guesser_hangs_up(door: Door) -> None:
    for address in LAN[:FREE_GUESSES]:
        has_begun = asyncio.Event()

        async def never_ends(has_begun: asyncio.Event = has_begun) -> bool:
            has_begun.set()
            return await asyncio.Event().wait()

        guess = asyncio.create_task(door.limit.check(address, door.secret, never_ends))
        await has_begun.wait()
        guess.cancel()
        await asyncio.gather(guess, return_exceptions=True)
    assert await door.checked(LAN) == 0
