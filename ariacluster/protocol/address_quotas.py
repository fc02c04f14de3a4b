"""Shares of a listener's resources, so that one client cannot take them all. No client is exempt.

The address is that of the connection: the clients of a reverse proxy, and the programs of one machine, count as one.
"""

import asyncio
import contextlib
import ipaddress
from collections import Counter
from collections.abc import AsyncIterator, Iterator, Mapping
from functools import lru_cache
from typing import TypeVar
from weakref import WeakValueDictionary

from ariacluster.domain.errors import Overloaded

T = TypeVar("T")

NETWORK_SHARES = 1.5
"""Shares for all addresses of an IPv6 network. They may belong to one machine, or to all machines of a LAN."""


@lru_cache(maxsize=1024)
def client_of(address: str | None) -> str:
    """Return the IPv4 address or, because a machine can take as many addresses as it likes, the IPv6 network."""
    try:
        found = ipaddress.ip_address((address or "").partition("%")[0])
    except ValueError:
        return ""
    if isinstance(found, ipaddress.IPv6Address):
        return str(found.ipv4_mapped or ipaddress.ip_network((found, 64), strict=False))
    return str(found)


def oldest_of_greediest(addresses: Mapping[T, str]) -> T:
    """Return what to drop when there is no room: the first item of the address that has most, in the network that has most."""
    [(client, _)] = Counter(map(client_of, addresses.values())).most_common(1)
    [(greediest, _)] = Counter(one for one in addresses.values() if client_of(one) == client).most_common(1)
    return next(item for item, address in addresses.items() if address == greediest)


class Quota:
    """Amounts in use, by address. `share`: limit for one address; `total`: for all together, 0 for none."""

    def __init__(self, share: int, total: int = 0) -> None:
        self._share = share
        self._total = total
        self._by_address: Counter[str | None] = Counter()
        self._by_client: Counter[str | None] = Counter()
        self._sum = 0

    def take(self, address: str | None, amount: int = 1) -> bool:
        """Add to what the address uses. Return whether that is within the limits; it counts in any case."""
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
    """`limit` slots for each address. Further requests wait, whereas a `Quota` refuses them."""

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
        async with own, shared:  # in this order, or the queue of one address would hold up its IPv6 network
            yield
