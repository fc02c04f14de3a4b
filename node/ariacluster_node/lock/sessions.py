"""Log browsers and command lines in. A login is an `admin` token in the lock, so it can be listed, and ended on all nodes.

Logging in needs no leader. Until there is one, the login is valid only at this node (`Authenticator.unsaved`).
"""

import asyncio
import hmac
import re
import secrets
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass

from msgspec.structs import replace

from ariacluster.domain.errors import AriaClusterError, Unauthorized, Unavailable
from ariacluster.protocol.lock import SessionResource, TicketResource
from ariacluster.time_zones import to_datetime
from ariacluster_node.cluster.membership import LocalNode
from ariacluster_node.lock.authentication import Authenticator, digest_of, expiry_of, unexpired
from ariacluster_node.lock.lock_and_login import LockService
from ariacluster_node.peers.access import Lock, Token
from ariacluster_node.state.credential_encryption import decrypt_text, encrypt_text
from ariacluster_node.state.replica import Replica
from ariacluster_node.system.clock import Clock
from ariacluster_node.system.concurrency import WakeEvent

MAX_LOGINS = 50
"""The most logins of a cluster. The lock with all its tokens must fit into one log entry."""

MAX_CLIENT_CHARS = 16
MAX_ADDRESS_CHARS = 39

TICKET_LIFETIME_MS = 3_600_000

SAVE_TIMEOUT_S = 1.5
"""How long a login waits until the other nodes accept it, too. Saving goes on afterwards."""

RETRY_DELAY_S = 0.5
IDLE_INTERVAL_S = 3600.0


@dataclass(eq=False)
class Sessions:
    """Opens logins, saves them in the lock, and carries them to another node with a ticket."""

    replica: Replica
    local_node: LocalNode
    authenticator: Authenticator
    lock: LockService
    clock: Clock

    def __post_init__(self) -> None:
        self._has_unsaved = WakeEvent()
        self._used_tickets: dict[str, int] = {}
        """The expiry of each ticket that was used at this node, by its nonce."""

    async def open(self, client: str, address: str) -> SessionResource:
        """Log in the program `client` at this IP address, and return its session. The caller has checked its right to that."""
        secret, authenticator = secrets.token_hex(32), self.authenticator
        label = f"{client_name(client)}@{address.removeprefix('::ffff:').partition('%')[0][:MAX_ADDRESS_CHARS]}"
        token = _with_free_name(Token(label, digest_of(secret), "admin", self.clock.now()), authenticator.tokens())
        authenticator.unsaved = [*authenticator.unsaved, token][-MAX_LOGINS:]
        self._has_unsaved()
        if self.replica.has_leader:
            with suppress(AriaClusterError, TimeoutError):
                async with asyncio.timeout(SAVE_TIMEOUT_S):
                    await self.local_node.change_lock(self._with_unsaved)
                    await self.lock.wait_for_members()
        return SessionResource(session=secret, expires_at=to_datetime(expiry_of(token, authenticator.lock)))

    async def run(self) -> None:
        """Save the logins that were opened without a leader, until cancelled."""
        while True:
            if self.authenticator.unsaved and self.replica.has_leader:
                with suppress(AriaClusterError):
                    await self.local_node.change_lock(self._with_unsaved)
            await self._has_unsaved.wait(RETRY_DELAY_S if self.authenticator.unsaved else IDLE_INTERVAL_S)

    def create_ticket(self, secret: str) -> TicketResource:
        """Return a ticket for this token or session. With an empty `secret`, as for the owner, it opens a new login."""
        expires_at = self.clock.now() + TICKET_LIFETIME_MS
        ticket = encrypt_text(self._ticket_key(), f"{expires_at} {secrets.token_hex(8)} {secret}")
        return TicketResource(ticket=ticket, expires_at=to_datetime(expires_at))

    async def use_ticket(self, ticket: str, client: str, address: str) -> SessionResource:
        """Return the session of a ticket. Raises `Unauthorized` if either has ended, or the ticket was used here before."""
        try:
            expiry, nonce, secret = decrypt_text(self._ticket_key(), ticket).split(" ", 2)
        except Unavailable:
            raise Unauthorized("auth.link_invalid") from None
        now = self.clock.now()
        if now >= int(expiry) or nonce in self._used_tickets:
            raise Unauthorized("auth.link_invalid")
        self._used_tickets = {used: at for used, at in self._used_tickets.items() if now < at} | {nonce: int(expiry)}
        if not secret:
            return await self.open(client, address)
        if (token := self.authenticator.token_of(secret)) is None:
            raise Unauthorized("auth.link_invalid")
        expires_at = expiry_of(token, self.authenticator.lock) if token.is_login else int(expiry)
        return SessionResource(session=secret, expires_at=to_datetime(expires_at))

    def _ticket_key(self) -> bytes:
        """Return the key of tickets. It changes with the password and with the signing key, which ends them all."""
        lock = self.authenticator.lock
        return hmac.digest(lock.signing_key, b"ticket" + lock.login_digest, "sha256")

    def _with_unsaved(self, lock: Lock) -> Lock:
        """Return the lock with this node's unsaved logins, and without the expired ones."""
        tokens = list(unexpired(lock, self.clock.now()))
        for token in self.authenticator.unsaved:
            tokens.append(_with_free_name(token, tokens))
        while len(logins := [token for token in tokens if token.is_login]) > MAX_LOGINS:
            # A script that logs in for each request must not push the browsers out.
            [(label, _)] = Counter(map(_label_of, logins)).most_common(1)
            tokens.remove(next(login for login in logins if _label_of(login) == label))
        return replace(lock, tokens=tuple(tokens))


def client_name(text: str) -> str:
    """Return the name that a client has given itself, in a form that is safe to show and to type."""
    return re.sub("[^a-z0-9]", "", text.lower())[:MAX_CLIENT_CHARS] or "login"


def _label_of(token: Token) -> str:
    """Return the name of a login without the number that makes it unique."""
    return token.name.partition("-")[0]


def _with_free_name(login: Token, others: list[Token]) -> Token:
    taken, label = {token.name for token in others}, _label_of(login)
    names = [login.name, *(f"{label}-{number}" for number in range(2, len(taken) + 3))]
    return replace(login, name=next(name for name in names if name not in taken))
