"""Finished files: what a node finds, serves and deletes after their owner has touched them."""

import asyncio
import base64
import errno
import hashlib
import io
import os
import random
import threading
import time
import zipfile
from collections.abc import Callable
from contextlib import closing, nullcontext
from pathlib import Path
from typing import Any

import pytest
from blake3 import blake3

from ariacluster.domain.errors import Conflict, InvalidInput, NotFound, NotReady, Unavailable
from ariacluster.host import files as host_files
from ariacluster.host.files import move_new
from ariacluster_node.files.zip_archive import zip_files
from ariacluster_node.storage import checked_files, publisher
from ariacluster_node.storage.check_results import Depth, Proof
from ariacluster_node.storage.interface import BLOCK_BYTES, PublishRequest, Receipt
from ariacluster_node.storage.manifests import Manifests
from ariacluster_node.storage.safe_paths import fingerprint_of
from ariacluster_node.storage.staging import LocalDownloadStorage
from tests.support.disk_calls import refuse, wrap_call

from .steps import FILES, A, B, Nodes, below, content, download, edit, faults, publish_all, receive, write

LARGE = random.Random(1).randbytes(2 * BLOCK_BYTES + 5)
"""A file of several blocks."""

DIGESTS = b"".join(blake3(LARGE[at : at + BLOCK_BYTES]).digest() for at in range(0, len(LARGE), BLOCK_BYTES))

EDIT_S = 0.2
"""Time in which an edit ends, unless it has to wait."""


def proof_of(*contents: bytes, seconds: float = 60) -> Proof:
    return Proof({blake3(one).digest() for one in contents}, time.time() + seconds)


def link_to(path: Path, place: Path) -> None:
    path.rename(place)
    path.symlink_to(place)


def replace_with(path: Path, make: Callable[[Path], object]) -> None:
    path.rename(path.with_name("aside"))
    make(path)


CHANGES: dict[str, tuple[Callable[[Path], object], type[Exception] | None]] = {
    "edited": (lambda film: edit(film, b"x"), Conflict),
    "longer": (lambda film: edit(film, b"x", 5), Conflict),
    "truncated": (lambda film: os.truncate(film, 2), Conflict),
    "replaced": (lambda film: replace_with(film, lambda path: path.write_bytes(b"54321")), Conflict),
    "deleted": (Path.unlink, NotFound),
    "folder": (lambda film: replace_with(film, Path.mkdir), NotFound),
    "pipe": (lambda film: replace_with(film, os.mkfifo), NotFound),
    "link": (lambda film: link_to(film, film.with_name("aside")), NotFound),
    "parent is a file": (lambda film: replace_with(film.parent, Path.touch), NotFound),
    "parent is a pipe": (lambda film: replace_with(film.parent, os.mkfifo), NotFound),
    "parent is a loop": (lambda film: replace_with(film.parent, lambda path: path.symlink_to(path)), NotFound),
    "parent leads out": (lambda film: link_to(film.parent, film.parents[2] / "out"), NotFound),
    "parent leads to staging": (lambda film: link_to(film.parent, film.parents[1] / ".ariacluster/x"), NotFound),
    "parent leads inside": (lambda film: link_to(film.parent, film.parents[1] / "new"), None),
    "other fingerprint": (edit, None),
}


@pytest.mark.parametrize("change", CHANGES)
async def test_check_read_and_deletion_agree(folders: LocalDownloadStorage, tmp_path: Path, change: str) -> None:
    def files() -> set[str]:
        found = {f"{parent}/{name}" for parent, _, names in os.walk(tmp_path) for name in names}
        return {path for path in found if "/data/" not in path.removeprefix(str(tmp_path))}

    manifest = await download(folders, {"film": b"12345"}, dir="films")
    do, fault = CHANGES[change]
    do(folders.root / "films/film")
    before = files()
    assert await faults(folders, manifest) == ({1: fault} if fault else {})
    if fault:
        with pytest.raises(fault):
            await content(folders, manifest)
        with pytest.raises(fault):
            await folders.files.read(manifest, 1, 0, 1)
    else:
        assert await content(folders, manifest) == b"12345"
    assert await folders.files.delete(manifest) == (["films/film"] if fault is Conflict else [])
    assert len(before - files()) == (0 if fault else 1)


async def test_digests_renew_the_fingerprint_and_notice_an_undone_edit(
    folders: LocalDownloadStorage, root: Path
) -> None:
    manifest = await download(folders, {"film": b"12345"})
    for data, found in ((b"x", {1: Conflict}), (b"1", {})):
        edit(root / "film", data)
        assert (await folders.files.look(manifest)).unsure == [1]
        assert await faults(folders, manifest) == found
        assert (await folders.files.look(manifest)).unsure == []


async def test_unknown_file_and_range_are_refused(folders: LocalDownloadStorage) -> None:
    manifest = await download(folders, {"film": b"12345"})
    assert await folders.files.read(manifest, 1, 3, 2) == b"45"
    for unknown in ((manifest, 0), (manifest, 2), ("unknown", 1)):
        with pytest.raises(NotFound):
            await content(folders, *unknown)
    with pytest.raises(InvalidInput):
        await folders.files.read(manifest, 1, 3, 3)


async def test_silent_damage_is_found_by_reading(
    folders: LocalDownloadStorage, monkeypatch: pytest.MonkeyPatch
) -> None:
    one, two = await download(folders, {"film": b"12345"}), await download(folders, {"film": b"12345"}, B)
    monkeypatch.setattr(os, "pread", lambda *_: b"1x345")
    assert await faults(folders, one) == {}
    with pytest.raises(Conflict):
        await folders.files.read(one, 1, 0, 5, is_suspect=True)
    assert await faults(folders, one) == {1: Conflict}
    monkeypatch.setattr(os, "pread", refuse(errno.EIO))
    assert await faults(folders, two, reread=True) == {1: Conflict}


@pytest.mark.parametrize("is_open", [False, True])
async def test_large_file_is_sent_up_to_its_changed_block(
    folders: LocalDownloadStorage, root: Path, monkeypatch: pytest.MonkeyPatch, is_open: bool
) -> None:
    monkeypatch.setattr(checked_files, "CHECKED_AT_ONCE_BYTES", BLOCK_BYTES)
    manifest = await download(folders, {"film": LARGE})
    await folders.files.hash(manifest)
    if not is_open:
        edit(root / "film", b"changed", BLOCK_BYTES + 9)
    with closing(await folders.files.open(manifest, 1)) as file:
        edit(root / "film", b"changed", BLOCK_BYTES + 9)
        assert await file.read(BLOCK_BYTES - 2, 100) == LARGE[BLOCK_BYTES - 2 : BLOCK_BYTES]
        with pytest.raises(Conflict):
            await file.read(BLOCK_BYTES, 1)
        assert await file.read(2 * BLOCK_BYTES + 1, 100) == LARGE[-4:]


@pytest.mark.usefixtures("without_digests")
async def test_hashing_resumes_after_a_restart(nodes: Nodes, root: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(checked_files, "BLOCKS_PER_STEP", 1)
    manifest = await download(folders := nodes.start(root), {"film": LARGE})
    assert await folders.files.digests(manifest, 1, 0) == DIGESTS[:32]
    steps: list[float] = []

    async def pause(seconds: float) -> None:
        steps.append(seconds)

    await (again := nodes.start(root)).files.hash(manifest, pause)
    assert len(steps) == 2 and await again.files.digests(manifest, 1, 2) == DIGESTS


async def test_digests_of_another_hash_count_as_missing(nodes: Nodes, root: Path) -> None:
    manifest = await download(nodes.start(root), {"film": b"12345"})
    [journal] = root.glob(".ariacluster/manifests/*")
    ours, other = (base64.b64encode(hashed(b"12345").digest()) for hashed in (blake3, hashlib.sha256))
    journal.write_bytes(journal.read_bytes().replace(b'"blake3"', b'"digests"').replace(ours, other))
    folders = nodes.start(root, B)
    assert await faults(folders, manifest, reread=True) == {}
    assert await folders.files.digests(manifest, 1, 0) == blake3(b"12345").digest()


@pytest.mark.usefixtures("without_digests")
async def test_size_and_time_decide_until_a_file_is_hashed(folders: LocalDownloadStorage, root: Path) -> None:
    manifest = await download(folders, {"film": LARGE})
    with closing(await folders.files.open(manifest, 1)) as file:
        os.utime(root / "film", (9, 9))
        with pytest.raises(Conflict):
            await file.read(0, 1)
    await folders.files.hash(manifest)
    assert await faults(folders, manifest) == {1: Conflict}


@pytest.mark.parametrize("is_edited", [False, True])
@pytest.mark.usefixtures("without_digests")
async def test_file_touched_before_it_was_hashed_is_never_deleted(nodes: Nodes, root: Path, is_edited: bool) -> None:
    manifest = await download(folders := nodes.start(root), {"film": LARGE})
    edit(root / "film", b"changed" if is_edited else b"")
    await folders.files.hash(manifest)
    other = nodes.start(root, B)
    for one in (folders, other):
        assert await faults(one, manifest) == {}
        assert await one.files.delete(manifest) == ["film"]
    assert await other.files.delete(manifest, Proof({DIGESTS}, time.time() + 60)) == ["film"]


@pytest.mark.parametrize("is_edited", [False, True])
async def test_checksum_decides_about_file_touched_before_it_was_hashed(
    folders: LocalDownloadStorage, root: Path, is_edited: bool
) -> None:
    write(await folders.open(A, discard_existing=True), {"film": LARGE})
    [receipt] = await folders.publish_all(
        [PublishRequest(A, 1, "", checksum=f"sha-1={hashlib.sha1(LARGE).hexdigest()}")]
    )
    assert isinstance(receipt, Receipt)
    edit(root / "film", b"changed" if is_edited else b"")
    await folders.files.hash(manifest := receipt.result.manifest)
    assert await faults(folders, manifest) == ({1: Conflict} if is_edited else {})
    assert await folders.files.delete(manifest) == (["film"] if is_edited else [])


@pytest.mark.parametrize("is_edited", [False, True])
async def test_digests_decide_about_a_file_that_is_touched_right_after_its_download(
    folders: LocalDownloadStorage, root: Path, is_edited: bool
) -> None:
    manifest = await download(folders, {"film": LARGE})
    edit(root / "film", b"changed" if is_edited else b"")
    assert await faults(folders, manifest) == ({1: Conflict} if is_edited else {})
    assert await folders.files.delete(manifest) == (["film"] if is_edited else [])


@pytest.mark.parametrize("has_leases", [False, True])
@pytest.mark.parametrize("is_copy", [False, True])
@pytest.mark.parametrize("data", [b"12345", LARGE], ids=["small", "large"])
async def test_file_edited_in_the_instant_in_which_it_appears_is_neither_served_nor_deleted(
    folders: LocalDownloadStorage,
    root: Path,
    monkeypatch: pytest.MonkeyPatch,
    data: bytes,
    is_copy: bool,
    has_leases: bool,
) -> None:
    editor = threading.Thread(target=edit, args=(root / "film", b"x"))

    def move_and_edit(source: Path, target: Path, *, reserved: bool) -> bool:
        has_moved = move_new(source, target, reserved=reserved)
        editor.start()
        editor.join(EDIT_S)
        return has_moved

    monkeypatch.setattr(publisher, "move_new", move_and_edit)
    if not has_leases:
        monkeypatch.setattr(host_files, "without_writers", lambda _: nullcontext(False))
    manifest = (await receive(folders, {"film": data})).id if is_copy else await download(folders, {"film": data})
    await asyncio.to_thread(editor.join)
    with pytest.raises(Conflict), closing(await folders.files.open(manifest, 1)) as file:
        await file.read(0, 1)
    await folders.files.check(manifest, Depth.SURE)
    assert await folders.files.delete(manifest) == ["film"]


async def test_small_file_is_read_before_it_is_deleted(folders: LocalDownloadStorage, root: Path) -> None:
    manifest = await download(folders, {"film": b"12345"})
    edit(root / "film", b"x")
    # An edit within one tick of the system's clock leaves the fingerprint as it is.
    row, unseen = (await folders.files.look(manifest)).files[1], fingerprint_of(host_files.lstat(root / "film"))
    await folders.files.from_manifests(lambda manifests: manifests.note(manifest, 1, row, fingerprint=unseen))
    assert await folders.files.delete(manifest) == ["film"]


async def test_deletion_keeps_what_the_user_changed_or_added(folders: LocalDownloadStorage, root: Path) -> None:
    files = {f"album/{name}": b"published" for name in ("cd1/1", "cd1/2", "cd2/1", "cover", "touched")}
    manifest = await download(folders, files, dir="music")
    write(root, {"music/album/cd2/notes": b"mine"})
    edit(root / "music/album/cover", b"P")
    os.utime(root / "music/album/touched", (9, 9))
    await folders.files.check(manifest)
    for _ in range(2):
        assert await folders.files.delete(manifest) == ["music/album/cover", "music/album/touched"]
    assert sorted(below(root / "music")) == ["album/cd2/notes", "album/cover", "album/touched"]


async def test_deletion_keeps_the_dir_of_the_task(folders: LocalDownloadStorage, root: Path) -> None:
    await folders.files.delete(await download(folders, FILES, dir="media/new"))
    assert below(root) == {"media/new/": b""}


async def test_file_edited_after_its_check_is_not_deleted(folders: LocalDownloadStorage, root: Path) -> None:
    manifest = await download(folders, {"film": b"12345"})
    edit(root / "film", b"x")
    for proof in (None, proof_of(b"12345")):
        with pytest.raises(NotReady):
            await folders.files.delete(manifest, proof)
    assert below(root) == {"film": b"x2345"}


async def test_proof_covers_only_its_contents_and_expires(folders: LocalDownloadStorage, root: Path) -> None:
    manifest = await download(folders, FILES)
    with pytest.raises(NotReady):
        await folders.files.delete(manifest, proof_of(*FILES.values(), seconds=-1))
    assert below(root) == FILES
    assert await folders.files.delete(manifest, proof_of(b"1", b"12345")) == ["album/2"]


@pytest.mark.usefixtures("without_digests")
async def test_proof_covers_no_file_without_digests(folders: LocalDownloadStorage) -> None:
    unhashed = await download(folders, {"large": LARGE})
    assert await folders.files.delete(unhashed, Proof({b""}, time.time() + 60)) == ["large"]


async def test_failed_deletion_names_the_file(folders: LocalDownloadStorage, monkeypatch: pytest.MonkeyPatch) -> None:
    manifest = await download(folders, {"film": b"12345"})
    with monkeypatch.context() as patch:
        patch.setattr(os, "unlink", refuse(errno.EROFS))
        with pytest.raises(Unavailable, match=r"Read-only.*downloads/film"):
            await folders.files.delete(manifest)


async def test_partial_file_is_read_only_from_the_folder_of_its_task(folders: LocalDownloadStorage, root: Path) -> None:
    write(data := await folders.open(A, discard_existing=True), {"half": b"half"})
    write(await folders.open(B, discard_existing=True), {"half": b"other"})
    write(root, {"film": b"1"})
    (data / "link").symlink_to(root / "film")
    with closing(await folders.files.open_partial(A, "half")) as file:
        assert await file.read(0, 9) == b"half"
    for path in ("link", f"../../{B}/data/half", "../../../../film"):
        with pytest.raises((InvalidInput, NotFound)):
            await folders.files.open_partial(A, path)


async def test_zip_has_its_announced_length_and_no_changed_file(folders: LocalDownloadStorage, root: Path) -> None:
    files = {"b": LARGE[:600_000], "films/ä 本.mkv": b"12345", "IMG~1.JPG": b"1"}
    manifest = await download(folders, files)

    async def archive() -> bytes:
        listed = (await folders.files.look(manifest)).files
        length, blocks = await zip_files(listed, lambda number: folders.files.open_now(manifest, number), "")
        data = b"".join([block async for block in blocks])
        assert len(data) == length
        return data

    with zipfile.ZipFile(io.BytesIO(await archive())) as opened:
        assert {name: opened.read(name) for name in opened.namelist()} == files
    edit(root / "b", b"changed")
    with pytest.raises(Conflict):
        await archive()


async def test_unfinished_files_of_a_former_member_are_deleted_with_their_task(
    folders: LocalDownloadStorage, root: Path
) -> None:
    await folders.open(A, discard_existing=True)
    former, member = root / ".ariacluster" / ("f" * 16), root / ".ariacluster" / ("1" * 16)
    for node in (former, member):
        write(node, {f"copies/{A}/1": b"1", f"{A}/data/film": b"1", f"copies/{B}/1": b"1"})
    await folders.files.discard_abandoned({member.name}, lambda task_id: task_id == A)
    assert [len(list(node.rglob(A))) for node in (former, member)] == [0, 2] and (former / "copies" / B).exists()


@pytest.mark.parametrize("seeding", [False, True])
async def test_file_edited_while_its_staging_folder_is_removed_stays(
    folders: LocalDownloadStorage, root: Path, monkeypatch: pytest.MonkeyPatch, seeding: bool
) -> None:
    data = await folders.open(A, discard_existing=True)
    write(data, {"edited": LARGE, "intact": LARGE})
    request = PublishRequest(A, 1, "")
    await folders.sync(request)
    [receipt] = await publish_all(folders, [request], seeding=seeding)
    assert isinstance(receipt, Receipt)
    rmdir = os.rmdir

    def rmdir_and_edit(path: str) -> None:
        rmdir(path)
        if Path(path) == data.parent:
            edit(root / "edited", b"x")

    monkeypatch.setattr(os, "rmdir", rmdir_and_edit)
    assert await folders.discard_all([A]) == [None]
    await folders.files.check(receipt.result.manifest)
    assert await folders.files.delete(receipt.result.manifest) == ["edited"]
    assert not (root / "intact").exists()


@pytest.mark.parametrize("step", ["before", "after"])
async def test_seeded_file_edited_while_its_hard_link_is_removed_stays(
    folders: LocalDownloadStorage, root: Path, monkeypatch: pytest.MonkeyPatch, step: str
) -> None:
    """Both change only the ctime. The edit has a thread of its own, because the node may make it wait."""
    data = await folders.open(A, discard_existing=True)
    write(data, {"edited": LARGE, "intact": LARGE})
    [receipt] = await publish_all(folders, [PublishRequest(A, 1, "")], seeding=True)
    assert isinstance(receipt, Receipt)
    editor = threading.Thread(target=edit, args=(root / "edited", b"x"))
    unlink = os.unlink

    def give_editor_a_turn(path: str, now: str) -> None:
        if Path(path).parts[-3:] == ("views", A, "1") and now == step:
            editor.start()
            editor.join(EDIT_S)

    def unlink_beside_edit(path: str) -> None:
        give_editor_a_turn(path, "before")
        unlink(path)
        give_editor_a_turn(path, "after")

    with monkeypatch.context() as patch:
        patch.setattr(os, "unlink", unlink_beside_edit)
        await asyncio.to_thread(folders.files.views.discard, A)
    editor.join()
    await folders.files.check(receipt.result.manifest)
    assert await folders.files.delete(receipt.result.manifest) == ["edited"]
    assert not (root / "intact").exists()


async def test_seeded_file_that_is_open_for_writing_is_checked_by_its_digests(
    folders: LocalDownloadStorage, root: Path
) -> None:
    """Its writer can't be made to wait when seeding ends."""
    write(await folders.open(A, discard_existing=True), {"film": LARGE})
    [receipt] = await publish_all(folders, [PublishRequest(A, 1, "")], seeding=True)
    assert isinstance(receipt, Receipt)
    manifest = receipt.result.manifest
    await folders.files.hash(manifest)
    write(root, {"clock": b""})
    edit(root / "clock")  # waits until a change gives a new ctime
    with (root / "film").open("r+b"):
        folders.files.views.discard(A)
    assert (await folders.files.look(manifest)).unsure == [1]
    assert await faults(folders, manifest) == {}
    assert await folders.files.delete(manifest) == []


async def test_file_edited_as_soon_as_its_folder_appears_stays(
    folders: LocalDownloadStorage, root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def rename_and_edit(rename: Callable[[Path, Path], None], source: Path, target: Path) -> None:
        rename(source, target)
        if target == root / "album":
            edit(root / "album/edited", b"x")

    wrap_call(monkeypatch, "rename_new", rename_and_edit)
    manifest = await download(folders, {"album/edited": LARGE, "album/intact": LARGE})
    await folders.files.check(manifest)
    assert await folders.files.delete(manifest) == ["album/edited"]
    assert not (root / "album/intact").exists()


async def test_edited_file_that_is_forgotten_during_a_check_counts_as_lost(
    folders: LocalDownloadStorage, root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    manifest = await download(folders, {"film": b"downloaded"})
    edit(root / "film", b"edited")
    note = Manifests.note

    def note_and_forget(manifests: Manifests, *arguments: Any, **fields: Any) -> None:
        note(manifests, *arguments, **fields)
        manifests.forget([manifest])

    monkeypatch.setattr(Manifests, "note", note_and_forget)
    findings = await folders.files.check(manifest, Depth.FULL)
    assert (list(findings.losses), findings.kept) == ([1], [])
