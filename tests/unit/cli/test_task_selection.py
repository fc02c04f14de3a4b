"""Tasks by name, short commands, and the tasks that a list shows."""

import asyncio
import io
import json
import sys
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from ariacluster.client.client import NodeClient
from ariacluster.domain.member import DRAINED_AT_START
from ariacluster.domain.task import CopyJob
from ariacluster.protocol.requests import TaskFilter
from ariacluster_node.state.commands import Assign, Complete, Drain, MarkLost, WantCopy
from tests.support.cli import Run
from tests.support.fakes.served_site import ServedApi, ServedSite
from tests.support.models.copy_cluster import RESULT, report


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


async def test_show_prints_a_list_unless_one_name_is_given(site: ServedSite, run: Run) -> None:
    first, second, failed = await site.put("pending", "pending", "failed")

    async def shown(*selection: str) -> Any:
        return json.loads((await run("show", *selection, "-o", "json")).out)

    assert (await shown("file-1.bin"))["id"] == first
    assert [task["id"] for task in await shown("file-1.bin", "file-2.bin")] == [first, second]
    assert [task["id"] for task in await shown("--status", "failed")] == [failed]
    assert await shown("--status", "paused") == []
    ran = await run("show", "nothing", "file-2.bin")
    assert ran.code == 1 and "nothing" in ran.err and second in ran.out


@pytest.mark.parametrize(
    "command", ["edit --copies 2", "move --to beta", "copy --to beta", "share", "share --revoke", "get"]
)
async def test_filter_needs_confirmation(site: ServedSite, api: ServedApi, run: Run, command: str) -> None:
    await site.add("beta")
    await site.put("completed")
    before = site.tasks()
    ran = await run(*command.split(), "--all")
    assert ran.code == 1 and "--yes" in ran.err and site.tasks() == before
    dry_runs = ["POST /tasks/bulk"] if command.startswith("edit") else []
    assert api.writes == dry_runs


@pytest.mark.parametrize("command", ["sync", "login --user ann", "retry --keep", "cancel --seeding", "copy --to alpha"])
async def test_filter_skips_downloads_to_which_the_command_does_not_apply(
    site: ServedSite, run: Run, command: str
) -> None:
    await site.put("pending", "failed", "completed")
    ran = await run(*command.split(), "--all")
    assert (ran.code, ran.out, ran.err) == (0, "", "This applies to no download.\n")


async def test_edit_with_a_filter_changes_only_what_it_can(site: ServedSite, run: Run) -> None:
    await site.put("pending", "completed", "failed", tags={"a": "b"})
    await site.put("pending")
    ran = await run("edit", "--tag", "a=b", "--priority", "high", "--deliver-to", "alpha", "--yes")
    assert ran.code == 0 and "Skipping 2 downloads" in ran.err and "`move`" in ran.err
    assert [task.priority for task in site.tasks()] == ["high", "normal", "normal", "normal"]


async def test_edit_with_a_filter_sends_one_request(site: ServedSite, api: ServedApi, run: Run) -> None:
    await site.put("pending", "paused", tags={"a": "b"})
    await site.put("pending", tags={"c": "d"})
    ran = await run("edit", "--all", "--set-tag", "e=f", "--yes")
    assert (ran.code, ran.out, ran.err, api.writes) == (0, "3 downloads changed.\n", "", ["POST /tasks/bulk"])
    assert [task.tags for task in site.tasks()] == [{"a": "b", "e": "f"}] * 2 + [{"c": "d", "e": "f"}]


async def test_edit_with_a_filter_fails_only_for_refusals(site: ServedSite, run: Run) -> None:
    await site.put("pending", "failed")
    ran = await run("edit", "--status", "pending,failed", "--priority", "high", "--yes")
    assert (ran.code, ran.out, ran.err.count("error:")) == (0, "1 download changed.\n", 0)
    ran = await run("edit", "--all", "--set-node", "nobody", "--yes")
    assert ran.code == 1 and "--set-node" in ran.err


async def test_edit_asks_only_about_downloads_that_can_take_the_change(
    site: ServedSite, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    await site.put("pending", "paused", "failed")
    confirm = Mock(return_value=True)
    monkeypatch.setattr("ariacluster.cli.prompt.confirm", confirm)
    monkeypatch.setattr(sys.stdin, "isatty", lambda: True)
    ran = await run("edit", "--all", "--priority", "high")
    confirm.assert_called_once_with("Edit 2 downloads?")
    assert (ran.code, ran.out) == (0, "2 downloads changed.\n") and "Skipping 1 download " in ran.err


async def test_get_and_share_take_a_filter(site: ServedSite, run: Run, tmp_path: Path) -> None:
    first, second, _ = await site.put("pending", "pending", "pending")
    await site.publish(first, {"a.txt": b"1"})
    await site.publish(second, {"b.txt": b"2"})
    assert (await run("get", "--all", "--yes", "-O", str(tmp_path / "new"))).code == 0
    assert {path.name: path.read_text() for path in (tmp_path / "new").iterdir()} == {"a.txt": "1", "b.txt": "2"}
    links = json.loads((await run("share", "--all", "--yes", "-o", "json")).out)
    assert len({link["url"] for link in links}) == 2


async def test_login_with_a_filter_goes_to_one_server_only(site: ServedSite, run: Run) -> None:
    for host in ("a.example", "b.example"):
        [task] = await site.put("pending", urls=(f"http://{host}/file",))
        await site.fail(task, "failure.login")
    ran = await run("login", "--all", "--header", "Cookie: a=b", "--yes")
    assert ran.code == 1 and "http://a.example, http://b.example" in " ".join(ran.err.split())
    assert (await run("login", "--search", "a.example", "--header", "Cookie: a=b", "--yes")).code == 0
    assert [task.status for task in site.tasks()] == ["pending", "failed"]


async def test_ls_names_the_login_command_which_refuses_an_empty_stdin(
    site: ServedSite, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    [task] = await site.put("pending")
    await site.fail(task, "failure.login")
    assert "ariacluster login NAME --user USER" in " ".join((await run("ls")).out.split())
    monkeypatch.setattr(sys, "stdin", io.StringIO(""))
    ran = await run("login", task, "--user", "ann")
    assert ran.code != 0 and "no password on stdin" in ran.err
    assert [task.status for task in site.tasks()] == ["failed"]


@pytest.mark.parametrize("other", ["http://a.example:443/file", "https://a.example:8443/file"])
async def test_login_tells_servers_apart_by_scheme_and_port(site: ServedSite, run: Run, other: str) -> None:
    for url in ("https://a.example/file", other):
        [task] = await site.put("pending", urls=(url,))
        await site.fail(task, "failure.login")
    ran = await run("login", "--all", "--header", "Cookie: a=b", "--yes")
    assert ran.code == 1 and "several servers" in ran.err


@pytest.mark.parametrize("node", ["alpha", "beta"])
async def test_node_filter_finds_copies_and_deletes_none_elsewhere(site: ServedSite, run: Run, node: str) -> None:
    beta = await site.add("beta")
    shared, alone = await site.put("completed", "pending")
    await site.complete(alone, node=node)
    state = site.leader().replica.state
    folder = state.members[beta.me.id].folder
    await site.stop_services("beta")
    await site.commit(WantCopy(shared, folder, CopyJob.USER))
    await site.commit(report(state.tasks[shared], folder, arrived=True))
    assert [task["id"] for task in json.loads((await run("ls", "--node", node, "-o", "json")).out)] == [shared, alone]

    asked = await run("rm", "--node", node, "--data")
    assert "file-2.bin" in asked.out + asked.err and "file-1.bin" not in asked.out + asked.err
    assert "Skipping 1 download" in asked.out + asked.err
    ran = await run("rm", "--node", node, "--data", "--yes")
    assert ran.code == 1 and f" --from {node}`" in " ".join(ran.err.split())
    assert [task.id for task in site.tasks()] == [shared]

    async with NodeClient(site.apis["alpha"].url) as client:  # The web app's tab Completed has this filter.
        result = await client.bulk_action("delete", TaskFilter(stored_on=node), dry_run=True)
    assert (result.done, result.refused_count) == ([], 1)


async def test_node_that_stays_drained_is_not_offered_and_says_what_to_do(site: ServedSite, run: Run) -> None:
    await site.add("beta")
    small = await site.add("small")
    await site.commit(Drain(small.me.id, DRAINED_AT_START))
    [task] = await site.put("completed")
    await run("copy", task, "--to", "small")
    assert "`ariacluster node drain small --undo`" in site.tasks()[0].reason
    await site.put("pending", deliver_to="beta")
    ran = await run("node", "rm", "beta", "--force", "--yes")
    offered = ran.out + ran.err
    assert "--deliver-to alpha" in offered and "small" not in offered


async def test_cancel_of_a_seeding_torrent_names_the_option(
    site: ServedSite, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("ariacluster_node.state.handlers.file_handlers.will_seed", lambda task: True)
    [task] = await site.put("pending", options={"seed-time": "60"})
    beta = await site.add("beta")
    await site.stop_services("beta")
    await site.commit(Assign(task, 1, beta.me.id, ""), Complete(task, 1, RESULT))
    ran = await run("cancel", task)
    assert ran.code == 1 and "cancel --seeding" in " ".join(ran.err.split())


async def test_share_warns_if_the_files_are_offline(site: ServedSite, run: Run) -> None:
    beta = await site.add("beta")
    [task] = await site.put("pending")
    await site.publish(task, {"a.txt": b"1"}, node="beta")
    await site.stop("beta")
    await site.commit(MarkLost(beta.me.id, 1))
    ran = await run("share", task)
    assert ran.code == 0 and "offline" in ran.err
