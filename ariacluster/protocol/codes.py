"""The code that a new node, browser or command line shows, and the bodies of `/cluster/allow`, where an admin enters it.

A newcomer never sends its code. It sends a proof, which a node recognizes once an admin has entered the same code.
"""

import hashlib
import hmac
import secrets
from typing import Annotated, Literal

import msgspec

from ariacluster.domain.errors import InvalidInput
from ariacluster.messages import message
from ariacluster.protocol.cluster_resources import NamedId

ALPHABET = "0123456789ABCDEFGHJKMNPQRSTVWXYZ"
"""Crockford's base 32, which leaves out the letters that people take for digits."""

CODE_CHARS = 12
"""The length of a code. It needs these 60 bits, because anybody who gets a proof can test guesses against it offline."""

_LOOKALIKES = str.maketrans("OIL", "011")


def new_code() -> str:
    """Return a random code, such as `7KQ2-M9XD-4HTB`."""
    return parse_code("".join(secrets.choice(ALPHABET) for _ in range(CODE_CHARS)))


def parse_code(text: str) -> str:
    """Return a code as `new_code` writes it, whatever the case and the separators of `text`. Raises `InvalidInput`."""
    code = "".join(filter(str.isalnum, text)).upper().translate(_LOOKALIKES)
    if len(code) != CODE_CHARS or not set(code) <= set(ALPHABET):
        raise InvalidInput("allow.invalid", field="code")
    return f"{code[:4]}-{code[4:8]}-{code[8:]}"


def join_key(secret: str) -> bytes:
    """Return the key for the proofs of a code, an invitation or a join secret; empty if there is none."""
    return hashlib.sha256(secret.encode(errors="surrogatepass")).digest() if secret else b""


def login_proof(key: bytes, step: Literal["request", "response"], dialed: str) -> str:
    """Return the proof with which a client, or the node that answers it, shows that it knows the code of this `join_key`.

    The proof covers `LoginRequest.dialed`, so a machine that poses as a node can't pass it on to a real one.
    """
    return hmac.new(key, f"ariacluster login {step} {dialed}".encode(errors="replace"), "sha256").hexdigest()


def code_advice(code: str, hosts: list[str], *, has_losses: bool) -> list[str]:
    """Return the messages that say how to add a lone node to the cluster of `hosts`; see `WaitingResource`."""
    advice = message("allow.this_node", nodes=hosts, code=code)
    return [advice, "allow.losses"] if has_losses else [advice]


class AllowRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The body of `POST /cluster/allow`."""

    code: Annotated[str, msgspec.Meta(max_length=100)]
    """The code that the newcomer shows. Case and separators don't matter."""


class Newcomer(msgspec.Struct, frozen=True, kw_only=True):
    """A node or a client that shows a code. It has chosen its name itself, so only the code tells whose it is."""

    kind: Literal["node", "client"]
    name: str
    """The name of a node, or the program of a client, such as `firefox` or `cli`."""
    address: str


class WaitingResource(msgspec.Struct, frozen=True, kw_only=True):
    """The codes and questions that wait for an admin."""

    newcomers: list[Newcomer]
    """The nodes and clients that wait to be allowed into this cluster."""
    code: str
    """The code with which another cluster allows this node in. Empty unless the node is alone."""
    hosts: list[str]
    """The names of the nodes whose cluster this node should join with its `code`; empty if it knows none."""
    unconfirmed: list[NamedId]
    """The members that an admin must confirm before the cluster stores a password, cookie or token; usually none."""
    has_losses: bool = False
    """Whether this node has a password, tokens or settings, which end if another cluster allows its `code`."""


class ConfirmRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """An admin's answer that all members are theirs: the body of `POST /cluster/confirm`."""

    nodes: list[str]
    """The ids in `unconfirmed` of `GET /cluster/allow`. The request is refused if another node has joined since."""
