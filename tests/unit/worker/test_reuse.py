"""A task copies the file of another task with the same request, instead of downloading it."""

from typing import Any

import pytest

from ariacluster.domain.task_spec import TaskSpec
from ariacluster.protocol.requests import TaskPatch
from ariacluster_node.aria2.interface import Download
from ariacluster_node.gateway.origin_probe import Probe
from ariacluster_node.state.commands import Assign, Cancel, Remove, SetFolder, Submit
from ariacluster_node.worker import worker
from ariacluster_node.worker.attempt_results import attempt_completed
from tests.support.fakes.site import SPEC, FakeSite, SiteNode, working
from tests.support.waiting import until

OLD, NEW = "a" * 16, "b" * 16
CONTENT, VALIDATOR = bytes(range(100)), 'etag:"1"'


@pytest.fixture
async def site(monkeypatch: pytest.MonkeyPatch) -> FakeSite:
    """The node `m` has the file as `scratch`, and the origin confirms it to `n`."""
    monkeypatch.setattr(worker, "POLL_INTERVAL_S", 0.005)
    site = FakeSite()
    holder, node = await site.up("mn")
    receipt = await holder.publish(OLD, {"scratch": CONTENT})
    await site.commit(
        SetFolder(holder.me.id, receipt.folder, False), Submit(OLD, SPEC), Assign(OLD, 1, holder.me.id, "")
    )
    await site.commit(
        attempt_completed(holder.task(OLD), receipt, Download(gid=OLD, status="complete", validator=VALIDATOR))
    )
    node.origin_probe.otherwise = Probe(size=len(CONTENT), validator=VALIDATOR, name="file.bin")
    return site


async def assign(site: FakeSite, **fields: Any) -> SiteNode:
    node = site.nodes["n"]
    submit = Submit(NEW, TaskSpec(urls=SPEC.urls, node="n", **fields), reject_duplicate=True)
    await site.commit(submit, Assign(NEW, 1, node.me.id, ""))
    assert node.task(NEW).source == OLD
    return node


@pytest.mark.parametrize(("fields", "path"), [({}, "file.bin"), ({"out": "mine", "dir": "d"}, "d/mine")])
async def test_reused_file_gets_the_name_of_the_new_task(site: FakeSite, fields: dict[str, Any], path: str) -> None:
    node = await assign(site, **fields)
    async with working(node):
        await until(lambda: node.status_of(NEW)() == "completed")
    assert node.storage.published == {path: CONTENT}
    assert (node.task(NEW).validator, node.downloader.added) == (VALIDATOR, [])


@pytest.mark.parametrize("fault", ["new version", "no answer", "changed", "deleted", "offline", "removed", "garbled"])
async def test_origin_takes_over_without_a_failed_attempt(site: FakeSite, fault: str) -> None:
    node, path = await assign(site), site.nodes["m"].download_folder / "scratch"
    match fault:
        case "new version":
            node.origin_probe.otherwise = Probe(size=len(CONTENT), validator='etag:"2"')
        case "no answer":
            node.origin_probe.otherwise = None
        case "changed":
            path.write_bytes(CONTENT[::-1])
        case "deleted":
            path.unlink()
        case "offline":
            site.peers.unreachable.add("m:8000")
        case "removed":
            await site.commit(Remove(OLD))
        case "garbled":
            site.peers.damage = lambda data: data[::-1]
    async with working(node):
        await until(lambda: not node.task(NEW).source)
        assert (node.status_of(NEW)(), node.task(NEW).failures) == ("pending", ())
        await site.commit(Assign(NEW, 2, node.me.id, ""))
        await until(lambda: NEW in node.downloader.jobs)
    assert (node.storage.staging, node.storage.published) == ({NEW: {}}, {})


async def test_reuse_obeys_the_speed_limit_and_can_be_canceled(site: FakeSite) -> None:
    node = await assign(site, options={"max-download-limit": "1"})
    async with working(node):
        await until(lambda: NEW in node.worker.progress() and node.worker.progress()[NEW].total == len(CONTENT))
        await until(lambda: node.status_of(NEW)() == "downloading")
        await site.commit(Cancel(NEW))
        await until(lambda: not node.storage.staging and not node.worker.progress())
    assert not node.storage.published


async def test_reuse_follows_a_change_of_the_speed_limit(site: FakeSite) -> None:
    node = await assign(site, options={"max-download-limit": "1"})
    async with working(node):
        await until(lambda: NEW in node.worker.progress() and node.worker.progress()[NEW].total == len(CONTENT))
        await node.submissions.edit(NEW, TaskPatch(options={"max-download-limit": None}))
        await until(lambda: node.status_of(NEW)() == "completed")
