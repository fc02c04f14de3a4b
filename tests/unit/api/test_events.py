"""`GET /events` on fakes, over WebSocket and server-sent events."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any
from unittest.mock import AsyncMock

import aiohttp
import pytest
from aiohttp import web

from ariacluster_node.events import subscriptions
from ariacluster_node.peers.status_report import Progress, StatusReport
from ariacluster_node.state.commands import Assign, Pause, Remove, Start, Submit
from ariacluster_node.system.lifecycle import background_tasks
from tests.support.fakes.site import ROOM, SPEC, FakeSite, SiteNode
from tests.support.joining import member_named
from tests.support.servers import serving
from tests.support.waiting import guard, until

A, B, C = "a" * 16, "b" * 16, "c" * 16


class Events:
    """One node's events on a loopback port."""

    def __init__(self, session: aiohttp.ClientSession, url: str, runner: web.AppRunner) -> None:
        self.session = session
        self.url = url
        self.runner = runner

    @asynccontextmanager
    async def socket(self, query: str = "") -> AsyncIterator[Ear]:
        async with self.session.ws_connect(f"{self.url}?{query}") as socket:
            yield Ear(socket)

    @asynccontextmanager
    async def sse(self, query: str = "", **headers: str) -> AsyncIterator[aiohttp.StreamReader]:
        async with self.session.get(f"{self.url}?{query}", headers=headers) as response:
            assert response.status == 200
            assert response.content_type == "text/event-stream"
            yield response.content

    async def refused(self, query: str) -> tuple[int, str | None]:
        async with self.session.get(f"{self.url}?{query}") as response:
            return response.status, (await response.json(content_type=None)).get("field")


class Ear:
    def __init__(self, socket: aiohttp.ClientWebSocketResponse) -> None:
        self.socket = socket

    async def next(self, kind: str) -> dict[str, Any]:
        """Return the next frame of that kind, skipping others."""
        async with asyncio.timeout(guard()):
            while True:
                frame = json.loads(await self.socket.receive_str())
                if frame["type"] == kind:
                    return dict(frame)

    async def silent(self, kind: str, marker: Any) -> None:
        """Assert that no frame of that kind arrives before the history entry caused by `marker`."""
        await marker
        async with asyncio.timeout(guard()):
            while (frame := json.loads(await self.socket.receive_str()))["type"] != "history":
                assert frame["type"] != kind


async def event(content: aiohttp.StreamReader) -> dict[str, str]:
    """Return the fields of the next server-sent event, skipping comments."""
    fields: dict[str, str] = {}
    async with asyncio.timeout(guard()):
        while True:
            line = (await content.readline()).decode()
            assert line, "the stream has ended"
            if line == "\n":
                if fields:
                    return fields
            elif not line.startswith(":"):
                name, _, value = line.rstrip("\n").partition(": ")
                fields[name] = value


@asynccontextmanager
async def served(node: SiteNode) -> AsyncIterator[Events]:
    async with (
        serving.served(node.create_app(), handler_cancellation=True, shutdown_timeout=5.0) as runner,
        aiohttp.ClientSession() as session,
        background_tasks(node.event_hub.run()),
    ):
        yield Events(session, f"http://127.0.0.1:{serving.port_of(runner)}/events", runner)


@pytest.fixture
async def site(monkeypatch: pytest.MonkeyPatch) -> FakeSite:
    monkeypatch.setattr(subscriptions, "PERIOD", 0.02)
    monkeypatch.setattr(subscriptions, "MIN_PAUSE_S", 0.001)
    monkeypatch.setattr(subscriptions, "CATCH_UP_S", 0.05)
    site = await FakeSite.with_nodes("mn")
    site.report_from("m", "n")
    await site.commit(Submit(A, SPEC))
    return site


@pytest.fixture
async def events(site: FakeSite) -> AsyncIterator[Events]:
    async with served(site.nodes["m"]) as events:
        yield events


async def test_stream_starts_with_the_full_state(events: Events) -> None:
    async with events.socket(f"watch={A}") as ear:
        hello = json.loads(await ear.socket.receive_str())
        assert (hello["type"], hello["node"]["name"], hello["resumed"]) == ("hello", "m", False)
        nodes = await ear.next("nodes")
        assert (nodes["whole"], [n["name"] for n in nodes["nodes"]]) == (True, ["m", "n"])
        summary = await ear.next("summary")
        assert (summary["status"]["total_tasks"], summary["top"], summary["stale"]) == (1, [], False)
        [row] = (await ear.next("tasks"))["tasks"]
        assert (row["id"], row["status"], row["url"]) == (A, "pending", SPEC.urls[0])


async def test_later_frames_contain_only_changes(site: FakeSite, events: Events) -> None:
    async with events.socket(f"watch={A}") as ear:
        await ear.next("tasks")
        await site.commit(Pause(A))
        [row] = (await ear.next("tasks"))["tasks"]
        assert row["status"] == "paused"
        assert {"id", "status", "updated_at"} >= row.keys() - {"reason", "reason_code", "reason_values"}
        site.nodes["m"].node_status.update(StatusReport(node="n" * 8, disk_free=ROOM - 5, disk_total=ROOM))
        [change] = (await ear.next("nodes"))["nodes"]
        assert (change["id"], change["disk_free"]) == ("n" * 8, ROOM - 5)
        assert change.keys() <= {"id", "disk_free", "last_seen", "uptime"}
        await ear.silent("nodes", site.commit(Submit(B, SPEC)))


async def test_later_subscriber_also_gets_the_full_state(site: FakeSite, events: Events) -> None:
    async with events.socket(f"watch={A}") as first:
        await first.next("tasks")
        async with events.socket(f"watch={A},{B}") as second:
            assert (await second.next("nodes"))["whole"]
            await second.next("summary")
            known = await second.next("tasks")
            assert ([row["url"] for row in known["tasks"]], known["gone"]) == ([SPEC.urls[0]], [B])
            await site.commit(Submit(B, SPEC))
            [row] = (await second.next("tasks"))["tasks"]
            assert (row["id"], row["url"]) == (B, SPEC.urls[0]), "it came back: all of it"
            await site.commit(Pause(A))
            for ear in (first, second):
                assert (await ear.next("tasks"))["tasks"][0]["status"] == "paused"


async def test_subscription_can_change_at_any_time(site: FakeSite, events: Events) -> None:
    await site.commit(Submit(B, SPEC))
    async with events.socket("topics=tasks,history") as ear:
        await ear.socket.send_str(json.dumps({"watch": [B]}))
        assert [row["id"] for row in (await ear.next("tasks"))["tasks"]] == [B]
        await ear.socket.send_str(json.dumps({"watch": [A]}))
        assert [row["id"] for row in (await ear.next("tasks"))["tasks"]] == [A]
        await ear.silent("tasks", site.commit(Pause(B)))
        await site.commit(Remove(A))
        assert (await ear.next("tasks"))["gone"] == [A]


async def test_progress_and_fastest_tasks_are_sent(site: FakeSite, events: Events) -> None:
    m = "m" * 8
    await site.commit(Submit(B, SPEC))
    for task in (A, B):
        await site.commit(Assign(task, 1, m, ""), Start(task, 1))
    async with events.socket(f"topics=tasks&watch={A}") as rows, events.socket("topics=summary&top=1") as ear:
        await rows.next("tasks")
        progress = {A: Progress(attempt=1, completed=5, total=10, speed=70), B: Progress(attempt=1, speed=90)}
        site.nodes["m"].node_status.update(StatusReport(node=m, tasks=progress))
        [row] = (await rows.next("tasks"))["tasks"]
        assert (row["completed_bytes"], row["progress"], row["download_speed"]) == (5, 50.0, 70)
        while not (top := (await ear.next("summary"))["top"])[0]["download_speed"]:
            pass
        assert [(task["id"], task["download_speed"]) for task in top] == [(B, 90)]
        await ear.socket.send_str(json.dumps({"top": 2}))
        while len(top := (await ear.next("summary"))["top"]) < 2:
            pass
        assert [task["id"] for task in top] == [B, A]


async def test_summary_lists_a_download_that_is_being_verified(site: FakeSite, events: Events) -> None:
    await site.commit(Assign(A, 1, "m" * 8, ""), Start(A, 1))
    progress = Progress(attempt=1, completed=10, total=10, checked=4)
    site.nodes["m"].node_status.update(StatusReport(node="m" * 8, tasks={A: progress}))
    async with events.socket("topics=summary&top=1") as ear:
        [task] = (await ear.next("summary"))["top"]
    assert (task["status"], task["progress"], task["verifying"], task["verified_bytes"]) == (
        "downloading",
        100,
        True,
        4,
    )


async def test_departed_node_is_removed(site: FakeSite, events: Events) -> None:
    async with events.socket("topics=nodes") as ear:
        assert len((await ear.next("nodes"))["nodes"]) == 2
        await site.enroll(member_named("x"))
        known = await ear.next("nodes")
        assert ([n["name"] for n in known["nodes"]], known["whole"]) == (["x"], False)


async def test_history_resumes_by_number_on_another_node(site: FakeSite, events: Events) -> None:
    async with events.sse("topics=history") as content:
        hello = json.loads((await event(content))["data"])
        await site.commit(Pause(A))
        first = await event(content)
        assert (first["event"], json.loads(first["data"])["entry"]["kind"]) == ("history", "task_paused")
        assert int(first["id"]) == json.loads(first["data"])["entry"]["seq"] > hello["seq"]
    await site.commit(Submit(B, SPEC))
    await site.commit(Pause(B))
    async with (
        served(site.nodes["n"]) as other,
        other.sse("topics=history", **{"Last-Event-ID": first["id"]}) as content,
    ):
        assert json.loads((await event(content))["data"])["resumed"]
        kinds = [json.loads((await event(content))["data"])["entry"]["kind"] for _ in range(2)]
        assert kinds == ["task_submitted", "task_paused"]
    async with events.socket("since=99999999") as ear:
        hello = await ear.next("hello")
        assert not hello["resumed"], "it is another cluster's number"


async def test_slow_reader_is_disconnected(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(subscriptions, "MAX_UNREAD_FRAMES", 3)
    hub = site.nodes["m"].event_hub
    async with hub.subscribe(["history"], since=None, watch=[], top=0) as reader:
        for number in range(5):
            await site.commit(Submit(f"{number:016x}", SPEC))
        assert reader.ended
        assert [frame.kind for frame in await reader.next(1)] == ["hello"]
        [bye] = await reader.next(1)
        assert json.loads(bye.json)["code"] == "slow_reader"
        with pytest.raises(EOFError):
            await reader.next(1)


async def test_end_of_stream_is_announced(site: FakeSite) -> None:
    async with served(site.nodes["m"]) as events, events.socket() as ear, events.sse("topics=history") as content:
        await ear.next("summary")
        await event(content)
        async with asyncio.timeout(3):
            stopping = asyncio.create_task(events.runner.cleanup())
            assert (await ear.next("bye"))["code"] == "not_ready"
            assert (await event(content))["event"] == "bye"
            await ear.socket.receive()
            assert ear.socket.close_code == 4000
            await stopping
    assert site.nodes["m"].event_hub.subscribers == 0


async def test_ping_of_lost_client_is_no_error(events: Events, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(web.WebSocketResponse, "pong", AsyncMock(side_effect=ConnectionResetError))
    async with events.socket("topics=history") as ear:
        await ear.socket.ping()
        async for _ in ear.socket:
            pass
        assert ear.socket.close_code == aiohttp.WSCloseCode.OK


async def test_invalid_message_closes_the_socket(events: Events) -> None:
    for text in ("{", '{"watch": 3}', '{"top": 51}', '{"what": []}', json.dumps({"watch": ["a"] * 1001})):
        async with events.socket("topics=history") as ear:
            await ear.socket.send_str(text)
            assert (await ear.next("bye"))["code"] == "invalid_input"


@pytest.mark.parametrize(
    ("query", "field"),
    [("topics=weather", "topics"), ("top=51", "top"), ("since=x", "since"), ("since=-1", "since"), ("speed=1", "speed"),
     ("watch=" + ",".join(["a"] * 1001), "watch")],
)  # fmt: skip
async def test_invalid_queries_are_refused(events: Events, query: str, field: str) -> None:
    assert await events.refused(query) == (400, field)


async def test_nothing_is_kept_without_subscribers(site: FakeSite, events: Events) -> None:
    hub = site.nodes["m"].event_hub
    async with events.socket(f"watch={A}") as ear:
        await ear.next("tasks")
        assert hub.subscribers == 1
    await until(lambda: hub.subscribers == 0 and not hub._sent_tasks and not hub._nodes)


async def test_unserializable_task_does_not_crash_the_node(
    site: FakeSite, events: Events, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = site.nodes["m"]
    await site.commit(Submit(A, SPEC))
    show = node.task_actions.resources
    broken = asyncio.Event()

    def raising(_: object) -> None:
        broken.set()
        raise RuntimeError("a bug in a view")

    monkeypatch.setattr(node.task_actions, "resources", raising)
    async with events.socket(f"watch={A}") as ear:
        async with asyncio.timeout(guard()):
            await broken.wait()
        monkeypatch.setattr(node.task_actions, "resources", show)
        assert (await ear.next("tasks"))["tasks"][0]["id"] == A


async def test_starting_node_refuses_subscribers_until_it_has_a_history(site: FakeSite) -> None:
    async with served(SiteNode(site, "o")) as events:
        assert await events.refused("since=2") == (503, None)


async def test_node_that_catches_up_repeats_no_event() -> None:
    site = FakeSite()
    ahead, _, behind = await site.up("mno")
    site.consensus.cut(behind.me.id)
    await site.commit(Submit(A, SPEC))
    async with served(behind) as events, events.socket(f"topics=history&since={ahead.services.history.newest}") as ear:
        assert (await ear.next("hello"))["resumed"]
        site.consensus.heal(behind.me.id)
        await site.commit(Submit(B, SPEC))
        assert A not in await ear.socket.receive_str(timeout=guard())
