"""The account grants only what fits beside all other reservations on the disk."""

import asyncio
import os
from pathlib import Path

import pytest

from ariacluster_node.storage.disk_account import DiskAccount, NoRoom, Reservation
from ariacluster_node.storage.shared_ledger import SharedLedger
from ariacluster_node.system.disk_space import DiskSpace

MB = 1 << 20


@pytest.fixture
def account(tmp_path: Path) -> DiskAccount:
    """Of a disk with 10 MB for the files in `tmp_path`, of which 2 MB stay free."""

    def measure(_folder: Path) -> DiskSpace:
        return DiskSpace(10 * MB - sum(file.stat().st_size for file in tmp_path.rglob("*.bin")), 10 * MB)

    made = DiskAccount(tmp_path)
    made.min_free, made.measure = lambda: 2 * MB, measure
    return made


async def test_reservations_at_the_same_time_share_the_free_space(account: DiskAccount, tmp_path: Path) -> None:
    reservations = [Reservation(account, [tmp_path / str(number)]) for number in range(8)]
    results = await asyncio.gather(*(each.grow_to(3 * MB) for each in reservations), return_exceptions=True)
    assert results.count(None) == 2
    reservations[results.index(None)].close()
    await Reservation(account, [tmp_path / "next"]).grow_to(5 * MB)


async def test_bytes_on_the_disk_count_once(account: DiskAccount, tmp_path: Path) -> None:
    """They may be from before a restart, or preallocated."""
    (tmp_path / "resumed").mkdir()
    (tmp_path / "resumed" / "file.bin").write_bytes(os.urandom(5 * MB))
    await Reservation(account, [tmp_path / "resumed"]).grow_to(6 * MB)
    with pytest.raises(NoRoom) as refusal:
        await Reservation(account, [tmp_path / "new"]).grow_to(3 * MB)
    assert (refusal.value.needed, refusal.value.available) == (3 * MB, 2 * MB)


async def test_unknown_free_space_is_no_limit(account: DiskAccount, tmp_path: Path) -> None:
    account.measure = lambda _: DiskSpace()
    await Reservation(account, [tmp_path]).grow_to(10**13)


async def test_other_nodes_count_while_they_run(account: DiskAccount, tmp_path: Path) -> None:
    account.ledger, device = SharedLedger(tmp_path), tmp_path.stat().st_dev
    (tmp_path / f"{device}.{os.getppid()}").write_text(str(5 * MB))
    (tmp_path / f"{device}.{2**22 + 1}").write_text(str(5 * MB))  # No process has this id.
    reservation = Reservation(account, [tmp_path / "own"], is_copy=True)
    with pytest.raises(NoRoom):
        await reservation.grow_to(4 * MB)
    await reservation.grow_to(3 * MB)
    assert (tmp_path / f"{device}.{os.getpid()}").read_text() == str(3 * MB)
    assert await account.reserved_besides_tasks() == 8 * MB
