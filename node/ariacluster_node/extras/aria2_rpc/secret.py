"""Check the secret of `--rpc-secret`."""

import hmac
from collections import deque

from ariacluster.domain.errors import TooManyGuesses
from ariacluster_node.extras.aria2_rpc.errors import RpcError
from ariacluster_node.lock.authentication import digest_of
from ariacluster_node.lock.guess_limit import GuessLimit

MIN_CHARS = 16
"""A node warns about a shorter secret: it may be in a list of common passwords."""

MAX_REMEMBERED = 100
"""Number of wrong secrets that are remembered, so that repeating one of them doesn't count as a new guess."""


class Secret:
    """The secret that RPC clients must send. If `text` is empty, no secret is needed."""

    def __init__(self, text: str, guess_limit: GuessLimit) -> None:
        self.is_set = bool(text)
        self._digest = digest_of(text)
        self._guess_limit = guess_limit
        self._wrong: deque[bytes] = deque(maxlen=MAX_REMEMBERED)

    async def check(self, given: str, address: str) -> None:
        """Raise `RpcError` unless the client at this IP address has given the secret."""
        digest = digest_of(given)
        # An empty secret, or a wrong one that was sent before, doesn't count as a guess. Otherwise a client that keeps polling
        # with an old secret would use up the limit of guesses, and lock out other clients forever.
        if not given or digest in self._wrong:
            raise RpcError("Unauthorized")

        async def is_right() -> bool:
            return hmac.compare_digest(digest, self._digest)

        try:
            is_accepted = await self._guess_limit.check(address, self._digest.hex(), is_right)
        except TooManyGuesses:
            raise RpcError("Too many wrong secrets. Try again in a few minutes.") from None
        if not is_accepted:
            self._wrong.append(digest)
            raise RpcError("Unauthorized")
