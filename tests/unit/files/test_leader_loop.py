"""The leader's loop for copies, and the requests that ask for them."""

from typing import Any

import pytest

from ariacluster.domain.errors import InvalidInput, InvalidTransition
from ariacluster.domain.task import Result
from ariacluster.domain.task_spec import TaskSpec
from ariacluster.protocol.requests import SettingsPatch, TaskCreate, TaskPatch
from ariacluster_node.state.commands import Assign, Complete, Submit
from ariacluster_node.system.lifecycle import background_tasks
from tests.support.fakes.site import ROOM, FakeSite
from tests.support.missing_paths import missing_path
from tests.support.waiting import until

A, B, C = "a" * 16, "b" * 16, "c" * 16


async def download(site: FakeSite, task_id: str, size: int) -> None:
    spec, result = TaskSpec(urls=("http://origin/f",), dir="d", copies=2), Result(total_bytes=size, file_count=1)
    await site.commit(Submit(task_id, spec), Assign(task_id, 1, "n" * 8, ""), Complete(task_id, 1, result))


@pytest.fixture
async def site() -> FakeSite:
    """The node `n` has a file that needs a second copy."""
    site = await FakeSite.with_nodes("mno")
    await download(site, A, 100)
    site.report_from("m", "n", "o")
    return site


async def test_copies_of_one_round_do_not_count_on_the_same_room(site: FakeSite) -> None:
    for task_id in (B, C):
        await download(site, task_id, ROOM * 2 // 3)
    node = site.leader()
    async with background_tasks(node.copy_leader_loop.run()):
        await until(lambda: all(len(node.task(task_id).copies) == 2 for task_id in (A, B, C)))
    assert node.task(B).copies[1].folder != node.task(C).copies[1].folder


async def test_status_names_a_task_whose_copy_has_no_room(site: FakeSite) -> None:
    await download(site, B, 2 * ROOM)
    node = site.leader()
    async with background_tasks(node.copy_leader_loop.run()):
        await until(lambda: len(node.task(A).copies) == 2 and '"n":1' in "".join(node.copy_leader_loop.problems()))


async def test_task_says_since_when_its_files_are_offline(site: FakeSite) -> None:
    site.clock.advance(3600)
    site.report_from("m", "o")
    task = site.nodes["m"].task_actions.show(A)
    assert task.reason_code.startswith("file_error.offline_since")
    assert [(place.node.name, place.online) for place in task.locations] == [("n", False)]


async def test_queued_copy_says_that_it_waits_for_its_source(site: FakeSite) -> None:
    site.clock.advance(3600)
    site.report_from("m", "o")
    task = await site.nodes["m"].task_actions.copy(A, site.nodes["o"].me)
    assert {task.reason_code, *(transfer.reason_code for transfer in task.transfers)} == {"copy.source_offline"}


async def test_only_delivery_of_completed_task_can_change(site: FakeSite) -> None:
    node = site.nodes["m"]
    assert (await node.task_actions.edit(A, TaskPatch(copies="all"))).copies == "all"
    with pytest.raises(InvalidTransition):
        await node.task_actions.edit(A, TaskPatch(dir="other"))


async def test_setting_applies_unless_task_has_its_own(site: FakeSite) -> None:
    node = site.nodes["m"]
    await node.services.cluster_settings.change(SettingsPatch(deliver_to="all"))
    assert (await node.submit(TaskCreate(url="http://o/new"))).deliver_to == "all"
    assert (await node.submit(TaskCreate(url="http://o/other", deliver_to=""))).deliver_to == ""


@pytest.mark.parametrize("fields", [{"deliver_to": "nas"}, {"copies": 0}])
async def test_impossible_delivery_is_refused(site: FakeSite, fields: dict[str, Any]) -> None:
    with pytest.raises(InvalidInput) as refused:
        await site.nodes["m"].submit(TaskCreate(url="http://o/f", **fields))
    assert refused.value.field in fields


@pytest.mark.parametrize("fields", [{"deliver_to": "nas"}, {"delivery_rules": "kind=film: nas"}])
async def test_setting_with_unknown_node_is_refused(site: FakeSite, fields: dict[str, Any]) -> None:
    with pytest.raises(InvalidInput) as refused:
        await site.nodes["m"].services.cluster_settings.change(SettingsPatch(**fields))
    assert refused.value.field in fields


async def test_copy_goes_to_another_folder_if_its_path_is_missing(site: FakeSite) -> None:
    node = site.leader()
    async with background_tasks(node.copy_leader_loop.run()):
        await until(lambda: len(node.task(A).copies) == 2)
        first = node.task(A).copies[1].folder
        [receiver] = (member for member in node.replica.state.members.values() if member.folder == first)
        node.node_status.missing_paths = (missing_path("n" * 8, receiver.id),)
        await download(site, B, 100)
        await until(lambda: len(node.task(A).copies) == 3 and len(node.task(B).copies) == 2)
    assert node.task(B).copy_in(first) is None
