"""Actions on groups that are large, open or interrupted."""

import asyncio
from typing import Any

import pytest

from ariacluster.domain.errors import InvalidInput, InvalidTransition
from ariacluster.domain.task import GroupSpec, Listed, Priority, TaskSpec, TaskState
from ariacluster.protocol.requests import BulkRequest, TaskFilter, TaskPatch
from ariacluster_node.state.cluster_state import MAX_REMOVED_IDS
from ariacluster_node.state.commands import AbandonGroup, CloseGroup, Submit
from ariacluster_node.state.task_commands import MAX_TASKS
from ariacluster_node.tasks import fan_out
from tests.support.fakes.site import FakeSite, SiteNode
from tests.support.processes import until

GROUP, FILE, COUNT = "f" * 16, "0" * 16, 5
CLOSE = CloseGroup(GROUP, 0, 1)


def file(number: int) -> Submit:
    spec = TaskSpec(
        urls=(f"http://one/d/{number}",), dir="d", out=f" {number}:?.", deliver_to="a", parent=GROUP, listed=Listed()
    )
    return Submit(f"{number:016x}", spec)


@pytest.fixture
async def node(monkeypatch: pytest.MonkeyPatch) -> SiteNode:
    """Return a node with an open group whose files take several rounds."""
    monkeypatch.setattr(fan_out, "CHUNK_SIZE", 2)
    await (site := FakeSite()).up("ab")
    spec = TaskSpec(urls=("http://one/d/",), out="d", deliver_to="a", group=GroupSpec())
    await site.commit(Submit(GROUP, spec), *map(file, range(COUNT)))
    return site.nodes["b"]


async def test_pause_reaches_later_files_after_its_client_has_hung_up(node: SiteNode) -> None:
    files = node.replica.state.groups[GROUP]
    request = asyncio.create_task(node.task_actions.run_action("pause", GROUP))
    await until(lambda: files.states[TaskState.PAUSED] == COUNT, what="the first files are paused")
    request.cancel()
    await node.replica.propose([file(COUNT), CLOSE])
    await asyncio.wait([request])
    assert files.states[TaskState.PAUSED] == COUNT + 1


async def test_bulk_actions_count_a_group_once(node: SiteNode) -> None:
    await node.replica.change(CLOSE)
    for action, done, state in [
        ("pause", 1, "paused"),
        ("pause", 0, "paused"),
        ("cancel", 1, "canceled"),
        ("retry", 1, "pending"),
    ]:
        result = await node.services.bulk_actions.run_action(
            BulkRequest(action=action, matching=TaskFilter(ids=[GROUP]))
        )
        assert (result.done_count, {task.state for task in node.replica.state.tasks.values()}) == (
            done,
            {TaskState(state)},
        )


async def test_edit_changes_the_group_and_its_files(node: SiteNode) -> None:
    await node.replica.change(CLOSE)
    await node.task_actions.edit(GROUP, TaskPatch(priority="high", copies=2))
    assert {(task.spec.priority, task.spec.copies) for task in node.replica.state.tasks.values()} == {
        (Priority.HIGH, 2)
    }


@pytest.mark.parametrize("task_id", [GROUP, FILE])
@pytest.mark.parametrize("patch", [{"dir": "other"}, {"out": "other"}, {"deliver_to": None}])
async def test_edit_that_splits_the_folder_is_refused(node: SiteNode, task_id: str, patch: dict[str, Any]) -> None:
    with pytest.raises(InvalidInput) as refused:
        await node.task_actions.edit(task_id, TaskPatch(**patch))
    assert [refused.value.field] == list(patch)


async def test_interrupted_group_can_be_deleted_but_not_retried(node: SiteNode) -> None:
    await node.replica.change(AbandonGroup(GROUP, 0))
    with pytest.raises(InvalidTransition) as refused:
        await node.task_actions.run_action("retry", GROUP)
    assert refused.value.message == "group.interrupted"
    await node.task_actions.remove(GROUP, data=True)
    assert (node.replica.state.tasks, sum(node.replica.state.removed_ids.values())) == ({}, COUNT)


def test_tombstones_of_the_largest_group_are_remembered() -> None:
    assert MAX_REMOVED_IDS >= MAX_TASKS
