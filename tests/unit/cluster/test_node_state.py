"""The node's data folder: creation, locking and corruption."""

import asyncio
import json
import os
import stat
import subprocess
import sys
from pathlib import Path

import pytest

from ariacluster.domain.errors import StartFailed
from ariacluster_node.cluster.node_state import NodeState, PendingImport
from ariacluster_node.system.node_info import Membership

MEMBERSHIP = Membership(cluster_id="c0ffee", cluster_name="Zuhause", key="ab" * 32, peers={"a" * 16: "10.0.0.1:8001"})


def mode(path: Path) -> int:
    return stat.S_IMODE(path.stat().st_mode)


def run(command: list[str]) -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)


@pytest.fixture
def state(tmp_path: Path) -> NodeState:
    return NodeState(tmp_path / "deep" / "data")


async def test_identity_is_created_once_and_private(state: NodeState) -> None:
    await state.lock()
    first = await state.identity()
    assert len(first) == 16 and int(first, 16) >= 0
    assert await state.identity() == first
    await state.unlock()
    again = NodeState(state.folder)
    await again.lock()
    assert await again.identity() == first
    await again.unlock()
    assert mode(state.folder) == 0o700
    assert {mode(path) for path in state.folder.iterdir()} == {0o600}


async def test_nodes_have_different_identities(tmp_path: Path) -> None:
    ids = set()
    for n in range(10):
        state = NodeState(tmp_path / str(n))
        await state.lock()
        ids.add(await state.identity())
        await state.unlock()
    assert len(ids) == 10


async def test_membership_round_trip(state: NodeState) -> None:
    await state.lock()
    assert await state.membership() is None
    await state.save_membership(MEMBERSHIP)
    assert await state.membership() == MEMBERSHIP
    assert mode(state.folder / "membership.json") == 0o600
    await state.unlock()


async def test_interrupted_write_keeps_the_old_file(state: NodeState, monkeypatch: pytest.MonkeyPatch) -> None:
    await state.lock()
    await state.save_membership(MEMBERSHIP)

    def fail(_fd: int) -> None:
        raise OSError(28, os.strerror(28))

    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", fail)
        with pytest.raises(StartFailed, match="cannot be written: No space left"):
            await state.save_membership(Membership(cluster_id="x", cluster_name="x", key="00", peers={}))
    assert await state.membership() == MEMBERSHIP
    await state.save_membership(MEMBERSHIP)  # leftovers of the first write are harmless
    await state.unlock()


async def test_key_is_never_shown(state: NodeState) -> None:
    assert MEMBERSHIP.key not in repr(MEMBERSHIP) and MEMBERSHIP.key not in str([MEMBERSHIP])


async def test_second_node_is_refused_with_the_lock_holder(state: NodeState) -> None:
    await state.lock()
    script = (
        "import asyncio, sys; from pathlib import Path\n"
        "from ariacluster_node.cluster.node_state import NodeState\n"
        "from ariacluster.domain.errors import StartFailed\n"
        "try: asyncio.run(NodeState(Path(sys.argv[1])).lock())\n"
        "except StartFailed as error: sys.exit(error.detail)\n"
    )
    command = [sys.executable, "-c", script, str(state.folder)]
    second = await asyncio.to_thread(run, command)
    assert second.returncode == 1
    assert f"is in use by another node (pid {os.getpid()})" in second.stderr
    with pytest.raises(StartFailed, match="in use"):
        await NodeState(state.folder).lock()
    await state.unlock()
    await state.unlock()
    third = await asyncio.to_thread(run, command)
    assert third.returncode == 0, third.stderr


@pytest.mark.parametrize("data", [b"", b"{", b"\xff", b"[]", b'{"v":1}', b'{"v":1,"node_id":"../../etc"}'])
async def test_damaged_identity_stops_the_start(state: NodeState, data: bytes) -> None:
    await state.lock()
    (state.folder / "identity.json").write_bytes(data)
    with pytest.raises(StartFailed, match=r"identity\.json is damaged .*Restore it"):
        await state.identity()
    await state.unlock()


@pytest.mark.parametrize("change", [{"key": ""}, {"key": "xyz"}, {"cluster_id": ""}, {"peers": "a"}, {"key": None}])
async def test_damaged_membership_stops_the_start(state: NodeState, change: dict[str, object]) -> None:
    whole = {"cluster_id": "c", "cluster_name": "n", "key": "ab", "peers": {}}
    await state.lock()
    (state.folder / "membership.json").write_text(json.dumps({"v": 3, "membership": whole}))
    assert await state.membership()
    (state.folder / "membership.json").write_text(json.dumps({"v": 3, "membership": whole | change}))
    with pytest.raises(StartFailed, match=r"membership\.json is damaged"):
        await state.membership()
    await state.unlock()


async def test_newer_format_is_named(state: NodeState) -> None:
    await state.lock()
    (state.folder / "membership.json").write_text('{"v": 4, "what": "ever"}')
    with pytest.raises(StartFailed, match=r"membership\.json was written by a newer Aria Cluster"):
        await state.membership()
    await state.unlock()


async def test_older_format_is_named(state: NodeState) -> None:
    """That format stored voters and addresses, and its log is unreadable too."""
    old = {"v": 1, "membership": {"cluster_id": "c", "cluster_name": "n", "key": "ab", "voters": ["10.0.0.1:8001"]}}
    await state.lock()
    (state.folder / "membership.json").write_text(json.dumps(old))
    with pytest.raises(StartFailed, match=r"older Aria Cluster \(format 1\).*empty data folder"):
        await state.membership()
    await state.unlock()


def write_log(folder: Path, name: str = "log-000000000001", data: bytes = b"an entry") -> Path:
    folder.mkdir(parents=True, exist_ok=True)
    (folder / name).write_bytes(data)
    return folder / name


async def test_existing_log_is_accepted(state: NodeState) -> None:
    await state.lock()
    raft = state.log_folder(MEMBERSHIP.cluster_id)
    await state.check_log(None)
    await state.check_log(MEMBERSHIP)  # killed before the log was created
    write_log(raft)
    await state.check_log(MEMBERSHIP)  # killed before the log was recorded
    await state.record_log(MEMBERSHIP.cluster_id)
    await state.record_log(MEMBERSHIP.cluster_id)
    await state.check_log(MEMBERSHIP)
    assert mode(state.folder / "log.json") == 0o600
    await state.unlock()


@pytest.mark.parametrize("how", ["no folder", "an empty one", "an empty file", "only the snapshot"])
async def test_node_with_a_lost_log_does_not_start(state: NodeState, how: str) -> None:
    await state.lock()
    raft = state.log_folder(MEMBERSHIP.cluster_id)
    await state.record_log(MEMBERSHIP.cluster_id)
    match how:
        case "an empty one":
            raft.mkdir(parents=True)
        case "an empty file":
            write_log(raft, data=b"")
        case "only the snapshot":
            write_log(raft, name="snapshot")
    with pytest.raises(StartFailed, match=r"log of this node .* is gone.*empty data folder"):
        await state.check_log(MEMBERSHIP)
    await state.unlock()


async def test_log_without_a_membership_is_refused(state: NodeState) -> None:
    await state.lock()
    write_log(state.log_folder(MEMBERSHIP.cluster_id))
    with pytest.raises(StartFailed, match=r"membership\.json is missing"):
        await state.check_log(None)
    await state.unlock()


async def test_folder_that_cannot_be_created_stops_the_start(tmp_path: Path) -> None:
    (tmp_path / "file").write_bytes(b"")
    for path in (tmp_path / "file", tmp_path / "file/below"):
        with pytest.raises(StartFailed, match=f"data folder {path} cannot be used"):
            await NodeState(path).lock()


async def test_existing_folder_keeps_its_mode(tmp_path: Path) -> None:
    os.chmod(tmp_path, 0o755)
    state = NodeState(tmp_path)
    await state.lock()
    await state.identity()
    assert mode(tmp_path) == 0o755
    await state.unlock()


# -- state saved for a merge --------------------------------------------------------------------------------------

PENDING_IMPORT = PendingImport(source="01d", target="c0ffee", chunks=[b"", bytes(range(256)) * 400, b"\xc1"])


async def again(state: NodeState) -> NodeState:
    """Reopen the folder, as after a restart."""
    await state.unlock()
    new = NodeState(state.folder)
    await new.lock()
    return new


async def test_saved_state_is_loaded_only_for_its_target_cluster(state: NodeState) -> None:
    await state.lock()
    assert await state.pending_import("c0ffee") is None
    await state.drop_pending_import()
    await state.save_pending_import(PENDING_IMPORT)
    state = await again(state)
    assert await state.pending_import("c0ffee") == PENDING_IMPORT
    assert await state.pending_import("01d") is None
    assert await state.pending_import("") is None
    assert {mode(path) for path in state.folder.glob("pending-import-*")} == {0o600}
    await state.drop_pending_import()
    await state.drop_pending_import()
    assert await state.pending_import("c0ffee") is None
    assert list(state.folder.glob("pending-import-*")) == []
    await state.unlock()


async def test_saved_state_survives_an_interrupted_second_merge(state: NodeState) -> None:
    """The node starts another merge before its import has finished. If it is killed now, it must still have the state."""
    await state.lock()
    await state.save_membership(MEMBERSHIP)
    await state.save_pending_import(PENDING_IMPORT)
    await state.save_pending_import(PendingImport(source="c0ffee", target="dada", chunks=[b"all"]))
    state = await again(state)
    await state.tidy("c0ffee")
    assert await state.pending_import("c0ffee") == PENDING_IMPORT
    assert await state.pending_import("dada") is None
    await state.unlock()


@pytest.mark.parametrize("damage", [b"", b"\xc1", b"{}", b"half"])
async def test_damaged_saved_state_is_reported(state: NodeState, damage: bytes) -> None:
    await state.lock()
    await state.save_pending_import(PENDING_IMPORT)
    [path] = state.folder.glob("pending-import-*")
    path.write_bytes(path.read_bytes()[: len(path.read_bytes()) // 2] if damage == b"half" else damage)
    with pytest.raises(StartFailed, match=rf"{path.name} is damaged .*Restore it"):
        await state.pending_import("c0ffee")
    await state.unlock()


async def test_full_disk_keeps_the_previous_saved_state(state: NodeState, monkeypatch: pytest.MonkeyPatch) -> None:
    await state.lock()
    await state.save_pending_import(PENDING_IMPORT)

    def fail(_fd: int) -> None:
        raise OSError(28, os.strerror(28))

    with monkeypatch.context() as patch:
        patch.setattr(os, "fsync", fail)
        with pytest.raises(StartFailed, match=r"import-\S* cannot be written: No space left"):
            await state.save_pending_import(PendingImport(source="x", target="c0ffee", chunks=[]))
    assert await state.pending_import("c0ffee") == PENDING_IMPORT
    await state.unlock()


async def test_files_of_former_clusters_are_removed(state: NodeState) -> None:
    await state.lock()
    await state.tidy("c0ffee")  # nothing there yet
    for cluster in ("c0ffee", "01d", "dada"):
        write_log(state.log_folder(cluster))
        write_log(state.log_folder(cluster), name="snapshot")
    await state.save_membership(MEMBERSHIP)
    await state.record_log("c0ffee")
    await state.save_pending_import(PENDING_IMPORT)
    await state.tidy("c0ffee")
    assert [path.name for path in (state.folder / "raft").iterdir()] == ["c0ffee"]
    assert len(list(state.log_folder("c0ffee").iterdir())) == 2
    await state.check_log(MEMBERSHIP)
    assert await state.pending_import("c0ffee") == PENDING_IMPORT, "that still has to be imported"
    await state.tidy("dada")
    assert list(state.folder.glob("pending-import-*")) == [], "that was meant for another one"
    assert list((state.folder / "raft").iterdir()) == []
    await state.unlock()


async def test_log_of_a_former_cluster_is_not_required(state: NodeState) -> None:
    await state.lock()
    await state.record_log("01d")
    await state.check_log(MEMBERSHIP)
    await state.unlock()
