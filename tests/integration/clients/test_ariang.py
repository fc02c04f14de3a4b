"""AriaNg changes global options and those of a download, retries with what it was shown, and clears the list."""

from base64 import b64encode
from pathlib import Path

import pytest
from aiohttp.web import Application, Request, Response

from tests.integration.clients.contents import downloaded, random_files, swarm_of
from tests.integration.clients.rpc_server import Server, has_all_bytes, poll
from tests.support.servers.origin import Origin
from tests.support.servers.proxies import proxying
from tests.support.servers.serving import port_of, served

pytestmark = pytest.mark.integration


@pytest.fixture(autouse=True)
async def _download_path(server: Server) -> None:
    await change_setting(server, "dir", str(server.folder))


async def change_setting(server: Server, name: str, value: str) -> None:
    assert await server.call("changeGlobalOption", {name: value}) == "OK"
    assert (await server.call("getGlobalOption"))[name] == value


async def test_global_proxy_is_used_until_it_is_cleared(server: Server, web: Origin) -> None:
    async with proxying() as proxy:
        await change_setting(server, "all-proxy", f"http://{proxy.address}/")
        link = web.put("/proxied", b"one").replace("127.0.0.1", "only-the-proxy-knows.test")
        await server.result(await server.call("addUri", [link]))
        assert downloaded(server.folder) == {"proxied": b"one"}

        await server.call("changeGlobalOption", {"all-proxy": ""})
        await server.result(await server.call("addUri", [web.put("/direct", b"two")]))

        assert downloaded(server.folder) == {"proxied": b"one", "direct": b"two"}
        assert set(proxy.hosts) == {"only-the-proxy-knows.test"}


@pytest.mark.slow
async def test_global_tracker_finds_the_peers_of_a_bare_magnet_link(server: Server, tmp_path: Path) -> None:
    files = random_files(["linux.iso"])
    async with swarm_of(files, tmp_path) as swarm:
        await change_setting(server, "bt-tracker", swarm.tracker.announce)

        metadata = await server.result(await server.call("addUri", [f"magnet:?xt=urn:btih:{swarm.torrent.infohash}"]))
        status = await server.status_when(metadata["followedBy"][0], has_all_bytes)

        assert downloaded(server.folder) == files
    assert (status["bittorrent"]["mode"], status["bittorrent"]["info"]["name"]) == ("single", "linux.iso")


async def test_speed_limit_changes_without_a_restart(server: Server, web: Origin) -> None:
    path = "/bytes/3000000/stream.bin"
    gid = await server.call("addUri", [web.url(path, ranges=0)], {"max-download-limit": "20K"})
    await server.status_when(gid, lambda status: int(status["completedLength"]))
    web.requests.clear()

    assert await server.call("changeOption", gid, {"max-download-limit": "0"}) == "OK"

    await server.result(gid)
    assert downloaded(server.folder) == {"stream.bin": web.body(path)}
    assert not web.requests


async def test_paused_download_keeps_its_progress_and_frees_the_only_slot(server: Server, web: Origin) -> None:
    await change_setting(server, "max-concurrent-downloads", "1")
    link = web.url("/bytes/5000000/large", rate=100_000)
    large = await server.call("addUri", [link])
    small = await server.call("addUri", [web.put("/small", b"small")])
    await server.status_when(large, lambda status: int(status["completedLength"]) > 50_000)
    assert await server.call("tellWaiting", 0, 1000, ["gid"]) == [{"gid": small}]
    assert not web.requests["/small"]

    await server.call("forcePause", large)

    await server.result(small)
    paused = await server.call("tellStatus", large)
    assert (paused["status"], paused["totalLength"]) == ("paused", "5000000")
    assert int(paused["completedLength"]) > 0
    web.throttle(link, None)
    await server.call("unpause", large)
    await server.result(large)
    assert downloaded(server.folder) == {"large": web.body(link), "small": b"small"}


async def test_retry_repeats_the_chosen_link_with_its_secrets(server: Server) -> None:
    is_open = False

    async def echo(request: Request) -> Response:
        return Response(status=200 if is_open else 404, body=f"{request.query['token']} for {request.cookies['user']}")

    app = Application()
    app.router.add_get("/file", echo)
    async with served(app) as site:
        gids = {}
        for name in ("first", "second", "third"):
            link = f"http://127.0.0.1:{port_of(site)}/file?token={name}-secret"
            gids[name] = await server.call("addUri", [link], {"out": f"{name}.bin", "header": [f"Cookie: user={name}"]})
        for gid in gids.values():
            assert (await server.result(gid))["status"] == "error"
        is_open = True

        [file] = (await server.call("tellStatus", gids["second"]))["files"]
        options = await server.call("getOption", gids["second"])
        again = await server.call("addUri", [entry["uri"] for entry in file["uris"]], options)
        assert await server.call("removeDownloadResult", gids["second"]) == "OK"

        await server.result(again)
        assert downloaded(server.folder) == {"second.bin": b"second-secret for second"}


@pytest.mark.slow
async def test_clearing_the_list_all_the_time_loses_no_file(server: Server, web: Origin) -> None:
    files = random_files(f"part{number}.rar" for number in range(8))
    for name, content in files.items():
        await server.call("addUri", [web.put(f"/{name}", content)])

    async def clear_and_count() -> int:
        assert await server.call("purgeDownloadResult") == "OK"
        counts = await server.call("getGlobalStat")
        return sum(int(counts[key]) for key in ("numActive", "numWaiting", "numStopped"))

    await poll(clear_and_count, lambda listed: listed == 0)

    assert downloaded(server.folder) == files


async def test_metalink_becomes_one_download_for_each_file(server: Server, web: Origin) -> None:
    files = random_files(["set/one.bin", "set/two.bin"])
    entries = "".join(f'<file name="{name}"><url>{web.put(f"/{name}", files[name])}</url></file>' for name in files)
    document = f'<metalink xmlns="urn:ietf:params:xml:ns:metalink">{entries}</metalink>'

    gids = await server.call("addMetalink", b64encode(document.encode()).decode(), {})

    for gid, content in zip(gids, files.values(), strict=True):
        [file] = (await server.result(gid))["files"]
        assert Path(file["path"]).read_bytes() == content
    assert downloaded(server.folder) == files
