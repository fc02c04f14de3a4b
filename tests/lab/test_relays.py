"""Nodes with their own uplinks relay for each other. The server tells them apart by their addresses."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any, NamedTuple

import pytest

from tests.bench.dispatch.links import start_cluster
from tests.support.waiting import until

from . import available
from .downloads import all_completed, submit
from .host import Host, LanOrigin
from .lab import Lab

pytestmark = [pytest.mark.integration, available.needed]

SIZE = 30_000_000


class Uplinks(NamedTuple):
    lab: Lab
    origin: LanOrigin
    owner: Host
    relays: list[Host]

    async def start(self, name: str, query: dict[str, Any] | None = None, **fields: Any) -> str:
        """Add a download that is too slow to end before `finish`."""
        url = self.origin.url(f"/bytes/{SIZE}/{name}", rate=50_000, **query or {})
        task = await self.owner.post("/tasks", {"url": url, "prefer_tags": {"uplink": self.owner.name}, **fields})
        await until(lambda: self.sent(name, self.owner) > 50_000, "the download has run for a while")
        return str(task["id"])

    async def finish(self, name: str, task_id: str) -> None:
        self.origin.throttle(path := f"/bytes/{SIZE}/{name}", None)
        task = (await all_completed(self.lab, self.owner, [task_id]))[task_id]
        assert (task["attempt"], task["failures"]) == (1, [])
        is_right = await asyncio.to_thread(lambda: (self.owner.downloads / name).read_bytes() == self.origin.body(path))
        assert is_right

    def sent(self, name: str, host: Host) -> int:
        return self.origin.served_to[f"/bytes/{SIZE}/{name}"][host.address]

    async def helped_by(self, task_id: str, *relays: Host) -> None:
        async def holds() -> bool:
            nodes = (await self.owner.get(f"/tasks/{task_id}/live"))["nodes"]
            return [one["uplink"] for one in nodes if one["speed"]] == [one.name for one in (self.owner, *relays)]

        await until(holds, f"the relays are {[one.name for one in relays]}")


@pytest.fixture
async def uplinks() -> AsyncIterator[Uplinks]:
    async with Lab(hosts=3) as lab:
        origin = await lab.origin()
        await start_cluster(lab)
        yield Uplinks(lab, origin, lab.hosts[0], lab.hosts[1:])


@pytest.mark.slow
async def test_relays_help_only_while_they_may_and_count_their_bytes(uplinks: Uplinks) -> None:
    lab, origin, owner, (one, other) = uplinks
    task_id = await uplinks.start("big")
    await uplinks.helped_by(task_id, one, other)
    await submit(owner, origin, "own", rate=100, size=10_000, node=one.name)
    await uplinks.helped_by(task_id, other)
    origin.throttle("/bytes/10000/own", None)
    await owner.post(f"/nodes/{other.name}/drain", {})
    await uplinks.helped_by(task_id, one)
    await owner.request("PATCH", "/settings", {"data_cap": f"{one.name}=20kB"})
    await owner.post(f"/nodes/{other.name}/undrain")
    await uplinks.helped_by(task_id, other)
    await uplinks.finish("big", task_id)

    async def used() -> dict[str, int]:
        by_uplink = {uplink["name"]: uplink["used"] for uplink in (await owner.get("/statistics"))["uplinks"]}
        return by_uplink if sum(by_uplink.values()) >= 0.95 * SIZE else {}

    counted = await until(used, "the nodes have recorded their bytes")
    assert all(0 < counted[host.name] <= uplinks.sent("big", host) + 10_000 for host in lab.hosts)


@pytest.mark.slow
async def test_download_survives_frozen_and_killed_relays(uplinks: Uplinks) -> None:
    one, other = uplinks.relays
    task_id = await uplinks.start("big")
    await uplinks.helped_by(task_id, one, other)
    await one.pause()
    await uplinks.helped_by(task_id, other)
    await one.resume()
    await uplinks.helped_by(task_id, one, other)
    await other.kill()
    await uplinks.finish("big", task_id)


@pytest.mark.slow
async def test_unsuitable_downloads_stay_with_their_node(uplinks: Uplinks) -> None:
    cases: dict[str, dict[str, Any]] = {
        "once": {"query": {"quota": 1}},
        "no-ranges": {"query": {"ranges": 0}},
        "no-validator": {"query": {"etag": ""}},
        "bound": {"query": {"ip": uplinks.owner.address}},
        "pinned": {"node": uplinks.owner.name},
        "tagged": {"tags": {"uplink": uplinks.owner.name}},
        "off": {},
    }
    for name, fields in cases.items():
        await uplinks.owner.request("PATCH", "/settings", {"relay": name != "off"})
        await uplinks.finish(name, await uplinks.start(name, **fields))
        assert not any(uplinks.sent(name, relay) for relay in uplinks.relays), name


async def test_relays_fetch_small_and_large_files_of_a_folder(uplinks: Uplinks) -> None:
    lab, origin, owner, relays = uplinks
    small, large = [f"/bytes/100000/{number}.bin" for number in range(300)], "/bytes/100000/large.bin"
    origin.put(large, origin.body("/bytes/12000000/large.bin"))
    links = "".join(f'<a href="{path}">{path}</a>\n' for path in (large, *small))
    url = origin.put("/bytes/100000/", f"<title>Index of /bytes/100000/</title>{links}".encode(), "text/html")
    for path in (large, *small):
        origin.throttle(path, 20_000)
    added = await owner.post("/groups", {"url": url, "defaults": {"deliver_to": owner.name}})

    def all_have_fetched(paths: list[str]) -> bool:
        return all(any(origin.served_to[path][host.address] for path in paths) for host in lab.hosts)

    origin.throttle(small[0], None)  # relays join once the owner has got a file
    await until(lambda: all_have_fetched(small) and all_have_fetched([large]), "both relays help with both kinds")
    await relays[0].kill()
    for path in (large, *small):
        origin.throttle(path, None)
    task = (await all_completed(lab, owner, [added["task"]["id"]]))[added["task"]["id"]]
    assert (task["attempt"], task["failures"]) == (1, [])
    folder = owner.downloads / "100000"
    stored = await asyncio.to_thread(lambda: {file.name: file.read_bytes() for file in folder.iterdir()})
    is_right = stored == {path.rpartition("/")[2]: origin.body(path) for path in (large, *small)}
    assert is_right
