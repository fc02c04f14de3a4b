"""The rules for choosing voters."""

import pytest
from msgspec.structs import replace

from ariacluster_node.cluster.voter_selection import (
    REPLACE_S,
    STABLE_S,
    UNRESPONSIVE_S,
    PeerStatus,
    PromoteVoter,
    RemoveVoter,
    TransferLeadership,
    next_voter_change,
    voter_count,
    with_paths,
)
from tests.support.missing_paths import missing_path


def node(name: str, what: str = "") -> PeerStatus:
    """Return a stable learner, modified by the words in `what`.

    `voter`, `silent` (for `REPLACE_S`), `absent` (just now), `new` (not stable yet), `gone` (no longer a member),
    `resigned` (it has given up its vote), `desktop`, `laptop`, `old` (up for longer than the others).
    """
    words = what.split()
    assert set(words) <= {"voter", "silent", "absent", "new", "gone", "resigned", "desktop", "laptop", "old"}
    away = "silent" in words or "absent" in words
    return PeerStatus(
        node=name,
        voter="voter" in words,
        member="gone" not in words,
        connected=not away,
        silent_for=REPLACE_S if "silent" in words else UNRESPONSIVE_S if away else 0.1,
        steady_for=0.0 if away else STABLE_S - 0.1 if "new" in words else STABLE_S,
        vote_released="resigned" in words,
        machine="laptop" if "laptop" in words else "desktop" if "desktop" in words else "server",
        booted_at=1 if "old" in words else 2,
    )


def step(*nodes: PeerStatus) -> str:
    """Return the decision of leader `l`, in two words."""
    match next_voter_change("l", nodes):
        case PromoteVoter(requested_by):
            return f"promote {requested_by}"
        case RemoveVoter(requested_by):
            return f"remove {requested_by}"
        case TransferLeadership(successor):
            return f"hand over to {successor}"
    return "nothing"


L, A, B, C, D = (node(name, "voter") for name in "labcd")
LEADER_GONE = node("l", "voter gone")
LEADER_RESIGNED = node("l", "voter resigned")


def test_leader_that_is_out_of_files_hands_over_and_does_not_get_the_lead_back() -> None:
    stuck_leader, stuck_voter = (replace(peer, is_out_of_files=True) for peer in (L, A))
    assert step(stuck_leader, stuck_voter, B) == "hand over to b"
    assert step(stuck_leader, stuck_voter, node("b", "voter absent")) == "nothing"
    assert step(L, stuck_voter, B) == "nothing"
    assert step(stuck_leader, node("x", "laptop")) == "promote x"
    assert step(stuck_leader, node("x", "voter laptop")) == "hand over to x"
    assert step(node("l", "voter laptop"), replace(node("x"), is_out_of_files=True)) == "nothing"


def test_voter_count() -> None:
    assert [voter_count(members) for members in range(11)] == [1, 1, 1, 3, 3, 5, 5, 5, 5, 5, 5]


@pytest.mark.parametrize(
    ("what", "nodes", "decided"),
    [
        ("alone", [L], "nothing"),
        ("a second, steady", [L, node("x")], "nothing"),
        ("a second, still new", [L, node("x", "new")], "nothing"),
        ("a second, away again", [L, node("x", "absent")], "nothing"),
        ("two vote", [L, A], "remove a"),
        ("a third", [L, A, node("x")], "promote x"),
        ("the smallest of two learners", [L, A, node("y"), node("x")], "promote x"),
        ("the steady one of two", [L, A, node("y"), node("x", "new")], "promote y"),
        ("a third, still new", [L, A, node("x", "new")], "promote x"),
        ("a second and a third, both new", [L, node("x", "new"), node("y", "new")], "promote x"),
        ("three of four vote", [L, A, B, node("x")], "nothing"),
        ("five members", [L, A, B, node("w"), node("x")], "promote w"),
        ("five of seven", [L, A, B, C, D, node("x"), node("y")], "nothing"),
        ("a learner that is not written down yet", [L, A, node("x", "gone")], "remove a"),
        ("silence alone", [L, A, node("b", "voter silent")], "nothing"),
        ("silence, and no learner is steady", [L, A, node("b", "voter silent"), node("x", "new")], "nothing"),
        ("silence that is short", [L, A, node("b", "voter absent"), node("x")], "nothing"),
        ("silence, and a learner is steady", [L, A, node("b", "voter silent"), node("x")], "promote x"),
        ("then the silent one goes", [L, A, node("b", "voter silent"), node("x", "voter")], "remove b"),
        ("unless it is back, then the last of them", [L, A, B, node("x", "voter")], "remove x"),
        ("one that was taken off", [L, A, node("b", "voter gone"), node("x")], "remove b"),
        ("one that was taken off, and is silent", [L, A, node("b", "voter gone silent")], "remove b"),
        (
            "one that was taken off, while too many are away",
            [L, node("a", "voter absent"), node("b", "voter gone")],
            "remove a",
        ),
        ("two of two, one taken off", [L, node("a", "voter gone silent")], "remove a"),
        ("the leader was taken off", [LEADER_GONE, A, B], "hand over to a"),
        ("the leader, without other voters", [LEADER_GONE, node("x")], "promote x"),
        ("the leader, and no voter is there", [LEADER_GONE, node("a", "voter absent")], "remove a"),
        ("six members, all vote", [L, A, B, C, D, node("x", "voter")], "remove x"),
        ("six members, the silent of six", [L, node("a", "voter silent"), B, C, D, node("x", "voter")], "remove a"),
        ("six members, the absent of six", [L, A, node("b", "voter absent"), C, D, node("x", "voter")], "remove b"),
        (
            "six members, silent before absent",
            [L, node("a", "voter silent"), node("b", "voter absent"), C, D, node("x", "voter")],
            "remove a",
        ),
        (
            "six members, and hardly anybody is there",
            [L, *(node(name, "voter absent") for name in "abcd"), node("x", "voter")],
            "nothing",
        ),
        ("one member is left of two", [L, node("a", "voter gone")], "remove a"),
        ("never the leader, whatever it is called", [L, A, B, C], "remove c"),
        ("one of two has resigned", [L, node("a", "voter resigned")], "remove a"),
        ("one of two has resigned and gone", [L, node("a", "voter resigned silent")], "remove a"),
        ("one of three has resigned", [L, A, node("b", "voter resigned")], "remove a"),
        ("one of three has resigned and gone", [L, A, node("b", "voter resigned absent")], "remove b"),
        (
            "one of three has resigned, another is away",
            [L, node("a", "voter absent"), node("b", "voter resigned")],
            "remove a",
        ),
        ("its place is taken by another", [L, A, node("b", "resigned"), node("x")], "promote x"),
        ("it is not promoted before it registers again", [L, node("a", "resigned")], "nothing"),
        ("and is afterwards", [L, node("a"), node("b")], "promote a"),
        ("the leader has resigned", [LEADER_RESIGNED, A], "hand over to a"),
        ("the leader has resigned, and no other is there", [LEADER_RESIGNED, node("a", "voter absent")], "remove a"),
        ("the leader has resigned, and is alone", [LEADER_RESIGNED], "nothing"),
        ("all have resigned", [LEADER_RESIGNED, node("a", "voter resigned")], "remove a"),
        ("all have resigned, and one is away", [LEADER_RESIGNED, node("a", "voter resigned absent")], "remove a"),
        ("the only voter has resigned", [LEADER_RESIGNED, node("x", "new laptop")], "promote x"),
        ("all have resigned, a learner too", [LEADER_RESIGNED, node("x", "resigned old")], "nothing"),
        ("the best of those that resign keeps its vote", [LEADER_RESIGNED, node("a", "voter resigned old")], "hand over to a"),
        ("a third is lost without a vote", [L, node("x"), node("y", "silent")], "nothing"),
        (
            "two of five resign, two have crashed",
            [L, *(node(n, "voter resigned") for n in "ab"), *(node(n, "voter silent") for n in "cd")],
            "remove c",
        ),
        ("a server beside a laptop", [node("l", "voter laptop old"), node("x")], "promote x"),
        ("a server that is not steady yet", [node("l", "voter laptop"), node("x", "new")], "nothing"),
        ("then the server leads", [node("l", "voter laptop"), A], "hand over to a"),
        ("a desktop beside a laptop", [node("l", "voter laptop"), node("x", "desktop")], "promote x"),
        ("a laptop beside a server", [L, node("x", "laptop old")], "nothing"),
        ("the server that has been up longer", [L, node("x", "old")], "promote x"),
        ("a laptop of three falls silent", [L, A, node("b", "voter laptop absent")], "remove b"),
        ("a laptop of four falls silent", [L, A, node("b", "laptop absent"), node("x", "new")], "promote x"),
        ("a server replaces a laptop", [L, A, node("b", "voter laptop"), node("x")], "promote x"),
        ("then the laptop goes", [L, A, node("b", "voter laptop"), node("x", "voter")], "remove b"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)  # fmt: skip
def test_decide(what: str, nodes: list[PeerStatus], decided: str) -> None:
    assert step(*nodes) == decided
    assert step(*reversed(nodes)) == decided, "node order does not matter"


@pytest.mark.parametrize(
    ("nodes", "why"),
    [
        ([L, node("x"), node("y")], "only 1 of 3 voters are set"),
        ([L, A, node("b", "voter silent"), node("x")], "it replaces b"),
        ([L, A, node("b", "voter silent"), node("x", "voter")], "it has been silent for 10 s"),
        ([L, A, B, C], "3 voters are enough"),
        ([L, node("b", "voter gone")], "it is not a member of the cluster"),
        ([L, node("a", "voter resigned")], "it has given up its vote"),
        ([L, A], "one voter is enough"),
        ([LEADER_GONE, A], "it is not a member of the cluster"),
    ],
)
def test_decision_reason(nodes: list[PeerStatus], why: str) -> None:
    decided = next_voter_change("l", nodes)
    assert decided is not None
    assert decided.why == why


def outcome(nodes: list[PeerStatus]) -> str:
    """Return the leader and then the other voters, once no step is left. At first, `l` leads."""
    leader = "l"
    for _ in range(20):
        match next_voter_change(leader, nodes):
            case None:
                return leader + "".join(sorted(peer.node for peer in nodes if peer.voter and peer.node != leader))
            case TransferLeadership(successor):
                leader = successor
            case change:
                nodes = [replace(peer, voter=not peer.voter) if peer.node == change.node else peer for peer in nodes]
    raise AssertionError("The voters keep changing.")


@pytest.mark.parametrize(
    ("what", "nodes", "pairs", "at_first", "when_lasting"),
    [
        ("two of three voters", [L, A, B], "ab", "lab", "l"),
        ("only one of the two is replaced", [L, A, B, node("x")], "ab", "lab", "lax"),
        ("two of five voters", [L, A, B, C, D], "cd", "labcd", "lac"),
        ("the server stays", [L, node("a", "voter laptop"), B, node("x", "laptop")], "ab", "lab", "lbx"),
        ("the one that lacks most paths goes", [L, A, B, C, D], "ab ac ad", "labcd", "lbc"),
        ("the leader and a voter", [L, node("a", "voter silent"), B], "al", "bal", "b"),
        ("the leader and a learner", [L, A, B, node("x", "silent")], "lx ax", "bal", "bal"),
        ("each voter cuts somebody off", [L, A, B, node("x", "silent"), node("y")], "lx ay by", "lab", "lab"),
        ("a learner on a better machine", [L, A, node("b", "voter laptop"), node("x")], "bx", "lab", "lab"),
        ("a crash, and the learner lacks a path", [L, A, node("b", "voter silent"), node("x")], "ax", "lab", "lab"),
        ("two learners", [L, node("x"), node("y")], "xy", "l", "l"),
        ("two of three learners", [L, node("x"), node("y"), node("z")], "xy", "lxz", "lxz"),
        ("a better machine would cut one off", [node("l", "voter laptop"), node("x"), node("y")], "xy", "l", "l"),
        ("the only voter cuts one off", [L, node("x"), node("y", "silent")], "ly", "l", "x"),
        ("but a laptop doesn't get its vote", [L, node("x", "laptop"), node("y", "silent")], "ly", "l", "l"),
        ("the node between the two stops", [LEADER_RESIGNED, node("x"), node("y")], "xy", "x", "x"),
    ],
)
def test_voters_with_missing_paths(
    what: str, nodes: list[PeerStatus], pairs: str, at_first: str, when_lasting: str
) -> None:
    for is_lasting, expected in ((False, at_first), (True, when_lasting)):
        paths = [missing_path(*pair, is_lasting=is_lasting) for pair in pairs.split()]
        assert outcome(with_paths(nodes, paths)) == expected


def test_away_laptop_votes_only_if_nobody_else_can() -> None:
    laptop = replace(node("l", "voter laptop old"), away=True)
    assert outcome([laptop, A, B, node("x", "laptop")]) == "abx"
    assert outcome([laptop, node("x", "laptop")]) == "x"
    assert outcome([laptop, node("x", "silent")]) == "l"


def test_away_laptop_moves_the_lead_but_no_vote() -> None:
    laptop = node("z", "laptop silent")
    paths = [missing_path(other, "z", is_lasting=True, away="z") for other in "la"]
    assert outcome(with_paths([L, A, B, laptop], paths)) == "bal"
    assert outcome(with_paths([L, node("x"), laptop], paths[:1])) == "l"


def test_last_of_equally_good_voters_is_one_that_an_away_laptop_reaches() -> None:
    older, laptop = node("l", "voter old"), node("z", "voter laptop silent")
    paths = [missing_path("l", "z", away="z")]
    assert outcome(with_paths([older, A, laptop], paths)) == "a"
    assert outcome(with_paths([older, node("a", "voter desktop"), laptop], paths)) == "l"
