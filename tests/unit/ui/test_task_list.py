"""The list of downloads: rows, views, actions on one or many, and removals that can be undone."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest

from ariacluster.domain.errors import Unavailable
from ariacluster.domain.member import DRAINED_AT_START, Member
from ariacluster.domain.task import CopyJob, TaskState, name_of
from ariacluster.protocol.routes import TASK_BULK_ACTIONS
from ariacluster_node.state.commands import Cancel, Drain, WantCopy
from ariacluster_ui import app
from ariacluster_ui.actions import confirm_and_undo, pending_removals
from ariacluster_ui.components import AddDownloads, AppFrame, NodeCards, PageHeader, TaskList
from ariacluster_ui.form_dialog import Dialog
from ariacluster_ui.i18n import TEXTS
from ariacluster_ui.pages import task_list
from ariacluster_ui.presenters.allowed_actions import ACTIONS, ALLOWED_ACTIONS, allowed_actions, matching_filter
from ariacluster_ui.presenters.tasks import LIST_TABS, PAGE_SIZE, STATUS_ICONS, changed_rows, list_query, list_row
from tests.support.fakes.busy_site import BusySite, busy_site
from tests.support.models.copy_cluster import report
from tests.support.resources import failed, task
from tests.support.ui_visitor import Visitor, visit
from tests.support.waiting import until

pytestmark = pytest.mark.medium

STATES = {state.value for state in TaskState}
UNFINISHED = {"pending", "queued", "downloading"}


class TestRows:
    def test_row_has_the_reason_or_the_error(self) -> None:
        assert list_row(task(1, status="queued", reason="The disk is full."))["reason"] == "The disk is full."
        chosen = task(1, status="downloading", reason="next in queue", reason_code="placement.chosen")
        assert (list_row(chosen)["reason"], list_row(chosen)["node_reason"]) == ("", "placement.chosen")
        assert list_row(task(1, status="pending", reason="no free slot"))["reason"] == "no free slot"
        assert list_row(task(1, **failed("The server says 404.")))["reason"] == "The server says 404."
        assert (
            list_row(task(1, status="completed", reason="least loaded", reason_code="placement.chosen"))["reason"] == ""
        )

    def test_only_changed_fields_are_sent(self) -> None:
        before, now = list_row(task(1)), list_row(task(1, completed_bytes=5))
        assert changed_rows({before["id"]: before}, {now["id"]: now}) == [{"id": now["id"], "done": 5}]
        assert changed_rows({now["id"]: now}, {now["id"]: now}) == []
        assert changed_rows({}, {now["id"]: now}) == [now]

    def test_every_status_has_an_icon_actions_and_a_tab(self) -> None:
        assert STATUS_ICONS.keys() == ALLOWED_ACTIONS.keys() == STATES
        assert {state for states in LIST_TABS.values() for state in states} == {
            *STATES - {"completed"}, "intact", "attention"
        }  # fmt: skip


class TestActions:
    def test_bulk_actions_are_those_of_the_api(self) -> None:
        requests = {action.request or name for name, action in ACTIONS.items() if action.bulk}
        assert requests - {"save_to"} == set(TASK_BULK_ACTIONS) - {"copy"}
        by_status = {name for allowed in ALLOWED_ACTIONS.values() for name in allowed}
        others = {"cancel_copies", "resume_seeding", "stop_seeding", "sync", "replace_changed", "edit_schedule"}
        others |= {"start_seeding", "edit_seeding"}
        repairs = {
            "keep",
            "keep_here",
            "trust",
            "accept_key",
            "log_in",
            "redownload",
            "add_folder",
            "exclude_failed",
            "accept_skipped",
            "correct_checksum",
        }
        assert by_status == ACTIONS.keys() - others - repairs - {"remove_copy", "download_first"}

    def test_seeding_adds_its_actions(self) -> None:
        active, paused = (allowed_actions(task(1, status="completed", seeding=one)) for one in ("active", "paused"))
        assert (active[0], paused[:2]) == ("stop_seeding", ["resume_seeding", "stop_seeding"])
        assert {action.next_status for action in ACTIONS.values()} - STATES == {""}

    @pytest.mark.parametrize("name", ACTIONS)
    def test_action_has_its_texts(self, name: str) -> None:
        action = ACTIONS[name]
        keys = {f"task.do.{name}"}
        if action.bulk:
            keys |= {f"task.done.{name}", f"tasks.done.{name}", f"tasks.done.{name}.one", f"tasks.nothing.{name}"}
        if action.final:
            one, many = f"task.ask.{name}", f"tasks.ask.{name}"
            keys |= {one, f"{one}.text", f"{one}.yes", many, f"{many}.one", f"{many}.yes", f"{many}.all"}
            keys |= set() if action.delayed else {f"{many}.some"}
        assert keys - TEXTS["en"].keys() == set()
        assert not action.undo or ACTIONS[action.undo].bulk


class TestQuery:
    @pytest.mark.parametrize(
        "view",
        [
            {},
            {"show": "nonsense", "sort": "-nonsense", "page": "0"},
            {"show": None, "sort": "--name", "page": "-3", "q": None},
            {"show": [], "sort": {}, "page": "9" * 40, "tag": ""},
            {"page": "٣"},
        ],
    )
    def test_invalid_values_are_ignored(self, view: dict[str, Any]) -> None:
        query = list_query(view)
        assert (query["states"], query["sort"], query["offset"]) == ((), "-active", 0)

    def test_page_number_sets_the_offset(self) -> None:
        assert list_query({"page": "3"})["offset"] == 2 * PAGE_SIZE

    def test_search_text_is_cut(self) -> None:
        assert len(list_query({"q": "x" * 100_000})["q"]) == 200


class TestMatchingFilter:
    def test_filter_has_only_states_that_allow_the_action(self) -> None:
        matching = matching_filter(list_query({}), "pause")
        assert matching is not None
        assert set(matching.status) == {"pending", "queued", "downloading"}

    def test_filter_has_the_view_of_the_user(self) -> None:
        matching = matching_filter(list_query({"show": "waiting", "q": "x", "node": "atlas", "tag": "a=b"}), "cancel")
        assert matching is not None
        assert set(matching.status) == {"pending", "queued"}
        assert (matching.q, matching.node, matching.tag) == ("x", "atlas", ["a=b"])

    def test_filter_for_everything_names_all_states(self) -> None:
        matching = matching_filter(list_query({}), "remove")
        assert matching is not None and set(matching.status) == STATES

    def test_no_filter_if_no_state_allows_the_action(self) -> None:
        assert matching_filter(list_query({"show": "completed"}), "pause") is None


# -- the page


@pytest.fixture
async def cluster() -> AsyncIterator[BusySite]:
    async with busy_site(nodes=2, tasks=100) as site:
        yield site


@pytest.fixture
async def visitor(cluster: BusySite) -> AsyncIterator[Visitor]:
    async with visit(cluster) as one:
        await one.open("/downloads")
        yield one


async def show(visitor: Visitor, number: int = 1, **view: Any) -> dict[str, Any]:
    """Change the view, and return the page."""
    await visitor.emit(TaskList, "view", {"number": number, **view})

    def pages() -> list[dict[str, Any]]:
        return [page for page in visitor.messages("tasks_page") if page["number"] == number]

    return (await until(pages, f"page {number}"))[-1]


async def run(visitor: Visitor, action: str, ids: list[str] | None = None) -> int:
    """Send an action for these rows, or for all that match. Return the number of the request."""
    return await visitor.emit(TaskList, "action", {"action": action, "ids": ids or [], "all": ids is None})


async def copy_two_files(cluster: BusySite) -> tuple[list[str], Member]:
    """Give two completed downloads of the first node a copy on the second. Return their ids, and the second node."""
    downloader, copier = (cluster.state.members[node.me.id] for node in cluster.nodes[:2])
    completed = (cluster.state.tasks[task_id] for task_id in cluster.ids("completed"))
    ids = [task.id for task in completed if task.node == downloader.id][:2]
    await cluster.site.stop_services(copier.name)  # It would try to fetch the files, which are on no disk.
    for task_id in ids:
        await cluster.site.commit(WantCopy(task_id, copier.folder, CopyJob.USER))
        await cluster.site.commit(report(cluster.state.tasks[task_id], copier.folder, arrived=True))
    return ids, copier


class TestList:
    async def test_page_has_rows_and_the_total(self, cluster: BusySite, visitor: Visitor) -> None:
        page = await show(visitor, show="completed", sort="name", page="2")
        assert page["total"] == len(cluster.ids("completed")) > PAGE_SIZE
        assert (page["new_view"], page["first"]) == (True, PAGE_SIZE)
        assert page["ids"] == [row["id"] for row in page["rows"]]
        assert {row["status"] for row in page["rows"]} == {"completed"}

    async def test_only_tasks_on_the_page_are_watched(self, visitor: Visitor) -> None:
        page = await show(visitor)
        await until(lambda: visitor.store.tasks.keys() == set(page["ids"]), "the tasks are watched")
        await visitor.go("/activity")
        await until(lambda: not visitor.store.tasks, "they are no longer watched")

    async def test_changes_of_rows_are_pushed(self, cluster: BusySite, visitor: Visitor) -> None:
        page = await show(visitor, show="downloading")
        await until(lambda: visitor.store.tasks, "the tasks are watched")
        await cluster.step()
        row = page["rows"][0]
        [push, *_] = await until(
            lambda: [code for code in visitor.scripts if "tasks_changed" in code and row["id"] in code], "its change"
        )
        assert row["name"] not in push, "the browser has the name"

    async def test_refresh_sends_only_new_rows(
        self, cluster: BusySite, visitor: Visitor, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr(task_list, "REFRESH_S", 0.1)
        await visitor.go("/")
        await visitor.go("/downloads")
        await show(visitor, show="failed")
        added = await cluster.download("one-more.iso")
        await cluster.site.fail(added.id)
        await until(lambda: visitor.messages("tasks_page")[-1]["new_view"] is False, "the list is refreshed")
        page = visitor.messages("tasks_page")[-1]
        assert [one["name"] for one in page["rows"]] == ["one-more.iso"]
        assert page["ids"][0] == added.id

    async def test_error_of_the_node_is_shown(self, cluster: BusySite, visitor: Visitor) -> None:
        await cluster.api.stop()
        visitor.store.client.deadline = 0.2
        assert (await show(visitor))["error"]
        await cluster.api.start()

    async def test_overtaken_response_is_ignored(
        self, cluster: BusySite, visitor: Visitor, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        before = await show(visitor, show="downloading")
        client, respond = visitor.store.client, asyncio.Event()
        read = client.page

        async def read_slowly(**query: Any) -> Any:
            monkeypatch.setattr(client, "page", read)
            page = await read(**query)
            await respond.wait()
            return page

        monkeypatch.setattr(client, "page", read_slowly)
        await visitor.emit(TaskList, "view", {"number": 1, "show": "downloading"})
        await until(lambda: client.page is not read_slowly, "the slow request is sent")
        await run(visitor, "pause", before["ids"][:1])
        await visitor.toast("1 download paused")

        def is_shown() -> bool:
            return before["ids"][0] in visitor.messages("tasks_page")[-1]["ids"]

        await until(lambda: not is_shown(), "the later request is answered")
        respond.set()
        await visitor.pushes(1)
        assert not is_shown()


class TestListActions:
    async def test_pause_is_reported_and_undone(self, cluster: BusySite, visitor: Visitor) -> None:
        await show(visitor, show="downloading")
        ids = cluster.ids("downloading")[:3]
        request = await run(visitor, "pause", ids)
        toast = await visitor.toast("3 downloads paused")
        assert {cluster.state.tasks[one].state for one in ids} == {"paused"}
        assert "error" not in await visitor.answer(request)
        await visitor.emit(AppFrame, "undo", toast["id"])
        await until(lambda: {cluster.state.tasks[one].state for one in ids} <= UNFINISHED, "they are resumed")

    async def test_result_is_not_reverted_by_late_events(self, cluster: BusySite, visitor: Visitor) -> None:
        one = cluster.ids("downloading")[0]
        await show(visitor, q=name_of(cluster.state.tasks[one]))
        await until(lambda: one in visitor.store.tasks, "the task is watched")
        with visitor.late_events():
            await visitor.answer(await run(visitor, "pause", [one]))
            await visitor.toast("1 download paused")
            assert visitor.messages("tasks_page")[-1]["rows"][0]["status"] == "paused"
            assert visitor.store.tasks[one].status == "downloading", "there was no event yet"
            await visitor.pushes(2)
            assert not any('"tasks_changed"' in code and '"status":"downloading"' in code for code in visitor.scripts)
        await cluster.site.commit(Cancel(one))
        await until(lambda: any('"status":"canceled"' in code for code in visitor.scripts), "the next event is shown")

    async def test_tasks_that_an_action_does_not_apply_to_are_skipped(
        self, cluster: BusySite, visitor: Visitor
    ) -> None:
        await show(visitor)
        done, running = cluster.ids("completed")[0], cluster.ids("downloading")[0]
        await run(visitor, "pause", [done, running])
        await visitor.toast("1 download paused")
        await run(visitor, "pause", [done])
        await visitor.toast("None of these downloads can be paused")
        assert not any("not changed" in code for code in visitor.scripts)

    async def test_question_names_a_single_download(self, cluster: BusySite, visitor: Visitor) -> None:
        await show(visitor)
        await run(visitor, "delete", [done := cluster.ids("completed")[0]])
        assert name_of(cluster.state.tasks[done]) in (await visitor.shown(Dialog)).props["heading"]

    async def test_failed_action_is_finished(self, cluster: BusySite, visitor: Visitor) -> None:
        await show(visitor)
        cluster.api.faults.append(Unavailable("There is no leader."))
        answer = await visitor.answer(await run(visitor, "pause", cluster.ids("downloading")))
        assert answer["error"]["text"] == "There is no leader."

    async def test_undo_resumes_only_what_was_paused(self, cluster: BusySite, visitor: Visitor) -> None:
        await show(visitor)
        paused, running = cluster.ids("paused"), len(cluster.ids(*UNFINISHED))
        await run(visitor, "pause")
        toast = await visitor.toast(f"{running} downloads paused")
        await visitor.emit(AppFrame, "undo", toast["id"])
        await until(lambda: sorted(cluster.ids("paused")) == sorted(paused), "the others are still paused")

    @pytest.mark.parametrize(("action", "tab"), [("remove", "failed"), ("cancel", "waiting"), ("delete", "completed")])
    async def test_final_action_on_everything_needs_confirmation(
        self, cluster: BusySite, visitor: Visitor, action: str, tab: str
    ) -> None:
        await show(visitor, show=tab)
        states = ["completed"] if tab == "completed" else LIST_TABS[tab]
        ids, count = cluster.ids(*states), len(cluster.state.tasks)
        await run(visitor, action)
        dialog = await visitor.shown(Dialog)
        assert f"{len(ids)} downloads" in dialog.props["heading"]
        assert ("frees" in dialog.props["text"]) == (action == "delete")
        assert ("The files are deleted on " in dialog.props["text"]) == (action == "delete")
        assert len(cluster.state.tasks) == count
        await visitor.emit(Dialog, "confirm", {})
        await until(lambda: not cluster.ids(*states), "it is done")
        await until(lambda: not visitor.all(Dialog), "the dialog is closed")

    @pytest.mark.parametrize("tab", ["all", "completed"])
    @pytest.mark.parametrize("is_ticked", [True, False])
    async def test_save_to_frees_the_node_of_the_filter(
        self, cluster: BusySite, visitor: Visitor, tab: str, is_ticked: bool
    ) -> None:
        attic = await cluster.site.add("attic")
        target = cluster.state.members[attic.me.id]
        ids, copier = await copy_two_files(cluster)
        await show(visitor, show=tab, node=copier.name)
        await run(visitor, "save_to", ids if is_ticked else None)
        [_, present] = (await visitor.shown(Dialog)).props["fields"]
        assert present["options"][1]["label"] == f"Remove them from {copier.name}"
        await visitor.emit(Dialog, "confirm", {"deliver_to": target.name, "present": "remove"})
        await until(lambda: not visitor.all(Dialog), "the dialog is closed")
        new_copies = [cluster.state.tasks[task_id].copy_in(target.folder) for task_id in ids]
        assert [copy and copy.replaces for copy in new_copies] == [copier.folder] * 2

    @pytest.mark.parametrize("action", ["remove", "delete"])
    async def test_question_says_which_downloads_are_spared(
        self, cluster: BusySite, visitor: Visitor, action: str
    ) -> None:
        ids, copier = await copy_two_files(cluster)
        await show(visitor, show="completed", node=copier.name)
        await run(visitor, action)
        [warning] = (await visitor.shown(Dialog)).props["warnings"]
        assert warning.startswith("Deleting skips 2 downloads")
        await visitor.emit(Dialog, "confirm", {"delete": True})
        await until(lambda: not visitor.all(Dialog), "the dialog is closed")
        assert cluster.state.tasks.keys() >= set(ids)

    async def test_nothing_is_offered_if_all_downloads_are_spared(self, cluster: BusySite, visitor: Visitor) -> None:
        [first, _], copier = await copy_two_files(cluster)
        await show(visitor, show="completed", node=copier.name, q=name_of(cluster.state.tasks[first]))
        await run(visitor, "delete")
        dialog = await visitor.shown(Dialog)
        assert (dialog.props["action"], len(dialog.props["warnings"])) == ("", 1)

    async def test_node_that_starts_drained_is_known_as_such(self, cluster: BusySite, visitor: Visitor) -> None:
        """The flag has another name in the API. The web app needs it to offer no such node under "Save to"."""
        small = (await cluster.site.add("small")).me
        await until(lambda: small.id in visitor.store.nodes, "the web app knows the node")
        await cluster.site.commit(Drain(small.id, DRAINED_AT_START))
        await until(lambda: visitor.store.nodes[small.id].drained_at_start, "the web app knows that it is drained")

    async def test_cancel_of_selected_tasks_needs_confirmation(self, cluster: BusySite, visitor: Visitor) -> None:
        await show(visitor)
        ids = cluster.ids("downloading")[:2]
        await run(visitor, "cancel", ids)
        assert (await visitor.shown(Dialog)).props["heading"] == "Cancel 2 downloads?"
        assert cluster.api.writes == []
        await visitor.emit(Dialog, "confirm", {})
        await until(lambda: {cluster.state.tasks[one].state for one in ids} == {"canceled"}, "they are canceled")

    async def test_download_that_matches_after_the_question_stays(self, cluster: BusySite, visitor: Visitor) -> None:
        await show(visitor, show="paused")
        await run(visitor, "remove")
        await visitor.shown(Dialog)
        await run(visitor, "pause", [late := cluster.ids("downloading")[0]])
        await until(lambda: late in cluster.ids("paused"), "it is paused")
        await visitor.emit(Dialog, "confirm", {})
        await until(lambda: not visitor.all(Dialog), "the dialog is closed")
        assert cluster.ids("paused") == [late]

    async def test_deleting_everything_spares_a_download_that_was_just_removed(
        self, cluster: BusySite, visitor: Visitor
    ) -> None:
        await show(visitor, show="completed")
        await run(visitor, "remove", [hidden := cluster.ids("completed")[0]])
        toast = await visitor.toast("1 download removed")
        await run(visitor, "delete")
        await visitor.shown(Dialog)
        await visitor.emit(AppFrame, "undo", toast["id"])
        await visitor.emit(Dialog, "confirm", {})
        await until(lambda: not visitor.all(Dialog), "the dialog is closed")
        assert cluster.ids("completed") == [hidden]

    async def test_closing_the_question_changes_nothing(self, cluster: BusySite, visitor: Visitor) -> None:
        before = set(cluster.state.tasks)
        await show(visitor)
        await run(visitor, "remove")
        await visitor.shown(Dialog)
        await visitor.emit(Dialog, "cancel")
        await until(lambda: not visitor.all(Dialog), "the dialog is closed")
        assert cluster.api.writes == ["POST /tasks/bulk"], "only the dry run for the size of the files"
        assert set(cluster.state.tasks) == before

    async def test_action_without_matching_tasks_is_reported(self, cluster: BusySite, visitor: Visitor) -> None:
        await show(visitor, show="completed")
        await run(visitor, "resume")
        await visitor.toast("None of these downloads is paused")
        assert cluster.api.writes == []

    @pytest.mark.parametrize("action", ["", "explode", "__class__"])
    async def test_unknown_action_is_ignored(self, cluster: BusySite, visitor: Visitor, action: str) -> None:
        await show(visitor)
        await visitor.answer(await run(visitor, action, cluster.ids("downloading")))
        assert cluster.api.writes == []

    async def test_save_to_copies_finished_downloads_and_redirects_the_others(
        self, cluster: BusySite, visitor: Visitor
    ) -> None:
        await show(visitor)
        done, running = (cluster.state.tasks[cluster.ids(status)[0]] for status in ("completed", "downloading"))
        target = next(member for member in cluster.state.members.values() if not done.copy_in(member.folder))
        await run(visitor, "save_to", [done.id, running.id])
        await visitor.shown(Dialog)
        await visitor.emit(Dialog, "confirm", {"deliver_to": target.name, "present": "keep"})
        await visitor.toast("2 downloads will be saved")
        copy = cluster.state.tasks[done.id].copy_in(target.folder)
        assert copy is not None and not copy.replaces
        assert cluster.state.tasks[running.id].spec.deliver_to == target.name

    async def test_move_opens_the_dialog_of_the_task(self, cluster: BusySite, visitor: Visitor) -> None:
        await show(visitor)
        await run(visitor, "move", [cluster.ids("downloading")[0]])
        assert "another node" in (await visitor.shown(Dialog)).props["heading"]


BULK = "POST /tasks/bulk"
"""A removal sends it twice: at once as a dry run, and after the delay."""


class TestPendingRemovals:
    @pytest.fixture(autouse=True)
    def short_delay(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr(pending_removals, "DELAY_S", 0.5)

    async def test_task_is_hidden_at_once_and_removed_after_the_delay(
        self, cluster: BusySite, visitor: Visitor
    ) -> None:
        before = await show(visitor, show="failed")
        removed = before["ids"][0]
        others = cluster.state.tasks.keys() - {removed}
        await run(visitor, "remove", [removed])
        await visitor.toast("1 download removed")
        await until(lambda: removed not in visitor.messages("tasks_page")[-1]["ids"], "it is hidden")
        assert visitor.messages("tasks_page")[-1]["total"] == before["total"] - 1
        await until(lambda: removed not in cluster.state.tasks, "it is removed")
        assert cluster.api.writes == [BULK] * 2
        assert cluster.state.tasks.keys() == others

    async def test_page_stays_full(self, visitor: Visitor) -> None:
        before = await show(visitor, show="completed")
        await run(visitor, "remove", before["ids"][:10])
        await visitor.toast("10 downloads removed")
        assert len(visitor.messages("tasks_page")[-1]["ids"]) == PAGE_SIZE

    async def test_undo_restores_the_rows(self, cluster: BusySite, visitor: Visitor) -> None:
        before = await show(visitor, show="failed")
        await run(visitor, "remove", before["ids"][:2])
        toast = await visitor.toast("2 downloads removed")
        await visitor.emit(AppFrame, "undo", toast["id"])
        await until(lambda: visitor.messages("tasks_page")[-1]["ids"] == before["ids"], "they are back")
        await until(lambda: not visitor.removing(), "no removal is pending")
        assert cluster.api.writes == [BULK]

    async def test_task_stays_hidden_on_other_pages_and_back(
        self, cluster: BusySite, visitor: Visitor, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr(pending_removals, "DELAY_S", 1.5)
        removed = (await show(visitor, show="failed"))["ids"][0]
        await run(visitor, "remove", [removed])
        await visitor.toast("1 download removed")
        await visitor.go("/nodes")
        assert visitor.one(NodeCards) and visitor.one(PageHeader)
        await visitor.go("/downloads")
        assert removed not in (await show(visitor, number=2, show="failed"))["ids"]
        await until(lambda: removed not in cluster.state.tasks, "it is removed")

    async def test_failed_removal_is_reported_and_the_row_is_back(self, cluster: BusySite, visitor: Visitor) -> None:
        before = await show(visitor, show="failed")
        await run(visitor, "remove", before["ids"][:1])
        await visitor.toast("1 download removed")
        cluster.api.faults.append(Unavailable("There is no leader."))
        await visitor.toast("1 download was not removed. There is no leader.")
        await until(lambda: visitor.messages("tasks_page")[-1]["ids"] == before["ids"], "it is back")

    async def test_late_undo_is_reported(self, cluster: BusySite, visitor: Visitor) -> None:
        before = await show(visitor, show="failed")
        await run(visitor, "remove", before["ids"][:1])
        toast = await visitor.toast("1 download removed")
        await until(lambda: before["ids"][0] not in cluster.state.tasks, "it is removed")
        await until(lambda: not visitor.removing(), "no removal is pending")
        await visitor.emit(AppFrame, "undo", toast["id"])
        await visitor.toast("Too late")

    async def test_undo_during_the_request_is_too_late(self, cluster: BusySite, visitor: Visitor) -> None:
        removed = (await show(visitor, show="failed"))["ids"][0]
        await run(visitor, "remove", [removed])
        toast = await visitor.toast("1 download removed")
        cluster.site.consensus.depose()  # writes wait for a leader
        await until(lambda: len(cluster.api.writes) > 1, "the request is sent")
        await visitor.emit(AppFrame, "undo", toast["id"])
        await visitor.toast("Too late")
        assert removed not in visitor.messages("tasks_page")[-1]["ids"]
        await cluster.elect(cluster.nodes[0])
        await until(lambda: removed not in cluster.state.tasks, "it is removed")

    async def test_removals_can_be_undone_after_a_reload(
        self, cluster: BusySite, visitor: Visitor, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr(pending_removals, "DELAY_S", 3600.0)
        before = await show(visitor, show="failed")
        await run(visitor, "remove", before["ids"][:1])
        await run(visitor, "remove", before["ids"][1:3])
        await visitor.toast("2 downloads removed")
        assert cluster.api.writes == [BULK] * 2
        visitor.disconnect()
        await visitor.open("/downloads")
        assert (await show(visitor, number=2, show="failed"))["ids"] == before["ids"][3:]
        for toast in ("server-1", "server-2"):
            await visitor.emit(AppFrame, "undo", toast)
        await until(lambda: visitor.messages("tasks_page")[-1]["ids"] == before["ids"], "they are back")
        assert cluster.api.writes == [BULK] * 2

    async def test_link_of_a_removed_download_is_added_again(
        self, cluster: BusySite, visitor: Visitor, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        monkeypatch.setattr(pending_removals, "DELAY_S", 3600.0)
        old = await visitor.store.client.task(cluster.ids("downloading")[0])
        await show(visitor)
        await visitor.answer(await run(visitor, "remove", [old.id]))
        result = (await visitor.ask(AddDownloads, "submit", {"text": old.url}))["result"]
        assert (result["added"], result["rejected"]) == (1, [])
        assert old.id not in cluster.state.tasks
        undo_toast = await visitor.toast("1 download removed")
        assert (await visitor.message("dismiss_toast"))["id"] == undo_toast["id"]

    def test_undo_is_shown_for_less_than_the_delay(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.undo()
        assert pending_removals.UNDO_S < pending_removals.DELAY_S


class TestShutdown:
    """The program ends while a removal is pending."""

    @pytest.fixture(autouse=True)
    def long_delay(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr(pending_removals, "DELAY_S", 3600.0)

    async def remove_one(self, visitor: Visitor) -> str:
        await visitor.open("/downloads")
        removed: str = (await show(visitor, show="failed"))["ids"][0]
        await run(visitor, "remove", [removed])
        await visitor.toast("1 download removed")
        return removed

    async def test_removal_is_sent_before_the_end(self, cluster: BusySite) -> None:
        async with visit(cluster) as visitor:
            removed = await self.remove_one(visitor)
            assert cluster.api.writes == [BULK]
        assert removed not in cluster.state.tasks

    async def test_silent_node_does_not_delay_the_end(self, cluster: BusySite, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr(app, "CLOSE_TIMEOUT_S", 0.2)
        async with visit(cluster) as visitor:
            await self.remove_one(visitor)
            cluster.site.consensus.depose()  # writes wait for a leader
        assert len(cluster.api.writes) > 1
        await cluster.elect(cluster.nodes[0])


def test_many_ids_are_sent_in_parts() -> None:
    ids = [f"{number:016x}" for number in range(2 * confirm_and_undo.MAX_IDS + 1)]
    parts = [part.ids for part in confirm_and_undo.ManyTasks.with_ids(ids).filters]
    assert [one for part in parts for one in part] == ids
    assert max(len(part) * 19 for part in parts) < 1024 * 1024, "a node accepts one megabyte"
