"""The values that decide who may use a cluster: its members' certificates, its lock, tokens and invitations."""

from typing import Literal

import msgspec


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

    def __repr__(self) -> str:  # without the secrets, which must never be logged
        return "Lock()"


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
