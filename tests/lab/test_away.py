"""A laptop in a café, and at home behind a new router."""

import asyncio
import json
import socket
import sys
from typing import Any

import pytest

from tests.support.waiting import until

from . import available
from .downloads import all_have_tasks
from .host import Host
from .lab import Lab
from .test_voters import has_only_vote, voting

pytestmark = [pytest.mark.integration, available.needed]

ROUTER = "10.77.0.254"
"""At home and in the café: only the MAC addresses differ."""

WEB_APP, ARIA2_RPC = 8080, 6800
WAITS = {"tags": {"no": "node"}}


async def add_router(lab: Lab, name: str) -> Host:
    router = await lab.add(name)
    await router.readdress(ROUTER)
    return router


async def connect(host: Host) -> None:
    """Connect as Wi-Fi does: the link is new, and DHCP names the router."""
    await host.link(up=False)
    await host.link(up=True)
    assert (await host.exec("ip", "route", "add", "default", "via", ROUTER)).code == 0


async def start_laptop(host: Host, *flags: str) -> None:
    """The tests may run in a container, whose marks would keep the node from becoming private."""
    marks = "/.dockerenv /run/.containerenv /run/systemd/container"
    await host.exec("sh", "-c", f"for mark in {marks}; do [ -f $mark ] && mount --bind /dev/null $mark; done")
    await host.start("--machine", "laptop", *flags)


async def until_private(lab: Lab, *hosts: Host, private: bool = True) -> None:
    async def reached() -> bool:
        statuses = [await host.status() for host in hosts]
        return all(status and status["cluster"]["private"] == private for status in statuses)

    await until(reached, f"private is {private}")


async def send(host: Host, to: Host | str, path: str, port: int = 8000, token: str = "") -> socket.socket:
    """Send a GET request, which the kernel accepts even for a paused node. The caller closes the connection."""
    connection, loop = await host.socket(), asyncio.get_running_loop()
    address = to if isinstance(to, str) else to.address
    await loop.sock_connect(connection, (address, port))
    credential = f"Authorization: Bearer {token}\r\n" if token else ""
    await loop.sock_sendall(connection, f"GET {path} HTTP/1.1\r\nHost: {address}\r\n{credential}\r\n".encode())
    return connection


async def receive(connection: socket.socket) -> bytes:
    try:
        return await asyncio.get_running_loop().sock_recv(connection, 65536)
    except ConnectionError:
        return b""


async def status_of(connection: socket.socket) -> int:
    """Return the HTTP status, or 0 if the connection was closed instead."""
    return int((await receive(connection))[9:12] or 0)


async def get(host: Host, to: Host | str, path: str, port: int = 8000, token: str = "") -> int:
    with await send(host, to, path, port, token) as connection:
        return await status_of(connection)


async def until_closed(connection: socket.socket) -> None:
    async with asyncio.timeout(4):  # the servers keep an idle connection for longer
        while await receive(connection):
            pass


async def only_announced(lab: Lab, listener: Host, *hosts: Host) -> None:
    """Listen until these nodes have answered. No other may have."""
    expected, heard = {host.name for host in hosts}, set[str]()

    async def all_heard() -> bool:
        found = await listener.exec(sys.executable, "-m", "ariacluster_node.cluster.mdns.list_nodes", "1.5")
        heard.update(json.loads(line)["name"] for line in found.output.splitlines())
        return heard >= expected

    await until(all_heard, f"{expected} are announced")
    assert heard == expected


async def test_laptop_serves_no_strangers_in_a_cafe_and_returns_home() -> None:
    """It wakes up there, is restarted, and is recovered. At home, the NAS follows it with all tasks."""
    async with Lab(hosts=3) as lab:
        nas, laptop, stranger = lab.hosts
        await add_router(lab, "router")
        cafe = [stranger, await add_router(lab, "cafe")]
        await lab.split(*cafe)
        await connect(laptop)
        await asyncio.gather(nas.start("--machine", "server"), start_laptop(laptop, "--ui"))
        await lab.alive()
        before = await lab.one_cluster()
        first = (await laptop.post("/tasks", {**WAITS, "url": "http://192.0.2.1/first"}))["id"]
        token = await laptop.create_token()
        assert await get(nas, laptop, "/ui/state", WEB_APP, token) == 200
        await has_only_vote(lab, nas)
        await lab.one_cluster()
        await voting(lab, 1)
        await laptop.pause()
        await lab.split(laptop, *cafe)
        await connect(laptop)
        await asyncio.sleep(0.3)  # the node and the web app rely on nobody traveling faster
        with await send(stranger, laptop, "/tasks") as api, await send(stranger, laptop, "/ui/state", WEB_APP) as page:
            await laptop.resume()
            assert {await status_of(api), await status_of(page)} <= {0, 403}
        await until_private(lab, laptop)
        await stranger.start("--machine", "server")
        for path, port in (
            (f"/tasks/{first}/files/0", 8000),
            ("/share/token/name", 8000),
            ("/peers/link", 8000),
            ("/jsonrpc", ARIA2_RPC),
        ):
            assert await get(stranger, laptop, path, port) == 403, path
        for path, tls in (("/peers/join", True), ("/peers/nodes", False), ("/cluster/home", False)):
            code, refusal = await stranger.call("POST", path, {}, of=laptop, tls=tls)
            assert (code, "home network" in refusal["detail"], laptop.name in str(refusal)) == (403, True, False)
        assert await get(laptop, "127.0.0.1", "/ui/state", WEB_APP) == 200
        assert await get(stranger, laptop, "/ui/state", WEB_APP, token) == 403
        await only_announced(lab, cafe[1], stranger)
        private, waiting_task = (await laptop.status())["problems"]
        assert "cluster home" in private and "without a suitable node" in waiting_task

        await laptop.kill()
        await start_laptop(laptop)
        await lab.alive([laptop])
        assert await get(stranger, laptop, "/tasks") == 403

        async def recovered() -> Any:
            code, body = await laptop.call("POST", "/cluster/recover", {"confirm": before})
            return body if code == 200 else None

        after = await until(recovered, "the laptop is recovered")
        second = (await laptop.post("/tasks", {**WAITS, "url": "http://192.0.2.1/second"}))["id"]
        assert (after["private"], after["others"]) == (True, [])
        await only_announced(lab, cafe[1], stranger)
        alone = (await stranger.status())["cluster"]
        assert (alone["members"], alone["others"], bool(alone["leader"])) == (1, [], True)

        await stranger.kill()
        await lab.split(*cafe)
        await connect(laptop)
        assert await lab.one_cluster() == after["id"]
        await until_private(lab, laptop, private=False)
        await all_have_tasks([nas], {first, second})


@pytest.mark.slow
async def test_new_router_silences_laptops_until_their_owner_calls_it_home() -> None:
    """Two laptops get new addresses and find each other; it is enough to tell one of them that this network is home.
    A lone one has to be told, too. A container on a laptop notices nothing."""
    async with Lab(hosts=4) as lab:
        *laptops, container = lab.hosts
        one, other, lone = laptops
        old, new = await add_router(lab, "old"), await add_router(lab, "new")
        await lab.split(new)
        for host in laptops:
            await connect(host)
            await start_laptop(host, *(("--cluster", "lone", "--ui") if host is lone else ()))
        await connect(container)
        await container.exec("sh", "-c", "mount -t tmpfs none /run && echo > /run/.containerenv")
        await container.start("--machine", "laptop", "--no-mdns")
        await lab.alive()

        async def formed() -> bool:
            clusters = [(await host.status())["cluster"] for host in (*laptops, container)]
            return [cluster["leader"] and cluster["members"] for cluster in clusters] == [2, 2, 1, 1]

        await until(formed, "there are three clusters")
        await lab.cut(one, other)
        await lab.split(old)
        for number, host in enumerate((*laptops, container)):
            await host.readdress(f"10.77.0.{100 + number}")
            await connect(host)
        await until_private(lab, *laptops)
        await lab.heal()

        async def together() -> bool:
            nodes = [node for host in (one, other) for node in await host.get("/nodes")]
            return {(node["status"], node["address"]) for node in nodes} == {
                ("online", one.address),
                ("online", other.address),
            }

        await until(together, "the two laptops work together")
        assert [await get(new, host, "/livez") for host in laptops] == [403, 403, 403]
        await one.post("/cluster/home", {})
        await until_private(lab, one, other, private=False)
        assert [await get(new, host, "/livez") for host in (one, other, lone, container)] == [200, 200, 403, 200]

        assert (await lone.cli("cluster", "home")).code == 0
        assert await get(new, lone, "/healthz", WEB_APP) == 200
        await only_announced(lab, new, *laptops)
        token = await lone.create_token()
        headers = {"Authorization": f"Bearer {token}"}
        async with (
            new.session(lone) as session,
            session.post("/cluster/home", json={"home": False}, headers=headers) as refused,
        ):
            assert refused.status == 403
        with (
            await send(new, lone, "/events", token=token) as events,
            await send(new, lone, "/healthz", WEB_APP) as page,
        ):
            assert [await status_of(events), await status_of(page)] == [200, 200]
            await lone.post("/cluster/home", {"home": False})
            await asyncio.gather(until_closed(events), until_closed(page))
