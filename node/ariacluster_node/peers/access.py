"""The values that decide who may use a cluster: its members' certificates, its lock, tokens and invitations."""

import hashlib
from typing import Literal

import msgspec

ANONYMOUS = b""
"""The credential of a request that has shown none; see `accepts`."""


class Token(msgspec.Struct, frozen=True):
    """The stored record of a token, with which a program or a browser uses the cluster."""

    name: str
    digest: bytes
    """The SHA-256 of the token's secret."""
    scope: Literal["read", "downloads", "admin"]
    created_at: int
    """When the token was created, in ms since the epoch."""

    @property
    def is_login(self) -> bool:
        """Whether a browser or a command line has got the token by logging in. Its name is then `PROGRAM@ADDRESS`."""
        return "@" in self.name


class Lock(msgspec.Struct, frozen=True, omit_defaults=True):
    """The credentials of a cluster: its key, its tokens, and its password if it has one."""

    password_hash: str
    """The password's Argon2id hash as a PHC string; empty if the cluster has no password."""
    signing_key: bytes
    """The key that signs share links and tickets."""
    tokens: tuple[Token, ...] = ()
    has_unconfirmed_members: bool = False
    """Whether a node has joined by pairing, and no admin has said since that all members are theirs."""

    @property
    def program_tokens(self) -> tuple[Token, ...]:
        """The tokens that an admin has created for programs."""
        return tuple(token for token in self.tokens if not token.is_login)

    @property
    def guards_users_files(self) -> bool:
        """Whether somebody may add downloads who must not read the user's other files in the download folders."""
        return bool(self.password_hash) or any(token.scope == "downloads" for token in self.tokens)

    @property
    def login_digest(self) -> bytes:
        """The credential of a login that is not in the lock yet. It changes whenever the password is set."""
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
    """The password and tokens; None in a cluster that version 0.1.0 has left open."""


class Invitation(msgspec.Struct, frozen=True):
    """The stored record of an invitation, which lets one node join the cluster."""

    expires_at: int
    """When the invitation becomes invalid, in ms since the epoch."""
    used: bool = False
