"""The speeds and flows in `/status` agree with the bytes that arrive at the hosts. The origin's host is the internet."""

import asyncio
import re
import shlex
import socket
import time
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from pathlib import Path
from statistics import mean
from typing import Any, NamedTuple

import pytest
from aiohttp import web

from ariacluster.domain.member import host_port
from ariacluster.protocol.cluster_resources import CLIENTS, INTERNET
from tests.bench.dispatch.links import start_cluster
from tests.support.servers.hub import Hub
from tests.support.servers.scripted import Server, listening
from tests.support.servers.serving import SocketRunner
from tests.support.servers.torrent import Tracker, find_aria2c, make_torrent
from tests.support.waiting import until

from . import available
from .downloads import all_completed, submit
from .host import Host, LanOrigin
from .lab import Lab
from .networks.equipment import shell
from .switch import PORT_OF_HOST

pytestmark = [pytest.mark.integration, available.needed]

RATE = 1_500_000
SIZE = 60 * RATE
SETTLE_S, MEASURE_S = 8, 20
TOLERANCE = 0.1
MAX_RIPPLE = 0.3
"""The share by which the speed of one second may differ from the mean."""


class Arrived(NamedTuple):
    """The bytes that a host has received."""

    from_internet: int
    from_nodes: int


class Home(NamedTuple):
    lab: Lab
    nodes: list[Host]
    origin: LanOrigin
    client: Host
    """A machine without a node."""

    async def listener(self) -> socket.socket:
        """Return a bound socket for a further server on the internet."""
        listener = await self.origin.host.socket()
        listener.bind((self.origin.host.address, 0))
        return listener

    async def flows(self) -> dict[tuple[str, str], Any]:
        """Return the flows by the names of their ends."""
        names = {node["id"]: node["name"] for node in await self.nodes[2].get("/nodes")}
        flows = (await self.nodes[2].get("/status"))["flows"]
        return {tuple(names.get(flow[end], flow[end]) for end in ("source", "target")): flow for flow in flows}

    async def until_flows(self, *ends: tuple[str, str]) -> None:
        async def holds() -> bool:
            return (await self.flows()).keys() == set(ends)

        await until(holds, f"the flows are {ends}")

    async def start_counters(self) -> None:
        """Count bytes where they arrive. A sender's counter would include the packets that a shaped link drops."""
        rules = (
            f"iifname != {PORT_OF_HOST} accept; ip saddr {self.client.address} accept; "
            f"ip saddr {self.origin.host.address} counter accept; counter;"
        )
        for host in (self.origin.host, self.client, *self.nodes):
            await shell(
                host, f"nft 'table inet arrived {{ chain count {{ type filter hook input priority 0; {rules} }}; }}'"
            )

    async def counters(self) -> Counter[str]:
        """Return the bytes that have arrived, by the field of `/status` that should show them."""
        internet, client, *nodes = await asyncio.gather(*map(_arrived, (self.origin.host, self.client, *self.nodes)))
        return Counter(
            download_speed=sum(node.from_internet for node in nodes),
            upload_speed=internet.from_nodes,
            lan_speed=sum(node.from_nodes for node in nodes),
            clients=client.from_nodes,
        )

    async def check(self, *ends: tuple[str, str]) -> list[Any]:
        """Check that exactly these flows go on at the speeds of the counters. Return the status of each second."""
        await self.until_flows(*ends)
        await asyncio.sleep(SETTLE_S)
        before, began, statuses = await self.counters(), time.monotonic(), []
        while time.monotonic() < began + MEASURE_S:
            await asyncio.sleep(1)
            status = await self.nodes[2].get("/status")
            to_clients = sum(flow["speed"] for flow in status["flows"] if flow["target"] == CLIENTS)
            statuses.append(status | {"clients": to_clients})
            assert (await self.flows()).keys() == set(ends)
        carried, seconds = await self.counters(), time.monotonic() - began
        carried.subtract(before)
        for field, length in carried.items():
            speeds = [status[field] for status in statuses]
            # A direction without files still carries acknowledgments and Raft's messages.
            slack = 0 if any(speeds) else TOLERANCE * max(carried.values()) / seconds
            assert mean(speeds) == pytest.approx(length / seconds, rel=TOLERANCE, abs=slack), field
            assert speeds == pytest.approx([mean(speeds)] * len(speeds), rel=MAX_RIPPLE), field
        return statuses


async def _arrived(host: Host) -> Arrived:
    table = await shell(host, "nft list table inet arrived")
    return Arrived(*map(int, re.findall(r"bytes (\d+)", table)))


@pytest.fixture
async def home() -> AsyncIterator[Home]:
    async with Lab(hosts=3) as lab:
        origin = await lab.origin()
        await start_cluster(lab)
        home = Home(lab, list(lab.hosts), origin, await lab.add("client"))
        await home.start_counters()
        yield home


async def test_followed_download_is_steady_and_ends_with_a_pause(home: Home) -> None:
    downloader, target, _ = home.nodes
    # Several connections would finish their pieces together, and a burst more or less is over a tenth of all bytes.
    task_id = await submit(
        target, home.origin, "film", rate=RATE, size=SIZE, node=downloader.name, deliver_to=target.name
    )

    statuses = await home.check((INTERNET, downloader.name), (downloader.name, target.name))

    assert [flow["tasks"] for flow in statuses[-1]["flows"]] == [[task_id]] * 2
    await target.post(f"/tasks/{task_id}/pause")
    await home.until_flows()


@pytest.mark.slow
async def test_delivery_is_no_download_and_ends_with_its_target(home: Home) -> None:
    source, target, _ = home.nodes
    await target.shape(f"{8 * RATE}bit")
    await submit(source, home.origin, "film", size=SIZE, node=source.name, deliver_to=target.name)

    await home.check((source.name, target.name))

    await target.kill()
    await home.until_flows()


@pytest.mark.slow
async def test_folder_of_small_files_is_steady(home: Home) -> None:
    node = home.nodes[0]
    await home.origin.host.shape(f"{8 * RATE}bit")
    links = "\n".join(home.origin.url(f"/bytes/{2 * RATE}/photo-{number}.jpg") for number in range(30))
    await node.post("/groups", {"name": "photos", "text": links, "defaults": {"node": node.name}})

    await home.check((INTERNET, node.name))


@pytest.mark.slow
async def test_relayed_bytes_come_from_the_internet_once(home: Home) -> None:
    downloader, *relays = home.nodes
    for node in home.nodes:
        await node.shape_uplink(home.origin, f"{4 * RATE}bit")
    url = home.origin.url(f"/bytes/{2 * SIZE}/film")
    task = await downloader.post("/tasks", {"url": url, "prefer_tags": {"uplink": downloader.name}})

    uplinks = [(INTERNET, node.name) for node in home.nodes]
    statuses = await home.check(*uplinks, *((relay.name, downloader.name) for relay in relays))

    assert all(flow["tasks"] == [task["id"]] for flow in statuses[-1]["flows"])


@pytest.mark.slow
async def test_seeding_flows_to_the_internet(home: Home, tmp_path: Path) -> None:
    seeder, internet = home.nodes[0], home.origin.host
    (content := tmp_path / "film").write_bytes(home.origin.body(f"/bytes/{SIZE}/film"))
    tracker = web.Application()
    tracker.router.add_get("/announce", Tracker(0).serve_announce)
    listener = await home.listener()
    torrent = await asyncio.to_thread(make_torrent, content, f"http://{host_port(*listener.getsockname())}/announce")
    (described := tmp_path / "film.torrent").write_bytes(torrent.data)
    peer = (str(find_aria2c()), "--no-conf", "--enable-dht=false", "--file-allocation=none", str(described))
    runner = SocketRunner(tracker, access_log=None)
    async with AsyncExitStack() as stack:
        stack.push_async_callback(runner.cleanup)
        await runner.listen(listener)
        # The first seed has no limit, because at a ratio of 1, aria2 may quit before its last bytes have arrived.
        first_seed = shlex.join([*peer, f"--dir={tmp_path}", "-V", "--seed-ratio=0"])
        first_seed_pid = await shell(internet, f"{first_seed} >/dev/null & echo $!")
        url = home.origin.put("/film.torrent", torrent.data, "application/x-bittorrent")
        task = await seeder.post("/tasks", {"url": url, "node": seeder.name, "options": {"seed-ratio": "0"}})
        await all_completed(home.lab, seeder, [task["id"]])
        await shell(internet, f"kill -KILL {first_seed_pid}")
        await internet.shape(f"{8 * RATE}bit")
        await shell(internet, shlex.join([*peer, "--daemon", f"--dir={tmp_path / 'leecher'}"]))

        statuses = await home.check((seeder.name, INTERNET))

    assert statuses[-1]["flows"][0]["tasks"] == [task["id"]]


@pytest.mark.slow
async def test_mirror_flows_from_the_hub_through_two_nodes_to_its_client(home: Home) -> None:
    downloader, mirror, other = home.nodes
    hub = Hub("org/model")
    hub.commit({"model.bin": home.origin.body(f"/bytes/{SIZE}/model")})
    hub.site, hub.cdn, hub.rate = Server(hub.answer), Server(hub.deliver), RATE
    async with AsyncExitStack() as stack:
        for server in (hub.site, hub.cdn):
            listener = await home.listener()
            server.address = await stack.enter_async_context(
                listening(server.serve, home.origin.host.address, None, listener)
            )
            server.url = f"http://{server.address}"
        await mirror.request("PATCH", "/settings", {"hf_endpoint": hub.site.url})
        for node in (mirror, other):
            await node.post(f"/nodes/{node.name}/drain", {})
        url = f"{mirror.api}/hf/org/model/resolve/main/model.bin"
        token = await mirror.create_token()
        await shell(home.client, f"curl --silent --oauth2-bearer {token} {url} > /dev/null 2>&1 &")

        statuses = await home.check((INTERNET, downloader.name), (downloader.name, mirror.name), (mirror.name, CLIENTS))

    [task] = await mirror.get("/tasks")
    assert all(flow["tasks"] == [task["id"]] for flow in statuses[-1]["flows"])
