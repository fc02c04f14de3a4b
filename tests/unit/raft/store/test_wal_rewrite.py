"""`Wal.rewrite` takes deleted entries off the disk, and loses no other one."""

import random

import pytest

from tests.support.raft.power import PowerDisk
from tests.unit.raft.store.test_wal import a_second_passes, after_power_cut, entry, filled, opened


@pytest.mark.parametrize("seconds", range(5))
def test_rewrite_erases_deleted_entries_and_survives_a_power_cut(seconds: int) -> None:
    disk = PowerDisk(random.Random(seconds))
    wal = opened(disk)
    filled(wal, 1, 2, 3, 4)
    wal.setRaftCommitIndex(3)
    wal.sync()
    wal = opened(disk)
    filled(wal, 5)
    wal.deleteEntriesTo(2)
    wal.rewrite()
    assert wal.synced == 4
    for _ in range(seconds):
        a_second_passes(wal)
    if seconds == 4:
        assert not any(entry(2)[0] in disk.read(name) for name in disk.names())
    expected = [entry(3), entry(4), *([entry(5)] if seconds else [])]
    assert after_power_cut(disk, (3, 1))[-len(expected) :] == expected
