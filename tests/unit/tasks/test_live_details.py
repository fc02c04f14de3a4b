"""Live details of a task, from any node."""

from pathlib import Path

import pytest

from ariacluster.domain.errors import TaskNotFound, Unavailable
from ariacluster_node.aria2.interface import Job
from ariacluster_node.state.commands import Assign, Start, Submit
from tests.support.fakes.site import SPEC, FakeSite
from tests.support.single_calls import add

A, N = "a" * 16, "n" * 8


@pytest.fixture
async def site() -> FakeSite:
    site = await FakeSite.with_nodes("mno")
    await site.commit(Submit(A, SPEC))
    return site


async def running(site: FakeSite) -> None:
    await site.commit(Assign(A, 1, N, ""), Start(A, 1))
    await add(site.nodes["n"].downloader, Job(gid=A, urls=("http://u:secret@o/f",) * 2, folder=Path("/x"), out="f"))


async def test_any_node_returns_live_details(site: FakeSite) -> None:
    await running(site)
    for name in "mno":
        known = await site.nodes[name].services.live_details.fetch(A[:5], forwarded=False)
        assert (known.id, known.running, [file.path for file in known.files]) == (A, True, ["f"])
        assert [server.uri for server in known.servers] == ["http://u:***@o/f"], "once, over however many connections"
    assert site.peers.calls.count(("fetch_live", "n:8000")) == 2, "the task's node forwards nothing"


async def test_idle_task_has_no_details(site: FakeSite) -> None:
    live_details = site.nodes["m"].services.live_details
    assert not (await live_details.fetch(A, forwarded=False)).running
    await site.commit(Assign(A, 1, N, ""), Start(A, 1))
    assert not (await live_details.fetch(A, forwarded=False)).running, "aria2 does not have it yet"
    with pytest.raises(TaskNotFound):
        await live_details.fetch("f" * 16, forwarded=False)


async def test_request_is_forwarded_once(site: FakeSite) -> None:
    await running(site)
    assert not (await site.nodes["m"].services.live_details.fetch(A, forwarded=True)).running
    assert ("fetch_live", "n:8000") not in site.peers.calls
    site.peers.unreachable.add("n:8000")
    with pytest.raises(Unavailable):
        await site.nodes["m"].services.live_details.fetch(A, forwarded=False)
