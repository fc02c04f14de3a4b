"""`rm --from` deletes one node's copy, and the copy stays away."""

import asyncio
import os
from pathlib import Path

import pytest

from tests.integration.files import steps
from tests.integration.files.steps import ask, catch_up, download, stored_on, user_files
from tests.integration.files.test_cli_and_rpc import cli
from tests.support.folders import content_of
from tests.support.nodes import Cluster
from tests.support.servers import torrent
from tests.support.servers.origin import Origin

pytestmark = steps.SHARED_NODES


async def test_copy_is_gone_at_exit_and_returns_only_on_request(cluster: Cluster, web: Origin) -> None:
    a, b, c = cluster.nodes
    task = await download(a, web.put("/everywhere", b"content"), copies="all", deliver_to=b.name)
    await stored_on(task, c, a, b)

    ran = await cli(c, "rm", "everywhere", "--from", b.name)

    assert ran.code == 0 and f"Removed everywhere from {b.name}" in ran.out and "`--copies all`" in ran.err, ran
    assert [content_of(node.downloads / "everywhere") for node in (a, b, c)] == [b"content", None, b"content"]
    await catch_up(b, web)
    assert not (await stored_on(task, a, c))["transfers"]
    assert (await cli(c, "edit", "everywhere", "--deliver-to", b.name)).code == 0
    await stored_on(task, a, b, c)


async def test_folder_stays_away_after_a_sync_and_changed_files_stay(cluster: Cluster, web: Origin) -> None:
    a, b, c = cluster.nodes
    urls = [web.put(f"/{name}", b"some content") for name in ("plain", "edited")]
    ran = await cli(a, "add", *urls, "--as-folder", "pair", "--copies", "all", "--deliver-to", b.name, "--watch")
    assert ran.code == 0, ran
    [task] = await ask(a, "GET", "/tasks?name=pair")
    await stored_on(task, a, b, c)
    edited = steps.edit(b.downloads / "pair/edited")

    ran = await cli(a, "rm", "pair", "--from", b.name)

    assert ran.code == 1 and "pair/edited" in ran.err, ran
    ran = await cli(a, "add", web.put("/later", b"later"), "--as-folder", "pair", "--watch")
    assert ran.code == 0, ran
    await stored_on(task, a, c)
    await catch_up(b, web)
    assert user_files(b.downloads / "pair") == {"edited": edited}


async def test_copy_stays_if_the_other_one_has_rotted(cluster: Cluster, web: Origin) -> None:
    a, b, _ = cluster.nodes
    task = await download(a, web.put("/rotted", b"content"))
    await steps.copy(task, a, b)
    await steps.rot(b, task, b.downloads / "rotted")

    ran = await cli(a, "rm", "rotted", "--from", a.name)

    assert ran.code == 1 and f"still on {a.name}" in ran.err + ran.out, ran
    assert content_of(a.downloads / "rotted") == b"content"


async def test_file_of_a_folder_stays_if_the_other_one_is_damaged(cluster: Cluster, web: Origin) -> None:
    a, b, _ = cluster.nodes
    urls = [web.put(f"/{name}", name.encode()) for name in ("intact", "truncated")]
    assert (await cli(a, "add", *urls, "--as-folder", "album", "--deliver-to", a.name, "--watch")).code == 0
    [task] = await ask(a, "GET", "/tasks?name=album")
    await steps.copy(task, a, b)
    (b.downloads / "album/truncated").write_bytes(b"")

    assert (await cli(a, "rm", "album", "--from", a.name)).code == 1

    await steps.gone(a.downloads / "album/intact")
    await stored_on(task, b)
    assert user_files(a.downloads / "album") == {"truncated": b"truncated"}


async def test_two_removals_at_once_leave_one_copy(cluster: Cluster, web: Origin) -> None:
    a, b, _ = cluster.nodes
    task = await download(a, web.put("/twice", b"content"))
    await steps.copy(task, a, b)

    answers = await asyncio.gather(*(node.call("DELETE", f"/tasks/{task['id']}/copies/{node.name}") for node in (a, b)))

    assert sorted(status for status, _ in answers) == [200, 409]
    keeper, other = (a, b) if answers[0][0] == 409 else (b, a)
    await steps.gone(other.downloads / "twice")
    assert content_of(keeper.downloads / "twice") == b"content"


async def test_copy_that_was_deleted_by_hand_is_no_other_copy(cluster: Cluster, web: Origin) -> None:
    a, b, _ = cluster.nodes
    task = await download(a, web.put("/by-hand", b"content"))
    await steps.copy(task, a, b)
    (b.downloads / "by-hand").unlink()

    status, problem = await a.call("DELETE", f"/tasks/{task['id']}/copies/{a.name}")

    assert status == 409 and "last copy" in problem["detail"]
    advice = problem["detail"].split("`")[1].replace("NODE", cluster.nodes[2].name)
    assert (await cli(a, *advice.split()[1:])).code == 0
    await steps.gone(a.downloads / "by-hand")


async def test_seeding_copy_goes_when_the_advice_is_followed(cluster: Cluster, tmp_path: Path) -> None:
    a, b, _ = cluster.nodes
    (tmp_path / "seeds.bin").write_bytes(os.urandom(steps.SMALL))
    async with torrent.swarm(tmp_path / "seeds.bin", tmp_path / "swarm") as swarm:
        task = await download(a, swarm.url, options={"seed-time": "60", "seed-ratio": "0"})
        await steps.copy(task, a, b)

        ran = await cli(b, "rm", task["id"], "--from", a.name)

        assert ran.code == 1 and (a.downloads / "seeds.bin").exists(), ran
        assert (await cli(b, *ran.out.split("`")[1].split()[1:])).code == 0
        await steps.gone(a.downloads / "seeds.bin")


async def test_nodes_that_share_a_folder_have_one_copy(cluster: Cluster, web: Origin) -> None:
    a, b, _ = cluster.nodes
    async with steps.guest(cluster, a.downloads) as twin:
        task = await download(a, web.put("/shared", b"content"))
        assert (await a.call("DELETE", f"/tasks/{task['id']}/copies/{twin.name}"))[0] == 409
        await ask(a, "POST", f"/tasks/{task['id']}/copy", {"node": b.name})
        await stored_on(task, a, twin, b)

        ran = await cli(a, "rm", "shared", "--from", twin.name)

        assert ran.code == 0 and "share a download folder" in ran.err, ran
        assert [content_of(node.downloads / "shared") for node in (a, b)] == [None, b"content"]


@pytest.mark.slow
@pytest.mark.parametrize("stopped", ["keeper", "leaver"])
async def test_deletion_waits_for_a_stopped_node(cluster: Cluster, web: Origin, stopped: str) -> None:
    a = await cluster.leader()
    keeper, leaver = [node for node in cluster.nodes if node is not a]
    away = keeper if stopped == "keeper" else leaver
    task = await download(keeper, web.put(f"/{stopped}", b"content"))
    await steps.copy(task, keeper, leaver)
    await away.stop()
    try:
        ran = await cli(a, "rm", stopped, "--from", leaver.name)

        assert ran.code == 1 and f"is still on {leaver.name}" in ran.out and f"{away.name} is stopped" in ran.out, ran
        assert (leaver.downloads / stopped).exists()
    finally:
        await steps.restart(cluster, away)
    await steps.gone(leaver.downloads / stopped)
