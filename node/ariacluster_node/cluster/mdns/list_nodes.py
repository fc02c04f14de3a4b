"""`python -m ariacluster_node.cluster.mdns.list_nodes SECONDS`: list the nodes on the LAN.

The CLI runs this program when it knows no node, so that it need not import zeroconf itself. The program announces nothing. It
prints one JSON object per node as soon as that is found, with `name`, `cluster`, `cluster_id` and `url`.
"""

import asyncio
import contextlib
import sys

import msgspec

from ariacluster_node.cluster.mdns.discovery import ZeroconfDiscovery
from ariacluster_node.peers.node_info import NodeInfo
from ariacluster_node.system import logs

ADDRESSES = ("::", "127.0.0.1")
"""The addresses on which to listen for announcements: all interfaces, and loopback for nodes that listen only there."""

POLL_INTERVAL_S = 0.05


async def discover_nodes(seconds: float) -> None:
    """Print nodes as they are found, for `seconds`."""
    discoveries = [ZeroconfDiscovery(address) for address in ADDRESSES]
    printed: set[str] = set()
    try:
        await asyncio.gather(*(discovery.listen() for discovery in discoveries))
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                while True:
                    for node in (node for discovery in discoveries for node in discovery.nodes()):
                        if node.node_id not in printed:
                            printed.add(node.node_id)
                            sys.stdout.write(_format(node))
                            sys.stdout.flush()
                    await asyncio.sleep(POLL_INTERVAL_S)
    finally:
        for discovery in discoveries:
            await discovery.stop()


def _format(node: NodeInfo) -> str:
    fields = {
        "name": node.node_name,
        "cluster": node.cluster_name,
        "cluster_id": node.cluster_id,
        "url": f"http://{node.api_address}",
    }
    return msgspec.json.encode(fields).decode() + "\n"


if __name__ == "__main__":
    logs.configure("critical", "text")
    with contextlib.suppress(KeyboardInterrupt, BrokenPipeError):
        asyncio.run(discover_nodes(float(sys.argv[1])))
