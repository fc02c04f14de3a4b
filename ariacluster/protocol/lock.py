"""Requests and responses about the cluster's lock, its password, logins and tokens, and the rule for a new password."""

from datetime import datetime
from typing import Annotated, Literal

import msgspec

from ariacluster.domain.errors import InvalidInput
from ariacluster.protocol.cluster_resources import NamedId

Scope = Literal["downloads", "admin"]
"""The rights of a token.

`downloads` covers tasks, files, events, metrics and aria2's RPC. `admin` also covers settings, nodes, tokens and the cluster.
"""

MIN_PASSWORD_CHARS = 8
"""The shortest password that NIST SP 800-63B, revision 3, allows."""

MAX_PASSWORD_CHARS = 1_000

Address = Annotated[str, msgspec.Meta(max_length=64)]
"""An IP address as text."""


def check_new_password(password: str) -> None:
    """Raise `InvalidInput` if the password is too short or too long, or can't be entered in a login form."""
    if not (MIN_PASSWORD_CHARS <= len(password) <= MAX_PASSWORD_CHARS and password.isprintable()):
        raise InvalidInput("auth.invalid_password", least=MIN_PASSWORD_CHARS, most=MAX_PASSWORD_CHARS, field="password")


class LoginRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A login with the password or a one-time link: the body of `POST /login`."""

    password: str = ""
    link_code: str | None = None
    """The part after `#` of a link from `POST /login/links`. It replaces the password."""
    visitor: Address = ""
    """The IP address that a wrong password counts against, if the node's web app asks for somebody else.

    It is ignored without the owner token.
    """


class LockRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request to lock the cluster with a password: the body of `POST /cluster/lock`."""

    password: str
    confirm: str
    """The value from `GET /cluster/lock`, which shows that you have checked the current plan."""


class PasswordRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A new password for the cluster: the body of `PUT /cluster/password`."""

    password: str
    old_password: str | None = None
    """The current password. Only the node's owner may leave it out."""
    visitor: Address = ""
    """The IP address that a wrong password counts against, as for a login."""


class TokenRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A request for a new token: the body of `POST /tokens`."""

    name: str
    """The token's name: up to 32 letters, digits, dots, dashes and underscores."""
    scope: Scope = "downloads"


class AccessResource(msgspec.Struct, frozen=True, kw_only=True):
    """The rights of the request's credential, and the facts that the node announces to everybody."""

    locked: bool
    scope: Scope | None
    """The scope of the credential; null if it has none. Everybody has `admin` in an open cluster."""
    owner: bool
    """Whether the credential is an owner's.

    That is the owner token of this node or, while the cluster is open, a session from a link of `ariacluster ui`.
    """
    cluster_id: str = ""
    node: NamedId
    version: str


class SessionResource(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a login."""

    session: str
    """A secret that works like an `admin` token until it expires or the password changes."""
    expires_at: datetime


class LoginLinkResource(msgspec.Struct, frozen=True, kw_only=True):
    """A link to the node's web app that works once. It logs the browser in or, in an open cluster, makes it an owner."""

    url: str
    expires_at: datetime


class LockMember(msgspec.Struct, frozen=True, kw_only=True):
    """A machine that keeps full access when the cluster is locked."""

    id: str
    name: str
    address: str
    online: bool


class LockSetting(msgspec.Struct, frozen=True, kw_only=True):
    """A setting with which a stranger could do lasting harm, and that differs from its default."""

    name: str
    """The name of the setting. The default options of aria2 clients are named `rpc_options.NAME`."""
    value: str
    """The value of the setting, without its secrets."""
    reset: bool
    """Whether locking resets the setting, because no owner of a current node has set it."""


class LockPlanResource(msgspec.Struct, frozen=True, kw_only=True):
    """The things to check before locking, because anybody could add them to an open cluster."""

    locked: bool
    members: list[LockMember]
    notify: list[str]
    """The notification targets, for clients that don't know `settings`."""
    settings: list[LockSetting] = []
    paused_downloads: int = 0
    """The number of unfinished downloads that locking pauses.

    They were added or changed without a credential or on a removed node, and have a new link, use a proxy or may replace files.
    """
    tokens: list[str]
    """The names of the tokens that end if the cluster is `locked` already."""
    confirm: str
    """The value for `POST /cluster/lock`, which is refused if the nodes, settings or tokens have changed since."""


class AccessChangeResource(msgspec.Struct, frozen=True, kw_only=True):
    """The result of changing the lock, the password or a token. All online nodes enforce the change."""

    locked: bool
    offline: list[str]
    """The names of the offline nodes, which keep the old rules until they meet another node of the cluster."""
    forgotten_logins: list[str] = []
    """The servers whose remembered logins an unlock has deleted. Change those logins: a node that joins can still find them."""


class TokenResource(msgspec.Struct, frozen=True, kw_only=True):
    """A token, without its secret."""

    name: str
    scope: Scope
    created_at: datetime


class NewTokenResource(TokenResource, frozen=True, kw_only=True):
    """A new token with its secret."""

    token: str
    """The secret, which is never shown again."""
