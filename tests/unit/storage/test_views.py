"""The views from which torrents seed follow what users do to the published files."""

import errno
import os
import shutil
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from ariacluster.domain.errors import Conflict, NotFound, Unavailable
from ariacluster_node.storage.interface import BLOCK_BYTES, PublishRequest, Receipt
from ariacluster_node.storage.staging import LocalDownloadStorage
from ariacluster_node.storage.views import View
from tests.support.disk_calls import refuse
from tests.support.folders import files_in
from tests.support.single_calls import discard

from .steps import COPY, FILES, A, below, edit, faults, publish_all, receive, write

CONTENT = {"d/a": os.urandom(BLOCK_BYTES + 1), "d/b": b"2"}
"""The download is too large to be hashed when it is published."""

IN_VIEW = {"1": CONTENT["d/a"], "2": CONTENT["d/b"]}


@dataclass
class Seed:
    """A published download with a view. `compared` has the files of each comparison with the pieces."""

    folders: LocalDownloadStorage
    manifest: str
    compared: list[set[int]] = field(default_factory=list)

    @classmethod
    async def of(cls, folders: LocalDownloadStorage) -> Seed:
        write(await folders.open(A, discard_existing=True), CONTENT)
        [receipt] = await publish_all(folders, [PublishRequest(A, 1, "")], seeding=True)
        assert isinstance(receipt, Receipt)
        await discard(folders, A)
        return cls(folders, receipt.result.manifest)

    async def refresh(self) -> View:
        return await self.folders.files.views.refresh(A, self.manifest, self._check_pieces)

    async def _check_pieces(self, folder: Path, numbers: set[int]) -> set[int] | None:
        self.compared.append(numbers)
        return numbers if files_in(folder) == IN_VIEW else None


@pytest.fixture(params=["links", "no links"])
def has_links(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> bool:
    if request.param == "no links":
        monkeypatch.setattr(os, "link", refuse(errno.EPERM))
    return bool(request.param == "links")


async def test_view_is_made_once_and_lasts_until_all_files_are_deleted(
    folders: LocalDownloadStorage, root: Path, has_links: bool
) -> None:
    seed = await Seed.of(folders)
    view = await seed.refresh()
    assert (files_in(view.folder), view.has_copies) == (IN_VIEW, not has_links)
    assert await seed.refresh() == view._replace(has_new_files=False)
    assert await folders.files.is_staged(A)
    (root / "d/a").unlink()
    assert not (await seed.refresh()).has_new_files
    (root / "d/b").unlink()
    with pytest.raises(NotFound):
        await seed.refresh()
    assert not (view.folder.exists() or seed.compared or await folders.files.is_staged(A))


async def test_view_of_a_copy_leaves_its_fingerprints_valid(folders: LocalDownloadStorage, root: Path) -> None:
    await receive(folders, FILES)
    edit_clock = root / "clock"
    edit_clock.touch()
    edit(edit_clock)  # This waits until a change gives a new ctime.
    view = await Seed(folders, COPY).refresh()
    assert files_in(view.folder) == {"1": b"1", "2": b"22", "3": b"12345"}
    assert not (await folders.files.look(COPY)).unsure


async def test_files_that_are_moved_before_the_first_check_stay_in_the_view(
    folders: LocalDownloadStorage, root: Path, tmp_path: Path
) -> None:
    seed = await Seed.of(folders)
    (root / "d").rename(tmp_path / "library")
    assert files_in((await seed.refresh()).folder) == IN_VIEW
    assert (below(root), seed.compared) == ({}, [])


@pytest.mark.usefixtures("without_digests")
async def test_pieces_clear_a_file_whose_date_changes_before_it_is_hashed(
    folders: LocalDownloadStorage, root: Path
) -> None:
    seed = await Seed.of(folders)
    os.utime(root / "d/a", (1e9, 1e9))
    assert await faults(folders, seed.manifest)
    await seed.refresh()
    assert await faults(folders, seed.manifest) == {}


async def test_edited_file_is_compared_once_and_seeds_when_it_is_put_back(
    folders: LocalDownloadStorage, root: Path
) -> None:
    seed = await Seed.of(folders)
    await folders.files.hash(seed.manifest)
    edit(root / "d/a", b"edited")
    for _ in range(2):
        with pytest.raises(Conflict):
            await seed.refresh()
    assert seed.compared == [{1}]
    (root / "d/a").rename(root / "edited")
    (root / "d/a").write_bytes(CONTENT["d/a"])
    view = await seed.refresh()
    assert (files_in(view.folder), view.has_new_files) == (IN_VIEW, True)


async def test_copy_is_never_written_into_a_link_to_a_file_of_the_user(
    folders: LocalDownloadStorage, root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    seed = await Seed.of(folders)
    await folders.files.hash(seed.manifest)
    shutil.copy2((root / "d/a").rename(root / "mine"), root / "d/a")
    (root / "mine").write_bytes(b"my notes")
    monkeypatch.setattr(os, "link", refuse(errno.EXDEV))
    assert files_in((await seed.refresh()).folder) == IN_VIEW
    assert (root / "mine").read_bytes() == b"my notes"


async def test_file_of_another_user_is_not_copied(
    folders: LocalDownloadStorage, root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await receive(folders, FILES)
    link = os.link

    def link_own_files(source: Path, target: Path, **options: bool) -> None:
        (link if ".ariacluster" in source.parts else refuse(errno.EPERM))(source, target, **options)

    monkeypatch.setattr(os, "link", link_own_files)
    with pytest.raises(Unavailable) as refused:
        await Seed(folders, COPY).refresh()
    assert refused.value.message.startswith("seeding.not_owner")


async def test_view_of_a_paused_torrent_goes_with_the_last_file(folders: LocalDownloadStorage, root: Path) -> None:
    seed = await Seed.of(folders)
    for path, has_view in (("d/a", True), ("d/b", False)):
        (root / path).unlink()
        folders.files.views.discard_if_abandoned(A, seed.manifest)
        assert await folders.files.is_staged(A) is has_view
