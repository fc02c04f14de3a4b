"""Completions, from the commands and from the names that the node knows."""

import asyncio
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from typer._completion_classes import BashComplete

from ariacluster.cli.main import build
from ariacluster.domain.errors import Overloaded
from ariacluster.domain.settings import SETTINGS
from tests.support.cli import ariacluster
from tests.support.fakes.served_site import ServedApi, ServedSite
from tests.support.resources import task_id
from tests.support.waiting import guard

pytestmark = pytest.mark.medium

ROOT = build()
NOBODY = "http://127.0.0.1:1"


@pytest.fixture
async def site(site: ServedSite) -> ServedSite:
    await site.add("pi")
    await site.add("words", node_id="2" * 16)
    await site.update("words", name="two words")
    await site.put("downloading", "failed", "completed")
    await site.update("alpha", own_tags={"place": "attic"})
    return site


def offered(line: str, url: str = NOBODY) -> list[str]:
    words = ["--url", url, *line.split(" ")]
    return [item.value for item in BashComplete(ROOT, {}, "ariacluster", "").get_completions(words[:-1], words[-1])]


async def asked(line: str, api: ServedApi) -> list[str]:
    return await asyncio.to_thread(offered, line, api.url)


def test_completion_offers_commands() -> None:
    assert {"up", "status", "add", "verify", "node", "events"} <= set(offered(""))
    assert "tasks" not in offered(""), "an alias is there for those who know it"
    assert offered("ta") == [] and offered("mo") == ["move"]
    assert offered("ls x") == offered("nothing here") == offered("status ") == []


def test_completion_offers_options_and_values() -> None:
    assert "--status" in offered("ls --") and "--help" in offered("status -")
    assert offered("ls --status pa") == ["paused"]
    assert offered("ls --status=failed,pa") == ["failed,paused"]
    assert offered("-o j") == offered("status -o j") == ["json"]
    assert offered("add --priority u") == ["urgent"]
    assert "speed" in offered("ls --sort ") and "node_lost" in offered("events --kind n")
    assert offered("add http://x ") == offered("add --input-file ") == [], "so the shell offers files"
    assert offered("rm -- --") == []


def test_completion_offers_settings() -> None:
    assert offered("settings strategy=r") == ["strategy=round_robin", "strategy=random"]
    assert offered("settings strat") == ["strategy=", "strategy=default"], "so the shell adds no space"
    keys = {word.rstrip("=.") for word in offered("settings min_free=1G ")}
    assert keys == set(SETTINGS)


async def test_completion_offers_names_from_the_node(api: ServedApi) -> None:
    assert await asked("node drain ", api) == ["alpha", "pi"], "a name that needs quotes is not offered"
    assert await asked("ls --node p", api) == ["pi"]
    assert await asyncio.to_thread(offered, f"node drain --url {api.url} p") == ["pi"], "the last --url counts"
    assert await asked("add --tag pl", api) == ["place=attic"]
    assert await asked("move 1 --to al", api) == ["alpha"]


async def test_completion_offers_tasks_that_allow_the_action(api: ServedApi) -> None:
    assert await asked("pause ", api) == [task_id(1)]
    assert await asked("pause fi", api) == ["file-1.bin"]
    assert await asked("retry 0", api) == [task_id(2)]
    assert await asked("verify ", api) == await asked("copy ", api) == [task_id(3)]
    assert set(await asked("move ", api)) == {task_id(1), task_id(3)}
    assert len(await asked("show ", api)) == len(await asked("rm ", api)) == 3
    assert await asked("show 00000003", api) == [task_id(3)]


async def test_completion_is_silent_on_errors(api: ServedApi, monkeypatch: pytest.MonkeyPatch) -> None:
    for line in ("node drain ", "show "):
        assert await asyncio.to_thread(offered, line) == []
    api.faults = [b"<html>", Overloaded("Too much."), None]
    for _ in range(3):
        assert await asked("node drain ", api) == []
    held = asyncio.Event()

    async def hold(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await held.wait()
        writer.close()

    monkeypatch.setattr("ariacluster.cli.completion.TIMEOUT_S", 0.05)
    async with await asyncio.start_server(hold, "127.0.0.1", 0) as server:
        port = server.sockets[0].getsockname()[1]
        assert await asyncio.to_thread(offered, "node drain ", f"http://127.0.0.1:{port}") == []
        held.set()


async def test_unknown_shell_is_refused() -> None:
    assert (await ariacluster("--completion", "tcsh")).code == 2


def shell(name: str, script: str, url: str, folder: Path) -> str:
    if shutil.which(name) is None:
        pytest.skip(f"{name} is not installed here")
    environ = {**os.environ, "ARIACLUSTER_URL": url, "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
    command = [
        name,
        *(["--norc"] if name == "bash" else []),
        "-c",
        f"ariacluster --completion {name} > script; . ./script; {script}",
    ]
    ran = subprocess.run(
        command, cwd=folder, env=environ, capture_output=True, text=True, timeout=guard(30), check=True
    )
    return ran.stdout


async def test_bash(api: ServedApi, tmp_path: Path) -> None:
    script = (
        'tab() { COMP_WORDS=(ariacluster "$@") COMP_CWORD=$#; _ariacluster_completion ariacluster; echo ${COMPREPLY[@]}; }; '
        "tab --version wa; tab node drain ''; tab settings strategy = ra; tab add --tag a = --node p; "
        f"tab ls --status = fai; ARIACLUSTER_URL={NOBODY} tab --url = http : //127.0.0.1 : {api.port} node drain p"
    )
    lines = (await asyncio.to_thread(shell, "bash", script, api.url, tmp_path)).splitlines()
    assert lines == ["watch", "alpha pi", "random", "pi", "failed", "pi"]


@pytest.mark.medium  # needs fish
async def test_fish(api: ServedApi, tmp_path: Path) -> None:
    script = 'complete -C "ariacluster node drain "; complete -C "ariacluster add scr"'
    known = await asyncio.to_thread(shell, "fish", script, api.url, tmp_path)
    assert known == "alpha\tonline\npi\tonline\nscript\n"


@pytest.mark.medium  # needs zsh
async def test_zsh_runs_nothing_from_a_task_name(site: ServedSite, api: ServedApi, tmp_path: Path) -> None:
    await site.put("pending", out="\\$(id) `id` [/b].iso")
    script = (
        "_arguments() { print -r -- $1; }; _files() { print files; }; "
        'tab() { words=(ariacluster "$@"); CURRENT=$#words; _ariacluster_completion; }; '
        "tab node drain ''; tab add ''; tab show 00000004"
    )
    nodes, files, tasks = (await asyncio.to_thread(shell, "zsh", script, api.url, tmp_path)).splitlines()
    assert (nodes, files) == ('*: :(("alpha":"online" "pi":"online"))', "files")
    assert tasks.endswith('___id_ _id_ _/b_.iso"))')
