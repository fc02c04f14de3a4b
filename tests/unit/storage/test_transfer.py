"""The transfer of files, from a source that stops, grows or sends wrong bytes."""

import asyncio
import errno
import os
import random
from pathlib import Path

import pytest
from blake3 import blake3

from ariacluster.domain.errors import InvalidInput, Unavailable
from ariacluster_node.storage import transfer
from ariacluster_node.storage.disk_account import DiskAccount, NoRoom, Reservation
from ariacluster_node.storage.interface import BLOCK_BYTES, Generation, Inventory, InventoryFile
from ariacluster_node.storage.transfer import IncomingFiles, Mismatch, Transfer, check_lengths, whole_file
from ariacluster_node.system.speed_meter import TransferMeter
from tests.support.disk_calls import refuse
from tests.support.fakes.download_storage import MemoryIncoming, MemorySource
from tests.support.folders import files_in
from tests.support.waiting import until

from .steps import write

MIB = 1 << 20
DATA = random.Random(1).randbytes(2 * BLOCK_BYTES + 5)


class Sender:
    """Counts the bytes that it has `sent`, and fails beyond `limit`. Reads at the offsets in `damaged` are wrong, once for each
    entry. `listed` replaces its inventory."""

    def __init__(self, *files: bytes, listed: Inventory | None = None) -> None:
        self._intact = MemorySource({f"f{number}": data for number, data in enumerate(files)})
        self.listed = listed
        self.sent, self.limit, self.is_distrusted = 0, 1 << 60, False
        self.damaged: list[int] = []

    async def inventory(self) -> Inventory:
        return self.listed or await self._intact.inventory()

    async def read(self, number: int, offset: int, length: int) -> bytes:
        if offset >= self.limit:
            raise Unavailable("The source has stopped.")
        self.sent += len(data := await self._intact.read(number, offset, min(length, 700_000)))
        if offset in self.damaged:
            self.damaged.remove(offset)
            return data[::-1]
        return data

    async def digests(self, number: int, first: int) -> bytes:
        return await self._intact.digests(number, first)

    def distrust(self) -> None:
        self.is_distrusted = True


def growing(size: int, length: int) -> Inventory:
    file = InventoryFile("f0", size, ((0, length),), generation=Generation("a", b"", MIB))
    return Inventory(files=(file,), is_complete=False)


async def test_files_arrive_with_their_digests_and_times(tmp_path: Path) -> None:
    listed = Inventory(files=(whole_file("a", len(DATA), 10**18), whole_file("b", 0), whole_file("c", 1)))
    running = Transfer(Sender(DATA, b"", b"1", listed=listed), IncomingFiles(tmp_path))
    inventory = await running.run({1, 2})
    assert files_in(tmp_path) == {"1": DATA, "2": b""}
    assert (tmp_path / "1").stat().st_mtime_ns == 10**18
    assert inventory.files[0].digests[64:] == blake3(DATA[-5:]).digest()
    assert running.completed == running.total == len(DATA)


async def test_transfer_resumes_from_another_source(tmp_path: Path) -> None:
    first, second = Sender(DATA), Sender(DATA)
    first.limit = 5 * MIB
    with pytest.raises(Unavailable, match="has stopped"):
        await Transfer(first, IncomingFiles(tmp_path)).run()
    await Transfer(second, IncomingFiles(tmp_path)).run()
    assert files_in(tmp_path) == {"1": DATA} and second.sent == len(DATA) - 5 * MIB


async def test_newer_version_is_not_written_into_a_file_whose_publication_was_interrupted(tmp_path: Path) -> None:
    (incoming := tmp_path / "incoming").mkdir()
    await Transfer(Sender(b"older"), IncomingFiles(incoming)).run()
    os.link(incoming / "1", tmp_path / "published")  # The node has crashed before it could unlink the staged name.
    await Transfer(Sender(b"newer"), IncomingFiles(incoming)).run()
    assert files_in(tmp_path) == {"incoming/1": b"newer", "published": b"older"}


async def test_pieces_follow_the_speed_of_the_link_and_never_span_blocks() -> None:
    now, lengths, meter = [0.0], [], TransferMeter(clock=lambda: now[0])

    class Link(MemorySource):
        """Becomes slow after 42 MiB."""

        async def read(self, number: int, offset: int, length: int) -> bytes:
            lengths.append(length // MIB)
            now[0] += length / MIB if offset > 42 * MIB else 0
            assert offset % BLOCK_BYTES + length <= BLOCK_BYTES
            return bytes(length)

    class Nowhere(MemoryIncoming):
        async def write(self, number: int, offset: int, data: bytes) -> None:
            pass

        async def digest(self, number: int, size: int, block: int) -> bytes:
            return b""

    await Transfer(Link({}), Nowhere(), meter=meter).prefetch(growing(64 * MIB, 64 * MIB))
    assert sum(lengths) == 64 and (lengths[0], max(lengths), lengths[-1]) == (1, 4, 1)


async def test_source_that_may_lack_files_sends_nothing_beyond_a_missing_one(tmp_path: Path) -> None:
    class Damaged(Sender):
        async def read(self, number: int, offset: int, length: int) -> bytes:
            if number == 1:
                await asyncio.sleep(0)
                raise Unavailable("The file is missing.")
            return await super().read(number, offset, length)

    with pytest.raises(Unavailable, match="is missing"):
        await Transfer(sender := Damaged(b"1", b"2"), IncomingFiles(tmp_path), may_lack_files=True).run()
    assert sender.sent == 0


async def test_leftovers_of_other_files_are_replaced_however_many(tmp_path: Path) -> None:
    write(tmp_path, {str(number): b"stale"[:number] for number in range(1, 9)})
    await Transfer(Sender(*[b"new"] * 8), IncomingFiles(tmp_path)).run()
    assert list(files_in(tmp_path).values()) == [b"new"] * 8


async def test_holes_are_neither_sent_nor_written(tmp_path: Path) -> None:
    data = b"1" * 10 + bytes(5 * BLOCK_BYTES - 15) + b"2" * 10 + bytes(2 * BLOCK_BYTES)
    listed = Inventory(files=(InventoryFile("f0", len(data), ((0, 10), (5 * BLOCK_BYTES - 5, 10))),))
    await Transfer(sender := Sender(data, listed=listed), IncomingFiles(tmp_path)).run()
    assert files_in(tmp_path) == {"1": data} and sender.sent == 20
    assert (tmp_path / "1").stat().st_blocks * 512 < BLOCK_BYTES


async def test_damaged_block_is_fetched_again(tmp_path: Path) -> None:
    sender = Sender(DATA)
    sender.damaged = [BLOCK_BYTES]
    await (running := Transfer(sender, IncomingFiles(tmp_path))).run()
    assert files_in(tmp_path) == {"1": DATA} and running.completed == len(DATA)
    assert sender.is_distrusted and sender.sent <= len(DATA) + BLOCK_BYTES + MIB


async def test_block_that_stays_damaged_ends_the_transfer_and_is_not_kept(tmp_path: Path) -> None:
    sender = Sender(DATA)
    sender.damaged = [2 * BLOCK_BYTES] * 100
    with pytest.raises(Mismatch):
        await Transfer(sender, IncomingFiles(tmp_path)).run()
    assert files_in(tmp_path) == {"1": DATA[:-5]}


@pytest.mark.parametrize("is_rewritten", [False, True])
async def test_running_download_is_followed_without_a_slot_and_compared_at_its_end(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_rewritten: bool
) -> None:
    monkeypatch.setattr(transfer, "FOLLOW_S", 0.01)
    sender, slots = Sender(DATA, listed=growing(len(DATA), MIB)), asyncio.Semaphore()
    sender.damaged = [0] if is_rewritten else []
    running = Transfer(sender, IncomingFiles(tmp_path), slots=slots)
    async with asyncio.TaskGroup() as group:
        group.create_task(running.run())
        passed_on = group.create_task(running.pass_on(1, 4 * MIB, 9))
        await until(lambda: running.completed == MIB and not slots.locked(), "it waits for more")
        assert running.total == len(DATA) and not passed_on.done()
        sender.listed = growing(len(DATA), 5 * MIB)
        assert await passed_on == DATA[4 * MIB :][:9]
        sender.listed = None
    assert files_in(tmp_path) == {"1": DATA}
    assert is_rewritten or sender.sent == len(DATA)


@pytest.mark.parametrize(
    ("listed", "min_free"),
    [(Inventory(files=(whole_file("f0", 1 << 50),)), 0), (growing(1 << 50, 1), 0), (None, 1 << 50)],
)
async def test_transfer_without_room_is_refused_at_once(
    tmp_path: Path, listed: Inventory | None, min_free: int
) -> None:
    sender = Sender(b"1", listed=listed)
    sender.limit = 0
    account = DiskAccount(tmp_path)
    account.min_free = lambda: min_free
    with pytest.raises(NoRoom):
        await Transfer(sender, IncomingFiles(tmp_path, Reservation(account, [tmp_path]))).run()


async def test_file_is_not_resumed_after_a_failed_fsync(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "fsync", refuse(errno.ENOSPC))
    with pytest.raises(Unavailable, match="No space left"):
        await Transfer(Sender(b"1"), IncomingFiles(tmp_path)).run()
    assert files_in(tmp_path) == {}


async def test_failed_fsync_halfway_is_not_forgotten(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Linux reports the error only once, so the sync at the end would succeed."""
    failures = [OSError(errno.EIO, "Input/output error")]

    def fail_once(_: int) -> None:
        if failures:
            raise failures.pop()

    running = Transfer(Sender(DATA), IncomingFiles(tmp_path))
    await running.prefetch(growing(len(DATA), 1))
    monkeypatch.setattr(os, "fsync", fail_once)
    with pytest.raises(Unavailable):
        await running.prefetch(growing(len(DATA), len(DATA)))
    await until(lambda: "1" not in files_in(tmp_path), "the file is removed")


async def test_symlink_is_not_written_through(tmp_path: Path) -> None:
    write(tmp_path, {"secret": b"secret"})
    (tmp_path / "1").symlink_to("secret")
    with pytest.raises(Unavailable):
        await Transfer(Sender(b"1"), IncomingFiles(tmp_path)).run()
    assert (tmp_path / "secret").read_bytes() == b"secret"


@pytest.mark.parametrize(
    "file",
    [
        InventoryFile("x", -1, ()),
        InventoryFile("x", 1 << 60, ()),
        InventoryFile("x", 10, (), modified=1 << 63),
        InventoryFile("x", 10, ((0, 11),)),
        InventoryFile("x", 10, ((-1, 5),)),
        InventoryFile("x", 10, ((5, 5), (0, 5))),
        InventoryFile("x", 10, ((0, 6), (5, 5))),
        InventoryFile("x", 10, ((0, 0),)),
        InventoryFile("x", 10_000, tuple((n * 4, 1) for n in range(2000))),
    ],
)
def test_implausible_lengths_are_refused(file: InventoryFile) -> None:
    with pytest.raises(InvalidInput):
        check_lengths(Inventory(files=(file,)))


def test_too_many_files_are_refused() -> None:
    with pytest.raises(InvalidInput):
        check_lengths(Inventory(files=(whole_file("x", 0),) * (transfer.MAX_FILES + 1)))
