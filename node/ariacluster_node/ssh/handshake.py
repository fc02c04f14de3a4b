"""Read a server's key from the unencrypted beginning of an SSH connection (RFC 4253).

The functions raise `ValueError`, `EOFError` or `OSError` if the other end doesn't follow the protocol.
"""

import asyncio
import base64
import hashlib
import secrets
from typing import NamedTuple

from ariacluster_node.system.concurrency import run_all

_KEXINIT, _NEWKEYS, _ECDH_INIT = 20, 21, 30

_KEY_REPLIES = (31, 33)
"""The numbers of the messages that begin with the server's key. In a group exchange (RFC 4419), 31 begins with a prime."""

_KEY_START = b"\0\0\0"
"""A key begins with the length of its type's name, in four bytes. A prime never begins with several zeros."""

MAX_PACKET_BYTES, MAX_VERSION_BYTES = 35_000, 255
"""The limits of RFC 4253, sections 6.1 and 4.2."""

MAX_PACKETS = 32
"""The most packets that each end may send in a handshake. It needs four."""

MAX_GREETING_LINES = 100

_KEY_TYPES = (
    (b"ssh-ed25519",),
    (b"ecdsa-sha2-nistp256",),
    (b"ecdsa-sha2-nistp384",),
    (b"ecdsa-sha2-nistp521",),
    (b"ssh-rsa", b"rsa-sha2-256", b"rsa-sha2-512"),
)
"""The algorithms that use each type of key. The first one is also the name of the type."""

_CURVE25519 = b"curve25519-sha256,curve25519-sha256@libssh.org"


class Streams(NamedTuple):
    """Both directions of a connection."""

    reader: asyncio.StreamReader
    writer: asyncio.StreamWriter


class Handshake(NamedTuple):
    """The facts that a server has shown about its keys."""

    key: bytes
    """The public key with which the server has signed this connection."""
    other_types: list[bytes]
    """For each further key that the server offers: the argument `algorithms` of `fetch_key`."""


def fingerprint_of(key: bytes) -> str:
    """Return a key's fingerprint as OpenSSH shows it: `SHA256:…`."""
    return "SHA256:" + base64.b64encode(hashlib.sha256(key).digest()).decode().rstrip("=")


def type_of(key: bytes) -> str:
    """Return a key's type as OpenSSH shows it: `ECDSA`, `ED25519` or `RSA`; `SSH` for any other."""
    name = _strings(key, 1)[0].upper()
    return next((known for known in ("ECDSA", "ED25519", "RSA") if known.encode() in name), "SSH")


def has_digest(key: bytes, expected: str) -> bool:
    """Return whether a key fits the value of aria2's option `ssh-host-key-md`, which is `TYPE=HEX`."""
    algorithm, _, digest = expected.lower().replace("-", "").partition("=")
    return hashlib.new(algorithm, key).hexdigest() == digest


async def relay_handshake(client: Streams, server: Streams) -> Handshake:
    """Pass the key exchange on in both directions, and stop before the first encrypted byte, and so before the login.

    The client ends its part only after it has verified the server's signature. Until then, it gets only packets that were read
    here. So a server can't show one key here, and sign with another.
    """
    sent: list[bytes] = []
    await run_all(_relay(client.reader, server.writer, []), _relay(server.reader, client.writer, sent))
    keys = [key for payload in sent if (key := _key_in(payload))]
    if len(keys) != 1:
        raise ValueError("The server has not shown exactly one key.")
    offer = next((payload for payload in sent if payload[0] == _KEXINIT), b"")
    offered, used = _name_lists(offer)[1].split(b","), _strings(keys[0], 1)[0]
    others = [names for names in _KEY_TYPES if names[0] != used and any(name in offered for name in names)]
    return Handshake(keys[0], [b",".join(names) for names in others])


async def fetch_key(server: Streams, algorithms: bytes) -> bytes:
    """Return the server's key for one of these `algorithms`, as `ssh-keyscan` does. The connection is of no use afterwards."""
    server.writer.write(b"SSH-2.0-AriaCluster\r\n")
    await _read_version(server.reader)
    for _ in range(MAX_PACKETS):
        payload = _payload_of(await _read_packet(server.reader))
        if key := _key_in(payload):
            return key
        if payload[0] == _KEXINIT:
            # Nothing is ever encrypted, so the server's own choice of ciphers will do, and so will a random public key.
            lists = [_CURVE25519, algorithms, *_name_lists(payload)[2:]]
            offer = bytes([_KEXINIT]) + secrets.token_bytes(16) + b"".join(map(_string, lists)) + bytes(5)
            server.writer.write(_packet(offer) + _packet(bytes([_ECDH_INIT]) + _string(secrets.token_bytes(32))))
    raise ValueError("The server has shown no key.")


async def _relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, payloads: list[bytes]) -> None:
    """Pass on one end's version and its packets up to NEWKEYS, and add their payloads to `payloads`."""
    writer.write(await _read_version(reader))
    while len(payloads) < MAX_PACKETS:
        packet = await _read_packet(reader)
        payloads.append(_payload_of(packet))
        writer.write(packet)
        if payloads[-1][0] == _NEWKEYS:
            return
    raise ValueError("The handshake doesn't end.")


async def _read_version(reader: asyncio.StreamReader) -> bytes:
    """Return the line with the version. Earlier lines are dropped, because a client may split long ones in another way."""
    for _ in range(MAX_GREETING_LINES):
        if not (line := await reader.readline()):
            raise EOFError
        if line.startswith(b"SSH-") and len(line) <= MAX_VERSION_BYTES:
            return line
    raise ValueError("This is not SSH.")


async def _read_packet(reader: asyncio.StreamReader) -> bytes:
    head = await reader.readexactly(4)
    if (length := int.from_bytes(head)) > MAX_PACKET_BYTES:
        raise ValueError("The packet is too long.")
    return head + await reader.readexactly(length)


def _payload_of(packet: bytes) -> bytes:
    if len(packet) < 6 or packet[4] > len(packet) - 6:
        raise ValueError("The packet is empty.")
    return packet[5 : len(packet) - packet[4]]


def _packet(payload: bytes) -> bytes:
    # A packet has at least four bytes of padding, and is a multiple of eight long.
    padding = 4 + -(len(payload) + 9) % 8
    return _string(bytes([padding]) + payload + bytes(padding))


def _key_in(payload: bytes) -> bytes:
    """Return the server's key in a message; empty if it has none."""
    first = _strings(payload[1:], 1)[0] if payload[0] in _KEY_REPLIES else b""
    return first if first.startswith(_KEY_START) else b""


def _name_lists(offer: bytes) -> list[bytes]:
    """Return the ten lists of algorithms in a KEXINIT: for the key exchange, the server's key, the ciphers and so on."""
    return _strings(offer[17:], 10)


def _strings(data: bytes, count: int) -> list[bytes]:
    """Return the first `count` strings of `data`, each of which begins with its length."""
    strings = []
    for _ in range(count):
        end = 4 + int.from_bytes(data[:4])
        if end > len(data):
            raise ValueError("The message is cut off.")
        strings.append(data[4:end])
        data = data[end:]
    return strings


def _string(data: bytes) -> bytes:
    return len(data).to_bytes(4) + data
