"""A seeder that is cut off from its cluster goes on, the majority chooses another, and one remains after the partition."""

import asyncio
import shlex
from contextlib import AsyncExitStack
from pathlib import Path

import pytest
from aiohttp import web

from ariacluster.domain.member import host_port
from tests.support.servers.serving import SocketRunner
from tests.support.servers.torrent import Tracker, find_aria2c, make_torrent
from tests.support.waiting import until

from . import available
from .downloads import all_completed
from .host import Host
from .lab import Lab
from .networks.equipment import shell

pytestmark = [pytest.mark.integration, pytest.mark.slow, available.needed]


async def test_both_sides_of_a_partition_seed_until_it_heals(tmp_path: Path) -> None:
    async with Lab(hosts=3) as lab, AsyncExitStack() as stack:
        await lab.form_cluster("--node-timeout", "5", "--no-dht")
        first, *others = lab.hosts
        origin, tracker, app = await lab.origin(), Tracker(0), web.Application()
        app.router.add_get("/announce", tracker.serve_announce)
        runner = SocketRunner(app, access_log=None)
        stack.push_async_callback(runner.cleanup)
        (listener := await origin.host.socket()).bind((origin.host.address, 0))
        await runner.listen(listener)
        (content := tmp_path / "film").write_bytes(origin.body("/bytes/600000/film"))
        torrent = await asyncio.to_thread(
            make_torrent, content, f"http://{host_port(*listener.getsockname())}/announce"
        )
        (described := tmp_path / "film.torrent").write_bytes(torrent.data)
        peer = (
            str(find_aria2c()),
            "--no-conf",
            "--enable-dht=false",
            "--daemon",
            f"--dir={tmp_path}",
            "-V",
            str(described),
        )
        await shell(origin.host, shlex.join(peer))
        url = origin.put("/film.torrent", torrent.data, "application/x-bittorrent")
        task = await first.post("/tasks", {"url": url, "node": first.name, "copies": 3, "options": {"seed-ratio": "0"}})
        path = f"/tasks/{task['id']}"
        await all_completed(lab, first, [task["id"]])
        await first.request("PATCH", path, {"node": None})

        async def seeder_known_to(host: Host) -> str:
            node = (await host.get(path))["seeding_details"]["node"]
            return str(node["name"]) if node else ""

        def in_swarm() -> set[str]:
            """Return the names of the nodes that have announced the torrent, and have not signed off since."""
            last_events = {announce.address: announce.event for announce in tracker.announces}
            return {host.name for host in (first, *others) if last_events.get(host.address, "stopped") != "stopped"}

        async def is_copied() -> bool:
            return len((await first.get(path))["locations"]) == 3 and await seeder_known_to(first) == first.name

        await until(is_copied, "all nodes have a copy")
        for other in others:
            await lab.cut(first, other)

        async def both_sides_seed() -> bool:
            seeders = {await seeder_known_to(first), await seeder_known_to(others[0])}
            return len(seeders) == 2 and seeders == in_swarm()

        await until(both_sides_seed, "each side has a seeder")
        await lab.heal()

        async def one_seeds() -> bool:
            seeders = {await seeder_known_to(host) for host in (first, *others)}
            return len(seeders) == 1 and seeders == in_swarm()

        await until(one_seeds, "one seeder is left")
