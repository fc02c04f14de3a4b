"""The web app's store: how events of a node change the state, and which tasks it follows."""

import asyncio
from collections.abc import AsyncIterator, Iterable
from datetime import timedelta
from typing import Any, Self

import msgspec
import pytest
from aiohttp import web

from ariacluster.client.events import Disconnected
from ariacluster.protocol import events, routes
from ariacluster.protocol.cluster_resources import HistoryEntry, NamedId
from ariacluster.protocol.requests import TaskCreate
from ariacluster.protocol.task_resources import TaskResource
from ariacluster_node.api.server.client_limits import MAX_CONCURRENT_BATCHES
from ariacluster_ui import visitor_limits
from ariacluster_ui.store import MAX_STREAM_DELAY_S, LatestTasks, Store
from tests.support.fakes.site import FakeSite
from tests.support.resources import node, running, task
from tests.support.servers.serving import served
from tests.support.waiting import until

NOW = 1_000_000.0


class SilentStream:
    """An event stream without events. `watched` has the requests of the store."""

    def __init__(self) -> None:
        self.watched: list[list[str]] = []

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None: ...

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> events.Frame | Disconnected:
        await asyncio.Event().wait()
        raise StopAsyncIteration

    async def watch(self, ids: Iterable[str], *, top: int | None = None) -> None:
        self.watched.append(list(ids))


class Clock:
    now = NOW

    def __call__(self) -> float:
        return self.now


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
async def stream() -> SilentStream:
    return SilentStream()


@pytest.fixture
async def store(clock: Clock, stream: SilentStream) -> AsyncIterator[Store]:
    store = Store("http://node", open_stream=lambda _: stream, clock=clock)
    running = asyncio.create_task(store.run())
    await asyncio.sleep(0)
    yield store
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)


def all_nodes(*nodes: Any) -> events.Nodes:
    return events.Nodes(nodes=[msgspec.to_builtins(one) for one in nodes], whole=True)


async def summary(**changes: Any) -> events.Summary:
    [only] = await FakeSite().up("a")
    return events.Summary(status=msgspec.structs.replace(only.cluster_status.status(), **changes))


def tasks_event(*tasks: TaskResource) -> events.Tasks:
    return events.Tasks(tasks=[msgspec.to_builtins(one) for one in tasks])


class TestStore:
    async def test_partial_event_updates_nodes(self, store: Store) -> None:
        await store.handle(all_nodes(node("a"), node("b")))
        await store.handle(events.Nodes(nodes=[{"id": "id-a", "download_speed": 7}], gone=["id-b"]))
        assert store.nodes["id-a"].download_speed == 7
        assert store.nodes["id-a"].name == "a"
        assert list(store.nodes) == ["id-a"]

    async def test_whole_event_replaces_nodes(self, store: Store) -> None:
        await store.handle(all_nodes(node("a")))
        await store.handle(all_nodes(node("b")))
        assert list(store.nodes) == ["id-b"]

    async def test_nodes_keep_their_colors(self, store: Store) -> None:
        await store.handle(all_nodes(node("b"), node("c")))
        await store.handle(events.Nodes(nodes=[msgspec.to_builtins(node("a"))], gone=["id-b"]))
        assert store.colors == {"id-b": 0, "id-c": 1, "id-a": 2}

    async def test_lost_connection_is_reported_with_the_age_of_the_data(self, store: Store, clock: Clock) -> None:
        assert not store.connected
        await store.handle(all_nodes(node("a")))
        await store.handle(Disconnected("the connection was refused"))
        clock.now += 12
        assert not store.connected
        assert store.error == "the connection was refused"
        assert store.age == 12
        await store.handle(await summary())
        assert store.connected and store.age is None

    async def test_tasks_of_all_tabs_are_watched(self, store: Store, stream: SilentStream) -> None:
        await store.watch("tab 1", ["b", "a"])
        await store.watch("tab 2", ["a"])
        await store.watch("tab 1", [])
        assert stream.watched == [["a", "b"], ["a"]]

    async def test_partial_event_updates_a_watched_task(self, store: Store) -> None:
        one = task(1, **running(10, 100))
        await store.watch("tab", [one.id])
        await store.handle(tasks_event(one))
        await store.handle(events.Tasks(tasks=[{"id": one.id, "completed_bytes": 60}]))
        assert store.tasks[one.id].completed_bytes == 60
        await store.watch("tab", [])
        assert store.tasks == {}

    @pytest.mark.parametrize("returns", [False, True])
    async def test_late_change_for_a_closed_page_does_not_drop_the_frame(self, store: Store, returns: bool) -> None:
        left, shown = task(1), task(2)
        await store.watch("tab", [left.id, shown.id])
        await store.handle(tasks_event(left, shown))
        await store.watch("tab", [shown.id])
        if returns:
            await store.watch("other tab", [left.id])
        await store.handle(events.Tasks(tasks=[{"id": one.id, "status": "completed"} for one in (left, shown)]))
        assert {one.id: one.status for one in store.tasks.values()} == {shown.id: "completed"}

    async def test_removed_task_is_forgotten(self, store: Store) -> None:
        one = task(1)
        await store.watch("tab", [one.id])
        await store.handle(tasks_event(one))
        await store.handle(events.Tasks(tasks=[], gone=[one.id]))
        assert store.tasks == {}


@pytest.mark.parametrize("steps", range(6))
async def test_cancellation_is_not_lost_while_the_history_is_read(
    store: Store, monkeypatch: pytest.MonkeyPatch, steps: int
) -> None:
    """Cancel after each step of the event loop that the response can take."""
    requested, respond = asyncio.Event(), asyncio.Event()

    async def history(**_: Any) -> list[HistoryEntry]:
        requested.set()
        await respond.wait()
        return []

    monkeypatch.setattr(type(store.client), "history", staticmethod(history))
    hello = events.Hello(node=NamedId("a", "a"), version="0", seq=0, resumed=False)
    handling = asyncio.create_task(store.handle(hello))
    await requested.wait()
    respond.set()
    for _ in range(steps):
        await asyncio.sleep(0)
    if handling.cancel():
        with pytest.raises(asyncio.CancelledError):
            await handling


class TestLatestTasks:
    async def test_response_is_shown_until_events_are_as_new(self, store: Store, clock: Clock) -> None:
        before = task(1, status="downloading")
        after = msgspec.structs.replace(before, status="paused", updated_at=before.updated_at + timedelta(seconds=1))
        latest = LatestTasks(store, clock=clock)
        await store.watch("tab", [before.id])
        await store.handle(tasks_event(before))
        latest.replace([after])
        assert latest.current() == {before.id: after}
        newer = msgspec.structs.replace(after, status="pending", updated_at=after.updated_at + timedelta(seconds=1))
        await store.handle(tasks_event(newer))
        assert latest.current() == {before.id: newer}

    async def test_events_update_the_progress(self, store: Store, clock: Clock) -> None:
        before = task(1, completed_bytes=1)
        latest = LatestTasks(store, clock=clock)
        latest.replace([before])
        await store.watch("tab", [before.id])
        await store.handle(tasks_event(msgspec.structs.replace(before, completed_bytes=2)))
        assert latest.current()[before.id].completed_bytes == 2

    async def test_events_of_a_node_with_a_slow_clock_are_shown_after_a_delay(self, store: Store, clock: Clock) -> None:
        before = task(1, status="downloading")
        after = msgspec.structs.replace(before, status="paused", updated_at=before.updated_at - timedelta(seconds=60))
        latest = LatestTasks(store, clock=clock)
        latest.replace([before])
        await store.watch("tab", [before.id])
        await store.handle(tasks_event(after))
        clock.now += MAX_STREAM_DELAY_S + 0.1
        assert latest.current() == {before.id: after}


@pytest.mark.parametrize(("first", "second"), [("10.0.0.1", "10.0.0.2"), ("fd00::1", "fd00::2")])
async def test_batches_of_one_visitor_leave_a_slot_for_others(first: str, second: str) -> None:
    arrived: list[str] = []
    finish = asyncio.Event()

    async def handle(request: web.Request) -> web.Response:
        arrived.append((await request.json())["text"])
        await finish.wait()
        return web.json_response({"accepted": 0, "refused": 0, "results": []})

    app = web.Application()
    app.router.add_post(routes.TASKS_IMPORT, handle)
    async with served(app) as runner:
        client = Store(f"http://127.0.0.1:{runner.addresses[0][1]}").client

        async def submit(visitor: str) -> None:
            visitor_limits.visitor.set(visitor)
            await client.submit_list(visitor, TaskCreate())

        requests = asyncio.gather(*map(submit, [first] * 20 + [second]))
        await until(lambda: second in arrived, "the other visitor's list has arrived")
        greedy = arrived.count(first)
        finish.set()
        await requests
    assert greedy < MAX_CONCURRENT_BATCHES
