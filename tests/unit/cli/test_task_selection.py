"""Tasks by name, short commands, and the tasks that a list shows."""

import asyncio
import io
import json
import sys

import pytest

from tests.support.cli import Run
from tests.support.fakes.served_site import ServedSite


async def test_short_commands_take_names(site: ServedSite, run: Run) -> None:
    first, _ = await site.put("pending", "pending")
    assert (await run("pause", "file-1.bin", first)).code == 0
    assert [task.status for task in site.tasks()] == ["paused", "pending"]
    for command in (["resume"], ["show"], ["events", "--download"], ["rm"]):
        assert (await run(*command, "file-1.bin")).code == 0
    assert (await run("rm", "file-2")).code == 1
    assert [task.name for task in site.tasks()] == ["file-2.bin"]


async def test_ambiguous_name_removes_nothing(site: ServedSite, run: Run) -> None:
    first, second = await site.put("pending", "paused", out="same")
    await site.put("pending", out=first[:8])
    await site.put("pending", out="f" * 16)
    ran = await run("rm", first, "same")
    assert ran.code == 1 and f"{first} (pending), {second} (paused)" in ran.err
    assert (await run("rm", first[:8])).code == (await run("rm", "f" * 16)).code == 1
    assert len(site.tasks()) == 4


async def test_line_of_stdin_is_one_name(site: ServedSite, run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("my film", "film"):
        await site.put("pending", out=name)
    monkeypatch.setattr(sys, "stdin", io.StringIO("my film\n\n"))
    assert (await run("rm", "-")).code == 0
    for command in (["rm", "--data"], ["verify"], ["watch"]):
        assert (await run(*command, "-")).code == 0, "stdin is empty now"
    assert [task.name for task in site.tasks()] == ["film"]


async def test_limited_list_has_running_tasks_first(site: ServedSite, run: Run) -> None:
    ids = await site.put("completed", "failed", "pending", "downloading")
    assert [task["id"] for task in json.loads((await run("ls", "-n", "3", "-o", "json")).out)] == ids[:0:-1]
    assert "REASON" not in (await run("ls", "--status", "completed")).out


@pytest.mark.parametrize(
    ("typed", "meant"),
    [("drain", "node drain"), ("node list", "node status"), ("stauts", "status"), ("https://example.org/a", "add URL")],
)
async def test_unknown_command_suggests_another(run: Run, typed: str, meant: str) -> None:
    ran = await run(*typed.split())
    assert ran.code == 2 and f"Did you mean `ariacluster {meant}`?" in ran.err


async def test_narrow_list_has_the_whole_reason(site: ServedSite, run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    [task] = await site.put("pending")
    await site.fail(task, reason := " ".join(["Check the link and the node's DNS."] * 4))
    monkeypatch.setenv("COLUMNS", "80")
    shown = (await run("ls")).out
    assert reason in " ".join(shown.split()) and "NODE" in shown and max(map(len, shown.splitlines())) <= 80


@pytest.mark.parametrize("option", ["--search", "--node", "--tag"])
async def test_blank_filter_removes_nothing(site: ServedSite, run: Run, option: str) -> None:
    await site.put("completed")
    for blank in ("", " "):
        assert (await run("rm", "--data", "--yes", "--status", "completed", option, blank)).code == 2
    assert len(site.tasks()) == 1


async def test_question_before_a_deletion_names_the_download(site: ServedSite, run: Run) -> None:
    [task] = await site.put("completed")
    ran = await run("rm", "--data", task[:4])
    assert ran.code == 1 and site.tasks()[0].name in ran.out + ran.err


async def test_download_that_completes_during_the_question_stays(
    site: ServedSite, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    *_, late = await site.put("completed", "completed", "completed", "pending")
    loop = asyncio.get_running_loop()

    def confirm(question: str) -> bool:
        asyncio.run_coroutine_threadsafe(site.complete(late, 10), loop).result(10)
        return "3 downloads" in question

    monkeypatch.setattr("ariacluster.protocol.routes.MAX_LIMIT", 2)
    monkeypatch.setattr("ariacluster.cli.prompt.confirm", confirm)
    monkeypatch.setattr(sys.stdin, "isatty", lambda: True)
    assert (await run("rm", "--data", "--status", "completed")).out == "3 downloads removed.\n"
    assert [task.id for task in site.tasks()] == [late]


async def test_action_selects_the_same_tags_as_the_list(site: ServedSite, run: Run) -> None:
    tagged, other = await site.put("pending", "pending")
    await run("edit", tagged, "--set-tag", "a=1", "--set-tag", "b=2")
    assert tagged in (await run("ls", "--tag", "a=1,b=2", "-o", "json")).out
    await run("rm", "--yes", "--tag", "a=1,b=2")
    assert [task.id for task in site.tasks()] == [other]
