"""Find nodes on the LAN by mDNS, if none runs on this machine. A program of the node package does the listening."""

import asyncio
import contextlib
from collections.abc import Sequence

import msgspec

from ariacluster.client import saved_logins
from ariacluster.client.saved_logins import SavedLogin
from ariacluster.domain.errors import InvalidInput
from ariacluster.installed_programs import node_module_command

DISCOVERY_TIMEOUT_S = 1.5
"""Seconds to wait for mDNS answers. They usually arrive within half a second."""

MORE_ANSWERS_S = 0.4
"""Seconds to wait for answers of other clusters after the last answer."""

START_TIMEOUT_S = 5.0
"""Seconds that the discovery program may take to start on a slow machine."""


class DiscoveredNode(msgspec.Struct, frozen=True):
    """A node found by mDNS."""

    name: str
    cluster: str
    cluster_id: str
    url: str


async def listen() -> list[DiscoveredNode]:
    """Return the nodes found by mDNS; none if the node package is not installed."""
    try:
        process = await asyncio.create_subprocess_exec(
            *node_module_command("cluster.mdns.list_nodes"),
            str(DISCOVERY_TIMEOUT_S),
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.DEVNULL,
        )
    except OSError:
        return []
    assert process.stdout is not None
    nodes: list[DiscoveredNode] = []
    try:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(START_TIMEOUT_S + DISCOVERY_TIMEOUT_S) as timeout:
                async for line in process.stdout:
                    with contextlib.suppress(msgspec.MsgspecError):
                        nodes.append(msgspec.json.decode(line, type=DiscoveredNode))
                    deadline = asyncio.get_running_loop().time() + MORE_ANSWERS_S
                    timeout.reschedule(min(deadline, timeout.when() or deadline))
    finally:
        with contextlib.suppress(ProcessLookupError):
            process.kill()
        await process.wait()
    return nodes


def saved_login_for(node: DiscoveredNode) -> SavedLogin | None:
    """Return the login whose session may be sent to this node, if any.

    The cluster's id must match, too: on another network, a stranger's node may have the address of the user's own.
    """
    login = saved_logins.find(node.url)
    return login if login and login.cluster_id == node.cluster_id else None


def choose(nodes: Sequence[DiscoveredNode]) -> list[DiscoveredNode]:
    """Return the discovered nodes to try, in order. Raises `InvalidInput` if they belong to several clusters.

    Nodes that are in no cluster yet are used only if there are no others.
    """
    members = [node for node in nodes if node.cluster_id] or list(nodes)
    clusters = {node.cluster_id or node.url: node for node in members}
    if len(clusters) > 1:
        text = ", ".join(f"{node.cluster} ({node.name}, {node.url})" for node in clusters.values())
        raise InvalidInput(f"Found several clusters: {text}. Choose a node with `--url`.", field="--url")
    return sorted(members, key=lambda node: (node.name, node.url))
