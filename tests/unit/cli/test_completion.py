"""Completions, from the commands and from the names that the node knows."""

import asyncio
import os
import shutil
import subprocess
import sys
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from typer._completion_classes import BashComplete

from ariacluster.cli.main import build
from ariacluster.domain.errors import Overloaded
from ariacluster.domain.settings import SETTINGS
from ariacluster.protocol.resources import OtherClusterResource
from tests.support.cli import ariacluster
from tests.support.fake_node import FakeNode
from tests.support.resources import completed, failed, node, running, task

ROOT = build()
NOBODY = "http://127.0.0.1:1"


@pytest.fixture
async def fake() -> AsyncIterator[FakeNode]:
    async with FakeNode() as fake:
        fake.nodes = [node("alpha", role="leader", tags={"place": "attic"}), node("pi"), node("two words")]
        fake.put(task(1, **running(1, 2)), task(2, **failed("x")), task(3, **completed(1)))
        yield fake


def offered(line: str, url: str = NOBODY) -> list[str]:
    words = ["--url", url, *line.split(" ")]
    return [item.value for item in BashComplete(ROOT, {}, "ariacluster", "").get_completions(words[:-1], words[-1])]


async def asked(line: str, fake: FakeNode) -> list[str]:
    return await asyncio.to_thread(offered, line, fake.url)


def test_completion_offers_commands() -> None:
    assert {"up", "status", "add", "task", "node", "events", "completion"} <= set(offered(""))
    assert "tasks" not in offered(""), "an alias is there for those who know it"
    assert offered("ta") == ["task"] and offered("task mo") == ["move"]
    assert offered("task ls x") == offered("nothing here") == offered("status ") == []


def test_completion_offers_options_and_values() -> None:
    assert "--state" in offered("task ls --") and "--help" in offered("status -")
    assert offered("task ls --state pa") == ["paused"]
    assert offered("task ls --state=failed,pa") == ["failed,paused"]
    assert offered("-o j") == offered("status -o j") == ["json"]
    assert offered("add --priority u") == ["urgent"]
    assert "speed" in offered("task ls --sort ") and "node_lost" in offered("events --kind n")
    assert offered("add http://x ") == offered("add --input-file ") == [], "so the shell offers files"
    assert offered("task rm -- --") == []


def test_completion_offers_settings() -> None:
    assert offered("settings get str") == ["strategy"]
    assert offered("settings set strategy=r") == ["strategy=round_robin", "strategy=random"]
    assert offered("settings set strat") == ["strategy=", "strategy=default"], "so the shell adds no space"
    keys = {word.rstrip("=.") for word in offered("settings set min_free=1G ")}
    assert keys == set(SETTINGS)


async def test_completion_offers_names_from_the_node(fake: FakeNode) -> None:
    assert await asked("node drain ", fake) == ["alpha", "pi"], "a name that needs quotes is not offered"
    assert await asked("task ls --node p", fake) == await asked("cluster transfer --to p", fake) == ["pi"]
    assert await asyncio.to_thread(offered, f"node drain --url {fake.url} p") == ["pi"], "the last --url counts"
    assert await asked("add --tag pl", fake) == ["place=attic"]
    assert await asked("task move 1 --to al", fake) == ["alpha"]
    fake.others = [OtherClusterResource(id="3f5512ba", members=3, nodes=["attic"])]
    assert await asked("cluster merge ", fake) == ["3f5512ba"]


async def test_completion_offers_tasks_that_allow_the_action(fake: FakeNode) -> None:
    assert await asked("task pause ", fake) == [task(1).id]
    assert await asked("task retry 0", fake) == [task(2).id]
    assert len(await asked("task show ", fake)) == len(await asked("task rm ", fake)) == 3
    assert await asked("task show 00000003", fake) == [task(3).id]


async def test_completion_is_silent_on_errors(fake: FakeNode, monkeypatch: pytest.MonkeyPatch) -> None:
    assert offered("node drain ") == offered("task show ") == offered("cluster merge ") == []
    fake.refusals = [b"<html>", Overloaded("Too much."), None]
    for _ in range(3):
        assert await asked("node drain ", fake) == []
    held = asyncio.Event()

    async def hold(_: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await held.wait()
        writer.close()

    monkeypatch.setattr("ariacluster.cli.commands.completion.TIMEOUT_S", 0.05)
    async with await asyncio.start_server(hold, "127.0.0.1", 0) as server:
        port = server.sockets[0].getsockname()[1]
        assert await asyncio.to_thread(offered, "node drain ", f"http://127.0.0.1:{port}") == []
        held.set()


async def test_unknown_shell_is_refused() -> None:
    assert (await ariacluster("completion", "tcsh")).code == 2


def shell(name: str, script: str, url: str, folder: Path) -> str:
    if shutil.which(name) is None:
        pytest.skip(f"{name} is not installed here")
    environ = {**os.environ, "ARIACLUSTER_URL": url, "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"}
    command = [
        name,
        *(["--norc"] if name == "bash" else []),
        "-c",
        f"ariacluster completion {name} > script; . ./script; {script}",
    ]
    ran = subprocess.run(command, cwd=folder, env=environ, capture_output=True, text=True, timeout=30, check=True)
    return ran.stdout


async def test_bash(fake: FakeNode, tmp_path: Path) -> None:
    script = (
        'tab() { COMP_WORDS=(ariacluster "$@") COMP_CWORD=$#; _ariacluster_completion ariacluster; echo ${COMPREPLY[@]}; }; '
        "tab --version ta; tab node drain ''; tab settings set strategy = ra; tab add --tag a = --node p"
    )
    assert await asyncio.to_thread(shell, "bash", script, fake.url, tmp_path) == "task\nalpha pi\nrandom\npi\n"


async def test_fish(fake: FakeNode, tmp_path: Path) -> None:
    script = 'complete -C "ariacluster node drain "; complete -C "ariacluster add scr"'
    known = await asyncio.to_thread(shell, "fish", script, fake.url, tmp_path)
    assert known == "alpha\tleader, online\npi\tonline\nscript\n"


async def test_zsh_runs_nothing_from_a_task_name(fake: FakeNode, tmp_path: Path) -> None:
    fake.put(task(4, name="\\$(id) `id` [/b].iso"))
    script = (
        "_arguments() { print -r -- $1; }; _files() { print files; }; "
        'tab() { words=(ariacluster "$@"); CURRENT=$#words; _ariacluster_completion; }; '
        "tab node drain ''; tab add ''; tab task show 00000004"
    )
    nodes, files, tasks = (await asyncio.to_thread(shell, "zsh", script, fake.url, tmp_path)).splitlines()
    assert (nodes, files) == ('*: :(("alpha":"leader, online" "pi":"online"))', "files")
    assert tasks.endswith('___id_ _id_ _/b_.iso"))')
