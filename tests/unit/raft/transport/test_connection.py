"""One Raft connection: invalid input, keep-alives and backpressure."""

import pickle
import random
import struct
from collections.abc import Sequence
from itertools import pairwise
from pathlib import Path

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from structlog.testing import capture_logs

from ariacluster_node.raft.transport import connection as connection_module
from ariacluster_node.raft.transport.connection import HANDSHAKE_S, MAX_BACKLOG_BYTES, NOT_A_MEMBER, Hello
from ariacluster_node.raft.transport.connection_pool import CONGESTED_BYTES, MAX_UNAUTHENTICATED
from ariacluster_node.raft.transport.messages import MAX_FRAME_BYTES, Message, TimeoutNow
from tests.support.malicious_peer import Bomb, Mallory
from tests.support.raft.wire import (
    CLUSTER_ID,
    PORT,
    A,
    B,
    C,
    Deaf,
    End,
    Lan,
    Node,
    check_one_link,
    framed,
    piece,
    two,
)


@pytest.fixture
def lan() -> Lan:
    return Lan()


# -- validation ----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("stage", ["raw", "framed", "hello", "frame", "inside a message"])
def test_pickle_closes_the_connection_and_runs_nothing(lan: Lan, tmp_path: Path, stage: str) -> None:
    a, b = two(lan)
    bomb = pickle.dumps(Bomb(tmp_path / "mark"))
    mallory = Mallory(lan, b)
    with capture_logs():
        if stage == "raw":
            mallory.send_raw(bomb)
        elif stage == "framed":
            mallory.send_raw(framed(bomb + bytes(48)))
        elif stage == "hello":
            mallory.frame(bomb)
        elif stage == "frame":
            mallory.enter()
            mallory.frame(bomb)
        else:
            mallory.enter()
            mallory.frame(msgspec.msgpack.encode([[7, msgspec.msgpack.Ext(1, bomb)]]))
    assert mallory.is_out
    assert not (tmp_path / "mark").exists()
    assert b.links.connected == {"a"}
    assert a.events == [("+", "b")]
    check_one_link(lan, a, b)


@pytest.mark.parametrize(
    "garbage",
    [
        b"GET / HTTP/1.1\r\n\r\n",
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03",
        b"\xff\xff\xff\xff",
        struct.pack(">I", 257),
        framed(b"\x82\xa7version\x01\xaacluster_id\xa1\xff"),
        struct.pack(">I", 0),
        framed(bytes(48)),
        framed(bytes(16)),
        framed(random.Random(1).randbytes(100)),
    ],
)
def test_garbage_closes_the_connection_at_once(lan: Lan, garbage: bytes) -> None:
    a, b = two(lan)
    mallory = Mallory(lan, b)
    with capture_logs() as logs:
        mallory.send_raw(garbage)
    assert mallory.is_out
    assert mallory.captured.captured == b""
    assert [line["log_level"] for line in logs] == ["warning"]
    check_one_link(lan, a, b)


@pytest.mark.parametrize(
    "frame",
    [b"\x00", b"\x91\x00", b"\x91\x92\x63\x00", b"\x91" * 100_000, b"\x91\x92\x07\xa1x", b"\xdd\xff\xff\xff\xff"],
)
def test_undecodable_frame_closes_the_connection(lan: Lan, frame: bytes) -> None:
    a, b = two(lan)
    mallory = Mallory(lan, b)
    mallory.enter()
    assert b.links.connected == {"a", "m"}
    mallory.frame(frame)
    assert mallory.is_out
    assert b.events[1:] == [("+", "m"), ("-", "m")]
    check_one_link(lan, a, b)


def test_oversized_frame_is_refused_by_its_header(lan: Lan) -> None:
    _, b = two(lan)
    mallory = Mallory(lan, b)
    mallory.enter()
    mallory.send_raw(struct.pack(">I", MAX_FRAME_BYTES))
    assert not mallory.is_out
    other = Mallory(lan, b, "n", C)
    other.enter()
    other.send_raw(struct.pack(">I", MAX_FRAME_BYTES + 1))
    assert other.is_out
    assert b.links.connected == {"a", "m"}


def test_buffer_holds_at_most_one_frame(lan: Lan) -> None:
    """A peer can make the node buffer only a few bytes before its hello, and one frame after it."""
    _, b = two(lan)
    outsider = Mallory(lan, b)
    outsider.send_raw(struct.pack(">I", 256) + bytes(200))
    held = lan.network.ends[-1].handler
    assert isinstance(held, connection_module.PeerConnection)
    assert len(held._held) == 204
    outsider.send_raw(bytes(1_000_000))
    assert outsider.is_out and len(held._held) == 0


def test_node_of_another_cluster_is_refused(lan: Lan) -> None:
    a, b = lan.node("a", A), lan.node("b", B, cluster_id="other")
    lan.introduce()
    with capture_logs() as logs:
        lan.pass_time(30)
    assert a.events == b.events == []
    assert lan.network.dialed > 20
    assert len(logs) == 4  # on each side, one inbound and one outbound
    assert all("cluster" in line["reason"] for line in logs)


@pytest.mark.parametrize(("attempts", "warnings"), [(3, 0), (20, 1)])
def test_unknown_certificate_is_logged_only_if_it_stays_unknown(lan: Lan, attempts: int, warnings: int) -> None:
    b = lan.node("b", B)
    with capture_logs() as logs:
        for _ in range(attempts):
            Mallory(lan, b)
            accepted = lan.network.ends[-1].handler
            assert accepted is not None
            accepted.lost(NOT_A_MEMBER)
    assert len(logs) == warnings


def test_warning_is_logged_again_after_a_recovery(lan: Lan) -> None:
    b = lan.node("b", B)

    def complaints() -> int:
        with capture_logs() as logs:
            for _ in range(3):
                Mallory(lan, b).frame(b"")
        return len([line for line in logs if line["event"] == "peer rejected"])

    assert complaints() == 1
    assert complaints() == 0
    Mallory(lan, b).enter()
    assert complaints() == 1


@pytest.mark.parametrize(
    ("hello", "reason"),
    [
        ({"version": 2, "requested_by": "from the future"}, "version 2"),
        ({"version": 1, "cluster_id": "", "port": 1}, "another cluster"),
        ({"version": 1, "cluster_id": CLUSTER_ID, "port": 65536}, "is invalid"),
        ({"version": 1, "cluster_id": CLUSTER_ID, "port": -1}, "is invalid"),
        ({"version": 1, "cluster_id": 5, "port": 1}, "is invalid"),
        ({"version": 1}, "is invalid"),
        ([1, "x", 1], "is invalid"),
        (None, "is invalid"),
    ],
)
def test_invalid_hello_is_refused(lan: Lan, hello: object, reason: str) -> None:
    a, b = two(lan)
    with capture_logs() as logs:
        for _ in range(3):
            mallory = Mallory(lan, b)
            mallory.send_raw(framed(msgspec.msgpack.encode(hello)) + framed(bytes(48)))  # in one piece
            assert mallory.is_out
            assert mallory.captured.captured == b""
    (line,) = logs
    assert reason in line["reason"]
    check_one_link(lan, a, b)


def test_connection_to_self_is_dropped(lan: Lan) -> None:
    a = lan.node("a", A)
    a.links.set_address("b", a.address)
    a.links.want({"b"})
    with capture_logs() as logs:
        lan.pass_time(10)
    assert a.events == []
    assert len([line for line in logs if "id of this node" in line["reason"]]) == 1


def test_responder_must_be_the_dialed_node(lan: Lan) -> None:
    a, c = lan.node("a", A), lan.node("c", C)
    a.links.set_address("b", c.address)
    a.links.want({"b"})
    with capture_logs() as logs:
        lan.pass_time(10)
    assert a.events == c.events == []
    assert not [line for line in logs if line["log_level"] == "warning"]


def test_at_most_64_unauthenticated_connections(lan: Lan) -> None:
    a, b = lan.node("a", A), lan.node("b", B)
    with capture_logs() as logs:
        outsiders = [Mallory(lan, b) for _ in range(MAX_UNAUTHENTICATED + 10)]
        lan.network.run()
    assert [outsider.is_out for outsider in outsiders] == [True] * 10 + [False] * MAX_UNAUTHENTICATED
    assert len(logs) == 1
    lan.introduce()
    lan.settle()
    check_one_link(lan, a, b)
    assert sum(outsider.is_out for outsider in outsiders) == 11
    lan.pass_time(HANDSHAKE_S + 0.1)
    assert all(outsider.is_out for outsider in outsiders)
    with capture_logs():
        for _ in range(MAX_UNAUTHENTICATED + 10):
            Mallory(lan, b)
        lan.network.run()
    check_one_link(lan, a, b)
    assert (b.events.count(("+", "a")), b.events.count(("-", "a"))) == (1, 0)  # members don't count toward the limit


def test_handshake_times_out_despite_traffic(lan: Lan) -> None:
    b = lan.node("b", B)
    mallory = Mallory(lan, b)
    greeting = framed(msgspec.msgpack.encode(Hello(1, CLUSTER_ID, 0)))
    for number, _ in enumerate(lan.moments(HANDSHAKE_S - 0.1, step=0.33)):
        mallory.send_raw(greeting[number : number + 1])
    assert not mallory.is_out
    lan.pass_time(0.2)
    assert mallory.is_out


# -- split and incomplete streams ----------------------------------------------------------------------------------


def recorded() -> tuple[list[bytes], list[bytes], list[Message]]:
    """Record the bytes from a (handshake, ping, three frames) and from b (handshake, one frame). a dials."""
    lan = Lan()
    a, b = two(lan)
    sent: list[Message] = [TimeoutNow(1), piece(300), TimeoutNow(3)]
    for message in sent:
        a.links.send("b", message)
        a.links.flush()
    b.links.send("a", TimeoutNow(9))
    b.links.flush()
    lan.network.run()
    end = lan.network.ends[0]
    return end.written, end.other.written, sent


def fresh(*, dialing: bool) -> tuple[Lan, Node, End]:
    """Return a node to play the recording to, and the remote end of its stream."""
    lan = Lan()
    a = lan.node("a", A)
    if dialing:
        lan.network.names[B] = "b"
        lan.network.listeners[f"{B}:{PORT}"] = lambda stream, host: Deaf()
        a.links.set_address("b", f"{B}:{PORT}")
        a.links.want({"b"})
        lan.settle()
        return lan, a, lan.network.ends[1]
    b = lan.node("b", B)
    end = lan.network.connect(A, b.address, Deaf())
    assert end is not None
    return lan, b, end


def feed(lan: Lan, end: End, chunks: Sequence[bytes]) -> None:
    for chunk in chunks:
        if chunk:
            end.write(chunk)
    lan.network.run()


FROM_A, FROM_B, SENT = recorded()
EVENTS_OF_B = [("+", "a"), *(("a", [message]) for message in SENT)]


def test_recording_is_accepted() -> None:
    lan, b, end = fresh(dialing=False)
    feed(lan, end, FROM_A)
    assert b.events == EVENTS_OF_B
    lan, a, end = fresh(dialing=True)
    feed(lan, end, FROM_B)
    assert a.events == [("+", "b"), ("b", [TimeoutNow(9)])]


@given(st.lists(st.integers(1, sum(map(len, FROM_A)) - 1), max_size=30))
def test_stream_can_be_split_anywhere(cuts: list[int]) -> None:
    whole = b"".join(FROM_A)
    lan, b, end = fresh(dialing=False)
    feed(lan, end, [whole[start:stop] for start, stop in pairwise([0, *sorted(cuts), len(whole)])])
    assert b.events == EVENTS_OF_B


def test_stream_can_arrive_byte_by_byte() -> None:
    lan, b, end = fresh(dialing=False)
    feed(lan, end, [bytes([byte]) for byte in b"".join(FROM_A)])
    assert b.events == EVENTS_OF_B


@pytest.mark.parametrize("stop", [0, 3, 4, 20, len(FROM_A[0]), len(FROM_A[0]) + 3])
def test_stream_that_ends_before_the_first_frame_is_not_a_peer(stop: int) -> None:
    lan, b, end = fresh(dialing=False)
    feed(lan, end, [b"".join(FROM_A)[:stop]])
    assert b.events == [] and b.links.connected == frozenset() and b.links.addresses == {}
    end.close()
    lan.network.run()
    assert b.events == []


@settings(max_examples=200)
@given(st.binary(max_size=400), st.integers(0, 4), st.booleans())
def test_garbage_after_a_valid_start(garbage: bytes, genuine: int, from_a: bool) -> None:
    pieces = FROM_A if from_a else FROM_B
    lan, node, end = fresh(dialing=not from_a)
    with capture_logs():
        feed(lan, end, [*pieces[:genuine], garbage])
        lan.pass_time(HANDSHAKE_S + 0.2, step=0.2)
    allowed = EVENTS_OF_B if from_a else [("+", "b"), ("b", [TimeoutNow(9)])]
    seen = [event for event in node.events if event[0] != "-"]
    assert seen == allowed[: len(seen)]
    assert end.other.is_closed


# -- keep-alives and backpressure ----------------------------------------------------------------------------------


def test_idle_connection_pings_every_second(lan: Lan) -> None:
    a, b = two(lan)
    end = lan.network.ends[0]
    before = len(end.written), len(end.other.written)
    lan.pass_time(10)
    assert 9 <= len(end.written) - before[0] <= 10
    assert 9 <= len(end.other.written) - before[1] <= 10
    check_one_link(lan, a, b)


def test_busy_connection_needs_no_pings(lan: Lan) -> None:
    a, _ = two(lan)
    end = lan.network.ends[0]
    before = len(end.written)
    for _ in lan.moments(5, step=0.1):
        a.links.send("b", TimeoutNow(1))
        a.links.flush()
    assert len(end.written) - before == 50


def test_connection_closes_after_three_silent_seconds(lan: Lan) -> None:
    a, b = two(lan)
    lan.network.cut(A, B)
    lan.pass_time(1.9)
    assert a.links.connected and b.links.connected
    lan.pass_time(1.2)
    assert a.events == [("+", "b"), ("-", "b")]
    assert b.events == [("+", "a"), ("-", "a")]


def test_suspend_does_not_time_out_peers(lan: Lan) -> None:
    a, b = two(lan)
    lan.clock.now += 60
    lan.settle()
    lan.pass_time(2)
    assert a.events == [("+", "b")] and b.events == [("+", "a")]
    lan.clock.now += 60
    lan.network.cut(A, B)
    lan.pass_time(3.2)
    assert a.events == [("+", "b"), ("-", "b")]


def test_suspend_does_not_time_out_a_handshake(lan: Lan) -> None:
    b = lan.node("b", B)
    mallory = Mallory(lan, b)
    lan.clock.now += 60
    lan.settle()
    assert not mallory.is_out
    mallory.enter()
    assert b.links.connected == {"m"}


def test_peer_that_does_not_read_is_throttled_then_dropped(lan: Lan) -> None:
    a, b = two(lan)
    end = lan.network.ends[0]
    end.is_stuck = True
    assert not a.links.congested("b")
    assert a.links.congested("nobody")
    sent = 0
    while not a.links.congested("b"):
        a.links.send("b", piece(100_000))
        a.links.flush()
        sent += 1
    assert sent == CONGESTED_BYTES // 100_000 + 1
    while end.unsent < MAX_BACKLOG_BYTES - 200_000:
        a.links.send("b", piece(100_000))
        a.links.flush()
    a.links.tick()
    assert a.links.connected == {"b"}
    lan.clock.now += 0.1
    a.links.tick()
    assert a.links.connected == {"b"}
    for _ in range(3):
        a.links.send("b", piece(100_000))
    lan.clock.now += 0.1
    assert a.events == [("+", "b")]
    a.links.tick()  # queued data counts too
    assert a.events == [("+", "b"), ("-", "b")]
    assert not a.links.send("b", TimeoutNow(1))
    a.links.flush()
    assert b.got("a") == []


def test_behavior_is_deterministic() -> None:
    assert recorded() == recorded()
