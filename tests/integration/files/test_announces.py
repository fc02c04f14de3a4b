"""Trackers get the truth about a torrent, with real nodes, and with libtorrent as the peer."""

import os
import secrets
import signal
from base64 import b64encode
from pathlib import Path
from typing import Any

import pytest

from tests.integration.files.steps import SHARED_NODES, ask, completed, restart, task_when
from tests.support import nodes
from tests.support.nodes import Cluster, Node
from tests.support.servers.libtorrent_peer import LibtorrentPeer, libtorrent_peer
from tests.support.servers.opentracker import Opentracker, Scrape
from tests.support.servers.torrent import Torrent, make_torrent, tracker
from tests.support.waiting import until

pytestmark = SHARED_NODES

SIZE, PIECE = 3 << 20, 1 << 15
IN_FLIGHT = 4 * PIECE
"""The bytes that only one end may have counted, because they were on their way when a connection was closed."""
PASSKEY = "0123456789abcdef0123456789abcdef"


def write_content(folder: Path, size: int = SIZE) -> Path:
    folder.mkdir()
    path = folder / secrets.token_hex(4)
    path.write_bytes(os.urandom(size))
    return path


async def upload(node: Node, torrent: Torrent, /, **fields: Any) -> Any:
    return await ask(node, "POST", "/tasks", {"torrent": b64encode(torrent.data).decode(), **fields})


async def gets_more(node: Node, task: Any) -> Any:
    before = (await ask(node, "GET", f"/tasks/{task['id']}"))["completed_bytes"]
    return await task_when(node, task, lambda found: found["completed_bytes"] > before + 4 * PIECE, "bytes arrive")


async def gets_a_portion(node: Node, task: Any, seed: LibtorrentPeer) -> Any:
    """Let some bytes arrive, and then hold the seed back. Otherwise it would send more while aria2 has stopped reading."""
    seed.limit(300_000)
    found = await gets_more(node, task)
    seed.limit(1)
    return found


@pytest.mark.slow
async def test_sums_match_the_peers_over_pause_move_edit_and_restart(cluster: Cluster, tmp_path: Path) -> None:
    content = write_content(tmp_path / "seed", 4 * SIZE)
    async with tracker() as tracked_by:
        ours, theirs = (
            make_torrent(content, tracked_by.announce_with(key), piece_length=PIECE, private=True)
            for key in (PASSKEY, "other")
        )
        async with libtorrent_peer(theirs, content.parent, rate=300_000) as seed:
            await until(lambda: tracked_by.seeds(theirs), "the peer seeds")
            leader = await cluster.leader()
            task = await upload(leader, ours, options={"seed-ratio": "0"})
            path = f"/tasks/{task['id']}"
            await gets_a_portion(leader, task, seed)
            await ask(leader, "POST", f"{path}/pause")
            await until(lambda: tracked_by.events(PASSKEY) == ["started", "stopped"], "it has signed off")
            await ask(leader, "POST", f"{path}/resume")
            first = (await gets_a_portion(leader, task, seed))["node_name"]
            second = next(node for node in cluster.nodes if node.name != first and node is not leader)
            await ask(leader, "POST", f"{path}/move", {"node": second.name})
            await until(lambda: len(tracked_by.events(PASSKEY)) == 5, "it has moved")
            await gets_a_portion(leader, task, seed)
            await ask(leader, "PATCH", path, {"options": {"bt-tracker-timeout": "30"}})
            await until(lambda: len(tracked_by.events(PASSKEY)) == 7, "it has restarted")
            await gets_a_portion(leader, task, seed)
            seed.limit(0)
            await completed(leader, task)
            await until(lambda: "completed" in tracked_by.events(PASSKEY), "it has announced its completion")
            await until(lambda: seed.uploaded > ours.total - IN_FLIGHT, "the peer has counted")
            sent = seed.uploaded

        received = 0
        for name in ("first", "second"):
            # If both ends connect, the bytes on the connection that is dropped count only at the sender.
            async with libtorrent_peer(theirs, tmp_path / name, settings={"enable_incoming_tcp": False}) as peer:
                await until(lambda: peer.is_complete and peer.downloaded >= ours.total, "the peer has the file")
                received += peer.downloaded
            if name == "first":
                await second.stop()
                assert received <= tracked_by.sums(PASSKEY)[0] <= received + IN_FLIGHT
                await restart(cluster, second)
                await until(lambda: tracked_by.events(PASSKEY)[-1] == "started", "it seeds again")
        await ask(leader, "DELETE", path)
        await until(lambda: tracked_by.events(PASSKEY)[-1] == "stopped", "it has signed off")

    events = tracked_by.events(PASSKEY)
    assert events.count("completed") == 1
    events.remove("completed")
    assert events == ["started", "stopped"] * (len(events) // 2)
    uploaded, downloaded = tracked_by.sums(PASSKEY)
    assert received <= uploaded <= received + IN_FLIGHT
    assert downloaded >= ours.total
    assert downloaded == pytest.approx(sent, abs=IN_FLIGHT)


@pytest.mark.slow
@pytest.mark.parametrize("source", ["upload", "magnet"])
async def test_opentracker_counts_one_completion_of_a_torrent_that_does_not_seed(
    cluster: Cluster, tmp_path: Path, source: str
) -> None:
    node, content, opentracker = cluster.nodes[0], write_content(tmp_path / "seed"), Opentracker()
    torrent = make_torrent(content, opentracker.announce)

    async def has_seed() -> bool:
        return (await opentracker.scrape(torrent)).seeds == 1

    async with opentracker.running(tmp_path / "tracker", torrent), libtorrent_peer(torrent, content.parent):
        await until(has_seed, "the peer seeds")
        added = upload(node, torrent) if source == "upload" else ask(node, "POST", "/tasks", {"url": torrent.magnet})
        await completed(node, await added)
        assert await opentracker.scrape(torrent) == Scrape(seeds=1, leechers=0, completions=1)


async def test_download_announces_its_pause_and_its_completion(cluster: Cluster, tmp_path: Path) -> None:
    node, content = cluster.nodes[0], write_content(tmp_path / "seed")
    async with tracker() as tracked_by:
        ours, theirs = (make_torrent(content, tracked_by.announce_with(key)) for key in (PASSKEY, "other"))
        task = await upload(node, ours)
        await until(lambda: tracked_by.events(PASSKEY), "it has started")
        await ask(node, "POST", f"/tasks/{task['id']}/pause")
        await until(lambda: tracked_by.events(PASSKEY) == ["started", "stopped"], "it has signed off")
        async with libtorrent_peer(theirs, content.parent):
            await until(lambda: tracked_by.seeds(theirs), "the peer seeds")
            await ask(node, "POST", f"/tasks/{task['id']}/resume")
            await completed(node, task)
    assert tracked_by.events(PASSKEY) == ["started", "stopped", "started", "completed", "stopped"]
    assert tracked_by.sums(PASSKEY) == (0, SIZE)


@pytest.mark.slow
async def test_tracker_that_hangs_delays_neither_a_pause_nor_the_completion(cluster: Cluster, tmp_path: Path) -> None:
    node, content = cluster.nodes[0], write_content(tmp_path / "seed")
    async with tracker() as tracked_by:
        ours, theirs = (make_torrent(content, tracked_by.announce_with(key)) for key in (PASSKEY, "other"))
        async with libtorrent_peer(theirs, content.parent, rate=300_000) as seed:
            await until(lambda: tracked_by.seeds(theirs), "the peer seeds")
            task = await upload(node, ours, node=node.name, options={"bt-tracker-timeout": "600", "timeout": "600"})
            await gets_more(node, task)
            tracked_by.hangs = True
            await ask(node, "POST", f"/tasks/{task['id']}/pause")
            await node.process.wait_for_text("download stopped", timeout=10)
            tracked_by.hangs = False
            await ask(node, "POST", f"/tasks/{task['id']}/resume")
            await gets_more(node, task)
            tracked_by.hangs = True
            seed.limit(0)
            await until(lambda: (node.downloads / content.name).exists(), "it is published", timeout=20)
    assert (node.downloads / content.name).read_bytes() == content.read_bytes()


@pytest.mark.slow
async def test_node_stops_in_spite_of_a_tracker_that_hangs(cluster: Cluster, tmp_path: Path) -> None:
    node, content = cluster.nodes[2], write_content(tmp_path / "seed")
    async with tracker() as tracked_by:
        torrent = make_torrent(content, tracked_by.announce_with(PASSKEY))
        task = await upload(node, torrent, node=node.name, options={"bt-tracker-interval": "600"})
        await until(lambda: tracked_by.events(PASSKEY), "it has started")
        tracked_by.hangs = True
        assert await node.stop() == 0
        assert tracked_by.events(PASSKEY) == ["started", "stopped"]
    await restart(cluster, node)
    await ask(node, "DELETE", f"/tasks/{task['id']}")


SLEEPS_ON_SIGNAL = """
import asyncio, signal
from ariacluster_node.system import logind

async def watch_sleep(before_sleep, after_sleep):
    signals = asyncio.Queue()
    asyncio.get_running_loop().add_signal_handler(signal.SIGUSR2, signals.put_nowait, None)
    await signals.get()
    await before_sleep()
    await signals.get()
    after_sleep()

logind.watch_sleep = watch_sleep
"""


@pytest.mark.slow
async def test_torrents_sign_off_before_their_machine_sleeps(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path, 1, programs=[nodes.patched(SLEEPS_ON_SIGNAL)]) as alone, tracker() as tracked_by:
        [node] = alone.nodes
        film = node.downloads / "film"
        film.write_bytes(os.urandom(SIZE))
        seed, download = tracked_by.announce_with(PASSKEY), tracked_by.announce_with("download")
        await upload(node, make_torrent(film, seed), options={"seed-ratio": "0", "check-integrity": "true"})
        await upload(node, make_torrent(write_content(tmp_path / "nowhere"), download))

        async def both_have(*events: str) -> None:
            await until(
                lambda: tracked_by.events(PASSKEY) == tracked_by.events("download") == list(events), str(events)
            )

        await both_have("started")
        os.kill(node.process.pid, signal.SIGUSR2)
        await both_have("started", "stopped")
        os.kill(node.process.pid, signal.SIGUSR2)
        await both_have("started", "stopped", "started")
