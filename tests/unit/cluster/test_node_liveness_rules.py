"""The rules for marking members as lost and removing them."""

import itertools
from collections.abc import Iterable
from typing import Any

import msgspec
import pytest

from ariacluster.domain.member import Member
from ariacluster_node.cluster.node_liveness import find_lost_members
from ariacluster_node.peers.status_report import NodeView
from ariacluster_node.state.commands import MarkLost, Unregister

NOW = 1_700_000_000_000
TIMEOUT, FORGET = 20.0, 100.0


def view(name: str, silent: float | None = 0.5, *, missed: float = 0.0, online: bool | None = None) -> NodeView:
    """`silent`: seconds since the last contact. `missed`: seconds since the member was marked lost, 0.0 if it isn't."""
    since = NOW - round(missed * 1000) if missed else 0
    member = Member(id=name, name=name, address=name, port=1, raft_address=f"{name}:2", lost_since=since)
    there = silent is not None and silent < 5 if online is None else online
    return NodeView(member=member, report=None, silent_for=silent, online=there)


def decisions(views: Iterable[NodeView], *, voters: str = "abc", now: int = NOW) -> str:
    """Return a short description of each command, with times in seconds ago."""
    words = []
    for command in find_lost_members(views, now, voters=voters, node_timeout=TIMEOUT, forget_after=FORGET):
        match command:
            case MarkLost(node, 0):
                words.append(f"back {node}")
            case MarkLost(node, since):
                words.append(f"away {node} {(now - since) / 1000:g}")
            case Unregister(node):
                words.append(f"forget {node}")
    return ", ".join(words)


A, B = view("a"), view("b")


@pytest.mark.parametrize(
    ("what", "views", "expected"),
    [
        ("all are there", [A, B, view("c")], ""),
        ("silent for a moment", [A, B, view("c", TIMEOUT)], ""),
        ("silent for too long", [A, B, view("c", TIMEOUT + 1)], "away c 21"),
        ("several", [A, view("b", 30), view("c", 40)], "away b 30, away c 40"),
        ("never reported", [A, B, view("c", None)], ""),
        ("written down already", [A, B, view("c", 50, missed=50)], ""),
        ("back", [A, B, view("c", missed=50)], "back c"),
        ("back after it was to be forgotten", [A, B, view("c", missed=FORGET + 1)], "back c"),
        ("lost, but not long enough for removal", [A, B, view("c", FORGET, missed=FORGET)], ""),
        ("lost long enough for removal", [A, B, view("c", FORGET, missed=FORGET + 1)], "forget c"),
        ("lost long enough for removal, never reported to this leader", [A, B, view("c", None, missed=FORGET + 1)], ""),
        ("a learner", [A, B, view("c"), view("x", FORGET, missed=FORGET + 1)], "forget x"),
        ("of two, the one that stays has its own majority", [A, view("b", FORGET, missed=FORGET + 1)], "forget b"),
        ("the longest away first, one at a time",
            [A, B, view("c"), view("x", FORGET, missed=FORGET + 1), view("w", FORGET, missed=FORGET + 2)], "forget w"),
        ("of equals the smallest id",
            [A, B, view("c"), view("x", FORGET, missed=FORGET + 1), view("w", FORGET, missed=FORGET + 1)], "forget w"),
        ("one is spared, the other goes",
            [A, view("b", FORGET, missed=FORGET + 2), view("c", 50), view("x", FORGET, missed=FORGET + 1)], "away c 50"),
        ("one comes, one goes", [A, B, view("c", missed=9), view("x", FORGET, missed=FORGET + 1)], "back c, forget x"),
    ],
    ids=lambda value: value if isinstance(value, str) and " " in value else "",
)  # fmt: skip
def test_decide(what: str, views: list[NodeView], expected: str) -> None:
    assert decisions(views, voters="ab" if what.startswith("of two") else "abc") == expected


@pytest.mark.parametrize("voters", [1, 2, 3, 4, 5])
def test_removing_voters_never_loses_the_quorum(voters: int) -> None:
    names = "abcde"[:voters]
    for there in itertools.product([True, False], repeat=voters):
        views = [view(n) if here else view(n, FORGET, missed=FORGET + 1) for n, here in zip(names, there, strict=True)]
        gone = decisions(views, voters=names).removeprefix("forget ")
        left = [here for name, here in zip(names, there, strict=True) if name != gone]
        if gone:
            assert 2 * sum(left) > len(left), f"{there}: without {gone}"
        else:
            rest = voters - 1
            assert all(there) or 2 * sum(there) <= rest, f"{there}: a member could have been removed"


@pytest.mark.parametrize("jump", [10**9, -(10**9)], ids=["forth", "back"])
def test_clock_jump_removes_no_member(jump: int) -> None:
    now = NOW + jump
    assert decisions([A, B, view("c")], now=now) == ""
    assert decisions([A, B, view("c", 30)], now=now) == "away c 30", "counted from the silence, not from the clock"
    assert decisions([A, B, view("c", missed=9)], now=now) == "back c"
    assert decisions([A, B, view("c", 30, missed=30)], now=now) == ""


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ({"machine": "laptop"}, ""),
        ({"vote_released": True, "suspended": True}, ""),
        ({"machine": "laptop", "vote_released": True}, "forget x"),
    ],
)
def test_node_that_is_asleep_is_never_removed(fields: dict[str, Any], expected: str) -> None:
    away = view("x", FORGET, missed=FORGET + 1)
    away = msgspec.structs.replace(away, member=msgspec.structs.replace(away.member, **fields))
    assert decisions([A, away], voters="a") == expected
