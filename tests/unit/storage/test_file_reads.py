"""A file is in use until its readers have all of it, and the times outlast the node."""

import time
from pathlib import Path

import pytest

from ariacluster_node.storage.file_reads import READ_GAP_S, FileReads

FILE = ("group", 1)


def new_reads(folder: Path, node: str = "a") -> FileReads:
    (folder / node).mkdir(exist_ok=True)
    reads = FileReads(folder / node)
    reads.watched = {"group"}
    return reads


def read(reads: FileReads, length: int) -> None:
    reader = reads.watch(*FILE, size=10)
    assert reader is not None
    reader.note_read(length)
    assert reads.is_in_use(FILE, 0)
    reader.note_closed()


def test_file_is_in_use_from_its_arrival_until_its_last_range(tmp_path: Path) -> None:
    reads, published_at = new_reads(tmp_path), time.time()
    assert reads.is_in_use(FILE, published_at)
    read(reads, 4)
    assert reads.is_in_use(FILE, 0)
    read(reads, 6)
    assert not reads.is_in_use(FILE, published_at)


def test_half_read_file_is_given_up_after_a_while(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    reads, later = new_reads(tmp_path), time.time() + 2 * READ_GAP_S
    read(reads, 4)
    monkeypatch.setattr(time, "time", lambda: later)
    assert not reads.is_in_use(FILE, 0)


@pytest.mark.parametrize("node", ["a", "b"])
def test_restarted_node_and_its_neighbor_know_the_saved_reads(tmp_path: Path, node: str) -> None:
    reads, other = new_reads(tmp_path), new_reads(tmp_path, node)
    read(reads, 4)
    reads.save()
    other.load()
    assert other.is_in_use(FILE, 0)
    assert other.used_at(FILE, 0) == reads.used_at(FILE, 0)
