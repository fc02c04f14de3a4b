"""Commands that change tasks, given by ids or by a filter."""

import io
import json
import sys
from unittest.mock import AsyncMock

import msgspec
import pytest

from ariacluster.cli.views.task_view import task_details
from ariacluster.domain.task_spec import Priority, TaskSpec
from ariacluster.protocol.task_resources import AttemptResource, BulkResult, LiveNode, LiveResource
from ariacluster_node.aria2.interface import Detail, DetailFile
from ariacluster_node.tasks.live_details import LiveDetails
from tests.support.cli import Run
from tests.support.fakes.served_site import ServedApi, ServedSite


def states(site: ServedSite) -> list[str]:
    return [task.status for task in site.tasks()]


async def test_bulk_action_changes_matching_tasks(site: ServedSite, run: Run) -> None:
    await site.put("failed")
    await site.put("failed", tags={"a": "b"})
    await site.put("pending", "completed")
    ran = await run("retry", "--tag", "a=b", "--yes")
    assert (ran.code, ran.out, ran.err) == (0, "1 download queued again.\n", "")
    assert states(site) == ["failed", "pending", "pending", "completed"]
    ran = await run("pause", "--all", "-o", "json")
    assert msgspec.json.decode(ran.out, type=BulkResult).done_count == 2
    assert states(site) == ["failed", "paused", "paused", "completed"]
    assert (await run("resume", "--search", "FILE-3")).code == 0
    assert states(site) == ["failed", "paused", "pending", "completed"]
    assert (await run("rm", "--status", "failed,completed", "--yes")).out == "2 downloads removed.\n"
    assert len(site.tasks()) == 2


async def test_bulk_action_lists_the_first_errors(site: ServedSite, run: Run) -> None:
    await site.put(*["completed"] * 13, "pending")
    ran = await run("pause", "--status", "completed,pending")
    assert ran.code == 1 and ran.out == "1 download paused.\n"
    assert ran.err.count("is completed; pause requires") == 10 and "… and 3 more errors." in ran.err


async def test_confirmation_shows_number_and_filter(
    site: ServedSite, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    await site.put("failed", "failed")
    wanted: list[str] = []

    def confirm(question: str) -> bool:
        wanted.append(question)
        return False

    monkeypatch.setattr("ariacluster.cli.prompt.confirm", confirm)
    monkeypatch.setattr(sys.stdin, "isatty", lambda: True)
    ran = await run("rm", "--status", "failed", "--search", "file")
    assert wanted == ["Remove 2 downloads (failed, 'file' in name or link)?"]
    assert ran.code == 1 and "Nothing was changed." in ran.err and len(site.tasks()) == 2
    monkeypatch.setattr(sys.stdin, "isatty", lambda: False)
    ran = await run("rm", "--all")
    assert ran.code == 1 and "--yes" in ran.err and len(site.tasks()) == 2


async def test_deleting_files_asks_with_their_size(site: ServedSite, run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    for task in await site.put("pending", "pending"):
        await site.complete(task, 5_000_000)
    questions: list[str] = []

    def confirm(question: str) -> bool:
        questions.append(question)
        return len(questions) == 2

    monkeypatch.setattr("ariacluster.cli.prompt.confirm", confirm)
    monkeypatch.setattr(sys.stdin, "isatty", lambda: True)
    assert (await run("rm", "--data", "00000001")).code == 1
    assert (await run("rm", "--data", "--all")).code == 0
    assert questions == [
        "Remove 1 download and delete the files on all nodes? This frees up to 5.00 MB.",
        "Remove 2 downloads and delete the files on all nodes? This frees up to 10.0 MB.",
    ]
    assert not site.tasks()


async def test_bulk_action_without_matches_does_not_ask(site: ServedSite, run: Run) -> None:
    await site.add("nas")
    ran = await run("cancel", "--node", "nas")
    assert (ran.code, ran.out) == (0, "") and "No matching downloads (on nas)" in ran.err
    assert (await run("pause", "--all", "-o", "json")).code == 0


@pytest.mark.parametrize("arguments", [[], ["0001", "--all"], ["0001", "--status", "failed"], ["--status", "odd"]])
async def test_ids_and_filter_exclude_each_other(api: ServedApi, run: Run, arguments: list[str]) -> None:
    ran = await run("rm", *arguments)
    assert (ran.code, ran.out, api.requests) == (2, "", [])


async def test_actions_read_ids_from_stdin(site: ServedSite, run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    await site.put("pending", "pending", "pending")
    monkeypatch.setattr(sys, "stdin", io.StringIO("00000001\n00000003\n00000001\n"))
    assert (await run("rm", "-")).code == 0
    assert [task.name for task in site.tasks()] == ["file-2.bin"]
    monkeypatch.setattr(sys, "stdin", io.StringIO(""))
    ran = await run("rm", "-")
    assert (ran.code, ran.out, ran.err) == (0, "", "")


# -- edit


async def test_edit_changes_only_given_options(site: ServedSite, run: Run) -> None:
    given = {"node": "alpha", "out": "x", "checksum": "md5=" + "0" * 32, "not_before": site.clock.now() + 3_600_000}
    [one] = await site.put("pending", tags={"a": "b"}, options={"split": "4"}, **given)
    before = site.leader().task(one).spec
    ran = await run(
        "edit", "00000001", "--priority", "High", "--set-tag", "c=d", "--set-tag", "a=", "--max-attempts", "9"
    )
    assert (ran.code, ran.err) == (0, "")
    changes = {"priority": Priority.HIGH, "tags": {"c": "d"}, "max_attempts": 9}
    assert site.leader().task(one).spec == msgspec.structs.replace(before, **changes)
    resets = ["--set-node", "any", "--out", "", "--checksum", "", "--not-before", "now", "--option", "split="]
    assert (await run("edit", "00000001", *resets, "--dir", "isos", "--header", "Accept: a/b")).code == 0
    expected = TaskSpec(urls=before.urls, dir="isos", headers=("Accept: a/b",))
    assert site.leader().task(one).spec == msgspec.structs.replace(expected, **changes)
    assert (await run("edit", "00000001")).code == 2
    assert (await run("edit", "00000001", "--not-before", "soon")).code == 2
    await site.put("completed")
    assert (await run("edit", "00000002", "--dir", "x")).code == 1


# -- lists


async def test_ls_filters_and_sorts(site: ServedSite, run: Run) -> None:
    await site.add("nas")
    await site.add("attic")
    await site.put("pending", out="apple", tags={"a": "b"})
    await site.put("downloading", out="Zebra")
    [largest] = await site.put("pending")
    await site.download(largest, 1, 9, node="nas")

    async def names(*arguments: str) -> list[str]:
        return [task["name"] for task in json.loads((await run("ls", "-o", "json", *arguments)).out)]

    assert await names("--node", "nas") == ["file-3.bin"]
    assert await names("--tag", "a") == await names("--tag", "a=b") == ["apple"]
    assert await names("--search", "zeb") == ["Zebra"]
    assert await names("--sort", "-size") == ["file-3.bin", "Zebra", "apple"]
    ran = await run("ls", "--node", "attic")
    assert "No matching downloads (on attic)." in ran.err
    ran = await run("ls", "--sort", "colour")
    assert ran.code == 2 and "updated" in ran.err


async def test_show_prints_pieces_of_a_running_task(
    site: ServedSite, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    [one] = await site.put("downloading")
    detail = Detail(
        piece_length=1_048_576, piece_count=10, pieces="f0c0", seeders=3,
        files=(DetailFile("d/a_.iso", "d/a.iso", 80, 40, selected=True), DetailFile("d/no", "d/no", 9, 0, selected=False)),
        servers=(("http://slow", 10), ("http://fast", 5_000_000)),
    )  # fmt: skip
    monkeypatch.setattr(site.leader().downloader, "detail", AsyncMock(return_value=detail))
    story = (await run("show", "00000001")).out
    assert "Pieces  6 of 10, 1.05 MB each" in story and "  ████····██" in story
    assert "1 of 2 selected" in story and "50%  d/a.iso" in story and "d/no" not in story
    assert story.index("http://fast") < story.index("http://slow") and "3 seeders" in story
    assert "UPLINK" not in story
    await site.complete(one)
    assert "Pieces" not in (await run("show", "00000001")).out


async def test_show_prints_the_share_of_each_node(site: ServedSite, run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    await site.put("downloading")
    nodes = [
        LiveNode(id="a", name="nas", uplink="default", downloaded=200_000_000, speed=2_500_000),
        LiveNode(id="b", name="attic", uplink="lte", downloaded=100_000_000, speed=0),
    ]
    monkeypatch.setattr(LiveDetails, "fetch", AsyncMock(return_value=LiveResource(id="1", running=True, nodes=nodes)))
    story = (await run("show", "00000001")).out
    rows = [" ".join(filter(str.isascii, line.split())) for line in story.splitlines()]
    assert rows[-4:] == [
        "Nodes other nodes relay parts of the file to nas",
        "NODE UPLINK SHARE FETCHED SPEED",
        "nas default 67% 200 MB 2.50 MB/s",
        "attic lte 33% 100 MB -",
    ]


async def test_starts_are_not_shown_as_used_attempts(site: ServedSite, run: Run) -> None:
    [task] = await site.put("downloading")
    assert "attempts at most 5" in " ".join((await run("show", task)).out.split())


@pytest.mark.parametrize(("kind", "has_errors"), [("origin", True), ("lost", False)])
async def test_details_have_no_section_for_errors_after_a_failover(
    site: ServedSite, kind: str, has_errors: bool
) -> None:
    await site.put("completed")
    [task] = site.tasks()
    failure = AttemptResource(
        attempt=1, node_id="a", node_name="nas", at=task.created_at, kind=kind, error_code=0, message="It has stopped."
    )
    lines = task_details(msgspec.structs.replace(task, failures=[failure]), 80, task.created_at)
    assert ("Errors" in [line.plain for line in lines]) == has_errors


async def test_delivery_to_the_same_node_says_how_to_send_files_again(site: ServedSite, run: Run) -> None:
    delivered, waiting = await site.put("completed", "pending", deliver_to="alpha")
    [without_target] = await site.put("completed")
    for task in (delivered, waiting, without_target):
        ran = await run("edit", task, "--deliver-to", "alpha")
        assert (ran.code, f"ariacluster copy {task} --to alpha" in ran.err) == (0, task == delivered)
