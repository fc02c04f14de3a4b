"""Bulk actions on tasks."""

from unittest.mock import AsyncMock

import msgspec
import pytest

from ariacluster.domain.errors import InvalidInput, NoLeader, UnknownOutcome
from ariacluster.domain.task import FileEntry, Result, TaskState
from ariacluster.domain.task_spec import TaskSpec
from ariacluster.protocol.requests import BulkRequest, TaskFilter, TaskPatch
from ariacluster_node.state.commands import Assign, Complete, Pause, Submit
from ariacluster_node.tasks import bulk_actions
from ariacluster_node.tasks.bulk_actions import CHUNK_SIZE, MAX_REPORTED
from tests.support.fakes.site import FakeSite, SiteNode

IDS = [f"{n:016x}" for n in range(4)]
SPECS = [
    TaskSpec(urls=("http://one/Film.iso",), tags={"gpu": "yes"}),
    TaskSpec(urls=("http://two/f", "http://three/FILM/g"), prefer_tags={"gpu": "no"}),
    TaskSpec(urls=("http://two/h",), out="straße.bin"),
    TaskSpec(urls=("http://two/i",)),
]


@pytest.fixture
async def site() -> FakeSite:
    site = await FakeSite.with_nodes("ab")
    await site.commit(*map(Submit, IDS, SPECS, strict=True))
    await site.commit(Assign(IDS[1], 1, site.nodes["a"].me.id, "why"), Pause(IDS[3]))
    return site


@pytest.fixture
def node(site: FakeSite) -> SiteNode:
    return site.nodes["b"]


@pytest.mark.parametrize(
    ("wanted", "fitting"),
    [
        (TaskFilter(status=["pending"]), [0, 2]),
        (TaskFilter(status=["pending", "paused"]), [0, 2, 3]),
        (TaskFilter(node="a"), [1]),
        (TaskFilter(node="a" * 8, status=["paused"]), []),
        (TaskFilter(q="film"), [0, 1]),
        (TaskFilter(q="STRASSE"), [2]),
        (TaskFilter(tag=["gpu"]), [0]),
        (TaskFilter(tag=["gpu=no"]), []),
        (TaskFilter(tag=["gpu", "disk"]), []),
        (TaskFilter(ids=[IDS[3].upper(), IDS[0], "gone"]), [0, 3]),
        (TaskFilter(ids=IDS, q="two", status=["pending"]), [2]),
    ],
)
async def test_filter_conditions_are_combined(node: SiteNode, wanted: TaskFilter, fitting: list[int]) -> None:
    known = await node.services.bulk_actions.run_action(BulkRequest(action="remove", matching=wanted))
    assert known.done == [IDS[n] for n in fitting]
    assert list(node.replica.state.tasks) == [task_id for task_id in IDS if task_id not in known.done]


async def test_action_runs_on_all_matching_tasks(site: FakeSite, node: SiteNode) -> None:
    known = await node.services.bulk_actions.run_action(
        BulkRequest(action="pause", matching=TaskFilter(status=["pending", "queued"]))
    )
    assert (known.done, known.done_count, known.refused_count) == (IDS[:3], 3, 0)
    assert {node.task(task_id).state for task_id in IDS} == {TaskState.PAUSED}
    known = await node.services.bulk_actions.run_action(BulkRequest(action="remove", matching=TaskFilter(q="film")))
    assert known.done == IDS[:2]
    assert list(node.replica.state.tasks) == IDS[2:]


async def test_dry_run_of_delete_says_what_it_frees(site: FakeSite, node: SiteNode) -> None:
    files = Result(total_bytes=700, file_count=1, files=(FileEntry("film", 700),))
    await site.commit(Assign(IDS[0], 1, node.me.id, ""), Complete(IDS[0], 1, files))
    request = BulkRequest(action="delete", matching=TaskFilter(ids=IDS[:2]), dry_run=True)
    known = await node.services.bulk_actions.run_action(request)
    assert (known.done_count, known.freed_bytes, len(node.replica.state.tasks)) == (2, 700, len(IDS))
    await node.services.bulk_actions.run_action(msgspec.structs.replace(request, dry_run=False))
    assert node.replica.state.removed_ids == dict.fromkeys(IDS[:2], True)


async def test_refusals_have_reasons(node: SiteNode) -> None:
    known = await node.services.bulk_actions.run_action(
        BulkRequest(action="resume", matching=TaskFilter(ids=[IDS[0], IDS[3]]))
    )
    assert (known.done, known.refused_count) == ([IDS[3]], 1)
    [refused] = known.refused
    assert refused.id == IDS[0] and refused.problem and refused.problem.code == "invalid_transition"


@pytest.mark.medium
async def test_many_refusals_are_counted_and_some_listed(site: FakeSite, node: SiteNode) -> None:
    many = [Submit(f"{n:016x}", TaskSpec(urls=(f"http://o/{n}",))) for n in range(100, 100 + 2 * CHUNK_SIZE)]
    await site.commit(*many)
    known = await node.services.bulk_actions.run_action(
        BulkRequest(action="resume", matching=TaskFilter(q="http://o/"))
    )
    assert (known.done_count, known.refused_count, len(known.refused)) == (0, 2 * CHUNK_SIZE, MAX_REPORTED)
    known = await node.services.bulk_actions.run_action(
        BulkRequest(action="cancel", matching=TaskFilter(q="http://o/"))
    )
    assert (known.done_count, known.refused_count) == (2 * CHUNK_SIZE, 0)
    assert known.done == [submit.task for submit in many]


@pytest.mark.parametrize(("done", "error"), [(0, NoLeader), (1, UnknownOutcome), (2, UnknownOutcome)])
async def test_interrupted_edit_stops_and_says_if_it_has_changed_something(
    node: SiteNode, monkeypatch: pytest.MonkeyPatch, done: int, error: type[Exception]
) -> None:
    monkeypatch.setattr(bulk_actions, "CHUNK_SIZE", 2)
    change = AsyncMock(side_effect=[*[None] * done, NoLeader("Gone."), None])
    monkeypatch.setattr(node.replica, "change", change)
    monkeypatch.setattr(bulk_actions, "MAX_AT_ONCE", 1)
    request = BulkRequest(action="edit", matching=TaskFilter(ids=IDS), changes=TaskPatch(priority="high"))
    with pytest.raises(error):
        await node.services.bulk_actions.run_action(request)
    assert change.call_count == done + 1


@pytest.mark.parametrize(
    ("action", "matching", "field"),
    [
        ("explode", TaskFilter(q="x"), "action"),
        ("pause", TaskFilter(), "matching"),
        ("pause", TaskFilter(status=["lost"]), "status"),
        ("pause", TaskFilter(node="nobody"), "matching.node"),
    ],
)
async def test_invalid_requests_are_refused(node: SiteNode, action: str, matching: TaskFilter, field: str) -> None:
    with pytest.raises(InvalidInput) as caught:
        await node.services.bulk_actions.run_action(BulkRequest(action=action, matching=matching))
    assert caught.value.field == field
