"""Tell who sends a request from its token or session, and issue sessions."""

import hashlib
import hmac
import secrets
from typing import NamedTuple

from ariacluster.domain.errors import Forbidden, Unauthorized
from ariacluster.domain.settings import DAY_S
from ariacluster.protocol.access import Scope, SessionResource, ownership_proof
from ariacluster.time_zones import to_datetime
from ariacluster_node.cluster.membership import LocalNode
from ariacluster_node.state.replica import CREDENTIAL
from ariacluster_node.system.access import ANONYMOUS, Lock, accepts
from ariacluster_node.system.clock import Clock

SESSION_LIFETIME_S = 30 * DAY_S


class Principal(NamedTuple):
    """The sender of a request. `scope`: None for a stranger. `credential`: see `access.accepts`. `token_name`: for the
    history. `has_proof`: see `ownership_proof`; unlike the owner's, these requests end when the cluster is locked."""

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


class Authenticator:
    """Check credentials against the lock that this node enforces."""

    def __init__(self, local_node: LocalNode, clock: Clock, owner_token: str) -> None:
        self._local_node = local_node
        self._clock = clock
        self._owner_digest = digest_of(owner_token)
        self._proof_digest = digest_of(ownership_proof(owner_token))

    @property
    def lock(self) -> Lock | None:
        return self._local_node.access.lock

    def is_owner_token(self, secret: str) -> bool:
        return hmac.compare_digest(digest_of(secret), self._owner_digest)

    def identify(self, secret: str) -> Principal:
        """Return the holder of a token or session. `secret` is empty if the request has none."""
        if (lock := self.lock) is None:
            has_proof = hmac.compare_digest(digest_of(secret), self._proof_digest)
            # The owner token is anonymous, too, because the web app of an open node sends it for anybody.
            return Principal("admin", ANONYMOUS, is_owner=self.is_owner_token(secret), has_proof=has_proof)
        if self.is_owner_token(secret):
            return OWNER
        digest = digest_of(secret)
        for token in lock.tokens:
            if hmac.compare_digest(digest, token.digest):
                return Principal(token.scope, digest, token_name=token.name)
        return Principal("admin", lock.login_digest) if self._is_session(secret, lock) else STRANGER

    def check_again(self) -> None:
        """Raise `Unauthorized` if the current request's credential has ended while it waited."""
        if not accepts(self.lock, CREDENTIAL.get()):
            raise Unauthorized("auth.token_needed")

    def create_session(self, lock: Lock) -> SessionResource:
        """Return a session for the password of `lock`: `EXPIRY.NONCE.SIGNATURE`, with the expiry in ms since the epoch."""
        expires_at = self._clock.now() + SESSION_LIFETIME_S * 1000
        content = f"{expires_at}.{secrets.token_hex(8)}"
        return SessionResource(session=f"{content}.{_sign(content, lock)}", expires_at=to_datetime(expires_at))

    def _is_session(self, secret: str, lock: Lock) -> bool:
        content, _, signature = secret.rpartition(".")
        is_signed = secret.isascii() and hmac.compare_digest(signature, _sign(content, lock))
        # A lock without a password only stands in for the real one during a merge, and its key is no secret.
        return is_signed and bool(lock.password_hash) and self._clock.now() < int(content.partition(".")[0])


def digest_of(token: str) -> bytes:
    """Return a token as it is stored. It has 256 random bits, so it needs neither a salt nor a slow hash."""
    return hashlib.sha256(token.encode(errors="replace")).digest()


def _sign(content: str, lock: Lock) -> str:
    return hmac.digest(lock.signing_key, b"session" + lock.login_digest + content.encode(), "sha256").hex()
