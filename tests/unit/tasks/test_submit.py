"""Submitting single tasks and batches, and editing tasks."""

from datetime import UTC, datetime

import pytest

from ariacluster.domain.errors import Conflict, Duplicate, InvalidInput, InvalidTransition, TaskNotFound
from ariacluster.domain.event_kinds import Kind
from ariacluster.domain.task import FailureKind, Result, Task, TaskState
from ariacluster.protocol.requests import ImportRequest, TaskCreate, TaskPatch
from ariacluster.protocol.routes import MAX_BATCH
from ariacluster_node.state.commands import Assign, Cancel, Complete, Fail, RecordLeader, Start
from tests.support.fakes.site import FakeSite, SiteNode

URL = "http://origin/file.bin"


@pytest.fixture
async def site() -> FakeSite:
    return await FakeSite.with_nodes("ab")


@pytest.fixture(params=["a", "b"], ids=["leader", "follower"])
def node(site: FakeSite, request: pytest.FixtureRequest) -> SiteNode:
    return site.nodes[request.param]


def creates(count: int, **fields: object) -> list[TaskCreate]:
    return [TaskCreate(url=f"{URL}?{number}", **fields) for number in range(count)]


def row(node: SiteNode, task_id: str | None) -> Task:
    assert task_id is not None
    return node.replica.state.tasks[task_id]


# -- duplicates


@pytest.mark.parametrize("other", ["HTTP://origin:80/./file.bin#x", "http://me:secret@Origin/file.bin"])
async def test_duplicate_is_refused_with_task_id(node: SiteNode, other: str) -> None:
    first = await node.submissions.submit(TaskCreate(url=URL), None)
    with pytest.raises(Duplicate, match=r"already added this file as file\.bin") as caught:
        await node.submissions.submit(TaskCreate(urls=["http://elsewhere/f", other]), None)
    assert caught.value.task == first
    assert "secret" not in caught.value.detail
    forced = await node.submissions.submit(TaskCreate(url=other, force=True), None)
    assert row(node, forced).state is TaskState.PENDING


async def test_failed_and_canceled_tasks_are_not_duplicates(site: FakeSite, node: SiteNode) -> None:
    first = await node.submissions.submit(TaskCreate(url=URL), None)
    await site.commit(Cancel(first))
    second = await node.submissions.submit(TaskCreate(url=URL), None)
    me = node.me.id
    await site.commit(Assign(second, 1, me, ""), Fail(second, 1, FailureKind.LINK, 3, "Gone.", 0.5))
    third = await node.submissions.submit(TaskCreate(url=URL), None)
    await site.commit(Assign(third, 1, me, ""), Complete(third, 1, Result(total_bytes=1, file_count=1)))
    with pytest.raises(Duplicate, match="completed"):
        await node.submissions.submit(TaskCreate(url=URL), None)
    await node.task_actions.remove(third)
    await node.submissions.submit(TaskCreate(url=URL), None)


async def test_magnet_link_is_identified_by_hash(node: SiteNode) -> None:
    digits, letters = "0123456789abcdef0123456789abcdef01234567", "AERUKZ4JVPG66AJDIVTYTK6N54ASGRLH"
    first = await node.submissions.submit(TaskCreate(url=f"magnet:?xt=urn:btih:{digits}&dn=one"), None)
    with pytest.raises(Duplicate) as caught:
        await node.submissions.submit(TaskCreate(url=f"magnet:?dn=two&xt=urn:btih:{letters}"), None)
    assert caught.value.task == first


async def test_repeated_key_is_not_a_duplicate(node: SiteNode) -> None:
    first = await node.submissions.submit(TaskCreate(url=URL), "key")
    assert await node.submissions.submit(TaskCreate(url=URL), "key") == first
    with pytest.raises(Conflict, match="Idempotency-Key"):
        await node.submissions.submit(TaskCreate(url=f"{URL}?2"), "key")


async def test_task_can_be_submitted_paused(node: SiteNode) -> None:
    later = datetime.fromtimestamp(node.replica._clock.now() / 1000 + 90, UTC)
    task_id = await node.submissions.submit(TaskCreate(url=URL, paused=True, not_before=later), None)
    assert (row(node, task_id).state, row(node, task_id).not_before) == (TaskState.PAUSED, 0)
    resumed = await node.task_actions.run_action("resume", task_id)
    assert (resumed.status, resumed.not_before) == ("pending", later)


# -- batches


async def test_batch_accepts_and_refuses_tasks_separately(site: FakeSite, node: SiteNode) -> None:
    known = await node.submissions.submit(TaskCreate(url=URL), None)
    wanted = [
        TaskCreate(url=f"{URL}?1", dir="films", paused=True),
        TaskCreate(url="gopher://origin/f"),
        TaskCreate(url=URL),
        TaskCreate(url=f"{URL}?1"),
        TaskCreate(),
        TaskCreate(url=URL, force=True),
    ]
    reported = await node.submissions.submit_all(wanted, None)
    assert (reported.accepted, reported.refused) == (2, 4)
    codes = [item.problem.code if item.problem else None for item in reported.results]
    assert codes == [None, "invalid_input", "duplicate", "duplicate", "invalid_input", None]
    first, scheme, there, twice, _, forced = reported.results
    assert (scheme.problem and scheme.problem.field, scheme.id) == ("url", None)
    assert there.problem and there.problem.task == known and "force" in there.problem.detail
    assert twice.problem and twice.problem.task == first.id
    assert (row(node, first.id).spec.dir, row(node, first.id).state) == ("films", TaskState.PAUSED)
    assert row(node, forced.id).spec.urls == (URL,)
    assert list(node.replica.state.order.values()) == [known, first.id, forced.id]


@pytest.mark.medium
async def test_large_batch_keeps_order_and_short_history(site: FakeSite, node: SiteNode) -> None:
    before = len(node.replica.state.history.entries)
    known = await node.submissions.submit_all(creates(3_000), None)
    assert (known.accepted, known.refused, len(known.results)) == (3_000, 0, 3_000)
    assert list(node.replica.state.order.values()) == [item.id for item in known.results]
    changes = list(node.replica.state.history.entries)[before:]
    assert {entry.kind for entry in changes} == {Kind.TASK_SUBMITTED}
    assert sum(entry.count for entry in changes) == 3_000
    assert len(changes) < 60
    await site.settled()
    assert all(other.replica.state.tasks.keys() == node.replica.state.tasks.keys() for other in site.nodes.values())


async def test_repeated_batch_key_returns_same_tasks(node: SiteNode) -> None:
    first = await node.submissions.submit_all(creates(200), "key")
    again = await node.submissions.submit_all(creates(200), "key")
    assert again == first
    assert len(node.replica.state.tasks) == 200
    other = await node.submissions.submit_all(creates(2, priority="high"), "key")
    assert [item.problem.code for item in other.results if item.problem] == ["conflict", "conflict"]


async def test_too_large_batch_is_refused(node: SiteNode) -> None:
    with pytest.raises(InvalidInput, match="10,000") as caught:
        await node.submissions.submit_all(creates(MAX_BATCH + 1), None)
    assert caught.value.field == "tasks"
    assert node.replica.state.tasks == {}
    assert (await node.submissions.submit_all([], None)).accepted == 0


LISTED = """\
# films
http://origin/1.iso
http://origin/2.iso\thttp://mirror/2.iso
  out=two.iso
  header=X-One: 1
http://origin/3.iso
  nonsense
  split=4
gopher://origin/4
  out=four
http://origin/1.iso
"""


async def test_list_is_imported_line_by_line(node: SiteNode) -> None:
    wanted = ImportRequest(text=LISTED, defaults=TaskCreate(dir="films", headers=["A: b"], options={"split": "2"}))
    known = await node.submissions.import_list(wanted, None)
    assert (known.accepted, known.refused) == (2, 3)
    assert [item.line for item in known.results] == [2, 3, 6, 9, 11]
    one, two, three, four, again = known.results
    assert row(node, one.id).spec.options == {"split": "2"}
    spec = node.credentials.decrypt(row(node, two.id).spec)
    assert (spec.urls, spec.out, spec.dir) == (("http://origin/2.iso", "http://mirror/2.iso"), "two.iso", "films")
    assert spec.headers == ("A: b", "X-One: 1")
    assert three.problem and "Line 7" in three.problem.detail
    assert four.problem and four.problem.field == "url"
    assert again.problem and (again.problem.code, again.problem.task) == ("duplicate", one.id)


@pytest.mark.parametrize(
    ("wanted", "field"),
    [
        (ImportRequest(text=URL, defaults=TaskCreate(url=URL)), "defaults"),
        (ImportRequest(text="# nothing\n\n"), "text"),
        (ImportRequest(text="http://o/f\n" * (MAX_BATCH + 1)), "text"),
    ],
)
async def test_invalid_list_is_refused(node: SiteNode, wanted: ImportRequest, field: str) -> None:
    with pytest.raises(InvalidInput) as caught:
        await node.submissions.import_list(wanted, None)
    assert caught.value.field == field


async def test_option_without_link_is_reported(node: SiteNode) -> None:
    known = await node.submissions.import_list(ImportRequest(text="  out=x\nhttp://origin/f"), None)
    assert [(item.line, bool(item.problem)) for item in known.results] == [(1, True), (2, False)]


# -- editing


async def test_edit_changes_given_fields_and_null_resets(node: SiteNode) -> None:
    wanted = TaskCreate(
        url=URL,
        out="a.bin",
        options={"split": "4", "timeout": "5"},
        tags={"gpu": "yes"},
        max_attempts=3,
        priority="low",
    )
    task_id = await node.submissions.submit(wanted, None)
    turn = row(node, task_id).queue_position
    patch = TaskPatch(
        out=None, options={"split": None, "max-tries": 2}, tags={"disk": "ssd"}, max_attempts=None, priority="high"
    )
    known = await node.task_actions.edit(task_id[:8], patch)
    assert (known.out, known.options, known.tags) == (
        None,
        {"timeout": "5", "max-tries": "2"},
        {"gpu": "yes", "disk": "ssd"},
    )
    assert (known.max_attempts, known.priority, known.status) == (5, "high", "pending")
    assert row(node, task_id).queue_position == turn - 2 * 30 * 60_000, "placed as if submitted that way"
    last = node.replica.state.history.entries[-1]
    assert (last.kind, last.detail) == (Kind.TASK_EDITED, "out, options, priority, tags, max_attempts")
    entries = len(node.replica.state.history.entries)
    assert await node.task_actions.edit(task_id, patch) == known
    assert len(node.replica.state.history.entries) == entries, "no change"


@pytest.mark.parametrize(
    ("patch", "anew"),
    [
        (TaskPatch(headers=["A: b"]), True),
        (TaskPatch(options={"split": 2}), True),
        (TaskPatch(checksum="md5=" + "0" * 32), True),
        (TaskPatch(node="b"), True),
        (TaskPatch(tags={"gpu": "yes"}), True),
        (TaskPatch(node="a"), False),
        (TaskPatch(dir="films"), False),
        (TaskPatch(priority="urgent", max_attempts=9, prefer_tags={"gpu": "yes"}), False),
        (TaskPatch(not_before=datetime(2030, 1, 1, tzinfo=UTC)), False),
    ],
)
async def test_edit_restarts_download_only_if_needed(
    site: FakeSite, node: SiteNode, patch: TaskPatch, anew: bool
) -> None:
    task_id = await node.submissions.submit(TaskCreate(url=URL), None)
    first = site.nodes["a"].me.id
    await site.commit(Assign(task_id, 1, first, "why"), Start(task_id, 1, 700))
    known = await node.task_actions.edit(task_id, patch)
    task = row(node, task_id)
    assert task.state is (TaskState.PENDING if anew else TaskState.DOWNLOADING)
    assert (task.data_node, task.attempt, task.size) == (first, 1, 700)
    assert known.status == task.state
    if anew:
        await site.commit(Assign(task_id, 2, first, "again"))


async def test_new_file_name_keeps_partial_file(site: FakeSite, node: SiteNode) -> None:
    task_id = await node.submissions.submit(TaskCreate(url=URL), None)
    await site.commit(Assign(task_id, 1, node.me.id, "why"), Start(task_id, 1, 700))
    await node.task_actions.edit(task_id, TaskPatch(out="b.bin"))
    assert (row(node, task_id).state, row(node, task_id).data_node) == (TaskState.DOWNLOADING, node.me.id)


@pytest.mark.parametrize(("link", "size"), [("magnet:?xt=urn:btih:" + "a" * 40, 0), (URL, 700)])
async def test_new_selection_resets_size(site: FakeSite, node: SiteNode, link: str, size: int) -> None:
    task_id = await node.submissions.submit(TaskCreate(url=link, options={"select-file": "1-9"}), None)
    await site.commit(Assign(task_id, 1, node.me.id, "why"), Start(task_id, 1, 700))
    await node.task_actions.edit(task_id, TaskPatch(options={"select-file": "1-9", "split": 2}))
    assert row(node, task_id).size == 700
    await node.task_actions.edit(task_id, TaskPatch(options={"select-file": "1"}))
    assert row(node, task_id).size == size


async def test_ended_task_cannot_be_edited(site: FakeSite, node: SiteNode) -> None:
    task_id = await node.submissions.submit(TaskCreate(url=URL), None)
    await site.commit(Cancel(task_id))
    with pytest.raises(InvalidTransition, match="canceled"):
        await node.task_actions.edit(task_id, TaskPatch(dir="x"))
    with pytest.raises(TaskNotFound):
        await node.submissions.edit("0" * 16, TaskPatch(dir="x"))


@pytest.mark.parametrize(
    ("patch", "field"),
    [
        (TaskPatch(dir="../x"), "dir"),
        (TaskPatch(options={"on-download-start": "x"}), "options.on-download-start"),
        (TaskPatch(max_attempts=0), "max_attempts"),
        (TaskPatch(priority="top"), "priority"),
        (TaskPatch(options={"select-file": "2-1"}), "options.select-file"),
    ],
)
async def test_edit_is_validated_like_submission(node: SiteNode, patch: TaskPatch, field: str) -> None:
    task_id = await node.submissions.submit(TaskCreate(url=URL), None)
    with pytest.raises(InvalidInput) as caught:
        await node.task_actions.edit(task_id, patch)
    assert caught.value.field == field


async def test_concurrent_edits_are_both_kept(site: FakeSite, node: SiteNode, monkeypatch: pytest.MonkeyPatch) -> None:
    task_id = await node.submissions.submit(TaskCreate(url=URL), None)
    real, other = node.replica.change, site.nodes["b" if node.me.name == "a" else "a"]
    answers: list[object] = []

    async def crossed(command: object) -> None:
        if not answers:
            answers.append(command)
            await other.submissions.edit(task_id, TaskPatch(dir="films"))
            await site.commit(RecordLeader(node.me.id, 9))
        await real(command)

    monkeypatch.setattr(node.replica, "change", crossed)
    await node.submissions.edit(task_id, TaskPatch(priority="high"))
    assert (row(node, task_id).spec.dir, row(node, task_id).spec.priority.name) == ("films", "HIGH")


async def test_idempotency_key_returns_its_task_after_an_edit() -> None:
    [node] = await FakeSite().up("a")
    create = TaskCreate(url="http://origin/a.iso")
    task = await node.submit(create, "key")
    await node.submissions.edit(task.id, TaskPatch(priority="urgent"))
    assert (await node.submit(create, "key")).id == task.id
    with pytest.raises(Conflict):
        await node.submit(TaskCreate(url="http://origin/b.iso"), "key")
