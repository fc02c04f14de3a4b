"""Hand-off of a partial download between two running workers, over a fake network."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from ariacluster.domain.error_codes import NO_CONNECTION
from ariacluster.domain.errors import Unavailable
from ariacluster.domain.member import Member, NodeLimits
from ariacluster.domain.task import FailureKind
from ariacluster_node.cluster.peer_client import FilesRef
from ariacluster_node.files import peer_transfers
from ariacluster_node.files.fetch_and_verify import MAX_TRANSFERS
from ariacluster_node.state.commands import (
    Assign,
    Cancel,
    Fail,
    Move,
    Release,
    SetNodeLimits,
    Start,
    Submit,
    Unregister,
)
from ariacluster_node.storage import transfer
from ariacluster_node.storage.interface import BLOCK_BYTES
from ariacluster_node.worker import handoff, health, incoming_transfers
from ariacluster_node.worker import worker as worker_module
from tests.support.fakes.download_storage import MemoryIncoming, MemorySource
from tests.support.fakes.peer_client import FakePeerClient
from tests.support.fakes.site import SPEC, FakeSite, SiteNode, turns, working
from tests.support.waiting import until

A, B, C = "a" * 16, "b" * 16, "c" * 16
CONTROL = b"control"


@pytest.fixture(autouse=True)
def _quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(worker_module, "POLL_INTERVAL_S", 0.005)
    monkeypatch.setattr(health, "CHECK_INTERVAL_S", 0.005)
    monkeypatch.setattr(handoff, "RETRY_DELAY_S", 0.005)
    monkeypatch.setattr(incoming_transfers, "DELETE_RETRY_S", 0.005)
    monkeypatch.setattr(peer_transfers, "RETRY_DELAY_S", 0.005)


@pytest.fixture
def site() -> FakeSite:
    return FakeSite()


@pytest.fixture
def peers(site: FakeSite) -> FakePeerClient:
    return site.peers


async def begun(site: FakeSite, source: SiteNode, task_id: str = A, data: bytes = b"12345") -> None:
    """Run the task on `source` with some data downloaded."""
    await site.commit(Submit(task_id, SPEC), Assign(task_id, 1, source.me.id, ""))
    await until(lambda: source.status_of(task_id)() == "downloading")
    source.storage.put(task_id, "f", data)
    source.storage.put(task_id, "f.aria2", CONTROL)
    source.downloader.progress(task_id, len(data), 2 * len(data))


def hand(task_id: str, target: SiteNode, attempt: int = 2) -> Move:
    return Move(task_id, attempt, target.me.id, "for the test", transfer=True)


@contextlib.asynccontextmanager
async def half_way(
    site: FakeSite, peers: FakePeerClient, source: SiteNode, target: SiteNode, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[None]:
    """Transfer part of the data and block the rest."""
    monkeypatch.setattr(transfer, "PIECE_BYTES", 2)

    def cut_off(data: bytes) -> bytes:
        peers.unreachable.add(source.api_address)
        return data

    def has_got_a_part() -> bool:
        progress = target.worker.progress().get(A)
        # With a short `STALL_TIMEOUT_S`, the target may give up between two polls.
        has_given_up = source.api_address in peers.unreachable and target.status_of(A)() == "downloading"
        return bool(progress and progress.completed) or has_given_up

    async with working(source, target):
        await begun(site, source, data=b"0123456789" * 10)
        peers.damage = cut_off
        await site.commit(hand(A, target))
        await until(has_got_a_part)
        peers.damage = lambda data: data
        yield


async def test_download_continues_with_transferred_bytes(site: FakeSite, peers: FakePeerClient) -> None:
    source, target, _ = await site.up("abc")
    async with working(source, target):
        await begun(site, source)
        await site.commit(hand(A, target))
        await until(lambda: target.status_of(A)() == "downloading")
        assert target.task(A).data_node == target.me.id
        assert target.storage.staging[A] == {"f": b"12345", "f.aria2": CONTROL}
        assert A in target.downloader.jobs
        await until(lambda: A not in source.storage.staging)
        assert source.downloader.jobs == {}
        target.downloader.complete(A, 10)
    assert target.task(A).attempt == 2


@pytest.mark.parametrize("is_fast", [False, True])
async def test_large_files_arrive_in_concurrent_blocks(
    site: FakeSite, peers: FakePeerClient, monkeypatch: pytest.MonkeyPatch, is_fast: bool
) -> None:
    monkeypatch.setattr(transfer, "FAST_SPEED", 0 if is_fast else 1 << 60)
    monkeypatch.setattr(transfer, "FAST_PIECE_BYTES", 16_000)
    monkeypatch.setattr(transfer, "PIECE_BYTES", 4000)
    source, target, _ = await site.up("abc")
    data = bytes(n % 251 for n in range(100_000))
    async with working(source, target):
        await begun(site, source, data=data)
        await site.commit(hand(A, target))
        await until(lambda: target.status_of(A)() == "downloading")
    assert target.storage.staging[A]["f"] == data
    assert max(length for *_, length in peers.blocks) == (16_000 if is_fast else 4000)
    assert peers.max_concurrent_blocks == 2
    assert sum(length for *_, length in peers.blocks) == len(data) + len(CONTROL)


async def test_source_that_still_writes_is_retried(site: FakeSite, peers: FakePeerClient) -> None:
    source, target, _ = await site.up("abc")
    async with working(target):
        async with working(source):
            await begun(site, source)
        await site.commit(hand(A, target))  # the source's worker is stopped, so aria2 keeps writing
        await until(lambda: target.worker.progress().get(A) is not None)
        assert target.task(A).data_node == source.me.id
        assert peers.blocks == []
        async with working(source):
            await until(lambda: target.status_of(A)() == "downloading")
    assert target.storage.staging[A]["f"] == b"12345"


async def test_source_that_never_releases_is_abandoned(
    site: FakeSite, peers: FakePeerClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    for timeout in ("RELEASE_TIMEOUT_S", "STALL_TIMEOUT_S"):
        monkeypatch.setattr(handoff, timeout, 0.05)
    source, target, _ = await site.up("abc")
    async with working(target):
        async with working(source):
            await begun(site, source)
        await site.commit(hand(A, target))
        await until(lambda: target.status_of(A)() == "downloading")
    assert target.storage.staging[A] == {}, "it restarts from zero"


async def test_source_without_data_is_abandoned_at_once(site: FakeSite, peers: FakePeerClient) -> None:
    source, target, _ = await site.up("abc")
    async with working(source, target):
        await begun(site, source)
        source.storage.staging[A].clear()
        await site.commit(hand(A, target))
        await until(lambda: target.status_of(A)() == "downloading")
    assert target.storage.staging[A] == {}
    assert target.task(A).data_node == target.me.id


async def test_source_outside_cluster_is_abandoned_at_once(site: FakeSite, peers: FakePeerClient) -> None:
    leader, target, source = await site.up("abc")
    async with working(source):
        await begun(site, source)
    peers.unreachable.add(source.api_address)
    async with working(target):
        await site.commit(hand(A, target))
        await until(lambda: A in target.worker.progress())
        assert target.status_of(A)() == "queued"
        assert await leader.replica.propose([Unregister(source.me.id)]) == [None]
        await until(lambda: target.status_of(A)() == "downloading")
    assert target.storage.staging[A] == {}


async def test_task_survives_lost_source(
    site: FakeSite, peers: FakePeerClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(handoff, "STALL_TIMEOUT_S", 0.1)
    source, target, _ = await site.up("abc")
    async with half_way(site, peers, source, target, monkeypatch):
        await until(lambda: target.status_of(A)() == "downloading")
        assert target.storage.staging[A] == {}


async def test_transfer_continues_when_source_returns(
    site: FakeSite, peers: FakePeerClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    source, target, _ = await site.up("abc")
    async with half_way(site, peers, source, target, monkeypatch):
        shown = target.worker.progress()[A]
        assert (shown.attempt, shown.total, shown.active) == (2, 200, True), (
            "the size of the whole file, not of its part"
        )
        assert 0 < shown.completed < 100
        assert shown.speed > 0
        peers.unreachable.clear()
        await until(lambda: target.status_of(A)() == "downloading")
    assert target.storage.staging[A]["f"] == b"0123456789" * 10
    assert len(peers.blocks) == len(set(peers.blocks)), "nothing came twice"


async def test_damaged_blocks_are_requested_again(site: FakeSite, peers: FakePeerClient) -> None:
    source, target, _ = await site.up("abc")
    bad = 2

    def damage(data: bytes) -> bytes:
        nonlocal bad
        bad -= 1
        return data[::-1] if bad >= 0 else data

    peers.damage = damage
    async with working(source, target):
        await begun(site, source)
        await site.commit(hand(A, target))
        await until(lambda: target.status_of(A)() == "downloading")
    assert bad < 0
    assert target.storage.staging[A]["f"] == b"12345"


async def test_ended_attempt_stops_transfer(
    site: FakeSite, peers: FakePeerClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    source, target, third = await site.up("abc")
    async with half_way(site, peers, source, target, monkeypatch), working(third):
        await site.commit(hand(A, third, 3))
        await until(lambda: A not in target.storage.staging and A not in target.worker.progress())
        peers.unreachable.clear()
        await until(lambda: target.status_of(A)() == "downloading")
    assert target.task(A).node == third.me.id
    assert third.storage.staging[A]["f"] == b"0123456789" * 10
    assert target.downloader.added == []


async def test_canceled_task_leaves_no_files(
    site: FakeSite, peers: FakePeerClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    source, target, _ = await site.up("abc")
    async with half_way(site, peers, source, target, monkeypatch):
        await site.commit(Cancel(A))
        await until(lambda: not target.storage.staging and not source.storage.staging)
        await until(lambda: target.worker.progress() == {})


async def test_new_attempt_without_data_starts_over(
    site: FakeSite, peers: FakePeerClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    source, target, _ = await site.up("abc")
    async with half_way(site, peers, source, target, monkeypatch):
        await site.commit(Release(A, 2, "lost"), Assign(A, 3, target.me.id, ""))
        await until(lambda: target.status_of(A)() == "downloading")
        assert target.storage.staging[A] == {}
        assert target.task(A).attempt == 3


async def test_restarted_worker_restarts_transfer(
    site: FakeSite, peers: FakePeerClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    source, target, _ = await site.up("abc")
    async with half_way(site, peers, source, target, monkeypatch):
        pass
    peers.unreachable.clear()
    target.renewed_worker()
    async with working(source, target):
        await until(lambda: target.status_of(A)() == "downloading")
    assert target.storage.staging[A]["f"] == b"0123456789" * 10


async def test_disk_error_abandons_transfer(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(MemoryIncoming, "write", AsyncMock(side_effect=Unavailable("The disk is full.")))
    source, target, _ = await site.up("abc")
    async with working(source, target):
        await begun(site, source)
        await site.commit(hand(A, target))
        await until(lambda: target.status_of(A)() == "downloading")
    assert target.storage.staging[A] == {}


async def test_transfer_ends_after_partial_is_deleted(site: FakeSite, peers: FakePeerClient) -> None:
    source, target, _ = await site.up("abc")
    open_folder, tried = target.storage.open, 0

    async def counted(task_id: str, *, discard_existing: bool, dir: str = "") -> Path:
        nonlocal tried
        tried += discard_existing
        return await open_folder(task_id, discard_existing=discard_existing, dir=dir)

    target.storage.open = counted
    async with working(source, target):
        await begun(site, source)
        target.storage.refusal = "The disk is full."
        await site.commit(hand(A, target))
        await until(lambda: tried >= 3)
        assert not target.worker.progress()[A].completed
        assert target.task(A).data_node == source.me.id
        target.storage.refusal = ""
        await until(lambda: target.status_of(A)() == "downloading")


async def test_slow_network_does_not_abandon_transfer(
    site: FakeSite, peers: FakePeerClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(handoff, "STALL_TIMEOUT_S", 1.0)
    monkeypatch.setattr(transfer, "PIECE_BYTES", 10)
    source, target, _ = await site.up("abc")
    read, one = peers.read_data, asyncio.Lock()

    async def slow(member: Member, ref: FilesRef, number: int, offset: int, length: int) -> bytes:
        async with one:
            await asyncio.sleep(0.06)  # longer than the timeout in total
        return await read(member, ref, number, offset, length)

    peers.read_data = slow
    async with working(source, target):
        await begun(site, source, data=b"0123456789" * 20)
        await site.commit(hand(A, target))
        await until(lambda: target.status_of(A)() == "downloading")
    assert target.storage.staging[A]["f"] == b"0123456789" * 20


async def test_two_transfers_run_and_others_wait(
    site: FakeSite, peers: FakePeerClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(transfer, "SLOW_S", 60)
    source, target, _ = await site.up("abc")
    read, reading, go = peers.read_data, set[str](), asyncio.Event()

    async def held(member: Member, ref: FilesRef, number: int, offset: int, length: int) -> bytes:
        reading.add(ref.task_id)
        await go.wait()
        return await read(member, ref, number, offset, length)

    peers.read_data = held
    await site.commit(SetNodeLimits(source.me.id, NodeLimits(slots=3)))
    async with working(source, target):
        for task_id in (A, B, C):
            await begun(site, source, task_id, bytes(BLOCK_BYTES + 1))
        await site.commit(*(hand(task_id, target) for task_id in (A, B, C)))
        await until(lambda: sum(bool(one.total) for one in target.worker.progress().values()) == 3 and len(reading) > 1)
        await turns()
        assert len(reading) == MAX_TRANSFERS
        go.set()
        await until(lambda: all(target.task(t).data_node == target.me.id for t in (A, B, C)))
    assert reading == {A, B, C}


@pytest.mark.parametrize("is_lost", [False, True])
async def test_slow_listing_is_awaited_until_the_source_is_lost(site: FakeSite, is_lost: bool) -> None:
    _, target, source = await site.up("abc")
    describe, asked, listed = source.storage.partial_source, asyncio.Event(), asyncio.Event()

    async def describe_slowly(task_id: str) -> MemorySource | None:
        asked.set()
        await listed.wait()
        return await describe(task_id)

    source.storage.partial_source = describe_slowly
    async with working(source, target):
        await begun(site, source)
        await site.commit(hand(A, target))
        await asked.wait()
        if is_lost:
            await site.commit(Unregister(source.me.id))
        else:
            listed.set()
        await until(lambda: target.status_of(A)() == "downloading")
    assert target.storage.staging[A].get("f") == (None if is_lost else b"12345")


async def test_target_that_cannot_reach_the_server_reports_its_own_error(site: FakeSite) -> None:
    source, target = await site.up("ab")
    target.origin_probe.all_away = True
    await site.commit(Submit(A, SPEC), Assign(A, 1, source.me.id, ""), Start(A, 1))
    await site.commit(Fail(A, 1, FailureKind.UNREACHABLE, NO_CONNECTION, "No route to host", 0.0))
    site.clock.advance(60)
    async with working(target):
        await site.commit(Assign(A, 2, target.me.id, "", transfer=True))
        await until(lambda: len(target.task(A).failures) == 2)
    assert target.task(A).failures[-1].message == "Connection refused"
