"""Cloudreve takes the selected `files` below the reported `dir`. Its user selects them by `index` while the torrent runs."""

from pathlib import Path

import pytest

from tests.integration.clients.contents import random_files, swarm_of
from tests.integration.clients.rpc_server import Server, Status, has_all_bytes
from tests.support.servers.origin import Origin

pytestmark = pytest.mark.integration


async def create_task(server: Server, link: str) -> str:
    return str(await server.call("addUri", [link], {"dir": str(server.folder), "follow-torrent": "mem"}))


def files_by_name(status: Status) -> dict[str, Status]:
    return {file["path"].removeprefix(status["dir"])[1:]: file for file in status["files"]}


def transfer(status: Status) -> dict[str, bytes]:
    """Read the selected files, which must have their reported sizes."""
    taken = {}
    for name, file in files_by_name(status).items():
        if file["selected"] == "true":
            taken[name] = Path(status["dir"], name).read_bytes()
            assert len(taken[name]) == int(file["length"]) == int(file["completedLength"])
    return taken


async def test_file_is_found_under_another_name_if_its_own_is_taken(server: Server, web: Origin) -> None:
    server.folder.mkdir(parents=True)
    (server.folder / "report.pdf").write_bytes(b"another file")
    link = web.url("/bytes/50000/get", disposition="report.pdf")

    status = await server.result(await create_task(server, link))

    assert transfer(status) == {"report.1.pdf": web.body(link)}
    assert status["dir"] == str(server.folder)
    assert (server.folder / "report.pdf").read_bytes() == b"another file"


async def test_files_of_padded_torrent_are_selected_by_their_index(server: Server, tmp_path: Path) -> None:
    files = random_files(f"Course/{name}.mp4" for name in "abcd")
    wanted = ["Course/c.mp4", "Course/a.mp4"]
    async with swarm_of(files, tmp_path, padding=True) as swarm:
        swarm.seeder.pause()  # the user has time to choose
        [gid] = (await server.result(await create_task(server, swarm.url)))["followedBy"]
        running = await server.status_when(gid, lambda status: status["status"] == "active")
        assert (running["bittorrent"]["mode"], running["bittorrent"]["info"]["name"]) == ("multi", "Course")
        assert not has_all_bytes(running)
        indexes = [files_by_name(running)[name]["index"] for name in wanted]
        assert indexes == ["5", "1"]

        assert await server.call("changeOption", gid, {"select-file": ",".join(indexes)}) == "OK"
        await server.status_when(gid, lambda status: files_by_name(status)["Course/b.mp4"]["selected"] == "false")
        swarm.seeder.resume()
        done = await server.status_when(gid, has_all_bytes)

        assert transfer(done) == {name: files[name] for name in wanted}
    assert (done["dir"], done["infoHash"]) == (str(server.folder), swarm.torrent.infohash)
    for key in ("index", "path", "length"):
        assert [file[key] for file in done["files"]] == [file[key] for file in running["files"]]
