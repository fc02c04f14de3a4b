"""Tell who sends a request from its token or session, and issue sessions."""

import hashlib
import hmac
import secrets
from typing import NamedTuple

from ariacluster.domain.errors import Forbidden, Unauthorized
from ariacluster.domain.settings import DAY_S
from ariacluster.protocol.lock import Scope, SessionResource
from ariacluster.protocol.visitor_header import signed_address
from ariacluster.time_zones import to_datetime
from ariacluster_node.cluster.membership import LocalNode
from ariacluster_node.peers.access import ANONYMOUS, Lock, accepts
from ariacluster_node.state.proposals import CREDENTIAL
from ariacluster_node.system.clock import Clock

SESSION_LIFETIME_S = 30 * DAY_S

LINK_LIFETIME_S = 5 * 60
"""How long a one-time login link works: enough to copy it from a terminal to another machine."""

PROOF_LIFETIME_S = 60 * 60
"""How long a browser's proof of ownership is valid. It is short, because without HTTPS others on the network can read it."""


class Principal(NamedTuple):
    """The sender of a request, with the rights that its credential gives it."""

    scope: Scope | None
    """The sender's rights; None for a stranger, who has no valid credential for a locked cluster."""
    credential: bytes | None = None
    """The value by which a later lock can check this sender again; see `peers.access.accepts`."""
    is_owner: bool = False
    """Whether the sender has this node's owner token, which only the node's user on its machine can read."""
    token_name: str = ""
    """The name of the sender's token, which the history shows; empty without one."""
    has_proof: bool = False
    """Whether the sender is a browser that has proved ownership with a one-time link (`Authenticator.log_in_with_link`).

    Unlike the owner's requests, its requests end when the cluster is locked.
    """

    def require(self, scope: Scope) -> None:
        """Raise `Unauthorized` for a stranger, and `Forbidden` if the sender's scope is too small."""
        if self.scope is None:
            raise Unauthorized("auth.token_needed")
        if self.scope not in (scope, "admin"):
            raise Forbidden("auth.admin_needed")

    def require_owner(self) -> None:
        """Raise `Forbidden` unless the sender has this node's owner token, or a browser's proof of ownership."""
        if not (self.is_owner or self.has_proof):
            raise Forbidden("auth.owner_needed")

    @property
    def is_trusted(self) -> bool:
        """Whether the sender has proved that it is an owner of this node, or that it has the password or an `admin` token.

        The scope `admin` is not enough, because everybody has it in an open cluster. Neither is a member's certificate, because
        any machine can join an open cluster.
        """
        if self is MEMBER or self.scope != "admin":
            return False
        return self.has_proof or self.credential != ANONYMOUS

    def require_trust(self) -> None:
        """Raise `Forbidden` unless the sender `is_trusted`.

        Call this before an action whose effect would outlast a later lock.
        """
        if not self.is_trusted:
            raise Forbidden("auth.owner_needed")


STRANGER = Principal(None, ANONYMOUS)
"""A sender without a valid credential for a locked cluster."""

MEMBER = Principal("admin")
"""Another node of the cluster, known by its TLS certificate."""

OWNER = Principal("admin", is_owner=True)
"""A sender with this node's owner token."""


class Secret(NamedTuple):
    """A random secret from `ExpiringSecrets`, with its expiry."""

    text: str
    expires_at: int
    """When the secret becomes invalid, in ms since the epoch."""


class ExpiringSecrets:
    """A set of random secrets that are each valid for `lifetime_s`, such as the codes of one-time login links.

    They are kept in memory, so they need no cluster, hold only at this node, and end when it restarts. Only an owner can add
    one.
    """

    def __init__(self, clock: Clock, lifetime_s: int) -> None:
        self._clock = clock
        self._lifetime_ms = lifetime_s * 1000
        self._expiries: dict[bytes, int] = {}
        """The expiry of each secret. The key is the secret's digest, so that the time of a lookup tells nothing about it."""

    def create(self) -> Secret:
        """Add and return a new secret, and forget the expired ones."""
        now = self._clock.now()
        self._expiries = {digest: expiry for digest, expiry in self._expiries.items() if now < expiry}
        secret = Secret(secrets.token_hex(16), now + self._lifetime_ms)
        self._expiries[digest_of(secret.text)] = secret.expires_at
        return secret

    def is_valid(self, text: str) -> bool:
        """Return whether the text is one of the secrets and has not expired."""
        return self._clock.now() < self._expiries.get(digest_of(text), 0)

    def use_up(self, text: str) -> bool:
        """Remove the secret, so that it works only once, and return whether it was valid."""
        return self._clock.now() < self._expiries.pop(digest_of(text), 0)

    def clear(self) -> None:
        """Make all secrets invalid."""
        self._expiries.clear()


class Authenticator:
    """Check credentials against the lock that this node enforces."""

    def __init__(self, local_node: LocalNode, clock: Clock, owner_token: str) -> None:
        self._local_node = local_node
        self._clock = clock
        self._owner_digest = digest_of(owner_token)
        self._link_codes = ExpiringSecrets(clock, LINK_LIFETIME_S)
        self._proofs = ExpiringSecrets(clock, PROOF_LIFETIME_S)
        self._last_lock = self.lock
        local_node.watch_access(self._end_links_with_lock)

    @property
    def lock(self) -> Lock | None:
        """The lock that this node enforces; None if it serves an open cluster."""
        return self._local_node.lock

    def is_owner_token(self, secret: str) -> bool:
        """Return whether the secret is this node's owner token. The comparison takes constant time."""
        return hmac.compare_digest(digest_of(secret), self._owner_digest)

    def visitor_in(self, header: str) -> str:
        """Return the browser's address in a `VISITOR` header; empty unless this node's web app has sent the header."""
        return signed_address(header, self._owner_digest) if header else ""

    def identify(self, secret: str) -> Principal:
        """Return the holder of a token or session. `secret` is empty if the request has none."""
        if self.is_owner_token(secret):
            return OWNER
        lock = self.lock
        if self._proofs.is_valid(secret):
            return Principal("admin", lock.login_digest if lock else ANONYMOUS, has_proof=True)
        if lock is None:
            return Principal("admin", ANONYMOUS)
        digest = digest_of(secret)
        for token in lock.tokens:
            if hmac.compare_digest(digest, token.digest):
                return Principal(token.scope, digest, token_name=token.name)
        return Principal("admin", lock.login_digest) if self._is_session(secret, lock) else STRANGER

    def is_credential(self, secret: str) -> bool:
        """Return whether the text is a valid token or session of this cluster."""
        sender = self.identify(secret)
        return sender.scope is not None and sender.credential != ANONYMOUS

    def check_again(self) -> None:
        """Raise `Unauthorized` if the current request's credential was revoked or replaced while the request waited."""
        if not accepts(self.lock, CREDENTIAL.get()):
            raise Unauthorized("auth.token_needed")

    def create_session(self, lock: Lock) -> SessionResource:
        """Return a session for the password of `lock`: `EXPIRY.NONCE.SIGNATURE`, with the expiry in ms since the epoch."""
        expires_at = self._clock.now() + SESSION_LIFETIME_S * 1000
        content = f"{expires_at}.{secrets.token_hex(8)}"
        return SessionResource(session=f"{content}.{_sign(content, lock)}", expires_at=to_datetime(expires_at))

    def create_link_code(self) -> Secret:
        """Return the secret of a one-time link for an owner's browser."""
        return self._link_codes.create()

    def log_in_with_link(self, code: str) -> SessionResource:
        """Exchange the code of a one-time link for a session. Raises `Unauthorized` if the code is not valid.

        If the cluster has a password, the result is a login like any other. If not, it is a proof of ownership, with which the
        browser can lock the cluster and which is invalid afterwards.
        """
        if not self._link_codes.use_up(code):
            raise Unauthorized("auth.link_invalid")
        if self.lock and self.lock.password_hash:
            return self.create_session(self.lock)
        proof = self._proofs.create()
        return SessionResource(session=proof.text, expires_at=to_datetime(proof.expires_at))

    def _end_links_with_lock(self) -> None:
        """End all links and proofs when the lock or its password changes, because somebody may have overheard them."""
        before, self._last_lock = self._last_lock, self.lock
        if _without_tokens(before) != _without_tokens(self.lock):
            self._link_codes.clear()
            self._proofs.clear()

    def _is_session(self, secret: str, lock: Lock) -> bool:
        """Return whether the secret is an unexpired session that `create_session` has signed for this lock and password."""
        content, _, signature = secret.rpartition(".")
        is_signed = secret.isascii() and hmac.compare_digest(signature, _sign(content, lock))
        # A lock without a password only stands in for the real one during a merge, and its key is no secret.
        return is_signed and bool(lock.password_hash) and self._clock.now() < int(content.partition(".")[0])


def digest_of(token: str) -> bytes:
    """Return the SHA-256 under which a token is stored. A token has 256 random bits, so it needs no salt and no slow hash."""
    return hashlib.sha256(token.encode(errors="replace")).digest()


def _without_tokens(lock: Lock | None) -> Lock | None:
    return lock and Lock(lock.password_hash, lock.signing_key)


def _sign(content: str, lock: Lock) -> str:
    """Return the signature of a session. It covers the password's digest, so a new password ends all sessions."""
    return hmac.digest(lock.signing_key, b"session" + lock.login_digest + content.encode(), "sha256").hex()
