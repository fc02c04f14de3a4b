"""Hidden hard links to the files of a group."""

import errno
import os
from pathlib import Path

import pytest

from ariacluster_node.storage.interface import BLOCK_BYTES, ManifestFile, NewFile
from ariacluster_node.storage.pins import NoHardLinks
from ariacluster_node.storage.staging import LocalDownloadStorage
from tests.support.disk_calls import refuse

from .steps import NODE, OTHER, A, Nodes, edit
from .test_group_parts import FIRST, SECOND, head_of, publish


async def pin(folders: LocalDownloadStorage) -> Path:
    path = folders.files.pins.prepare(A, "set") / "1-digest"
    assert folders.files.pins.add(path, (await folders.files.look(A)).files[1])
    return path


async def test_no_node_of_the_folder_reads_a_file_again_for_a_pin(nodes: Nodes, root: Path) -> None:
    folders, other = nodes.start(root), nodes.start(root, OTHER)
    large = await folders.files.incoming_folder(A, "set") / "large"
    large.write_bytes(bytes(BLOCK_BYTES + 1))
    row = ManifestFile(name="set/a", size=BLOCK_BYTES + 1, modified=large.stat().st_mtime_ns)
    assert not await folders.files.publish_part(head_of(A), {1: NewFile(row, large)})
    (root / "clock").touch()

    for node in (folders, other):
        edit(root / "clock")  # This waits until a change gives a new ctime.
        await pin(node)
        assert await folders.files.intact_among([A])
        assert await other.files.intact_among([A])
    other.files.pins.discard(A)
    assert await nodes.start(root, NODE).files.intact_among([A])
    assert (root / "set/a").stat().st_nlink == 2


async def test_pin_keeps_its_content_and_its_removal_hides_no_edit(folders: LocalDownloadStorage, root: Path) -> None:
    await publish(folders, FIRST)
    pinned = await pin(folders)
    assert not await publish(folders, SECOND, changed_at=1)
    assert pinned.read_bytes() == b"one"
    folders.files.pins.remove(pinned)

    pinned = await pin(folders)
    edit(root / "set/a", b"x")
    folders.files.pins.remove(pinned)
    assert (await folders.files.check(A)).faults.keys() == {1}


async def test_pins_of_a_former_member_are_discarded(nodes: Nodes, root: Path) -> None:
    await publish(former := nodes.start(root, OTHER), FIRST)
    pinned = await pin(former)
    await nodes.start(root).files.discard_abandoned({NODE}, lambda task_id: task_id == A)
    assert not pinned.exists()


async def test_disk_without_hard_links_is_named(folders: LocalDownloadStorage, monkeypatch: pytest.MonkeyPatch) -> None:
    await publish(folders, FIRST)
    monkeypatch.setattr(os, "link", refuse(errno.EPERM))
    with pytest.raises(NoHardLinks, match=r"hard links in .*/set"):
        await pin(folders)
    assert not folders.files.pins.tasks()
