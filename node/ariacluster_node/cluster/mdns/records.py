"""Build and parse a node's mDNS records, and detect other nodes that announce its id."""

import re
from collections.abc import Iterable, Mapping

import structlog
from zeroconf.asyncio import AsyncServiceInfo

from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.member import host_port, is_name, is_word
from ariacluster_node.cluster.mdns.address_choice import Interface, reachable
from ariacluster_node.peers.node_info import MAX_UNREACHABLE, NodeInfo

log = structlog.get_logger()

SERVICE = "_ariacluster._tcp.local."

TTL_S = 60
"""Lifetime of a node's mDNS records, in seconds. A killed node disappears from the others' lists within 70 s."""

QUERY_INTERVAL_S = 30.0
"""Seconds between queries for this node's own id, to find a node that uses the same id.

Without a query, such a node would announce itself only when it changes.
"""

_FORGET_AFTER_S = 75.0
"""Seconds until a silent node with this node's id is forgotten: a little more than two unanswered queries."""

_MAX_DUPLICATES = 16
"""Limit for the remembered nodes with this node's id. A stranger can announce any number, and a starting node asks each."""

_NODE_ID = re.compile(r"[0-9a-f]{16}")
_CLUSTER_ID = re.compile(r"[0-9a-f]{16}")
_NUMBER = re.compile(r"[1-9][0-9]{0,14}")
"""Matches a number in a TXT record: a port, a count, or a time in ms, which has 13 digits until the year 2286."""

_MAX_MEMBERS = 10_000
_LATEST_MS = 10**15 - 1

_MAX_TEXT_BYTES = 200
"""Limit for a value in a TXT record, such as a name. Key and value together may have 255 bytes (RFC 6763 section 6.1)."""


def entry_name(node_id: str) -> str:
    """Return the DNS-SD instance name under which the node with this id announces itself."""
    return f"{node_id}.{SERVICE}"


def host(node_id: str) -> str:
    """Return the mDNS host name of a node. Each node has its own, because nodes on one machine may use different addresses."""
    return f"ariacluster-{node_id}.local."


def node_of_host(name: str) -> str | None:
    """Return the node id in an mDNS host name that `host` has made, or None for the name of any other machine."""
    found = re.fullmatch(rf"ariacluster-({_NODE_ID.pattern})\.local\.", name.lower())
    return found[1] if found else None


def to_service_info(own: NodeInfo, addresses: list[str]) -> AsyncServiceInfo:
    """Return the records that announce this node. Raises like `to_txt`."""
    return AsyncServiceInfo(
        SERVICE,
        entry_name(own.node_id),
        port=own.port,
        properties=to_txt(own),
        server=host(own.node_id),
        parsed_addresses=addresses,
        host_ttl=TTL_S,
        other_ttl=TTL_S,
    )


def to_txt(own: NodeInfo) -> dict[str, bytes]:
    """Return the TXT properties. A long node name is truncated; other long values raise `InvalidInput`."""
    txt = {
        "id": own.node_id,
        "name": own.node_name.encode()[:_MAX_TEXT_BYTES].decode(errors="ignore"),
        "cluster": own.cluster_name,
        "cid": own.cluster_id,
        "ver": own.version,
        "port": str(own.port),
    }
    numbers = {
        "raft": own.raft_port,
        "n": own.members,
        "created": own.created_at,
        "single": int(own.single_node),
        "inv": int(own.invited),
        "locked": int(own.locked),
        "alone": int(own.standalone),
        "temp": int(own.temporary),
        "new": int(own.is_new),
        "inviting": int(own.inviting),
        "size": own.downloads_log2,
    }
    for key, number in numbers.items():
        if number:
            txt[key] = str(number)
    if own.recovered_from:
        txt["recovered"] = own.recovered_from
    if own.firewall != "linux":
        txt["firewall"] = own.firewall
    # Strangers choose these ids. One that no real cluster has must not make this node's record invalid.
    if unreachable := list(filter(_CLUSTER_ID.fullmatch, own.unreachable)):
        txt["unreachable"] = " ".join(unreachable)
    encoded = {key: value.encode() for key, value in txt.items()}
    if from_txt(entry_name(own.node_id), {k.encode(): v for k, v in encoded.items()}, own.port, own.address) is None:
        raise InvalidInput("cluster.not_announced")
    return encoded


def from_txt(entry: str, txt: Mapping[bytes, bytes | None], port: int | None, address: str) -> NodeInfo | None:
    """Return the node in a TXT record, or None if the record is invalid."""
    node_id = _text(txt, b"id")
    node_name, cluster_name = _text(txt, b"name"), _text(txt, b"cluster")
    cluster_id, version = _text(txt, b"cid"), _text(txt, b"ver")
    if not node_id or not _NODE_ID.fullmatch(node_id) or entry.lower() != entry_name(node_id).lower():
        return None
    if not node_name or not cluster_name or cluster_id is None or version is None:
        return None
    firewall = _text(txt, b"firewall") or "linux"
    if not all(map(is_name, (node_name, cluster_name))) or not all(map(is_word, (cluster_id, version, firewall))):
        return None
    if not port or not 0 < port < 65536 or _text(txt, b"port") != str(port):
        return None
    raft_port, members = _number(txt, b"raft", 65535), _number(txt, b"n", _MAX_MEMBERS)
    created_at, single_node, invited = (
        _number(txt, b"created", _LATEST_MS),
        _number(txt, b"single", 1),
        _number(txt, b"inv", 1),
    )
    recovered_from = _text(txt, b"recovered") if b"recovered" in txt else ""
    if raft_port is None or members is None or created_at is None or single_node is None or invited is None:
        return None
    locked, standalone, temporary = (_number(txt, key, 1) for key in (b"locked", b"alone", b"temp"))
    downloads_log2 = _number(txt, b"size", 64)
    if locked is None or standalone is None or temporary is None or downloads_log2 is None:
        return None
    if recovered_from is None or not is_word(recovered_from):
        return None
    return NodeInfo(
        node_id=node_id,
        node_name=node_name,
        cluster_name=cluster_name,
        cluster_id=cluster_id,
        address=address,
        port=port,
        raft_port=raft_port,
        version=version,
        members=members,
        created_at=created_at,
        single_node=single_node == 1,
        recovered_from=recovered_from,
        invited=invited == 1,
        temporary=temporary == 1,
        locked=locked == 1,
        standalone=standalone == 1,
        downloads_log2=downloads_log2,
        unreachable=tuple(_CLUSTER_ID.findall(_text(txt, b"unreachable") or "")[:MAX_UNREACHABLE]),
        firewall=firewall,
        is_new=_number(txt, b"new", 1) == 1,
        inviting=_number(txt, b"inviting", 1) == 1,
    )


def _number(txt: Mapping[bytes, bytes | None], key: bytes, most: int) -> int | None:
    """Return the number under `key` in a TXT record: 0 if the key is missing, None if it is not from 1 to `most`."""
    if key not in txt:
        return 0
    text = _text(txt, key)
    return int(text) if text and _NUMBER.fullmatch(text) and int(text) <= most else None


def _text(txt: Mapping[bytes, bytes | None], key: bytes) -> str | None:
    """Return the text under `key` in a TXT record, or None if it is missing, too long or not printable UTF-8.

    The entry `key=` is an empty text, while `key` without the equals sign counts as missing.
    """
    value = txt.get(key)
    if value is None or len(value) > _MAX_TEXT_BYTES:
        return None
    try:
        text = value.decode()
    except UnicodeDecodeError:
        return None
    return text if text.isprintable() else None


class DuplicateIds:
    """Detect other nodes that announce this node's id, and ignore echoes of our own announcements."""

    def __init__(self) -> None:
        self._announced: set[str] = set()
        """Every port and address that this node has ever announced. Old ones are kept, because an echo may arrive late."""
        self._seen: dict[str, float] = {}
        """When each other node with this id was last seen (event loop time), by its API address."""
        self._logged: set[str] = set()

    def announce(self, port: int, addresses: Iterable[str]) -> None:
        """Record our own addresses. Call this before announcing them."""
        self._announced |= {str(port), *addresses}

    def add_seen(
        self, node_id: str, port: int, addresses: Iterable[str], interfaces: list[Interface], now: float
    ) -> None:
        """Record an announcement of this node's id, and warn if it comes from another node.

        The addresses are in zeroconf's format, in which an IPv6 address ends with the interface index (`fe80::1%2`).
        """
        theirs = [address for address in addresses if address.partition("%")[0] not in self._announced]
        if not theirs and str(port) in self._announced:
            return
        address = reachable(theirs or addresses, interfaces)
        if address is None:
            return
        api_address = host_port(address, port)
        if api_address not in self._logged and len(self._logged) >= _MAX_DUPLICATES:
            return
        self._seen[api_address] = now
        if api_address not in self._logged:
            self._logged.add(api_address)
            log.warning(
                "another node announces this node's id",
                node=node_id,
                address=api_address,
                hint="was the data folder copied? Every node needs its own.",
            )

    def api_addresses(self, now: float) -> tuple[str, ...]:
        """Return `host:port` of the APIs of recently seen duplicates."""
        return tuple(
            sorted(api_address for api_address, seen_at in self._seen.items() if now - seen_at < _FORGET_AFTER_S)
        )
