"""The journals of a download folder, and each node's index of them."""

from contextlib import suppress
from pathlib import Path

import pytest

from ariacluster.domain.errors import NotFound, Unavailable
from ariacluster_node.storage import manifests
from ariacluster_node.storage.interface import BLOCK_BYTES
from ariacluster_node.storage.manifests import Manifests
from ariacluster_node.storage.staging import LocalDownloadStorage

from .steps import FILES, NODE, OTHER, A, B, C, Nodes, below, content, download, faults, power_cuts, write

NEW = "0" * 16
"""A node that has no index yet."""


def journals(root: Path, node: str = NODE) -> list[Path]:
    return sorted((root / ".ariacluster" / "manifests").glob(f"{node}.*"))


async def tasks(folders: LocalDownloadStorage) -> list[str]:
    return sorted(task for task, _ in await folders.files.from_manifests(Manifests.tasks))


async def forget(folders: LocalDownloadStorage, manifest: str) -> None:
    await folders.files.from_manifests(lambda known: known.forget([manifest]))


async def work_until_compacted(folders: LocalDownloadStorage) -> None:
    before = journals(folders.root)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(manifests, "MIN_JOURNAL_BYTES", 0)
        for _ in range(100):
            manifest = await download(folders, {"x" * 200: b"1"}, C)
            await folders.files.delete(manifest)
            await forget(folders, manifest)
            if before and not before[0].exists():
                return
            before = before or journals(folders.root)
    pytest.fail("the journal only grows")


async def test_nodes_of_a_folder_know_the_same_files(nodes: Nodes, root: Path) -> None:
    one, two = nodes.start(root), nodes.start(root, OTHER)
    assert await tasks(two) == []
    manifest = await download(one, FILES)
    assert await content(two, manifest, 3) == b"12345"
    assert await two.files.delete(manifest) == []
    await forget(two, manifest)
    assert await tasks(one) == [] and below(root) == {}


async def test_later_line_wins_although_its_clock_is_behind(
    nodes: Nodes, root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    manifest = await download(nodes.start(root), FILES)
    monkeypatch.setattr("time.time_ns", lambda: 1)
    await forget(nodes.start(root, OTHER), manifest)
    assert await tasks(nodes.start(root)) == await tasks(nodes.start(root, NEW)) == []


@pytest.mark.parametrize(
    "garbage",
    [
        b'{"id":"torn","task":"',
        bytes(4096),
        b"[]\n",
        b"\xff\n",
        b'{"id":"x","task":"y","stamp":99999999999999999999}\n',
    ],
    ids=["torn", "zeros", "other type", "not UTF-8", "large number"],
)
async def test_damaged_line_costs_no_other(nodes: Nodes, root: Path, garbage: bytes) -> None:
    await download(nodes.start(root), FILES)
    manifest = await download(nodes.start(root), FILES, B)
    with journals(root)[0].open("ab") as journal:
        journal.write(garbage)
    await forget(again := nodes.start(root), manifest)
    assert await tasks(again) == await tasks(nodes.start(root, NEW)) == [A]


async def test_half_written_line_of_another_node_is_read_once_it_is_whole(nodes: Nodes, root: Path) -> None:
    await download(nodes.start(root), FILES)
    [journal], other = journals(root), nodes.start(root, OTHER)
    line = journal.read_bytes().splitlines(keepends=True)[-1]
    journal.write_bytes(line[:50])
    assert await tasks(other) == []
    journal.write_bytes(line)
    assert await tasks(other) == [A]


@pytest.mark.parametrize("is_damaged", [False, True])
@pytest.mark.usefixtures("without_digests")
async def test_lost_index_is_rebuilt_with_the_digests(nodes: Nodes, root: Path, is_damaged: bool) -> None:
    folders = nodes.start(root)
    manifest = await download(folders, {"film": bytes(BLOCK_BYTES + 1)})
    assert await folders.files.from_manifests(Manifests.unhashed) == [(A, manifest)]
    await folders.files.hash(manifest)
    before = await folders.files.look(manifest)
    again = nodes.start(root)
    [index] = nodes.data_folder().glob("*.sqlite")
    index.unlink()
    if is_damaged:
        index.write_bytes(b"not a database" * 100)
        with suppress(Unavailable):
            await tasks(again)
    assert await again.files.look(manifest) == before and before.files[1].is_hashed
    assert await again.files.from_manifests(Manifests.unhashed) == []


async def test_compaction_keeps_what_is_not_forgotten(nodes: Nodes, root: Path) -> None:
    folders, other = nodes.start(root), nodes.start(root, OTHER)
    manifest = await download(folders, FILES)
    assert await tasks(other) == [A]
    await work_until_compacted(nodes.start(root))
    assert len(journals(root)) == 1
    for reader in (nodes.start(root), other, nodes.start(root, NEW)):
        assert await tasks(reader) == [A] and await faults(reader, manifest) == {}


async def test_crash_during_compaction_loses_nothing(
    nodes: Nodes, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for number, cut in enumerate(power_cuts(tmp_path)):
        folders = nodes.start(cut.root)
        await download(folders, {"small": b"1"})
        large = await download(folders, {f"album/{n}": b"" for n in range(20)}, B)
        before = journals(cut.root)
        with monkeypatch.context() as patch, cut.armed():
            patch.setattr(manifests, "MIN_JOURNAL_BYTES", 0)
            await forget(nodes.start(cut.root), large)
        assert cut.happened or journals(cut.root) != before
        await download(nodes.start(cut.root), {"later": b"1"}, C)
        assert await tasks(nodes.start(cut.root, f"{number:016x}")) in ([A, C], [A, B, C])


async def test_compaction_does_not_bring_back_a_manifest_of_another_node(nodes: Nodes, root: Path) -> None:
    manifest = await download(nodes.start(root, OTHER), FILES)
    await forget(nodes.start(root), manifest)
    await work_until_compacted(nodes.start(root))
    assert await tasks(nodes.start(root, OTHER)) == await tasks(nodes.start(root, NEW)) == []


async def test_node_that_only_reads_forgets_a_manifest_despite_compaction(nodes: Nodes, root: Path) -> None:
    manifest, reader = await download(nodes.start(root), FILES), nodes.start(root, OTHER)
    assert await tasks(reader) == [A]
    await forget(nodes.start(root), manifest)
    await work_until_compacted(nodes.start(root))
    assert await tasks(reader) == []


@pytest.mark.parametrize("node", [NODE, OTHER])
@pytest.mark.parametrize("is_forgotten", [False, True])
async def test_path_never_goes_back_to_an_earlier_owner(
    nodes: Nodes, root: Path, node: str, is_forgotten: bool
) -> None:
    first = await download(nodes.start(root), {"film": b"same"})
    (root / "film").unlink()
    second = await download(later := nodes.start(root, node), {"film": b"same"}, B)
    if is_forgotten:
        await forget(later, second)
    for folders in (nodes.start(root), nodes.start(root, NEW)):
        assert await faults(folders, first) == {1: NotFound}
        await folders.files.delete(first)
        assert below(root) == {"film": b"same"}


@pytest.mark.parametrize("path", ["../secret", "{work}/secret", "a/../../secret"])
async def test_forged_path_does_not_lead_out(nodes: Nodes, root: Path, tmp_path: Path, path: str) -> None:
    manifest = await download(nodes.start(root), {"film": b"same"})
    (root / "film").rename(tmp_path / "secret")
    write(root, {"a/b": b""})
    [journal] = journals(root)
    journal.write_text(journal.read_text().replace('"path":"film"', f'"path":"{path.format(work=tmp_path)}"'))
    folders = nodes.start(root, NEW)
    assert await faults(folders, manifest) == {1: NotFound}
    await folders.files.delete(manifest)
    assert (tmp_path / "secret").exists()
