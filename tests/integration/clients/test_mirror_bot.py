"""A Telegram mirror bot keeps one WebSocket open, and acts on each notification."""

from pathlib import Path

import pytest

from tests.integration.clients.contents import downloaded, random_files, swarm_of
from tests.integration.clients.rpc_server import Server, Socket, Status
from tests.support.servers.origin import Origin

pytestmark = pytest.mark.integration


async def on(bot: Socket, event: str, gid: str) -> Status:
    """Expect this notification next, and make the calls with which the bot's handlers start."""
    assert await bot.next_event() == (event, gid)
    status: Status = await bot.call("tellStatus", gid)
    assert (await bot.call("getOption", gid))["dir"] == status["dir"]
    return status


async def test_files_of_magnet_link_are_offered_and_the_chosen_one_is_uploaded(server: Server, tmp_path: Path) -> None:
    files = random_files(f"Pack/{name}.mkv" for name in "abc")
    options = {"dir": str(server.folder), "pause-metadata": "true", "seed-ratio": "1.0"}
    async with swarm_of(files, tmp_path) as swarm, server.connect() as bot:
        first = await bot.call("addUri", [swarm.torrent.magnet], options)
        assert (await on(bot, "onDownloadStart", first))["files"][0]["path"] == "[METADATA]Pack"
        [gid] = (await on(bot, "onDownloadComplete", first))["followedBy"]
        offer = await bot.call("tellStatus", gid)
        assert (offer["status"], offer["following"], offer["completedLength"]) == ("paused", first, "0")
        assert downloaded(server.folder) == {}

        # The page on which the user chooses has a connection of its own.
        indexes = {file["path"]: file["index"] for file in await server.call("getFiles", gid)}
        assert list(indexes) == [f"{server.folder}/{path}" for path in files]
        await server.call("changeOption", gid, {"select-file": indexes[f"{server.folder}/Pack/c.mkv"]})
        await bot.call("unpause", gid)
        await on(bot, "onDownloadStart", gid)
        status = await on(bot, "onBtDownloadComplete", gid)

        for file in status["files"]:
            if file["selected"] != "true":
                Path(file["path"]).unlink(missing_ok=True)
        assert downloaded(server.folder) == {"Pack/c.mkv": files["Pack/c.mkv"]}

        assert status["status"] == "active"
        assert await bot.call("forcePause", gid) == gid
        assert (await on(bot, "onDownloadPause", gid))["status"] == "paused"
        assert await bot.call("forceRemove", gid) == gid
        assert await bot.call("tellActive") == await bot.call("tellWaiting", 0, 10) == []


async def test_linked_torrent_is_paused_then_uploaded_and_seeds_for_its_time(server: Server, tmp_path: Path) -> None:
    files = random_files(["Book/text.epub", "Book/cover.jpg"])
    async with swarm_of(files, tmp_path) as swarm, server.connect() as bot:
        swarm.seeder.pause()  # or it could finish before the bot pauses it
        first = await bot.call("addUri", [swarm.url], {"dir": str(server.folder), "seed-time": "0.02"})
        await on(bot, "onDownloadStart", first)
        document = await on(bot, "onDownloadComplete", first)
        assert (document["status"], document["errorCode"]) == ("complete", "0")
        assert [file["path"] for file in document["files"]] == [f"{server.folder}/Book.torrent"]
        [gid] = document["followedBy"]
        assert await bot.call("forcePause", gid) == gid
        assert await bot.call("removeDownloadResult", first) == "OK"
        assert (await on(bot, "onDownloadStart", gid))["bittorrent"]["info"]["name"] == "Book"
        await on(bot, "onDownloadPause", gid)
        swarm.seeder.resume()
        await bot.call("unpause", gid)
        await on(bot, "onDownloadStart", gid)

        await on(bot, "onBtDownloadComplete", gid)

        assert downloaded(server.folder) == files
        status = await on(bot, "onDownloadComplete", gid)
        assert (status["status"], status.get("followedBy"), "bittorrent" in status) == ("complete", None, True)
        assert await bot.call("removeDownloadResult", gid) == "OK"
        assert await bot.call("tellStopped", 0, 10) == []


async def test_dead_link_is_reported_and_the_next_one_is_uploaded(server: Server, web: Origin) -> None:
    options = {"dir": str(server.folder), "out": "My File.zip", "header": ["X-Token: 1"], "max-tries": "1"}
    link = web.url("/bytes/1000000/file", login=1)
    async with server.connect() as bot:
        gid = await bot.call("addUri", [web.url("/gone")], options)
        await on(bot, "onDownloadStart", gid)
        assert (await on(bot, "onDownloadError", gid))["errorMessage"].startswith("Resource not found")

        gid = await bot.call("addUri", [link], options)
        await on(bot, "onDownloadStart", gid)
        status = await on(bot, "onDownloadComplete", gid)

        assert downloaded(server.folder) == {"My File.zip": web.body(link)}
        assert not status.keys() & {"followedBy", "bittorrent"}
        assert await bot.call("removeDownloadResult", gid) == "OK"
