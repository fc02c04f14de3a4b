"""A read from another node goes on after a lost connection, but only with the same version of the file."""

import errno
from collections.abc import AsyncGenerator, AsyncIterator, Mapping
from contextlib import asynccontextmanager

import pytest

from ariacluster.domain.errors import Unavailable
from ariacluster_node.cluster.peer_client import PeerResponse
from ariacluster_node.files import resumed_reads


class Answer(PeerResponse):
    """A response that breaks after `body`, unless that ends with a full stop."""

    def __init__(self, body: bytes, extent: str, etag: str = "v1", status: int = 206) -> None:
        self.status = status
        self.headers = {"ETag": etag, "Content-Range": f"bytes {extent}"}
        self._body = body

    async def blocks(self) -> AsyncGenerator[bytes, None]:
        yield self._body
        if not self._body.endswith(b"."):
            raise Unavailable("peer.connection_lost", address="nas")


REST = Answer(b"c.", "4-5/9")


async def read(*answers: Answer | OSError) -> bytes:
    """Read the bytes 2 to 5 over a connection that is lost halfway. The next requests get `answers`."""
    remaining = iter(answers)

    @asynccontextmanager
    async def request(headers: Mapping[str, str]) -> AsyncIterator[PeerResponse]:
        assert headers == {"Range": "bytes=4-5", "If-Range": "v1"}
        answer = next(remaining)
        if isinstance(answer, OSError):
            raise Unavailable("peer.connection_lost", address="nas") from answer
        yield answer

    return b"".join([block async for block in resumed_reads.resumed_blocks(Answer(b"ab", "2-5/9"), request)])


async def test_read_goes_on_at_the_same_byte() -> None:
    assert await read(TimeoutError(), REST) == b"abc."


ENDINGS: dict[str, Answer | OSError] = {
    "stopped": OSError(errno.ECONNREFUSED, "refused"),
    "failed": Answer(b"c.", "4-5/9", status=404),
    "other version": Answer(b"c.", "4-5/9", etag="v2"),
    "other length": Answer(b"c.", "4-5/8"),
    "unreadable": Answer(b"", "4-5/9"),
}


@pytest.mark.parametrize("ending", ENDINGS)
async def test_read_ends_if_waiting_cannot_help(ending: str) -> None:
    with pytest.raises(Unavailable):
        await read(ENDINGS[ending], REST)


async def test_read_ends_after_long_silence(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(resumed_reads, "FILE_SILENCE_S", 0.01)
    with pytest.raises(Unavailable):
        await read(TimeoutError(), REST)
