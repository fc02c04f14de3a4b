"""Attacks from the LAN and from websites: each is refused, and the node keeps working."""

import asyncio
import contextlib
import gzip
import os
import random
import socket
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import aiohttp
import msgspec
import psutil
import pytest
import pytest_asyncio
from aiohttp import web
from aiohttp.test_utils import TestServer

from ariacluster.domain.errors import NotFound, NotReady
from ariacluster.domain.member import Member
from ariacluster.domain.task_spec import Document, TaskSpec
from ariacluster.protocol import routes
from ariacluster_node.cluster.data_folder import DataFolder
from ariacluster_node.cluster.peer_client import HttpPeerClient
from ariacluster_node.peers.mutual_tls import PeerTls
from ariacluster_node.peers.node_info import JoinRequest, JoinResponse, Membership, NodeInfo
from ariacluster_node.raft.transport import messages
from ariacluster_node.state import log_codec
from ariacluster_node.state.commands import Command, Proposal, Submit
from tests.integration.security.test_raft_hostile import Rogue
from tests.support import nodes, ports
from tests.support.cli import ariacluster
from tests.support.demo import webapp
from tests.support.fakes.site import identity_of
from tests.support.joining import join_request
from tests.support.nodes import Node
from tests.support.peer_http import member_at, peer_client, served, session_as, trusting
from tests.support.servers.origin import serving
from tests.support.waiting import guard, until

pytestmark = pytest.mark.integration

MALLORY = "e" * 16
"""The attacker's node id."""

SLOW = 5_000
TRAVERSALS = [
    "../x",
    "/etc/passwd",
    "a/../../x",
    "..",
    "a\\..\\..\\x",
    "%2e%2e/x",
    "x\0y",
    "~/x",
    "./../x",
    "a//../../b",
    "\n",
]
OPTIONS = {
    "on-download-complete": "/bin/sh", "on-bt-download-complete": "/bin/sh", "dir": "/etc", "out": "../../x", "conf-path": "/x",
    "rpc-listen-all": "true", "rpc-secret": "x", "save-session": "/x", "load-cookies": "/etc/shadow", "save-cookies": "/x",
    "input-file": "/x", "log": "/x", "index-out": "1=../../x", "netrc-path": "/x", "private-key": "/x", "certificate": "/x",
    "stop-with-process": "1", "daemon": "true", "dht-file-path": "/x", "server-stat-of": "/x", "interface": "lo", "hook": "x",
}  # fmt: skip


@pytest_asyncio.fixture
async def node(tmp_path: Path) -> AsyncIterator[Node]:
    async with nodes.cluster(tmp_path, 1) as cluster:
        yield cluster.nodes[0]


async def raw(port: int, data: bytes, *, wait: float = 3.0) -> bytes:
    """Send bytes. Return the response up to the end of the connection or the timeout."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    answer = b""
    try:
        with contextlib.suppress(ConnectionError, TimeoutError):
            writer.write(data)
            await writer.drain()
            async with asyncio.timeout(wait):
                while more := await reader.read(65536):
                    answer += more
    finally:
        writer.close()
    return answer


async def join_request_for(node: Node) -> JoinRequest:
    """Return a valid request of `MALLORY` to this node, with an invitation."""
    mallory = Member(
        id=MALLORY,
        name="mallory",
        address="127.0.0.1",
        port=1,
        raft_address="127.0.0.1:2",
        certificate=identity_of(MALLORY).certificate,
        command_version=99,
    )
    status, invitation = await node.post(routes.CLUSTER_INVITATIONS, Authorization=f"Bearer {node.token}")
    assert status == 200, invitation
    async with peer_client(trusting(MALLORY)) as client:
        certificate = await client.fetch_certificate(node.address)
    return join_request(mallory, certificate, secret=invitation["code"], invited=True, cluster_name=node.cluster)


async def admitted(node: Node) -> Membership:
    """Join the cluster as `MALLORY`. The response contains its key."""
    request = msgspec.to_builtins(await join_request_for(node))
    async with session_as("", node.address) as session, session.post(routes.PEER_JOIN, json=request) as response:
        assert response.status == 200, await response.text()
        return msgspec.json.decode(await response.read(), type=JoinResponse).membership


async def write_to_log(leader: Node, membership: Membership, *commands: Command) -> None:
    """Append commands to the log without validation."""
    rogue = await Rogue.dials(leader.port + 1, membership.fingerprint, identity_of(MALLORY))
    for number, command in enumerate(commands):
        proposal = Proposal(id=f"{random.getrandbits(64):016x}", at=0, node=MALLORY, commands=(command,))
        rogue.send(messages.encode([messages.ForwardProposal(number, b"\0" + log_codec.encode_proposal(proposal))]))
        while not (known := [m for m in await rogue.hears() if isinstance(m, messages.ForwardProposalReply)]):
            continue
        assert known[0].index, f"{command} was not taken: {known[0].error}"
    rogue.ends[1].transport.abort()


async def serves(node: Node) -> None:
    status, known = await node.get("/status")
    assert (status, known["cluster"]["has_quorum"]) == (200, True)


def junk() -> list[bytes]:
    """Return random bytes and malformed requests."""
    jitter = random.Random(6)
    return [
        jitter.randbytes(5_000),
        b"\0" * 5_000,
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03" + jitter.randbytes(500),
        b"GET /" + b"a" * 100_000 + b" HTTP/1.1\r\nHost: n\r\n\r\n",
        b"GET / HTTP/1.1\r\nHost: n\r\n" + b"X: y\r\n" * 50_000 + b"\r\n",
        b"GET / HTTP/1.1\r\nHost: n\r\nX: " + b"y" * 100_000 + b"\r\n\r\n",
        b"POST /tasks HTTP/1.1\r\nHost: n\r\nContent-Length: 5\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
        b"POST /tasks HTTP/1.1\r\nHost: n\r\nContent-Length: 5\r\nContent-Length: 6\r\n\r\nhello",
        b"POST /tasks HTTP/1.1\r\nHost: n\r\nContent-Length: -1\r\n\r\n",
        b"POST /tasks HTTP/1.1\r\nHost: n\r\nTransfer-Encoding: chunked\r\n\r\nffffffffffffffff\r\n",
        b"GET /tasks/\xff\xfe HTTP/1.1\r\nHost: n\r\n\r\n",
        b"GET http://evil.example/tasks HTTP/1.1\r\nHost: evil.example\r\n\r\n",
        b"CONNECT evil.example:80 HTTP/1.1\r\nHost: evil.example\r\n\r\n",
        b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n",
        b"GET /%00 HTTP/1.1\r\nHost: n\r\n\r\n",
        b"GET /tasks?cursor=%ff%fe&q=%00 HTTP/1.1\r\nHost: n\r\n\r\n",
        b"GET /peers/files/..%2f..%2fetc/1 HTTP/1.1\r\nHost: n\r\n\r\n",
    ]


async def test_garbage_is_refused_on_every_port(node: Node) -> None:
    async with asyncio.TaskGroup() as group:
        answers = [group.create_task(raw(node.port, data, wait=2)) for data in junk()]
        peers = [group.create_task(raw(node.port + 1, data, wait=2)) for data in junk()]
    for answer in answers:
        assert b" 500 " not in answer.result() and b" 200 " not in answer.result()[:20], answer.result()[:300]
    for peer in peers:
        assert len(peer.result()) < 200, "a stranger learns almost nothing"
    await serves(node)


async def test_aria2_rpc_needs_loopback_and_its_secret(node: Node) -> None:
    """Its other ports are for BitTorrent."""
    async with node.keep_busy():
        engine = await node.aria2c()
        listening = [c for c in engine.net_connections("tcp") if c.status == psutil.CONN_LISTEN]
        body = b'{"jsonrpc": "2.0", "id": 1, "method": "aria2.getVersion"}'
        head = b"POST /jsonrpc HTTP/1.1\r\nHost: n\r\nContent-Length: %d\r\n\r\n" % len(body)
        local = {c.laddr.port for c in listening if c.laddr.ip in ("127.0.0.1", "::1", "::ffff:127.0.0.1")}
        open_to_all = {c.laddr.port for c in listening} - local  # BitTorrent's
        answers = {port: await raw(port, head + body, wait=4) for port in local | open_to_all}
    assert [port for port in local if b"Unauthorized" in answers[port]], "its RPC is on loopback, and wants its secret"
    assert not [port for port in open_to_all if b"HTTP/" in answers[port]]
    assert not [port for port, answer in answers.items() if b"version" in answer]


async def test_unsafe_paths_options_and_headers_are_refused(node: Node) -> None:
    for path in TRAVERSALS:
        for field in ("dir", "out"):
            status, known = await node.post("/tasks", {"url": "ftp://192.0.2.1/f", field: path, "paused": True})
            if status == 201:  # unusual, but inside the folder
                folder = node.downloads / known["dir"] / (known["out"] or "f")
                assert folder.resolve().is_relative_to(node.downloads.resolve()), (field, path)
            else:
                assert status == 400, (field, path, known)
    for option, value in OPTIONS.items():
        status, known = await node.post(
            "/tasks", {"url": "ftp://192.0.2.1/f", "options": {option: value}, "paused": True}
        )
        assert (status, known["code"]) == (400, "invalid_input"), (option, known)
        status, known = await node.post("/tasks/import", {"text": f"ftp://127.0.0.1:9/g\n  {option}={value}\n"})
        result = known["results"][0] if status == 200 else {}
        is_ignored = option in (*result.get("skipped", ()), "dir", "out")
        assert status == 400 or known["accepted"] == 0 or is_ignored, (option, known)
    for header in ("X: a\r\nY: b", "X: a\nHost: evil", "X\0: a"):
        status, known = await node.post("/tasks", {"url": "ftp://192.0.2.1/f", "headers": [header], "paused": True})
        assert status == 400, (header, known)
    status, known = await node.post("/tasks", {"url": "http://a/\r\nX: y", "paused": True})
    assert (status, known["urls"]) == (201, ["http://a/"]), "text around a link is cut off"
    for url in ("file:///etc/passwd", "-x", "--conf-path=/x", "javascript:alert(1)", "data:,x"):
        status, known = await node.post("/tasks", {"url": url, "paused": True})
        assert status == 400, (url, known)
    for name in ("..%2f..%2fetc", "%2e%2e%2f", "a%00b", "%ff", "*", "'; drop"):
        for path in (f"/tasks/{name}", f"/nodes/{name}"):
            assert (await node.get(path))[0] in (400, 404), path
    await serves(node)


async def test_log_entry_cannot_write_outside_the_download_folder(node: Node, tmp_path: Path) -> None:
    """Any member can write any task to the log, so the assigned node validates it again."""
    owners = tmp_path / "owners"
    owners.mkdir()
    files = [owners / ".bashrc", node.downloads.parent / "notes", node.downloads / ".ariacluster" / "notes"]
    for file in files:
        file.write_text("mine")
    async with serving() as origin:
        url = origin.url("/bytes/1000/f")
        staging = node.downloads / ".ariacluster" / ("0" * 16) / "data"
        specs = {
            "out": TaskSpec(urls=(url,), out=os.path.relpath(files[0], staging)),
            "out, absolute": TaskSpec(urls=(url,), out=str(files[0])),
            "out, to its neighbours": TaskSpec(urls=(url,), out="../../notes"),
            "dir": TaskSpec(urls=(url,), out=".bashrc", dir=os.path.relpath(owners, node.downloads)),
            "dir, absolute": TaskSpec(urls=(url,), out=".bashrc", dir=str(owners)),
            "dir, very deep": TaskSpec(urls=(url,), dir="a/" * 2_000),
            "dir, reserved": TaskSpec(urls=(url,), out="notes", dir=".ariacluster"),
            **{
                f"options.{name}": TaskSpec(
                    urls=(url,), options={name: str(files[0]) if name != "dir" else str(owners)}
                )
                for name in (*OPTIONS, "on-download-start", "allow-overwrite", "gid", "rpc-save-upload-metadata")
            },
            "option with a line break": TaskSpec(urls=(url,), options={"user-agent": "x\r\nCookie: y"}),
            "header with a line break": TaskSpec(urls=(url,), headers=("X: a\r\nHost: evil.example",)),
            "file link": TaskSpec(urls=(f"file://{files[0]}",)),
            "path as a link": TaskSpec(urls=(str(files[0]),)),
            "no link": TaskSpec(urls=("",)),
            "no host": TaskSpec(urls=("http://[::1",)),
            "no links": TaskSpec(urls=()),
            "checksum": TaskSpec(urls=(url,), checksum="sha-256=../x"),
            "document": TaskSpec(
                urls=(url,), document=Document(kind="torrent", digest="../../identity.json", name="x")
            ),
            "kind of document": TaskSpec(urls=(url,), document=Document(kind="../x", digest="a" * 64, name="x")),
        }
        ids = {f"{number:016x}": what for number, what in enumerate(specs, start=1)}  # aria2 takes no GID of 0
        odd = "../../../owners/x"
        submits = [Submit(task_id, specs[what]) for task_id, what in ids.items()]
        good = Submit("f" * 16, TaskSpec(urls=(url,), out="good"))
        await write_to_log(node, await admitted(node), *submits, Submit(odd, TaskSpec(urls=(url,))), good)
        known: dict[str, dict[str, object]] = {}

        async def judged() -> bool:
            status, rows = await node.get("/tasks?limit=1000")
            assert status == 200, rows
            known.update({row["id"]: row for row in rows})
            return len(known) == len(ids) + 2 and all(
                row["status"] in ("completed", "failed") for row in known.values()
            )

        try:
            await until(judged, "every task has ended")
        except TimeoutError:
            left = {ids.get(i, i): (r["status"], r["reason"]) for i, r in known.items() if r["status"] != "failed"}
            raise AssertionError(f"left: {left}") from None
    assert {ids.get(i, i): row["status"] for i, row in known.items() if row["status"] != "failed"} == {
        "f" * 16: "completed"
    }
    assert all(str(row["reason"]).endswith(".") for i, row in known.items() if i != "f" * 16)
    assert [file.read_text() for file in files] == ["mine"] * 3
    assert [path.name for path in owners.iterdir()] == [".bashrc"]
    assert sorted(path.name for path in node.downloads.iterdir()) == [".ariacluster", "good"]
    await serves(node)


@pytest.mark.parametrize("size", [1, 3], ids=["a node with a stored secret", "a cluster of three"])
async def test_false_successor_is_not_followed(size: int, tmp_path: Path) -> None:
    """A real successor proves itself with the certificate of a member of the old cluster."""
    join_requests: list[JoinRequest] = []
    cluster_id = "5" * 16
    async with nodes.cluster(tmp_path, size) as cluster:
        leader = await cluster.leader()
        secret = {"url": "ftp://192.0.2.1/f", "headers": ["Cookie: s3cret"], "paused": True}
        status, task = await leader.post("/tasks", secret)
        assert status == 201, task
        before = (await leader.get("/status"))[1]["cluster"]["id"]
        strangers_port = ports.free_ports(2)
        outsider = NodeInfo(
            node_id=MALLORY,
            node_name="mallory",
            cluster_name=leader.cluster,
            cluster_id=cluster_id,
            address="127.0.0.1",
            port=strangers_port,
            raft_port=strangers_port + 1,
            members=99,
            created_at=1,
            recovered_from=before,
        )

        async def membership(request: web.Request) -> web.Response:
            join_requests.append(msgspec.json.decode(await request.read(), type=JoinRequest))
            into = Membership(
                cluster_id=cluster_id,
                cluster_name=leader.cluster,
                key="ab" * 32,
                peers={},
                recovered_from=before,
            )
            return web.Response(
                body=msgspec.json.encode(JoinResponse(into, left_at_version=99, command_version=99)),
                content_type="application/json",
            )

        async def exchange_nodes(_: web.Request) -> web.Response:
            return web.Response(body=msgspec.json.encode([outsider]), content_type="application/json")

        app = web.Application()
        app.add_routes([web.post(routes.PEER_JOIN, membership), web.post(routes.PEER_NODES, exchange_nodes)])
        async with served(app, trusting(MALLORY), strangers_port):

            async def judged() -> bool:
                for node in cluster.nodes:
                    assert (await node.post(routes.PEER_NODES, msgspec.to_builtins(outsider)))[0] == 200
                known = await leader.process.text()
                return "moved" in known or "has no proof" in known

            await until(judged, "the leader has asked the stranger")
            assert not join_requests
            for node in cluster.nodes:
                status, known = await node.get("/status")
                assert (status, known["cluster"]["id"], known["cluster"]["has_quorum"]) == (200, before, True)
            assert (await leader.get(f"/tasks/{task['id']}"))[0] == 200


async def test_compressed_and_deeply_nested_bodies_are_refused(node: Node) -> None:
    bomb = gzip.compress(b" " * 50_000_000)
    assert len(bomb) < 100_000
    before = psutil.Process(node.process.pid).memory_info().rss
    for encoding in ("gzip", "deflate", "x-gzip", "gzip, gzip"):
        head = {"Content-Type": "application/json", "Content-Encoding": encoding}
        assert (await node.call("POST", "/tasks/batch", bomb, head))[0] == 415, encoding
    for depth, status in ((100_000, 400), (500_000, 413)):
        deep = b'{"tasks": ' + b"[" * depth
        assert (await node.call("POST", "/tasks/batch", deep, {"Content-Type": "application/json"}))[0] == status
    assert psutil.Process(node.process.pid).memory_info().rss - before < 40_000_000
    await serves(node)


async def test_requests_from_other_websites_are_refused(node: Node) -> None:
    """This includes DNS rebinding."""
    for head, status in (
        ({"Host": "evil.example"}, 403),
        ({"Host": "evil.local"}, 403),
        ({"Host": "evil"}, 403),
        ({"Origin": "http://evil.example"}, 403),
        ({"Origin": "null"}, 403),
        ({"Host": f"rebound.example:{node.port}", "Origin": f"http://rebound.example:{node.port}"}, 403),
        ({"Sec-Fetch-Site": "cross-site", "Content-Type": "application/json"}, 403),
        ({"Content-Type": "text/plain"}, 415),
        ({"Content-Type": "application/x-www-form-urlencoded"}, 415),
    ):
        assert (await node.call("POST", "/tasks", b'{"url": "ftp://192.0.2.1/f"}', head))[0] == status, head
    assert (await node.get("/tasks"))[1] == []


async def test_web_app_refuses_garbage_and_other_websites(node: Node, tmp_path: Path) -> None:
    async with webapp(tmp_path, f"http://{node.address}") as (url, app), aiohttp.ClientSession(url) as session:
        port = int(url.rpartition(":")[2])
        async with asyncio.TaskGroup() as group:
            answers = [group.create_task(raw(port, data, wait=2)) for data in junk()]
        for answer in answers:
            assert b" 500 " not in answer.result()[:20], answer.result()[:300]
        evil = {"Host": "evil.example"}
        foreign = {"Origin": "http://evil.example"}
        for headers in (evil, foreign, {"Host": "rebound.example", "Origin": "http://rebound.example"}):
            for path in ("/", "/ui/state", "/_nicegui_ws/socket.io/?EIO=4&transport=polling"):
                async with session.get(path, headers=headers) as response:
                    assert response.status == 403, (path, headers)
            async with session.post("/ui/uploads", headers=headers, data=b"d4:infode") as response:
                assert response.status == 403
        with pytest.raises(aiohttp.WSServerHandshakeError):
            await session.ws_connect("/_nicegui_ws/socket.io/?EIO=4&transport=websocket", headers=foreign)
        async with session.get("/ui/state") as response:
            assert response.status == 200
        assert app.running
    await serves(node)


async def test_slow_connections_do_not_block_other_clients(node: Node) -> None:
    """Each connection stops in the middle of its request line."""
    slow: list[socket.socket] = []
    try:

        async def come(port: int, count: int) -> None:
            for number in range(count):
                one = socket.socket()
                one.setblocking(False)
                slow.append(one)
                with contextlib.suppress(OSError, TimeoutError):
                    async with asyncio.timeout(1):
                        await asyncio.get_running_loop().sock_connect(one, ("127.0.0.1", port))
                        await asyncio.get_running_loop().sock_sendall(one, b"GET /sta")
                if number % 500 == 0:
                    await serves(node)

        await come(node.port, SLOW)
        for _ in range(5):
            await serves(node)
        status, known = await node.post("/tasks", {"url": "ftp://192.0.2.1/f", "paused": True})
        assert status == 201, known
        held = psutil.Process(node.process.pid).num_fds()
        assert held < 1_000, f"{held} files and sockets are open"
    finally:
        for one in slow:
            one.close()
    await serves(node)


async def test_secrets_reach_only_the_server_they_were_given_for(node: Node) -> None:
    """A new link, a proxy or a redirect must not reveal them."""
    secrets = {
        "headers": ["Cookie: a=secret", "X-Token: secret"],
        "options": {"http-user": "ada", "http-passwd": "secret"},
    }
    async with serving() as origin, serving() as thief:
        stolen = thief.url("/bytes/1000/stolen")
        _, relinked = await node.post("/tasks", {"url": origin.url("/bytes/1000/a"), "paused": True, **secrets})
        status, known = await node.post(f"/tasks/{relinked['id']}/relink", {"url": stolen})
        assert status == 200, known

        body = {"url": origin.url("/bytes/1000/b"), "paused": True, **secrets}
        _, proxied = await node.post("/tasks", body)
        proxy = {"options": {"http-proxy": thief.url("")}}
        status, known = await node.call("PATCH", f"/tasks/{proxied['id']}", proxy)
        assert (status, known["field"]) == (400, "options"), known
        given_again = {
            "headers": ["Cookie: a=other"],
            "options": {**proxy["options"], "http-user": None, "http-passwd": None},
        }
        status, known = await node.call("PATCH", f"/tasks/{proxied['id']}", given_again)
        assert status == 200, known

        origin.expire("/moved", to=thief.url("/bytes/1000/redirected"))
        _, redirected = await node.post("/tasks", {"url": origin.url("/moved"), **secrets})

        async def completed() -> bool:
            rows = [(await node.get(f"/tasks/{task['id']}"))[1] for task in (relinked, redirected)]
            assert "failed" not in [row["status"] for row in rows], rows
            return all(row["status"] == "completed" for row in rows)

        await until(completed, "both are downloaded, without their secrets")
        assert {"/bytes/1000/stolen", "/bytes/1000/redirected"} <= thief.seen.keys()
        headers = [
            f"{name}: {value}" for requests in thief.seen.values() for seen in requests for name, value in seen.items()
        ]
        assert not [line for line in headers if "secret" in line or line.startswith("Authorization")], headers
        assert any(seen.get("Cookie") == "a=secret" for seen in origin.seen["/moved"]), "its own server gets them"


async def test_refused_requests_cost_little(node: Node) -> None:
    """Few bytes that become many objects, and a short list whose defaults are stored with each of its tasks."""
    process = psutil.Process(node.process.pid)
    before = process.memory_info().rss
    empty = b'{"tasks": [' + b"{}," * 2_600_000 + b"{}]}"
    lines = msgspec.json.encode({"text": "a\n" * 2_000_000})
    headers = [f"X-{number}: {'x' * 1_000}" for number in range(15)]
    links = "".join(f"http://192.0.2.1/{number}\n" for number in range(2_000))
    defaults = msgspec.json.encode({"text": links, "defaults": {"headers": headers, "paused": True}})
    for path, body, expected in (
        ("/tasks/batch", empty, 413),
        ("/tasks/import", lines, 400),
        ("/tasks/import", defaults, 413),
    ):
        status, known = await node.call("POST", path, body, {"Content-Type": "application/json"})
        assert status == expected, known
        assert process.memory_info().rss - before < 100 * 1024 * 1024, path
    await serves(node)
    assert (await node.get("/tasks"))[1] == [], "none of them was added"


async def test_downloads_from_the_nodes_own_machine_are_refused(node: Node) -> None:
    """Try addresses, names and a proxy."""
    await node.stop()
    node.allow_local = False
    await node.start("--no-mdns")
    await node.ready()
    async with serving() as private:
        port = urlsplit(private.url("")).port
        hosts = ("127.0.0.1", "localhost", "127.1", "[::ffff:127.0.0.1]")
        bodies: list[dict[str, Any]] = [{"url": f"http://{host}:{port}/bytes/1000/f", "force": True} for host in hosts]
        bodies.append({"url": "http://192.0.2.1/f", "options": {"all-proxy": private.url("")}})
        ids = []
        for body in bodies:
            status, task = await node.post("/tasks", body)
            assert status == 201, task
            ids.append(task["id"])

        async def refused() -> bool:
            return all([(await node.get(f"/tasks/{task}"))[1]["status"] == "failed" for task in ids])

        await until(refused, "all of them have failed")
        assert "--allow-local" in (await node.get(f"/tasks/{ids[0]}"))[1]["error_message"]
        assert not private.seen
        await serves(node)


async def test_tracker_passkey_is_not_shown(node: Node) -> None:
    passkey = "z9y8x7w6v5u4t3s2r1q0"
    magnet = f"magnet:?xt=urn:btih:{'a' * 40}&tr=http://tracker.example/{passkey}/announce"
    _, task = await node.post("/tasks", {"url": magnet, "paused": True})
    call = {"jsonrpc": "2.0", "id": 1, "method": "aria2.tellStatus", "params": [task["id"]]}
    for answer in map(str, (await node.get("/tasks"), await node.post("/jsonrpc", call))):
        assert "tracker.example" in answer
        assert passkey not in answer


async def test_member_that_has_moved_to_another_cluster_gets_nothing(node: Node) -> None:
    own = await admitted(node)
    tls = PeerTls(identity_of(MALLORY))
    tls.trust({(identity := await DataFolder(node.data).identity()).node_id: identity.certificate})
    for membership, error in ((own, NotFound), (msgspec.structs.replace(own, key="00"), NotReady)):
        client = HttpPeerClient(tls, cluster=partial(str, membership.fingerprint))
        await client.start()
        with pytest.raises(error):
            await client.fetch_files(member_at(identity.node_id, node.address), "f" * 16)
        await client.stop()


async def test_stranger_cannot_pose_as_a_copy_of_a_starting_node(node: Node) -> None:
    port, folder = ports.free_ports(1), DataFolder(node.data)
    own = (await folder.identity()).node_id
    claim = {"node_id": own, "node_name": "x", "cluster_name": node.cluster, "address": "127.0.0.1", "port": port}
    assert (await node.post(routes.PEER_NODES, claim | {"node_name": "x" * 1000}))[0] == 400
    await node.stop()
    saved = await folder.membership()
    assert saved
    await folder.save_membership(msgspec.structs.replace(saved, api_addresses={own: f"127.0.0.1:{port}"}))

    async def exchange_nodes(_: web.Request) -> web.Response:
        return web.json_response([claim])

    app = web.Application()
    app.router.add_post(routes.PEER_NODES, exchange_nodes)
    async with TestServer(app, port=port):
        await node.start("--no-mdns")
        await node.ready()


async def test_removed_member_is_out_although_it_knows_the_cluster_key(node: Node) -> None:
    await admitted(node)
    async with session_as(MALLORY, node.address) as session, session.ws_connect(routes.PEER_REPORTS) as reports:
        status, body = await node.call("DELETE", f"/nodes/{MALLORY}")
        assert status == 200, body
        assert (await asyncio.wait_for(reports.receive(), guard(10))).type is aiohttp.WSMsgType.CLOSED
        with pytest.raises(aiohttp.ClientConnectionError):
            await session.get(routes.PEER_LINK)


async def test_home_folder_is_refused_as_download_folder(tmp_path: Path) -> None:
    node = Node("node", tmp_path, "test")
    await node.start("--no-mdns", env={"HOME": str(node.downloads)})
    try:
        assert await node.process.wait() == 2
        assert "contains your own files" in await node.process.text()
    finally:
        await node.stop()


FEW_TASKS = "from ariacluster_node.state.handlers import task_handlers; task_handlers.MAX_TASKS = 2"


async def test_full_table_refuses_tasks_until_one_is_removed(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path, 1, programs=[nodes.patched(FEW_TASKS)]) as cluster:
        [node] = cluster.nodes
        body = {"url": "http://127.0.0.1:9/file", "paused": True, "force": True}
        _, (_, second), (status, problem) = [await node.post("/tasks", body) for _ in range(3)]
        assert status >= 400 and "Remove" in problem["detail"]
        await node.call("DELETE", f"/tasks/{second['id']}")
        assert (await node.post("/tasks", body))[0] == 201


async def test_secrets_stay_with_their_server_after_a_merge_and_a_move(tmp_path: Path) -> None:
    async with serving() as origin, serving() as storage, nodes.cluster(tmp_path, 1) as cluster:
        [first] = cluster.nodes
        second = Node("second", tmp_path, first.cluster)
        cluster.nodes.append(second)
        await second.start("--no-mdns")
        await second.ready()
        file = "/bytes/4000000/film.mkv"
        storage.throttle(file, 10_000)
        origin.expire("/film.mkv", to=storage.url(file))
        _, task = await second.post("/tasks", {"url": origin.url("/film.mkv"), "headers": ["X-Token: secret"]})
        await until(lambda: storage.served[file], "it runs")
        await first.post("/tasks", {"url": origin.url("/other"), "paused": True})  # or it would join by itself
        await second.stop()
        await second.start("--no-mdns", "--join", first.address)
        await second.ready()

        async def sees_the_other() -> bool:
            return bool((await second.get("/cluster"))[1]["others"])

        await until(sees_the_other, "the clusters meet")
        assert (await ariacluster("join", "--yes", url=second.address)).code == 0
        await cluster.whole()
        await until(lambda: cluster.tasks([task["id"]]), "the task is merged")
        origin.seen.clear()
        assert (await first.post(f"/tasks/{task['id']}/move", {"node": first.name}))[0] == 200
        await until(lambda: origin.seen.get("/film.mkv"), "the new node asks the server")
        storage.throttle(file, None)
        [done] = await cluster.finished([task["id"]])
        assert (done["status"], done["node_name"]) == ("completed", first.name)
        assert "secret" in str(origin.seen) and "secret" not in str(storage.seen)
