"""Following tasks until they finish, and the progress view."""

import asyncio
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from ariacluster.cli import task_watch
from ariacluster.cli.progress_view import finished_lines, short_status, unfinished_lines
from ariacluster.cli.task_watch import Watch, follow
from ariacluster.client.client import NodeClient
from ariacluster.client.transport import NotReached
from ariacluster.domain.errors import NoLeader
from ariacluster.domain.task import Result
from ariacluster.protocol.cluster_resources import NamedId
from ariacluster.protocol.requests import TaskFilter
from ariacluster.protocol.task_resources import TaskResource, TransferResource
from ariacluster_node.state.commands import Assign, Cancel, CompleteEarlier, Pause, Register, Remove, Start
from tests.support.fakes.served_site import ServedApi, ServedSite
from tests.support.resources import completed, failed, running, task
from tests.support.waiting import guard, until

MB = 1_000_000
QUEUED: dict[str, Any] = {"status": "queued", "node_id": "id-alpha", "node_name": "alpha", "attempt": 1}


class RecordingView:
    """A view that records its calls."""

    def __init__(self) -> None:
        self.lines: list[str] = []
        self.problems: list[str] = []

    def __enter__(self) -> None:
        pass

    def __exit__(self, *_: object) -> None:
        pass

    def changed(self, task: TaskResource) -> None:
        self.lines.append(f"{task.name} {task.status}")

    def gone(self, task: TaskResource) -> None:
        self.lines.append(f"{task.name} gone")

    def draw(self, watch: Watch, problem: str) -> None:
        if problem and problem not in self.problems:
            self.problems.append(problem)

    async def shows(self, line: str) -> None:
        await until(lambda: line in self.lines)


@pytest.fixture(autouse=True)
def _hurry(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(task_watch, "POLL_INTERVAL_S", 0.01)
    monkeypatch.setattr(task_watch, "REDRAW_INTERVAL_S", 0.005)
    monkeypatch.setattr(task_watch, "REQUEST_TIMEOUT_S", 0.2)


async def watched(watch: Watch, client: NodeClient, recorder: RecordingView | None = None) -> RecordingView:
    recorder = recorder or RecordingView()
    async with asyncio.timeout(guard(20)):
        await follow(client, watch, recorder)
    return recorder


async def test_given_tasks_are_followed_until_they_finish(site: ServedSite, api: ServedApi, client: NodeClient) -> None:
    one, two, _ = await site.put("pending", "pending", "pending")
    await site.stop_services("alpha")  # its worker would start a queued task before the client sees it
    watch, view = Watch(client, site.tasks()[:2]), RecordingView()
    following = asyncio.create_task(watched(watch, client, view))
    await site.commit(Assign(one, 1, api.node.me.id, ""))
    await view.shows("file-1.bin queued")
    await site.fail(two)
    await view.shows("file-2.bin failed")
    api.requests.clear()
    await site.commit(Start(one, 1))
    await view.shows("file-1.bin downloading")
    await api.polled()
    await site.complete(one)
    await following
    states = [line.split()[1] for line in view.lines if line.startswith("file-1")]
    assert states == ["pending", "queued", "downloading", "completed"]
    assert watch.failed and not any("file-3" in line for line in view.lines)
    assert not any(two in request for request in api.requests), "a finished task is not requested again"


async def test_watch_of_completed_tasks_has_not_failed(site: ServedSite, client: NodeClient) -> None:
    await site.put("completed")
    watch = Watch(client, site.tasks())
    assert (await watched(watch, client)).lines == ["file-1.bin completed"]
    assert not watch.failed


async def test_watch_all_ends_when_no_task_is_unfinished(site: ServedSite, client: NodeClient) -> None:
    early, *_ = await site.put("downloading", "paused", "completed")
    watch, view = Watch(client, matching=TaskFilter()), RecordingView()
    following = asyncio.create_task(watched(watch, client, view))
    await view.shows("file-1.bin downloading")
    [late] = await site.put("pending", out="late")
    await view.shows("late pending")
    await site.complete(early)
    await view.shows("file-1.bin completed")
    await site.commit(Cancel(late))
    await following
    assert view.lines == ["file-1.bin downloading", "late pending", "file-1.bin completed", "late canceled"]
    assert watch.failed


async def test_paused_task_is_followed_only_if_given(site: ServedSite, api: ServedApi, client: NodeClient) -> None:
    [one] = await site.put("downloading", out="x")
    view = RecordingView()
    following = asyncio.create_task(watched(Watch(client, matching=TaskFilter()), client, view))
    await view.shows("x downloading")
    await site.commit(Pause(one))
    assert (await following).lines[-1] == "x paused"
    following = asyncio.create_task(watched(Watch(client, site.tasks()), client))
    await api.polled()
    await site.commit(CompleteEarlier(one, 1, api.node.me.id, Result(total_bytes=2, file_count=1)))
    assert (await following).lines == ["x paused", "x completed"]


async def test_follow_ends_when_the_task_is_removed(site: ServedSite, client: NodeClient) -> None:
    ids = await site.put("pending", "completed")
    watch = Watch(client, site.tasks())
    await site.commit(*map(Remove, ids))
    assert (await watched(watch, client)).lines[-1] == "file-1.bin gone"
    assert watch.failed


async def test_follow_survives_outages_of_node_and_leader(site: ServedSite, api: ServedApi, client: NodeClient) -> None:
    [one] = await site.put("downloading")
    view = RecordingView()
    following = asyncio.create_task(watched(Watch(client, site.tasks()), client, view))
    await api.polled()
    await api.stop()
    await until(lambda: bool(view.problems))
    assert "Can't reach a node" in view.problems[0]
    api.faults = [NoLeader("An election is going on.")] * 30
    await api.start()
    await site.complete(one)
    await following
    assert "An election is going on." in view.problems
    assert view.lines[-1] == "file-1.bin completed"


async def test_watch_leaves_a_lagging_node_only_for_one_that_answers(
    site: ServedSite, api: ServedApi, client: NodeClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    await site.put("pending")
    await site.add("beta")
    current = site.apis["beta"].url
    monkeypatch.setattr(task_watch, "REQUEST_TIMEOUT_S", 5.0)
    monkeypatch.setattr(task_watch, "node_urls", lambda *_: [api.url, "http://127.0.0.1:1", current])
    monkeypatch.setattr(NodeClient, "is_stale", property(lambda asking: asking.url == api.url))
    watch = Watch(client, matching=TaskFilter())
    await watch.refresh()
    assert client.url == api.url
    await watch.refresh()
    assert client.url == current


async def test_follow_fails_after_a_long_outage(
    site: ServedSite, api: ServedApi, client: NodeClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(task_watch, "MAX_OUTAGE_S", 0.3)
    await site.put("pending")
    await api.stop()
    with pytest.raises(NotReached):
        await watched(Watch(client, site.tasks()), client)


async def test_follow_fails_if_the_node_never_answered(api: ServedApi, client: NodeClient) -> None:
    await api.stop()
    with pytest.raises(NotReached):
        await watched(Watch(client, matching=TaskFilter()), client)


async def test_watch_fails_if_the_task_completes_on_another_node_than_the_user_has_asked_for(
    site: ServedSite, client: NodeClient
) -> None:
    [task_id] = await site.put("completed")
    await site.add("beta")
    for target, missed in (("alpha", set()), ("all", set()), ("beta", {"beta"})):
        watch = Watch(client, site.tasks(), targets={task_id: target})
        await watched(watch, client)
        assert (watch.missed_nodes(watch.tasks[task_id]), watch.failed) == (missed, bool(missed))


async def test_watch_knows_a_target_by_its_former_name(site: ServedSite, client: NodeClient) -> None:
    [task_id] = await site.put("completed")
    beta = await site.add("beta")
    await site.commit(Register(replace(beta.me, name="nas")))
    watch = Watch(client, site.tasks(), targets={task_id: "beta"})
    await watched(watch, client)
    assert watch.missed_nodes(watch.tasks[task_id]) == {"nas"}


async def test_watch_waits_for_a_target_that_gets_the_files_later(site: ServedSite, client: NodeClient) -> None:
    [task_id] = await site.put("completed")
    [done] = site.tasks()
    await site.add("beta")
    asleep = TransferResource(node=NamedId("id-beta", "beta"), status="waiting", reachable=False)
    waiting = replace(done, transfers=[asleep])
    for targets, is_done in (({}, True), ({task_id: "beta"}, False)):
        watch = Watch(client, [waiting], targets=targets)
        await watch.refresh()
        assert watch.is_done(waiting) == is_done


# -- the picture


def picture(tasks: list[TaskResource], width: int, height: int = 24, problem: str = "") -> list[str]:
    watch = Watch(NodeClient("http://unused"), tasks)
    speeds = {task.id: float(task.download_speed) for task in tasks}
    return [line.plain for line in unfinished_lines(watch, speeds, width, height, 3, problem)]


TASKS = [
    task(1, name="waiting.bin"),
    task(2, name="debian-13.2.0-amd64-netinst.iso", **running(427 * MB, 787 * MB, speed=64 * MB)),
    task(3, name="日本語のとても長い名前のファイル.mkv", **running(4 * MB, 0, speed=8 * MB)),
    task(4, name="done", **completed(13 * MB)),
    task(5, name="sad", **failed("No such file.")),
]


def test_progress_fits_80_columns() -> None:
    assert picture(TASKS, 80) == [
        "↓ debian-13.…etinst.iso ━━━━━━━──────  54%   427/787 MB  64.0 MB/s   0:06 alpha",
        "↓ 日本語のと…ァイル.mkv ───━━━───────           4.00 MB  8.00 MB/s        alpha",
        "○ waiting.bin           waiting for a node with a free slot",
        "  2 of 5 done  ✗ 1 failed  444 MB  72.0 MB/s",
    ]


def test_progress_shows_total_time_left_if_all_sizes_are_known() -> None:
    assert picture([TASKS[1], TASKS[3]], 100)[-1] == "  1 of 2 done  440/800 MB  64.0 MB/s  0:06 left"


def test_progress_shows_reconnecting() -> None:
    assert picture(TASKS, 60, problem="Can't reach a node at http://nas:8000 (it closed the connection).")[
        -1
    ].startswith("↻ reconnecting...  Can't reach a node")


@pytest.mark.parametrize("width", [20, 40, 60, 79, 80, 100, 120, 300])
@pytest.mark.parametrize("height", [3, 10, 50])
def test_progress_fits_any_window(width: int, height: int) -> None:
    many = [*TASKS, *(task(number, **running(number, 100, node="n" * 40)) for number in range(10, 60))]
    watch = Watch(NodeClient("http://unused"), many)
    lines = unfinished_lines(watch, {}, width, height, 7)
    assert len(lines) <= max(height - 1, 5)
    assert all(line.cell_len < max(width, 21) for line in lines)
    if height < 50:
        assert "more" in lines[-2].plain


@pytest.mark.parametrize("width", [40, 80, 200])
def test_finished_task_stays_as_a_line(width: int) -> None:
    long = msgspec.structs.replace(TASKS[3], name="x" * 500, node_name="n" * 100)
    (line,) = finished_lines(long, width)
    assert line.plain.startswith("✓ xx") and "13.0 MB" in line.plain and line.cell_len <= width
    sentence = "".join(part.plain for part in finished_lines(TASKS[4], width))
    assert sentence.startswith("✗ sad") and "No such file." in sentence


def test_detail_names_the_node_once() -> None:
    assert short_status(TASKS[3]) == "13.0 MB on alpha"
    assert (
        short_status(task(1, **QUEUED | {"reason": "alpha: 5 of 5 slots free", "reason_code": "placement.chosen"}))
        == "on alpha"
    )
