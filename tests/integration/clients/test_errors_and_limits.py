"""Failing links, overall limits and the progress of stopped downloads, on which all programs rely."""

import asyncio
import socket

import pytest

from tests.integration.clients.rpc_server import Server, poll
from tests.support import nodes, ports
from tests.support.servers.origin import Origin

pytestmark = pytest.mark.integration

MIB = 1 << 20
STATUS = "The response status is not successful. status="


async def test_failures_have_the_codes_words_and_tries_of_aria2(server: Server, web: Origin) -> None:
    async def check(link: str, code: int, words: str, options: dict[str, str] | None = None) -> None:
        tries = {"max-tries": "2", "retry-wait": "1"}
        status = await server.result(await server.call("addUri", [link], tries | (options or {})))
        assert (status["status"], status["errorCode"]) == ("error", str(code)), link
        assert status["errorMessage"].startswith(words)

    async def hang_up(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.close()

    async with await asyncio.start_server(hang_up, "127.0.0.1", port := ports.free_port()):
        await asyncio.gather(
            check(f"http://127.0.0.1:{port}/closed", 1, "Got EOF from the server.", {"retry-wait": "0"}),
            check(
                f"http://127.0.0.1:{ports.free_port()}/a",
                1,
                "Failed to establish connection, cause: Connection refused",
            ),
            check(web.url("/tls").replace("http", "https"), 1, "SSL/TLS handshake failure"),
            check(web.url("/bytes/9/slow", delay=3), 2, "Timeout.", {"timeout": "1", "retry-wait": "0"}),
            check(web.url("/bytes/9/404", fail=404), 3, "Resource not found"),
            check(
                web.url("/bytes/9/late", fail=404),
                4,
                "Reached max-file-not-found count=2",
                {"max-file-not-found": "2", "max-tries": "5"},
            ),
            check(web.url("/bytes/9/401", fail=401), 24, "Authorization failed."),
            check(web.url("/bytes/9/sum"), 32, "", {"checksum": f"md5={'0' * 32}"}),
            *(check(web.url(f"/bytes/9/{n}", fail=n), 22, f"{STATUS}{n}") for n in (403, 410, 500)),
            *(check(web.url(f"/bytes/9/{n}", fail=n), 29, f"{STATUS}{n}") for n in (502, 503, 504)),
        )
    assert [web.requests[f"/bytes/9/{name}"] for name in ("404", "late", "503", "504", "slow")] == [1, 2, 2, 2, 2]


async def test_max_concurrent_downloads_is_kept_and_reached(server: Server, web: Origin) -> None:
    await server.call("changeGlobalOption", {"max-concurrent-downloads": "1"})
    gids = [
        await server.call("addUri", [web.url(f"/bytes/{99 * MIB}/{n}", rate=100_000)], {"split": "1"})
        for n in range(18)
    ]
    for limit in (1, 17):
        await server.call("changeGlobalOption", {"max-concurrent-downloads": str(limit)})
        assert (await server.call("getGlobalOption"))["max-concurrent-downloads"] == str(limit)
        for gid in gids[:limit]:
            await server.status_when(gid, lambda status: status["completedLength"] != "0")
        assert {status["gid"] for status in await server.call("tellActive")} == set(gids[:limit])
        assert len(web.requests) == limit


@pytest.mark.parametrize("setup", ["delivery"], indirect=True)
async def test_progress_stays_in_every_state(server: Server, setup: nodes.Cluster, web: Origin) -> None:
    path = f"/bytes/{99 * MIB}/paused.bin"
    gid = await server.call("addUri", [web.url(path, rate=MIB, delay=0.5)], {"split": "1"})
    for _ in setup.nodes:
        await server.status_when(gid, lambda status: int(status["completedLength"]) > 2 * MIB)

    async def watch(state: str, least: int = 0) -> int:
        async def on_all_nodes() -> list[dict[str, str]]:
            statuses = [await server.call("tellStatus", gid) for _ in setup.nodes]
            tasks = [(await node.get(f"/tasks/{gid}"))[1] for node in setup.nodes]
            assert all(int(one["completedLength"]) and int(one["totalLength"]) == 99 * MIB for one in statuses)
            assert all(task["completed_bytes"] for task in tasks)
            return statuses

        def is_reached(one: dict[str, str]) -> bool:
            return one["status"] == state and int(one["completedLength"]) > least and one.get("bitfield", "") >= "c"

        return int((await poll(on_all_nodes, lambda found: all(map(is_reached, found))))[0]["completedLength"])

    await server.call("pause", gid)
    paused = await watch("paused")
    await server.call("unpause", gid)
    await watch("active", paused)
    await server.call("pause", gid)
    web.requires_login = True
    await server.call("unpause", gid)
    await watch("error", paused)
    web.requires_login = False
    await setup.nodes[0].post(f"/tasks/{gid}/retry")
    await watch("active", paused)
    await server.call("remove", gid)
    await watch("removed", paused)


@pytest.mark.parametrize("name", ["file", "..%2F.."])
async def test_download_without_an_answer_has_no_folder_as_its_path(server: Server, name: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        url = f"http://127.0.0.1:{silent.getsockname()[1]}/{name}"
        gid = await server.call("addUri", [url], {"dir": str(server.folder)})
        status = await server.status_when(gid, lambda found: found["status"] == "active")
    assert status["files"][0]["path"] in ("", f"{server.folder}/{name}")
