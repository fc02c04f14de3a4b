"""A response goes on at the same byte after its source is lost, unless waiting can't help."""

import pytest

from ariacluster.domain.errors import FileChanged, NotFound, NotReady, Unavailable
from ariacluster_node.files import resumed_reads
from ariacluster_node.files.resumed_reads import Blocks

DATA = b"012345678"

LOST = Unavailable("peer.connection_lost", address="nas")


@pytest.fixture(autouse=True)
def no_delay(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(resumed_reads, "RETRY_DELAY_S", 0)


async def read(*sources: tuple[int, Exception]) -> bytes:
    """Read the bytes 2 to 6. Each source sends so many bytes and then fails, and a last one sends the rest."""
    remaining = iter(sources)

    async def read_rest(rest: range) -> Blocks:
        count, error = next(remaining, (len(rest), None))
        for offset in rest[:count]:
            yield DATA[offset : offset + 1]
        if error:
            raise error

    span = resumed_reads.span_of({"Content-Range": "bytes 2-6/9", "Content-Length": "5"})
    return b"".join([block async for block in resumed_reads.resumed_blocks(read_rest(span), span, read_rest)])


async def test_read_goes_on_at_the_same_byte() -> None:
    assert await read((2, LOST), (0, NotReady("file_error.moved")), (1, LOST)) == b"23456"


@pytest.mark.parametrize("error", [FileChanged("file_error.other_version"), NotFound("file_error.dry_run")])
async def test_read_ends_if_waiting_cannot_help(error: Exception) -> None:
    with pytest.raises(type(error)):
        await read((2, LOST), (0, error))


async def test_read_ends_only_after_a_long_time_without_a_byte(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(resumed_reads, "MAX_OUTAGE_S", -1)
    assert await read((2, LOST), (1, LOST)) == b"23456"
    with pytest.raises(Unavailable):
        await read((2, LOST), (0, LOST))
