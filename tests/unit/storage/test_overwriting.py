"""A download replaces only files that the cluster has published and that nobody has changed."""

import os
from collections.abc import Mapping
from pathlib import Path

import pytest

from ariacluster.domain.causes import Cause, cause_of
from ariacluster.domain.errors import NotFound, Unavailable
from ariacluster.domain.name_conflicts import Naming
from ariacluster_node.storage import manifests
from ariacluster_node.storage.interface import PublishRequest, Receipt
from ariacluster_node.storage.staging import LocalDownloadStorage

from .steps import COPY, OTHER, A, B, Nodes, below, download, edit, faults, power_cuts, receive, write

OVERWRITE = Naming(overwrites=True, merges=True, added_at=2)


async def stage(
    folders: LocalDownloadStorage, files: Mapping[str, bytes], naming: Naming = OVERWRITE
) -> PublishRequest:
    write(await folders.open(B, discard_existing=True), files)
    await folders.sync(request := PublishRequest(B, 1, "", naming=naming))
    return request


async def publish(
    folders: LocalDownloadStorage, files: Mapping[str, bytes], naming: Naming = OVERWRITE
) -> Receipt | Unavailable:
    [result] = await folders.publish_all([await stage(folders, files, naming)])
    return result


async def clear(folders: LocalDownloadStorage, manifest: str, task: str = A) -> None:
    await folders.files.from_manifests(lambda known: known.forget([manifest], retire={task}))


@pytest.mark.parametrize("is_cleared", [False, True])
@pytest.mark.parametrize("change", ["none", "hard link", "edit", "replace", "symlink"])
async def test_only_intact_file_is_replaced(
    nodes: Nodes, folders: LocalDownloadStorage, root: Path, change: str, is_cleared: bool
) -> None:
    old, path, outside = await download(folders, {"a": b"old"}), root / "a", root.with_name("library")
    if is_cleared:
        await clear(folders, old)
    if change == "hard link":
        os.link(path, outside)
        edit(path)
    elif change == "edit":
        edit(path, b"O")
    elif change != "none":
        path.rename(outside)
        path.symlink_to(outside) if change == "symlink" else path.write_bytes(b"own")
    before = below(root)

    await publish(nodes.start(root, OTHER), {"a": b"new"})

    assert below(root) == ({"a": b"new"} if change in ("none", "hard link") else before | {"a.1": b"new"})


async def test_older_task_neither_deletes_nor_displaces_the_new_file(folders: LocalDownloadStorage, root: Path) -> None:
    await receive(folders, {"a": b"old"}, naming=OVERWRITE)
    await publish(folders, {"a": b"new"})
    assert await faults(folders, COPY) == {1: NotFound}
    await folders.files.delete(COPY)
    await receive(folders, {"a": b"old"}, numbers={1})
    assert below(root) == {"a": b"new", "a.1": b"old"}


async def test_repair_overwrites_nothing_although_its_task_may(folders: LocalDownloadStorage, root: Path) -> None:
    await receive(folders, {"a": b"own"}, naming=OVERWRITE)
    (root / "a").unlink()
    await download(folders, {"a": b"other"}, B)
    await receive(folders, {"a": b"own"}, numbers={1}, naming=OVERWRITE)
    assert below(root) == {"a": b"other", "a.1": b"own"}


async def test_late_copy_spares_the_file_of_a_newer_task(folders: LocalDownloadStorage, root: Path) -> None:
    await publish(folders, {"a": b"new"})
    await receive(folders, {"a": b"old"}, naming=Naming(overwrites=True, added_at=1))
    assert below(root) == {"a": b"new", "a.1": b"old"}


async def test_attempt_spares_the_file_of_another_attempt(folders: LocalDownloadStorage, root: Path) -> None:
    await download(folders, {"a": b"won"}, B)
    await publish(folders, {"a": b"lost"})
    assert below(root) == {"a": b"won", "a.1": b"lost"}


@pytest.mark.parametrize(("own", "folder"), [("set/notes", "set"), ("set/sub/2", "set.1"), ("set/sub", "set.1")])
async def test_folder_is_joined_only_if_all_files_fit(
    folders: LocalDownloadStorage, root: Path, own: str, folder: str
) -> None:
    await download(folders, {"set/1": b"old"})
    write(root, {own: b"own"})
    await publish(folders, {"set/1": b"1", "set/sub/2": b"2"})
    assert below(root) == {"set/1": b"old", own: b"own"} | {f"{folder}/1": b"1", f"{folder}/sub/2": b"2"}


async def test_taken_name_without_renaming_changes_nothing(folders: LocalDownloadStorage, root: Path) -> None:
    old = await download(folders, {"a": b"old"})
    write(root, {"b": b"own"})
    error = await publish(folders, {"a": b"1", "b": b"2"}, Naming(overwrites=True, renames=False))
    assert isinstance(error, Unavailable)
    assert cause_of(error.message) is Cause.NAME_TAKEN
    assert below(root) == {"a": b"old", "b": b"own"}
    assert not await faults(folders, old)


@pytest.mark.parametrize("user_edits", [False, True])
async def test_power_cut_leaves_old_or_new_files(nodes: Nodes, tmp_path: Path, user_edits: bool) -> None:
    old, new = {"set/1": b"old", "set/2": b"old"}, {"set/1": b"new", "set/2": b"new"}
    for cut in power_cuts(tmp_path):
        folders = nodes.start(cut.root)
        await download(folders, old)
        request = await stage(folders, new)
        with cut.armed():
            await folders.publish_all([request])
        assert below(cut.root).keys() == old.keys()
        if user_edits:
            edit(cut.root / "set/2", b"own")

        [receipt] = await nodes.start(cut.root).publish_all([request])

        assert isinstance(receipt, Receipt)
        assert below(cut.root)["set/2"] == b"own" if user_edits else below(cut.root) == new


async def test_only_the_latest_cleared_downloads_are_remembered(
    folders: LocalDownloadStorage, root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(manifests, "MIN_JOURNAL_BYTES", 0)
    monkeypatch.setattr(manifests, "MAX_RETIRED_BYTES", 3_000)
    for number in range(40):
        await clear(folders, await download(folders, {f"f{number}": b"old"}))
    await publish(folders, {"f0": b"new", "f33": b"new"})
    assert {name for name, data in below(root).items() if data == b"new"} == {"f0.1", "f33"}
