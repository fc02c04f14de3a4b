"""Parsing of mDNS records. Records that differ from our format are ignored."""

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from ariacluster.domain.errors import InvalidInput
from ariacluster_node.cluster.mdns.records import entry_name, from_txt, to_txt
from ariacluster_node.peers.node_info import NodeInfo

ID = "00000000000000aa"
ENTRY = entry_name(ID)
MINE = NodeInfo(
    node_id=ID,
    node_name="Büro-書斎",
    cluster_name="Zuhause",
    cluster_id="c0ffee",
    address="10.0.0.1",
    port=8000,
    raft_port=8001,
    version="0.1.0",
    members=3,
    created_at=1_790_000_000_000,
    single_node=True,
    recovered_from="deadbeef",
)
TXT: dict[bytes, bytes | None] = {key.encode(): value for key, value in to_txt(MINE).items()}

CLUSTER = {b"n", b"created", b"single", b"recovered"}
"""Optional keys."""


def test_record_round_trip() -> None:
    assert from_txt(ENTRY, TXT, 8000, "10.0.0.1") == MINE


def test_unreachable_clusters_are_announced_unless_their_ids_are_made_up() -> None:
    real = tuple(f"{number:016x}" for number in range(7))
    txt = to_txt(msgspec.structs.replace(MINE, unreachable=("x" * 255, *real)))
    node = from_txt(ENTRY, {key.encode(): value for key, value in txt.items()}, 8000, "10.0.0.1")
    assert node and node.unreachable == real


def test_node_without_a_cluster_round_trip() -> None:
    fresh = NodeInfo(
        node_id=ID,
        node_name="Büro-書斎",
        cluster_name="Zuhause",
        address="10.0.0.1",
        port=8000,
        raft_port=8001,
        version="0.1.0",
    )
    assert from_txt(ENTRY, {k.encode(): v for k, v in to_txt(fresh).items()}, 8000, "10.0.0.1") == fresh
    assert (
        from_txt(ENTRY, {k: v for k, v in TXT.items() if k not in CLUSTER} | {b"cid": b""}, 8000, "10.0.0.1") == fresh
    )
    assert not CLUSTER & {key.encode() for key in to_txt(fresh)}


def test_node_waiting_for_admission_round_trip() -> None:
    guest = NodeInfo(node_id=ID, node_name="n", cluster_name="c", address="10.0.0.1", port=8000, invited=True)
    txt = to_txt(guest)
    assert txt["inv"] == b"1"
    assert from_txt(ENTRY, {k.encode(): v for k, v in txt.items()}, 8000, "10.0.0.1") == guest


def test_record_without_consensus_fields_is_accepted() -> None:
    received = from_txt(ENTRY, {k: v for k, v in TXT.items() if k != b"raft"}, 8000, "10.0.0.1")
    assert received == msgspec.structs.replace(MINE, raft_port=0)
    assert "raft" not in to_txt(msgspec.structs.replace(MINE, raft_port=0))


def test_keys_are_short() -> None:
    """RFC 6763 section 6.4."""
    assert all(len(key) <= 9 for key in TXT)


def test_unknown_keys_are_ignored() -> None:
    assert from_txt(ENTRY, TXT | {b"new": b"\xff"}, 8000, "10.0.0.1") == MINE


@pytest.mark.parametrize("key", [b"id", b"name", b"cluster", b"cid", b"ver", b"port"])
@pytest.mark.parametrize("value", [None, b"\xff\xfe", b"a\x00b", b"\x1b[31m", b"x" * 201, b"x" * 60_000])
def test_garbage_under_any_key_is_ignored(key: bytes, value: bytes | None) -> None:
    assert from_txt(ENTRY, TXT | {key: value}, 8000, "10.0.0.1") is None
    assert from_txt(ENTRY, {k: v for k, v in TXT.items() if k != key}, 8000, "10.0.0.1") is None


@pytest.mark.parametrize(
    ("key", "value"),
    [
        *((b"id", b""), (b"id", b"00000000000000AA"), (b"id", b"00000000000000ab"), (b"id", b"0" * 17)),
        *((b"name", b""), (b"cluster", b""), (b"cid", b"a b"), (b"cid", b"x" * 65), (b"ver", b"<b>")),
        *((b"port", b"0"), (b"port", b"8001"), (b"port", b"+8000"), (b"port", b"08000"), (b"port", b"")),
        *(
            (b"raft", b"0"),
            (b"raft", b"65536"),
            (b"raft", b"08001"),
            (b"raft", b"+8001"),
            (b"raft", b""),
            (b"raft", None),
        ),
        *((b"n", b"0"), (b"n", b"-1"), (b"n", b"10001"), (b"n", b"1e3"), (b"n", b""), (b"n", "٣".encode())),
        *(
            (b"created", b"0"),
            (b"created", b"1" * 16),
            (b"created", b"1.5"),
            (b"created", None),
            (b"created", b"9" * 200),
        ),
        *((b"single", b"0"), (b"single", b"2"), (b"single", b"true"), (b"single", None), (b"single", b"01")),
        *((b"inv", b"0"), (b"inv", b"true"), (b"inv", None), (b"inv", b"")),
        *(
            (b"recovered", b"a b"),
            (b"recovered", b"x" * 65),
            (b"recovered", b"\xff"),
            (b"recovered", None),
            (b"recovered", b"\x1b[31m"),
        ),
    ],
)
def test_invalid_id_name_or_port_is_ignored(key: bytes, value: bytes | None) -> None:
    assert from_txt(ENTRY, TXT | {key: value}, 8000, "10.0.0.1") is None


@pytest.mark.parametrize("port", [None, 0, -1, 65536])
def test_invalid_service_port_is_ignored(port: int | None) -> None:
    assert from_txt(ENTRY, TXT | {b"port": str(port).encode()}, port, "10.0.0.1") is None


def test_entry_under_another_nodes_name_is_ignored() -> None:
    assert from_txt(entry_name("00000000000000bb"), TXT, 8000, "10.0.0.1") is None


@given(st.dictionaries(st.sampled_from(list(TXT)), st.none() | st.binary(max_size=300)), st.none() | st.integers())
def test_parser_never_raises(txt: dict[bytes, bytes | None], port: int | None) -> None:
    from_txt(ENTRY, TXT | txt, port, "10.0.0.1")


def test_long_node_name_is_cut_between_characters() -> None:
    txt = to_txt(NodeInfo(node_id=ID, node_name="a" + "𠀀" * 62, cluster_name="c", address="10.0.0.1", port=1))
    assert txt["name"].decode() == "a" + "𠀀" * 49


UNTELLABLE: list[dict[str, object]] = [
    {"recovered_from": "a b"},
    {"members": -1},
    {"created_at": 10**15},
    {"raft_port": 65536},
]


@pytest.mark.parametrize(
    "bad", [{"cluster_name": "c" * 201}, {"port": 0}, {"node_id": "x"}, {"cluster_name": "a\nb"}, *UNTELLABLE]
)
def test_invalid_node_is_not_announced(bad: dict[str, object]) -> None:
    whole: dict[str, object] = {"node_id": ID, "node_name": "n", "cluster_name": "c", "address": "10.0.0.1", "port": 1}
    with pytest.raises(InvalidInput):
        to_txt(NodeInfo(**(whole | bad)))
