"""Attacks that need several hosts: taking all connections, posing as members, and leading a node to its own machine.

`integration/security/test_attacks.py` has those on a single node.
"""

import asyncio
import contextlib
import json
import sys
from collections.abc import AsyncIterator
from typing import Any

import msgspec
import pytest
from aiohttp import web

from ariacluster.protocol import routes
from ariacluster_node.api.server.client_limits import MAX_CLIENT_CONNECTIONS, MAX_STREAMS, ConnectionLimiter, Listener
from ariacluster_node.cluster.data_folder import DataFolder
from ariacluster_node.peers.node_info import NodeInfo
from ariacluster_node.state.commands import COMMAND_VERSION
from tests.support.peer_http import trusting
from tests.support.waiting import until

from . import available, impostor
from .host import Host
from .lab import Lab
from .test_voters import fall_asleep, has_only_vote, wake_up

pytestmark = [pytest.mark.integration, available.needed]


async def hold_request(stack: contextlib.AsyncExitStack, client: Host, server: Host, path: str, token: str = "") -> int:
    """Send a GET and keep its connection open. Return the status, or 0 if the node closes the connection."""
    loop, connection = asyncio.get_running_loop(), stack.enter_context(await client.socket())
    with contextlib.suppress(ConnectionError):
        await loop.sock_connect(connection, (server.address, 8000))
        head = f"GET {path} HTTP/1.1\r\nHost: {server.api}\r\nAuthorization: Bearer {token}\r\n\r\n"
        await loop.sock_sendall(connection, head.encode())
        return int((await loop.sock_recv(connection, 4096))[9:12] or 0)
    return 0


async def test_one_machine_gets_only_its_share_of_streams_and_connections() -> None:
    async with Lab(hosts=3) as lab, contextlib.AsyncExitStack() as stack:
        server, greedy, other = lab.hosts
        await server.start()
        await lab.one_cluster()
        token = await server.create_token()
        statuses = [await hold_request(stack, greedy, server, "/events", token) for _ in range(MAX_STREAMS + 5)]
        assert statuses.count(200) == MAX_STREAMS
        for _ in range(MAX_CLIENT_CONNECTIONS + 20):
            await hold_request(stack, greedy, server, "/livez")
        connections = await server.exec("ss", "-Htn", "state", "established", "dst", greedy.address)
        assert MAX_STREAMS <= len(connections.output.splitlines()) <= MAX_CLIENT_CONNECTIONS
        assert await hold_request(stack, other, server, "/events", token) == 200
        assert "private" in (await server.cli("status")).output


PORT = 9000


@contextlib.asynccontextmanager
async def service(host: Host, answer: Any = None) -> AsyncIterator[list[str]]:
    """Answer every request to `PORT` on all addresses of the host. Yield the connections and requests."""
    seen: list[str] = []

    async def respond(request: web.BaseRequest) -> web.Response:
        seen.append(f"{request.method} {request.path_qs}")
        return web.json_response(answer(request.path) if answer else "secret")

    def accept() -> asyncio.Protocol:
        seen.append("connection")
        return limiter(Listener(listener, peer_tls=peer_tls))

    handlers = web.Server(respond, access_log=None)
    limiter, peer_tls = ConnectionLimiter(handlers), trusting("stranger")
    listener = await host.socket(ipv6=True)
    listener.bind(("::", PORT))
    with contextlib.closing(await asyncio.get_running_loop().create_server(accept, sock=listener)):
        try:
            yield seen
        finally:
            limiter.close_silent()
            await handlers.shutdown(0.1)


async def test_addresses_of_the_interfaces_are_refused_except_for_the_owner() -> None:
    async with Lab(hosts=1) as lab, service(host := lab.hosts[0]) as seen:
        await host.start("--no-mdns", "--no-dht")
        await lab.one_cluster()

        async def ended(task: str) -> Any:
            async def result() -> Any:
                found = await host.get(f"/tasks/{task}")
                return found if found["status"] in ("completed", "failed") else None

            return await until(result, "the task has ended")

        async def assert_refused(address: str) -> None:
            task = await host.post("/tasks", {"url": f"http://{address}:{PORT}/admin", "force": True})
            assert "--allow-local" in ((await ended(task["id"]))["error_message"] or ""), address

        await assert_refused(host.address)
        await host.exec("ip", "address", "add", "10.99.0.1/32", "dev", "lo")
        await host.exec("ip", "address", "add", "fd99::1/128", "dev", "lo", "nodad")
        await asyncio.gather(*map(assert_refused, ("10.99.0.1", "[::ffff:10.99.0.1]", "0xa630001", "[fd99::1]")))
        assert seen == []

        link = f"http://{host.address}:{PORT}/mine"
        ran = await host.cli("--url", host.address, "add", "-o", "json", link)
        assert (await ended(json.loads(ran.output)[0]["id"]))["status"] == "completed"


async def test_server_that_shares_its_name_with_this_machine_cannot_use_the_owners_permission() -> None:
    async with Lab(hosts=2) as lab, service(host := lab.hosts[0]) as seen:
        stranger, names = lab.hosts[1], lab.folder / "names"
        names.write_text(f"127.0.0.1 localhost\n{stranger.address} evil.test\n{host.facts.ula} evil.test\n")
        assert (await host.exec("sh", "-c", f"mount --make-rprivate / && mount --bind {names} /etc/hosts")).code == 0
        await host.start("--no-mdns", "--no-dht")
        await lab.one_cluster()

        async def redirect(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            with contextlib.closing(writer):
                if (await reader.readuntil(b"\r\n\r\n")).startswith(b"GET"):
                    server.close()  # the next connection goes to the other address
                    writer.write(b"HTTP/1.1 302 Found\r\nLocation: /admin\r\nConnection: close\r\n\r\n")

        listener = await stranger.socket()
        listener.bind(("0.0.0.0", PORT))
        with contextlib.closing(server := await asyncio.start_server(redirect, sock=listener)):
            link = f"http://evil.test:{PORT}/film"
            await host.cli("--url", host.address, "add", "--watch", link)
        assert "GET /film" in seen and "GET /admin" not in seen, seen


async def test_reports_and_join_answers_do_not_lead_to_this_machine() -> None:
    async with Lab(hosts=3) as lab:
        alone, joining, stranger = lab.hosts

        def node(address: str, number: int) -> Any:
            fields: Any = {"node_id": f"{number:016}", "node_name": "x", "cluster_name": "default", "cluster_id": "c"}
            return msgspec.to_builtins(
                NodeInfo(**fields, address=address, port=PORT, raft_port=PORT, members=9, is_new=True)
            )

        hosts = ["127.0.0.1", "::1", "::ffff:127.0.0.1", "127.1", "0.0.0.0", "localhost"]
        reports = [node(address, number) for number, address in enumerate([stranger.address, alone.address, *hosts])]
        # This address is no single word, so a node would refuse all reports that come with it.
        hosts.append(f"::ffff:127.0.0.1]:{PORT}/admin/restart?now=1#[")
        addresses = {
            f"{n:016}": f"[{host}]:{PORT}" if ":" in host else f"{host}:{PORT}" for n, host in enumerate(hosts)
        }
        addresses["firewalled"] = f"{joining.address}:{PORT}"
        addresses["stranger"] = f"{stranger.address}:{PORT}"
        welcome = {"cluster_id": "c", "cluster_name": "default", "key": "00" * 32, "peers": addresses}

        def answer(path: str) -> Any:
            if path == routes.PEER_NODES:
                return reports
            return {"membership": welcome | {"api_addresses": addresses}, "command_version": COMMAND_VERSION}

        async with (
            service(alone) as seen_by_one,
            service(joining) as seen_by_other,
            service(stranger, answer) as asked,
        ):
            await joining.start("--no-mdns", "--join", f"{stranger.address}:{PORT}")
            await until(lambda: f"POST {routes.PEER_JOIN}" in asked, "it asks to join")
            asked.clear()
            await until(lambda: f"POST {routes.PEER_NODES}" in asked, "it asks for the members")
            await joining.stop()
            assert seen_by_other == []

            asked.clear()
            welcome.clear()  # so that the node tries every other node of that cluster
            await alone.start("--no-mdns")
            await lab.alive([alone])

            async def has_asked_twice() -> bool:
                await stranger.call("POST", routes.PEER_NODES, reports[0], of=alone)
                return asked.count(f"POST {routes.PEER_JOIN}") > 1

            assert (await stranger.call("POST", routes.PEER_NODES, node(hosts[-1], 99), of=alone))[0] == 400
            await until(has_asked_twice, "it has tried all nodes that it knows")
            _, known = await stranger.call("POST", routes.PEER_NODES, reports[0], of=alone)
            assert (seen_by_one, [one["node_id"] for one in known[1:]]) == ([], [reports[0]["node_id"]])


@pytest.mark.slow
async def test_members_meet_while_a_stranger_announces_them_elsewhere() -> None:
    async with Lab(hosts=3) as lab:
        nas, laptop, stranger = lab.hosts
        await nas.start()
        await lab.alive()
        await laptop.start("--machine", "desktop")
        await lab.alive()
        cluster = await lab.one_cluster(members=2)
        await has_only_vote(lab, nas)
        members = {(await DataFolder(host.data).identity()).node_id: host.address for host in (nas, laptop)}
        plan = json.dumps({"own": stranger.address, "cluster": cluster, "members": members})
        attack = asyncio.create_task(stranger.exec(sys.executable, impostor.__file__, plan))

        async def meet(what: str) -> None:
            task = await nas.post("/tasks", {"url": f"http://192.0.2.1/{what.replace(' ', '-')}", "paused": True})

            async def has_task() -> bool:
                assert not attack.done(), attack.result().output
                return await laptop.alive() and (await laptop.call("GET", f"/tasks/{task['id']}"))[0] == 200

            await until(has_task, f"they meet {what}")
            for host in (nas, laptop):
                saved = await DataFolder(host.data).membership()
                assert saved and f"{stranger.address}:" not in str((saved.peers, saved.api_addresses))

        try:
            await fall_asleep(laptop)
            await nas.lock()
            await wake_up(laptop)
            await meet("after the lock")
            assert (await stranger.call("GET", "/tasks", of=laptop))[0] == 401

            await fall_asleep(laptop)
            subnet = nas.address.rpartition(".")[0]
            await nas.readdress(f"{subnet}.221")
            await wake_up(laptop)
            await laptop.readdress(f"{subnet}.222")
            await meet("at new addresses")

            await laptop.stop()
            await lab.multicast("off", nas)
            await laptop.start("--machine", "desktop")
            await meet("after a restart")
        finally:
            attack.cancel()
            await asyncio.gather(attack, return_exceptions=True)


async def both_are_online(host: Host) -> bool:
    return [one["status"] != "offline" for one in await host.get("/nodes")] == [True, True]


@pytest.mark.slow
async def test_node_on_loopback_works_with_one_on_all_addresses() -> None:
    async with Lab(hosts=1) as lab:
        [host] = lab.hosts
        await host.start("--no-mdns")
        await lab.one_cluster()
        second = [sys.executable, "-m", "ariacluster_node.main", "--no-ui", "--no-mdns", "--bind", "localhost"]
        second += ["--port", "8010", "--join", "localhost", "--name", "second", "--data", f"{host.data}2"]
        running = asyncio.create_task(host.exec(*second, "--dir", f"{host.downloads}2"))
        try:
            await until(lambda: both_are_online(host), "both are online")
            origin = await lab.origin()
            task = await host.post("/tasks", {"url": origin.url("/bytes/10/f"), "node": "second"})

            async def relays() -> bool:
                async with (
                    host.session() as session,
                    session.get(f"http://{host.api}/tasks/{task['id']}/files/1") as file,
                ):
                    return await file.read() == origin.body("/bytes/10/f")

            await until(relays, "the first node reads a file of the second")
        finally:
            running.cancel()
            await asyncio.gather(running, return_exceptions=True)


@pytest.mark.slow
async def test_nodes_that_share_only_the_network_of_a_machine_work_together() -> None:
    """As containers in the host's network do."""
    async with Lab(hosts=1) as lab:
        [host] = lab.hosts
        await host.start()
        await lab.one_cluster()
        second = ["env", f"RUNTIME_DIRECTORY={host.data}-run", sys.executable, "-m", "ariacluster_node.main", "--no-ui"]
        second += ["--port", "8010", "--name", "second", "--data", f"{host.data}2", "--dir", f"{host.downloads}2"]
        running = asyncio.create_task(host.exec(*second))
        try:
            await until(lambda: both_are_online(host), "both are online")
        finally:
            running.cancel()
            await asyncio.gather(running, return_exceptions=True)
