"""A batch of small files is as careful as a single transfer."""

import hashlib
from math import inf
from pathlib import Path

from msgspec.structs import replace

from ariacluster.domain.name_conflicts import Naming
from ariacluster_node.storage.interface import BatchRequest, SmallFile
from ariacluster_node.storage.manifests import Manifest
from ariacluster_node.storage.staging import LocalDownloadStorage
from ariacluster_node.storage.stored_files import Proof

from .steps import below, edit, write

FILE = SmallFile("", 10**18, hashlib.sha256(b"data").digest(), "", b"data")


def arriving(number: int, name: str, data: bytes = FILE.data) -> tuple[Manifest, SmallFile]:
    naming = Naming(renames=False, is_exact=True)
    return Manifest(id=str(number), task=f"{number:016}", attempt=1, naming=naming), replace(FILE, name=name, data=data)


async def test_bad_files_are_left_out_of_their_batch(folders: LocalDownloadStorage, root: Path) -> None:
    write(root, {"taken": b"mine"})
    files = [arriving(1, "damaged", b"dada"), arriving(2, "../outside"), arriving(3, "taken"), arriving(4, "good")]
    assert await folders.files.add_small_files(files, min_free=2**62) == {}
    assert await folders.files.add_small_files(files, min_free=0) == {"4": "good"}
    assert below(root) == {"taken": b"mine", "good": b"data"}


async def test_only_intact_files_of_the_right_folder_are_proof(folders: LocalDownloadStorage, root: Path) -> None:
    files = folders.files
    await files.add_small_files([arriving(1, "edited"), arriving(2, "deleted"), arriving(3, "good")], 0)
    edit(root / "edited", b"D")
    (root / "deleted").unlink()
    assert list(await files.small_files(BatchRequest(files.folder, ["1", "2", "3", "4"]))) == ["3"]
    assert not await files.small_files(BatchRequest("another folder", ["3"]))


async def test_file_that_another_task_has_borrowed_stays(folders: LocalDownloadStorage, root: Path) -> None:
    await folders.files.add_small_files([arriving(1, "shared"), arriving(2, "own")], 0)
    await folders.files.add_small_files([arriving(3, "shared")], 0)
    await folders.files.drop_all(["1", "2"], Proof({FILE.digest}, inf))
    assert below(root) == {"shared": b"data"}
    assert set(await folders.files.intact_among(["3"])) == {"3"}
