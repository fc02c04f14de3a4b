"""Pack commands into proposals (log entries), together with the identity of the API client that asked for them."""

import secrets
from contextvars import ContextVar

from ariacluster.domain.errors import (
    InvalidInput,
)
from ariacluster_node.raft.interface import MAX_PROPOSAL_BYTES
from ariacluster_node.state import log_codec
from ariacluster_node.state.commands import (
    Command,
    MarkLost,
    Proposal,
    required_version,
)
from ariacluster_node.system.clock import Clock

MAX_CLIENT_CHARS = 64
"""The most characters of a client's name and address that a proposal stores, not counting the name of its token."""

CLIENT: ContextVar[str] = ContextVar("requested_by", default="")
"""The name and address of the client that sent the current API request, and the name of its token.

Empty in background tasks.
"""

CREDENTIAL: ContextVar[bytes | None] = ContextVar("credential", default=None)
"""The credential with which the current API request was authenticated; None in background tasks."""

IS_TRUSTED: ContextVar[bool] = ContextVar("is_trusted", default=True)
"""Whether the API request comes from an owner or `admin`. True in background tasks."""

HEAD_BYTES = 512
"""The bytes that are reserved in a proposal for everything but its commands."""

FEW_COMMANDS = 64
"""Up to this many commands usually fit into one proposal, so they are encoded together without measuring each."""

MAX_COMMANDS = 500
"""The most commands in one proposal. Applying that many blocks the event loop for about 5 ms."""


def build_proposals(commands: tuple[Command, ...], node_id: str, clock: Clock) -> list[tuple[Proposal, bytes]]:
    """Split the commands into as few proposals as possible, and return each with its encoded bytes.

    Raises `InvalidInput` if a single command is too large for a log entry.
    """
    if len(commands) <= FEW_COMMANDS:
        proposal, payload = _build_proposal(commands, node_id, clock)
        if len(payload) <= MAX_PROPOSAL_BYTES:
            return [(proposal, payload)]
    parts: list[tuple[Proposal, bytes]] = []
    first, room = 0, MAX_PROPOSAL_BYTES - HEAD_BYTES
    for index, command in enumerate(commands):
        size = log_codec.encoded_size(command)
        collected = index - first
        is_full = (size > room and collected > 0) or collected == MAX_COMMANDS
        if is_full:
            parts.append(_build_proposal(commands[first:index], node_id, clock))
            first, room = index, MAX_PROPOSAL_BYTES - HEAD_BYTES
        room -= size
    parts.append(_build_proposal(commands[first:], node_id, clock))
    if any(len(payload) > MAX_PROPOSAL_BYTES for _, payload in parts):
        raise InvalidInput("raft.too_large", most=MAX_PROPOSAL_BYTES)
    return parts


def _build_proposal(commands: tuple[Command, ...], node_id: str, clock: Clock) -> tuple[Proposal, bytes]:
    proposal = Proposal(
        id=secrets.token_hex(8),
        at=_time_of(commands, clock.now()),
        node=node_id,
        requested_by=CLIENT.get(),
        credential=CREDENTIAL.get(),
        is_untrusted=not IS_TRUSTED.get(),
        commands=commands,
        version=required_version(commands),
    )
    return proposal, log_codec.encode_proposal(proposal)


def _time_of(commands: tuple[Command, ...], now: int) -> int:
    """Return the time for a proposal, which its events get in the history. A loss dates from when the node went silent."""
    match commands:
        case (MarkLost(since=since),) if since:
            return min(since, now)
    return now
