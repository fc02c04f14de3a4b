"""The command line on a LAN: its login with a code, `allow`, `join`, the question about the nodes, and failover."""

import asyncio
import json
import re
import shlex
import stat
import sys
from collections.abc import Sequence

import pytest

from tests.support.commands import ROOT
from tests.support.waiting import until

from . import available
from .downloads import all_completed, submit
from .host import Host
from .lab import Lab
from .terminal import open_terminal

pytestmark = [pytest.mark.integration, pytest.mark.slow, pytest.mark.own_access, available.needed]

CLI = f"{shlex.quote(sys.executable)} -m ariacluster"

ALLOW = r"ariacluster\sallow\s([0-9A-Z]{4}-[0-9A-Z]{4}-[0-9A-Z]{4})"
"""Matches the advice with a code, also if the terminal has wrapped it."""


async def form_cluster(lab: Lab, hosts: Sequence[Host]) -> None:
    await asyncio.gather(*(host.start() for host in hosts))
    await lab.alive(hosts)
    await lab.one_cluster()


async def succeeds(host: Host, *arguments: str) -> str:
    ran = await host.cli(*arguments)
    assert ran.code == 0, ran.output
    return ran.output


async def refused_with_code(host: Host, *arguments: str) -> str:
    ran = await host.cli(*arguments)
    found = re.search(ALLOW, ran.output)
    assert ran.code == 1 and found, ran.output
    return found[1]


async def logins(host: Host) -> list[str]:
    return [token["name"] for token in await host.get("/tokens") if token["kind"] == "login"]


async def test_host_without_a_node_needs_one_code_for_all_commands_and_nodes() -> None:
    async with Lab(hosts=4) as lab:
        *members, laptop = lab.hosts
        first, second, _ = members
        await form_cluster(lab, members)
        task = await submit(second, await lab.origin(), "film.mkv", node=second.name)
        await all_completed(lab, second, [task])

        code = await refused_with_code(laptop, "ls")
        assert await refused_with_code(laptop, "status") == code
        assert f"cli ({laptop.address})" in await succeeds(first, "status")
        assert laptop.address in await succeeds(second, "allow", *code.lower().split("-"))
        assert "film.mkv" in await succeeds(laptop, "ls")
        [file] = (laptop.facts.files / ".local/share/ariacluster-logins").iterdir()
        assert stat.S_IMODE(file.stat().st_mode) == 0o600
        assert await logins(first) == [f"cli@{laptop.address}"]

        tab = {"_ARIACLUSTER_COMPLETE": "complete_bash", "COMP_WORDS": "ariacluster node drain", "COMP_CWORD": "3"}
        completed = await laptop.exec(sys.executable, "-m", "ariacluster", env=tab)
        assert sorted(completed.output.split()) == [host.name for host in members]

        await first.stop()
        await succeeds(laptop, "get", "film.mkv")
        assert (laptop.facts.files / "film.mkv").stat().st_size == 100_000

        await succeeds(second, "token", "revoke", f"cli@{laptop.address}")
        assert await refused_with_code(laptop, "ls") != code


async def test_command_in_a_terminal_waits_for_its_code_and_then_runs() -> None:
    async with Lab(hosts=2) as lab:
        nas, laptop = lab.hosts
        await form_cluster(lab, [nas])
        async with open_terminal(laptop, {"ARIACLUSTER_URL": nas.address}) as terminal:
            terminal.enter(f"{CLI} status")
            await succeeds(nas, "allow", (await terminal.shows(ALLOW))[1])
            assert f"{nas.name} (leader)" in await terminal.ends(0)
            assert "(this one)" in await terminal.run(f"{CLI} token list")


async def test_later_node_shows_its_code_in_the_status_and_is_allowed() -> None:
    async with Lab(hosts=2) as lab:
        nas, later = lab.hosts
        await form_cluster(lab, [nas])
        await submit(nas, await lab.origin(), "film.mkv")
        await later.start()
        await lab.alive()

        async def shown_code() -> str:
            found = re.search(ALLOW, (await later.cli("status")).output)
            return found[1] if found else ""

        code = await until(shown_code, "the status has the code")
        assert code in await succeeds(later, "node", "status")
        assert code not in await succeeds(later, "status", "-o", "json")
        findings = json.loads(await succeeds(later, "doctor", "-o", "json"))
        assert [finding["state"] for finding in findings if finding["check"] == "nodes"] == ["ok"], findings

        async def is_listed() -> bool:
            return later.name in await succeeds(nas, "allow")

        await until(is_listed, "the cluster lists the node as waiting")
        assert later.name in await succeeds(nas, "allow", code)
        await lab.one_cluster()


@pytest.mark.parametrize("has_node", [True, False])
async def test_join_without_mdns_shows_the_code_and_waits(has_node: bool) -> None:
    async with Lab(hosts=2) as lab:
        nas, later = lab.hosts
        await lab.multicast("off")
        await form_cluster(lab, [nas])
        await submit(nas, await lab.origin(), "film.mkv")
        if has_node:
            await later.start()
            await until(later.status, "it has a cluster of its own")
        async with open_terminal(later, {}) as terminal:
            terminal.enter(f"{CLI} join {nas.address} --yes </dev/null")
            await succeeds(nas, "allow", (await terminal.shows(ALLOW))[1])
            await terminal.shows("is in one cluster with")
            assert len(re.findall(ALLOW, terminal.output)) == 1
            assert len(await nas.get("/nodes")) == 2
            if has_node:
                await terminal.ends(0)


async def test_first_cookie_needs_the_answer_that_the_nodes_are_yours() -> None:
    async with Lab(hosts=2) as lab:
        nas, pi = lab.hosts
        await form_cluster(lab, lab.hosts)
        add = ["add", "--paused", "--header", "Cookie: a=b", "http://example.invalid/a.iso"]
        refused = await nas.cli(*add)
        assert refused.code == 1 and "ariacluster cluster confirm" in refused.output
        assert (await nas.cli("cluster", "confirm")).code == 1
        async with open_terminal(nas, {}) as terminal:
            for command, answer, exit_code in (("token create sonarr", "n", 0), (shlex.join(add), "n", 1)):
                terminal.enter(f"{CLI} {command}")
                await terminal.shows(rf"(?s){pi.address}.*\[y/N\]")
                terminal.answer(answer)
                assert "node rm --force" in await terminal.ends(exit_code)
            assert await nas.get("/tasks") == []
            assert "Are they yours?" in await terminal.run(f"{CLI} {shlex.join(add)}")
            assert len(await nas.get("/tasks")) == 1
            assert "Are they yours?" not in await terminal.run(f"{CLI} token create radarr")


async def test_watch_and_events_outlive_the_own_node_and_log_out() -> None:
    async with Lab(hosts=3) as lab:
        own, worker, _ = lab.hosts
        await form_cluster(lab, lab.hosts)
        origin, path = await lab.origin(), "/bytes/5000000/film.mkv"
        origin.throttle(path, 10_000)
        async with open_terminal(own, {}) as watch, open_terminal(own, {}) as events:
            events.enter(f"{CLI} events --follow")
            watch.enter(f"{CLI} add --watch --node {worker.name} {origin.url(path)} | cat")
            await watch.shows(worker.name)
            await events.shows("film.mkv")
            await own.stop()

            async def both_have_moved() -> bool:
                return len(await logins(worker)) >= 2

            await until(both_have_moved, "both commands have logged in at another node")
            origin.throttle(path, None)
            await watch.ends(0)
            await events.shows("downloaded film.mkv")
            await events.interrupt()
            assert await logins(worker) == []


async def test_quick_start_stays_out_of_a_neighbors_new_cluster() -> None:
    async with Lab(hosts=2) as lab:
        neighbor, own = lab.hosts
        await form_cluster(lab, [neighbor])
        url = (await lab.origin()).url("/bytes/1000/a.iso")
        ran = await own.exec(sys.executable, str(ROOT / "scripts/quick_start.py"), "--no-ui", url)
        assert ran.code == 0, ran.output
        assert (len(await neighbor.get("/nodes")), await neighbor.get("/tasks")) == (1, [])
