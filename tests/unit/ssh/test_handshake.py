"""A server that lies in its handshake. Honest ones are in tests/integration/security/test_sftp_keys.py."""

import asyncio
from typing import Any
from unittest.mock import Mock

import pytest

from ariacluster_node.ssh.handshake import Handshake, Streams, relay_handshake


def string(data: bytes) -> bytes:
    return len(data).to_bytes(4) + data


def packet(number: int, data: bytes = b"") -> bytes:
    return string(bytes([4, number]) + data + bytes(4))


KEY, FORGED = (string(b"ssh-ed25519") + string(name) for name in (b"true", b"forged"))
START = b"SSH-2.0-x\r\n" + packet(20, bytes(16) + string(b"ssh-ed25519,rsa-sha2-512") * 10)
NEWKEYS = packet(21)


async def relayed(from_server: bytes) -> tuple[Handshake, bytes, bytes]:
    """Return the result, and the bytes that the client and the server have got."""
    ends: list[Any] = []
    for data in (START + NEWKEYS + b"password", from_server):
        ends.append(Streams(reader := asyncio.StreamReader(), Mock()))
        reader.feed_data(data)
        reader.feed_eof()
    result = await relay_handshake(*ends)
    to_client, to_server = (b"".join(call.args[0] for call in end.writer.write.mock_calls) for end in ends)
    return result, to_client, to_server


async def test_nothing_passes_before_the_version_or_after_the_handshake() -> None:
    honest = START + packet(31, string(b"\0\xffprime")) + packet(33, string(KEY)) + NEWKEYS
    greeting = b"x" * 256 + b"SSH-2.0-hidden\r\n"
    result, to_client, to_server = await relayed(greeting + honest + packet(31, string(FORGED)))
    assert result == Handshake(KEY, [b"ssh-rsa,rsa-sha2-256,rsa-sha2-512"])
    assert (to_client, to_server) == (honest, START + NEWKEYS)


@pytest.mark.parametrize(
    "rest",
    [
        packet(33, string(KEY)) + packet(31, string(FORGED)) + NEWKEYS,
        NEWKEYS,
        packet(31, b"\0\0\1\0") + NEWKEYS,
        string(b""),
        b"\xff" * 4,
        packet(2) * 100,
    ],
    ids=["two keys", "no key", "cut off", "empty", "huge", "endless"],
)
async def test_unclear_handshake_is_refused(rest: bytes) -> None:
    with pytest.raises(ValueError, match="The "):
        await relayed(START + rest)
