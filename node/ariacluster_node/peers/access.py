"""The values that decide who may use a cluster: its members' certificates, its lock, tokens and invitations."""

import hashlib
from typing import Literal

import msgspec

ANONYMOUS = b""
"""The credential of a request that has shown none, which only an open node allows; see `accepts`."""


class Token(msgspec.Struct, frozen=True):
    """The stored record of a token, with which a program uses a locked cluster."""

    name: str
    digest: bytes
    """The SHA-256 of the token's secret."""
    scope: Literal["downloads", "admin"]
    created_at: int
    """When the token was created, in ms since the epoch."""


class Lock(msgspec.Struct, frozen=True):
    """The credentials of a locked cluster: its password and its tokens."""

    password_hash: str
    """The password's Argon2id hash as a PHC string; empty in a placeholder lock that no password opens."""
    signing_key: bytes
    """The key that signs logins and share links."""
    tokens: tuple[Token, ...] = ()

    @property
    def login_digest(self) -> bytes:
        """The credential that all logins share. It changes whenever the password is set, because each hash has its own salt."""
        return hashlib.sha256(self.password_hash.encode()).digest()

    # The text leaves out the secrets, which must never be logged.
    def __repr__(self) -> str:
        return "Lock()"


def accepts(lock: Lock | None, credential: bytes | None) -> bool:
    """Return whether a credential that a node has checked before is also valid under this lock.

    `credential` is a token's digest, a `login_digest`, or `ANONYMOUS`. It is None for senders that no lock keeps out, such as
    the owner and the nodes themselves.
    """
    if lock is None or credential is None:
        return True
    return credential == lock.login_digest or any(token.digest == credential for token in lock.tokens)


class Access(msgspec.Struct, frozen=True):
    """The access list of a cluster: the certificates of its members, and its lock."""

    version: int = 0
    """A number that grows with every change of the other fields, so that a node can tell the newer of two lists."""
    certificates: dict[str, bytes] = {}
    """The TLS certificate (DER) of each member, by node id."""
    lock: Lock | None = None
    """The password and tokens; None in an open cluster."""


class Invitation(msgspec.Struct, frozen=True):
    """The stored record of an invitation, which lets one node join the cluster."""

    expires_at: int
    """When the invitation becomes invalid, in ms since the epoch."""
    used: bool = False
