"""The status of a group's attempt while its large files are being checked, and the nodes that it asks for files."""

from pathlib import Path
from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.structs import replace

from ariacluster.domain.task import Failure, FailureKind, Task
from ariacluster_node.aria2.interface import Download, Job
from ariacluster_node.worker.groups import group_peers
from ariacluster_node.worker.groups.group_run import GroupRun
from tests.support.models.group_cluster import GROUP


@pytest.mark.parametrize(("speed", "checked"), [(0, 2), (9, None)])
async def test_group_is_verifying_once_nothing_downloads(speed: int, checked: int | None) -> None:
    assert GROUP.group is not None
    spec = replace(GROUP, group=replace(GROUP.group, listing=replace(GROUP.group.listing, total_bytes=10)))
    group = Task(id="g", spec=spec, seq=0, created_at=0, updated_at=0)
    run = GroupRun(Mock(), Mock(), Mock(), Mock(), Job(gid="g", urls=(), folder=Path(), group=group))
    run.origin.unpublished_bytes = 5
    for status in (
        Download(gid="1", status="active", total=4, completed=4, checked=1),
        Download(gid="2", status="active", total=6, completed=1, speed=speed),
    ):
        run.origin.large_files[status.gid] = Mock(status=status)
    assert (run.status().completed, run.status().checked) == (5, checked)


@pytest.mark.parametrize(
    ("seconds_ago", "is_back", "is_asked"), [(0, False, False), (0, True, True), (60, False, True)]
)
async def test_group_asks_no_node_from_which_it_was_just_taken(
    monkeypatch: pytest.MonkeyPatch, seconds_ago: int, is_back: bool, is_asked: bool
) -> None:
    lost = Failure(attempt=1, node="b", at=0, kind=FailureKind.LOST)
    group = Task(id="g", spec=GROUP, seq=0, created_at=0, updated_at=1000 * seconds_ago, failures=(lost,))
    context = Mock(replica=Mock(standalone=False, state=Mock(members={}, tasks={})))
    context.replica.consensus.is_connected.return_value = is_back
    monkeypatch.setattr(group_peers, "senders_of", lambda *_: [Mock(id="b")])
    peers = group_peers.GroupPeers(context, group)
    peers.transfer = AsyncMock(inherit=AsyncMock(return_value=set()), fetch=AsyncMock())
    peers.transfer.rows.return_value = Mock(rows={})
    await peers.take_lacking(0, {1: Mock(checksum=None)})
    assert peers.transfer.rows.called is is_asked
