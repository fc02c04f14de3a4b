"""Check passwords one at a time, with a delay that grows for each client that guesses wrong."""

import asyncio
import math
from contextlib import nullcontext
from typing import NamedTuple

from ariacluster.domain.errors import TooManyGuesses
from ariacluster.protocol.quotas import ConcurrencyLimit, client_of
from ariacluster_node.state.cluster_state import drop_oldest
from ariacluster_node.system.clock import Clock
from ariacluster_node.system.concurrency import finish_in_thread
from ariacluster_node.system.passwords import verify_password

FREE_GUESSES = 3
"""After this many wrong passwords, an address waits for one second, and twice as long after each further one."""

FREE_NETWORK_GUESSES = 30
"""The same for an IPv6 network, in which a machine can take any number of addresses. The owner may be in it, too, so this
doesn't apply to addresses that have logged in before."""

MAX_DELAY_S = 300

FORGET_AFTER_S = 3_600
"""Time without a wrong password after which a client starts afresh. Waiting for it gains a guesser nothing."""

MAX_CLIENTS = 10_000
"""Clients that are remembered; they take about 2 MB."""


class Failures(NamedTuple):
    """Wrong passwords in a row, and the monotonic time of the last one in seconds."""

    number: int = 0
    at: float = -math.inf


class PasswordGuesses:
    """Limit guesses without a limit for all clients together, with which a guesser could lock the owner out."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._password_hash = ""
        self._failures: dict[str, Failures] = {}
        """By address or IPv6 network, the oldest first."""
        self._known_addresses: dict[str, None] = {}
        self._per_client = ConcurrencyLimit(1)
        self._unknown_queue = asyncio.Lock()
        """Unknown addresses wait here first, so that those that have logged in before overtake them."""
        self._hashing = asyncio.Lock()

    async def verify(self, password: str, password_hash: str, address: str) -> bool:
        """Return whether the password is right. Raises `TooManyGuesses` without a check if `address` has to wait."""
        if password_hash != self._password_hash:  # an owner who has replaced a forgotten password must not wait
            self._password_hash, self._failures = password_hash, {}
        address = address.removeprefix("::ffff:")
        is_known = address in self._known_addresses
        limits = ({} if is_known else {client_of(address): FREE_NETWORK_GUESSES}) | {address: FREE_GUESSES}
        async with self._per_client.slot_for(address):
            self._count(limits)  # before the check, so that it doesn't help to hang up
            async with nullcontext() if is_known else self._unknown_queue, self._hashing:
                if not await finish_in_thread(verify_password, password, password_hash, in_slot=False):
                    return False
            for client in limits:
                self._failures.pop(client, None)
            self._known_addresses[address] = None
            drop_oldest(self._known_addresses, MAX_CLIENTS)
            return True

    def _count(self, limits: dict[str, int]) -> None:
        """Count a guess against each client in `limits`, which has their free guesses. Raises `TooManyGuesses`."""
        now = self._clock.monotonic()
        for client, free in limits.items():
            number, at = self._failures.get(client, Failures())
            if number >= free and (wait := at + min(2 ** (number - free), MAX_DELAY_S) - now) > 0:
                raise TooManyGuesses("auth.many_guesses", n=math.ceil(wait))
        for client in limits:
            number, at = self._failures.pop(client, Failures())
            self._failures[client] = Failures(number + 1 if now - at < FORGET_AFTER_S else 1, now)
        drop_oldest(self._failures, MAX_CLIENTS)
