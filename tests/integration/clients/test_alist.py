"""AList names a folder on its own machine, follows `followedBy`, and takes everything in that folder."""

import asyncio
import shutil
from pathlib import Path

import pytest

from tests.integration.clients.contents import downloaded, random_files, swarm_of
from tests.integration.clients.rpc_server import Server, Status, also_with_shared_folder, has_stopped
from tests.support.folders import files_in
from tests.support.servers.origin import Origin

pytestmark = pytest.mark.integration


async def offline_download(server: Server, link: str, folder: Path) -> Status:
    """Return the status at which AList reads the folder or gives up."""
    gid = await server.call("addUri", [link], {"dir": str(folder)})
    while True:
        status = await server.status_when(gid, lambda found: has_stopped(found) or found.get("seeder") == "true")
        if "followedBy" not in status:
            return status
        gid = status["followedBy"][0]


@also_with_shared_folder
async def test_each_of_eight_links_is_in_its_folder_when_it_is_complete(server: Server, web: Origin) -> None:
    async def transfer(number: int) -> None:
        link, folder = web.url(f"/bytes/2000000/{number}/video.mp4"), server.folder / str(number)
        status = await offline_download(server, link, folder)
        assert files_in(folder) == {"video.mp4": web.body(link)}
        assert status["status"] == "complete"
        shutil.rmtree(folder)

    await asyncio.gather(*map(transfer, range(8)))

    assert len(await server.call("tellStopped", 0, 100)) == 8


@also_with_shared_folder
async def test_link_to_torrent_is_in_its_folder_when_it_seeds(server: Server, web: Origin, tmp_path: Path) -> None:
    files = random_files(["Album/1.flac", "Album/2.flac", "Album/Scans/cover.jpg"])
    await server.call("changeGlobalOption", {"seed-time": "60"})
    async with swarm_of(files, tmp_path) as swarm:
        link = web.put("/download", swarm.torrent.data, "application/x-bittorrent") + "?id=5"

        status = await offline_download(server, link, server.folder)

        found = downloaded(server.folder)
        found.pop("download", None)  # aria2 saves the torrent under the name in its link
        assert found == files
        assert (status["status"], status["infoHash"]) == ("active", swarm.torrent.infohash)
        assert await server.call("remove", status["gid"]) == status["gid"]
        assert (await server.result(status["gid"]))["status"] == "complete"
    assert files.items() <= downloaded(server.folder).items()


async def test_failing_links_end_with_a_reason_and_hold_up_no_other(server: Server, web: Origin) -> None:
    await server.call("changeGlobalOption", {"max-tries": "1"})
    codes = {"http://127.0.0.1:9/refused": "1", web.url("/bytes/9/busy", fail=503): "29", web.url("/missing"): "3"}

    results = await asyncio.gather(*(offline_download(server, link, server.folder) for link in codes))

    assert [(one["status"], one["errorCode"]) for one in results] == [("error", code) for code in codes.values()]
    assert all(one["errorMessage"] for one in results)
    await offline_download(server, web.put("/good", b"content"), server.folder)
    assert files_in(server.folder) == {"good": b"content"}
