"""The ways in which files differ on Windows, injected where `host.files` meets the storage."""

import errno
import os
from pathlib import Path
from types import SimpleNamespace

import pytest

from ariacluster.domain.causes import Cause, cause_of
from ariacluster.domain.errors import Unavailable
from ariacluster.host import files, paths
from ariacluster_node.storage import publisher
from ariacluster_node.storage.manifests import Fate
from ariacluster_node.storage.safe_paths import is_unchanged, list_tree, real_folder, remove
from ariacluster_node.storage.staging import LocalDownloadStorage
from tests.support.disk_calls import refuse
from tests.support.single_calls import publish

from .steps import FILES, A, B, below, download, receive, write


@pytest.mark.parametrize("call", ["fsync", "replace"])
async def test_download_that_is_in_use_keeps_its_data(folders: LocalDownloadStorage, root: Path, call: str) -> None:
    write(await folders.open(A, discard_existing=True), FILES)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, call, refuse(errno.EBUSY))
        with pytest.raises(Unavailable) as raised:
            await publish(folders, A, 1, "")
    assert cause_of(raised.value.message) is Cause.FILE_IN_USE
    await publish(folders, A, 1, "")
    assert below(root) == FILES


async def test_deletion_is_not_lost_while_a_new_download_waits_to_replace_the_file(
    folders: LocalDownloadStorage, root: Path
) -> None:
    old = await download(folders, {"film.mkv": b"old"})
    folders.files.look_up_tasks_with(lambda task_id: Fate.DELETED if task_id == A else Fate.LISTED)
    write(await folders.open(B, discard_existing=True), {"film.mkv": b"new"})

    def delete_meanwhile(*_: object) -> None:
        assert folders.files._deleter.delete(old, [1], None) == []
        folders.files._manifests.forget([old])
        raise OSError(errno.EBUSY, "Busy")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(publisher, "replace_file", delete_meanwhile)
        with pytest.raises(Unavailable):
            await publish(folders, B, 1, "")
    await publish(folders, B, 1, "")
    assert below(root) == {"film.mkv": b"new"}


async def test_file_of_a_shared_folder_that_windows_cannot_name_is_neither_missing_nor_deleted(
    folders: LocalDownloadStorage, monkeypatch: pytest.MonkeyPatch
) -> None:
    manifest_id = await download(folders, {"Part 1: Pilot.mkv": b"film"})
    monkeypatch.setattr(paths, "sys", SimpleNamespace(platform="win32"))
    assert isinstance((await folders.files.look(manifest_id)).faults[1], Unavailable)
    with pytest.raises(Unavailable, match="Windows does not allow"):
        await folders.files.delete(manifest_id)


@pytest.mark.parametrize("is_copy", [False, True])
async def test_files_are_marked_before_they_get_their_fingerprints(
    folders: LocalDownloadStorage, root: Path, monkeypatch: pytest.MonkeyPatch, is_copy: bool
) -> None:
    monkeypatch.setattr(publisher, "mark_as_downloaded", lambda path: path.chmod(0o604))
    manifest_id = (await receive(folders, FILES)).id if is_copy else await download(folders, FILES)
    assert {(root / name).stat().st_mode & 0o777 for name in FILES} == {0o604}
    findings = await folders.files.look(manifest_id)
    assert not (findings.faults or findings.unsure)


def test_junction_is_neither_listed_nor_emptied(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A junction looks like a folder, except to `is_link`."""
    write(tmp_path, {"top/junction/secret": b""})
    deleted: list[Path] = []
    monkeypatch.setattr(files, "is_link", lambda path: path.name == "junction")
    monkeypatch.setattr(files, "delete", lambda path: deleted.append(Path(path).rename(tmp_path / "gone")))
    with pytest.raises(Unavailable):
        list(list_tree(tmp_path / "top"))
    with pytest.raises(Unavailable):
        real_folder(tmp_path / "top/junction")
    remove(tmp_path / "top")
    assert (len(deleted), below(tmp_path)) == (1, {"gone/secret": b""})


@pytest.mark.parametrize(("seen_ns", "recorded_ns"), [(100, 199), (199, 100)])
def test_time_that_windows_has_cut_off_counts_as_unchanged(tmp_path: Path, seen_ns: int, recorded_ns: int) -> None:
    (file := tmp_path / "a").touch()
    os.utime(file, ns=(0, 10**18 + seen_ns))
    assert is_unchanged(file.stat(), 0, 10**18 + recorded_ns)
    assert not is_unchanged(file.stat(), 0, 10**18 + 200)
