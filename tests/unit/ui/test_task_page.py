"""The page of one download, and the dialog for new ones."""

from collections.abc import AsyncIterator

import pytest

from ariacluster.domain.errors import InvalidInput, PayloadTooLarge, Unavailable
from ariacluster.domain.task_spec import MAX_DOCUMENT
from ariacluster.messages import message
from ariacluster.protocol.error_documents import Problem
from ariacluster.protocol.requests import TaskPatch
from ariacluster.protocol.task_resources import BatchItem, LiveFile, LiveResource, TaskResource
from ariacluster_ui.actions.submit_downloads import parse_options
from ariacluster_ui.actions.task_dialogs import parse_changes
from ariacluster_ui.components import AddDownloads, AppFrame, EmptyState, PageHeader, TaskDetail
from ariacluster_ui.form_dialog import Dialog
from ariacluster_ui.presenters.link_check import check_text, rejected_rows, rejected_text
from ariacluster_ui.presenters.tasks import MAX_CELLS, MAX_FILES, detail_row, kind_of, live_row, piece_cells
from ariacluster_ui.uploads import MAX_TOTAL_BYTES, Uploads
from tests.support.fakes.busy_site import BusySite, busy_site
from tests.support.resources import failed, running, task
from tests.support.servers.torrent import bencode, padded
from tests.support.ui_visitor import Visitor, visit
from tests.support.waiting import until

pytestmark = pytest.mark.medium

TORRENT = bencode({"info": {"name": "set", "piece length": 4, "pieces": b"x" * 20, "length": 3}})
DUPLICATE = Problem(title="", status=409, detail="Already in the list.", code="duplicate", task="a" * 16)


class TestPieceCells:
    def test_each_cell_shows_how_many_of_its_pieces_are_complete(self) -> None:
        assert piece_cells("f0", 8) == "88880000"
        assert piece_cells("ff" * 60, 480) == "8" * MAX_CELLS
        assert piece_cells("aa" * 60, 480) == "4" * MAX_CELLS, "one of two pieces"
        assert piece_cells("80", 1) == "8"

    @pytest.mark.parametrize(("pieces", "count"), [("", 0), ("", 9), ("ff", 9), ("no", 8), ("ff", 0)])
    def test_invalid_bitfield_gives_no_cells(self, pieces: str, count: int) -> None:
        assert piece_cells(pieces, count) == ""

    def test_one_of_thousands_of_pieces_is_invisible(self) -> None:
        bits = 1_000_003
        cells = piece_cells("00" * (bits // 8) + f"{1 << (8 - bits % 8):02x}", bits)
        assert len(cells) == MAX_CELLS and set(cells) == {"0"}


class TestRows:
    def test_failed_task_has_the_error(self) -> None:
        row = detail_row(task(1, **failed("The server says 404.")))
        assert (row["status"], row["reason"]) == ("failed", "The server says 404.")
        assert row["actions"][0] == "retry"

    def test_reason_is_a_message_for_the_browser_to_translate(self) -> None:
        assert detail_row(task(1, reason="All are busy.", reason_code="waiting.busy"))["reason"] == "waiting.busy"

    def test_choice_of_the_node_is_explained(self) -> None:
        row = detail_row(task(1, **running(1, 2) | {"reason_code": "placement.chosen"}))
        assert row["reason"] == "placement.chosen"

    def test_unknown_message_of_a_newer_node_is_shown_in_english(self) -> None:
        row = detail_row(task(1, reason="Wait for the moon.", reason_code="waiting.moon"))
        assert row["reason"] == "Wait for the moon."

    def test_long_file_list_is_cut(self) -> None:
        files = [LiveFile(path=str(n), length=2, completed=1) for n in range(500)]
        row = live_row(LiveResource(id="a", running=True, files=files, file_count=500))
        assert (len(row["files"]), row["file_count"]) == (MAX_FILES, 500)
        assert row["files"][0] == ["0", 2, 1, True]

    def test_search_covers_the_files_that_are_cut_off(self) -> None:
        files = [LiveFile(path=f"Season/E{n}", length=2, completed=1) for n in range(500)]
        live = LiveResource(id="a", running=True, files=files, file_count=500)
        assert live_row(live, [], "e499 SEASON")["files"] == [["Season/E499", 2, 1, True]]
        assert live_row(live, [(file.path, 2) for file in files], "e499")["published"] == [["Season/E499", 2, 500]]

    def test_kind(self) -> None:
        assert kind_of(task(1, url="magnet:?xt=urn:btih:x")) == "magnet"
        assert kind_of(task(1, document="torrent")) == "torrent"


class TestPastedText:
    def test_links_and_invalid_lines_are_counted(self) -> None:
        found = check_text("http://a.example/1\n\nmagnet:?xt=urn:btih:" + "a" * 40 + "\nnot a link\n out=x\n # no\n")
        assert (found["links"], found["magnets"], found["invalid"]) == (1, 1, 1)
        assert (found["lines"][0]["line"], found["lines"][0]["text"]) == (4, "not a link")

    def test_rejected_links_keep_their_options(self) -> None:
        text = "http://a/\n out=x\nhttp://b/\nhttp://c/\n out=y"
        assert rejected_text(text, {1: BatchItem(problem=DUPLICATE)}) == "http://a/\n out=x"
        assert rejected_text(text, {3: BatchItem(), 4: BatchItem()}) == "http://b/\nhttp://c/\n out=y"
        assert rejected_rows({"http://a/": BatchItem(problem=DUPLICATE)})[0]["task"] == "a" * 16


class TestForms:
    def test_options_for_new_downloads(self) -> None:
        values = {"tags": "gpu=yes, x=1", "headers": "A: b\n\nC: d", "dir": " isos ", "paused": True}
        options = parse_options(values, force=False)
        assert (options.tags, options.headers) == ({"gpu": "yes", "x": "1"}, ["A: b", "C: d"])
        assert (options.dir, options.paused) == ("isos", True)
        with pytest.raises(InvalidInput, match="isn’t a tag"):
            parse_options({"tags": "gpu"}, force=False)
        with pytest.raises(InvalidInput):
            parse_options({"not_before": "tomorrow"}, force=False)

    def test_tags_may_be_separated_by_spaces(self) -> None:
        assert parse_options({"tags": "vpn=yes gpu=yes"}, force=False).tags == {"vpn": "yes", "gpu": "yes"}

    def test_edit_leaves_untouched_tags_alone(self) -> None:
        row = task(1, tags={"a": "x, y=z"})
        assert parse_changes({"tags": "a=x, y=z", "priority": "high"}, row) == TaskPatch(priority="high")
        assert parse_changes({"tags": "a=1, b=2"}, task(1, tags={"a": "1"})) == TaskPatch(tags={"b": "2"})

    def test_edit_sends_only_changes(self) -> None:
        row = task(1, tags={"a": "1"})
        assert parse_changes({}, row) == TaskPatch()
        assert parse_changes({"tags": "b=2"}, row) == TaskPatch(tags={"a": None, "b": "2"})
        assert parse_changes({"priority": "high", "node": "nas"}, row) == TaskPatch(priority="high", node="nas")
        with pytest.raises(InvalidInput):
            parse_changes({"max_attempts": "many"}, row)


class TestUploads:
    async def test_upload_is_kept_until_it_is_discarded(self) -> None:
        uploads = Uploads()
        token, upload = await uploads.add(TORRENT)
        assert (upload.kind, upload.name, upload.size) == ("torrent", "set", 3)
        assert uploads.get(token) is upload
        uploads.discard(token)
        with pytest.raises(InvalidInput, match="no longer available"):
            uploads.get(token)

    @pytest.mark.parametrize("data", [b"<html>", b"", b"5:wrong", b"d8:announce"])
    async def test_other_files_are_rejected(self, data: bytes) -> None:
        with pytest.raises(InvalidInput):
            await Uploads().add(data)

    async def test_damaged_torrent_is_not_called_a_metalink(self) -> None:
        with pytest.raises(InvalidInput, match="not a valid torrent or Metalink file"):
            await Uploads().add(b"\0" + TORRENT)

    async def test_large_file_is_rejected(self) -> None:
        with pytest.raises(PayloadTooLarge):
            await Uploads().add(bytes(MAX_DOCUMENT + 1))

    async def test_oldest_upload_is_dropped_first(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr("ariacluster_ui.uploads.MAX_TOTAL_BYTES", len(TORRENT) + 1)
        uploads = Uploads()
        first, _ = await uploads.add(TORRENT)
        second, _ = await uploads.add(TORRENT)
        uploads.get(second)
        with pytest.raises(InvalidInput):
            uploads.get(first)
        assert MAX_TOTAL_BYTES > MAX_DOCUMENT, "a single file always fits"


@pytest.fixture
async def cluster() -> AsyncIterator[BusySite]:
    async with busy_site(nodes=2, tasks=20) as site:
        yield site


@pytest.fixture
async def visitor(cluster: BusySite) -> AsyncIterator[Visitor]:
    async with visit(cluster) as one:
        yield one


@pytest.fixture
def row(cluster: BusySite) -> TaskResource:
    """A running download."""
    return next(one for one in cluster.site.tasks() if one.status == "downloading")


async def open_task(visitor: Visitor, row: TaskResource) -> None:
    await visitor.open(f"/downloads/{row.id}")
    await until(lambda: visitor.one(PageHeader).props["title"] == row.name, "the task is loaded")


class TestPage:
    async def test_pause_is_reported_and_undone(self, cluster: BusySite, visitor: Visitor, row: TaskResource) -> None:
        await open_task(visitor, row)
        assert (await visitor.message("task_live"))["row"]["pieces"] == 960
        await visitor.emit(TaskDetail, "action", {"action": "pause"})
        toast = await visitor.toast(f"{row.name} paused")
        assert row.id in cluster.ids("paused")
        await visitor.emit(AppFrame, "undo", toast["id"])
        await until(lambda: row.id in cluster.ids("pending", "queued", "downloading"), "the pause is undone")

    async def test_result_of_an_action_is_not_reverted_by_late_events(
        self, visitor: Visitor, row: TaskResource
    ) -> None:
        await visitor.open(f"/downloads/{row.id}")
        await until(lambda: row.id in visitor.store.tasks, "the task is watched")
        await visitor.pushes()
        visitor.scripts.clear()
        with visitor.late_events():
            await visitor.emit(TaskDetail, "action", {"action": "pause"})
            assert (await visitor.message("task"))["row"]["status"] == "paused"
            assert visitor.store.tasks[row.id].status == "downloading", "there was no event yet"
            await visitor.pushes(2)
            assert not any('"status":"downloading"' in code for code in visitor.scripts if '"type":"task"' in code)

    async def test_dialog_accepts_the_key_that_it_shows(self, cluster: BusySite, visitor: Visitor) -> None:
        task_id, fingerprint = (await cluster.download("file")).id, "SHA256:" + "k" * 43
        await cluster.site.fail(
            task_id, message("failure.server_key_changed", server="sftp://nas:22", fingerprint=fingerprint, type="RSA")
        )
        await open_task(visitor, await visitor.store.client.task(task_id))
        await visitor.emit(TaskDetail, "action", {"action": "accept_key"})
        assert fingerprint in (await visitor.shown(Dialog)).props["text"]
        await visitor.emit(Dialog, "confirm", {})
        await visitor.toast("1 download continues")
        assert cluster.api.node.replica.state.server_keys["sftp://nas:22"].fingerprints == (fingerprint,)

    async def test_error_of_the_node_is_shown_in_the_dialog(
        self, cluster: BusySite, visitor: Visitor, row: TaskResource
    ) -> None:
        await open_task(visitor, row)
        cluster.api.faults.append(Unavailable("There is no leader."))
        await visitor.emit(TaskDetail, "action", {"action": "cancel"})
        assert (await visitor.ask(Dialog, "confirm", {}))["error"]["text"] == "There is no leader."
        assert visitor.one(Dialog)

    async def test_messages_are_sent_again_when_the_component_is_ready(
        self, cluster: BusySite, visitor: Visitor
    ) -> None:
        done = cluster.ids("completed")[0]
        await visitor.open(f"/downloads/{done}")
        await visitor.message("task_history")
        visitor.scripts.clear()
        await visitor.emit(TaskDetail, "ready")
        assert (await visitor.message("task"))["row"]["id"] == done
        await visitor.message("task_history")

    @pytest.mark.parametrize(("keeps", "path"), [(True, "copy"), (False, "move")])
    async def test_save_to_keeps_or_removes_the_present_copy(
        self, cluster: BusySite, visitor: Visitor, row: TaskResource, keeps: bool, path: str
    ) -> None:
        await cluster.site.complete(row.id)
        await open_task(visitor, row)
        await visitor.emit(TaskDetail, "action", {"action": "save_to"})
        _, present, _ = (await visitor.shown(Dialog)).props["fields"]
        choice = present["options"][0 if keeps else 1]["value"]
        [target] = (node.id for node in visitor.store.nodes.values() if node.id != present["options"][1]["value"])
        await visitor.emit(Dialog, "confirm", {"deliver_to": target, "present": choice})
        await visitor.toast("will be saved")
        assert cluster.api.writes == [f"POST /tasks/{row.id}/{path}"]

    async def test_save_to_changes_only_the_copies(
        self, cluster: BusySite, visitor: Visitor, row: TaskResource
    ) -> None:
        await cluster.site.complete(row.id)
        await open_task(visitor, row)
        await visitor.emit(TaskDetail, "action", {"action": "save_to"})
        values = {field["name"]: field["value"] for field in (await visitor.shown(Dialog)).props["fields"]}
        await visitor.ask(Dialog, "confirm", values | {"copies": "1"})
        assert cluster.api.writes == [f"PATCH /tasks/{row.id}"]

    async def test_share_shows_link_and_qr_code(self, cluster: BusySite, visitor: Visitor, row: TaskResource) -> None:
        await cluster.site.complete(row.id)
        await open_task(visitor, row)
        await visitor.emit(TaskDetail, "action", {"action": "share"})
        await visitor.emit(Dialog, "confirm", {"lifetime": "hour"})
        await until(lambda: [one.props["heading"] for one in visitor.all(Dialog)] == ["Link to the files"], "the link")
        [field] = visitor.one(Dialog).props["fields"]
        assert field["value"].startswith("http://atlas:8000/share/")
        assert field["image"].startswith("data:image/svg+xml")

    async def test_unknown_download_is_reported(self, visitor: Visitor) -> None:
        await visitor.open("/downloads/ffffffffffffffff")
        assert (await visitor.shown(EmptyState)).props["heading"] == "Download not found"

    @pytest.mark.parametrize(
        ("action", "values", "method", "path"),
        [
            ("relink", {"url": "http://new.example/x"}, "POST", "/relink"),
            ("edit", {"priority": "urgent"}, "PATCH", ""),
            ("remove", {}, "DELETE", ""),
            ("cancel", {}, "POST", "/cancel"),
            ("share", {"revoke": True}, "DELETE", "/share"),
            ("move", {"node": "borealis"}, "POST", "/move"),
            ("save_to", {"deliver_to": "borealis", "copies": "all"}, "PATCH", ""),
        ],
    )
    async def test_action_with_a_dialog_waits_for_the_user(
        self,
        cluster: BusySite,
        visitor: Visitor,
        row: TaskResource,
        action: str,
        values: dict[str, object],
        method: str,
        path: str,
    ) -> None:
        await open_task(visitor, row)
        await visitor.emit(TaskDetail, "action", {"action": action})
        await visitor.shown(Dialog)
        assert cluster.api.writes == []
        await visitor.emit(Dialog, "confirm", values)
        await until(
            lambda: [one.partition("?")[0] for one in cluster.api.writes] == [f"{method} /tasks/{row.id}{path}"],
            "it is sent",
        )


class TestAddDialog:
    async def test_text_is_checked_while_it_is_typed(self, visitor: Visitor) -> None:
        await visitor.open("/")
        await visitor.emit(AddDownloads, "check", {"request": 7, "text": "http://a.example/x\nno link"})
        message = await visitor.message("links_checked")
        assert (message["request"], message["links"], message["invalid"]) == (7, 1, 1)

    async def test_links_are_added_and_undo_removes_them(self, cluster: BusySite, visitor: Visitor) -> None:
        await visitor.open("/")
        form = {"text": "http://a.example/x\nhttp://b.example/y", "values": {"tags": "gpu=yes", "paused": True}}
        message = (await visitor.ask(AddDownloads, "submit", form | {"key": "k"}))["result"]
        assert (message["added"], message["rejected"]) == (2, [])
        assert cluster.api.writes == ["POST /tasks/import"]
        added = cluster.site.tasks()[20:]
        assert [(one.name, one.status, one.tags) for one in added] == [
            (name, "paused", {"gpu": "yes"}) for name in "xy"
        ]
        toast = await visitor.toast("2 downloads added")
        await visitor.emit(AppFrame, "undo", toast["id"])
        await until(lambda: len(cluster.state.tasks) == 20, "they are removed")

    async def test_empty_form_and_expired_file_are_reported(self, visitor: Visitor) -> None:
        await visitor.open("/")
        empty = await visitor.ask(AddDownloads, "submit", {"text": " ", "files": [], "values": {}})
        assert empty["error"]["text"] == "Paste a link or drop a file."
        expired = await visitor.ask(AddDownloads, "submit", {"text": "", "files": ["gone"], "values": {}})
        assert "Drop it again" in expired["error"]["text"]

    async def test_undo_says_that_a_finished_file_stays(self, cluster: BusySite, visitor: Visitor) -> None:
        await visitor.open("/")
        await visitor.ask(AddDownloads, "submit", {"text": "http://a.example/x"})
        added = cluster.site.tasks()[-1]
        await cluster.site.complete(added.id)
        await visitor.ask(AppFrame, "undo", (await visitor.toast("1 download added"))["id"])
        assert added.id not in cluster.state.tasks
        await visitor.toast("The finished files")

    async def test_torrent_is_uploaded_and_added(self, visitor: Visitor) -> None:
        await visitor.open("/")
        answer = await visitor.user.http_client.post("/ui/uploads", content=TORRENT)
        upload = answer.json()
        assert (upload["kind"], upload["name"], upload["size"]) == ("torrent", "set", 3)
        answer = await visitor.ask(AddDownloads, "submit", {"text": "", "files": [upload["token"]], "values": {}})
        assert answer["result"]["added"] == 1

    async def test_upload_has_a_size_limit(self, visitor: Visitor) -> None:
        client = visitor.user.http_client
        largest = await client.post("/ui/uploads", content=padded(TORRENT, MAX_DOCUMENT))
        assert largest.status_code == 200
        larger = await client.post("/ui/uploads", content=padded(TORRENT, MAX_DOCUMENT + 1))
        assert larger.status_code == 413 and "larger than 15 MB" in larger.json()["detail"]
        other = await client.post("/ui/uploads", content=b"<html>")
        assert other.status_code == 400 and "Metalink" in other.json()["detail"]


def test_check_of_too_many_lines_stops_early() -> None:
    checked = check_text("a\n" * 200_000)
    assert (checked["links"], checked["invalid"]) == (0, 1)
