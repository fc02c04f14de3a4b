"""Snapshots of the cluster state, as values and as bytes."""

import msgspec
import pytest

from ariacluster.domain.errors import AriaClusterError
from ariacluster.domain.member import Member, NodeLimits
from ariacluster.domain.settings import ClusterSettings, Strategy
from ariacluster.domain.task import FailureKind, FileEntry, Result, TaskState
from ariacluster.domain.task_spec import TaskSpec
from ariacluster_node.peers.node_info import Membership
from ariacluster_node.state import cluster_state
from ariacluster_node.state.api_resources import task_resource
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import (
    Assign,
    Complete,
    Drain,
    Fail,
    MergeInto,
    Proposal,
    RecordMerge,
    Register,
    Release,
    Remove,
    Resume,
    SetFileInfo,
    SetNodeLimits,
    Start,
    Submit,
    UpdateSettings,
)
from ariacluster_node.state.log_codec import LARGE_CHUNK, decode_snapshot, encode_snapshot
from ariacluster_node.state.origin_servers import Hold
from ariacluster_node.state.snapshot import (
    ITEMS_PER_PART,
    SCHEMA,
    Head,
    HistoryPart,
    ProposalsPart,
    RemovedPart,
    TasksPart,
    UnknownSchema,
    parts,
    restore,
    take,
)
from ariacluster_node.state.state_machine import apply
from tests.support.models.invariants import check, derived

SPEC = TaskSpec(urls=("http://one/f",), options={"split": "4"}, headers=("A: b",), tags={"gpu": "yes"})


def sample(*, more: int = 0) -> ClusterState:
    state = ClusterState()
    ann = Member(
        id="a", name="ann", address="192.0.2.1", port=8000, raft_address="192.0.2.1:8002", own_tags={"gpu": "yes"}
    )
    result = Result(total_bytes=7, file_count=1, files=(FileEntry("d/f", 7),))
    apply(state, Proposal(id="1", at=5, node="a", commands=(Register(ann), Submit("t", SPEC), Submit("u", SPEC))))
    apply(state, Proposal(id="2", at=6, node="a", commands=(Assign("t", 1, "a", "why"), Complete("t", 1, result))))
    apply(state, Proposal(id="3", at=7, node="a", commands=(Resume("t"),)))
    for number in range(more):
        fleeting = (Submit(f"{number}", SPEC), Submit(f"gone {number}", SPEC), Remove(f"gone {number}"))
        apply(state, Proposal(id=f"more {number}", at=8, node="a", commands=fleeting))
    return state


def chunks(state: ClusterState) -> list[bytes]:
    return list(encode_snapshot(take(state)))


@pytest.mark.parametrize("more", [0, ITEMS_PER_PART - 2, ITEMS_PER_PART - 1, 3 * ITEMS_PER_PART])
def test_snapshot_round_trip(more: int) -> None:
    state = sample(more=more)
    written = chunks(state)
    back = decode_snapshot(iter(written))
    assert (back.tasks, back.members, back.next_seq) == (state.tasks, state.members, state.next_seq)
    assert list(back.recent_proposals.items()) == list(state.recent_proposals.items())
    assert list(back.removed_ids) == list(state.removed_ids)
    assert list(back.tasks) == list(state.tasks), "in the order of submission, as it must be for the next snapshot"
    assert back.tasks["t"].state is TaskState.COMPLETED
    check(back)
    assert chunks(back) == written


def test_merge_history_is_restored() -> None:
    state = sample()
    into = Membership(
        cluster_id="d",
        cluster_name="default",
        key="ab",
        peers={"b": "b:1"},
        created_at=7,
        single_node=True,
        recovered_from="e",
    )
    apply(
        state,
        Proposal(
            id="8",
            at=8,
            node="a",
            commands=(RecordMerge("y", complete=True), RecordMerge("x"), MergeInto(into)),
            version=3,
        ),
    )
    back = decode_snapshot(chunks(state))
    assert list(back.merged_clusters.items()) == [("y", True), ("x", False)]
    assert (back.successor, back.command_version) == (into, 3)
    [refused] = apply(back, Proposal(id="9", at=9, node="a", commands=(Remove("t"),))).outcomes
    assert refused and refused.code == "moved", "it stays closed"
    plain = decode_snapshot(chunks(sample()))
    assert (plain.merged_clusters, plain.successor, plain.command_version) == ({}, None, 1)


def test_scheduler_state_is_restored() -> None:
    state = sample()
    policy = ClusterSettings(strategy=Strategy.RANDOM, origin_connections=4, origin_limits={"one": 2}, min_free=7)
    limits = NodeLimits(slots=3, download_limit=1000, upload_limit=10)
    throttled = Fail("u", 1, FailureKind.THROTTLED, 29, "Busy.", 0.5, 60_000)
    cluster_merge = (
        UpdateSettings(policy),
        Drain("a", 99),
        SetNodeLimits("a", limits),
        SetFileInfo("u", 10**9, '"e"'),
        Submit("v", TaskSpec(urls=SPEC.urls, not_before=1_050)),
    )
    given = (Assign("u", 1, "a", "why", 3), Start("u", 1), throttled, Assign("u", 2, "a", "why", 2), Start("u", 2))
    lost = (Release("u", 2, "Lost.", 40, crashed=True), Assign("u", 3, "a", "why", 2), Submit("w", SPEC))
    applied = apply(state, Proposal(id="8", at=1_000, node="a", commands=(*cluster_merge, *given, *lost)))
    assert set(applied.outcomes) == {None}
    back = decode_snapshot(chunks(state))
    assert (back.settings, back.latest_submit_at) == (policy, 1_000)
    assert (
        back.holds == state.holds == {"one:80": Hold(61_000, 1, links=state.holds["one:80"].links, is_requested=True)}
    )
    assert (back.members["a"].drain_until, back.members["a"].limits) == (99, limits)
    row = back.tasks["u"]
    assert (row.size, row.validator, row.data_node, row.connections, row.queue_position) == (
        10**9,
        '"e"',
        "a",
        2,
        5 - 1_800_000,
    )
    assert [failure.ran for failure in row.failures] == [-1, 0]
    assert back.tasks["v"].not_before == 1_050
    assert back.tasks == state.tasks
    assert derived(back) == derived(state)
    check(back)
    assert (back.expected_bytes("a"), back.connections_to("one:80"), back.idle_count("a")) == (10**9, 2, 1)
    assert (state.last_assignment_of("a"), back.last_assignment_of("a")) == (4, 0), "each node counts by itself"


def test_restored_states_are_independent() -> None:
    state = sample()
    throttled = Fail("u", 1, FailureKind.THROTTLED, 29, "Busy.", 0.5, 60_000)
    written = list(parts(take(state)))
    one, other = restore(written), restore(written)
    apply(one, Proposal(id="8", at=8, node="a", commands=(Assign("u", 1, "a", "why"), throttled)))
    assert one.holds
    assert other.holds == {}
    assert list(parts(take(other))) == written


def test_restored_state_has_no_pending_changes() -> None:
    back = decode_snapshot(chunks(sample()))
    assert back.changes == [], "it would hold on to every row"
    assert apply(back, Proposal(id="9", at=9, node="a", commands=())).changes == ()


def test_empty_state_has_a_header() -> None:
    back = decode_snapshot(chunks(ClusterState()))
    assert (back.tasks, back.members, back.next_seq) == ({}, {}, 1)


def test_part_size_is_limited() -> None:
    sizes = [len(part.rows) for part in parts(take(sample(more=3 * ITEMS_PER_PART))) if not isinstance(part, Head)]
    assert max(sizes) == ITEMS_PER_PART
    kinds = [type(part) for part in parts(take(sample(more=3 * ITEMS_PER_PART)))]
    assert kinds == [Head, *[TasksPart] * 4, *[ProposalsPart] * 4, *[RemovedPart] * 3, *[HistoryPart] * 10]


def test_snapshot_is_unaffected_by_later_changes() -> None:
    state = sample()
    taken = take(state)
    before = list(encode_snapshot(taken))
    throttled = Fail("u", 1, FailureKind.THROTTLED, 29, "Busy.", 0.5, 60_000)
    apply(state, Proposal(id="9", at=9, node="a", commands=(Assign("u", 1, "a", ""), throttled, Remove("t"))))
    assert state.holds
    assert list(encode_snapshot(taken)) == before
    assert chunks(state) != before


def schema(value: object) -> bytes:
    return msgspec.msgpack.encode({"type": "head", "schema": value, "of another": "kind"})


@pytest.mark.parametrize(
    "first", [b"", b"\xc1", b"\xc0", msgspec.msgpack.encode([]), schema(SCHEMA + 1), schema(1), schema(None)]
)
def test_another_version_is_not_read(first: bytes) -> None:
    with pytest.raises(UnknownSchema) as raised:
        decode_snapshot([first, *chunks(sample())[1:]])
    assert isinstance(raised.value, AriaClusterError)
    assert f"reads only {SCHEMA}" in raised.value.detail


def test_another_version_is_not_restored() -> None:
    head = next(parts(take(sample())))
    with pytest.raises(UnknownSchema):
        restore([msgspec.structs.replace(head, schema=SCHEMA + 1)])


def test_incomplete_snapshot_is_refused() -> None:
    whole = chunks(sample(more=2 * ITEMS_PER_PART))
    for missing in range(len(whole)):
        with pytest.raises((ValueError, UnknownSchema)):
            decode_snapshot(whole[:missing] + whole[missing + 1 :])
        with pytest.raises((ValueError, UnknownSchema), match=r"The snapshot"):
            decode_snapshot(whole[:missing])


@pytest.mark.parametrize("twice", range(5))
def test_duplicate_data_is_refused(twice: int) -> None:
    whole = chunks(sample(more=2))
    assert len(whole) == 5
    with pytest.raises(ValueError, match="damaged"):
        decode_snapshot([*whole, whole[twice]])


@pytest.mark.parametrize(
    "damage",
    [
        lambda chunk: b"",
        lambda chunk: chunk[:-1],
        lambda chunk: chunk + b"\x00",
        lambda chunk: b"\x80\x04pickle.",
        lambda chunk: chunk.replace(b"\xa3seq", b"\xa3qes"),
    ],
)
def test_damaged_chunk_is_named(damage: object) -> None:
    whole = chunks(sample())
    assert callable(damage)
    with pytest.raises(ValueError, match=r"The snapshot is damaged: chunk 1 cannot be decoded"):
        decode_snapshot([whole[0], damage(whole[1]), *whole[2:]])


def test_unreadable_task_is_restored_as_failed() -> None:
    state = sample()
    whole = chunks(state)
    back = decode_snapshot([whole[0], whole[1].replace(b"completed", b"flying up"), *whole[2:]])
    row = back.tasks["t"]
    assert (row.state, row.seq, row.attempt, row.created_at) == (TaskState.FAILED, 1, 1, 5)
    assert row.reason == "task.unreadable"
    assert back.tasks["u"] == state.tasks["u"]
    assert task_resource(row, None, {}, row.reason).reason_code == row.reason
    check(back)
    assert decode_snapshot(chunks(back)).tasks == back.tasks
    [removed] = apply(back, Proposal(id="9", at=9, node="a", commands=(Remove("t"),))).outcomes
    assert removed is None


def test_unindexable_task_is_restored_as_failed(monkeypatch: pytest.MonkeyPatch) -> None:
    whole = chunks(sample())
    monkeypatch.setattr(cluster_state, "requirements_of", lambda task: 1 / 0 if task.id == "u" else ())
    assert {task.id: task.state for task in decode_snapshot(whole).tasks.values()} == {
        "t": TaskState.COMPLETED,
        "u": TaskState.FAILED,
    }


def test_restoring_a_finished_task_skips_the_work_for_the_queue(monkeypatch: pytest.MonkeyPatch) -> None:
    whole = chunks(sample())
    checked: list[str] = []
    monkeypatch.setattr(cluster_state, "requirements_of", lambda task: checked.append(task.id))
    decode_snapshot(whole)
    assert checked == ["u"]


def test_unreadable_snapshot_is_not_saved(monkeypatch: pytest.MonkeyPatch) -> None:
    """The log is compacted after a snapshot, so the data would be lost."""
    state = sample()
    state.tasks["t"] = msgspec.structs.replace(state.tasks["t"], reason=7)
    with pytest.raises(ValueError, match="Expected `str`"):
        chunks(state)


def test_large_tasks_give_chunks_with_fewer_tasks() -> None:
    state = sample(more=ITEMS_PER_PART - 2)
    for task_id, row in state.tasks.items():
        state.tasks[task_id] = msgspec.structs.replace(row, reason="x" * 100_000)
    written = chunks(state)
    assert max(map(len, written)) <= LARGE_CHUNK
    assert decode_snapshot(written).tasks == state.tasks
