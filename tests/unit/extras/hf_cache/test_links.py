"""Links that several groups, or a group and `hf`, have in common."""

import errno
import os
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from msgspec.structs import replace

from ariacluster.domain.task import Task
from ariacluster.host import files
from ariacluster_node.extras.hf_cache.links import CacheLinks, Link, Snapshot
from ariacluster_node.storage.interface import ManifestFile
from ariacluster_node.storage.pins import NoHardLinks
from ariacluster_node.storage.safe_paths import fingerprint_of
from ariacluster_node.storage.staging import LocalDownloadStorage
from tests.support.folders import files_in
from tests.support.models.group_cluster import GROUP, listed


class Cache:
    """A repository whose groups have one file each, `w`, all with the same blob."""

    def __init__(self, folder: Path, links: CacheLinks) -> None:
        self.links = links
        self.downloads = folder / "downloads"
        self.repository = folder / "hub" / "models--org--name"
        self.blob = self.repository / "blobs" / "oid"

    def add(self, task_id: str, commit: str, listed_at: int = 1, fingerprint: str = "", is_part: bool = False) -> Path:
        """Return the pin."""
        file = self.downloads / task_id / "w"
        file.parent.mkdir(parents=True)
        file.write_text("weights")
        pin = file.with_name("pin")
        group = Task(id=task_id, spec=replace(GROUP, group=listed(listed_at)), seq=1, created_at=1, updated_at=1)
        snapshot = Snapshot(group=group, repository=str(self.repository), commit=commit, ref="main", is_part=is_part)
        link = Link(task_id, 1, 0, str(self.repository), str(snapshot.folder / "w"), str(self.blob), str(pin))
        row = ManifestFile(name="w", size=7, modified=0, path=f"{task_id}/w")
        self.links.add(snapshot, [(link, replace(row, fingerprint=fingerprint or fingerprint_of(file.stat())))])
        self.links.write_refs(str(self.repository))
        return pin

    def remove(self, task_id: str) -> None:
        self.links.remove(task_id, range(1, 2), lambda _link: False)
        self.links.tidy(task_id)

    def add_pointer(self, commit: str) -> None:
        (self.repository / "snapshots" / commit).mkdir(parents=True)
        (self.repository / "snapshots" / commit / "w").symlink_to("../../blobs/oid")


@pytest.fixture
def cache(tmp_path: Path) -> Iterator[Cache]:
    storage = LocalDownloadStorage(tmp_path / "downloads", "e" * 16, tmp_path)
    with closing(storage), closing(CacheLinks(tmp_path / "ledger", storage.files.pins)) as links:
        yield Cache(tmp_path, links)


@pytest.mark.parametrize("commit", ["old", "new"])
def test_blob_and_ref_go_to_the_group_that_stays(cache: Cache, commit: str) -> None:
    cache.add("a", "new", listed_at=2)
    staying = cache.add("b", commit)
    assert (cache.repository / "refs" / "main").read_text() == "new"
    cache.remove("a")
    assert cache.blob.readlink() == staying
    assert files_in(cache.repository).keys() == {"blobs/oid", "refs/main", f"snapshots/{commit}/w"}
    assert (cache.repository / "refs" / "main").read_text() == commit
    cache.remove("b")
    assert not cache.repository.exists()
    assert not cache.links.snapshots()


def test_newer_ref_of_hf_stays(cache: Cache) -> None:
    (cache.repository / "refs").mkdir(parents=True)
    (cache.repository / "refs" / "main").write_text("newer")
    cache.add("a", "old")
    cache.remove("a")
    assert files_in(cache.repository) == {"refs/main": b"newer"}


def test_pointer_of_hf_to_a_removed_blob_does_not_dangle(cache: Cache) -> None:
    cache.add("a", "old")
    cache.add_pointer("new")
    (cache.repository / "trees").mkdir()
    cache.remove("a")
    assert os.listdir(cache.repository / "snapshots") == []


def test_blob_that_hf_has_downloaded_again_keeps_its_pointer(cache: Cache) -> None:
    cache.add("a", "old")
    cache.blob.unlink()
    cache.blob.write_text("again")
    cache.remove("a")
    assert files_in(cache.repository) == {"blobs/oid": b"again", "snapshots/old/w": b"again", "refs/main": b"old"}


def test_whole_model_takes_the_ref_from_a_later_part(cache: Cache) -> None:
    cache.add("a", "new", listed_at=2, is_part=True)
    cache.add("b", "old")
    assert (cache.repository / "refs" / "main").read_text() == "old"


@pytest.mark.parametrize(("other_file", "commit"), [("w", "new"), ("config", "old")])
def test_part_takes_the_ref_of_hf_only_if_it_has_the_same_files(cache: Cache, other_file: str, commit: str) -> None:
    for path in ("refs/main", f"snapshots/old/{other_file}"):
        (cache.repository / path).parent.mkdir(parents=True)
        (cache.repository / path).write_text("old")
        os.utime(cache.repository / path, ns=(0, 0))
    cache.add("a", "new", is_part=True)
    assert (cache.repository / "refs" / "main").read_text() == commit


def test_file_that_has_changed_since_its_check_gets_no_link(cache: Cache) -> None:
    cache.add("a", "old", fingerprint="earlier")
    assert not cache.repository.exists()


@pytest.fixture
def without_symlinks(cache: Cache, monkeypatch: pytest.MonkeyPatch) -> Cache:
    monkeypatch.setattr(files, "may_make_symlinks", lambda: False)
    return cache


def test_snapshot_gets_hard_links_where_users_may_not_make_symlinks(without_symlinks: Cache) -> None:
    cache = without_symlinks
    pin = cache.add("a", "new")
    assert files_in(cache.repository) == {"refs/main": b"new", "snapshots/new/w": b"weights"}
    assert os.path.samestat((cache.repository / "snapshots/new/w").lstat(), pin.lstat())
    cache.remove("a")
    assert not cache.repository.exists()
    assert (cache.downloads / "a/w").stat().st_nlink == 1


def test_file_that_hf_has_put_in_place_of_a_hard_link_stays(without_symlinks: Cache) -> None:
    cache = without_symlinks
    cache.add("a", "new")
    (pointer := cache.repository / "snapshots/new/w").unlink()
    pointer.write_text("again")
    cache.remove("a")
    assert pointer.read_text() == "again"


def test_cache_on_another_drive_is_explained(without_symlinks: Cache, monkeypatch: pytest.MonkeyPatch) -> None:
    link = os.link

    def link_on_one_drive(source: Path, target: Path, *, follow_symlinks: bool) -> None:
        if target.is_relative_to(without_symlinks.repository):
            raise OSError(errno.EXDEV, os.strerror(errno.EXDEV))
        link(source, target)

    monkeypatch.setattr(os, "link", link_on_one_drive)
    with pytest.raises(NoHardLinks, match="same drive"):
        without_symlinks.add("a", "new")
    without_symlinks.links.write_refs(str(without_symlinks.repository))
    assert list(without_symlinks.repository.glob("*/*")) == []


def test_hard_link_goes_to_the_group_that_stays(without_symlinks: Cache) -> None:
    cache = without_symlinks
    cache.add("a", "new")
    staying = cache.add("b", "new")
    cache.remove("a")
    assert (cache.repository / "snapshots/new/w").samefile(staying)


def fail_to_remove(cache: Cache, task_id: str) -> None:
    def refuse(path: Path) -> None:
        raise OSError(errno.EBUSY, os.strerror(errno.EBUSY), path)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("ariacluster_node.storage.pins.delete", refuse)
        with pytest.raises(OSError):
            cache.remove(task_id)


def test_model_that_cannot_be_removed_loses_its_name(without_symlinks: Cache) -> None:
    cache = without_symlinks
    cache.add("a", "new")
    fail_to_remove(cache, "a")
    cache.links.write_refs(str(cache.repository))
    assert files_in(cache.repository) == {"snapshots/new/w": b"weights"}


@pytest.mark.parametrize("commit", ["old", "new"])
def test_model_that_cannot_be_removed_leaves_its_name_to_another_group(without_symlinks: Cache, commit: str) -> None:
    cache = without_symlinks
    cache.add("a", "new", listed_at=2)
    cache.add("b", commit)
    fail_to_remove(cache, "a")
    assert (cache.repository / "refs/main").read_text() == commit
