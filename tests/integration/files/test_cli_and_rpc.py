"""What the command line, the history and aria2 clients say about deliveries and copies."""

import asyncio
import json
from contextlib import suppress
from typing import Any

import aiohttp

from tests.integration.files import steps
from tests.integration.files.steps import drained, stopped
from tests.support.cli import Ran, ariacluster, launch
from tests.support.nodes import Cluster, Node
from tests.support.servers.origin import Origin
from tests.support.waiting import guard, until

pytestmark = steps.SHARED_NODES


async def cli(node: Node, *arguments: str) -> Ran:
    return await ariacluster(*arguments, url=f"http://{node.address}")


async def rpc(node: Node, method: str, *parameters: Any) -> Any:
    """Return the result; an error as its message."""
    _, answer = await node.post("/jsonrpc", {"id": 1, "method": f"aria2.{method}", "params": parameters})
    return answer["result"] if "result" in answer else answer["error"]["message"]


async def delivering(node: Node, task: Any) -> Any:
    return await steps.task_when(node, task, lambda found: found["status"] == "delivering", "the task is delivering")


async def test_aria2_client_sees_download_active_until_it_has_arrived(cluster: Cluster, web: Origin) -> None:
    a, b, c = cluster.nodes
    b.downloads.joinpath("episode.mkv").write_bytes(b"another file")
    async with aiohttp.ClientSession() as session, session.ws_connect(f"http://{c.address}/jsonrpc") as socket:
        async with drained(b):
            task = await steps.add(a, web.put("/episode.mkv", b"episode"), deliver_to=b.name)
            gid = (await delivering(c, task))["id"]

            [status] = await rpc(c, "tellActive")
            assert status == await rpc(c, "tellStatus", gid)
            assert (status["status"], status["completedLength"], status["totalLength"]) == ("active", "6", "7")
            assert (await rpc(c, "getGlobalStat"))["numActive"] == "1"
            assert await rpc(c, "pause", gid) == f"GID#{gid} cannot be paused now"
            assert await rpc(c, "removeDownloadResult", gid) == f"Could not remove download result of GID#{gid}"
            assert [await rpc(c, "pauseAll"), await rpc(c, "purgeDownloadResult")] == ["OK", "OK"]
            assert not await steps.ask(c, "GET", f"/history?kind=task_completed&task={gid}")

        events = [(await socket.receive_json(timeout=guard()))["method"] for _ in range(2)]

    assert events == ["aria2.onDownloadStart", "aria2.onDownloadComplete"]
    assert b.downloads.joinpath("episode.1.mkv").read_bytes() == b"episode"
    status = await rpc(c, "tellStatus", gid)
    assert (status["status"], status["completedLength"]) == ("complete", "7")
    assert [file["path"] for file in status["files"]] == ["/downloads/episode.1.mkv"]
    [event] = await steps.ask(c, "GET", f"/history?kind=task_completed&task={gid}")
    assert event["text"] == f"episode.1.mkv was delivered to {b.name}."


async def test_aria2_client_cancels_delivery_by_removing_it(cluster: Cluster, web: Origin) -> None:
    a, b, _ = cluster.nodes
    async with drained(b):
        gid = (await delivering(a, await steps.add(a, web.put("/empty", b""), deliver_to=b.name)))["id"]
        status = await rpc(a, "tellStatus", gid)
        assert status["completedLength"] != status["totalLength"]

        assert await rpc(a, "remove", gid) == gid

    assert (await rpc(a, "tellStatus", gid))["status"] == "removed"
    assert await rpc(a, "removeDownloadResult", gid) == "OK"


async def test_add_with_watch_says_what_blocks_delivery_and_prints_final_path(cluster: Cluster, web: Origin) -> None:
    a, b, c = cluster.nodes
    arguments = (web.put("/film", b"film"), "--node", a.name, "--deliver-to", b.name, "--watch")
    async with drained(b):
        process = await launch("add", *arguments, url=f"http://{c.address}")
        assert process.stdout
        try:
            async with asyncio.timeout(guard()):
                while b"delivering" not in (line := await process.stdout.readline()):
                    assert line
        except BaseException:
            with suppress(ProcessLookupError):
                process.kill()
            raise
    out, _ = await process.communicate()

    assert f"Waiting for {b.name}: {b.name} is draining" in line.decode()
    assert (process.returncode, out.decode().split()[-2:]) == (0, ["film", f"{b.name}:{b.downloads}/film"])
    assert b.downloads.joinpath("film").read_bytes() == b"film"


async def test_add_with_watch_waits_for_all_copies(cluster: Cluster, web: Origin) -> None:
    ran = await cli(cluster.nodes[2], "add", web.put("/thrice", b"3"), "--copies", "3", "--watch")

    assert all(node.downloads.joinpath("thrice").exists() for node in cluster.nodes)
    assert (ran.code, set(ran.out.split()[-3:])) == (0, {f"{one.name}:{one.downloads}/thrice" for one in cluster.nodes})


async def test_copy_and_move_follow_the_task_itself(cluster: Cluster, web: Origin) -> None:
    a, b, c = cluster.nodes
    task = await steps.download(a, web.put("/album", b"album"))

    assert task["id"] in (await cli(a, "copy", task["id"], "--to", b.name)).out
    await steps.stored_on(task, a, b)
    assert (await cli(a, "move", task["id"], "--from", b.name, "--to", c.name)).code == 0
    ran = await cli(b, "watch", task["id"])

    assert (ran.code, set(ran.out.split()[-3:])) == (
        0,
        {"album", *(f"{one.name}:{one.downloads}/album" for one in (a, c))},
    )
    await until(lambda: not b.downloads.joinpath("album").exists(), "the file has left")
    ran = await cli(a, "move", task["id"], "--from", b.name, "--to", c.name)
    assert ran.code == 1 and "--from: " in ran.err


def results(ran: Ran) -> tuple[int, dict[str, str]]:
    """Return the exit code of `verify -o json` for one task, and the result by node."""
    [report] = json.loads(ran.out)
    return ran.code, {copy["node"]: copy["result"] for copy in report["copies"]}


async def test_verify_finds_changed_copy(cluster: Cluster, web: Origin) -> None:
    a, b, c = cluster.nodes
    task = await steps.download(a, web.put("/backup", b"a backup of everything"))
    await steps.ask(a, "POST", f"/tasks/{task['id']}/copy", {"node": b.name})
    await steps.stored_on(task, a, b)
    verify = ("verify", "--search", "backup")
    assert results(await cli(c, *verify, "-o", "json")) == (0, {a.name: "intact", b.name: "intact"})
    steps.edit(b.downloads / "backup", keep_time=True)

    ran = await cli(c, "verify", task["id"])

    finding = f"{b.name}:{b.downloads}/backup  backup was changed on {b.name} after its download."
    assert (ran.code, ran.out.splitlines()) == (
        1,
        [f"✗ {task['id']}  backup  intact on {a.name}", f"  ✗ damaged  {finding}"],
    )
    assert finding in (await cli(c, "show", task["id"])).out


async def test_verify_ends_when_repair_is_blocked(cluster: Cluster, web: Origin) -> None:
    a, b, c = cluster.nodes
    task = await steps.download(a, web.put("/photos", b"photos"), copies="all")
    await steps.stored_on(task, a, b, c)
    async with drained(b):
        b.downloads.joinpath("photos").unlink()

        ran = await cli(c, "verify", task["id"])

    assert (ran.code, ran.out.splitlines()[-1]) == (1, f"  Waiting for {b.name}: {b.name} is draining.")


async def test_copy_on_a_stopped_node_is_unchecked_and_deleted_later(cluster: Cluster, web: Origin) -> None:
    a, b, c = cluster.nodes
    both = await steps.download(a, web.put("/both", b"both"))
    await steps.ask(a, "POST", f"/tasks/{both['id']}/copy", {"node": c.name})
    await steps.stored_on(both, a, c)
    alone = await steps.download(c, web.put("/alone", b"alone"))
    async with stopped(cluster, c):
        await steps.stored_on(both, a)

        assert results(await cli(b, "verify", both["id"], "-o", "json")) == (
            0,
            {a.name: "intact", c.name: "unchecked"},
        )
        assert results(await cli(b, "verify", alone["id"], "-o", "json")) == (1, {c.name: "unchecked"})
        assert (await steps.read(b, f"/tasks/{alone['id']}/files/1"))[0] == 503
        removal = await steps.ask(b, "DELETE", f"/tasks/{alone['id']}?data=true")
        assert f"{c.name} deletes its files (5 B) as soon as it is back." in removal["message"]
    await steps.gone(c.downloads / "alone")
    assert c.downloads.joinpath("both").read_bytes() == b"both"


async def test_watch_fails_if_a_copy_cannot_be_made(cluster: Cluster, web: Origin) -> None:
    ran = await cli(cluster.nodes[0], "add", web.put("/too-few", b"content"), "--copies", "4", "--watch")
    assert ran.code == 1, ran


async def test_move_of_incomplete_folder_fails_its_watch_and_goes_on_after_retry(cluster: Cluster, web: Origin) -> None:
    a, b, _ = cluster.nodes
    files = {"Show/a.mkv": b"film", "Show/z.nfo": b"notes"}
    task = await steps.completed(a, await steps.add_metalink(a, web, files, dir="incomplete"))
    (a.downloads / "incomplete/Show/z.nfo").unlink()
    await steps.ask(a, "POST", f"/tasks/{task['id']}/move", {"node": b.name})
    assert (await cli(a, "watch", task["id"])).code == 1
    await steps.ask(a, "POST", f"/tasks/{task['id']}/retry")
    await steps.stored_on(task, b)
    assert steps.user_files(b.downloads / "incomplete") == files
    await until(lambda: not steps.user_files(a.downloads / "incomplete"), "the source is empty")
