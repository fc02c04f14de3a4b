"""The tracker for the peers of a magnet link."""

from ipaddress import ip_address

from ariacluster.domain.documents.torrent import Bencode
from ariacluster_node.gateway.connections import OriginNetwork
from ariacluster_node.gateway.peer_tracker import PeerTracker
from ariacluster_node.gateway.remote_file import ByteRange


async def test_only_peers_on_other_machines_are_announced() -> None:
    async def look_up(host: str) -> list[str]:
        return ["127.0.0.1", "198.51.100.7"] if host == "both.test" else []

    local = ["127.1:22", "0.0.0.0:22", "[::]:22", "[::1]:22", "[::ffff:127.0.0.1]:22", "169.254.169.254:80"]
    invalid = ["198.51.100.9", "198.51.100.9:70000", ":1", "unknown.test:1"]
    tracker = PeerTracker(OriginNetwork(look_up), [*local, *invalid, "both.test:1", "[2001:db8::1]:2"])
    reply = await tracker.announce("?info_hash=x&event=started", ByteRange())
    assert Bencode(b"".join([block async for block in reply.blocks])).read() == {
        b"interval": 1,
        b"peers": ip_address("198.51.100.7").packed + b"\0\1",
        b"peers6": ip_address("2001:db8::1").packed + b"\0\2",
    }
