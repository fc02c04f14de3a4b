"""The files of a group, which are published in parts, and the rows of its manifest."""

import errno
import json
import os
from collections.abc import Callable, Mapping
from math import inf
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest

from ariacluster.domain.errors import NotFound
from ariacluster.domain.name_conflicts import Naming
from ariacluster_node.storage.check_results import Proof
from ariacluster_node.storage.group_parts import as_removed, digest_of_small
from ariacluster_node.storage.interface import ORIGINALS, BatchRequest, ManifestFile, NewFile, RowsRequest
from ariacluster_node.storage.manifests import Manifest, Manifests
from ariacluster_node.storage.staging import LocalDownloadStorage
from tests.support.disk_calls import MOVES, publish_by, wrap_call

from .steps import NODE, OTHER, A, B, Nodes, below, edit, faults, power_cuts, write
from .test_manifests import NEW, forget, journals, work_until_compacted

Files = Mapping[int, tuple[str, bytes]]

FIRST: Files = {1: ("a", b"one"), 2: ("sub/b", b"two")}
SECOND: Files = {1: ("a", b"ONE"), 2: ("sub/b", b"longer")}


async def publish(folders: LocalDownloadStorage, files: Files, group: str = A, changed_at: int = 0) -> dict[int, str]:
    """Publish a part in the folder `set` of a keeper, and return the codes of its errors. A user has asked for this version."""
    return await publish_as(folders, head_of(group, replace_asked_at=changed_at), files, changed_at)


def head_of(group: str, **naming: int) -> Manifest:
    return Manifest(id=group, task=group, naming=Naming(renames=False, group_depth=0, **naming))


async def publish_as(
    folders: LocalDownloadStorage, head: Manifest, files: Files, changed_at: int = 0
) -> dict[int, str]:
    part = {
        number: NewFile(ManifestFile(name=f"set/{name}", size=len(data), modified=0, changed_at=changed_at), data)
        for number, (name, data) in files.items()
    }
    errors = await folders.files.publish_part(head, part)
    return {number: error.message.partition(" ")[0].partition("{")[0] for number, error in errors.items()}


def on_disk(files: Files) -> dict[str, bytes]:
    return {f"set/{name}": data for name, data in files.values()}


async def sizes(folders: LocalDownloadStorage) -> dict[int, int]:
    return {number: file.size for number, file in (await folders.files.look(A)).files.items()}


async def test_journal_line_has_only_the_changed_rows(folders: LocalDownloadStorage) -> None:
    await publish(folders, FIRST)
    [journal] = journals(folders.root)
    before = journal.stat().st_size
    await publish(folders, {20_001: ("c", b"")})
    assert {tuple(json.loads(line)["numbers"]) for line in journal.read_bytes()[before:].split()} == {(20_001,)}
    assert await sizes(folders) == {1: 3, 2: 3, 20_001: 0}
    assert len(await folders.files.pages(A)) == 3
    assert await folders.files.delete(A) == [] and below(folders.root) == {}


@pytest.mark.parametrize("is_compacted", [False, True])
async def test_nodes_of_a_folder_add_to_one_manifest(nodes: Nodes, root: Path, is_compacted: bool) -> None:
    one, two = nodes.start(root), nodes.start(root, OTHER)
    assert await publish(one, FIRST) == await publish(two, {2: SECOND[2], 3: ("c", b"3")}) == {}
    if is_compacted:
        await work_until_compacted(one := nodes.start(root))
    assert await publish(two, {1: ("a", b"last")}) == {}
    for reader in (one, two, nodes.start(root, NEW)):
        assert (await sizes(reader), await faults(reader, A)) == ({1: 4, 2: 6, 3: 1}, {})


async def test_compaction_keeps_the_rows_and_errors_of_a_group(nodes: Nodes, root: Path) -> None:
    write(root, {"set/taken": b"mine"})
    await publish(folders := nodes.start(root), {**FIRST, 5_000: ("taken", b"3")})
    before = await folders.files.look(A)
    await work_until_compacted(folders := nodes.start(root))
    for reader in (folders, nodes.start(root, NEW)):
        assert (await reader.files.look(A)).files == before.files


@pytest.mark.parametrize("writer", [NODE, OTHER])
@pytest.mark.parametrize("is_compacted", [False, True])
async def test_forgotten_rows_do_not_return_with_a_new_copy(
    nodes: Nodes, root: Path, writer: str, is_compacted: bool
) -> None:
    await publish(nodes.start(root, writer), FIRST)
    reader = nodes.start(root, OTHER)
    assert await sizes(reader) == {1: 3, 2: 3}
    await (folders := nodes.start(root)).files.delete(A)
    await forget(folders, A)
    await publish(folders, {2: SECOND[2]})
    if is_compacted:
        await work_until_compacted(folders := nodes.start(root))
    for node in (folders, reader, nodes.start(root, NEW)):
        assert await sizes(node) == {2: 6}


@pytest.mark.parametrize("old", [{}, FIRST], ids=["new", "replaced"])
@pytest.mark.medium
async def test_crash_leaves_each_file_intact_or_to_be_fetched_again(nodes: Nodes, tmp_path: Path, old: Files) -> None:
    for cut in power_cuts(tmp_path):
        await publish(folders := nodes.start(cut.root), old)
        with cut.armed():
            await publish(folders, SECOND, changed_at=1)
        folders = nodes.start(cut.root)
        files, found, _ = await folders.files.check(A)
        assert all(isinstance(fault, NotFound) for fault in found.values()), "it looks like an edit of the user"
        done = {number for number, file in files.items() if file.changed_at == 1 and number not in found}
        assert await publish(folders, {n: file for n, file in SECOND.items() if n not in done}, changed_at=1) == {}
        assert (below(cut.root), await faults(folders, A)) == (on_disk(SECOND), {})
        assert await folders.files.delete(A) == [] and below(cut.root) == {}


@pytest.mark.parametrize(
    "proof", [None, Proof({digest_of_small(data) for _, data in (*FIRST.values(), *SECOND.values())}, inf)]
)
@pytest.mark.medium
async def test_deletion_after_a_crash_leaves_no_old_version(nodes: Nodes, tmp_path: Path, proof: Proof | None) -> None:
    for cut in power_cuts(tmp_path):
        await publish(folders := nodes.start(cut.root), FIRST)
        with cut.armed():
            await publish(folders, SECOND, changed_at=1)
        await (folders := nodes.start(cut.root)).files.check(A)
        assert await folders.files.delete(A, proof) == [] and below(cut.root) == {}


@pytest.mark.medium
async def test_superseded_file_leaves_although_a_crash_has_interrupted_its_replacement(
    nodes: Nodes, tmp_path: Path
) -> None:
    for cut in power_cuts(tmp_path):
        await publish(folders := nodes.start(cut.root), {1: FIRST[1]})
        with cut.armed():
            await publish(folders, {1: SECOND[1]}, changed_at=1)
        await nodes.start(cut.root).files.move_aside(head_of(A), ["set/a"])
        [(path, content)] = ((path, data) for path, data in below(cut.root).items() if data)
        assert path != "set/a" and content in (b"one", b"ONE")


async def test_file_belongs_to_its_group_although_the_disk_fails_after_its_link(
    folders: LocalDownloadStorage, monkeypatch: pytest.MonkeyPatch
) -> None:
    publish_by(monkeypatch, "link")
    with patch.object(Path, "unlink", side_effect=OSError(errno.EIO, "Input/output error")):
        await publish(folders, FIRST)
    assert below(folders.root) == on_disk(FIRST)
    await folders.files.check(A)
    assert await folders.files.delete(A) == [] and below(folders.root) == {}


async def test_file_that_returns_to_its_group_replaces_its_old_version(folders: LocalDownloadStorage) -> None:
    await publish(folders, FIRST)
    await folders.files.change_rows(Manifest(id=A, task=A), [1], as_removed)
    assert await sizes(folders) == {2: 3}
    assert await publish(folders, SECOND, changed_at=1) == {}
    assert below(folders.root) == on_disk(SECOND)


async def test_earlier_download_that_outlives_its_copy_goes_with_its_group(folders: LocalDownloadStorage) -> None:
    head = Manifest(id=A, task=A, naming=Naming(renames=False, group_depth=0, keeps_older=True))
    for data in (b"one", b"ONE"):
        await publish_as(folders, head, {1: ("a", data)})
    await folders.files.delete(A, Proof({digest_of_small(b"ONE")}, inf))
    assert await folders.files.forget_copy(head) == ["set/a"]
    await folders.files.delete(A)
    assert below(folders.root) == {}


async def test_large_file_that_has_left_before_it_was_hashed_is_still_replaced(folders: LocalDownloadStorage) -> None:
    staged = await folders.files.incoming_folder(A, "set") / "a"
    staged.write_bytes(b"one")
    await folders.files.publish_part(head_of(A), {1: NewFile(ManifestFile(name="set/a", size=3, modified=0), staged)})
    await folders.files.change_rows(head_of(A), [1], as_removed)
    assert await folders.files.from_manifests(Manifests.unhashed) == []
    assert await publish(folders, SECOND, changed_at=1) == {}
    assert below(folders.root) == on_disk(SECOND)


@pytest.mark.parametrize("new", [b"two", b"TWO"])
@pytest.mark.parametrize("order", [(2, 3), (3, 2)])
async def test_file_that_gets_another_number_stays_with_its_group(
    folders: LocalDownloadStorage, new: bytes, order: tuple[int, ...]
) -> None:
    await publish(folders, FIRST)
    merged = {1: FIRST[1], 2: ("c", b"3"), 3: ("sub/b", new)}
    for number in order:
        assert await publish(folders, {number: merged[number]}, changed_at=1) == {}
    assert (below(folders.root), await faults(folders, A)) == (on_disk(merged), {})
    assert await folders.files.delete(A) == [] and below(folders.root) == {}


@pytest.mark.parametrize("edits", [{}, {"set/sub/b": b"edited"}])
async def test_file_that_has_lost_its_number_is_deleted_with_its_group_unless_it_was_edited(
    folders: LocalDownloadStorage, edits: dict[str, bytes]
) -> None:
    await publish(folders, FIRST)
    await publish(folders, {2: ("c", b"3")}, changed_at=1)
    write(folders.root, edits)
    await folders.files.delete(A)
    assert (below(folders.root), (folders.root / "set").exists()) == (edits, bool(edits))


@pytest.mark.parametrize("is_restored", [False, True])
async def test_file_waits_aside_until_its_name_is_free(folders: LocalDownloadStorage, is_restored: bool) -> None:
    write(folders.root, {"set/a": b"mine"})
    assert await publish(folders, FIRST) == {}
    head, page = head_of(A), range(1, 3)
    assert (await folders.files.check_page(head, page, {})).kept == [1]
    assert await folders.files.small_files(BatchRequest(A, [1])) == {1: b"one"}
    assert below(folders.root) == on_disk(FIRST) | {"set/a": b"mine", f"{ORIGINALS}/{A}/set/a": b"one"}
    (folders.root / "set/a").unlink()
    if is_restored:
        write(folders.root, {"set/a": b"one"})
    findings = await folders.files.check_page(head, page, {})
    assert (findings.kept, findings.faults, below(folders.root)) == ([], {}, on_disk(FIRST))
    assert not (folders.root / ORIGINALS).exists()


async def test_name_of_another_download_costs_one_file_and_is_noted_in_its_row(folders: LocalDownloadStorage) -> None:
    await publish(folders, {1: ("a", b"mine")}, B)
    assert await publish(folders, FIRST) == {1: "storage.name_taken_by_other"}
    row = (await folders.files.rows(RowsRequest(task=A))).rows[1]
    assert row.file.error.startswith("storage.name_taken_by_other") and not row.file.path
    assert below(folders.root) == on_disk(FIRST) | {"set/a": b"mine"}


async def test_identical_file_of_the_user_is_accepted_but_never_deleted(folders: LocalDownloadStorage) -> None:
    write(folders.root, {"set/a": b"one"})
    assert (await publish(folders, FIRST), await faults(folders, A)) == ({}, {})
    await folders.files.delete(A)
    assert below(folders.root) == {"set/a": b"one"}


async def test_two_attempts_in_one_folder_accept_each_other(nodes: Nodes, root: Path) -> None:
    assert await publish(nodes.start(root), FIRST) == await publish(other := nodes.start(root, OTHER), FIRST) == {}
    assert await other.files.delete(A) == [] and below(root) == {}


@pytest.mark.parametrize(("first", "last"), [(A, B), (B, A)])
async def test_file_of_two_groups_stays_if_one_goes(folders: LocalDownloadStorage, first: str, last: str) -> None:
    assert await publish(folders, FIRST, A) == await publish(folders, FIRST, B) == {}
    await folders.files.delete(first)
    await forget(folders, first)
    assert (below(folders.root), await faults(folders, last)) == (on_disk(FIRST), {})


async def test_new_version_does_not_replace_an_edited_file(folders: LocalDownloadStorage) -> None:
    await publish(folders, FIRST)
    edit(folders.root / "set/a", b"x")
    edit(folders.root / "set/sub/b")
    assert await publish(folders, SECOND, changed_at=1) == {}
    assert below(folders.root) == on_disk(SECOND) | {"set/a": b"xne", f"{ORIGINALS}/{A}/set/a": b"ONE"}
    assert await folders.files.delete(A) == [] and below(folders.root) == {"set/a": b"xne"}


async def test_batch_has_only_intact_files(folders: LocalDownloadStorage, tmp_path: Path) -> None:
    await publish(folders, {**FIRST, 3: ("link", b"3")})
    edit(folders.root / "set/a", b"x")
    (folders.root / "set/link").rename(tmp_path / "secret")
    (folders.root / "set/link").symlink_to(tmp_path / "secret")
    assert await folders.files.small_files(BatchRequest(A, [1, 2, 3, 4])) == {2: b"two"}


async def test_only_intact_files_of_the_right_folder_are_proof(folders: LocalDownloadStorage) -> None:
    await publish(folders, {**FIRST, 3: ("good", b"3")})
    edit(folders.root / "set/a", b"x")
    (folders.root / "set/sub/b").unlink()
    proof = await folders.files.rows(RowsRequest(task=A, proof_in=folders.files.folder))
    assert [number for number, row in proof.rows.items() if not row.fault] == [3]
    with pytest.raises(NotFound):
        await folders.files.rows(RowsRequest(task=A, proof_in="another folder"))


async def test_drop_spares_files_that_are_unproven_or_borrowed_by_another_group(folders: LocalDownloadStorage) -> None:
    await publish(folders, {**FIRST, 3: ("unproven", b"3")})
    await publish(folders, {1: FIRST[1]}, B)
    await folders.files.delete(A, Proof({digest_of_small(b"one"), digest_of_small(b"two")}, inf))
    assert (below(folders.root), await faults(folders, B)) == ({"set/a": b"one", "set/unproven": b"3"}, {})


@pytest.fixture
def ignoring_case(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the disk ignore the case of the names that the test and the node's probe use."""

    def folded(value: Any) -> Any:
        if not isinstance(value, str | Path):
            return value
        return os.fspath(value).replace("README", "readme").replace(".ARIACLUSTER", ".ariacluster")

    def call(real: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
        return real(*map(folded, arguments), **options)

    for name in ("stat", "lstat", "open", *MOVES, "unlink", "getxattr"):
        wrap_call(monkeypatch, name, call)


@pytest.mark.usefixtures("ignoring_case")
@pytest.mark.parametrize("is_one_part", [False, True])
@pytest.mark.parametrize("data", [b"two", b"one"])
async def test_names_that_differ_in_case_both_arrive(
    folders: LocalDownloadStorage, is_one_part: bool, data: bytes
) -> None:
    first, second = {1: ("readme", b"one")}, {2: ("README", data)}
    if not is_one_part:
        await publish(folders, first)
    assert await publish(folders, first | second if is_one_part else second) == {}
    assert await faults(folders, A) == {}
    assert below(folders.root) == {"set/readme": b"one", "set/readme.1": data}
    await folders.files.delete(A)
    assert below(folders.root) == {}


async def test_small_download_takes_its_space_only_once(folders: LocalDownloadStorage, tmp_path: Path) -> None:
    (staged := tmp_path / "complete").write_bytes(b"one")
    file = await folders.files.staged_file(head_of(A), ManifestFile(name="set/a", size=0, modified=0), staged, {})
    assert await folders.files.publish_part(head_of(A), {1: file}) == {}
    assert (folders.root / "set/a").read_bytes() == b"one" and not staged.exists()


@pytest.mark.parametrize(
    ("changed_at", "asked_at", "is_replaced"),
    [(6, 6, True), (6, 7, True), (6, 0, False), (7, 6, False), (4, 7, False)],
    ids=["asked", "asked later", "never asked", "asked for an earlier version", "older"],
)
async def test_file_is_replaced_only_by_a_newer_version_and_only_on_request(
    folders: LocalDownloadStorage, changed_at: int, asked_at: int, is_replaced: bool
) -> None:
    await publish(folders, FIRST, changed_at=5)
    assert await publish_as(folders, head_of(A, replace_asked_at=asked_at), SECOND, changed_at) == {}
    visible = {path: data for path, data in below(folders.root).items() if ORIGINALS not in path}
    assert visible == on_disk(SECOND if is_replaced else FIRST)
    assert (await folders.files.check(A)).kept == ([] if is_replaced else [1, 2])
