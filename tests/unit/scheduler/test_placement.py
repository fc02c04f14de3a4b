"""The choice of a node for a task, and the reasons given."""

import math
from typing import Any

import msgspec
import pytest

from ariacluster.domain.member import Member
from ariacluster.domain.settings import MIN_FREE, ClusterSettings, Strategy
from ariacluster.domain.task import Copy, CopyJob, Failure, FailureKind, Task
from ariacluster.domain.task_spec import GroupSpec, TaskSpec
from ariacluster.messages import to_text
from ariacluster_node.peers.status_report import NodeView, StatusReport
from ariacluster_node.scheduler.placement import (
    MAX_PREFETCH_TASKS,
    PREFETCH_TASKS,
    Candidate,
    build_candidate,
    choose,
    explain,
    keeper_wait_reason,
    penalties,
)
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.origin_servers import Hold, origins_of

NOW = 1_000_000
PLAIN = ClusterSettings()


def node(
    id: str,
    load: int = 0,
    *,
    slots: int = 2,
    tags: dict[str, str] | None = None,
    disk_free: int = 10**11,
    problem: str = "",
    online: bool = True,
    received: bool = True,
    cpu: float = 0.0,
    speed: int = 0,
    fastest: int = 0,
    completion_rate: float = 0.0,
    unwritten: int = 0,
    unsized: int | None = None,
    last_assignment: int = 0,
    drain_until: int | None = None,
    evacuate: bool = False,
    policy: ClusterSettings = PLAIN,
) -> Candidate:
    member = Member(
        id=id,
        name=f"name-{id}",
        address="192.0.2.1",
        port=8000,
        raft_address="192.0.2.1:8002",
        slots=slots,
        own_tags=tags or {},
        drain_until=drain_until,
    )
    report = StatusReport(
        node=id, disk_free=disk_free, problem=problem, cpu=cpu, peak_speed=speed, completion_rate=completion_rate,
        evacuate=evacuate
    )  # fmt: skip
    view = NodeView(
        member=member, report=report if received else None, silent_for=0.1 if received else None, online=online
    )
    known: dict[str, Any] = {
        "load": load,
        "unwritten": unwritten,
        "last_assignment": last_assignment,
        "unsized": load if unsized is None else unsized,
    }
    return build_candidate(view, settings=policy, fastest=fastest or speed, **known)


def task(
    *,
    tags: dict[str, str] | None = None,
    prefer: dict[str, str] | None = None,
    pin: str | None = None,
    last: str | None = None,
    failed_on: str = "",
    kind: FailureKind = FailureKind.ORIGIN,
    not_before: int = 0,
    reason: str = "",
    size: int = 0,
    data_node: str | None = None,
    begin: int = 0,
    id: str = "t",
) -> Task:
    spec = TaskSpec(urls=("http://one/f",), tags=tags or {}, prefer_tags=prefer or {}, node=pin, not_before=begin)
    failures = tuple(Failure(attempt=1, node=id, at=0, kind=kind) for id in failed_on)
    return Task(
        id=id,
        spec=spec,
        seq=1,
        size=size,
        data_node=data_node,
        node=last,
        attempt=1 if last else 0,
        failures=failures,
        not_before=not_before,
        reason=reason,
        created_at=0,
        updated_at=0,
    )


GPU = {"gpu": "yes"}
GB = 10**9


@pytest.mark.parametrize(
    ("what", "wanted", "crew", "chosen"),
    [
        ("no nodes", task(), [], None),
        ("the least loaded", task(), [node("a", 1), node("b", 0)], "b"),
        ("the least loaded by share", task(), [node("a", 1, slots=2), node("b", 2, slots=8)], "b"),
        (
            "the one with fewer bytes to go",
            task(size=GB),
            [node("a", 1, unsized=0, unwritten=9 * GB), node("b", 1)],
            "b",
        ),
        (
            "however few they are",
            task(size=GB),
            [node("a", 0, unwritten=GB), node("b", 1, unsized=0, unwritten=GB // 2)],
            "b",
        ),
        ("by id where all is equal", task(), [node("b"), node("a")], "a"),
        ("a free slot before a queue", task(last="a"), [node("a", 2), node("b", 1)], "b"),
        ("where its bytes are", task(last="b"), [node("a"), node("b", 1)], "b"),
        ("a required tag", task(tags=GPU), [node("a"), node("b", 1, tags=GPU)], "b"),
        ("no required tag", task(tags=GPU), [node("a"), node("b", tags={"gpu": "no"})], None),
        ("a preferred tag", task(prefer=GPU), [node("a"), node("b", 3, tags=GPU)], "b"),
        ("no preferred tag", task(prefer=GPU), [node("a", 1), node("b")], "b"),
        ("pinned by id", task(pin="b"), [node("a"), node("b", 3)], "b"),
        ("pinned by name", task(pin="name-b"), [node("a"), node("b", 3)], "b"),
        ("pinned, but full", task(pin="b"), [node("a"), node("b", 2 + PREFETCH_TASKS)], None),
        ("all full", task(), [node("a", 2 + PREFETCH_TASKS), node("b", 9)], None),
        ("offline", task(), [node("a", online=False), node("b", 1)], "b"),
        ("unheard", task(), [node("a", received=False), node("b", 1)], "b"),
        ("in trouble", task(), [node("a", problem="no folder"), node("b", 1)], "b"),
        ("disk full", task(), [node("a", disk_free=MIN_FREE - 1), node("b", 1)], "b"),
        ("without slots", task(), [node("a", slots=0), node("b", 1)], "b"),
        ("the node was at fault", task(last="a", failed_on="a", kind=FailureKind.NODE), [node("a"), node("b", 3)], "b"),
        ("the origin was, once", task(last="a", failed_on="a"), [node("a", 1), node("b")], "a"),
        ("the origin was, twice", task(last="a", failed_on="aa"), [node("a"), node("b", 3)], "b"),
        (
            "not for a throttle",
            task(last="a", failed_on="aa", kind=FailureKind.THROTTLED),
            [node("a"), node("b", 1)],
            "a",
        ),
        ("where its bytes are", task(last="b", data_node="a"), [node("a", 1), node("b")], "a"),
        ("the faster one", task(), [node("a", speed=10, fastest=40), node("b", speed=40)], "b"),
        ("the slower one has more left", task(), [node("a", speed=20, fastest=40), node("b", 1, speed=40)], "a"),
        ("never slower than a tenth", task(), [node("a", slots=20, speed=1, fastest=99), node("b", 19, slots=20)], "a"),
        ("a new one counts as the fastest", task(), [node("a"), node("b", speed=39, fastest=40)], "a"),
        ("not the one that is busy", task(), [node("a", cpu=91), node("b")], "b"),
        ("but for half of it", task(), [node("a", cpu=91, slots=6), node("b")], "a"),
        ("the larger disk", task(), [node("a"), node("b", disk_free=10**12)], "b"),
        ("not the hardly larger one", task(), [node("a"), node("b", disk_free=10**11 + 1)], "a"),
        ("drained", task(), [node("a", drain_until=0), node("b", 1)], "b"),
        ("almost full", task(), [node("a", evacuate=True), node("b", 1)], "b"),
        ("too large", task(size=99 * GB), [node("a"), node("b", 1, disk_free=10**12)], "b"),
        ("too large for all", task(size=100 * GB), [node("a"), node("b")], None),
        ("it fits", task(size=95 * GB), [node("a")], "a"),
        ("promised to others", task(size=95 * GB), [node("a", unwritten=10 * GB), node("b", 1)], "b"),
        ("more is to stay free", task(), [node("a", policy=ClusterSettings(min_free=10**12)), node("b", 1)], "b"),
        ("large, and begun there", task(size=10**12, data_node="a"), [node("a"), node("b", disk_free=10**13)], "a"),
        ("as many as its pace allows", task(), [node("a", 2 + PREFETCH_TASKS + 9, completion_rate=5)], "a"),
        ("and no more", task(), [node("a", 2 + PREFETCH_TASKS + 10, completion_rate=5)], None),
        ("however quick it is", task(), [node("a", 2 + MAX_PREFETCH_TASKS, completion_rate=1e9)], None),
        ("a pace that is none", task(), [node("a", 1 + PREFETCH_TASKS, completion_rate=math.nan)], "a"),
        ("nor this", task(), [node("a", 2 + PREFETCH_TASKS, completion_rate=math.nan)], None),
        ("nor this one", task(), [node("a", 2 + MAX_PREFETCH_TASKS, completion_rate=math.inf)], None),
        ("nor that", task(), [node("a", 1 + PREFETCH_TASKS, completion_rate=-9)], "a"),
        ("at fault, but alone", task(failed_on="aaaa", kind=FailureKind.NODE), [node("a")], "a"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_choose(what: str, wanted: Task, crew: list[Candidate], chosen: str | None) -> None:
    for order in (crew, crew[::-1]):
        choice = choose(wanted, order)
        assert (choice and choice.node) == chosen


def test_follower_is_preferred_and_needs_no_room_for_the_whole_file() -> None:
    followed = msgspec.structs.replace(task(size=10**12, data_node="a"), copies=(Copy(folder="c", job=CopyJob.RULE),))
    choice = choose(followed, [node("b", disk_free=10**13), node("c", 1)])
    assert choice is not None and choice.node == "c"


def test_round_robin() -> None:
    crew = [node("a", 1, last_assignment=7), node("b", last_assignment=8), node("c", 2, last_assignment=0)]
    assert picks(task(), crew, Strategy.ROUND_ROBIN) == "a", "given one longest ago, of those that have a slot free"
    assert (
        picks(task(), [node("a", 2, last_assignment=2), node("b", 3, last_assignment=1)], Strategy.ROUND_ROBIN) == "b"
    )
    assert crew[0].with_task(task(), 9).last_assignment == 9


def test_random_strategy_is_fair_and_deterministic() -> None:
    crew = [node(id) for id in "abcd"]
    drawn = [picks(task(id=f"t{n}"), crew, Strategy.RANDOM) for n in range(400)]
    assert all(60 <= drawn.count(id) <= 140 for id in "abcd")
    assert drawn == [picks(task(id=f"t{n}"), crew[::-1], Strategy.RANDOM) for n in range(400)]
    again = [picks(task(id=f"t{n}", last="a"), crew, Strategy.RANDOM) for n in range(400)]
    assert again != drawn, "each attempt has a new random choice"


def test_random_strategy_prefers_a_free_slot() -> None:
    crew = [node("a", 2), node("b", 3), node("c", 1)]
    assert {picks(task(id=f"t{n}"), crew, Strategy.RANDOM) for n in range(50)} == {"c"}


@pytest.mark.parametrize("strategy", Strategy)
def test_tags_come_first_in_every_strategy(strategy: Strategy) -> None:
    crew = [node("a"), node("b", 3, tags=GPU, last_assignment=99)]
    assert picks(task(prefer=GPU), crew, strategy) == "b"
    assert picks(task(tags=GPU), crew, strategy) == "b"
    assert picks(task(tags={"gpu": "no"}), crew, strategy) is None


def test_no_node_has_the_preferred_tags() -> None:
    crew = [node("a", 1), node("b")]
    choice = choose(task(prefer=GPU), crew, Strategy.TAGS)
    assert choice
    assert choice is not None
    assert to_text(choice.reason) == "name-b was chosen because it had a lower load than name-a."


def picks(wanted: Task, crew: list[Candidate], strategy: Strategy) -> str | None:
    choice = choose(wanted, crew, strategy)
    return choice and choice.node


def test_earlier_assignments_are_counted() -> None:
    one = node("a", 1, last_assignment=3)
    more = one.with_task(task(size=40 * GB), 4)
    assert (more.load, more.free, more.last_assignment) == (2, one.free - 40 * GB, 4)
    assert more.has_space_for(task(size=55 * GB))
    assert not more.has_space_for(task(size=60 * GB))


def test_fully_reserved_disk_only_takes_tasks_of_unknown_size() -> None:
    over = node("a", unwritten=200 * GB)
    assert over.free < 0
    assert over.has_space_for(task())
    assert not over.has_space_for(task(size=1))


def test_group_runs_where_the_least_has_to_be_delivered_although_that_node_is_busier() -> None:
    copies = (
        Copy(folder="a", job=CopyJob.DELIVERY, arrived_at=1),
        Copy(folder="b", job=CopyJob.DELIVERY),
        Copy(folder="c", job=CopyJob.RULE),
    )
    group = msgspec.structs.replace(task(), spec=TaskSpec(urls=(), group=GroupSpec()), copies=copies)
    nodes = [node(name, load, slots=4) for load, name in enumerate("dcba")]
    choices = [choose(group, nodes[:count]) for count in (2, 3, 4)]
    assert [choice and choice.node for choice in choices] == ["c", "b", "a"]


@pytest.mark.parametrize(
    ("keeper", "waits"),
    [
        (node("a"), False),
        (node("a", online=False), True),
        (node("a", problem="storage.folder_replaced"), True),
        (node("a", problem="Its data cap is used up."), False),
    ],
)
def test_group_waits_while_its_only_keeper_cannot_work(keeper: Candidate, waits: bool) -> None:
    copies = (Copy(folder="a", job=CopyJob.DELIVERY, arrived_at=1),)
    group = msgspec.structs.replace(task(), spec=TaskSpec(urls=(), group=GroupSpec()), copies=copies)
    assert ("name-a" in keeper_wait_reason(group, [node("b").view, keeper.view])) is waits


def test_failures_penalize_a_node() -> None:
    lost = Failure(attempt=1, node="a", at=0, kind=FailureKind.LOST, ran=5_000)
    gone = Failure(attempt=1, node="a", at=0, kind=FailureKind.LOST)
    in_use = Failure(attempt=1, node="a", at=0, kind=FailureKind.IN_USE)
    wanted = task(prefer=GPU)
    for failures, worse in [((in_use, in_use), 0), ((lost,), 1), ((gone,), 0), ((gone, gone), 1), ((lost, lost), 3)]:
        assert penalties(msgspec.structs.replace(wanted, failures=failures), node("a")) == (worse, 1, 0)
        assert penalties(msgspec.structs.replace(wanted, failures=failures), node("b", tags=GPU)) == (0, 0, 0)


@pytest.mark.parametrize(
    ("wanted", "crew", "why"),
    [
        (task(), [node("a"), node("b", online=False)], "it was the only node that could take the download"),
        (task(pin="name-a"), [node("a", 1), node("b")], "the download is pinned to it"),
        (task(tags=GPU), [node("a", 1, tags=GPU), node("b")], "it has the tag gpu=yes"),
        (task(prefer=GPU | {"disk": "ssd"}), [node("a", 1, tags=GPU), node("b")], "it has the tag gpu=yes"),
        (task(failed_on="bb"), [node("a", 1), node("b")], "the download had failed on name-b"),
        (task(last="b", data_node="a"), [node("a", 1), node("b")], "it had a part of the download already"),
        (task(last="a"), [node("a", 1), node("b")], "it had this download before"),
        (task(), [node("a", 1), node("b", 2)], "it had a free slot, and name-b had none"),
        (task(), [node("a"), node("b", 1), node("c", 2)], "it had a lower load than name-b"),
        (task(), [node("a", slots=4), node("b")], "it had more capacity than name-b, by slots, speed and CPU"),
        (task(), [node("a", disk_free=10**12), node("b")], "it had more free disk space than name-b"),
        (task(), [node("a"), node("b")], "it was the first of several equally good nodes"),
    ],
)
def test_choice_names_what_has_decided_it(wanted: Task, crew: list[Candidate], why: str) -> None:
    choice = choose(wanted, crew)
    assert choice
    assert to_text(choice.reason) == f"name-a was chosen because {why}."


@pytest.mark.parametrize(
    ("wanted", "crew", "sentence"),
    [
        (task(), [], "No node is in the cluster yet."),
        (task(), [node("a")], "Waiting to be assigned to a node."),
        (task(not_before=NOW + 5_400, reason="It broke.", last="a"), [node("a")], "It broke. Next attempt in 5 s."),
        (task(not_before=NOW + 1, last="a"), [node("a")], "Next attempt in 1 s."),
        (task(not_before=NOW), [node("a")], "Waiting to be assigned to a node."),
        (
            task(tags=GPU),
            [node("a")],
            "No node has the tag gpu=yes. Give it to one with `ariacluster node set name-a --tag gpu=yes`.",
        ),
        (
            task(tags=GPU | {"disk": "my ssd"}),
            [node("a", tags=GPU), node("b")],
            "No node has the tags disk=my ssd and gpu=yes."
            " Give them to one with `ariacluster node set NODE --tag 'disk=my ssd' --tag gpu=yes`.",
        ),
        (task(pin="a"), [], "No node is in the cluster yet."),
        (task(not_before=NOW + 90_000, begin=NOW + 90_000), [node("a")], "Starts in 90 s."),
        (task(not_before=NOW + 90_000, begin=NOW + 90_000, last="a"), [node("a")], "Starts in 90 s."),
        (task(not_before=NOW + 90_000, begin=NOW + 50_000, last="a"), [node("a")], "Next attempt in 90 s."),
        (
            task(size=2 * 10**11),
            [node("a"), node("b", unwritten=40 * GB), node("c", online=False), node("d", unwritten=10**12)],
            "No node has 200 GB of free disk space: name-a has 99.0 GB available; name-b has 59.0 GB available;"
            " name-d has 0 B available. It starts by itself once you make room.",
        ),
        (task(), [node("a", evacuate=True)], "No node can run this download: name-a has only 100 GB free."),
        (task(), [node("a", drain_until=5)], "No node can run this download: name-a is draining."),
        (
            task(data_node="b", last="b"),
            [node("a"), node("b", online=False)],
            "The partial data is on name-b, which is offline. Waiting for it to come back.",
        ),
        (task(data_node="b", last="b"), [node("a"), node("b")], "Waiting to be assigned to a node."),
        (
            task(pin="z"),
            [node("a")],
            "The download is pinned to the node z, which is not in the cluster.",
        ),
        (
            task(pin="a", tags=GPU),
            [node("a"), node("b", tags=GPU)],
            "The download is pinned to name-a, and needs gpu=yes there. Run `ariacluster node set name-a --tag gpu=yes`.",
        ),
        (
            task(),
            [
                node("a", online=False),
                node("b", problem="the folder is gone"),
                node("c", disk_free=0),
                node("d", slots=0),
            ],
            "No node can run this download: name-a is offline; name-b takes no downloads: the folder is gone;"
            " name-c has only 0 B free;"
            " name-d has no slots.",
        ),
        (
            task(tags=GPU),
            [node("a"), node("b", tags=GPU, online=False)],
            "No node can run this download: name-b is offline.",
        ),
        (task(), [node("a", 4), node("b", online=False)], "All suitable nodes are busy."),
    ],
)
def test_explain(wanted: Task, crew: list[Candidate], sentence: str) -> None:
    assert to_text(explain(ClusterState(), wanted, crew, NOW)) == sentence


def test_task_reason_comes_before_origin_reason() -> None:
    held = ClusterState()
    held.holds.update(dict.fromkeys(origins_of(task().spec), Hold(NOW + 1000, 1)))
    assert explain(held, task(), [node("a")], NOW).startswith("waiting.throttled ")
    assert explain(held, task(), [node("a", 9)], NOW).startswith("waiting.throttled ")
    assert explain(held, task(tags=GPU), [node("a")], NOW).startswith("waiting.tags ")
    assert explain(ClusterState(), task(), [node("a", 9)], NOW) == "waiting.busy"


@pytest.mark.parametrize("crew", [[], [node("a")], [node("a", 4)], [node("a", online=False)], [node("a", 1, tags=GPU)]])
@pytest.mark.parametrize("wanted", [task(), task(tags=GPU), task(pin="a"), task(pin="z"), task(prefer=GPU)])
def test_task_waits_for_the_scheduler_only_if_a_node_fits(wanted: Task, crew: list[Candidate]) -> None:
    assert (explain(ClusterState(), wanted, crew, NOW) == "waiting.scheduler") == (choose(wanted, crew) is not None)
