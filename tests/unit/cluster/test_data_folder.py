"""The node's data folder: creation, locking and corruption."""

import asyncio
import json
import os
import stat
import subprocess
import sys
from pathlib import Path

import msgspec
import pytest

from ariacluster.domain.errors import StartFailed
from ariacluster_node.cluster.data_folder import DataFolder, PendingImport
from ariacluster_node.peers.mutual_tls import create_identity
from ariacluster_node.peers.node_info import Membership
from tests.support.waiting import guard

MEMBERSHIP = Membership(cluster_id="c0ffee", cluster_name="Zuhause", key="ab" * 32, peers={"a" * 16: "10.0.0.1:8001"})
RENAMED = msgspec.json.encode({"v": 6, "identity": msgspec.structs.replace(create_identity("a"), node_id="../../etc")})


def mode(path: Path) -> int:
    return stat.S_IMODE(path.stat().st_mode)


def run(command: list[str]) -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, capture_output=True, text=True, timeout=guard(60), check=False)


@pytest.fixture
def folder(tmp_path: Path) -> DataFolder:
    return DataFolder(tmp_path / "deep" / "data")


async def test_identity_is_created_once_and_private(folder: DataFolder) -> None:
    await folder.lock()
    first = await folder.identity()
    assert len(first.node_id) == 16 and int(first.node_id, 16) >= 0
    assert await folder.identity() == first
    await folder.unlock()
    again = DataFolder(folder.path)
    await again.lock()
    assert await again.identity() == first
    await again.unlock()
    assert mode(folder.path) == 0o700
    assert {mode(path) for path in folder.path.iterdir()} == {0o600}


async def test_nodes_have_different_identities(tmp_path: Path) -> None:
    ids = set()
    for n in range(10):
        folder = DataFolder(tmp_path / str(n))
        await folder.lock()
        ids.add(await folder.identity())
        await folder.unlock()
    assert len(ids) == 10


async def test_membership_round_trip(folder: DataFolder) -> None:
    await folder.lock()
    assert await folder.membership() is None
    await folder.save_membership(MEMBERSHIP)
    assert await folder.membership() == MEMBERSHIP
    assert mode(folder.path / "membership.json") == 0o600
    await folder.unlock()


async def test_interrupted_write_keeps_the_old_file(folder: DataFolder, monkeypatch: pytest.MonkeyPatch) -> None:
    await folder.lock()
    await folder.save_membership(MEMBERSHIP)

    def fail(_fd: int) -> None:
        raise OSError(28, os.strerror(28))

    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", fail)
        with pytest.raises(StartFailed, match="cannot be written: No space left"):
            await folder.save_membership(Membership(cluster_id="x", cluster_name="x", key="00", peers={}))
    assert await folder.membership() == MEMBERSHIP
    await folder.save_membership(MEMBERSHIP)  # leftovers of the first write are harmless
    await folder.unlock()


async def test_key_is_never_shown(folder: DataFolder) -> None:
    assert MEMBERSHIP.key not in repr(MEMBERSHIP) and MEMBERSHIP.key not in str([MEMBERSHIP])


async def test_second_node_is_refused_with_the_lock_holder(folder: DataFolder) -> None:
    await folder.lock()
    script = (
        "import asyncio, sys; from pathlib import Path\n"
        "from ariacluster_node.cluster.data_folder import DataFolder\n"
        "from ariacluster.domain.errors import StartFailed\n"
        "try: asyncio.run(DataFolder(Path(sys.argv[1])).lock())\n"
        "except StartFailed as error: sys.exit(error.detail)\n"
    )
    command = [sys.executable, "-c", script, str(folder.path)]
    second = await asyncio.to_thread(run, command)
    assert second.returncode == 1
    assert f"is in use by another node (pid {os.getpid()})" in second.stderr
    with pytest.raises(StartFailed, match="in use"):
        await DataFolder(folder.path).lock()
    await folder.unlock()
    await folder.unlock()
    third = await asyncio.to_thread(run, command)
    assert third.returncode == 0, third.stderr


@pytest.mark.parametrize("data", [b"", b"{", b"\xff", b"[]", b'{"v":6}', RENAMED], ids=range(6))
async def test_damaged_identity_stops_the_start(folder: DataFolder, data: bytes) -> None:
    await folder.lock()
    (folder.path / "identity.json").write_bytes(data)
    with pytest.raises(StartFailed, match=r"identity\.json is damaged .*Restore it"):
        await folder.identity()
    await folder.unlock()


@pytest.mark.parametrize("change", [{"key": ""}, {"key": "xyz"}, {"cluster_id": ""}, {"peers": "a"}, {"key": None}])
async def test_damaged_membership_stops_the_start(folder: DataFolder, change: dict[str, object]) -> None:
    whole = {"cluster_id": "c", "cluster_name": "n", "key": "ab", "peers": {}}
    await folder.lock()
    (folder.path / "membership.json").write_text(json.dumps({"v": 6, "membership": whole}))
    assert await folder.membership()
    (folder.path / "membership.json").write_text(json.dumps({"v": 6, "membership": whole | change}))
    with pytest.raises(StartFailed, match=r"membership\.json is damaged"):
        await folder.membership()
    await folder.unlock()


async def test_newer_format_is_named(folder: DataFolder) -> None:
    await folder.lock()
    (folder.path / "membership.json").write_text('{"v": 7, "what": "ever"}')
    with pytest.raises(StartFailed, match=r"membership\.json was written by a newer Aria Cluster"):
        await folder.membership()
    await folder.unlock()


async def test_older_format_is_named(folder: DataFolder) -> None:
    """That format stored voters and addresses, and its log is unreadable too."""
    old = {"v": 1, "membership": {"cluster_id": "c", "cluster_name": "n", "key": "ab", "voters": ["10.0.0.1:8001"]}}
    await folder.lock()
    (folder.path / "membership.json").write_text(json.dumps(old))
    with pytest.raises(StartFailed, match="older Aria Cluster, so rename it"):
        await folder.membership()
    await folder.unlock()


def write_log(folder: Path, name: str = "log-000000000001", data: bytes = b"an entry") -> Path:
    folder.mkdir(parents=True, exist_ok=True)
    (folder / name).write_bytes(data)
    return folder / name


async def test_existing_log_is_accepted(folder: DataFolder) -> None:
    await folder.lock()
    raft = folder.log_folder(MEMBERSHIP.cluster_id)
    await folder.check_log(None)
    await folder.check_log(MEMBERSHIP)  # killed before the log was created
    write_log(raft)
    await folder.check_log(MEMBERSHIP)  # killed before the log was recorded
    await folder.record_log(MEMBERSHIP.cluster_id)
    await folder.record_log(MEMBERSHIP.cluster_id)
    await folder.check_log(MEMBERSHIP)
    assert mode(folder.path / "log.json") == 0o600
    await folder.unlock()


@pytest.mark.parametrize("how", ["no folder", "an empty one", "an empty file", "only the snapshot"])
async def test_node_with_a_lost_log_does_not_start(folder: DataFolder, how: str) -> None:
    await folder.lock()
    raft = folder.log_folder(MEMBERSHIP.cluster_id)
    await folder.record_log(MEMBERSHIP.cluster_id)
    match how:
        case "an empty one":
            raft.mkdir(parents=True)
        case "an empty file":
            write_log(raft, data=b"")
        case "only the snapshot":
            write_log(raft, name="snapshot")
    with pytest.raises(StartFailed, match=r"log of this node .* is gone.*empty data folder"):
        await folder.check_log(MEMBERSHIP)
    await folder.unlock()


async def test_log_without_a_membership_is_refused(folder: DataFolder) -> None:
    await folder.lock()
    write_log(folder.log_folder(MEMBERSHIP.cluster_id))
    with pytest.raises(StartFailed, match=r"membership\.json is missing"):
        await folder.check_log(None)
    await folder.unlock()


async def test_folder_that_cannot_be_created_stops_the_start(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(b"")
    for path in (tmp_path / "file", tmp_path / "file/below"):
        with pytest.raises(StartFailed, match=f"data folder {path} cannot be used"):
            await DataFolder(path).lock()


async def test_existing_folder_keeps_its_mode(tmp_path: Path) -> None:
    os.chmod(tmp_path, 0o755)
    folder = DataFolder(tmp_path)
    await folder.lock()
    await folder.identity()
    assert mode(tmp_path) == 0o755
    await folder.unlock()


# -- state saved for a merge --------------------------------------------------------------------------------------

PENDING_IMPORT = PendingImport(source="01d", target="c0ffee", chunks=[b"", bytes(range(256)) * 400, b"\xc1"])


async def again(folder: DataFolder) -> DataFolder:
    """Reopen the folder, as after a restart."""
    await folder.unlock()
    new = DataFolder(folder.path)
    await new.lock()
    return new


async def test_saved_state_is_loaded_only_for_its_target_cluster(folder: DataFolder) -> None:
    await folder.lock()
    assert await folder.pending_import("c0ffee") is None
    await folder.drop_pending_import()
    await folder.save_pending_import(PENDING_IMPORT)
    folder = await again(folder)
    assert await folder.pending_import("c0ffee") == PENDING_IMPORT
    assert await folder.pending_import("01d") is None
    assert await folder.pending_import("") is None
    assert {mode(path) for path in folder.path.glob("pending-import-*")} == {0o600}
    await folder.drop_pending_import()
    await folder.drop_pending_import()
    assert await folder.pending_import("c0ffee") is None
    assert list(folder.path.glob("pending-import-*")) == []
    await folder.unlock()


async def test_saved_state_survives_an_interrupted_second_merge(folder: DataFolder) -> None:
    """The node starts another merge before its import has finished. If it is killed now, it must still have the state."""
    await folder.lock()
    await folder.save_membership(MEMBERSHIP)
    await folder.save_pending_import(PENDING_IMPORT)
    await folder.save_pending_import(PendingImport(source="c0ffee", target="dada", chunks=[b"all"]))
    folder = await again(folder)
    await folder.tidy("c0ffee")
    assert await folder.pending_import("c0ffee") == PENDING_IMPORT
    assert await folder.pending_import("dada") is None
    await folder.unlock()


@pytest.mark.parametrize("damage", [b"", b"\xc1", b"{}", b"half"])
async def test_damaged_saved_state_is_reported(folder: DataFolder, damage: bytes) -> None:
    await folder.lock()
    await folder.save_pending_import(PENDING_IMPORT)
    [path] = folder.path.glob("pending-import-*")
    path.write_bytes(path.read_bytes()[: len(path.read_bytes()) // 2] if damage == b"half" else damage)
    with pytest.raises(StartFailed, match=rf"{path.name} is damaged .*Restore it"):
        await folder.pending_import("c0ffee")
    await folder.unlock()


async def test_full_disk_keeps_the_previous_saved_state(folder: DataFolder, monkeypatch: pytest.MonkeyPatch) -> None:
    await folder.lock()
    await folder.save_pending_import(PENDING_IMPORT)

    def fail(_fd: int) -> None:
        raise OSError(28, os.strerror(28))

    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", fail)
        with pytest.raises(StartFailed, match=r"import-\S* cannot be written: No space left"):
            await folder.save_pending_import(PendingImport(source="x", target="c0ffee", chunks=[]))
    assert await folder.pending_import("c0ffee") == PENDING_IMPORT
    await folder.unlock()


async def test_files_of_former_clusters_are_removed(folder: DataFolder) -> None:
    await folder.lock()
    await folder.tidy("c0ffee")  # nothing there yet
    for cluster in ("c0ffee", "01d", "dada"):
        write_log(folder.log_folder(cluster))
        write_log(folder.log_folder(cluster), name="snapshot")
    await folder.save_membership(MEMBERSHIP)
    await folder.record_log("c0ffee")
    await folder.save_pending_import(PENDING_IMPORT)
    await folder.tidy("c0ffee")
    assert [path.name for path in (folder.path / "raft").iterdir()] == ["c0ffee"]
    assert len(list(folder.log_folder("c0ffee").iterdir())) == 2
    await folder.check_log(MEMBERSHIP)
    assert await folder.pending_import("c0ffee") == PENDING_IMPORT, "that still has to be imported"
    await folder.tidy("dada")
    assert list(folder.path.glob("pending-import-*")) == [], "that was meant for another one"
    assert list((folder.path / "raft").iterdir()) == []
    await folder.unlock()


async def test_log_of_a_former_cluster_is_not_required(folder: DataFolder) -> None:
    await folder.lock()
    await folder.record_log("01d")
    await folder.check_log(MEMBERSHIP)
    await folder.unlock()
