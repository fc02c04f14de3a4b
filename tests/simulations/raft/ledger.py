"""The simulation's state machine: the command ids that took effect, in order.

A payload is `id/attempt/filler`. As in the real state machine, an id takes effect only once. Every applied payload
changes the digest, so equal digests mean equal histories.
"""

import zlib
from collections.abc import Iterable, Iterator

import msgspec

CHUNK_IDS = 40


class Head(msgspec.Struct, frozen=True, array_like=True):
    """The number of applied payloads, the last index, and the digest."""

    position: int
    index: int
    digest: int


_head = msgspec.msgpack.Decoder(Head)
_ids = msgspec.msgpack.Decoder(list[str])


def payload_of(command: str, attempt: int, filler: bytes) -> bytes:
    return b"%s/%d/%s" % (command.encode(), attempt, filler)


def command_of(payload: bytes) -> str:
    return payload.split(b"/", 1)[0].decode()


class Ledger:
    """One replica."""

    def __init__(self) -> None:
        self.head = Head(0, 0, 0)
        self.effects: list[str] = []
        self._known: set[str] = set()

    def apply(self, index: int, payload: bytes) -> bool:
        """Return whether the payload took effect, which is False for a repeated id."""
        self.head = Head(self.head.position + 1, index, zlib.crc32(payload, self.head.digest ^ index))
        command = command_of(payload)
        if self.is_known(command):
            return False
        self._known.add(command)
        self.effects.append(command)
        return True

    def is_known(self, command: str) -> bool:
        return command in self._known

    def frozen(self) -> Iterator[bytes]:
        """Return the current state as lazily generated chunks."""
        return _encoded(self.head, tuple(self.effects))

    @classmethod
    def thawed(cls, chunks: Iterable[bytes]) -> Ledger:
        self, pieces = cls(), iter(chunks)
        self.head = _head.decode(next(pieces))
        for piece in pieces:
            self.effects += _ids.decode(piece)
        self._known = set(self.effects)
        return self


def _encoded(head: Head, effects: tuple[str, ...]) -> Iterator[bytes]:
    yield msgspec.msgpack.encode(head)
    for start in range(0, len(effects), CHUNK_IDS):
        yield msgspec.msgpack.encode(effects[start : start + CHUNK_IDS])
