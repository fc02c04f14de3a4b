"""Requests and responses about the cluster's lock, its password, logins and tokens, and the rule for a new password."""

from datetime import datetime
from typing import Annotated, Literal

import msgspec

from ariacluster.domain.errors import InvalidInput
from ariacluster.protocol.cluster_resources import NamedId

Scope = Literal["read", "downloads", "admin"]
"""The rights of a token. Each scope includes those before it.

`read` covers the lists, the status, events and metrics. `downloads` also covers changing tasks, and their files. `admin` also
covers settings, nodes, tokens and the cluster.
"""

MIN_PASSWORD_CHARS = 8
"""The shortest password that NIST SP 800-63B, revision 3, allows."""

MAX_PASSWORD_CHARS = 1_000

Address = Annotated[str, msgspec.Meta(max_length=64)]
"""An IP address as text."""


def check_new_password(password: str) -> None:
    """Raise `InvalidInput` if the password is blank, too short or too long, or can't be entered in a login form."""
    if not (MIN_PASSWORD_CHARS <= len(password) <= MAX_PASSWORD_CHARS and password.isprintable()):
        raise InvalidInput("auth.invalid_password", least=MIN_PASSWORD_CHARS, most=MAX_PASSWORD_CHARS, field="password")
    if password.isspace():
        raise InvalidInput("auth.blank_password", field="password")


class LoginRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A login with the password, a one-time link, a code or a ticket: the body of `POST /login`."""

    password: str = ""
    link_code: str | None = None
    """The part after `#` of a link from `POST /login/links`. It replaces the password."""
    visitor: Address = ""
    """The IP address that a wrong password counts against, if the node's web app asks for somebody else.

    It is ignored without the owner token.
    """
    code_proof: Annotated[str, msgspec.Meta(max_length=64)] | None = None
    """The proof of the code that the client shows. It replaces the password once an admin has allowed that code.

    It is the HMAC-SHA256, in hex, of `ariacluster login request DIALED`. The key is the SHA-256 of the code.
    """
    dialed: Address = ""
    """For `code_proof`: the node's IP address, if the client has found the node by mDNS. Any other node refuses the proof."""
    ticket: Annotated[str, msgspec.Meta(max_length=1000)] | None = None
    """A ticket from `POST /login/tickets` of another node. It replaces the password."""
    client: Annotated[str, msgspec.Meta(max_length=64)] = ""
    """The program that logs in, such as `firefox`. The list of tokens shows it."""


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
    """Whether the cluster has a password."""
    scope: Scope | None
    """The scope of the credential; null if it has none."""
    owner: bool
    """Whether the request comes from the user who runs this node, on its machine."""
    cluster_id: str = ""
    node: NamedId
    version: str
    cluster_name: str = ""


class SessionResource(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a login."""

    session: str
    """A secret that works like an `admin` token until it expires or is ended, or a new password is set."""
    expires_at: datetime
    proof: str = ""
    """For a `code_proof`: the node's own proof that it knows the code, with `response` in place of `request`."""


class TicketResource(msgspec.Struct, frozen=True, kw_only=True):
    """A secret with which a page takes its login along to another node, if its own fails."""

    ticket: str
    expires_at: datetime


class LoginLinkResource(msgspec.Struct, frozen=True, kw_only=True):
    """A link to the node's web app that works once, and logs a browser in."""

    url: str
    expires_at: datetime


class LockMember(msgspec.Struct, frozen=True, kw_only=True):
    """A machine that keeps full access when the password is set."""

    id: str
    name: str
    address: str
    online: bool


class LockSetting(msgspec.Struct, frozen=True, kw_only=True):
    """A setting that setting the password would reset."""

    name: str
    value: str
    reset: bool


class LockPlanResource(msgspec.Struct, frozen=True, kw_only=True):
    """The things to check before setting the password."""

    locked: bool
    """Whether the cluster has a password already."""
    members: list[LockMember]
    notify: list[str]
    """The notification targets, without their secrets."""
    settings: list[LockSetting] = []
    """Always empty: all settings stay."""
    paused_downloads: int = 0
    """Always 0: all downloads continue."""
    tokens: list[str]
    """The names of the programs' tokens that end. They stay unless the cluster is `locked` already."""
    confirm: str
    """The value for `POST /cluster/lock`, which is refused if the nodes or those tokens have changed since."""


class AccessChangeResource(msgspec.Struct, frozen=True, kw_only=True):
    """The result of changing the lock, the password or a token. All online nodes enforce the change."""

    locked: bool
    """Whether the cluster has a password."""
    offline: list[str]
    """The names of the offline nodes, which keep the old rules until they meet another node of the cluster."""
    forgotten_logins: list[str] = []
    """Always empty: remembered logins stay."""


class TokenResource(msgspec.Struct, frozen=True, kw_only=True):
    """A token, without its secret."""

    name: str
    scope: Scope
    created_at: datetime
    kind: Literal["program", "login"] = "program"
    """`login` for a browser or a command line that has logged in. Its name is `PROGRAM@ADDRESS`."""
    is_current: bool = False
    """Whether the request itself has this token."""


class NewTokenResource(TokenResource, frozen=True, kw_only=True):
    """A new token with its secret."""

    token: str
    """The secret, which is never shown again."""
