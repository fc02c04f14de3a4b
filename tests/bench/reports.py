"""The leader's cost for heartbeats from 32 nodes: `python -m tests.bench.reports`.

The leader runs in this process and the nodes in another, connected over loopback.
"""

import argparse
import asyncio
import random
import socket
import struct
import sys
import time
from contextlib import AsyncExitStack
from typing import NamedTuple

import msgspec

from ariacluster.domain.member import Member
from ariacluster_node.cluster.peer_client import HttpPeerClient
from ariacluster_node.cluster.peer_messages import ReportFrame
from ariacluster_node.peers.mutual_tls import Identity, PeerTls
from ariacluster_node.peers.status_report import Progress, StatusReport
from tests.support.fakes.site import FakeSite, SiteNode, identity_of
from tests.support.peer_http import Server, member_at, served
from tests.support.waiting import until

NODES = 32
DOWNLOADS = 10
PERIOD = 1.0
SETTLE = 2.0
"""Warm-up time in seconds."""

WAYS = ("reports", "reports and overviews")


class Cost(NamedTuple):
    """The leader's CPU seconds, and its bytes in and out, per second."""

    cpu: float
    up: float
    down: float
    reports: float


class BusyNode:
    """A node that finishes two downloads every ten seconds."""

    def __init__(self, number: int) -> None:
        self.id = f"{number:016x}"
        self._jitter = random.Random(number)
        self._seconds = 0
        self._begun = 0
        self._tasks = dict(self._fresh() for _ in range(DOWNLOADS))

    def _fresh(self) -> tuple[str, Progress]:
        self._begun += 1
        return f"{self.id[-4:]}{self._begun:012x}", Progress(attempt=1, total=10**9, connections=5, active=True)

    def report(self) -> StatusReport:
        self._seconds += 1
        for task, progress in self._tasks.items():
            speed = self._jitter.randrange(10**6, 10**7)
            self._tasks[task] = msgspec.structs.replace(progress, completed=progress.completed + speed, speed=speed)
        if self._seconds % 5 == 0:
            del self._tasks[next(iter(self._tasks))]
            self._tasks.update([self._fresh()])
        speed = sum(progress.speed for progress in self._tasks.values())
        return StatusReport(
            node=self.id,
            download_speed=speed,
            upload_speed=self._jitter.randrange(10**5),
            disk_free=10**12 - self._seconds * 10**7,
            disk_total=2 * 10**12,
            cpu=self._jitter.uniform(5, 30),
            memory=self._jitter.uniform(30, 31),
            uptime=1000.0 + self._seconds,
            aria2_version="1.37.0",
            peak_speed=5 * 10**7,
            completion_rate=0.2,
            tasks=dict(self._tasks),
            download_tasks={task_id: progress.speed for task_id, progress in self._tasks.items()},
        )


def traffic(server: Server) -> tuple[int, int]:
    """Return the bytes received and sent on the leader's connections, from Linux's `tcp_info`."""
    came = went = 0
    for connection in server.limiter._connections:
        assert connection.transport
        info = connection.transport.get_extra_info("socket").getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 192)
        acked, received = struct.unpack_from("QQ", info, 120)
        came, went = came + received, went + acked
    return came, went


async def measure(way: str, seconds: float) -> Cost:
    site = FakeSite()
    [leader] = await site.up("a")
    site.clock.monotonic = time.monotonic
    for number in range(NODES):
        name = BusyNode(number).id
        certificate = identity_of(name).certificate
        await site.enroll(msgspec.structs.replace(SiteNode(site, "n").me, id=name, name=name, certificate=certificate))
    stack = AsyncExitStack()
    server = await stack.enter_async_context(served(leader.create_app(), leader.adapters.peer_tls))
    nodes = await asyncio.create_subprocess_exec(
        sys.executable,
        "-m",
        "tests.bench.reports",
        "--nodes",
        server.address,
        "--way",
        way,
        stdin=asyncio.subprocess.PIPE,
    )
    assert nodes.stdin
    ids = [leader.me.id, *(BusyNode(number).id for number in range(NODES))]
    nodes.stdin.write(msgspec.json.encode([identity_of(node) for node in ids]))
    nodes.stdin.close()
    try:
        await until(lambda: len(leader.node_status.reports()) == NODES, timeout=60)
        await asyncio.sleep(SETTLE)
        received, original_update = 0, leader.node_status.update

        def count(report: StatusReport) -> None:
            nonlocal received
            received += 1
            original_update(report)

        leader.node_status.update = count
        came, went = traffic(server)
        cpu, began = time.process_time(), time.monotonic()
        await asyncio.sleep(seconds)
        spent, passed = time.process_time() - cpu, time.monotonic() - began
        came_now, went_now = traffic(server)
        return Cost(spent / passed, (came_now - came) / passed, (went_now - went) / passed, received / passed)
    finally:
        nodes.kill()
        await nodes.wait()
        await stack.aclose()


async def simulate_nodes(api_address: str, way: str) -> None:
    leader, *identities = msgspec.json.decode(sys.stdin.read(), type=list[Identity])
    async with asyncio.TaskGroup() as group:
        for number, peer_tls in enumerate(map(PeerTls, identities)):
            peer_tls.trust({leader.node_id: leader.certificate})
            group.create_task(
                send_reports(
                    member_at(leader.node_id, api_address), peer_tls, BusyNode(number), watching=way != WAYS[0]
                )
            )
            await asyncio.sleep(PERIOD / NODES)


async def send_reports(leader: Member, peer_tls: PeerTls, node: BusyNode, *, watching: bool) -> None:
    peers = HttpPeerClient(peer_tls)
    await peers.start()
    async with peers.report_stream(leader) as stream, asyncio.TaskGroup() as group:

        async def listen() -> None:
            while True:
                await stream.receive()

        group.create_task(listen())
        while True:
            await stream.send(ReportFrame(node.report(), watching))
            await asyncio.sleep(PERIOD)


async def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seconds", type=float, default=20.0, help="duration of each mode")
    parser.add_argument("--nodes", help=argparse.SUPPRESS)
    parser.add_argument("--way", choices=WAYS)
    wanted = parser.parse_args()
    if wanted.nodes:
        await simulate_nodes(wanted.nodes, wanted.way)
        return
    sys.stdout.write(f"{NODES} nodes with {DOWNLOADS} downloads each, once a second, {wanted.seconds:g} s each way\n")
    sys.stdout.write(f"{'way':24}{'reports/s':>12}{'CPU of a core':>16}{'kB/s up':>10}{'kB/s down':>11}\n")
    for way in [wanted.way] if wanted.way else WAYS:
        cost = await measure(way, wanted.seconds)
        sys.stdout.write(
            f"{way:24}{cost.reports:12.1f}{cost.cpu:15.1%} {cost.up / 1000:10.1f}{cost.down / 1000:11.1f}\n"
        )
        sys.stdout.flush()


if __name__ == "__main__":
    asyncio.run(main())
