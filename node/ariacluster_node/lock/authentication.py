"""Tell who sends a request from its token or session, and issue one-time links."""

import hashlib
import hmac
import secrets
from collections.abc import Callable
from typing import NamedTuple, get_args

from ariacluster.domain.errors import Forbidden, Unauthorized
from ariacluster.domain.settings import DAY_S
from ariacluster.protocol.lock import Scope
from ariacluster.protocol.visitor_header import signed_address
from ariacluster_node.cluster.membership import LocalNode
from ariacluster_node.peers.access import ANONYMOUS, Lock, Token, accepts
from ariacluster_node.state.proposals import CREDENTIAL
from ariacluster_node.system.clock import Clock

PASSWORD_LOGIN_LIFETIME_S = 30 * DAY_S

LOGIN_LIFETIME_S = 400 * DAY_S
"""How long a login lasts in a cluster without a password, where a new one takes an admin. Browsers keep no cookie longer."""

LINK_LIFETIME_S = 5 * 60
"""How long a one-time login link works: enough to copy it from a terminal to another machine."""

FIRST_LINK_LIFETIME_S = DAY_S
"""How long the link in the log of a starting node works, unless somebody has logged in."""

SCOPES = get_args(Scope)
"""The scopes, each of which includes those before it."""


class Principal(NamedTuple):
    """The sender of a request, with the rights that its credential gives it."""

    scope: Scope | None
    """The sender's rights; None for a stranger, who has no valid credential."""
    credential: bytes | None = None
    """The value by which a later lock can check this sender again; see `peers.access.accepts`."""
    is_owner: bool = False
    """Whether the sender is the user who runs this node, on its machine."""
    token_name: str = ""
    """The name of the sender's token, which the history shows; empty without one."""
    is_local_user: bool = False
    """Whether the owner has shown no token, which is enough only while the cluster has no password."""

    def require(self, scope: Scope) -> None:
        """Raise `Unauthorized` for a stranger, and `Forbidden` if the sender's scope is too small."""
        if self.scope is None:
            raise Unauthorized("auth.token_needed")
        if SCOPES.index(self.scope) < SCOPES.index(scope):
            raise Forbidden("auth.admin_needed" if scope == "admin" else "auth.read_only")

    def require_owner(self) -> None:
        """Raise `Forbidden` unless the sender is the user who runs this node."""
        if not self.is_owner:
            raise Forbidden("auth.owner_needed")


STRANGER = Principal(None, ANONYMOUS)
"""A sender without a valid credential."""

MEMBER = Principal("admin")
"""Another node of the cluster, known by its TLS certificate."""

OWNER = Principal("admin", is_owner=True)
"""A sender with this node's owner token."""

LOCAL_USER = Principal("admin", is_owner=True, is_local_user=True)
"""The user who runs this node, without a token; see `api/server/local_user.py`."""


class Secret(NamedTuple):
    """A random secret from `ExpiringSecrets`, with its expiry."""

    text: str
    expires_at: int
    """When the secret becomes invalid, in ms since the epoch."""


class ExpiringSecrets:
    """A set of random secrets that are each valid for `lifetime_s`, such as the codes of one-time login links.

    They are kept in memory, so they need no cluster, hold only at this node, and end when it restarts. Only an admin can add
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
        self.local_token = secrets.token_hex(32)
        """The credential that the node gives its web app for the local user; see `routes.LOCAL_USER`."""
        self.unsaved: list[Token] = []
        """The logins that are not in the lock yet, and so are valid only at this node; see `sessions.py`."""
        self._link_codes = ExpiringSecrets(clock, LINK_LIFETIME_S)
        self._first_link_codes = ExpiringSecrets(clock, FIRST_LINK_LIFETIME_S)
        self._password_hash = self.lock.password_hash
        self._watchers: list[Callable[[], None]] = []
        local_node.watch_access(self._follow_lock)

    @property
    def lock(self) -> Lock:
        """The lock that this node enforces."""
        return self._local_node.lock

    @property
    def trusts_local_user(self) -> bool:
        """Whether the user who runs this node needs no token on its machine."""
        return not self._local_node.has_password

    def watch(self, callback: Callable[[], None]) -> None:
        """Call `callback` whenever a credential may have ended."""
        self._watchers.append(callback)

    def tokens(self) -> list[Token]:
        """Return the valid tokens of programs and logins, the oldest first."""
        now, lock = self._clock.now(), self.lock
        return [*unexpired(lock, now), *(login for login in self.unsaved if now < expiry_of(login, lock))]

    def token_of(self, secret: str) -> Token | None:
        """Return the valid token that has this secret, if any."""
        digest = digest_of(secret)
        return next((token for token in self.tokens() if hmac.compare_digest(digest, token.digest)), None)

    def end_unsaved(self, name: str) -> bool:
        """End the login with this name if it is not in the lock yet, and return whether it was such a login."""
        before, self.unsaved = self.unsaved, [token for token in self.unsaved if token.name != name]
        self._follow_lock()
        return len(self.unsaved) < len(before)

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
        if hmac.compare_digest(digest_of(secret), digest_of(self.local_token)):
            return LOCAL_USER if self.trusts_local_user else STRANGER
        if not secret or (token := self.token_of(secret)) is None:
            return STRANGER
        # The state machine doesn't know an unsaved login, but it can tell whether the password has changed since.
        credential = self.lock.login_digest if token in self.unsaved else token.digest
        return Principal(token.scope, credential, token_name=token.name)

    def is_credential(self, secret: str) -> bool:
        """Return whether the text is a valid token or session of this cluster."""
        return self.identify(secret).scope is not None

    def is_still_valid(self, sender: Principal) -> bool:
        """Return whether a sender that `identify` has returned earlier still has its rights."""
        if sender.is_local_user:
            return self.trusts_local_user
        has_token = not sender.token_name or any(token.name == sender.token_name for token in self.tokens())
        return has_token and accepts(self.lock, sender.credential)

    def check_again(self) -> None:
        """Raise `Unauthorized` if the current request's credential was revoked or replaced while the request waited."""
        if not accepts(self.lock, CREDENTIAL.get()):
            raise Unauthorized("auth.token_needed")

    def create_link_code(self) -> Secret:
        """Return the secret of a one-time link, with which a browser logs in."""
        return self._link_codes.create()

    def create_first_link_code(self) -> Secret | None:
        """Return the secret of a link for the log, as the way into a machine without a screen; None if there is another way."""
        return self._first_link_codes.create() if self._awaits_first_login() else None

    def use_link(self, code: str) -> None:
        """Use up the code of a one-time link. Raises `Unauthorized` if it is not valid."""
        if not (self._link_codes.use_up(code) or self._first_link_codes.use_up(code)):
            raise Unauthorized("auth.link_invalid")

    def _awaits_first_login(self) -> bool:
        return self.trusts_local_user and not any(token.is_login for token in self.tokens())

    def _follow_lock(self) -> None:
        """End the links and the unsaved logins with a new password, and forget the logins that the lock has now."""
        if self._password_hash != self.lock.password_hash:
            self._password_hash = self.lock.password_hash
            self._link_codes.clear()
            self.unsaved = []
        if not self._awaits_first_login():
            self._first_link_codes.clear()
        saved = {token.digest for token in self.lock.tokens}
        self.unsaved = [token for token in self.unsaved if token.digest not in saved]
        for watcher in self._watchers:
            watcher()


def expiry_of(login: Token, lock: Lock) -> int:
    """Return when a login ends, in ms since the epoch."""
    return login.created_at + 1000 * (PASSWORD_LOGIN_LIFETIME_S if lock.password_hash else LOGIN_LIFETIME_S)


def unexpired(lock: Lock, now: int) -> tuple[Token, ...]:
    """Return the lock's tokens without the logins that have expired."""
    return tuple(token for token in lock.tokens if not token.is_login or now < expiry_of(token, lock))


def digest_of(token: str) -> bytes:
    """Return the SHA-256 under which a token is stored. A token has 256 random bits, so it needs no salt and no slow hash."""
    return hashlib.sha256(token.encode(errors="replace")).digest()
