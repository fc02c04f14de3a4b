"""Files that are copied from a running download, and become partial downloads."""

import os
import random
from pathlib import Path

import pytest

from ariacluster.domain.errors import Conflict
from ariacluster_node.storage import followed_files, partial_downloads
from ariacluster_node.storage.interface import Generation, Inventory, InventoryFile
from ariacluster_node.storage.partial_downloads import VERSIONS
from ariacluster_node.storage.staging import LocalDownloadStorage
from ariacluster_node.storage.transfer import IncomingFiles, Transfer
from tests.support.folders import files_in

from .steps import A, write
from .test_transfer import DATA, MIB, Sender

OTHER = random.Random(2).randbytes(len(DATA))


def running(*pieces: int, generation: str = "a", path: str = "f0") -> Inventory:
    """Return the inventory of a download that has the pieces with these numbers."""
    segments = tuple((piece * MIB, min(MIB, len(DATA) - piece * MIB)) for piece in pieces)
    file = InventoryFile(path, len(DATA), segments, generation=Generation(generation, b"record", MIB))
    return Inventory(files=(file,), is_complete=False)


async def follow(folder: Path, inventory: Inventory, data: bytes = DATA) -> Transfer:
    transfer = Transfer(Sender(data), IncomingFiles(folder))
    await transfer.prefetch(inventory)
    return transfer


def listed(folder: Path) -> list[int]:
    note = followed_files.read_note(folder / "1")
    return [piece for pieces in note.resumable_pieces for piece in pieces] if note else []


async def test_copy_fetches_only_the_pieces_that_were_not_followed(tmp_path: Path) -> None:
    assert (await follow(tmp_path, running(1, 4, 5, 6, 7))).completed == 5 * MIB
    await Transfer(sender := Sender(DATA), IncomingFiles(tmp_path)).run()
    assert files_in(tmp_path) == {"1": DATA}
    assert sender.sent == len(DATA) - 5 * MIB


async def test_followed_pieces_of_another_file_are_replaced_in_the_copy(tmp_path: Path) -> None:
    await follow(tmp_path, running(5, 7), OTHER)
    await Transfer(Sender(DATA), IncomingFiles(tmp_path)).run()
    assert files_in(tmp_path) == {"1": DATA}


@pytest.mark.parametrize("has_restarted", [False, True])
@pytest.mark.parametrize(("generation", "pieces"), [("a", [1, 3]), ("b", [3])])
async def test_only_another_generation_empties_the_file(
    tmp_path: Path, has_restarted: bool, generation: str, pieces: list[int]
) -> None:
    transfer = await follow(tmp_path, running(1))
    if has_restarted:
        transfer = Transfer(Sender(DATA), IncomingFiles(tmp_path))
    await transfer.prefetch(running(3, generation=generation))
    assert listed(tmp_path) == pieces


async def test_pieces_are_passed_on_only_for_their_generation(tmp_path: Path) -> None:
    transfer = await follow(tmp_path, running(2))
    assert await transfer.pass_on(1, 2 * MIB, 9, "a") == DATA[2 * MIB :][:9]
    with pytest.raises(Conflict):
        await transfer.pass_on(1, 2 * MIB, 9, "b")


async def test_piece_is_listed_only_once_it_is_synced(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    transfer = await follow(tmp_path, running(1))
    listed_during_sync = []

    def fsync(descriptor: int) -> None:
        if os.path.samestat(os.fstat(descriptor), (tmp_path / "1").stat()):
            listed_during_sync.append(listed(tmp_path))

    monkeypatch.setattr(os, "fsync", fsync)
    await transfer.prefetch(running(1, 3))
    assert listed_during_sync == [[1]]
    assert listed(tmp_path) == [1, 3]


async def test_adoption_resumes_all_pieces_but_the_last(folders: LocalDownloadStorage) -> None:
    await follow(await folders.files.incoming_folder(A, ""), running(0, 5, 8))
    data = await folders.open(A, discard_existing=True)
    assert await folders.adopt_followed(A) == await folders.completed_bytes(A) == 2 * MIB
    assert files_in(data)[VERSIONS] == b"record"
    assert files_in(data)["f0"][5 * MIB : 6 * MIB] == DATA[5 * MIB : 6 * MIB]


@pytest.mark.parametrize(("own_pieces", "name"), [(1, "f0"), (3, "own")])
async def test_larger_partial_download_is_resumed(folders: LocalDownloadStorage, own_pieces: int, name: str) -> None:
    await follow(await folders.files.incoming_folder(A, ""), running(0, 5))
    control = partial_downloads.control_file(MIB, len(DATA), [range(own_pieces)])
    write(await folders.open(A, discard_existing=True), {"own": OTHER, "own.aria2": control})
    await folders.adopt_followed(A)
    assert await folders.current_file_name(A) == name


@pytest.mark.parametrize("path", ["../f0", "2-5/f0", VERSIONS])
async def test_file_for_another_place_is_not_adopted(folders: LocalDownloadStorage, path: str) -> None:
    await follow(await folders.files.incoming_folder(A, ""), running(0, path=path))
    await folders.open(A, discard_existing=True)
    assert not await folders.adopt_followed(A)


async def test_bytes_without_a_generation_are_not_adopted(folders: LocalDownloadStorage) -> None:
    write(await folders.files.incoming_folder(A, ""), {"1": DATA})
    await folders.open(A, discard_existing=True)
    assert not await folders.adopt_followed(A)


async def test_follower_keeps_the_pieces_that_it_hands_off(folders: LocalDownloadStorage) -> None:
    incoming = await folders.files.incoming_folder(A, "")
    await follow(incoming, running(0, 5))
    source = await folders.partial_source(A)
    assert source is not None
    await folders.finish_receiving(A, await Transfer(source, await folders.begin_receiving(A)).run())
    assert await folders.completed_bytes(A) == 2 * MIB
    assert listed(incoming) == [0, 5]
