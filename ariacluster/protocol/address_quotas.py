"""Count the use of a resource per IP address, so that one client cannot take all of it. No client is exempt.

The node sets its limits in `api/server/client_limits.py`, and the web app in its `visitor_limits.py`.

The address is that of the connection: the clients of a reverse proxy, and the programs of one machine, count as one.
"""

import asyncio
import contextlib
import ipaddress
from collections import Counter
from collections.abc import AsyncIterator, Iterator, Mapping
from functools import lru_cache
from weakref import WeakValueDictionary

from ariacluster.domain.errors import Overloaded

NETWORK_SHARES = 1.5
"""The limit for all addresses of an IPv6 network together, as a multiple of the limit for one address.

The addresses may belong to one machine, or to all machines of a LAN.
"""


@lru_cache(maxsize=1024)
def client_of(address: str | None) -> str:
    """Return the key under which an address counts as one client: an IPv4 address itself, or an IPv6 address's /64 network.

    A machine can take as many IPv6 addresses as it likes. The result is empty for an invalid address.
    """
    try:
        found = ipaddress.ip_address((address or "").partition("%")[0])
    except ValueError:
        return ""
    if isinstance(found, ipaddress.IPv6Address):
        return str(found.ipv4_mapped or ipaddress.ip_network((found, 64), strict=False))
    return str(found)


def oldest_of_greediest[T](addresses: Mapping[T, str]) -> T:
    """Return the item to drop when there is no room: the oldest one of the client that has the most.

    `addresses` maps the items, oldest first, to their IP addresses. Within an IPv6 network, the address with the most loses.
    """
    [(client, _)] = Counter(map(client_of, addresses.values())).most_common(1)
    [(greediest, _)] = Counter(address for address in addresses.values() if client_of(address) == client).most_common(1)
    return next(item for item, address in addresses.items() if address == greediest)


class Quota:
    """Counts how much of a resource each IP address uses, and tells when that is too much.

    `share` is the limit for one address. `total` is the limit for all together; 0 for none.
    """

    def __init__(self, share: int, total: int = 0) -> None:
        self._share = share
        self._total = total
        self._by_address: Counter[str | None] = Counter()
        self._by_client: Counter[str | None] = Counter()
        self._sum = 0

    def take(self, address: str | None, amount: int = 1) -> bool:
        """Add to what the address uses, and return whether that is within the limits. The amount counts even if it is not."""
        client = client_of(address) or address
        self._sum += amount
        for used, key in ((self._by_address, address), (self._by_client, client)):
            used[key] += amount
            if not used[key]:
                del used[key]
        return (
            self._by_address[address] <= self._share
            and self._by_client[client] <= NETWORK_SHARES * self._share
            and (not self._total or self._sum <= self._total)
        )

    def release(self, address: str | None, amount: int = 1) -> None:
        """Give back an amount that `take` has counted."""
        self.take(address, -amount)

    @contextlib.contextmanager
    def holding(self, address: str | None, refusal: str, amount: int = 1) -> Iterator[None]:
        """Count the amount while the block runs. Raises `Overloaded` with the message `refusal`."""
        try:
            if not self.take(address, amount):
                raise Overloaded(refusal)
            yield
        finally:
            self.release(address, amount)


class ConcurrencyLimit:
    """Lets each IP address run `limit` requests at a time. Further requests wait, whereas a `Quota` refuses them."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        # A semaphore exists only while a request uses it.
        self._by_address: WeakValueDictionary[str | None, asyncio.Semaphore] = WeakValueDictionary()
        self._by_client: WeakValueDictionary[str, asyncio.Semaphore] = WeakValueDictionary()

    @contextlib.asynccontextmanager
    async def slot_for(self, address: str | None) -> AsyncIterator[None]:
        """Wait for a slot, and hold it while the block runs."""
        own = self._by_address.setdefault(address, asyncio.Semaphore(self._limit))
        shared = self._by_client.setdefault(client_of(address), asyncio.Semaphore(int(NETWORK_SHARES * self._limit)))
        # The address's own slot is taken first. Otherwise, its waiting requests would hold all slots of its IPv6 network.
        async with own, shared:
            yield
