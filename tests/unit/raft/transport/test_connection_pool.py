"""Dialing, duplicate connections and callbacks, without sockets or a real clock."""

import random
from itertools import pairwise

import pytest

from ariacluster_node.raft.transport.connection import HANDSHAKE_S
from ariacluster_node.raft.transport.connection_pool import LARGER_WAITS_S, MAX_HANDSHAKES, STALLED_AFTER_S
from ariacluster_node.raft.transport.messages import MAX_FRAME_BYTES, TimeoutNow, encode
from tests.support.raft.wire import PORT, A, B, C, Deaf, Lan, Node, check_one_link, live, piece, two


@pytest.fixture
def lan() -> Lan:
    return Lan()


# -- messages ------------------------------------------------------------------------------------------------------


def test_messages_go_both_ways_in_order(lan: Lan) -> None:
    a, b = two(lan)
    for number in range(5):
        assert a.links.send("b", TimeoutNow(number))
        assert b.links.send("a", TimeoutNow(10 + number))
        lan.network.run()
        assert b.got("a") == []  # not before flush
        a.links.flush()
        b.links.flush()
        lan.network.run()
        break
    assert b.got("a") == [TimeoutNow(0)]
    for number in range(1, 5):
        a.links.send("b", TimeoutNow(number))
    a.links.flush()
    lan.network.run()
    assert b.got("a") == [TimeoutNow(number) for number in range(5)]
    assert a.got("b") == [TimeoutNow(10)]
    assert [len(about) for what, about in b.events if what == "a" and isinstance(about, list)] == [
        1,
        4,
    ]  # one frame per flush
    assert not a.links.send("c", TimeoutNow(1))
    a.links.flush()
    lan.network.run()
    assert len(b.got("a")) == 5


def test_large_batch_is_split_into_frames(lan: Lan) -> None:
    a, b = two(lan)
    sent = [piece(200_000, offset) for offset in range(11)]
    for message in sent:
        a.links.send("b", message)
    assert a.links.congested("b")
    a.links.flush()
    assert not a.links.congested("b")
    lan.network.run()
    assert b.got("a") == sent
    assert [len(about) for _, about in b.events[1:] if isinstance(about, list)] == [5, 5, 1]


def test_message_fits_a_frame_or_is_refused(lan: Lan) -> None:
    a, b = two(lan)
    health = len(encode([piece(70_000)])) - 70_000
    biggest = piece(MAX_FRAME_BYTES - health - 4)
    with pytest.raises(ValueError):
        a.links.send("b", piece(MAX_FRAME_BYTES))
    a.links.send("b", biggest)
    a.links.send("b", TimeoutNow(1))
    a.links.flush()
    lan.network.run()
    assert b.got("a") == [biggest, TimeoutNow(1)]


# -- dialing -------------------------------------------------------------------------------------------------------


def test_smaller_id_dials_at_once(lan: Lan) -> None:
    a, b = two(lan)
    assert lan.network.dialed == 1
    lan.pass_time(10)
    assert lan.network.dialed == 1
    assert a.events == [("+", "b")] and b.events == [("+", "a")]


def test_larger_id_dials_after_a_delay(lan: Lan) -> None:
    a, b = lan.node("a", A), lan.node("b", B)
    b.links.set_address("a", a.address)
    b.links.want({"a"})
    lan.pass_time(LARGER_WAITS_S - 0.1)
    assert lan.network.dialed == 0
    lan.pass_time(0.2)
    assert a.links.connected == {"b"} and b.links.connected == {"a"}
    assert a.links.addresses == {"b": b.address}  # from the hello
    b.die()
    lan.network.run()
    assert a.events == [("+", "b"), ("-", "b")]


def test_larger_id_waits_again_after_a_loss(lan: Lan) -> None:
    a, b = two(lan)
    lan.pass_time(5)
    a.die()
    lan.settle()
    before = lan.network.dialed
    lan.pass_time(LARGER_WAITS_S - 0.1)
    assert b.events == [("+", "a"), ("-", "a")]
    assert lan.network.dialed == before
    lan.pass_time(0.2)
    assert lan.network.dialed == before + 1


def test_smaller_id_dials_again_at_once_after_a_loss(lan: Lan) -> None:
    a, b = two(lan)
    lan.pass_time(5)
    lan.network.ends[1].close()
    lan.network.run()
    assert a.events == [("+", "b"), ("-", "b")]
    lan.settle()  # at the same moment
    assert a.links.connected == b.links.connected ^ {"a", "b"} == {"b"}


def test_dial_backoff_grows_up_to_a_limit(lan: Lan) -> None:
    a = lan.node("a", A)
    a.links.set_address("b", f"{B}:{PORT}")
    a.links.want({"b", "a", "of unknown address"})
    times: list[float] = []
    for now in lan.moments(20, step=0.01):
        if len(times) < lan.network.dialed:
            times.append(now)
    waits = [after - before for before, after in pairwise(times)]
    assert all(0.14 <= wait <= 0.3 for wait in waits[:1])
    assert waits[:4] == sorted(waits[:4])
    assert all(1.4 <= wait <= 2.1 for wait in waits[4:])
    assert len({round(wait, 2) for wait in waits[4:]}) > 3  # jitter


def test_hanging_dial_times_out(lan: Lan) -> None:
    a, b = lan.node("a", A), lan.node("b", B)
    lan.network.cut(A, B)
    a.links.set_address("b", b.address)
    a.links.want({"b"})
    lan.pass_time(4.2)
    assert lan.network.dialed == 2  # the first timed out after 4 s
    lan.network.heal()
    lan.settle()
    assert a.links.connected == {"b"}
    assert len(live(lan, a, b)) == 1  # the first opened late and was closed


def test_new_address_is_tried_at_once(lan: Lan) -> None:
    a, b = lan.node("a", A), lan.node("b", B)
    a.links.set_address("b", f"{C}:1")
    a.links.want({"b"})
    lan.pass_time(8)
    a.links.set_address("b", b.address)
    lan.settle()
    assert a.links.connected == {"b"}


@pytest.mark.parametrize("name", ["a", "c"])
def test_peer_is_dialed_at_once_after_the_backoff_is_reset(lan: Lan, name: str) -> None:
    node = lan.node(name, A)
    node.links.set_address("b", f"{B}:{PORT}")
    node.links.want({"b"})
    lan.pass_time(8)
    lan.node("b", B)
    node.links.reset_backoff()
    lan.settle()
    assert node.links.connected == {"b"}


def test_new_address_cancels_the_dial_to_the_old_one(lan: Lan) -> None:
    a, b = lan.node("a", A), lan.node("b", B)
    lan.network.cut(A, C)
    a.links.set_address("b", f"{C}:{PORT}")
    a.links.want({"b"})
    lan.settle()
    assert len(lan.network.dials) == 1
    a.links.set_address("b", b.address)
    lan.settle()
    assert a.links.connected == {"b"}
    lan.network.heal()
    lan.pass_time(1)
    check_one_link(lan, a, b)


def test_repeated_address_changes_nothing(lan: Lan) -> None:
    a = lan.node("a", A)
    a.links.want({"b"})
    for _ in lan.moments(10):
        a.links.set_address("b", f"{B}:{PORT}")
    assert 6 <= lan.network.dialed <= 12


def test_unwanted_peer_is_not_dialed(lan: Lan) -> None:
    a, b = lan.node("a", A), lan.node("b", B)
    a.links.set_address("b", b.address)
    lan.pass_time(3)
    assert lan.network.dialed == 0
    a.links.want({"b"})
    lan.network.cut(A, B)
    lan.tick()
    a.links.want(set())
    lan.network.heal()
    lan.pass_time(3)
    assert a.links.connected == b.links.connected == frozenset()
    a.links.want({"b"})
    lan.settle()
    assert a.links.connected == {"b"}
    a.links.want(set())
    lan.pass_time(5)
    assert a.links.connected == {"b"}  # the other one may want it


def test_removed_member_is_not_dialed(lan: Lan) -> None:
    a, b = two(lan)
    a.removed.add("b")
    b.die()
    lan.pass_time(10)
    assert lan.network.dialed == 1


def test_all_peers_can_be_wanted(lan: Lan) -> None:
    a, b, c = lan.node("a", A), lan.node("b", B), lan.node("c", C)
    a.links.set_address("b", b.address)
    a.links.want(None)
    lan.settle()
    assert a.links.connected == {"b"}
    a.links.set_address("c", c.address)
    a.links.set_address("a", a.address)
    lan.settle()
    assert a.links.connected == {"b", "c"}
    assert lan.network.dialed == 2


def test_node_that_does_not_listen_has_no_address(lan: Lan) -> None:
    a, b = lan.node("a", A, port=0), lan.node("b", B)
    a.links.set_address("b", b.address)
    a.links.want({"b"})
    lan.settle()
    assert b.links.connected == {"a"} and b.links.addresses == {}


def test_ipv6_address_is_bracketed(lan: Lan) -> None:
    a, b = lan.node("a", "fe80::1%2"), lan.node("b", B)
    a.links.set_address("b", b.address)
    a.links.want({"b"})
    lan.settle()
    assert b.links.addresses == {"a": f"[fe80::1%2]:{PORT}"}


# -- duplicate connections -----------------------------------------------------------------------------------------


def both_dialing() -> tuple[Lan, Node, Node]:
    lan = Lan()
    a, b = lan.node("a", A), lan.node("b", B)
    lan.network.cut(A, B)
    lan.introduce()
    lan.pass_time(1.1)
    lan.network.heal()
    assert len(lan.network.dials) == 2
    return lan, a, b


def test_both_dial_at_once_in_all_interleavings() -> None:
    """Depth-first search over every order of dials, data and closes. Each connection keeps its own order."""
    pending: list[list[int]] = [[]]
    ways, kept = 0, set()
    while pending:
        path = pending.pop()
        lan, a, b = both_dialing()
        for choice in path:
            lan.network.steps()[choice]()
        while steps := lan.network.steps():
            pending += [[*path, other] for other in range(1, len(steps))]
            path = [*path, 0]
            steps[0]()
        ways += 1
        kept.add(live(lan, a, b)[0].host if live(lan, a, b) else "none")
        check_one_link(lan, a, b)
        assert a.events.count(("-", "b")) == 0  # the winning side never switches
        assert b.events.count(("-", "a")) <= 1
    assert ways > 100
    assert A in kept


def test_both_dial_at_once_in_lockstep() -> None:
    """The connection of the smaller id wins."""
    lan, a, b = both_dialing()
    while steps := lan.network.steps():
        for step in steps:
            step()
    assert live(lan, a, b)[0].host == A
    check_one_link(lan, a, b)


@pytest.mark.parametrize("seed", range(150))
@pytest.mark.medium
def test_connection_is_established_after_any_faults(seed: int) -> None:
    rng = random.Random(seed)
    lan = Lan()
    lan.node("a", A)
    lan.node("b", B)
    lan.node("c", C)
    lan.introduce()
    hosts = {"a": A, "b": B, "c": C}
    for _ in range(300):
        match rng.choices(
            ["step", "tick", "time", "cut", "heal", "reset", "restart", "say", "swap"], [60, 12, 12, 1, 2, 2, 1, 8, 1]
        )[0]:
            case "step":
                steps = lan.network.steps()
                if steps:
                    rng.choice(steps)()
            case "tick":
                rng.choice(lan.nodes).links.tick()
            case "time":
                lan.clock.now += rng.choice([0.01, 0.2, 0.9])
            case "cut":
                lan.network.cut(*rng.sample([A, B, C], 2))
            case "heal":
                lan.network.heal()
            case "reset":
                if lan.network.ends:
                    rng.choice(lan.network.ends).close()
            case "restart":
                old = rng.choice(lan.nodes)
                old.die(silently=rng.random() < 0.5)
                lan.node(old.name, hosts[old.name])
                lan.introduce()
            case "say":
                node = rng.choice(lan.nodes)
                for peer in node.links.connected:
                    node.links.send(peer, TimeoutNow(1))
                node.links.flush()
            case "swap":
                rng.choice(lan.nodes).links.want(rng.sample(["a", "b", "c"], 2))
    lan.network.heal()
    lan.introduce()
    for node in lan.nodes:
        node.links.want({"a", "b", "c"})
    lan.pass_time(7)
    for node in lan.nodes:
        node.check()
        assert node.links.connected == {"a", "b", "c"} - {node.name}
    lan.pass_time(HANDSHAKE_S)  # A handshake with a dead node lasts that long.
    assert [len(node.ends()) for node in lan.nodes] == [2, 2, 2]


@pytest.mark.parametrize("is_silent", [False, True])
def test_restarted_peer_is_accepted(lan: Lan, is_silent: bool) -> None:
    a, b = two(lan)
    lan.pass_time(5)
    a.die(silently=is_silent)
    lan.settle()
    a = lan.node("a", A)
    lan.introduce()
    lan.pass_time(0.1)
    assert a.links.connected == {"b"}
    assert b.events == [("+", "a"), ("-", "a"), ("+", "a")]
    check_one_link(lan, a, b)


def test_peer_reconnects_after_a_power_failure(lan: Lan) -> None:
    """The smaller id's half-open connection outranks new ones from the larger id until it times out."""
    a, b = two(lan)
    lan.pass_time(5)
    b.die(silently=True)
    b = lan.node("b", B)
    lan.introduce()
    lan.pass_time(3.2)
    assert a.links.connected == {"b"}
    check_one_link(lan, a, b)


@pytest.mark.parametrize("seconds", [2.0, 3.5, 5.0, 30.0])
@pytest.mark.parametrize("phase", [0.0, 0.45, 0.95, 1.4, 1.9])
def test_partition_heals_in_four_seconds(lan: Lan, seconds: float, phase: float) -> None:
    a, b = two(lan)
    lan.pass_time(2 + phase)
    lan.network.cut(A, B)
    lan.pass_time(seconds + phase)
    if seconds > 3:
        assert a.links.connected == b.links.connected == frozenset()
    lan.network.heal()
    lan.pass_time(4)
    check_one_link(lan, a, b)


def test_nodes_with_a_duplicate_id_back_off(lan: Lan) -> None:
    """Each replaces the other's connection, but with the same backoff as after failed dials."""
    z = lan.node("z", A)
    for host in (B, C):
        twin = lan.node("b", host)
        twin.links.set_address("z", z.address)
        twin.links.want({"z"})
    lan.pass_time(20)
    assert 10 < lan.network.dialed < 50
    z.check()


# -- callbacks -----------------------------------------------------------------------------------------------------


def one_chunk(a: Node, lan: Lan) -> None:
    """Three frames of `a` arrive in one piece."""
    for number in range(3):
        a.links.send("b", TimeoutNow(number))
        a.links.flush()
    inbox = lan.network.ends[1].incoming
    whole = b"".join(data or b"" for data in inbox)
    inbox.clear()
    inbox.append(whole)
    lan.network.run()


def test_closed_connection_delivers_no_more_messages(lan: Lan) -> None:
    a, b = two(lan)
    b.react = lambda what, about: b.links.close() if what == "a" else None
    one_chunk(a, lan)
    assert b.events == [("+", "a"), ("a", [TimeoutNow(0)]), ("-", "a")]
    lan.pass_time(5)
    assert b.events[3:] == [] and b.links.connected == frozenset()


def test_callback_exception_propagates_and_leaves_a_valid_state(lan: Lan) -> None:
    a, b = two(lan)

    def fail(what: str, about: object) -> None:
        if about == [TimeoutNow(0)]:
            raise LookupError

    b.react = fail
    with pytest.raises(LookupError):
        one_chunk(a, lan)
    assert b.links.connected == {"a"}
    a.links.send("b", TimeoutNow(3))
    a.links.flush()
    lan.network.run()
    assert b.got("a") == [TimeoutNow(number) for number in range(4)]


def test_on_disconnected_exception_leaks_no_connection(lan: Lan) -> None:
    a, b = two(lan)
    a.die(silently=True)
    a = lan.node("a", A)

    def fail(what: str, about: object) -> None:
        if what == "-":
            raise LookupError

    b.react = fail
    lan.introduce()
    with pytest.raises(LookupError):
        lan.settle()
    b.react = lambda what, about: None
    lan.pass_time(4)
    check_one_link(lan, a, b)


def test_callback_may_answer_at_once(lan: Lan) -> None:
    a, b = two(lan)

    def answer(what: str, about: object) -> None:
        if what == "a":
            b.links.send("a", TimeoutNow(99))
            b.links.flush()

    b.react = answer
    a.links.send("b", TimeoutNow(1))
    a.links.flush()
    lan.network.run()
    assert a.got("b") == [TimeoutNow(99)]


def test_after_close_nothing_is_open(lan: Lan) -> None:
    a, b = two(lan)
    lan.node("c", C)
    lan.introduce()
    lan.network.cut(A, C)
    lan.tick()
    a.links.close()
    a.links.close()
    assert a.events == [("+", "b"), ("-", "b")]
    lan.network.heal()
    lan.pass_time(10)
    assert a.ends() == []
    assert a.events == [("+", "b"), ("-", "b")]
    assert b.links.connected == {"c"}
    assert not a.links.send("b", TimeoutNow(1))


def test_close_closes_all_even_if_a_callback_raises(lan: Lan) -> None:
    a, _ = two(lan)
    lan.node("c", C)
    lan.introduce()
    lan.settle()
    assert a.links.connected == {"b", "c"}

    def fail(what: str, about: object) -> None:
        raise LookupError

    a.react = fail
    with pytest.raises(LookupError):
        a.links.close()
    assert a.ends() == []


# -- large clusters ------------------------------------------------------------------------------------------------


def with_silent_peers(lan: Lan, count: int) -> tuple[Node, list[str]]:
    """Return a node that knows this many peers, which accept connections but don't answer, and the ids of these."""
    a, peers = lan.node("a", A), [f"peer{number}" for number in range(count)]
    for peer in peers:
        lan.network.listeners[f"{peer}:{PORT}"] = lambda *_: Deaf()
        a.links.set_address(peer, f"{peer}:{PORT}")
    return a, peers


def test_slow_handshakes_are_limited_and_not_thrown_away(lan: Lan) -> None:
    a, _ = with_silent_peers(lan, 30)
    a.links.want(None)
    lan.pass_time(STALLED_AFTER_S - 0.1)
    assert lan.network.dialed == MAX_HANDSHAKES
    lan.pass_time(STALLED_AFTER_S)
    assert lan.network.dialed == 2 * MAX_HANDSHAKES, "frozen peers don't hold up the others for long"
    assert all(end.is_live for end in lan.network.ends)


def test_spare_peers_wait_for_the_needed_ones_and_go_one_by_one(lan: Lan) -> None:
    a, peers = with_silent_peers(lan, 30)
    a.links.want(peers[-3:], with_spares=True)
    lan.pass_time(STALLED_AFTER_S + 1)
    dialed = [end.other.host for end in lan.network.ends[::2]]
    assert dialed == [*peers[-3:], *peers[:2]]


def test_dead_peer_fails_to_connect_but_slow_or_waiting_ones_do_not(lan: Lan) -> None:
    a, peers = with_silent_peers(lan, 3)
    lan.network.cut(A, peers[0])
    a.links.want([], with_spares=True)
    for _ in lan.moments(2 * HANDSHAKE_S):
        assert [peer for peer in peers if a.links.fails_to_connect(peer)] == peers[:1]
