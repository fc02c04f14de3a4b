"""Copies between nodes: the transfer, its limits, and the requests that ask for them."""

import asyncio
import hashlib
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock

import msgspec
import pytest

from ariacluster.domain.errors import Conflict, InvalidInput, InvalidTransition, Unavailable
from ariacluster.domain.task import FileEntry, Result, TaskSpec
from ariacluster.protocol.requests import SettingsPatch, TaskCreate, TaskPatch
from ariacluster_node.cluster.peer_client import FileRange
from ariacluster_node.files import copy_placement, copy_transfers
from ariacluster_node.files import copy_scheduler as delivery_service
from ariacluster_node.files.copy_transfers import FileReceiver
from ariacluster_node.state.commands import Assign, Complete, Submit
from ariacluster_node.storage.incoming_copies import IncomingFolder
from ariacluster_node.system.lifecycle import background_tasks
from tests.support.fakes.site import FakeSite, until

A, B = "a" * 16, "b" * 16
CONTENT = bytes(range(100))
RESULT = Result(total_bytes=100, file_count=1, files=(FileEntry("d/f", 100),))


@pytest.fixture
async def site(monkeypatch: pytest.MonkeyPatch) -> FakeSite:
    """The node `n` has the file."""
    monkeypatch.setattr(copy_transfers, "BLOCK_BYTES", 10)
    monkeypatch.setattr(copy_transfers, "VERIFIED_BYTES", 30)
    site = FakeSite()
    _, holder, _ = await site.up("mno")
    holder.publish(A, {"d/f": CONTENT})
    spec = TaskSpec(urls=("http://origin/f",), dir="d", copies=2)
    await site.commit(Submit(A, spec), Assign(A, 1, holder.me.id, ""), Complete(A, 1, RESULT))
    site.report_from("m", "n", "o")
    return site


async def copy_to_o(site: FakeSite) -> None:
    node = site.nodes["o"]
    node.publish(B, {"d/f": CONTENT})
    await site.commit(
        Submit(B, copy_placement.copy_spec(node.task(A), node.me.id)),
        Assign(B, 1, node.me.id, ""),
        Complete(B, 1, RESULT),
    )


def receiver_at(site: FakeSite, folder: Path, **options: Any) -> FileReceiver:
    return FileReceiver(site.nodes["m"].replica, site.peers, A, IncomingFolder(folder / "data"), **options)


@pytest.mark.parametrize(
    ("left", "received"),
    [(b"", 100), (CONTENT[:45], 55), (CONTENT + b"more", 0), (CONTENT[:59] + b"?", 70)],
    ids=["nothing", "a part", "too much", "damaged"],
)
async def test_transfer_keeps_correct_bytes_of_earlier_attempt(
    site: FakeSite, tmp_path: Path, left: bytes, received: int
) -> None:
    await IncomingFolder(tmp_path / "data").append(1, left)
    receiver = receiver_at(site, tmp_path)
    await receiver.run()
    assert (tmp_path / "data" / "f").read_bytes() == CONTENT
    assert (receiver.received, receiver.completed, receiver.total) == (received, 100, 100)


@pytest.mark.parametrize("fault", ["offline", "deleted", "changed"])
async def test_transfer_uses_another_copy(site: FakeSite, tmp_path: Path, fault: str) -> None:
    await copy_to_o(site)
    if fault == "offline":
        site.peers.unreachable.add("n:8000")
    elif fault == "deleted":
        (site.nodes["n"].download_folder / "d/f").unlink()
    else:
        (site.nodes["n"].download_folder / "d/f").write_bytes(bytes(200))
    await receiver_at(site, tmp_path).run()
    assert (tmp_path / "data" / "f").read_bytes() == CONTENT


async def test_only_patient_transfer_waits_for_offline_node(site: FakeSite, tmp_path: Path) -> None:
    site.peers.unreachable.add("n:8000")
    waiting = asyncio.create_task(receiver_at(site, tmp_path).run())
    with pytest.raises(Unavailable):
        await receiver_at(site, tmp_path, wait_for_source=False).run()
    site.peers.unreachable.clear()
    await waiting


async def test_checksum_reveals_damage_on_senders_disk(site: FakeSite, tmp_path: Path) -> None:
    site.nodes["n"].publish(A, {"d/f": CONTENT[:5] + b"\0" + CONTENT[6:]})
    with pytest.raises(Conflict, match="wrong checksum"):
        await receiver_at(site, tmp_path).run(f"sha-1={hashlib.sha1(CONTENT).hexdigest()}")
    assert not (tmp_path / "data").exists()


@pytest.mark.parametrize("name", ["../f", "a/../../f", "/f"])
async def test_name_that_leads_out_is_refused(site: FakeSite, tmp_path: Path, name: str) -> None:
    listing = await site.peers.fetch_files("n:8000", A)
    listing.files[0] = msgspec.structs.replace(listing.files[0], name=name)
    site.peers.fetch_files = AsyncMock(return_value=listing)  # type: ignore[method-assign]
    with pytest.raises(InvalidInput):
        await receiver_at(site, tmp_path).run()


@pytest.mark.parametrize(("offset", "length"), [(0, 0), (0, 11), (95, 6), (2**62, 1)])
async def test_sender_refuses_invalid_range(site: FakeSite, offset: int, length: int) -> None:
    with pytest.raises(InvalidInput):
        await site.nodes["n"].file_sender.read(FileRange(A, 1, offset, length))


async def test_copy_that_was_deleted_from_disk_is_replaced(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(delivery_service, "AUDIT_INTERVAL_S", 0.01)
    await copy_to_o(site)
    node = site.nodes["n"]
    (node.download_folder / "d/f").unlink()
    audit = delivery_service.CopyAudit(node.replica, node.adapters.published_files, node.storage)
    async with background_tasks(site.leader().copy_scheduler.run(), audit.run()):
        await until(lambda: bool(node.replica.state.copies_of(A)))
    assert [place.node.name for place in node.task_actions.show(A).locations] == ["o"]


@pytest.mark.parametrize(("is_on_disk", "kept"), [(True, "o"), (False, "n")])
async def test_delivery_deletes_original_only_if_copy_is_on_disk(site: FakeSite, is_on_disk: bool, kept: str) -> None:
    await copy_to_o(site)
    if not is_on_disk:
        (site.nodes["o"].download_folder / "d/f").unlink()
    node = site.leader()
    async with background_tasks(node.copy_scheduler.run()):
        await node.task_actions.edit(A, TaskPatch(deliver_to="o", copies=None))
        await until(lambda: len(node.task(A).locations) == 1)
    assert node.task_actions.show(A).worker_name == kept


async def test_task_says_since_when_its_files_are_offline(site: FakeSite) -> None:
    site.clock.advance(3600)
    site.report_from("m", "o")
    task = site.nodes["m"].task_actions.show(A)
    assert task.reason_code.startswith("file_error.offline_since")
    assert [(place.node.name, place.online) for place in task.locations] == [("n", False)]


async def test_only_delivery_of_completed_task_can_change(site: FakeSite) -> None:
    node = site.nodes["m"]
    assert (await node.task_actions.edit(A, TaskPatch(copies="all"))).copies == "all"
    with pytest.raises(InvalidTransition):
        await node.task_actions.edit(A, TaskPatch(dir="other"))


async def test_copy_keeps_its_target(site: FakeSite) -> None:
    node = site.nodes["m"]
    copy = await node.task_actions.copy(A, node.me)
    assert (await node.task_actions.edit(copy.id, TaskPatch(priority="high"))).copy_of == A
    with pytest.raises(Conflict):
        await node.task_actions.edit(copy.id, TaskPatch(node="o"))


async def test_setting_applies_unless_task_has_its_own(site: FakeSite) -> None:
    node = site.nodes["m"]
    await node.services.settings.change(SettingsPatch(deliver_to="all"))
    assert (await node.submit(TaskCreate(url="http://o/new"))).deliver_to == "all"
    assert (await node.submit(TaskCreate(url="http://o/other", deliver_to=""))).deliver_to == ""


@pytest.mark.parametrize("fields", [{"deliver_to": "nas"}, {"copies": 0}])
async def test_impossible_delivery_is_refused(site: FakeSite, fields: dict[str, Any]) -> None:
    with pytest.raises(InvalidInput) as refused:
        await site.nodes["m"].submit(TaskCreate(url="http://o/f", **fields))
    assert refused.value.field in fields


@pytest.mark.parametrize("fields", [{"deliver_to": "nas"}, {"delivery_rules": "kind=film: nas"}])
async def test_setting_with_unknown_node_is_refused(site: FakeSite, fields: dict[str, Any]) -> None:
    with pytest.raises(InvalidInput) as refused:
        await site.nodes["m"].services.settings.change(SettingsPatch(**fields))
    assert refused.value.field in fields
