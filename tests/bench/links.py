"""Measure what the links between idle nodes cost: the CPU time of a real cluster with its links, and then without them."""

import argparse
import asyncio
import os
import signal
import sys
import tempfile
import time
from contextlib import AsyncExitStack
from pathlib import Path
from typing import NamedTuple

import psutil

from tests.bench.idle import SETTLE_S, cpu_seconds
from tests.support.nodes import Cluster, Node

NODE_WITH_SWITCH = """
import asyncio, signal
from ariacluster_node.cluster.member_links import MemberLinks
from ariacluster_node.main import main
from ariacluster_node.system.concurrency import race

async def run_until_signal(self, run=MemberLinks.run):
    switched_off = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGUSR2, switched_off.set)
    await race(run(self), switched_off.wait())
    await asyncio.Event().wait()

MemberLinks.run = run_until_signal
main()
"""
"""A node that ends its links on SIGUSR2. It then reaches each member at its main address, so all other work goes on."""


class Cost(NamedTuple):
    """The mean cost of one node. CPU times are shares of a core."""

    connections: float
    process: float
    machine: float
    """Unlike `process`, this includes the kernel's keepalive probes, but also any other program that runs."""


async def measure(nodes: list[Node], seconds: float) -> Cost:
    await Cluster(nodes).whole(timeout=120)
    await asyncio.sleep(SETTLE_S)
    sockets = [one for node in nodes for one in psutil.Process(node.process.pid).net_connections("tcp")]
    connections = sum(one.status == psutil.CONN_ESTABLISHED for one in sockets)
    process_before = sum([await cpu_seconds(node) for node in nodes])
    machine_before = busy_seconds()
    await asyncio.sleep(seconds)
    machine = busy_seconds() - machine_before
    process = sum([await cpu_seconds(node) for node in nodes]) - process_before
    return Cost(connections / len(nodes), process / seconds / len(nodes), machine / seconds / len(nodes))


def busy_seconds() -> float:
    """Return a counter of the time for which all cores have worked. Linux measures idle time, but only samples the rest."""
    return sum(time.monotonic() - core.idle - core.iowait for core in psutil.cpu_times(percpu=True))


async def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--nodes", type=int, default=32)
    parser.add_argument("--seconds", type=float, default=60.0)
    options = parser.parse_args()
    async with AsyncExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        nodes = [Node(f"node{number}", folder, "links") for number in range(options.nodes)]
        for node in nodes:
            node.program = (sys.executable, "-c", NODE_WITH_SWITCH)
            await node.start("--no-mdns", *([] if node is nodes[0] else ["--join", nodes[0].address]))
            stack.push_async_callback(node.kill)
            await node.ready(timeout=120)
        linked = await measure(nodes, options.seconds)
        for node in nodes:
            os.kill(node.process.pid, signal.SIGUSR2)
        unlinked = await measure(nodes, options.seconds)
    links = Cost(*(one - other for one, other in zip(linked, unlinked, strict=True)))
    sys.stdout.write(f"{'each node':15}{'connections':>12}{'CPU, process':>14}{'CPU, machine':>14}\n")
    for name, cost in (("with links", linked), ("without links", unlinked), ("the links", links)):
        sys.stdout.write(f"{name:15}{cost.connections:12.1f}{cost.process:14.2%}{cost.machine:14.2%}\n")


if __name__ == "__main__":
    asyncio.run(main())
