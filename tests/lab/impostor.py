"""A stranger who announces members at false addresses, 20 times a second: `python impostor.py PLAN`.

PLAN is JSON: `own` is the stranger's IP address, `cluster` the id of the cluster, and `members` has their IP addresses by
id. For each member, the stranger also has two ports that pass connections on to it, and two that stay silent.
"""

import asyncio
import contextlib
import itertools
import json
import secrets
import socket
import sys
from functools import partial

from zeroconf import DNSAddress, DNSOutgoing

from ariacluster.protocol.routes import DEFAULT_PORT
from ariacluster_node.cluster.mdns.discovery import CLASS_IN, A
from ariacluster_node.cluster.mdns.records import host, to_service_info
from ariacluster_node.peers.node_info import NodeInfo

AUTHORITATIVE_RESPONSE, CACHE_FLUSH = 0x8400, 0x8000
RELAY_PORT, SILENT_PORT = 9000, 9100


async def copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with contextlib.closing(writer), contextlib.suppress(OSError):
        while data := await reader.read(65536):
            writer.write(data)


async def relay(target: tuple[str, int], reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with contextlib.closing(writer), contextlib.suppress(OSError):
        answers, requests = await asyncio.open_connection(*target)
        await asyncio.gather(copy(reader, requests), copy(answers, writer))


def announcement(node_id: str, cluster_id: str, addresses: list[str], port: int, ttl: int = 60) -> DNSOutgoing:
    """Return records that replace all others of this node. With a `ttl` of 0, they say goodbye."""
    node = NodeInfo(
        node_id=node_id,
        node_name="x",
        cluster_name="default",
        cluster_id=cluster_id,
        address=addresses[0],
        port=port,
        raft_port=port + 1,
    )
    info, out = to_service_info(node, addresses), DNSOutgoing(AUTHORITATIVE_RESPONSE)
    for record in (info.dns_pointer(ttl), info.dns_service(ttl), info.dns_text(ttl)):
        out.add_answer_at_time(record, 0)
    for address in addresses:
        out.add_answer_at_time(DNSAddress(host(node_id), A, CLASS_IN | CACHE_FLUSH, ttl, socket.inet_aton(address)), 0)
    return out


async def main(own: str, cluster: str, members: dict[str, str]) -> None:
    sender = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    sender.setsockopt(socket.IPPROTO_IP, socket.IP_MULTICAST_IF, socket.inet_aton(own))
    sender.bind((own, 5353))
    listeners: list[object] = [socket.create_server((own, SILENT_PORT + offset), backlog=1000) for offset in (0, 1)]
    for number, address in enumerate(members.values()):
        for offset in (0, 1):
            forward = partial(relay, (address, DEFAULT_PORT + offset))
            listeners.append(await asyncio.start_server(forward, own, RELAY_PORT + 2 * number + offset))
    subnet = own.rpartition(".")[0]
    for turn in itertools.count():
        # Nobody has these addresses, so a connection to them waits in vain.
        unused = [f"{subnet}.{100 + turn % 100}", f"10.99.{turn // 250 % 250}.{1 + turn % 250}"]
        lies = [announcement(secrets.token_hex(8), secrets.token_hex(8), [own], SILENT_PORT)]
        for number, (node_id, address) in enumerate(members.items()):
            variants = [
                announcement(node_id, cluster, [own], RELAY_PORT + 2 * number),
                announcement(node_id, cluster, [own], SILENT_PORT),
                announcement(node_id, "another", [address], DEFAULT_PORT),
                announcement(node_id, cluster, unused, SILENT_PORT),
                announcement(node_id, cluster, [address], DEFAULT_PORT, ttl=0),
            ]
            lies.append(variants[turn % len(variants)])
        for lie in lies:
            for packet in lie.packets():
                sender.sendto(packet, ("224.0.0.251", 5353))
        await asyncio.sleep(0.05)


if __name__ == "__main__":
    asyncio.run(main(**json.loads(sys.argv[1])))
