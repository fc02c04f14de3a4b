"""Which downloads need attention, and their count, filter and action."""

from typing import Any
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from ariacluster.domain.error_codes import (
    INTERCEPTED,
    LOGIN_FAILED,
    NO_CONNECTION,
    NOT_FOUND,
    UNKNOWN_ERROR,
    UNKNOWN_HOST,
    UNTRUSTED_CERTIFICATE,
)
from ariacluster.domain.settings import ClusterSettings
from ariacluster.domain.task import Copy, CopyJob, CopyState, FailureKind, FileEntry, Result, Task, TaskState, Trouble
from ariacluster.domain.task_spec import TaskSpec
from ariacluster.messages import message, to_text
from ariacluster.protocol.requests import BulkRequest, TaskFilter
from ariacluster_node.scheduler import attention
from ariacluster_node.state.commands import (
    Admit,
    Assign,
    Cancel,
    Complete,
    Fail,
    MarkLost,
    Pause,
    Register,
    Remove,
    ReportCopy,
    SetFileInfo,
    Start,
    Submit,
    Unregister,
    UpdateSettings,
    WantCopy,
)
from ariacluster_node.state.file_locations import copy_hash
from ariacluster_node.state.retry import MAX_UNREACHABLE_MS
from ariacluster_node.tasks import attention_index
from ariacluster_node.tasks.attention_index import AttentionIndex
from tests.support.fakes.site import ROOM, FakeSite
from tests.support.missing_paths import missing_path

NAS = "nas-id"
NEEDS_ATTENTION = TaskFilter(status=["attention"])
RESULT = Result(total_bytes=7, file_count=1, files=(FileEntry("f", 7),), manifest="m")


class Home:
    """A cluster of the node `a` and a member `nas`. The names of its tasks are their ids."""

    def __init__(self, site: FakeSite) -> None:
        self.site = site
        self.node = site.nodes["a"]
        self.services = self.node.services
        self.commit = site.commit

    async def add(self, name: str, host: str = "origin", **fields: Any) -> None:
        await self.commit(Submit(name, TaskSpec(urls=(f"http://{host}/{name}",), **fields)))

    async def assign(self, name: str, node: str = NAS) -> int:
        attempt = self.node.task(name).attempt + 1
        await self.commit(Assign(name, attempt, node, ""))
        return attempt

    async def complete(self, name: str, node: str = NAS, **fields: Any) -> None:
        await self.add(name, **fields)
        await self.commit(Complete(name, await self.assign(name, node), RESULT))

    async def fail(self, name: str, kind: FailureKind, code: int, error: str, node: str = NAS) -> None:
        await self.commit(Fail(name, await self.assign(name, node), kind, code, error, 0.5))

    async def fail_lookup(self, name: str, node: str = NAS) -> None:
        await self.fail(name, FailureKind.UNREACHABLE, UNKNOWN_HOST, message("failure.lookup", host="h"), node)

    async def troubles(self) -> dict[str, str | None]:
        """Return the trouble of each listed task, after checking that the count and the rows agree with the list."""
        query = self.services.task_query
        page = await query.page(query.parse_filter(NEEDS_ATTENTION), sort="name", cursor=None, offset=0, limit=99)
        rows = self.services.task_actions.resources(self.node.replica.state.tasks.values())
        assert {row.id for row in rows if row.attention} == {task.id for task in page.tasks}
        assert self.services.cluster_status.status().needs_attention == page.total
        assert all(task.reason for task in page.tasks)
        return {task.id: task.attention for task in page.tasks}


@pytest.fixture
async def home() -> Home:
    site = FakeSite()
    [node] = await site.up("a")
    nas = replace(node.me, id=NAS, name="nas", folder_marker="", own_tags={"disk": "big"})
    await site.commit(Admit(nas, knows_secret=True), Register(nas))
    return Home(site)


async def test_removed_node_is_trouble_but_sleeping_one_is_not(home: Home) -> None:
    await home.complete("there")
    await home.complete("here", home.node.me.id)
    await home.complete("delivering", home.node.me.id, deliver_to="nas")
    await home.add("pinned", node="nas")
    await home.add("tagged", tags={"disk": "big"})
    await home.add("paused", node="nas")
    await home.add("canceled", node="nas")
    await home.commit(Pause("paused"), Cancel("canceled"), MarkLost(NAS, 1))
    assert await home.troubles() == {}

    await home.commit(Unregister(NAS))
    assert await home.troubles() == {
        "there": "lost",
        "delivering": "no_target",
        "pinned": "no_node",
        "tagged": "no_node",
    }

    new = replace(home.node.me, id="new", name="nas", folder_marker="")
    await home.commit(Remove("there"), Admit(new, knows_secret=True), Register(new))
    assert await home.troubles() == {"tagged": "no_node"}


@pytest.mark.parametrize("sort", ["created", "-updated"])
async def test_intact_downloads_are_the_completed_ones_that_are_not_lost(home: Home, sort: str) -> None:
    await home.complete("there")
    await home.complete("here", home.node.me.id)
    await home.add("waiting")
    await home.commit(Unregister(NAS))
    query = home.services.task_query
    page = await query.page(
        query.parse_filter(TaskFilter(status=["intact"])), sort=sort, cursor=None, offset=0, limit=9
    )
    assert ([task.id for task in page.tasks], page.total) == (["here"], 1)


async def test_missing_file_is_lost_unless_an_aria2_client_has_taken_it(home: Home) -> None:
    for name, from_rpc in (("mine", False), ("sonarr", True)):
        await home.complete(name, from_rpc=from_rpc)
        [copy] = home.node.task(name).copies
        damage = message("file_error.missing", name="f", node="nas")
        await home.commit(
            ReportCopy(
                task=name, folder=NAS, manifest="m", expected=copy_hash(copy), state=CopyState.DAMAGED, damage=damage
            )
        )
    assert await home.troubles() == {"mine": "lost"}


async def test_download_that_fits_on_no_disk_needs_attention(home: Home) -> None:
    await home.add("huge", node="a")
    await home.add("small", node="a")
    await home.commit(SetFileInfo("huge", 2 * ROOM), SetFileInfo("small", 7))
    home.site.report_from("a")
    assert await home.troubles() == {"huge": "no_room"}


@pytest.mark.parametrize("job", [CopyJob.DELIVERY, CopyJob.USER])
@pytest.mark.parametrize(
    ("error", "trouble"),
    [
        (message("storage.link_outside", path="films"), "disk"),
        (message("storage.read_only", error="why"), "disk"),
        (message("storage.no_room", size="2 B", free="1 B", reserve="1 B"), "no_room"),
        (message("copy.source_error", error="why"), None),
    ],
)
async def test_error_of_a_receiver_needs_attention(home: Home, job: CopyJob, error: str, trouble: str | None) -> None:
    await home.complete("film", home.node.me.id, deliver_to="nas" if job is CopyJob.DELIVERY else None)
    await home.commit(WantCopy("film", NAS, job))
    expected = copy_hash(home.node.task("film").copy_in(NAS))
    await home.commit(
        ReportCopy(task="film", folder=NAS, manifest="m", expected=expected, state=CopyState.WANTED, error=error)
    )
    assert (await home.troubles()).get("film") == trouble


async def test_delivery_from_an_unmounted_disk_needs_attention(home: Home) -> None:
    await home.complete("film", deliver_to="a")
    await home.commit(WantCopy("film", home.node.me.folder, CopyJob.DELIVERY))
    expected = copy_hash(home.node.task("film").copy_in(NAS))
    await home.commit(ReportCopy(task="film", folder=NAS, manifest="m", expected=expected, state=CopyState.AWAY))
    assert await home.troubles() == {"film": "disk"}


def test_pause_with_a_reason_needs_attention() -> None:
    paused = Task(id="t", spec=TaskSpec(urls=()), seq=1, state=TaskState.PAUSED, created_at=0, updated_at=0)
    assert attention.concern_of(paused) is None
    assert attention.concern_of(replace(paused, reason="why")) == attention.Concern(Trouble.HELD)


def test_folder_that_waits_for_a_new_machine_has_a_target_to_check() -> None:
    spec = TaskSpec(urls=(), deliver_to="nas", group=Mock())
    group = Task(id="t", spec=spec, seq=1, state=TaskState.DELIVERING, created_at=0, updated_at=0)
    keeper = Copy(folder=NAS, state=CopyState.PARTIAL, awaits_successor=True)
    assert attention.concern_of(group) == attention.Concern()
    assert attention.concern_of(replace(group, copies=(keeper,))) == attention.Concern(deliver_to="nas")


async def test_retry_helps_lost_and_failed_downloads_and_advises_on_the_others(home: Home) -> None:
    await home.complete("lost")
    await home.complete("lost-target", deliver_to="nas")
    await home.add("failed")
    await home.fail("failed", FailureKind.LINK, NOT_FOUND, "failure.not_found")
    await home.add("login")
    await home.fail("login", FailureKind.LINK, LOGIN_FAILED, "failure.login")
    await home.add("tagged", tags={"disk": "big"})
    await home.commit(Unregister(NAS))

    result = await home.services.bulk_actions.run_action(BulkRequest(action="retry", matching=NEEDS_ATTENTION))

    assert result.done == ["lost", "lost-target", "failed"]
    advice = {item.id: item.problem.detail for item in result.refused if item.problem}
    assert "`ariacluster edit tagged --set-node any --set-tag disk=`" in advice["tagged"]
    assert "`ariacluster login login --user NAME`" in advice["login"]
    assert "`ariacluster node rm nas`" in advice["lost-target"]
    assert await home.troubles() == {"lost-target": "no_target", "login": "login", "tagged": "no_node"}


async def test_misspelled_host_counts_soon_and_outage_of_a_known_one_late(home: Home) -> None:
    await home.complete("earlier", host="known")
    for name, host in (("typo", "tpyo"), ("untried", "tpyo"), ("outage", "known"), ("refused", "closed")):
        await home.add(name, host)
    await home.fail_lookup("typo")
    await home.fail_lookup("outage")
    await home.fail("refused", FailureKind.UNREACHABLE, NO_CONNECTION, "failure.unreachable")
    assert await home.troubles() == {}

    home.site.clock.advance(attention.UNKNOWN_HOST_MS / 1000)
    assert (await home.troubles()).keys() == {"typo", "untried"}
    home.site.clock.advance(attention.LONG_OUTAGE_MS / 1000)
    assert (await home.troubles()).keys() == {"typo", "untried", "outage", "refused"}

    attempt = await home.assign("typo")
    await home.commit(Start("typo", attempt), Start("typo", attempt))
    assert (await home.troubles()).keys() == {"outage", "refused"}


async def test_untrusted_certificate_waits_and_needs_attention_at_once(home: Home) -> None:
    await home.add("own")
    error = message("failure.at_host", error="failure.certificate", host="h", detail="self-signed certificate")
    await home.fail("own", FailureKind.UNREACHABLE, UNTRUSTED_CERTIFICATE, error)
    waiting = home.services.task_actions.show("own")
    assert (waiting.status, waiting.reason_code) == ("pending", "waiting.suspect_answer")
    assert (await home.troubles()).keys() == {"own"}


@pytest.mark.parametrize(
    ("code", "error"),
    [
        (INTERCEPTED, "failure.portal"),
        (UNTRUSTED_CERTIFICATE, message("failure.redirected", error="failure.certificate", host="a.example")),
    ],
    ids=["page", "redirect"],
)
async def test_suspect_answer_to_one_link_does_not_hold_up_its_server(home: Home, code: int, error: str) -> None:
    await home.add("odd")
    home.site.clock.advance(
        MAX_UNREACHABLE_MS / 1000
    )  # The time in the queue doesn't count as time without the server.
    await home.fail("odd", FailureKind.UNREACHABLE, code, error)
    waiting = home.services.task_actions.show("odd")
    assert (waiting.status, waiting.reason_code) == ("pending", "waiting.suspect_answer")
    home.site.clock.advance(attention.DUE_STEP_MS / 1000)
    assert (await home.troubles()).keys() == {"odd"}
    assert not home.node.replica.state.outages


async def test_tests_of_a_misspelled_host_add_no_events_and_keep_the_reason(home: Home) -> None:
    await home.add("typo")
    await home.fail_lookup("typo")
    history = home.node.replica.state.history
    last_event = history.seq
    for node in (NAS, home.node.me.id) * 3:
        home.site.clock.advance(60)
        await home.fail_lookup("typo", node)
    waiting = home.services.task_actions.show("typo")
    home.site.clock.advance(60)
    await home.assign("typo")
    testing = home.services.task_actions.show("typo")

    assert history.seq == last_event
    assert (waiting.status, waiting.reason_code) == ("pending", "waiting.unknown_host")
    assert (testing.status, testing.reason) == (waiting.status, waiting.reason)
    assert len(testing.shown_failures) == 1


async def test_status_names_settings_with_a_missing_target(home: Home) -> None:
    settings = ClusterSettings(deliver_to="nas", delivery_rules="kind=film: disk=big, kind=backup: 2")
    await home.commit(UpdateSettings(settings))
    assert attention.setting_problems(home.node.replica.state) == []
    await home.commit(Unregister(NAS))
    assert "`ariacluster node rm nas`" in " ".join(home.services.cluster_status.status().problems)
    await home.commit(UpdateSettings(ClusterSettings(deliver_to="nobody", delivery_rules=settings.delivery_rules)))
    problems = " ".join(home.services.cluster_status.status().problems)
    assert "`ariacluster settings deliver_to=`" in problems
    assert "`ariacluster settings delivery_rules='kind=backup: 2'`" in problems


async def test_index_reads_a_large_state_in_chunks_and_counts_without_reading_tasks(
    home: Home, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(attention_index, "CHUNK_SIZE", 2)
    for name in "abcde":
        await home.add(name, tags={"gpu": "yes"})
    index = AttentionIndex(home.node.replica, home.node.node_status, home.node.clock)
    await home.commit(Remove("a"), Pause("b"), Pause("e"))
    assert len(await index.seqs()) == 2
    monkeypatch.delattr(attention, "concern_of")
    assert index.counts() == {Trouble.NO_NODE: 2}


async def test_missing_path_to_target_is_trouble_until_it_is_back(home: Home) -> None:
    await home.complete("delivering", home.node.me.id, deliver_to="nas")
    await home.commit(WantCopy("delivering", NAS, CopyJob.DELIVERY))
    await home.add("pending", deliver_to="nas")
    await home.add("plain")
    home.site.report_from("a")
    home.node.node_status.missing_paths = (missing_path(home.node.me.id, NAS),)
    assert await home.troubles() == {"delivering": "no_path", "pending": "no_path"}
    for name in ("delivering", "pending"):
        assert "a and nas can't reach each other" in home.services.task_actions.show(name).reason

    home.node.node_status.missing_paths = ()
    assert await home.troubles() == {}


async def test_missing_list_of_files_is_not_blamed_on_the_server(home: Home) -> None:
    await home.add("folder")
    await home.fail("folder", FailureKind.UNREACHABLE, UNKNOWN_ERROR, "failure.no_listing")
    assert not home.node.replica.state.outages
    assert home.services.task_actions.show("folder").reason.startswith(to_text("failure.no_listing"))
