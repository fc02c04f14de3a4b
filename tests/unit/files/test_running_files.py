"""Reading a file ahead of its clients, and while it is being downloaded."""

from contextlib import AsyncExitStack, aclosing
from unittest import mock

import pytest

from ariacluster.domain.errors import Unavailable
from ariacluster_node.aria2.interface import Detail, DetailFile
from ariacluster_node.files import running_files
from ariacluster_node.files.running_files import MAX_BLOCKS_PER_READ, SPARE_BLOCKS, RunningFile, read_blocks
from ariacluster_node.storage.open_files import LocalFile

DATA = bytes(range(251)) * 2


class File(LocalFile):
    """Has `DATA`, and counts its `reads`."""

    def __init__(self) -> None:
        self.reads = 0

    def pread(self, offset: int, length: int) -> bytes:
        self.reads += 1
        return DATA[offset : offset + length]


@pytest.fixture(autouse=True)
def blocks_of_one_byte(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(running_files, "READ_BYTES", 1)
    monkeypatch.setattr(running_files, "FAST_CLIENT_S", 1000)


async def most_ahead() -> int:
    """Read a part of a file, and return how many blocks were read ahead at most."""
    file, received, ahead = File(), b"", 0
    async for block in read_blocks(file, "f", 3, 300):
        received += block
        ahead = max(ahead, file.reads - len(received))
    assert received == DATA[3:300]
    return ahead


async def test_only_a_client_that_keeps_up_gets_several_blocks_per_read(monkeypatch: pytest.MonkeyPatch) -> None:
    assert await most_ahead() == MAX_BLOCKS_PER_READ - 1
    monkeypatch.setattr(running_files, "FAST_CLIENT_S", 0)
    assert await most_ahead() == 0


async def test_fast_clients_that_stall_hold_only_the_spare_blocks() -> None:
    file, clients, taken = File(), 8, 121
    async with AsyncExitStack() as stack:
        for _ in range(clients):
            blocks = await stack.enter_async_context(aclosing(read_blocks(file, "f", 0, len(DATA))))
            for _ in range(taken):
                await anext(blocks)
        assert 0 < file.reads - clients * taken <= SPARE_BLOCKS
    assert await most_ahead() == MAX_BLOCKS_PER_READ - 1


async def test_file_that_is_too_short_fails_after_its_last_byte() -> None:
    blocks = read_blocks(File(), "f", 490, len(DATA) + 1)
    assert b"".join([await anext(blocks) for _ in DATA[490:]]) == DATA[490:]
    with pytest.raises(Unavailable):
        await anext(blocks)


class CompleteFile(RunningFile):
    """A download that has all bytes, and whose check never ends."""

    async def _next_gap(self, offset: int) -> int:
        return len(DATA)


async def test_read_ends_when_the_file_starts_over_within_one_attempt() -> None:
    task, replica, downloader = mock.Mock(), mock.Mock(), mock.AsyncMock()
    replica.state.tasks = {task.id: task}
    downloader.last_detail.side_effect = [Detail(content_id="old"), Detail(content_id="new")]
    entry = DetailFile(path="f", name="f", length=len(DATA), completed=len(DATA), selected=True)
    blocks = CompleteFile(replica, downloader, task, entry, "old", File()).read(0, len(DATA))
    assert await anext(blocks) == DATA[:1]
    with pytest.raises(Unavailable):
        await anext(blocks)
