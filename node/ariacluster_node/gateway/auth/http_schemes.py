"""Choose how a password goes to an HTTP server: in clear (Basic, RFC 7617), or as a hash (Digest, RFC 7616).

Basic is sent unasked, as in aria2 and curl, because some servers answer 404 without it. So a download first asks each server
without the password. That needs no memory that a restart could lose, or that another node would lack.
"""

import asyncio
import base64
from collections import defaultdict
from collections.abc import Awaitable, Callable, MutableMapping

import aiohttp

MAX_DIGEST_SERVERS = 10_000
"""The most servers with Digest that a node remembers."""


class DigestServers:
    """The servers that have asked this node for Digest. They may have pages that ask for nothing."""

    def __init__(self) -> None:
        self._origins: dict[str, None] = {}

    def __contains__(self, origin: str) -> bool:
        return origin in self._origins

    def add(self, origin: str) -> None:
        """Remember a server, and forget the oldest one if there are too many."""
        self._origins[origin] = None
        if len(self._origins) > MAX_DIGEST_SERVERS:
            del self._origins[next(iter(self._origins))]


class HttpSchemes:
    """The schemes of authentication that one download uses, by the origin of each server."""

    def __init__(self, digest_servers: DigestServers) -> None:
        self._digest_servers = digest_servers
        self._asked: set[str] = set()
        self._asking: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._basic_over_tls: set[str] = set()
        """The servers whose last challenge has offered Basic, over a connection that nobody else can read or answer."""
        self._digests: dict[tuple[str, bytes], aiohttp.DigestAuthMiddleware] = {}
        """The state of Digest authentication, by server and login."""

    async def ask_once(self, origin: str, ask: Callable[[], Awaitable[None]]) -> None:
        """Call `ask`, which makes a request without the password, unless that has succeeded for this server before."""
        async with self._asking[origin]:
            if origin not in self._asked:
                await ask()
                self._asked.add(origin)

    def note_challenge(self, origin: str, response: aiohttp.ClientResponse, *, is_protected: bool) -> None:
        """Learn from a response which scheme its server wants. `is_protected` says that it came over verified TLS."""
        offers = response.headers.getall("WWW-Authenticate", ())
        if is_protected and any(offer.lower().startswith("basic") for offer in offers):
            self._basic_over_tls.add(origin)
        elif challenge_of(response) == "digest":
            self._digest_servers.add(origin)
            self._basic_over_tls.discard(origin)

    def uses_digest(self, origin: str) -> bool:
        """Return whether a server gets only Digest."""
        return origin in self._digest_servers and origin not in self._basic_over_tls

    def authorize(
        self, origin: str, login: bytes, headers: MutableMapping[str, str]
    ) -> tuple[aiohttp.DigestAuthMiddleware, ...]:
        """Add the login `USER:PASSWORD` to a request: to its `headers`, or by the middlewares that are returned."""
        if not self.uses_digest(origin):
            headers.setdefault("Authorization", f"Basic {base64.b64encode(login).decode()}")
            return ()
        if (origin, login) not in self._digests:
            user, _, password = login.decode(errors="replace").partition(":")
            self._digests[origin, login] = aiohttp.DigestAuthMiddleware(user, password)
        return (self._digests[origin, login],)


def challenge_of(response: aiohttp.ClientResponse) -> str:
    """Return the first scheme that a response asks for, in lower case; empty if it asks for no login."""
    challenge = response.headers.get("WWW-Authenticate", "") if response.status == 401 else ""
    return challenge.partition(" ")[0].lower()
