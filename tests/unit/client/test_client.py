"""`NodeClient`: typed resources, errors by their code, and retries."""

import asyncio
import contextlib
import socket
import time
from datetime import timedelta

import msgspec
import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer, TestServer

from ariacluster.client import transport
from ariacluster.client.client import NodeClient
from ariacluster.client.transport import NotReached
from ariacluster.domain.errors import (
    AriaClusterError,
    Conflict,
    InvalidInput,
    InvalidTransition,
    NoLeader,
    TaskNotFound,
    UnknownOutcome,
    by_code,
)
from ariacluster.domain.settings import Strategy
from ariacluster.protocol.groups import SyncRequest
from ariacluster.protocol.requests import NodePatch, SettingsPatch, TaskCreate
from ariacluster_node.state.commands import Cancel
from tests.support.fakes.served_site import ServedApi, ServedSite

URL = "http://origin.example/a.bin"
SHORT = 0.6
"""A short timeout, for tests that wait for it to expire."""


async def test_client_returns_typed_resources(site: ServedSite, client: NodeClient) -> None:
    made = await client.submit(TaskCreate(url=URL, out="b.bin", tags={"disk": "big"}))
    assert (made.name, made.tags, made.status) == ("b.bin", {"disk": "big"}, "pending")
    assert await client.task(made.id[:8]) == made
    assert (await client.status()).total_tasks == 1
    assert [node.name for node in await client.nodes()] == ["alpha"]
    assert (await client.node("alpha")).role == "leader"
    assert (await client.run_action(made.id, "pause")).status == "paused"
    assert (await client.run_action(made.id, "resume")).status == "pending"
    assert (await client.run_action(made.id, "cancel")).status == "canceled"
    assert (await client.run_action(made.id, "retry")).status == "pending"
    assert "b.bin" in await client.remove(made.id)
    assert site.tasks() == []
    beta = await site.add("beta")
    with pytest.raises(Conflict):
        await client.remove_node("beta")
    async with site.changing_voters():
        assert "beta" in await client.remove_node(beta.me.id, force=True)


async def test_client_sends_parameters_in_the_body(site: ServedSite, api: ServedApi, client: NodeClient) -> None:
    await site.add("beta")
    made = await client.submit(TaskCreate(url=URL))
    assert (await client.move(made.id, "beta")).node_name == "beta"
    mirrors = ["http://b/1", "http://c/1"]
    assert (await client.relink(made.id, mirrors, headers=["Accept: a/b"])).urls == mirrors
    assert (await client.relink(made.id, ["http://b/2"])).urls == ["http://b/2"]
    assert site.leader().task(made.id).spec.headers == ("Accept: a/b",)
    drained = await client.drain("alpha", finish_within=90)
    assert (drained.status, drained.drain_until) == ("draining", made.created_at + timedelta(seconds=90))
    assert (await client.undrain("alpha")).status == "online"
    await client.set_limits("alpha", NodePatch(slots=7, download_limit=9000))
    limited = await client.set_limits("alpha", NodePatch(slots=None, upload_limit=5000))
    assert (limited.total_slots, limited.download_limit, limited.upload_limit) == (2, 9000, 5000)
    before = await client.update_settings(SettingsPatch(slots=3))
    changed = await client.update_settings(SettingsPatch(strategy="random"))
    assert await client.settings() == changed == msgspec.structs.replace(before, strategy=Strategy.RANDOM)
    assert not any("?" in request for request in api.requests)


async def test_idempotent_request_is_repeated(site: ServedSite, api: ServedApi, client: NodeClient) -> None:
    await site.add("beta")
    await client.status()
    api.faults = [None]
    assert (await client.drain("alpha")).status == "draining"
    made = await client.submit(TaskCreate(url=URL))
    api.faults = [None]
    with pytest.raises(NotReached):
        await client.move(made.id, "beta")


async def test_problem_becomes_the_error_with_its_code(client: NodeClient) -> None:
    with pytest.raises(InvalidInput) as caught:
        await client.submit(TaskCreate(url="gopher://x"))
    assert caught.value.field == "url"
    with pytest.raises(TaskNotFound):
        await client.task("feed")
    made = await client.submit(TaskCreate(url=URL))
    with pytest.raises(InvalidTransition):
        await client.run_action(made.id, "resume")


async def test_unknown_problem_code_is_still_an_error(api: ServedApi, client: NodeClient) -> None:
    class Later(AriaClusterError):
        code, status = "a_later_invention", 418

    api.faults = [Later("Something new.")]
    error = await _refused(client)
    assert error.detail == "Something new."


async def test_lost_response_of_a_submit_adds_one_task(site: ServedSite, api: ServedApi, client: NodeClient) -> None:
    await client.status()
    api.faults = [None, UnknownOutcome("No answer in time."), NoLeader("An election is going on.")]
    await client.submit(TaskCreate(url=URL, force=True))
    assert len(site.tasks()) == 1
    await client.submit(TaskCreate(url=URL, force=True))
    assert len(site.tasks()) == 2


async def test_last_error_is_raised_instead_of_a_timeout(api: ServedApi) -> None:
    api.faults = [NoLeader("An election is going on."), 1.0]
    async with NodeClient(api.url, deadline=0.4) as client:
        with pytest.raises(NoLeader):
            await client.nodes()


async def test_request_waits_for_an_election(api: ServedApi, client: NodeClient) -> None:
    made = await client.submit(TaskCreate(url=URL))
    api.faults = [NoLeader("An election is going on.")] * 3
    assert (await client.run_action(made.id, "cancel")).status == "canceled"


async def test_no_leader_is_reported_at_the_deadline(api: ServedApi) -> None:
    api.faults = [NoLeader("An election is going on.")] * 1000
    async with NodeClient(api.url, deadline=SHORT) as client:
        began = time.monotonic()
        with pytest.raises(NoLeader):
            await client.submit(TaskCreate(url=URL))
    assert time.monotonic() - began < SHORT + 2
    assert len(api.requests) > 2


async def test_unsafe_request_is_not_repeated(api: ServedApi, client: NodeClient) -> None:
    made = await client.submit(TaskCreate(url=URL))
    api.faults = [None]
    wanted = len(api.requests)
    with pytest.raises(NotReached):
        await client.run_action(made.id, "pause")
    assert len(api.requests) == wanted + 1


async def test_request_waits_for_a_node_that_answered_before(api: ServedApi, client: NodeClient) -> None:
    await client.status()
    await api.stop()
    again = asyncio.create_task(client.status())
    await asyncio.sleep(0)
    await api.start()
    assert (await again).version == "0.1.0"


async def test_refused_connection_says_what_to_do() -> None:
    async with NodeClient("http://127.0.0.1:1") as client:
        began = time.monotonic()
        with pytest.raises(NotReached) as caught:
            await client.status()
    assert time.monotonic() - began < 5
    for words in ("http://127.0.0.1:1", "refused", "ariacluster up", "--url"):
        assert words in caught.value.detail
    assert by_code("not_reached") is NotReached


async def test_host_that_drops_packets_is_tried_once() -> None:
    with contextlib.ExitStack() as sockets:
        full = sockets.enter_context(socket.create_server(("127.0.0.1", 0), backlog=0))
        for _ in range(3):  # Linux drops further SYNs once the backlog is full
            waiting = sockets.enter_context(socket.socket())
            waiting.setblocking(False)
            waiting.connect_ex(full.getsockname())
        url = f"http://127.0.0.1:{full.getsockname()[1]}"
        async with NodeClient(url, deadline=60, connect_timeout=0.3) as client:
            began = time.monotonic()
            with pytest.raises(NotReached, match=r"timed out.*ariacluster up"):
                await client.status()
            assert time.monotonic() - began < 30


async def test_unknown_host_name_is_not_reached() -> None:
    async with NodeClient("http://no-such-host.invalid:8000", deadline=SHORT) as client:
        with pytest.raises(NotReached, match=r"no-such-host\.invalid"):
            await client.status()


async def test_listing_gives_up_on_a_stopped_node_at_the_deadline(api: ServedApi, client: NodeClient) -> None:
    await client.status()
    await api.stop()
    client.deadline = SHORT
    with pytest.raises(NotReached):
        await client.sync_group("photos", SyncRequest())


async def test_silent_node_fails_at_the_deadline() -> None:
    async def hold(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            await reader.read()  # A server that closes waits for its connections.
        finally:
            writer.close()

    server = await asyncio.start_server(hold, "127.0.0.1", 0)
    async with server, NodeClient(f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}", deadline=SHORT) as client:
        began = time.monotonic()
        with pytest.raises(NotReached, match="timed out"):
            await client.status()
        assert time.monotonic() - began < SHORT + 2


@pytest.mark.parametrize("page", [b"<html>hello</html>", b"[]", b"", b'{"node": 5}', b'"\xff"'])
async def test_other_server_is_not_taken_for_a_node(api: ServedApi, page: bytes) -> None:
    api.faults = [page]
    async with NodeClient(api.url) as client:
        with pytest.raises(NotReached, match="not an Aria Cluster node"):
            await client.status()


async def test_redirect_is_not_followed(api: ServedApi, client: NodeClient) -> None:
    api.faults = ["/status"]
    with pytest.raises(NotReached, match="not an Aria Cluster node"):
        await client.status()
    assert len(api.requests) == 1


async def test_each_task_requests_all_pages(site: ServedSite, api: ServedApi, client: NodeClient) -> None:
    ids = await site.put(*["pending"] * 2401)
    await site.commit(*map(Cancel, ids[::2]))
    assert [task.id async for task in client.each_task(states=["canceled"])] == ids[::2]
    assert len(api.requests) == 2
    first = await client.page(limit=7)
    assert (len(first.tasks), first.total) == (7, 2401)
    assert first.next_page is not None
    second = await client.page(next_page=first.next_page)
    assert second.tasks[0].id == ids[7]


async def test_tasks_by_id_splits_long_lists(site: ServedSite, api: ServedApi, client: NodeClient) -> None:
    ids = await site.put(*["pending"] * 250)
    assert list(await client.tasks_by_id([*ids, "0" * 16])) == ids
    assert len(api.requests) == 3


@pytest.mark.parametrize("ref", ["../status", "a/b", "a?b#c", "%2e%2e", "ä\x00"])
async def test_reference_cannot_change_the_path(api: ServedApi, client: NodeClient, ref: str) -> None:
    with pytest.raises(TaskNotFound):
        await client.task(ref)
    assert api.requests[0].startswith("GET /tasks/")


@pytest.mark.parametrize("ref", ["", ".", ".."])
async def test_empty_reference_is_rejected_without_a_request(api: ServedApi, client: NodeClient, ref: str) -> None:
    with pytest.raises(InvalidInput):
        await client.remove(ref)
    assert api.requests == []


async def _refused(client: NodeClient) -> AriaClusterError:
    with pytest.raises(AriaClusterError) as caught:
        await client.status()
    return caught.value


async def test_response_above_the_limit_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer):
            await reader.readuntil(b"\r\n\r\n")
            writer.write(b"HTTP/1.1 200 OK\r\n\r\n" + bytes(2_000))

    monkeypatch.setattr(transport, "MAX_RESPONSE_BYTES", 1_000)
    async with await asyncio.start_server(respond, "127.0.0.1") as server:
        with pytest.raises(NotReached):
            async with transport.Transport(f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}", 10) as sender:
                await sender.call("GET", "/")


async def test_action_outlasts_the_deadline_while_the_node_answers() -> None:
    checks = asyncio.Semaphore(0)

    async def respond(request: web.Request) -> web.Response:
        if request.method == "GET":
            checks.release()
        else:
            for _ in range(3):  # two take as long as the deadline
                await checks.acquire()
        return web.json_response({"message": "removed"})

    app = web.Application()
    app.router.add_route("*", "/{path:.*}", respond)
    async with TestServer(app) as server, NodeClient(str(server.make_url("")), deadline=2 * SHORT) as client:
        assert await client.remove("abcd") == "removed"


@pytest.mark.parametrize("method", ["POST", "PUT", "DELETE"])
async def test_request_whose_connection_breaks_is_sent_only_once(method: str) -> None:
    heads = []

    async def hang_up(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer):
            heads.append(await reader.readuntil(b"\r\n\r\n"))

    async with await asyncio.start_server(hang_up, "127.0.0.1") as server:
        url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"
        async with transport.Transport(url, 10) as sender:
            with pytest.raises(NotReached):
                await sender.call(method, "/", idempotent=False)
    assert len(heads) == 1


async def test_requests_share_no_cookies_and_a_token_replaces_the_login_in_the_url() -> None:
    seen = []

    async def respond(request: web.BaseRequest) -> web.Response:
        seen.append((request.raw_path, request.headers.get("Authorization"), request.headers.get("Cookie")))
        return web.Response(headers={"Set-Cookie": "a=b", "Link": f'</base/tasks?q={"a%2B" * 3_000}>; rel="next"'})

    async with RawTestServer(respond) as server:
        url = f"http://ada:%E2%82%AC@localhost:{server.port}/base"
        async with transport.Transport(url, 10) as sender:
            assert sender.next_page(await sender.call("GET", "/a%2Fb")) == f"/tasks?q={'a%2B' * 3_000}"
            sender.token = "secret"
            await sender.call("GET", "/")
    assert seen == [("/base/a%2Fb", "Basic YWRhOuKCrA==", None), ("/base/", "Bearer secret", None)]
