"""A LAN of two machines and a switch, in network namespaces that die with the test."""

import json
import os
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any, NamedTuple

import pytest

from tests.support.waiting import guard

pytestmark = pytest.mark.integration

NODE = """
import asyncio, json, socket, struct, structlog, sys
import aiohttp
from aiohttp import web
from zeroconf import DNSIncoming
from ariacluster_node.peers.node_info import NodeInfo
from ariacluster_node.system import listening_sockets
from ariacluster_node.cluster.mdns import discovery as module

structlog.configure(logger_factory=structlog.PrintLoggerFactory(sys.stderr))
module.REFRESH_INTERVAL_S = 0.3
goodbyes = set()

class Wire(asyncio.DatagramProtocol):
    def datagram_received(self, data, peer):
        message = DNSIncoming(data)
        if message.is_response():
            goodbyes.update(f"{peer[0]} {record.name}" for record in message.answers() if record.ttl == 0)

async def listen_on_the_wire():
    wire = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    wire.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    wire.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
    wire.bind(("224.0.0.251", 5353))
    group = socket.inet_aton("224.0.0.251") + struct.pack("@ii", 0, socket.if_nametoindex("eth0"))
    wire.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, group)
    await asyncio.get_running_loop().create_datagram_endpoint(Wire, sock=wire)

async def request(api_address):
    try:
        async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(2)) as session:
            async with session.get(f"http://{api_address}/") as response:
                return await response.text()
    except Exception as error:
        return repr(error)

async def main(me, other, bind):
    await listen_on_the_wire()
    app = web.Application()
    async def answer_id(request):
        return web.Response(text=me)
    app.router.add_get("/", answer_id)
    runner = web.AppRunner(app)
    await runner.setup()
    await web.SockSite(runner, listening_sockets.listen(bind, 8000, "API")).start()
    discovery = module.ZeroconfDiscovery(bind)
    await discovery.start(NodeInfo(node_id=me, node_name="Büro", cluster_name="lab", address=bind, port=8000))
    loop = asyncio.get_running_loop()
    end = loop.run_in_executor(None, sys.stdin.read)
    printed = None
    while not end.done():
        found = [node for node in discovery.nodes() if node.node_id == other]
        state = {
            "address": [node.address for node in found],
            "duplicate_ids": discovery.duplicate_ids,
            "goodbyes": sorted(goodbyes),
        }
        if state != printed:
            printed = state
            answers = [await request(node.api_address) for node in found]
            print(json.dumps({**state, "answers": answers}), flush=True)
        await asyncio.sleep(0.01)
    await discovery.stop()
    await runner.cleanup()

asyncio.run(main(*sys.argv[1:]))
"""

A, B = "00000000000000aa", "00000000000000bb"


class Host(NamedTuple):
    """A process that holds a network namespace open."""

    pid: int

    def command(self, *words: str) -> list[str]:
        return [*self.enter("--net"), *words]

    def enter(self, *what: str) -> list[str]:
        user = [] if os.geteuid() == 0 else ["--user", "--preserve-credentials"]
        return ["nsenter", f"--target={self.pid}", *user, *what, "--"]

    def do(self, line: str) -> None:
        subprocess.run(self.command(*line.split()), check=True, capture_output=True, text=True, timeout=guard())

    def ipv6(self, interface: str) -> list[str]:
        known = subprocess.run(
            self.command("ip", "-6", "-json", "address", "show", "dev", interface), check=True, capture_output=True
        )
        return [address["local"] for entry in json.loads(known.stdout) for address in entry.get("addr_info", ())]


class Node:
    """A node on a host. It prints what it discovers whenever that changes."""

    def __init__(self, host: Host, me: str, other: str, bind: str) -> None:
        command = host.command(sys.executable, "-c", NODE, me, other, bind)
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        assert self.process.stdin
        assert self.process.stdout
        self._in, self._out = self.process.stdin, self.process.stdout

    def reads(self, **expected: Any) -> dict[str, Any]:
        """Return the first state that has these values; raise `AssertionError` with the last state if none comes."""
        state: dict[str, Any] = {}
        watchdog = threading.Timer(guard(20), self.process.kill)
        watchdog.start()
        try:
            for line in self._out:
                state = json.loads(line)
                if {key: state[key] for key in expected} == expected:
                    return dict(state)
        finally:
            watchdog.cancel()
        raise AssertionError(f"expected {expected}, got {state}")

    def end(self) -> None:
        self._in.close()
        assert self.process.wait(guard(20)) == 0


@pytest.fixture
def lan() -> Iterator[tuple[Host, Host]]:
    """Two machines and a switch on an isolated subnet, in anonymous namespaces."""
    with ExitStack() as stack:
        hosts: list[Host] = []
        for _ in range(3):
            # `cat` exits when its stdin closes, at the latest with this process. That removes the namespace.
            hold = ["unshare", "--net", "--", "sh", "-c", "echo; exec cat"]
            if os.geteuid() != 0:  # a shared user namespace grants root's capabilities
                hold = [*hosts[0].enter(), *hold] if hosts else ["unshare", "--user", "--map-root-user", *hold[1:]]
            try:
                holder = subprocess.Popen(hold, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
            except FileNotFoundError:
                pytest.skip("unshare is not installed")
            stack.enter_context(holder)
            stack.callback(holder.kill)
            assert holder.stdout
            if not holder.stdout.readline():
                pytest.skip("network namespaces cannot be made here")
            hosts.append(Host(holder.pid))
        switch, *machines = hosts
        try:
            switch.do("ip link add br0 type bridge mcast_snooping 0")
            switch.do("ip link set br0 up")
            for number, machine in enumerate(machines, 1):
                switch.do(f"ip link add port{number} type veth peer name eth0 netns {machine.pid}")
                switch.do(f"ip link set port{number} master br0 up")
                machine.do("ip link set lo up")
                machine.do(f"ip address add 10.77.0.{number}/24 dev eth0")
                machine.do("ip link set eth0 up")
                machine.do("ip link add docker0 type bridge")  # the same on both, as with Docker
                machine.do("ip address add 172.17.0.1/16 dev docker0")
                machine.do("ip link set docker0 up")
        except (FileNotFoundError, subprocess.CalledProcessError) as error:
            pytest.skip(f"no network can be built here: {getattr(error, 'stderr', error)}")
        yield machines[0], machines[1]


@contextmanager
def nodes(*wanted: tuple[Host, str, str, str]) -> Iterator[list[Node]]:
    with ExitStack() as stack:
        made = []
        for host, me, other, bind in wanted:
            node = Node(host, me, other, bind)
            stack.enter_context(node.process)
            stack.callback(node.process.kill)
            made.append(node)
        yield made


@pytest.mark.parametrize("binds", [("0.0.0.0", "::"), ("10.77.0.1", "10.77.0.2")])
def test_machines_discover_each_other_at_their_lan_address(lan: tuple[Host, Host], binds: tuple[str, str]) -> None:
    with nodes((lan[0], A, B, binds[0]), (lan[1], B, A, binds[1])) as (first, second):
        first.reads(address=["10.77.0.2"], answers=[B])
        second.reads(address=["10.77.0.1"], answers=[A])
        first.end()
        second.end()


def test_address_change_is_detected_without_a_goodbye(lan: tuple[Host, Host]) -> None:
    with nodes((lan[0], A, B, "::"), (lan[1], B, A, "::")) as (moving, watching):
        moving.reads(address=["10.77.0.2"])
        watching.reads(address=["10.77.0.1"])
        lan[0].do("ip address add 10.77.0.9/24 dev eth0")
        lan[0].do("ip address del 10.77.0.1/24 dev eth0")
        lan[0].do("ip address replace 10.77.0.9/24 dev eth0")  # removing the primary address removed it too
        assert watching.reads(address=["10.77.0.9"])["goodbyes"] == []
        lan[0].do("ip address del 10.77.0.9/24 dev eth0")
        lan[0].do("ip address add 10.77.0.5/24 dev eth0")
        state = watching.reads(address=["10.77.0.5"], answers=[A])
        assert (state["goodbyes"], state["duplicate_ids"]) == ([], [])
        moving.end()
        while not watching.reads(address=[])["goodbyes"]:  # this fails if no multicast arrives on the link
            pass
        watching.end()


@pytest.mark.slow
def test_discovery_works_without_ipv4(lan: tuple[Host, Host]) -> None:
    """First with only link-local addresses, then with assigned ones. The bridges keep their IPv4 addresses."""
    for number, host in enumerate(lan, 1):
        host.do(f"ip address del 10.77.0.{number}/24 dev eth0")
    with nodes((lan[0], A, B, "::"), (lan[1], B, A, "::")) as (first, second):
        # A link-local address is only usable after duplicate address detection, which takes a second or two.
        answer = first.reads(answers=[B])
        assert answer["address"] == [f"{lan[1].ipv6('eth0')[0]}%eth0"]
        second.reads(address=[f"{lan[0].ipv6('eth0')[0]}%eth0"], answers=[A])
        for number, host in enumerate(lan, 1):
            host.do(f"ip address add fd77::{number}/64 dev eth0 nodad")
        first.reads(address=["fd77::2"], answers=[B])
        second.reads(address=["fd77::1"], answers=[A])
        first.end()
        second.end()


@pytest.mark.slow
def test_duplicate_node_id_is_reported_on_both_machines(lan: tuple[Host, Host]) -> None:
    with nodes((lan[0], A, B, "::"), (lan[1], A, B, "::")) as (first, second):
        first.reads(duplicate_ids=["10.77.0.2:8000"])
        second.reads(duplicate_ids=["10.77.0.1:8000"])
        first.end()
        second.end()
