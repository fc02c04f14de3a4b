"""See what the downloads take on a node, and remove one node's copy."""

import pytest
from msgspec.structs import replace

from ariacluster.domain.member import Member
from ariacluster.domain.task import Checkpoint, Copy, CopyState
from ariacluster_node.cluster.status.resources import StoredBytes
from ariacluster_node.peers.status_report import NodeView
from ariacluster_node.state.commands import Remove, SetCheckpoint
from tests.support.cli import Run
from tests.support.fakes.served_site import ServedSite


def without_report(member: Member) -> NodeView:
    return NodeView(member=member, report=None, silent_for=None, online=False)


async def test_total_of_a_node_follows_its_downloads(site: ServedSite, run: Run) -> None:
    await site.add("beta")
    small, large, elsewhere, _ = await site.put("pending", "pending", "pending", "pending")
    await site.complete(small, 1_000, "small.iso")
    assert [node.stored_bytes for node in site.leader().cluster_status.nodes()] == [1_000, 0]

    await site.complete(large, 20_000, "large.iso")
    await site.complete(elsewhere, 300, "elsewhere.iso", node="beta")
    table = (await run("node", "status")).out
    assert "STORED" in table and "21.0 kB" in table and "300 B" in table
    advice = " ".join((await run("node", "status", "alpha")).out.partition("ariacluster ")[2].split()[:5])
    listed = (await run(*advice.split())).out
    assert listed.index("large.iso") < listed.index("small.iso") and "elsewhere.iso" not in listed

    await site.commit(Remove(large))
    assert [node.stored_bytes for node in site.leader().cluster_status.nodes()] == [1_000, 300]


async def test_running_download_counts_once_on_its_node(site: ServedSite) -> None:
    [task] = await site.put("downloading")
    await site.download(task, 400, 1_000)
    assert site.leader().cluster_status.node("alpha").stored_bytes == 400
    await site.commit(SetCheckpoint(task, site.leader().me.id, Checkpoint(300)))
    assert site.leader().cluster_status.node("alpha").stored_bytes == 400
    assert StoredBytes(site.leader().replica).on(without_report(site.leader().me)) == 300
    await site.complete(task, 1_000)
    assert site.leader().cluster_status.node("alpha").stored_bytes == 1_000


@pytest.mark.parametrize(
    ("state", "arrived_at", "is_finished", "expected"),
    [
        (CopyState.AWAY, 1, True, 100),
        (CopyState.DAMAGED, 1, True, 0),
        (CopyState.WANTED, 0, True, 0),
        (CopyState.PARTIAL, 0, True, 0),
        (CopyState.PARTIAL, 0, False, 30),
        (CopyState.PARTIAL, 1, False, 100),
    ],
)
async def test_total_counts_only_files_that_may_be_there(
    site: ServedSite, state: CopyState, arrived_at: int, is_finished: bool, expected: int
) -> None:
    [task_id] = await site.put("pending")
    await site.complete(task_id, 100)
    replica, task = site.leader().replica, site.leader().task(task_id)
    task = replace(
        task, size=100, checkpoint=Checkpoint(30), data_node=None, result=task.result if is_finished else None
    )
    replica.state.put(replace(task, copies=(Copy(folder=site.leader().me.folder, state=state, arrived_at=arrived_at),)))
    assert StoredBytes(replica).on(without_report(site.leader().me)) == expected


@pytest.mark.parametrize("options", [("--from", "alpha", "--data"), ("--from", ""), ("--from", "", "--data")])
async def test_unclear_removal_of_a_copy_removes_nothing(site: ServedSite, run: Run, options: tuple[str, ...]) -> None:
    [task_id] = await site.put("pending")
    await site.complete(task_id)
    assert (await run("rm", task_id, "--yes", *options)).code == 2
    assert site.leader().task(task_id).copies
