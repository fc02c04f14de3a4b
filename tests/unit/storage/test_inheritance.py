"""A group inherits the unchanged files of an earlier one with the same source, once that is gone."""

import os
from collections import defaultdict
from pathlib import Path

import pytest
from msgspec.structs import replace

from ariacluster.domain.name_conflicts import Naming
from ariacluster_node.storage.group_parts import Forecast, as_removed
from ariacluster_node.storage.interface import ManifestFile, NewFile
from ariacluster_node.storage.manifests import Fate, Manifest, Manifests
from ariacluster_node.storage.staging import LocalDownloadStorage

from .steps import A, B, Nodes, below, edit, faults, power_cuts, write
from .test_group_parts import FIRST, SECOND, on_disk, publish_as
from .test_manifests import forget

Fates = dict[str, Fate]

OLD = Manifest(id=A, task=A, source=1, naming=Naming(renames=False, group_depth=0, added_at=10))
UPDATING = replace(OLD, naming=replace(OLD.naming, replace_asked_at=1))
HEIR = replace(OLD, id=B, task=B, naming=replace(OLD.naming, added_at=20))
REPLACING = replace(HEIR, naming=replace(HEIR.naming, replace_asked_at=2**42))
ASKED_BEFORE_ARRIVAL = replace(HEIR, naming=replace(HEIR.naming, replace_asked_at=20))
STRANGER = replace(REPLACING, source=2)
PASSING = replace(REPLACING, naming=replace(REPLACING.naming, renames=True))


@pytest.fixture
async def fates(folders: LocalDownloadStorage) -> Fates:
    """The fates by task id, after the group `OLD` has published its files."""
    made: Fates = defaultdict(lambda: Fate.LISTED)
    folders.files.look_up_tasks_with(made.__getitem__)
    await publish_as(folders, OLD, FIRST)
    return made


@pytest.mark.parametrize(("head", "inherits"), [(HEIR, True), (STRANGER, False), (PASSING, False)])
@pytest.mark.parametrize("is_gone_first", [True, False])
async def test_only_a_keeper_with_the_same_source_inherits(
    folders: LocalDownloadStorage, fates: Fates, head: Manifest, inherits: bool, is_gone_first: bool
) -> None:
    fates[A] = Fate.GONE if is_gone_first else Fate.LISTED
    await publish_as(folders, head, FIRST)
    fates[A] = Fate.GONE
    await folders.files.release(OLD, is_deleted=False)
    assert await faults(folders, B) == {}
    await folders.files.delete(B)
    assert below(folders.root) == ({} if inherits else on_disk(FIRST))


async def test_file_that_has_arrived_since_the_request_may_be_newer(
    folders: LocalDownloadStorage, fates: Fates
) -> None:
    fates[A] = Fate.GONE
    await publish_as(folders, ASKED_BEFORE_ARRIVAL, SECOND)
    assert (folders.root / "set/sub/b").read_bytes() == b"two"


@pytest.mark.parametrize(("head", "replaces"), [(REPLACING, True), (HEIR, False), (STRANGER, False), (PASSING, False)])
async def test_older_version_is_replaced_only_on_request_and_never_after_an_edit(
    folders: LocalDownloadStorage, fates: Fates, head: Manifest, replaces: bool
) -> None:
    fates[A] = Fate.GONE
    edit(folders.root / "set/a", b"x")
    (folders.root / "set/sub/b").chmod(0o600)
    await publish_as(folders, head, SECOND)
    assert (folders.root / "set/a").read_bytes() == b"xne"
    assert (folders.root / "set/sub/b").read_bytes() == (b"longer" if replaces else b"two")
    await folders.files.delete(B)
    assert below(folders.root).keys() == ({"set/a"} if head in (REPLACING, HEIR) else {"set/a", "set/sub/b"})


@pytest.mark.parametrize("files", [FIRST, SECOND])
async def test_deletion_that_is_due_neither_blocks_nor_takes_new_files(
    folders: LocalDownloadStorage, fates: Fates, files: dict[int, tuple[str, bytes]]
) -> None:
    fates[A] = Fate.DELETED
    assert await publish_as(folders, HEIR, files) == {}
    await folders.files.delete(A)
    await forget(folders, A)
    assert (below(folders.root), await faults(folders, B)) == (on_disk(files), {})
    await folders.files.delete(B)
    assert below(folders.root) == {}


async def test_file_of_two_groups_goes_with_the_last(folders: LocalDownloadStorage, fates: Fates) -> None:
    await publish_as(folders, STRANGER, FIRST)
    fates[A] = Fate.DELETED
    await folders.files.delete(A)
    await folders.files.release(OLD, is_deleted=True)
    await forget(folders, A)
    assert (below(folders.root), await faults(folders, B)) == (on_disk(FIRST), {})
    await folders.files.delete(B)
    assert below(folders.root) == {}


async def test_inherited_file_is_deleted_with_its_heir_after_an_identical_download(
    folders: LocalDownloadStorage, fates: Fates
) -> None:
    await publish_as(folders, HEIR, FIRST)
    fates[A] = Fate.GONE
    await folders.files.release(OLD, is_deleted=False)
    assert await publish_as(folders, HEIR, FIRST, changed_at=1) == {}
    await folders.files.delete(B)
    assert below(folders.root) == {}


@pytest.mark.parametrize(("head", "inherits"), [(HEIR, True), (STRANGER, False), (PASSING, False)])
async def test_temporary_copy_inherits_once_it_is_a_keeper(
    folders: LocalDownloadStorage, fates: Fates, head: Manifest, inherits: bool
) -> None:
    fates[A] = Fate.GONE
    await publish_as(folders, replace(head, naming=PASSING.naming), FIRST)
    findings = await folders.files.check_page(head, range(1, 3), {})
    assert findings.faults == {}
    assert {file.is_borrowed for file in findings.files.values()} == {not inherits}
    await folders.files.forget_gone_groups()
    await folders.files.delete(B)
    assert below(folders.root) == ({} if inherits else on_disk(FIRST))


async def test_new_keeper_does_not_inherit_files_of_the_user(folders: LocalDownloadStorage, fates: Fates) -> None:
    users = {3: ("c", b"mine")}
    write(folders.root, on_disk(users))
    await publish_as(folders, OLD, users)
    fates[A] = Fate.GONE
    await publish_as(folders, PASSING, {**FIRST, **users})
    edit(folders.root / "set/a", b"x")
    await folders.files.check_page(HEIR, range(1, 4), {})
    await folders.files.delete(B)
    assert below(folders.root) == {"set/a": b"xne", "set/c": b"mine"}


async def test_identical_file_of_the_user_is_not_replaced_later(folders: LocalDownloadStorage) -> None:
    write(folders.root, {"set/a": b"one"})
    await publish_as(folders, REPLACING, FIRST)
    await publish_as(folders, REPLACING, SECOND, changed_at=1)
    assert (folders.root / "set/a").read_bytes() == b"one"


@pytest.mark.usefixtures("fates")
async def test_files_that_have_left_a_group_are_deleted_with_it_unless_edited(folders: LocalDownloadStorage) -> None:
    await folders.files.change_rows(OLD, [1, 2], as_removed)
    edit(folders.root / "set/a", b"x")
    await folders.files.delete(A)
    assert below(folders.root) == {"set/a": b"xne"}


async def test_gone_group_is_forgotten_with_its_last_file(folders: LocalDownloadStorage, fates: Fates) -> None:
    fates[A] = Fate.GONE
    await publish_as(folders, HEIR, {1: FIRST[1]})
    await folders.files.forget_gone_groups()
    assert len(await folders.files.from_manifests(Manifests.gone_groups)) == 1
    (folders.root / "set/sub/b").unlink()
    await folders.files.forget_gone_groups()
    assert await folders.files.from_manifests(Manifests.gone_groups) == []
    assert await faults(folders, B) == {}


def row(name: str, size: int, checksum: str = "") -> ManifestFile:
    return ManifestFile(name=f"set/{name}", size=size, modified=0, checksum=checksum)


@pytest.mark.parametrize(
    ("head", "wanted", "expected"),
    [
        (HEIR, row("c", 3, "md5=1"), Forecast(inherited={1})),
        (HEIR, row("c", 3, "md5=2"), Forecast(has_older_files=True)),
        (HEIR, row("c", 3), Forecast(overlaps={1: 3})),
        (HEIR, row("c", 9), Forecast(has_older_files=True)),
        (REPLACING, row("c", 9), Forecast(overlaps={1: 3})),
        (STRANGER, row("c", 9), Forecast()),
        (REPLACING, row("a", 3), Forecast()),
        (REPLACING, row("missing", 3), Forecast()),
    ],
)
async def test_only_a_file_that_will_go_makes_room_for_a_new_one(
    folders: LocalDownloadStorage, fates: Fates, head: Manifest, wanted: ManifestFile, expected: Forecast
) -> None:
    await folders.files.publish_part(OLD, {3: NewFile(row("c", 3, "md5=1"), b"old")})
    edit(folders.root / "set/a", b"x")
    fates[A] = Fate.GONE
    assert await folders.files.forecast(head, {1: wanted}) == expected


@pytest.mark.usefixtures("fates")
@pytest.mark.parametrize("has_fetched_original", [False, True])
async def test_file_is_replaced_after_its_edit_was_undone(
    folders: LocalDownloadStorage, has_fetched_original: bool
) -> None:
    path = folders.root / "set/a"
    edit(path, b"x")
    assert (await folders.files.check_page(OLD, range(1, 3), {})).kept == [1]
    if has_fetched_original:
        await publish_as(folders, OLD, {1: FIRST[1]})
    path.unlink()  # Editors write a new file.
    path.write_bytes(b"one")
    os.utime(path, (1, 1))
    assert (await folders.files.check_page(OLD, range(1, 3), {})).kept == []
    await publish_as(folders, UPDATING, SECOND, changed_at=1)
    assert below(folders.root) == on_disk(SECOND)


@pytest.mark.medium
async def test_heir_replaces_a_file_although_a_crash_has_interrupted_its_replacement(
    nodes: Nodes, tmp_path: Path
) -> None:
    for cut in power_cuts(tmp_path):
        await publish_as(folders := nodes.start(cut.root), OLD, FIRST)
        with cut.armed():
            await publish_as(folders, UPDATING, SECOND, changed_at=1)
        folders = nodes.start(cut.root)
        folders.files.look_up_tasks_with({A: Fate.GONE, B: Fate.LISTED}.__getitem__)
        assert await publish_as(folders, REPLACING, SECOND) == {}
        assert below(cut.root) == on_disk(SECOND)


@pytest.mark.parametrize(("listed_version", "expected"), [(0, b"ONE"), (1, b"one")])
async def test_displaced_file_replaces_another_only_while_it_is_the_listed_version(
    folders: LocalDownloadStorage, fates: Fates, listed_version: int, expected: bytes
) -> None:
    fates[A] = Fate.GONE
    await publish_as(folders, HEIR, SECOND)
    await folders.files.check_page(REPLACING, range(1, 3), dict.fromkeys(SECOND, listed_version))
    assert (folders.root / "set/a").read_bytes() == expected
