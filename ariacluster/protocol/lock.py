"""Requests and resources of the lock: the password, logins and tokens."""

from datetime import datetime
from typing import Annotated, Literal

import msgspec

from ariacluster.domain.errors import InvalidInput
from ariacluster.protocol.cluster_resources import NamedId

Scope = Literal["downloads", "admin"]
"""`downloads`: tasks, files, events, metrics and aria2's RPC. `admin`: also settings, nodes, tokens and the cluster."""

MIN_PASSWORD_CHARS, MAX_PASSWORD_CHARS = 8, 1_000
"""The minimum is that of NIST SP 800-63B, revision 3."""

MAX_TOKEN_NAME_CHARS = 32

Address = Annotated[str, msgspec.Meta(max_length=64)]


def check_new_password(password: str) -> None:
    """Raise `InvalidInput` if the password is too short or too long, or can't be entered in a login form."""
    if not (MIN_PASSWORD_CHARS <= len(password) <= MAX_PASSWORD_CHARS and password.isprintable()):
        raise InvalidInput("auth.invalid_password", least=MIN_PASSWORD_CHARS, most=MAX_PASSWORD_CHARS, field="password")


class LoginRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Body of `POST /login`. `link_code` replaces the password: it is the part after `#` of a link from `POST /login/links`.
    `visitor`: the IP address that a wrong password counts against, if the node's web app asks for somebody else. It is ignored
    without the owner token."""

    password: str = ""
    link_code: str | None = None
    visitor: Address = ""


class LockRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Body of `POST /cluster/lock`. `confirm` comes from `GET /cluster/lock`."""

    password: str
    confirm: str


class PasswordRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Body of `PUT /cluster/password`. Only the owner may leave out `old_password`. `visitor`: as for a login."""

    password: str
    old_password: str | None = None
    visitor: Address = ""


class TokenRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Body of `POST /tokens`. `name`: up to 32 letters, digits, dots, dashes and underscores."""

    name: str
    scope: Scope = "downloads"


class AccessResource(msgspec.Struct, frozen=True, kw_only=True):
    """The rights of the request's credential. `scope`: null if it has none; everybody has `admin` in an open cluster.
    `owner`: it is the owner token of this node or, while the cluster is open, a session from a link of `ariacluster ui`.
    The other fields are those that the node announces to everybody."""

    locked: bool
    scope: Scope | None
    owner: bool
    cluster_id: str = ""
    node: NamedId
    version: str


class SessionResource(msgspec.Struct, frozen=True, kw_only=True):
    """A login. `session` works like an `admin` token until it expires or the password changes."""

    session: str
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
    """The default options of aria2 clients are named `rpc_options.NAME`."""
    value: str
    """Without its secrets."""
    reset: bool
    """Whether locking resets it, because no owner of a current node has set it."""


class LockPlanResource(msgspec.Struct, frozen=True, kw_only=True):
    """The things to check before locking, because anybody could add them to an open cluster.

    `tokens`: names of the tokens that end if the cluster is `locked` already. `confirm`: value for `POST /cluster/lock`,
    which is refused if the members, settings or tokens have changed since.
    """

    locked: bool
    members: list[LockMember]
    notify: list[str]
    """The notification targets, for clients that don't know `settings`."""
    settings: list[LockSetting] = []
    paused_downloads: int = 0
    """Unfinished downloads that locking pauses: they were added or changed without a credential or on a removed node, and
    have a new link, use a proxy or may replace files."""
    tokens: list[str]
    confirm: str


class AccessChangeResource(msgspec.Struct, frozen=True, kw_only=True):
    """A change that all online nodes enforce. `offline`: names of the others, which keep the old rules until they meet
    another member."""

    locked: bool
    offline: list[str]


class TokenResource(msgspec.Struct, frozen=True, kw_only=True):
    """A token, without its secret."""

    name: str
    scope: Scope
    created_at: datetime


class NewTokenResource(TokenResource, frozen=True, kw_only=True):
    """A new token. `token` is its secret, which is never shown again."""

    token: str
