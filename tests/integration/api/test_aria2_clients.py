"""The libraries aria2p and aioaria2 work with a cluster. `integration/clients` has the flows of programs."""

import asyncio
import sys
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import aioaria2
import aria2p
import pytest

from tests.support import locked, nodes, ports, processes
from tests.support.servers import torrent
from tests.support.servers.origin import serving
from tests.support.waiting import until

pytestmark = pytest.mark.integration


async def wait[T](condition: Callable[[], T], what: str) -> T:
    """Wait for a blocking condition."""
    return await until(lambda: asyncio.to_thread(condition), what)


@pytest.mark.smoke
async def test_aria2p_controls_the_cluster_while_the_leader_is_killed(tmp_path: Path) -> None:
    async with serving() as web, nodes.cluster(tmp_path, 3) as cluster:
        leader = await cluster.leader()
        one, two = ([node for node in cluster.nodes if node is not leader])[:2]
        api, other = (
            aria2p.API(aria2p.Client("http://127.0.0.1", node.port, node.cluster_token)) for node in (one, two)
        )
        events: list[tuple[str, str]] = []
        listener = threading.Thread(
            target=other.listen_to_notifications,
            kwargs={
                f"on_download_{name}": lambda _, gid, name=name: events.append((name, gid))
                for name in ("start", "pause", "stop", "complete", "error")
            }
            | {"timeout": 1, "handle_signals": False},
        )
        listener.start()
        try:
            slow = await asyncio.to_thread(
                api.add_uris,
                [web.url("/bytes/4000000/slow.bin", rate=100_000)],
                {"dir": "/downloads/iso", "split": "1"},
            )
            later = await asyncio.to_thread(api.add_uris, [web.url("/bytes/9/later.bin")], {"pause": "true"})
            await wait(lambda: other.get_download(slow.gid).completed_length > 0, "the download runs")
            assert {download.gid for download in await asyncio.to_thread(other.get_downloads)} == {slow.gid, later.gid}

            await leader.kill()
            paused = await asyncio.to_thread(api.pause, [slow])
            assert paused == [True], "the new leader commits it"
            assert (await asyncio.to_thread(other.get_download, slow.gid)).is_paused
            assert await asyncio.to_thread(other.move_to_top, later) == 0
            assert await asyncio.to_thread(other.resume, [later]) == [True]
            await wait(lambda: api.get_download(later.gid).is_complete, "it is complete")
            done = await asyncio.to_thread(api.get_download, later.gid)
            assert [str(file.path) for file in done.files] == ["/downloads/later.bin"]
            assert await asyncio.to_thread(api.remove, [slow]) == [True]
            assert await asyncio.to_thread(api.purge)
            assert await asyncio.to_thread(other.get_downloads) == []
            stats = await asyncio.to_thread(other.get_stats)
            assert (stats.num_active, stats.num_waiting, stats.num_stopped) == (0, 0, 0)
            if locked.ENABLED:
                assert events == [], "aria2p listens without its token, which only the local user may do"
            else:
                await wait(lambda: ("complete", later.gid) in events, "the listener is notified")
        finally:
            other.stop_listening()
            await asyncio.to_thread(listener.join)
        assert len(events) == len(set(events)), "each event once"
        command = [
            sys.executable,
            "-m",
            "aria2p",
            "-p",
            str(one.port),
            f"--secret={one.cluster_token}",
            "add",
            web.url("/bytes/7/cli.bin"),
        ]
        async with processes.running(command, tmp_path / "logs", name="aria2p") as program:
            assert await program.wait() == 0
        # aria2p lists each state with a call of its own, so it would see a download twice that ends between them.
        await wait(lambda: other.get_stats().num_stopped, "it has ended")
        assert [download.name for download in await asyncio.to_thread(other.get_downloads)] == ["cli.bin"]


async def test_aioaria2_adds_over_http_and_gets_websocket_notifications(tmp_path: Path) -> None:
    port = ports.free_port()  # of both nodes: the second one finds it in use, and works without it
    arguments = ["--rpc-secret", "hidden", "--rpc-port", str(port)]
    async with serving() as web, nodes.cluster(tmp_path, 2, arguments=arguments) as cluster:
        address = f"{cluster.nodes[1].address}/jsonrpc"
        completed: asyncio.Queue[str] = asyncio.Queue()

        async def on_complete(_: Any, message: dict[str, Any]) -> None:
            await completed.put(message["params"][0]["gid"])

        socket = await aioaria2.Aria2WebsocketClient.new(f"ws://{address}", token="hidden")
        async with socket, aioaria2.Aria2HttpClient(f"http://127.0.0.1:{port}/jsonrpc", token="hidden") as client:
            socket.onDownloadComplete(on_complete)
            await socket.getVersion()  # A socket gets notifications once it has shown the secret.
            gid = await client.addUri([web.url("/bytes/1000/f.bin")], {"out": "named.bin"})
            assert await completed.get() == gid
            status = await socket.tellStatus(gid, ["status", "files"])
            assert (status["status"], status["files"][0]["path"]) == ("complete", "/downloads/named.bin")
            assert await client.removeDownloadResult(gid) == "OK"
            assert await socket.tellStopped(0, 10) == []


async def test_torrent_is_downloaded_from_the_web_seeds_of_the_call(tmp_path: Path) -> None:
    content = tmp_path / "film.mkv"
    content.write_bytes(bytes(range(256)) * 4000)
    document = tmp_path / "film.torrent"
    document.write_bytes(torrent.make_torrent(content, "http://127.0.0.1:9/announce").data)
    async with serving() as web, nodes.cluster(tmp_path, 1) as cluster:
        api = aria2p.API(aria2p.Client("http://127.0.0.1", cluster.nodes[0].port, cluster.nodes[0].cluster_token))
        added = await asyncio.to_thread(api.add_torrent, document, [web.put("/film.mkv", content.read_bytes())])
        [task] = await cluster.finished([added.gid])
        assert cluster.path(task).read_bytes() == content.read_bytes()
