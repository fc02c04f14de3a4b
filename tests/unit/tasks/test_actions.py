from collections.abc import Awaitable
from datetime import UTC, datetime, timedelta

import pytest
from msgspec.structs import replace

from ariacluster.domain.errors import Conflict, InvalidInput, InvalidTransition, NotFound, TaskNotFound, UnknownOutcome
from ariacluster.domain.member import Member, NodeLimits
from ariacluster.domain.settings import ClusterSettings
from ariacluster.domain.task import Copy, CopyRole, FailureKind, FileEntry, Result
from ariacluster.domain.task_spec import Priority, TaskSpec
from ariacluster.messages import to_text
from ariacluster.protocol.requests import BulkRequest, RelinkRequest, TaskCreate, TaskFilter, TaskPatch
from ariacluster.time_zones import to_datetime
from ariacluster_node.peers.status_report import Progress, StatusReport
from ariacluster_node.standalone import mode_switch
from ariacluster_node.state.commands import (
    Admit,
    Assign,
    Cancel,
    Complete,
    Drain,
    Fail,
    Pause,
    Register,
    SetFileInfo,
    SetNodeLimits,
    Start,
    Submit,
    Unregister,
    UpdateSettings,
)
from ariacluster_node.system.lifecycle import background_tasks
from tests.support.fakes.site import ROOM, SPEC, FakeSite, SiteNode
from tests.support.models.group_cluster import GroupCluster, listed
from tests.support.waiting import until

A, B, C = "aaaa" + "0" * 12, "aaaa" + "1" * 12, "c" * 16
URL = "http://origin/file.bin"


@pytest.fixture
async def site() -> FakeSite:
    return await FakeSite.with_nodes("ab")


@pytest.fixture(params=["a", "b"], ids=["leader", "follower"])
def node(site: FakeSite, request: pytest.FixtureRequest) -> SiteNode:
    return site.nodes[request.param]


async def test_submission_returns_task(site: FakeSite, node: SiteNode) -> None:
    task = await node.submit(TaskCreate(url=URL, dir="films", priority="high"), None)
    assert (task.url, task.dir, task.priority, task.status) == (URL, "films", "high", "pending")
    assert len(task.id) == 16
    assert task.id == task.aria2_gid
    assert task.created_at.timestamp() * 1000 == site.clock.now()
    await site.settled()
    assert all(task.id in other.replica.state.tasks for other in site.nodes.values())
    another = await node.submit(TaskCreate(urls=[URL], force=True), None)
    assert another.id != task.id


@pytest.mark.parametrize("create", [TaskCreate(), TaskCreate(url=URL, urls=[URL])], ids=["neither", "both"])
async def test_submission_needs_url_or_urls(node: SiteNode, create: TaskCreate) -> None:
    with pytest.raises(InvalidInput) as caught:
        await node.submit(create, None)
    assert caught.value.field == "url"
    assert node.replica.state.tasks == {}


async def test_repeated_key_returns_same_task_only(site: FakeSite, node: SiteNode) -> None:
    first = await node.submit(TaskCreate(url=URL), "key")
    again = await site.nodes["a"].submit(TaskCreate(url=URL), "key")
    assert again.id == first.id
    assert len(site.nodes["a"].replica.state.tasks) == 1
    with pytest.raises(Conflict, match="Idempotency-Key"):
        await node.submit(TaskCreate(url=f"{URL}2"), "key")
    assert (await node.submit(TaskCreate(url=URL, force=True), "other key")).id != first.id


async def test_actions_change_state(site: FakeSite, node: SiteNode) -> None:
    await site.commit(Submit(A, SPEC))
    for action, status in (("pause", "paused"), ("resume", "pending"), ("cancel", "canceled"), ("retry", "pending")):
        assert (await node.task_actions.run_action(action, A)).status == status
    with pytest.raises(InvalidTransition):
        await node.task_actions.run_action("resume", A)
    with pytest.raises(NotFound, match="pause, resume, retry, cancel"):
        await node.task_actions.run_action("explode", A)
    with pytest.raises(TaskNotFound):
        await node.task_actions.run_action("pause", C)


async def test_removed_task_is_gone(site: FakeSite, node: SiteNode) -> None:
    await site.commit(Submit(A, SPEC))
    assert await node.task_actions.remove(A[:6]) == "Removed file.bin from the list."
    with pytest.raises(TaskNotFound):
        node.task_actions.show(A)
    with pytest.raises(TaskNotFound):
        await node.task_actions.remove(A)


async def test_removal_says_what_becomes_of_the_files(site: FakeSite, node: SiteNode) -> None:
    result = Result(total_bytes=7, file_count=1, files=(FileEntry("holiday.mkv", 7),))
    await site.commit(
        *(command for task in (A, B) for command in (Submit(task, SPEC), Assign(task, 1, node.me.id, "")))
    )
    await site.commit(Complete(A, 1, result), Start(B, 1))
    [place] = node.task_actions.show(A).locations
    leaving = Copy(folder=next(other for other in site.nodes.values() if other is not node).replica.folder)
    copies = (*node.task(A).copies, replace(leaving, role=CopyRole.LEAVING, arrived_at=1))
    node.replica.state.put(replace(node.task(A), copies=copies))
    stays = f"Its files stay at {node.me.name}:{place.path}"
    assert await node.task_actions.remove(A) == f"Removed holiday.mkv from the list. {stays}"
    assert await node.task_actions.remove(B) == "Removed file.bin from the list. Its partial download is deleted."


@pytest.mark.parametrize("is_bulk", [False, True], ids=["single", "bulk"])
async def test_deletion_that_loses_its_leader_promises_nothing_about_other_copies(
    site: FakeSite, monkeypatch: pytest.MonkeyPatch, is_bulk: bool
) -> None:
    monkeypatch.setattr(mode_switch, "STANDALONE_AFTER_S", 0.0)
    node, other = site.nodes["b"], site.nodes["a"]
    result = Result(total_bytes=7, file_count=1, files=(FileEntry("holiday.mkv", 7),))
    await site.commit(Submit(A, SPEC), Assign(A, 1, node.me.id, ""), Complete(A, 1, result))
    task = node.task(A)
    node.replica.state.put(replace(task, copies=(*task.copies, Copy(folder=other.replica.folder))))
    async with background_tasks(node.standalone.run()):
        await until(lambda: node.replica.fallback is not None and node.replica.ready)
        site.consensus.cut(node.me.id)
        assert not node.replica.standalone
        deletion: Awaitable[object]
        if is_bulk:
            deletion = node.services.bulk_actions.run_action(BulkRequest(action="delete", matching=TaskFilter(ids=[A])))
        else:
            deletion = node.task_actions.remove(A, data=True)
        with pytest.raises(UnknownOutcome, match="may be deleted or stay"):
            await deletion
        assert A not in node.replica.state.tasks


async def test_removed_node_keeps_its_name(site: FakeSite) -> None:
    node, gone = site.nodes["a"], site.nodes["b"].me.id
    await site.commit(Submit(A, TaskSpec(urls=(URL,), node=gone)), Submit(B, TaskSpec(urls=(URL,), deliver_to=gone)))
    result = Result(total_bytes=7, file_count=1, files=(FileEntry("f", 7),))
    await site.commit(Submit(C, SPEC), Assign(C, 1, gone, ""), Complete(C, 1, result), Unregister(gone))
    tasks = [node.task_actions.show(task) for task in (A, B, C)]
    assert [task.reason_values["node"] for task in tasks] == ["b"] * 3
    assert (tasks[0].pinned_node_name, tasks[1].deliver_to_name, tasks[2].node_name) == ("b",) * 3


async def test_lost_files_do_not_name_the_node_that_they_had_left(site: FakeSite) -> None:
    node, gone = site.nodes["a"], site.nodes["b"].me
    result = Result(total_bytes=7, file_count=1, files=(FileEntry("f", 7),))
    await site.commit(Submit(A, SPEC), Assign(A, 1, node.me.id, ""), Complete(A, 1, result), Unregister(gone.id))
    [copy] = node.task(A).copies
    node.replica.state.put(replace(node.task(A), copies=(replace(copy, folder=gone.folder),)))
    task = node.task_actions.show(A)
    assert (task.has_lost_files, task.reason_values["node"]) == (True, "b")
    assert (task.node_id, task.node_name, task.worker_id) == (None, None, None)


async def test_unique_id_prefix_finds_task(site: FakeSite, node: SiteNode) -> None:
    await site.commit(Submit(A, SPEC), Submit(B, SPEC), Submit(C, SPEC))
    assert node.task_actions.show(C[:4].upper()).id == C
    assert node.task_actions.show(A).id == A
    with pytest.raises(Conflict, match="2 download ids"):
        node.task_actions.show("aaaa")
    for nothing in ("ccc", "dddd", "", C + "0"):
        with pytest.raises(TaskNotFound):
            node.task_actions.show(nothing)


async def test_task_has_live_progress_and_node_name(site: FakeSite, node: SiteNode) -> None:
    worker = site.nodes["b"].me
    await site.commit(Submit(A, SPEC), Assign(A, 1, worker.id, "b: free"), Start(A, 1))
    progress = Progress(attempt=1, completed=25, total=100, speed=7, connections=3, active=True)
    node.node_status.update(StatusReport(node=worker.id, tasks={A: progress}))
    task = node.task_actions.show(A)
    assert (task.status, task.node_id, task.node_name) == ("downloading", worker.id, "b")
    assert (task.progress, task.completed_bytes, task.total_bytes) == (25.0, 25, 100)
    assert (task.download_speed, task.connections, task.reason) == (7, 3, "b: free")
    node.node_status.update(StatusReport(node=worker.id, tasks={A: Progress(attempt=0, completed=99, total=100)}))
    assert node.task_actions.show(A).progress == 0, "of an older attempt"
    await site.commit(Complete(A, 1, Result(total_bytes=9, file_count=1, files=(FileEntry("f", 9),))))
    done = node.task_actions.show(A)
    assert (done.status, done.progress, done.completed_bytes) == ("completed", 100.0, 9)
    assert [file.path for file in done.files] == ["f"]


async def test_waiting_task_has_reason(site: FakeSite, node: SiteNode) -> None:
    await site.commit(Submit(A, SPEC))
    assert node.task_actions.show(A).reason == "No node can run this download: a is offline; b is offline."
    node.node_status.update(StatusReport(node=site.nodes["b"].me.id, disk_free=ROOM, disk_total=ROOM))
    assert node.task_actions.show(A).reason == "Waiting to be assigned to a node."


async def test_queued_task_says_when_it_waits_for_a_slot(site: FakeSite, node: SiteNode) -> None:
    b = site.nodes["b"].me
    await site.commit(Submit(A, SPEC), Assign(A, 1, b.id, "why"))
    assert node.task_actions.show(A).reason == "why"
    for other in map(str, range(b.slots)):
        await site.commit(Submit(other, SPEC), Assign(other, 1, b.id, "why"), Start(other, 1))
    assert node.task_actions.show(A).reason == "Waiting for a free slot on b."


async def test_task_that_was_last_put_first_is_first_in_the_queue(site: FakeSite, node: SiteNode) -> None:
    await site.commit(Submit("old", TaskSpec(urls=SPEC.urls, priority=Priority.URGENT)))
    site.clock.advance(1)
    await site.commit(Submit(A, SPEC), Submit(B, SPEC))
    for task_id in (A, B, A):
        await node.task_actions.edit(task_id, TaskPatch(first=True))
        assert next(iter(node.replica.state.queue.walk(0))).task_id == task_id
    assert node.replica.state.put_first == {A, B}
    await node.task_actions.edit(A, TaskPatch(not_before=to_datetime(site.clock.now() + 3_600_000)))
    assert node.replica.state.put_first == {B}
    with pytest.raises(Conflict, match="scheduled"):
        await node.task_actions.edit(A, TaskPatch(first=True))


async def test_tasks_that_are_made_urgent_keep_their_order(site: FakeSite, node: SiteNode) -> None:
    await site.commit(Submit(A, SPEC), Submit(B, SPEC))
    for task_id in (A, B):
        await node.task_actions.edit(task_id, TaskPatch(priority="urgent"))
    assert [queued.task_id for queued in node.replica.state.queue.walk(0)] == [A, B]


# -- cluster status ---------------------------------------------------------------------------------------------


async def test_nodes_have_name_role_and_state(site: FakeSite, node: SiteNode) -> None:
    learner = Member(id="l" * 8, name="A-first", address="l", port=8000, raft_address="l:8001")
    await site.commit(Admit(learner, knows_secret=True), Register(learner))
    node.node_status.update(StatusReport(node="b" * 8, disk_free=5, aria2_version="1.37.0"))
    known = {n.name: n for n in node.cluster_status.nodes()}
    assert list(known) == ["A-first", "a", "b"]
    assert [(n.role, n.status) for n in known.values()] == [
        ("learner", "offline"),
        ("leader", "offline"),
        ("voter", "online"),
    ]
    assert (known["b"].disk_free, known["b"].aria2_version) == (5, "1.37.0")
    assert known["a"].last_seen is None


async def test_node_without_free_slot_is_busy(site: FakeSite, node: SiteNode) -> None:
    b = site.nodes["b"].me
    await site.commit(*(c for i in (A, B, C) for c in (Submit(i, SPEC), Assign(i, 1, b.id, ""))))
    for name in "ab":
        node.node_status.update(StatusReport(node=name * 8, download_speed=3, upload_speed=1))
    assert node.cluster_status.node("b").status == "busy"
    assert node.cluster_status.node("b").used_slots == 3
    status = node.cluster_status.status()
    assert status.system_load == 50.0, "queued tasks do not count as load"
    assert (status.active_workers, status.total_tasks, status.tasks_by_status["queued"]) == (2, 3, 3)
    assert (status.download_speed, status.upload_speed) == (6, 2)


async def test_node_is_found_by_id_or_unique_name(site: FakeSite, node: SiteNode) -> None:
    assert node.cluster_status.node("b" * 8).name == "b"
    assert node.cluster_status.node("b").id == "b" * 8
    with pytest.raises(NotFound):
        node.cluster_status.node("z")
    twin = Member(id="2" * 8, name="b", address="x", port=1, raft_address="x:2")
    await site.commit(Admit(twin, knows_secret=True), Register(twin))
    node.node_status.update(StatusReport(node="2" * 8))
    with pytest.raises(Conflict, match="2 nodes"):
        node.cluster_status.node("b")


async def test_status_names_cluster_and_leader(site: FakeSite, node: SiteNode) -> None:
    cluster = node.cluster_status.status().cluster
    assert (cluster.id, cluster.name, cluster.mode) == ("c" * 16, "default", "private")
    assert cluster.leader
    assert (cluster.leader.name, cluster.voters, cluster.members, cluster.has_quorum) == ("a", 2, 2, True)
    site.consensus.cut(node.me.id)
    cut_off = node.cluster_status.status()
    assert (cut_off.cluster.leader, cut_off.cluster.has_quorum) == (None, False)
    assert cut_off.node.name == node.me.name


async def test_node_without_cluster_has_status(site: FakeSite) -> None:
    status = SiteNode(site, "z", membership=None).cluster_status.status()
    assert (status.cluster.id, status.cluster.leader, status.cluster.term) == ("", None, 0)
    assert (status.total_tasks, status.system_load) == (0, 0.0)


# -- not before, moves, new links -------------------------------------------------------------------------------


async def test_task_can_be_scheduled(site: FakeSite, node: SiteNode) -> None:
    site.report_from("a", "b")
    now = datetime.fromtimestamp(site.clock.now() / 1000, UTC)
    later = await node.submit(TaskCreate(url=URL, not_before=now + timedelta(seconds=90)), None)
    assert later.not_before == now + timedelta(seconds=90)
    assert later.reason == "Starts in 90 s."
    past = await node.submit(TaskCreate(url=URL, force=True, not_before=datetime(1901, 1, 1, tzinfo=UTC)), None)
    assert (past.not_before, past.status) == (None, "pending")
    with pytest.raises(InvalidInput, match="ten years") as caught:
        await node.submit(TaskCreate(url=URL, not_before=datetime.max.replace(tzinfo=UTC)), None)
    assert caught.value.field == "not_before"


async def test_task_moves_with_its_bytes(site: FakeSite, node: SiteNode) -> None:
    a, b = site.nodes["a"].me, site.nodes["b"].me
    site.report_from("a", "b")
    await site.commit(Submit(A, SPEC), Assign(A, 1, a.id, "", connections=3), Start(A, 1))
    moved = await node.task_actions.move(A, b)
    assert (moved.status, moved.node_name, moved.attempt, moved.data_node) == ("queued", "b", 2, "a")
    assert moved.reason == "b was chosen by a user."
    assert node.task(A).connections == 3
    with pytest.raises(Conflict, match="already on b"):
        await node.task_actions.move(A, b)
    with pytest.raises(TaskNotFound):
        await node.task_actions.move(C, b)


async def test_waiting_task_moves_within_origin_limits(site: FakeSite, node: SiteNode) -> None:
    a, b = site.nodes["a"].me, site.nodes["b"].me
    site.report_from("a", "b")
    limits = ClusterSettings(origin_limits={"origin": 5})
    await site.commit(
        UpdateSettings(limits), *(Submit(i, SPEC) for i in (A, B, C)), Assign(A, 1, a.id, "", connections=3)
    )
    assert (await node.task_actions.move(B, b)).node_name == "b"
    assert node.task(B).connections == 2, "what was left of five"
    with pytest.raises(Conflict, match="limit of 5 connections"):
        await node.task_actions.move(C, b)
    await site.commit(
        Fail(A, 1, FailureKind.THROTTLED, 22, "status=429", 0.5, retry_after=60_000), UpdateSettings(ClusterSettings())
    )
    with pytest.raises(Conflict, match="fewer requests"):
        await node.task_actions.move(C, b)


async def test_unreachable_bytes_do_not_block_move(site: FakeSite, node: SiteNode) -> None:
    a, b = site.nodes["a"].me, site.nodes["b"].me
    site.report_from("b")
    await site.commit(Submit(A, SPEC), Assign(A, 1, a.id, ""), Start(A, 1))
    moved = await node.task_actions.move(A, b)
    assert (moved.node_name, moved.data_node) == ("b", None)


async def test_superseded_move_is_repeated(site: FakeSite, node: SiteNode, monkeypatch: pytest.MonkeyPatch) -> None:
    a, b = site.nodes["a"].me, site.nodes["b"].me
    site.report_from("a", "b")
    await site.commit(Submit(A, SPEC))
    change, late = node.replica.change, [Assign(A, 1, a.id, "")]

    async def overtaken(command: object) -> None:
        if late:
            await site.commit(late.pop())
        await change(command)

    monkeypatch.setattr(node.replica, "change", overtaken)
    assert (await node.task_actions.move(A, b)).attempt == 2
    assert node.task(A).node == b.id


@pytest.mark.parametrize(
    ("text", "words"),
    [
        ([Drain("b" * 8, 1)], "b is draining"),
        ([SetNodeLimits("b" * 8, NodeLimits(slots=0))], "b has no slots"),
        ([UpdateSettings(ClusterSettings(min_free=2 * ROOM))], "b has only"),
        ([SetFileInfo(A, 2 * ROOM)], "free space, but the download needs 2.00 TB"),
        ([Pause(A)], "Resume it before"),
    ],
)
async def test_too_large_task_is_not_moved(site: FakeSite, node: SiteNode, text: list[object], words: str) -> None:
    site.report_from("a", "b")
    await site.commit(Submit(A, SPEC), *text)
    with pytest.raises(Conflict, match=words):
        await node.task_actions.move(A, site.nodes["b"].me)
    assert node.task(A).attempt == 0


async def test_task_moves_only_to_suitable_node(site: FakeSite, node: SiteNode) -> None:
    b = site.nodes["b"].me
    put_off = TaskSpec(urls=(URL,), not_before=site.clock.now() + 60_000)
    specs = {A: TaskSpec(urls=(URL,), node="a"), B: TaskSpec(urls=(URL,), tags={"gpu": "yes"}), C: put_off}
    await site.commit(*(Submit(i, spec) for i, spec in specs.items()))
    with pytest.raises(Conflict, match="b is offline"):
        await node.task_actions.move(A, b)
    site.report_from("b", problem="The folder is gone.")
    with pytest.raises(Conflict, match=r"b takes no downloads: The folder is gone. Choose another node"):
        await node.task_actions.move(A, b)
    site.report_from("b")
    with pytest.raises(Conflict, match="pinned to a"):
        await node.task_actions.move(A, b)
    with pytest.raises(Conflict, match="b lacks gpu=yes"):
        await node.task_actions.move(B, b)
    with pytest.raises(Conflict, match="is scheduled for"):
        await node.task_actions.move(C, b)
    await site.commit(Cancel(A))
    with pytest.raises(InvalidTransition):
        await node.task_actions.move(A, b)


async def test_relink_keeps_partial_file(site: FakeSite, node: SiteNode) -> None:
    a = site.nodes["a"].me
    await site.commit(Submit(A, SPEC), Submit(B, SPEC), Assign(A, 1, a.id, ""), Start(A, 1))
    await site.commit(Assign(B, 1, a.id, ""), Fail(B, 1, FailureKind.CONTENT, 28, "no", 0.5))
    assert (node.task_actions.show(B).status, node.task_actions.show(B).needs_link) == ("failed", False)
    await site.commit(Fail(A, 1, FailureKind.LINK, 22, "status=403", 0.5))
    failed = node.task_actions.show(A)
    assert (failed.status, failed.needs_link, failed.data_node) == ("failed", True, "a")
    wanted = RelinkRequest(url="http://other/file.bin", headers=["Cookie: x=1"])
    again = await node.task_actions.relink(A[:5], wanted, by_admin=True)
    assert (again.status, again.needs_link, again.url, again.data_node) == ("pending", False, wanted.url, "a")
    assert node.credentials.decrypt(node.task(A).spec).headers == ("Cookie: x=1",)
    await node.task_actions.relink(A, RelinkRequest(urls=["http://other/1", "http://other/2"]), by_admin=True)
    assert node.credentials.decrypt(node.task(A).spec).headers == ("Cookie: x=1",), "the server is the same"
    for wrong, field in ((RelinkRequest(), "url"), (RelinkRequest(url="gopher://x"), "url")):
        with pytest.raises(InvalidInput) as caught:
            await node.task_actions.relink(A, wrong, by_admin=True)
        assert caught.value.field == field
    with pytest.raises(TaskNotFound):
        await node.task_actions.relink("d" * 16, wanted, by_admin=True)


async def test_size_from_origin_is_shown_first(site: FakeSite, node: SiteNode) -> None:
    worker = site.nodes["b"].me.id
    await site.commit(Submit(A, SPEC), SetFileInfo(A, 400))
    assert (node.task_actions.show(A).total_bytes, node.task_actions.show(A).progress) == (400, 0.0)
    await site.commit(Assign(A, 1, worker, ""), Start(A, 1))
    node.node_status.update(StatusReport(node=worker, tasks={A: Progress(attempt=1, completed=100)}))
    assert (node.task_actions.show(A).total_bytes, node.task_actions.show(A).progress) == (400, 25.0)
    node.node_status.update(StatusReport(node=worker, tasks={A: Progress(attempt=1, completed=500)}))
    assert node.task_actions.show(A).progress == 100.0
    node.node_status.update(StatusReport(node=worker, tasks={A: Progress(attempt=1, completed=100, total=200)}))
    assert node.task_actions.show(A).total_bytes == 200


async def test_throttled_task_names_server(site: FakeSite, node: SiteNode) -> None:
    site.report_from("a", "b")
    await site.commit(Submit(A, SPEC), Submit(B, SPEC), Assign(A, 1, "a" * 8, ""))
    await site.commit(Fail(A, 1, FailureKind.THROTTLED, 29, "busy", 0.5, retry_after=60_000))
    assert node.task_actions.show(A).failures[0].kind == "throttled"
    assert node.task_actions.show(B).reason == "origin:80 asked for fewer requests. All nodes wait for another 60 s."
    assert node.cluster_status.status().problems == [
        "origin:80 asked for fewer requests. All nodes wait for another 60 s."
    ]
    site.clock.advance(60)
    site.report_from("a", "b")
    assert node.task_actions.show(B).reason == "Waiting to be assigned to a node."
    assert node.cluster_status.status().problems == []


# -- drains, limits and problems --------------------------------------------------------------------------------


async def test_drained_node_shows_remaining_tasks(site: FakeSite, node: SiteNode) -> None:
    a, b = site.nodes["a"].me, site.nodes["b"].me
    site.report_from("a", "b")
    await site.commit(*(c for i in (A, B) for c in (Submit(i, SPEC), Assign(i, 1, b.id, ""), Start(i, 1))))
    await site.commit(Drain(b.id, site.clock.now() + 5_000))
    known = node.cluster_status.node("b")
    assert (known.status, known.tasks_left) == ("draining", 2)
    assert known.drain_until is not None
    assert known.drain_until.timestamp() * 1000 == site.clock.now() + 5_000
    await node.task_actions.move(A, a)
    assert (node.cluster_status.node("b").used_slots, node.cluster_status.node("b").tasks_left) == (1, 2), (
        "its bytes are there"
    )
    await site.commit(Start(A, 2), Complete(B, 1, Result(total_bytes=1, file_count=1)))
    known = node.cluster_status.node("b")
    assert (known.status, known.tasks_left) == ("draining", 0)
    assert node.cluster_status.status().problems == [], "that it can be stopped now is no problem"


async def test_drained_node_counts_waiting_but_not_paused_tasks(site: FakeSite, node: SiteNode) -> None:
    b = site.nodes["b"].me
    await site.commit(*(c for i in (A, B) for c in (Submit(i, SPEC), Assign(i, 1, b.id, ""), Start(i, 1))))
    await site.commit(Fail(A, 1, FailureKind.ORIGIN, 2, "slow", 0.5), Pause(B), Drain(b.id, 0))
    assert (node.task(A).data_node, node.task(B).data_node) == (b.id, b.id)
    assert node.cluster_status.node("b").tasks_left == 1


async def test_node_shows_effective_limits(site: FakeSite, node: SiteNode) -> None:
    b = site.nodes["b"].me
    await site.commit(
        SetNodeLimits(b.id, NodeLimits(slots=1, download_limit=5, upload_limit=6)),
        Submit(A, SPEC),
        Assign(A, 1, b.id, ""),
    )
    node.node_status.update(StatusReport(node=b.id, disk_free=ROOM, peak_speed=7))
    known = node.cluster_status.node("b")
    assert (known.total_slots, known.status) == (1, "busy")
    assert (known.download_limit, known.upload_limit, known.peak_speed, known.drain_until) == (5, 6, 7, None)


async def test_problem_of_online_node_is_listed(site: FakeSite, node: SiteNode) -> None:
    site.report_from("a")
    site.report_from("b", problem="The disk is full.")
    assert node.cluster_status.status().problems == ["b takes no downloads: The disk is full."]
    site.clock.advance(6)
    [problem] = node.cluster_status.status().problems
    assert "is offline." in problem, "its current status is unknown"


async def test_low_disk_space_is_listed(site: FakeSite, node: SiteNode) -> None:
    site.report_from("a")
    node.node_status.update(StatusReport(node="b" * 8, disk_free=10**6, disk_total=ROOM))
    assert node.cluster_status.status().problems == [
        "b takes no downloads: only 1.00 MB of disk space is free (minimum 1.00 GB)."
    ]
    site.report_from("b")
    assert node.cluster_status.status().problems == []


@pytest.mark.parametrize("data", [False, True])
async def test_removal_says_that_the_mirrors_files_no_longer_make_room(site: FakeSite, data: bool) -> None:
    cluster, node = GroupCluster(group=replace(listed(1), is_for_hub_mirror=True), node="a"), site.nodes["a"]
    cluster.download_on("a")
    [copy] = cluster.task.copies
    node.replica.state.put(replace(cluster.task, copies=(replace(copy, folder=node.replica.folder),)))
    assert node.task(cluster.task.id).is_cache
    answer = await node.task_actions.remove(cluster.task.id, data=data)
    assert (to_text("hub_mirror.ends_eviction") in answer) != data
