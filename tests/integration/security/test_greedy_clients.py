"""One greedy client is refused alone, and no request gets a response of any size. Addresses on loopback stand for hosts."""

import asyncio
import base64
import contextlib
import gzip
import io
import json
import struct
from collections.abc import AsyncIterator
from pathlib import Path
from ssl import SSLContext
from typing import Any, NamedTuple

import aiohttp
import psutil
import pytest
import pytest_asyncio
from yarl import URL

from ariacluster.domain.task_spec import MAX_DOCUMENT
from ariacluster.protocol import routes
from tests.integration.downloads.test_files import fetch
from tests.integration.security.test_attacks import MALLORY, admitted
from tests.integration.security.test_odd_input import UPGRADE
from tests.support import locked, nodes
from tests.support.demo import webapp
from tests.support.peer_http import client_context
from tests.support.servers import origin
from tests.support.waiting import guard, until

pytestmark = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="module")]

OTHER = "127.0.0.99"
SIZE = 500_000_000
BUDGET = 16_000_000
JSON = {"Content-Type": "application/json"}
LAST_BYTE = "Range: bytes=-1\r\n"


class Site(NamedTuple):
    """`task`: a download that the `holder` never completes. The web app follows the `other` node."""

    holder: nodes.Node
    other: nodes.Node
    app_port: int
    task: str


class Host(contextlib.ExitStack):
    """A client with its own address. Its connections stay open until the block ends."""

    def __init__(self, address: str) -> None:
        super().__init__()
        self._address = address

    async def send(self, port: int, text: str = "", tls: SSLContext | None = None) -> asyncio.StreamReader:
        reader, writer = await asyncio.open_connection("127.0.0.1", port, local_addr=(self._address, 0), ssl=tls)
        self.callback(lambda: writer.transport.abort() if tls else writer.close())
        writer.write(locked.with_token(port, text.encode()))
        return reader

    async def ask(self, port: int, path: str, headers: str = "", method: str = "GET") -> int:
        """Return the status, or 0 if the connection is closed."""
        with contextlib.suppress(ConnectionError):
            reader = await self.send(port, f"{method} {path} HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n")
            return int((await reader.readline())[9:12] or 0)
        return 0

    async def send_more(self, port: int, head: str, data: bytes) -> asyncio.StreamReader:
        """Send a request and, once it is answered, more data. Some of it may still be in the kernel's buffers afterwards."""
        reader, writer = await asyncio.open_connection("127.0.0.1", port, local_addr=(self._address, 0))
        self.callback(lambda: writer.transport.abort())
        writer.write(locked.with_token(port, head.encode()))
        await reader.readuntil(b"\r\n\r\n")
        with contextlib.suppress(ConnectionError):
            writer.write(data)
            await writer.drain()
        return reader

    async def flood(self, count: int, port: int, path: str, headers: str = "") -> list[int]:
        statuses: list[int] = []
        for _ in range(count // 20):
            statuses += await asyncio.gather(*(self.ask(port, path, headers) for _ in range(20)))
        return statuses


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def site(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Site]:
    work = tmp_path_factory.mktemp("site")
    async with origin.serving() as web, nodes.cluster(work / "nodes", 2) as cluster:
        holder, other = cluster.nodes
        # Without a validator, readers get no request of their own. They wait for the last byte, and so stay connected.
        url = web.url(f"/bytes/{SIZE}/film.mkv", rate=10_000, etag="")
        _, task = await other.post("/tasks", {"url": url, "node": holder.name, "options": {"split": "1"}})

        async def has_started() -> bool:
            return (await fetch(other, f"/tasks/{task['id']}/files/1", "HEAD"))[0] == 200

        async with webapp(work, f"http://{other.address}") as (app, _):
            await until(has_started, "the file can be read")
            yield Site(holder, other, int(app.rpartition(":")[2]), task["id"])


async def check_others_are_served(site: Site) -> None:
    with Host(OTHER) as host:
        for node in (site.holder, site.other):
            assert await host.ask(node.port, "/status") == 200
        assert await host.ask(site.other.port, f"/tasks/{site.task}/files/1", LAST_BYTE) == 206
        assert await host.ask(site.app_port, f"/ui/files/{site.task}/1", LAST_BYTE) == 206
        assert await host.ask(site.app_port, "/") == 200
    assert (await site.other.get("/status"))[0] == 200, "the command line has the same address as the web app"


@pytest.mark.slow
async def test_reader_of_many_files_in_the_web_app_is_refused_alone(site: Site) -> None:
    path = f"/ui/files/{site.task}/1"
    with Host("127.0.0.2") as greedy:
        assert 0 < (await greedy.flood(400, site.app_port, path, LAST_BYTE)).count(206) < 100
        await check_others_are_served(site)

    async def is_served() -> bool:
        with Host("127.0.0.2") as host:
            return await host.ask(site.app_port, path, LAST_BYTE) == 206

    await until(is_served, "closed connections count no longer")


@pytest.mark.slow
async def test_reader_of_many_forwarded_files_is_refused_alone(site: Site) -> None:
    with Host("127.0.0.3") as greedy:
        statuses = await greedy.flood(400, site.other.port, f"/tasks/{site.task}/files/1", LAST_BYTE)
        assert 0 < statuses.count(206) < 200
        await check_others_are_served(site)


async def test_loopback_has_only_its_share_of_the_api(site: Site) -> None:
    with Host("127.0.0.4") as greedy:
        assert 0 < (await greedy.flood(100, site.holder.port, "/events")).count(200) < 100
        statuses = await greedy.flood(400, site.holder.port, f"/tasks/{site.task}/files/1", LAST_BYTE)
        assert 0 < statuses.count(206) < 300
        await check_others_are_served(site)


async def test_silent_connections_do_not_push_out_those_of_others(site: Site) -> None:
    for port in (site.holder.port, site.holder.port + 1, site.app_port):
        with Host(OTHER) as other, Host("127.0.0.5") as greedy:
            started = asyncio.get_running_loop().time()
            waiting, readers = await other.send(port), []
            for _ in range(290):
                with contextlib.suppress(ConnectionError):
                    readers.append(await greedy.send(port))

            def closed(readers: list[asyncio.StreamReader]) -> int:
                return sum(reader.at_eof() or reader.exception() is not None for reader in readers)

            await until(lambda: 290 - len(readers) + closed(readers) > 30, "some are closed")  # noqa: B023
            has_timed_out = asyncio.get_running_loop().time() - started > 3  # the limit of a Raft handshake
            assert has_timed_out or not closed([waiting]), port


async def test_several_hosts_cannot_fill_the_web_app(site: Site) -> None:
    share, total = 200, 800  # more than the port takes
    with contextlib.ExitStack() as stack:
        for number in range(total // share):
            greedy = stack.enter_context(Host(f"127.0.1.{number + 1}"))
            for _ in range(share):
                await greedy.send(site.app_port)
        await check_others_are_served(site)


@pytest.mark.parametrize("kind", ["messages", "requests"])
async def test_sender_of_unfinished_input_is_refused_alone(site: Site, kind: str) -> None:
    if kind == "messages":
        headers = "".join(f"{name}: {value.decode()}\r\n" for name, value in UPGRADE.items())
        head = f"GET /jsonrpc HTTP/1.1\r\nHost: localhost\r\n{headers}\r\n"
        data = b"\x81\xff" + struct.pack(">QI", 15_000_001, 0) + bytes(15_000_000)
    else:
        head = "GET /events HTTP/1.1\r\nHost: localhost\r\n\r\n"
        # These stay within the limits of headers. After some invalid requests, aiohttp would stop reading.
        data = 15 * (b"GET / HTTP/1.1\r\nHost: localhost\r\n" + 60 * (b"X: " + 16_000 * b"a" + b"\r\n") + b"\r\n")
    with Host("127.0.0.10") as greedy:
        readers = [await greedy.send_more(site.holder.port, head, data) for _ in range(10)]
        reads = [asyncio.create_task(reader.read()) for reader in readers]
        closed, _ = await asyncio.wait(reads, timeout=guard(10), return_when=asyncio.FIRST_COMPLETED)
        for read in reads:
            read.cancel()
        await asyncio.gather(*reads, return_exceptions=True)
        assert closed
        await check_others_are_served(site)


async def test_decoded_requests_count_against_the_share(site: Site) -> None:
    # The id comes back. Nobody reads it, so the request stays in progress.
    call = json.dumps({"id": "a" * 8_000_000, "method": "aria2.getVersion", "params": [[]] * 120_000})
    head = f"POST /jsonrpc HTTP/1.1\r\nHost: localhost\r\nContent-Length: {len(call)}\r\n\r\n"
    with Host("127.0.0.13") as greedy:
        lines = [await (await greedy.send(site.holder.port, head + call)).readline() for _ in range(3)]
        assert [int(line[9:12]) for line in lines] == [200, 200, 503]


async def test_many_batches_of_a_client_wait_for_their_turn(site: Site) -> None:
    body = json.dumps({"tasks": [{}] * 3_000})
    head = "POST /tasks/batch HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n"
    head += f"Content-Length: {len(body)}\r\n\r\n"
    process = psutil.Process(site.other.process.pid)
    before = process.memory_info().rss
    with Host("127.0.0.15") as greedy:
        readers = [await greedy.send(site.other.port, head + body) for _ in range(150)]
        assert (await readers[0].readline())[9:12] == b"200"
        assert process.memory_info().rss - before < 100_000_000
        await check_others_are_served(site)


def paused_torrent(name: str, count: int, comment: str = "") -> dict[str, Any]:
    files = "".join(f"d6:lengthi1e4:pathl6:{number:06}ee" for number in range(count))
    info = f"d5:filesl{files}e4:name{len(name)}:{name}12:piece lengthi1048576e6:pieces20:{'a' * 20}e"
    torrent = f"d7:comment{len(comment)}:{comment}4:info{info}e"
    return {"torrent": base64.b64encode(torrent.encode()).decode(), "paused": True}


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["upload", "edit", "files", "xml"])
async def test_client_cannot_take_all_threads(kind: str, tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path, 1) as cluster:
        [node], large = cluster.nodes, paused_torrent("large", 40_000)
        _, task = await node.call("POST", "/tasks", json.dumps(large).encode(), JSON)
        count, line, body = {
            "upload": (35, "POST /tasks", json.dumps(large)),
            "edit": (100, f"PATCH /tasks/{task['id']}", json.dumps({"options": {"select-file": "1"}})),
            "files": (100, f"GET /tasks/{task['id']}/live", ""),
            "xml": (100, "POST /rpc", f"<methodCall>{'<a/>' * 100_000}</methodCall>"),
        }[kind]
        head = f"{line} HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nContent-Length: {len(body)}"
        with Host("127.0.0.17") as greedy:
            readers = [await greedy.send(node.port, f"{head}\r\n\r\n{body}") for _ in range(count)]
            await asyncio.sleep(1)  # until the node has read them
            async with asyncio.timeout(8):
                assert (await node.post("/tasks", paused_torrent("small", 1)))[0] == 201
            assert not any(reader.at_eof() for reader in readers)
        assert await node.stop() == 0


@pytest.mark.slow
async def test_requests_that_wait_for_a_thread_do_not_load_their_torrent(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path, 1) as cluster:
        [node], large = cluster.nodes, paused_torrent("large", 40_000, "a" * 10_000_000)
        _, task = await node.call("POST", "/tasks", json.dumps(large).encode(), JSON)
        process = psutil.Process(node.process.pid)
        before = process.memory_info().rss
        with Host("127.0.0.18") as greedy:
            request = f"GET /tasks/{task['id']}/live HTTP/1.1\r\nHost: localhost\r\n\r\n"
            readers = [await greedy.send(node.port, request) for _ in range(40)]
            for reader in readers[:3]:
                assert (await reader.readline())[9:12] == b"200"
            assert process.memory_info().rss - before < 200_000_000


@pytest.mark.slow
async def test_rpc_lists_all_files_although_it_waits_for_a_thread(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path, 1) as cluster:
        [node] = cluster.nodes
        _, large = await node.call("POST", "/tasks", json.dumps(paused_torrent("large", 40_000)).encode(), JSON)
        _, small = await node.post("/tasks", paused_torrent("small", 2))
        with Host("127.0.0.1") as same_client:
            request = f"GET /tasks/{large['id']}/live HTTP/1.1\r\nHost: localhost\r\n\r\n"
            readers = [await same_client.send(node.port, request) for _ in range(8)]
            await readers[0].readline()
            _, answer = await node.post("/jsonrpc", {"id": 1, "method": "aria2.getFiles", "params": [small["id"]]})
        assert len(answer["result"]) == 2


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "status"), [("torrent", b"201"), ("torrent", b"400"), ("metalink", b"400")])
async def test_compressed_uploads_do_not_pile_up_in_memory(kind: str, status: bytes, tmp_path: Path) -> None:
    filler = " " * 15_000_000
    data = base64.b64decode(paused_torrent("large", 1, filler)["torrent"]) if status == b"201" else filler.encode()
    body = json.dumps({kind: base64.b64encode(gzip.compress(data)).decode(), "paused": True, "force": True})
    head = f"POST /tasks HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nContent-Length: {len(body)}"
    async with nodes.cluster(tmp_path, 1) as cluster:
        [node] = cluster.nodes
        process = psutil.Process(node.process.pid)
        before = process.memory_info().rss
        with Host("127.0.0.19") as greedy:
            for reader in [await greedy.send(node.port, f"{head}\r\n\r\n{body}") for _ in range(30)]:
                assert (await reader.readline())[9:12] == status
                assert process.memory_info().rss - before < 200_000_000


async def test_sender_of_many_documents_is_refused_alone(site: Site) -> None:
    await admitted(site.holder)
    tls = client_context(MALLORY)
    head = f"PUT {routes.PEER_DOCUMENT.format(digest='a' * 64)} HTTP/1.1\r\nHost: localhost\r\n"
    request = f"{head}Content-Length: {MAX_DOCUMENT}\r\n\r\n{'a' * (MAX_DOCUMENT - 1)}"
    with Host("127.0.0.14") as greedy:
        reads = [asyncio.create_task((await greedy.send(site.holder.port, request, tls)).readline()) for _ in range(5)]
        answered, _ = await asyncio.wait(reads, timeout=guard(), return_when=asyncio.FIRST_COMPLETED)
        for read in reads:
            read.cancel()
        await asyncio.gather(*reads, return_exceptions=True)
        assert {read.result()[9:12] for read in answered} == {b"503"}


async def test_handled_input_counts_no_longer(site: Site) -> None:
    call = '{"id": 1, "method": "aria2.getVersion"}' + 10_000_000 * " "
    async with (
        aiohttp.ClientSession(f"http://{site.holder.address}") as session,
        session.ws_connect("/jsonrpc") as socket,
    ):
        for _ in range(8):
            await socket.send_str(call)
            assert "result" in await socket.receive_json()
            async with session.post("/jsonrpc", data=io.BytesIO(call.encode()), headers=JSON) as response:
                assert "result" in await response.json(content_type=None)


@pytest.mark.slow
async def test_visitor_of_many_pages_is_refused_alone(site: Site) -> None:
    async def is_refused() -> bool:
        with Host("127.0.0.6") as greedy:
            statuses = await greedy.flood(40, site.app_port, "/settings")
        assert set(statuses) <= {200, 503}
        return 503 in statuses

    await until(is_refused, "there are too many pages")
    with Host(OTHER) as other:
        assert await other.ask(site.app_port, "/settings") == 200


async def test_uploader_is_refused_alone(site: Site) -> None:
    head = f"Content-Length: {MAX_DOCUMENT}\r\nExpect: 100-continue\r\n"
    with Host("127.0.0.7") as greedy, Host(OTHER) as other:
        assert [await greedy.ask(site.app_port, "/ui/uploads", head, "POST") for _ in range(3)] == [100, 100, 503]
        assert await other.ask(site.app_port, "/ui/uploads", head, "POST") == 100


@pytest.mark.slow
async def test_huge_tasks_are_listed_on_several_pages(site: Site) -> None:
    node, ids = site.other, []
    for part in range(2):
        tasks = [{"url": f"http://192.0.2.1/{part}-{n}/{'a' * 8_000}/f", "paused": True} for n in range(500)]
        _, result = await node.call("POST", "/tasks/batch", json.dumps({"tasks": tasks}).encode(), JSON)
        ids += [item["id"] for item in result["results"]]
    async with aiohttp.ClientSession(f"http://{node.address}") as session:
        for sort in ("created", "-created", "name"):
            seen: list[str] = []
            path: Any = f"/tasks?status=paused&limit=1000&sort={sort}"
            while path:
                async with session.get(path) as response:
                    body = await response.read()
                    path = URL(response.links["next"]["url"]).path_qs if response.links else None
                assert len(body) <= BUDGET
                seen += [task["id"] for task in json.loads(body)]
            assert sorted(seen) == sorted(ids), sort
    with Host("127.0.0.8") as greedy, Host(OTHER) as other:
        statuses = [await greedy.ask(node.port, "/tasks?limit=1000") for _ in range(6)]
        assert statuses[::5] == [200, 503], "responses that it doesn't read count against its share"
        assert await other.ask(node.port, "/tasks?limit=1000") == 200


async def test_huge_tasks_are_watched_in_several_frames(site: Site) -> None:
    tasks = [{"url": f"http://192.0.2.1/watched-{n}/{'a' * 8_000}/f", "paused": True} for n in range(200)]
    _, result = await site.other.call("POST", "/tasks/batch", json.dumps({"tasks": tasks}).encode(), JSON)
    missing = {item["id"] for item in result["results"]}
    async with (
        aiohttp.ClientSession(f"http://{site.other.address}") as session,
        session.ws_connect(f"/events?topics=tasks&watch={','.join(missing)}", max_msg_size=1_000_000) as socket,
    ):
        while missing:
            frame = await socket.receive_json(timeout=guard())
            assert frame["type"] != "bye"
            missing -= {task["id"] for task in frame.get("tasks", ()) if "status" in task}


async def test_errors_do_not_repeat_a_huge_request(site: Site) -> None:
    links = "".join(f"http://192.0.2.1/{number}\n" for number in range(500))
    async with aiohttp.ClientSession(f"http://{site.other.address}") as session:
        for path, body in (
            ("/tasks/import", {"text": links, "defaults": {"options": {"x" * 100_000: "1"}}}),
            ("/tasks", {"x" * 10_000_000: 1}),
        ):
            async with session.post(path, data=io.BytesIO(json.dumps(body).encode()), headers=JSON) as response:
                assert len(await response.read()) <= BUDGET, path
                assert response.status < 500
