"""Commands that change members and settings. Merge commands are in test_state_machine.py."""

import msgspec
import pytest

from ariacluster.domain.member import Member, NodeLimits
from ariacluster.domain.settings import ClusterSettings, Strategy
from ariacluster.domain.task_spec import TaskSpec
from ariacluster.messages import message
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import (
    Admit,
    Assign,
    Command,
    Drain,
    ImportMember,
    MarkLost,
    Proposal,
    Refusal,
    Register,
    ReleaseVote,
    SetNodeLimits,
    Submit,
    Undrain,
    Unregister,
    UpdateSettings,
)
from ariacluster_node.state.delivery_rules import targets
from ariacluster_node.state.state_machine import ApplyResult, apply

ANN = Member(id="a", name="ann", address="192.0.2.1", port=8000, raft_address="192.0.2.1:8002", slots=5)
BOB = Member(id="b", name="bob", address="192.0.2.2", port=8000, raft_address="192.0.2.2:8002", slots=5)
TUNING = NodeLimits(slots=2, download_limit=1000, upload_limit=10)


class Crew:
    """A state with two members, registered at 100 ms."""

    def __init__(self, *commands: Command) -> None:
        self.state = ClusterState()
        self.count = 0
        self.commit(Register(ANN), Register(BOB), *commands)

    def commit(self, *commands: Command, at: int = 100) -> ApplyResult:
        self.count += 1
        return apply(self.state, Proposal(id=f"p{self.count}", at=at, node="a", commands=commands))

    @property
    def ann(self) -> Member:
        return self.state.members["a"]


@pytest.mark.parametrize(
    ("command", "field", "value"),
    [
        (MarkLost("a", 77), "lost_since", 77),
        (ReleaseVote("a"), "vote_released", True),
        (Drain("a", 9_000), "drain_until", 9_000),
        (Drain("a", 0), "drain_until", 0),
        (SetNodeLimits("a", TUNING), "limits", TUNING),
    ],
)
def test_command_changes_only_its_member_and_is_idempotent(command: Command, field: str, value: object) -> None:
    crew = Crew()
    before = crew.ann
    applied = crew.commit(command)
    assert (applied.outcomes, applied.members_changed, applied.changes) == ((None,), True, ())
    assert getattr(crew.ann, field) == value
    assert crew.ann == msgspec.structs.replace(before, **{field: value})
    assert crew.state.members["b"] == msgspec.structs.replace(BOB, joined_at=100)
    again = crew.commit(command)
    assert (again.outcomes, again.members_changed) == ((None,), False)


@pytest.mark.parametrize(
    "command", [Drain("z", 5), Undrain("z"), SetNodeLimits("z", TUNING), MarkLost("z", 5), ReleaseVote("z")]
)
def test_unknown_member_is_not_recorded(command: Command) -> None:
    applied = Crew().commit(command)
    assert applied.outcomes == (Refusal("not_found", message("refused.no_node", node="z")),)
    assert not applied.members_changed


def test_registering_keeps_cluster_managed_fields() -> None:
    """A restarted node registers with its own settings, but stays drained and keeps its limits."""
    crew = Crew(Drain("a", 9_000), SetNodeLimits("a", TUNING), MarkLost("a", 77), ReleaseVote("a"))
    moved = msgspec.structs.replace(
        ANN, address="192.0.2.9", slots=9, joined_at=5, limits=NodeLimits(slots=1), drain_until=1
    )
    assert crew.commit(Register(moved), at=900).members_changed
    assert (crew.ann.address, crew.ann.slots) == ("192.0.2.9", 9)
    assert (crew.ann.drain_until, crew.ann.limits, crew.ann.lost_since, crew.ann.joined_at) == (
        9_000,
        TUNING,
        77,
        100,
    )
    assert not crew.ann.vote_released, "it is back"


def test_removed_member_starts_fresh() -> None:
    crew = Crew(Drain("a", 9_000), SetNodeLimits("a", TUNING), Unregister("a"))
    crew.commit(Register(ANN), at=900)
    assert crew.ann == msgspec.structs.replace(ANN, joined_at=900)


def test_drain_can_be_ended() -> None:
    crew = Crew(Drain("a", 9_000), Drain("a", 10_000))
    assert crew.ann.drain_until == 10_000
    assert crew.commit(Undrain("a")).members_changed
    assert crew.ann.drain_until is None
    assert not crew.commit(Undrain("a")).members_changed


def test_slots_come_from_node_settings_unless_overridden() -> None:
    crew = Crew()
    assert crew.state.settings.slots_of(crew.ann) == 5
    crew.commit(SetNodeLimits("a", NodeLimits(slots=0)))
    assert (crew.state.settings.slots_of(crew.ann), crew.ann.slots) == (0, 5)
    crew.commit(SetNodeLimits("a", NodeLimits(download_limit=7)))
    assert crew.state.settings.slots_of(crew.ann) == 5
    crew.commit(UpdateSettings(ClusterSettings(slots=9)))
    assert crew.state.settings.slots_of(crew.ann) == 9, "the cluster setting applies without an override"
    crew.commit(SetNodeLimits("a", NodeLimits(slots=3)))
    assert crew.state.settings.slots_of(crew.ann) == 3


def test_assignment_to_a_drained_node_is_accepted() -> None:
    """An assignment that races with a drain is not an error. The scheduler moves the task later."""
    crew = Crew(Drain("a", 0), Submit("t", TaskSpec(urls=("http://one/f",))))
    assert crew.commit(Assign("t", 1, "a", "")).outcomes == (None,)


def test_imported_member_keeps_its_limits() -> None:
    carol = msgspec.structs.replace(ANN, id="c", name="carol", limits=TUNING, drain_until=5, lost_since=3)
    crew = Crew(ImportMember(carol))
    assert crew.state.members["c"] == msgspec.structs.replace(carol, joined_at=100)
    assert not crew.commit(ImportMember(msgspec.structs.replace(carol, limits=NodeLimits()))).members_changed


def test_settings_are_replaced_as_a_whole() -> None:
    crew = Crew()
    assert crew.state.settings == ClusterSettings()
    first = ClusterSettings(strategy=Strategy.TAGS, origin_connections=4, origin_limits={"one": 2}, min_free=7)
    applied = crew.commit(UpdateSettings(first))
    assert (applied.outcomes, applied.changes, applied.members_changed) == ((None,), (), False)
    assert applied.settings_changed and not crew.commit(UpdateSettings(first)).settings_changed
    assert crew.state.settings == first
    crew.commit(UpdateSettings(ClusterSettings(origin_connections=9)))
    assert crew.state.settings == ClusterSettings(origin_connections=9)


def test_origin_limit_precedence_is_port_then_host_then_default() -> None:
    policy = ClusterSettings(
        origin_connections=4, origin_limits={"one": 2, "one:8080": 1, "[2001:db8::1]": 6, "free:80": 0}
    )
    wanted = {"one:80": 2, "one:8080": 1, "two:80": 4, "[2001:db8::1]:443": 6, "free:80": 0, "free:81": 4}
    assert {origin: policy.limit_of(origin) for origin in wanted} == wanted


RENAMED = msgspec.structs.replace(ANN, name="nas")
RESET = msgspec.structs.replace(ANN, id="c")
NAMESAKE = msgspec.structs.replace(RESET, address="192.0.2.3")


@pytest.mark.parametrize(
    ("commands", "reference", "meant"),
    [
        pytest.param([Register(RENAMED)], "ann", ["a"], id="renamed"),
        pytest.param([Register(RENAMED), Register(NAMESAKE)], "ann", ["c"], id="name is used again"),
        pytest.param([ImportMember(RENAMED, "old", True)], "nas", ["a"], id="restored under another name"),
        pytest.param([Admit(RESET), Register(RESET), Unregister("a")], "a", ["c"], id="reset"),
        pytest.param([Admit(RESET), Register(ANN)], "a", ["a"], id="old data folder is back"),
        pytest.param([Admit(NAMESAKE), MarkLost("a", 1), Unregister("a")], "a", ["c"], id="reset with a new address"),
        pytest.param([Admit(NAMESAKE), Unregister("a")], "a", [], id="two running machines with one name"),
    ],
)
def test_pins_and_deliveries_follow_the_machine(commands: list[Command], reference: str, meant: list[str]) -> None:
    members = Crew(*commands).state.members.values()
    assert [member.id for member in members if member.may_run(reference, ())] == meant
    assert [member.id for member in targets(reference, members)] == meant
