"""The cluster counts only slots that can be used, and each disk once."""

import pytest
from msgspec.structs import replace

from ariacluster.domain.settings import ClusterSettings
from ariacluster_node.cluster.status.capacity import count_slots, disk_ids
from ariacluster_node.peers.status_report import NodeView, StatusReport
from ariacluster_node.state.commands import Assign, Drain, Submit, UpdateSettings
from tests.support.fakes.site import SPEC, FakeSite
from tests.support.joining import member_named
from tests.support.resources import node as node_resource


def test_offline_nodes_have_no_slots() -> None:
    nodes = [node_resource("a"), node_resource("b", status="offline", used_slots=1), node_resource("c", total_slots=0)]
    assert count_slots(nodes, 0) == (0, nodes[0].total_slots)


async def test_node_that_takes_no_downloads_counts_only_with_those_it_runs() -> None:
    site = await FakeSite.with_nodes("ab")
    node, other = site.nodes["a"], site.nodes["b"].me
    each = other.slots

    def slots(problem: str = "") -> tuple[int, int]:
        node.node_status.update(StatusReport(node=node.me.id))
        node.node_status.update(StatusReport(node=other.id, problem=problem))
        status = node.cluster_status.status()
        assert status.system_load == round(100 * status.used_slots / status.total_slots, 1)
        return status.used_slots, status.total_slots

    assert slots() == (0, 2 * each)
    assert slots(problem="health.behind") == (0, each)
    await site.commit(Drain(other.id, 0))
    assert slots() == (0, each)
    await site.commit(Submit("a" * 16, SPEC), Assign("a" * 16, 1, other.id, ""))
    assert slots() == (1, each + 1)
    await site.commit(UpdateSettings(ClusterSettings(max_downloads=1)))
    assert slots() == (1, 1)


@pytest.mark.parametrize(
    ("folders", "disks", "count"),
    [
        pytest.param("abc", "xyz", 3, id="three machines"),
        pytest.param("abc", "xxx", 1, id="one machine"),
        pytest.param("aac", "xyz", 2, id="a shared folder"),
        pytest.param("abb", "xyx", 1, id="a folder shared from the disk of another"),
        pytest.param("aac", "   ", 2, id="version 0.1.0"),
    ],
)
def test_nodes_on_one_disk_have_one_disk_id(folders: str, disks: str, count: int) -> None:
    views = [
        NodeView(
            member=replace(member_named(name), folder_marker=folder),
            report=StatusReport(node=name, disk_id=disk.strip()),
            silent_for=0.0,
            online=True,
        )
        for name, folder, disk in zip("pqr", folders, disks, strict=True)
    ]
    assert len(set(disk_ids(views).values())) == count
