"""Merging clusters and recovering from a lost quorum, with tasks and running downloads."""

import asyncio
from typing import Any

import pytest

from tests.support.waiting import until

from . import available
from .downloads import all_completed, all_have_tasks, downloading, submit, tasks
from .host import Host
from .lab import Lab
from .test_voters import voting

pytestmark = [pytest.mark.integration, available.needed]

HEALED_S = 30.0
"""Seconds in which two clusters become one."""

SIZE = 6_000_000
RATE = 600_000
"""File size in bytes, and bytes per second: downloads last through the merge."""

WAITS = {"out": "waits", "tags": {"no": "node"}}
"""A task that no node can take."""


async def one_in_each(lab: Lab) -> None:
    """Wait until each node has its own cluster."""
    await lab.all_report(lambda cluster: cluster["leader"], "each has a leader")
    assert len(await lab.clusters()) == len(lab.hosts)


@pytest.mark.slow
async def test_merging_two_single_nodes_does_not_disturb_downloads() -> None:
    """Both have finished, running and pending tasks, so they stay separate until `merge`. Then every task exists once."""
    async with Lab(hosts=2) as lab:
        one, other = lab.hosts
        origin = await lab.origin()
        await lab.multicast("off")
        await asyncio.gather(one.start(), other.start())
        await lab.alive()
        await one_in_each(lab)
        finished = [await submit(host, origin, f"finished-{host.name}") for host in lab.hosts]
        for host, task_id in zip(lab.hosts, finished, strict=True):
            await all_completed(lab, host, [task_id])
        running = [await submit(host, origin, f"running-{host.name}", rate=RATE, size=SIZE) for host in lab.hosts]
        paused = await one.post(
            "/tasks", {"url": origin.url("/bytes/10/paused"), "out": "paused", "tags": {"no": "node"}}
        )
        for host, task_id in zip(lab.hosts, running, strict=True):
            await downloading(lab, host, task_id)

        await lab.multicast("on")
        await lab.all_report(lambda cluster: len(cluster["others"]) == 1, "each sees the other")
        assert len(await lab.clusters()) == 2
        await other.allow(one)
        await lab.one_cluster(timeout=HEALED_S)
        known = await all_completed(lab, one, [*finished, *running])
        assert set(known) == {*finished, *running, paused["id"]}
        assert known[paused["id"]]["status"] == "pending"
        assert {known[task_id]["attempt"] for task_id in (*finished, *running)} == {1}, "nothing was restarted"
        for host, task_id in zip(lab.hosts, running, strict=True):
            assert known[task_id]["node_name"] == host.name
            path = f"/bytes/{SIZE}/running-{host.name}"
            assert origin.served[path] == SIZE, "no byte was fetched twice"
            assert (host.downloads / f"running-{host.name}").read_bytes() == origin.body(path)
        assert (await tasks(other)).keys() == known.keys()


async def test_single_node_without_tasks_joins_the_one_with_tasks() -> None:
    """It needs its code for that, and is the one to show it although it is older."""
    async with Lab(hosts=2) as lab:
        empty, busy = lab.hosts
        await lab.multicast("off")
        await empty.start()
        await lab.alive([empty])
        await busy.start()
        await lab.alive([busy])
        await one_in_each(lab)
        task = await busy.post("/tasks", {**WAITS, "url": "http://192.0.2.1/f"})
        stays = (await busy.status())["cluster"]["id"]
        await lab.multicast("on")

        async def shows_code() -> bool:
            return (await empty.get("/cluster/allow"))["hosts"] == [busy.name]

        await until(shows_code, "it names the cluster to join", timeout=HEALED_S)
        assert len(await lab.clusters()) == 2
        await busy.allow(empty)
        assert await lab.one_cluster(timeout=HEALED_S) == stays
        assert task["id"] in await tasks(empty)


async def test_multi_node_clusters_stay_separate_until_merged() -> None:
    """Two LANs of two hosts are connected. Each cluster lists the other, and `merge` unites them with all their tasks."""
    async with Lab(hosts=4) as lab:
        a, b, c, d = lab.hosts
        origin = await lab.origin()
        await lab.split(c, d)
        await asyncio.gather(*(host.start() for host in lab.hosts))
        await lab.alive()
        await lab.all_report(lambda cluster: cluster["members"] == 2 and cluster["leader"], "two clusters of two")
        await lab.bridge()
        left = [await submit(a, origin, f"left{number}") for number in range(3)]
        running = await submit(a, origin, "running", rate=RATE, size=SIZE)
        await downloading(lab, a, running)
        right = [await submit(d, origin, f"right{number}") for number in range(3)]
        await lab.all_report(lambda cluster: len(cluster["others"]) == 1, "each sees the other")
        status = await a.status()
        assert status["cluster"]["others"][0]["members"] == 2
        assert any("ariacluster join" in problem for problem in status["problems"])
        assert len(await lab.clusters()) == 2

        assert (await a.call("POST", "/cluster/merge", {}))[0] == 409
        answer = await a.post("/cluster/merge", {"code": (await d.post("/cluster/invitations"))["code"]})
        assert answer["id"] == (await d.status())["cluster"]["id"]
        await lab.one_cluster(members=4, timeout=HEALED_S)
        origin.throttle(f"/bytes/{SIZE}/running", None)
        known = await all_completed(lab, b, [*left, *right, running])
        assert set(known) == {*left, *right, running}
        assert known[running]["attempt"] == 1
        assert origin.served[f"/bytes/{SIZE}/running"] == SIZE
        assert (await b.status())["problems"] == []


@pytest.mark.slow
async def test_cluster_without_quorum_reports_it_and_can_be_recovered() -> None:
    """Two of three nodes die. Downloads continue, reads are stale, and writes fail with the names of the missing nodes.

    After `recover`, returning nodes join with their tasks, including those that the survivor never saw.
    """
    async with Lab(hosts=3) as lab:
        origin = await lab.origin()
        await lab.form_cluster()
        await voting(lab, 3)
        survivor = lab.hosts[0]
        finished = await submit(survivor, origin, "finished")
        await all_completed(lab, survivor, [finished])
        running = await submit(survivor, origin, "running", rate=RATE, size=SIZE, node=survivor.name)
        await downloading(lab, survivor, running)
        before = (await survivor.status())["cluster"]["id"]
        for host in lab.hosts[1:]:
            await lab.cut(survivor, host)

        async def decide() -> Any:
            code, body = await lab.hosts[1].call("POST", "/tasks", {**WAITS, "url": origin.url("/bytes/1/unheard-of")})
            return body["id"] if code == 201 else None

        unseen = await until(decide, "the majority continues")
        await asyncio.gather(*(host.kill() for host in lab.hosts[1:]))

        async def refused() -> Any:
            code, body = await survivor.call("PATCH", "/settings", {"max_attempts": 2})
            return body if code == 503 and body["code"] == "no_quorum" else None

        problem = await until(refused, "writes are refused")
        assert all(host.name in problem["detail"] for host in lab.hosts[1:]), problem
        status = await survivor.status()
        assert {node["name"] for node in status["cluster"]["missing"]} == {host.name for host in lab.hosts[1:]}
        assert "works on its own" in status["problems"][0]
        alone = await submit(survivor, origin, "alone")
        assert set(await tasks(survivor)) == {finished, running, alone}
        code, body = await survivor.call("POST", "/cluster/recover", {"confirm": "yes"})
        assert (code, body["field"]) == (400, "confirm")

        answer = await survivor.post("/cluster/recover", {"confirm": before})
        assert answer["id"] != before
        assert answer["has_quorum"]
        later = await submit(survivor, origin, "later")
        known = await all_completed(lab, survivor, [finished, running, alone, later])
        assert known[running]["attempt"] == 1
        assert origin.served[f"/bytes/{SIZE}/running"] == SIZE

        await lab.heal()
        await asyncio.gather(*(host.start() for host in lab.hosts[1:]))
        await lab.alive()
        assert await lab.one_cluster(timeout=HEALED_S) == answer["id"]
        await all_have_tasks(lab.hosts, {finished, running, alone, later, unseen})
        assert (await survivor.status())["problem_codes"] == ["attention.count"], "only the task that no node can take"


@pytest.mark.slow
async def test_cluster_recovered_during_a_partition_reunites() -> None:
    """Both sides accepted tasks after a premature `recover`. Nothing is lost, and removed tasks stay removed."""
    async with Lab(hosts=3) as lab:
        before = await lab.form_cluster()
        await voting(lab, 3)
        hasty, *others = lab.hosts

        async def take(host: Host, name: str) -> str:
            code, body = await host.call("POST", "/tasks", {**WAITS, "url": f"http://192.0.2.1/{name}"})
            return str(body["id"]) if code == 201 else ""

        both, removed = await take(hasty, "both"), await take(hasty, "removed")
        await lab.cut(hasty)
        there = await until(lambda: take(others[0], "there"), "the majority continues")
        await others[0].request("DELETE", f"/tasks/{removed}")

        async def recovered() -> Any:
            code, body = await hasty.call("POST", "/cluster/recover", {"confirm": before})
            return body["id"] if code == 200 else None

        after = await until(recovered, "the other one is recovered")
        here = await take(hasty, "here")
        await lab.multicast("off")  # the announcement of the new cluster is lost and not repeated
        await lab.heal()
        assert await lab.one_cluster(timeout=HEALED_S) == after
        await all_have_tasks(lab.hosts, {both, there, here})
