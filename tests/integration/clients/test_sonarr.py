"""Sonarr and Radarr poll the lists over XML-RPC, know a torrent by its hash, and import the common path of its files."""

import os
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.integration.clients.contents import downloaded, random_files, swarm_of
from tests.integration.clients.rpc_server import (
    Server,
    Status,
    also_with_shared_folder,
    has_all_bytes,
    has_stopped,
    poll,
)
from tests.support import ports, processes
from tests.support.servers import torrent

pytestmark = pytest.mark.integration


async def directory(server: Server) -> str:
    """Test the connection, and return the setting "Directory"."""
    version = (await server.call_xml("getVersion"))["version"]
    assert tuple(map(int, version.split("."))) >= (1, 34, 0)
    return f"{(await server.call_xml('getGlobalOption'))['dir']}/{server.folder.name}"


async def queue(server: Server) -> list[Status]:
    listed = [
        *await server.call_xml("tellActive"),
        *await server.call_xml("tellWaiting", 0, 10240),
        *await server.call_xml("tellStopped", 0, 10240),
    ]
    for item in listed:
        assert all(item[key].isdigit() for key in ("totalLength", "completedLength", "uploadLength", "downloadSpeed"))
    return [item for item in listed if "[METADATA]" not in item["files"][0]["path"]]


async def item_when(server: Server, release: torrent.Torrent, condition: Callable[[Status], bool]) -> Status:
    """Poll the queue, which must never show anything but this release."""

    def is_met(items: list[Status]) -> bool:
        for item in items:
            assert (item["infoHash"], item["bittorrent"]["info"]["name"]) == (release.infohash, release.name)
        return any(map(condition, items))

    return next(filter(condition, await poll(lambda: queue(server), is_met)))


def output_path(item: Status) -> str:
    return str(os.path.commonpath([file["path"] for file in item["files"]]))


@pytest.mark.slow
@also_with_shared_folder
async def test_magnet_link_with_130_files_is_imported_whole(server: Server, tmp_path: Path) -> None:
    files = random_files((f"Show/Season {1 + n // 100}/E{n:03}.mkv" for n in range(130)), size=5000)
    folder = await directory(server)
    await server.call("changeGlobalOption", {"seed-time": "0"})
    async with swarm_of(files, tmp_path) as swarm:
        gid = await server.call_xml("addUri", [swarm.torrent.magnet], {"dir": folder})
        assert (await server.call_xml("tellStatus", gid))["infoHash"] == swarm.torrent.infohash

        item = await item_when(server, swarm.torrent, has_all_bytes)

        assert downloaded(server.folder) == files
        assert output_path(item) == f"{folder}/Show"
        assert [file["path"] for file in item["files"]] == [f"{folder}/{path}" for path in files]
        assert (await item_when(server, swarm.torrent, has_stopped))["status"] == "complete"
    assert await server.call_xml("removeDownloadResult", item["gid"]) == "OK"
    assert await queue(server) == []
    assert downloaded(server.folder) == files


async def test_torrent_is_imported_while_it_seeds_and_removed_at_its_ratio(server: Server, tmp_path: Path) -> None:
    files = random_files(["Film.2024.mkv"])
    folder = await directory(server)
    await server.call("changeGlobalOption", {"seed-ratio": "1.0"})
    async with swarm_of(files, tmp_path) as swarm:
        gid = await server.call_xml("addTorrent", swarm.torrent.data, [], {"dir": folder})
        assert (await server.call_xml("tellStatus", gid))["infoHash"] == swarm.torrent.infohash

        item = await item_when(server, swarm.torrent, has_all_bytes)

        assert downloaded(server.folder) == files
        assert output_path(item) == f"{folder}/Film.2024.mkv"
        assert (item["gid"], item["status"], item["seeder"], item["uploadLength"]) == (gid, "active", "true", "0")

        swarm.seeder.kill()
        leecher: list[str | Path] = [
            torrent.find_aria2c(), "--no-conf", f"--dir={tmp_path / 'leecher'}", f"--listen-port={ports.free_port()}",
            *torrent.ALONE, swarm.url,
        ]  # fmt: skip
        async with processes.running(leecher, tmp_path / "logs", name="leecher") as process:
            item = await item_when(server, swarm.torrent, has_stopped)
            process.kill()
    assert item["status"] == "complete"
    assert int(item["uploadLength"]) >= int(item["totalLength"]) == swarm.torrent.total
    assert await server.call_xml("removeDownloadResult", gid) == "OK"
    assert await queue(server) == []
    assert downloaded(server.folder) == files


@pytest.mark.slow
async def test_torrent_is_imported_from_the_right_folder_if_its_name_is_taken(server: Server, tmp_path: Path) -> None:
    files = random_files(["Pack/E01.mkv", "Pack/E02.mkv"])
    other = server.folder / "Pack" / "other.nfo"
    other.parent.mkdir(parents=True)
    other.write_bytes(b"of another release")
    async with swarm_of(files, tmp_path) as swarm:
        await server.call_xml("addTorrent", swarm.torrent.data, [], {"dir": await directory(server)})

        item = await item_when(server, swarm.torrent, has_all_bytes)

        imported = await server.local_path(output_path(item))
        assert {f"Pack/{path.name}": path.read_bytes() for path in imported.glob("*.mkv")} == files
    assert other.read_bytes() == b"of another release"


async def test_release_that_is_grabbed_twice_fails_the_second_time(server: Server, tmp_path: Path) -> None:
    (tmp_path / "Dead.mkv").write_bytes(b"nobody seeds this")
    release = torrent.make_torrent(tmp_path / "Dead.mkv", "http://127.0.0.1:9/announce")
    options = {"dir": await directory(server)}
    first = await server.call_xml("addTorrent", release.data, [], options)
    assert not has_all_bytes(await item_when(server, release, lambda item: item["status"] == "active"))

    second = await server.call_xml("addTorrent", release.data, [], options)

    failed = await server.result(second)
    assert (failed["status"], failed["errorCode"]) == ("error", "12")
    assert await server.call_xml("removeDownloadResult", second) == "OK"
    assert await server.call_xml("forceRemove", first) == first
    assert (await server.result(first))["status"] == "removed"
