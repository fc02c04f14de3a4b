"""The values that decide who may use a cluster: its members' certificates, its lock, tokens and invitations."""

import hashlib
from typing import Literal

import msgspec

ANONYMOUS = b""
"""The credential of a request to an open node; see `accepts`."""


class Token(msgspec.Struct, frozen=True):
    """A program's credential. `digest`: SHA-256 of the secret. `created_at`: ms since the epoch."""

    name: str
    digest: bytes
    scope: Literal["downloads", "admin"]
    created_at: int


class Lock(msgspec.Struct, frozen=True):
    """The credentials of a locked cluster. `password_hash`: Argon2id, as a PHC string. `signing_key` signs logins and
    share links."""

    password_hash: str
    signing_key: bytes
    tokens: tuple[Token, ...] = ()

    @property
    def login_digest(self) -> bytes:
        """The credential of all logins. It changes whenever the password is set, because each hash has its own salt."""
        return hashlib.sha256(self.password_hash.encode()).digest()

    def __repr__(self) -> str:  # without the secrets, which must never be logged
        return "Lock()"


def accepts(lock: Lock | None, credential: bytes | None) -> bool:
    """Return whether a credential that a node has checked before also holds under this lock.

    `credential`: a token's digest, a `login_digest`, or `ANONYMOUS`. None for senders that no lock keeps out, such as the
    owner and the nodes themselves.
    """
    if lock is None or credential is None:
        return True
    return credential == lock.login_digest or any(token.digest == credential for token in lock.tokens)


class Access(msgspec.Struct, frozen=True):
    """The members' `certificates` (DER, by node id), and the `lock`, which is None in an open cluster. `version` grows with
    every change of either, so that a node can tell the newer of two."""

    version: int = 0
    certificates: dict[str, bytes] = {}
    lock: Lock | None = None


class Invitation(msgspec.Struct, frozen=True):
    """Admits one node until `expires_at` (ms since the epoch)."""

    expires_at: int
    used: bool = False
