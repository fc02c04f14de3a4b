"""API requests that change tasks, nodes and settings, on fakes."""

from base64 import b64encode
from collections.abc import AsyncIterator

import msgspec
import pytest

from ariacluster.domain.task import FailureKind
from ariacluster.domain.task_spec import MAX_DOCUMENT
from ariacluster_node.api.tasks import MAX_SUBMIT_BYTES
from ariacluster_node.state.commands import Assign, Fail, Pause, Start, Submit
from tests.support.fakes.site import SPEC, FakeSite
from tests.support.servers.torrent import bencode, padded

from .test_cluster import ApiClient, served

A, B = "a" * 16, "b" * 16
TORRENT = bencode({"info": {"name": "set", "piece length": 4, "pieces": b"x" * 20, "length": 3}})
METALINK = b'<metalink xmlns="urn:ietf:params:xml:ns:metalink"><file name="a"><url>http://o/x</url></file></metalink>'


@pytest.fixture
async def site() -> FakeSite:
    site = await FakeSite.with_nodes("mn")
    site.report_from("m", "n")
    await site.commit(Submit(A, SPEC))
    return site


@pytest.fixture
async def ask(site: FakeSite) -> AsyncIterator[ApiClient]:
    async with served(site.nodes["m"], as_owner=False) as api:
        yield api


async def test_task_is_moved(site: FakeSite, ask: ApiClient) -> None:
    await site.commit(Assign(A, 1, "m" * 8, ""), Start(A, 1))
    status, known = await ask("POST", f"/tasks/{A}/move", {"node": "n"})
    assert (status, known["status"], known["node_name"], known["data_node"]) == (200, "queued", "n", "m")
    assert (await ask.refused("POST", f"/tasks/{A}/move", {"node": "n"}))[::2] == (409, "The download is already on n.")
    assert (await ask.refused("POST", f"/tasks/{A}/move", {"node": "x"}))[:2] == (400, "node")
    assert (await ask.refused("POST", f"/tasks/{A}/move", {}))[0] == 400
    assert (await ask.refused("POST", f"/tasks/{A}/move", {"node": "m", "now": 1}))[:2] == (400, "now")
    assert (await ask.refused("POST", f"/tasks/{B}/move", {"node": "m"}))[0] == 404
    await site.commit(Pause(A))
    status, _, words = await ask.refused("POST", f"/tasks/{A}/move", {"node": "m"})
    assert (status, "Resume it before" in words) == (409, True)


async def test_task_gets_a_new_link(site: FakeSite, ask: ApiClient) -> None:
    await site.commit(Assign(A, 1, "m" * 8, ""), Start(A, 1), Fail(A, 1, FailureKind.LINK, 22, "status=403", 0.5))
    assert (await ask("GET", f"/tasks/{A}"))[1]["needs_link"] is True
    assert (await ask.refused("POST", f"/tasks/{A}/relink", {}))[:2] == (400, "url")
    assert (await ask.refused("POST", f"/tasks/{A}/relink", {"urls": ["gopher://x"]}))[0] == 400
    status, known = await ask("POST", f"/tasks/{A}/relink", {"url": "http://new/f", "headers": ["X: y"]})
    assert (status, known["status"], known["url"], known["needs_link"]) == (200, "pending", "http://new/f", False)
    [header] = site.nodes["m"].task(A).spec.headers
    assert header.startswith("X: ~"), "it is encrypted"


async def test_simple_task_actions(ask: ApiClient) -> None:
    assert (await ask("POST", f"/tasks/{A}/pause"))[1]["status"] == "paused"
    status, _, words = await ask.refused("POST", f"/tasks/{A}/explode")
    assert (status, "move, relink" in words) == (404, True)


async def test_node_is_drained_and_takes_tasks_again(site: FakeSite, ask: ApiClient) -> None:
    status, known = await ask("POST", "/nodes/n/drain", {"finish_within": 60})
    assert (status, known["status"], known["tasks_left"], bool(known["drain_until"])) == (200, "draining", 0, True)
    status, known = await ask("POST", "/nodes/n/drain")
    assert (status, known["status"]) == (200, "draining"), "a body may be left out"
    status, known = await ask("POST", "/nodes/n/undrain")
    assert (status, known["status"], known["drain_until"]) == (200, "online", None)
    for wrong in (-1, "soon", 10**12):
        assert (await ask.refused("POST", "/nodes/n/drain", {"finish_within": wrong}))[:2] == (400, "finish_within")
    assert (await ask.refused("POST", "/nodes/x/drain", {}))[0] == 404


async def test_slots_and_limits_are_set(ask: ApiClient) -> None:
    status, known = await ask("PATCH", "/nodes/n", {"slots": 8, "download_limit": 5})
    assert (status, known["total_slots"], known["download_limit"], known["upload_limit"]) == (200, 8, 5, 0)
    assert (await ask("PATCH", "/nodes/n", {"slots": None}))[1]["total_slots"] == 2, "its own settings"
    assert (await ask("GET", "/nodes/n"))[1]["download_limit"] == 5
    for body, field in (({"slots": 0}, "slots"), ({"upload_limit": -1}, "upload_limit"), ({"name": "x"}, "name")):
        assert (await ask.refused("PATCH", "/nodes/n", body))[:2] == (400, field)
    assert (await ask.refused("PATCH", "/nodes/n", {"download_limit": None}))[:2] == (400, "download_limit")


async def test_settings_are_read_and_changed(ask: ApiClient) -> None:
    status, before = await ask("GET", "/settings")
    assert (status, before["strategy"], before["origin_limits"]) == (200, "least_loaded", {})
    status, after = await ask("PATCH", "/settings", {"strategy": "random", "origin_limits": {"a.example": 2}})
    assert (status, after) == (200, before | {"strategy": "random", "origin_limits": {"a.example": 2}})
    assert (await ask("PATCH", "/settings", {"origin_limits": {"a.example": None}}))[1]["origin_limits"] == {}
    status, field, words = await ask.refused("PATCH", "/settings", {"strategy": "best"})
    assert (status, field, "round_robin" in words) == (400, "strategy", True)
    for body, name in (({"min_free": -1}, "min_free"), ({"colour": 1}, "colour"), ({"origin_connections": "x"}, None)):
        status, field, _ = await ask.refused("PATCH", "/settings", body)
        assert (status, field) == (400, name or "origin_connections")
    assert (await ask("GET", "/settings"))[1]["strategy"] == "random"


@pytest.mark.parametrize("when", ["2026-01-02T03:04:05", "tomorrow", 5])
async def test_time_without_an_offset_is_refused(ask: ApiClient, when: object) -> None:
    answer = await ask.refused("POST", "/tasks", {"url": "http://o/f", "not_before": when})
    assert answer[:2] == (400, "not_before")


async def test_time_is_returned_as_given(ask: ApiClient) -> None:
    body = {"url": "http://o/f", "not_before": "2030-01-02T03:04:05+01:00"}
    status, known = await ask("POST", "/tasks", body)
    assert (status, known["not_before"]) == (201, "2030-01-02T02:04:05Z")


async def test_batch_accepts_or_refuses_each_task_separately(site: FakeSite, ask: ApiClient) -> None:
    tasks = [{"url": "http://o/1"}, {"url": "gopher://o/2"}, {"url": "http://o/1"}]
    status, known = await ask("POST", "/tasks/batch", {"tasks": tasks})
    assert (status, known["accepted"], known["refused"]) == (200, 1, 2)
    assert [item.get("problem", {}).get("code") for item in known["results"]] == [None, "invalid_input", "duplicate"]
    assert known["results"][0]["id"] in site.nodes["m"].replica.state.tasks
    assert (await ask.refused("POST", "/tasks/batch", {"tasks": [{"url": "http://o/1", "x": 1}]}))[0] == 400
    assert (await ask.refused("POST", "/tasks/batch", {"tasks": [{}] * 10_001}))[:2] == (400, "tasks")


async def test_link_list_is_accepted(ask: ApiClient) -> None:
    text = "http://o/a\n  out=name\n# no more\nhttp://o/b\nnonsense\n"
    status, known = await ask("POST", "/tasks/import", {"text": text, "defaults": {"priority": "low"}})
    assert (status, known["accepted"], known["refused"]) == (200, 2, 1)
    assert [item["line"] for item in known["results"]] == [1, 4, 5]
    status, task = await ask("GET", f"/tasks/{known['results'][0]['id']}")
    assert (task["out"], task["priority"]) == ("name", "low")


@pytest.mark.medium
@pytest.mark.parametrize("kind", ["torrent", "metalink"])
async def test_largest_document_is_accepted_by_every_upload_method(ask: ApiClient, kind: str) -> None:
    largest = padded(TORRENT, MAX_DOCUMENT) if kind == "torrent" else METALINK.ljust(MAX_DOCUMENT)
    wanted = {kind: b64encode(largest).decode(), "headers": ["X: " + "x" * 800], "force": True}
    status, known = await ask("POST", "/tasks", wanted)
    assert (status, known.get("document")) == (201, kind), known
    status, known = await ask("POST", "/tasks/batch", {"tasks": [wanted]})
    assert (status, known["accepted"]) == (200, 1)


@pytest.mark.medium
@pytest.mark.parametrize("more", [1, 2, 3])
@pytest.mark.parametrize("kind", ["torrent", "metalink"])
async def test_oversized_document_is_refused_by_every_upload_method(
    site: FakeSite, ask: ApiClient, kind: str, more: int
) -> None:
    size = MAX_DOCUMENT + more
    wanted = {kind: b64encode(padded(TORRENT, size) if kind == "torrent" else METALINK.ljust(size)).decode()}
    sentence = "The document is too large (limit 15,728,640 bytes)."
    assert await ask.refused("POST", "/tasks", wanted) == (413, kind, sentence)
    _, known = await ask("POST", "/tasks/batch", {"tasks": [wanted]})
    problem = known["results"][0]["problem"]
    assert (problem["status"], problem["field"], problem["detail"]) == (413, kind, sentence)
    assert not any([await node.document_folder.list_digests() for node in site.nodes.values()])


async def test_fields_beside_a_document_are_limited(ask: ApiClient) -> None:
    status, _, sentence = await ask.refused("POST", "/tasks", {"torrent": "A" * MAX_SUBMIT_BYTES})
    assert (status, sentence) == (413, f"The request is larger than {MAX_SUBMIT_BYTES:,} bytes.")


async def test_bulk_action_applies_to_all_matching_tasks(site: FakeSite, ask: ApiClient) -> None:
    await site.commit(Submit(B, msgspec.structs.replace(SPEC, urls=("http://o/other",))), Pause(B))
    status, known = await ask("POST", "/tasks/bulk", {"action": "pause", "matching": {"status": ["pending", "paused"]}})
    assert (status, known["done"], known["done_count"], known["refused_count"]) == (200, [A], 1, 1)
    assert known["refused"][0]["problem"]["code"] == "invalid_transition"
    assert (await ask.refused("POST", "/tasks/bulk", {"action": "pause", "matching": {}}))[:2] == (400, "matching")
    for name, blank in (("ids", list[str]()), ("name", ""), ("q", " "), ("node", None)):
        deletion = {"action": "delete", "matching": {"status": ["paused"], name: blank}}
        assert (await ask.refused("POST", "/tasks/bulk", deletion))[:2] == (400, f"matching.{name}")
    assert (await ask.refused("POST", "/tasks/bulk", {"action": "fly", "matching": {"q": "x"}}))[:2] == (400, "action")


async def test_patch_changes_the_task(ask: ApiClient) -> None:
    status, known = await ask("PATCH", f"/tasks/{A}", {"priority": "urgent", "tags": {"place": "attic"}, "out": "x"})
    assert (status, known["priority"], known["tags"], known["out"]) == (200, "urgent", {"place": "attic"}, "x")
    status, known = await ask("PATCH", f"/tasks/{A}", {"tags": {"place": None}, "out": None})
    assert (status, known["tags"], known["out"]) == (200, {}, None)
    assert (await ask.refused("PATCH", f"/tasks/{A}", {"dir": "../up"}))[:2] == (400, "dir")
    assert (await ask.refused("PATCH", f"/tasks/{A}", {"url": "http://x"}))[:2] == (400, "url")
    assert (await ask.refused("PATCH", f"/tasks/{B}", {}))[0] == 404


async def test_history_records_the_requester(ask: ApiClient) -> None:
    await ask("POST", f"/tasks/{A}/pause")
    status, known = await ask("GET", "/history?kind=task_paused")
    assert (status, [entry["task"] for entry in known], known[0]["requested_by"]) == (200, [A], "127.0.0.1")
    assert (await ask("GET", f"/history?task={A}&limit=1"))[1][0]["kind"] == "task_paused"
    assert (await ask.refused("GET", "/history?kind=weather"))[:2] == (400, "kind")


async def test_reserved_word_is_not_a_valid_id(ask: ApiClient) -> None:
    for method, path, allowed in (("GET", "/tasks/batch", "POST"), ("PUT", "/tasks/bulk", "POST"),
                                  ("DELETE", "/tasks/import", "POST"), ("POST", f"/tasks/{A}/live", "GET, HEAD")):  # fmt: skip
        status, known = await ask(method, path)
        assert (status, known["detail"]) == (405, f"{path} does not support {method}. Use {allowed}."), path
