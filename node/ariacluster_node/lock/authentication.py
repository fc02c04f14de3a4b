"""Tell who sends a request from its token or session, and issue sessions."""

import hashlib
import hmac
import secrets
from typing import NamedTuple

from ariacluster.domain.errors import Forbidden, Unauthorized
from ariacluster.domain.settings import DAY_S
from ariacluster.protocol.lock import Scope, SessionResource
from ariacluster.time_zones import to_datetime
from ariacluster_node.cluster.membership import LocalNode
from ariacluster_node.peers.access import ANONYMOUS, Lock, accepts
from ariacluster_node.state.proposals import CREDENTIAL
from ariacluster_node.system.clock import Clock

SESSION_LIFETIME_S = 30 * DAY_S

LINK_LIFETIME_S = 5 * 60
"""Enough to copy the link from a terminal to another machine."""

PROOF_LIFETIME_S = 60 * 60
"""Short, because without HTTPS others on the network can read the proof that a browser sends."""


class Principal(NamedTuple):
    """The sender of a request. `scope`: None for a stranger. `credential`: see `access.accepts`. `token_name`: for the
    history. `has_proof`: see `Authenticator.log_in_with_link`; unlike the owner's, these requests end with the lock."""

    scope: Scope | None
    credential: bytes | None = None
    is_owner: bool = False
    token_name: str = ""
    has_proof: bool = False

    def require(self, scope: Scope) -> None:
        """Raise `Unauthorized` for a stranger, and `Forbidden` if the sender's scope is too small."""
        if self.scope is None:
            raise Unauthorized("auth.token_needed")
        if self.scope not in (scope, "admin"):
            raise Forbidden("auth.admin_needed")

    def require_owner(self) -> None:
        """Raise `Forbidden` unless the sender has this node's owner token, or the proof of it."""
        if not (self.is_owner or self.has_proof):
            raise Forbidden("auth.owner_needed")

    @property
    def is_trusted(self) -> bool:
        """Whether the sender has shown that it may administer the cluster: it is an owner of this node, or has the password or
        an `admin` token. Everybody has the scope `admin` in an open cluster, and any machine can become its member."""
        if self is MEMBER or self.scope != "admin":
            return False
        return self.has_proof or self.credential != ANONYMOUS

    def require_trust(self) -> None:
        """Raise `Forbidden` unless the sender `is_trusted`. It guards actions whose effect would outlast a lock."""
        if not self.is_trusted:
            raise Forbidden("auth.owner_needed")


STRANGER = Principal(None, ANONYMOUS)
MEMBER = Principal("admin")
OWNER = Principal("admin", is_owner=True)


class Secret(NamedTuple):
    text: str
    expires_at: int
    """In ms since the epoch."""


class ExpiringSecrets:
    """Random secrets that are valid for `lifetime_s`. They are kept in memory, so they need no cluster, hold only at this node,
    and end when it restarts. Only an owner can add one."""

    def __init__(self, clock: Clock, lifetime_s: int) -> None:
        self._clock = clock
        self._lifetime_ms = lifetime_s * 1000
        self._expiries: dict[bytes, int] = {}
        """By the digest of the secret, so that the time of a lookup tells nothing about it."""

    def create(self) -> Secret:
        now = self._clock.now()
        self._expiries = {digest: expiry for digest, expiry in self._expiries.items() if now < expiry}
        secret = Secret(secrets.token_hex(16), now + self._lifetime_ms)
        self._expiries[digest_of(secret.text)] = secret.expires_at
        return secret

    def is_valid(self, text: str) -> bool:
        return self._clock.now() < self._expiries.get(digest_of(text), 0)

    def use_up(self, text: str) -> bool:
        """Return whether the secret was valid until now."""
        return self._clock.now() < self._expiries.pop(digest_of(text), 0)

    def clear(self) -> None:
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
        return self._local_node.lock

    def is_owner_token(self, secret: str) -> bool:
        return hmac.compare_digest(digest_of(secret), self._owner_digest)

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
        """Raise `Unauthorized` if the current request's credential has ended while it waited."""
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
        """Use up a link, or raise `Unauthorized`. If the cluster has a password, the result is a login like any other. If not,
        it is a proof of ownership, which can lock the cluster and is invalid afterwards."""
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
        content, _, signature = secret.rpartition(".")
        is_signed = secret.isascii() and hmac.compare_digest(signature, _sign(content, lock))
        # A lock without a password only stands in for the real one during a merge, and its key is no secret.
        return is_signed and bool(lock.password_hash) and self._clock.now() < int(content.partition(".")[0])


def digest_of(token: str) -> bytes:
    """Return a token as it is stored. It has 256 random bits, so it needs neither a salt nor a slow hash."""
    return hashlib.sha256(token.encode(errors="replace")).digest()


def _without_tokens(lock: Lock | None) -> Lock | None:
    return lock and Lock(lock.password_hash, lock.signing_key)


def _sign(content: str, lock: Lock) -> str:
    return hmac.digest(lock.signing_key, b"session" + lock.login_digest + content.encode(), "sha256").hex()
