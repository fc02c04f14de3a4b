"""Slow down the guessing of a secret: the cluster's password, or that of `--rpc-secret`.

A machine can take any number of addresses, so wrong guesses are counted per address only for addresses that have sent the right
secret before. All other addresses share one count.
"""

import asyncio
import hashlib
import math
from collections import defaultdict
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field

import structlog

from ariacluster.domain.errors import StartFailed, TooManyGuesses
from ariacluster_node.cluster.data_folder import DataFolder
from ariacluster_node.system.clock import Clock

log = structlog.get_logger()

FREE_GUESSES = 3
"""The wrong guesses after which a client has to wait: for one second, and twice as long after each further one."""

MAX_DELAY_S = 300

FORGET_AFTER_S = 3_600
"""The time without a wrong guess after which a client's count starts over. Waiting that long gains a guesser nothing."""

MAX_KNOWN_ADDRESSES = 1_000

_STRANGERS = "strangers"
"""The key of the shared count for all addresses that have never sent the right secret."""

_FORMER_USERS = "former users"
"""The key of the shared count for addresses that knew only an earlier secret. The new one may be meant to keep them out."""


@dataclass
class _Client:
    """The wrong guesses of one address or shared group of addresses.

    A right guess doesn't reset them, because a guesser may share the count with an honest user.
    """

    failures: int = 0
    failed_at: float = -math.inf
    """The monotonic time of the last wrong guess, in seconds."""
    checking: asyncio.Lock = field(default_factory=asyncio.Lock)
    """Held while a guess is checked. Guesses are checked one by one, so that sending many at once doesn't help."""

    def seconds_to_wait(self, now: float) -> int:
        if self.failures < FREE_GUESSES:
            return 0
        delay = min(1 << (self.failures - FREE_GUESSES), MAX_DELAY_S)
        return max(0, math.ceil(self.failed_at + delay - now))

    def count_failure(self, now: float) -> None:
        self.failures = self.failures + 1 if now - self.failed_at < FORGET_AFTER_S else 1
        self.failed_at = now


class GuessLimit:
    """Delays the guesses at one secret on this node after wrong ones.

    `name` identifies the secret in the name of the file that stores the addresses that have sent it.
    """

    def __init__(self, name: str, data_folder: DataFolder, clock: Clock) -> None:
        self._name = name
        self._data_folder = data_folder
        self._clock = clock
        self._version = ""
        """A short hash of the current secret, by which a change of the secret is noticed."""
        self._clients: defaultdict[str, _Client] = defaultdict(_Client)
        self._known: dict[str, str] | None = None
        """The `_version` of the secret that each address has sent, the oldest address first. None until the file is read."""
        self._file_lock = asyncio.Lock()

    async def check(self, address: str, secret: str, is_right: Callable[[], Awaitable[bool]]) -> bool:
        """Check one guess from this IP address with `is_right`, and return the result.

        Raises `TooManyGuesses` without calling `is_right` if the client has to wait. `secret` is the current secret or its
        hash; a new one ends all delays.
        """
        address = address.removeprefix("::ffff:")
        version = hashlib.sha256(secret.encode()).hexdigest()[:8]
        if version != self._version:
            self._version = version
            self._clients.clear()
        known = await self._known_addresses()
        is_known = known.get(address) == version
        shared = _FORMER_USERS if address in known else _STRANGERS
        client = self._clients[address if is_known else shared]
        async with client.checking:
            if seconds := client.seconds_to_wait(self._clock.monotonic()):
                raise TooManyGuesses("auth.many_guesses" if is_known else "auth.many_new_guesses", n=seconds)
            is_accepted = False
            try:
                is_accepted = await is_right()
            finally:
                # A cancelled check counts as wrong, too. A guesser could otherwise tell the result from the response time, and
                # hang up before it is counted.
                if not is_accepted:
                    client.count_failure(self._clock.monotonic())
        if is_accepted and not is_known:
            await asyncio.shield(self._remember(known, address, version))
        return is_accepted

    async def _known_addresses(self) -> dict[str, str]:
        if self._known is None:
            saved = await self._data_folder.known_addresses(self._name)
            if self._known is None:  # Another request may have read the file meanwhile.
                self._known = saved
        return self._known

    async def _remember(self, known: dict[str, str], address: str, version: str) -> None:
        """Record on disk that this address has sent the right secret, so that it gets a count of its own."""
        known.pop(address, None)
        known[address] = version
        if len(known) > MAX_KNOWN_ADDRESSES:
            del known[next(iter(known))]
        try:
            async with self._file_lock:
                await self._data_folder.save_known_addresses(self._name, dict(known))
        except StartFailed as error:
            log.warning("known addresses not saved", reason=error.detail)
