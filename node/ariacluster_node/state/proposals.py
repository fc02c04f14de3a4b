"""Pack commands into proposals (log entries), together with the identity of the API client that asked for them."""

import secrets
from contextvars import ContextVar

from ariacluster.domain.errors import (
    InvalidInput,
)
from ariacluster_node.peers.access import ANONYMOUS
from ariacluster_node.raft.interface import MAX_PROPOSAL_BYTES
from ariacluster_node.state import log_codec
from ariacluster_node.state.commands import (
    Command,
    Proposal,
    required_version,
)
from ariacluster_node.system.clock import Clock

MAX_CLIENT_CHARS = 64

CLIENT: ContextVar[str] = ContextVar("requested_by", default="")
"""Who sent the API request, in at most `MAX_CLIENT_CHARS` characters and a token's name. Empty in background tasks."""

CREDENTIAL: ContextVar[bytes | None] = ContextVar("credential", default=None)
"""The credential of the API request; see `Proposal`."""

IS_TRUSTED: ContextVar[bool] = ContextVar("is_trusted", default=True)
"""Whether the API request comes from an owner or `admin`; see `Principal.is_trusted`. True in background tasks."""

HEAD_BYTES = 512
"""Space in a proposal for everything but its commands."""

FEW_COMMANDS = 64
"""Up to this number, commands usually fit into one proposal, so it is encoded first and measured then."""

MAX_COMMANDS = 500
"""Limit per proposal. Applying it takes about 5 ms and blocks the event loop."""


def build_proposals(commands: tuple[Command, ...], node_id: str, clock: Clock) -> list[tuple[Proposal, bytes]]:
    """Split the commands into as few proposals as possible. Raises `InvalidInput` if a command is too large."""
    if len(commands) <= FEW_COMMANDS:
        proposal, payload = _build_proposal(commands, node_id, clock)
        if len(payload) <= MAX_PROPOSAL_BYTES:
            return [(proposal, payload)]
    parts: list[tuple[Proposal, bytes]] = []
    begin, room = 0, MAX_PROPOSAL_BYTES - HEAD_BYTES
    for place, command in enumerate(commands):
        size = log_codec.encoded_size(command)
        if (size > room and place > begin) or place - begin == MAX_COMMANDS:
            parts.append(_build_proposal(commands[begin:place], node_id, clock))
            begin, room = place, MAX_PROPOSAL_BYTES - HEAD_BYTES
        room -= size
    parts.append(_build_proposal(commands[begin:], node_id, clock))
    if any(len(payload) > MAX_PROPOSAL_BYTES for _, payload in parts):
        raise InvalidInput("raft.too_large", most=MAX_PROPOSAL_BYTES)
    return parts


def _build_proposal(commands: tuple[Command, ...], node_id: str, clock: Clock) -> tuple[Proposal, bytes]:
    proposal = Proposal(
        id=secrets.token_hex(8),
        at=clock.now(),
        node=node_id,
        requested_by=CLIENT.get(),
        credential=CREDENTIAL.get(),
        is_anonymous=CREDENTIAL.get() == ANONYMOUS and not IS_TRUSTED.get(),
        is_untrusted=not IS_TRUSTED.get(),
        commands=commands,
        version=required_version(commands),
    )
    return proposal, log_codec.encode_proposal(proposal)
