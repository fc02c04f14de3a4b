"""The status of a group's attempt while its large files are being checked."""

from pathlib import Path
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from ariacluster.domain.task import Task
from ariacluster_node.aria2.interface import Download, Job
from ariacluster_node.worker.group_run import GroupRun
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
