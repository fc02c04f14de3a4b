"""Check the secret of `--rpc-secret`, and limit how often it can be guessed."""

import hmac
from collections import OrderedDict, deque

from ariacluster_node.aria2_rpc.errors import RpcError

MIN_CHARS = 16
"""A node warns about a shorter secret: it may be in a list of common passwords."""

WINDOW_S = 60.0
"""Time for which a wrong secret counts."""

MAX_WRONG = 5
"""Wrong secrets of one client within `WINDOW_S`."""

MAX_ALL_WRONG = 100
"""Wrong secrets of all clients within `WINDOW_S`, because an attacker may have many addresses. Above it, only the clients that
have sent the right secret before may try."""

MAX_KNOWN_CLIENTS = 1_000
"""Number of such clients that are remembered."""


class Secret:
    """`text`: empty if anyone may call."""

    def __init__(self, text: str) -> None:
        self._text = text.encode()
        self._failures: deque[tuple[float, str]] = deque()
        """Time and client of each wrong secret that still counts, the oldest first."""
        self._known_clients: OrderedDict[str, None] = OrderedDict()

    def check(self, given: str, client: str, now: float) -> None:
        """Raise `RpcError` unless the client may call. `client`: see `quotas.client_of`. `now`: monotonic time in seconds."""
        if not self._text:
            return
        if not given:  # not a guess: a client that isn't set up yet must not lock out its machine
            raise RpcError("Unauthorized")
        while self._failures and now - self._failures[0][0] >= WINDOW_S:
            self._failures.popleft()
        own_failures = sum(sender == client for _, sender in self._failures)
        if own_failures >= MAX_WRONG or (len(self._failures) >= MAX_ALL_WRONG and client not in self._known_clients):
            raise RpcError("Too many wrong secrets. Try again in a minute.")
        if not hmac.compare_digest(given.encode(), self._text):
            self._failures.append((now, client))
            raise RpcError("Unauthorized")
        self._known_clients[client] = None
        self._known_clients.move_to_end(client)
        if len(self._known_clients) > MAX_KNOWN_CLIENTS:
            self._known_clients.popitem(last=False)
