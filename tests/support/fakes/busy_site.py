"""A served site with downloads in every state and simulated speeds, for the web app's tests, its demo and its benchmark."""

import asyncio
import contextlib
import math
import random
import time
from collections.abc import AsyncIterator
from datetime import timedelta
from unittest.mock import AsyncMock
from urllib.parse import quote

from msgspec.structs import replace

from ariacluster.domain.settings import ClusterSettings
from ariacluster.domain.task import FailureKind, FileEntry, Result, Task, TaskState
from ariacluster.domain.task_spec import TaskSpec
from ariacluster.messages import message
from ariacluster.protocol.cluster_resources import DayUsage
from ariacluster_node.scheduler import decisions
from ariacluster_node.scheduler.placement import PREFETCH_TASKS
from ariacluster_node.state import log_codec
from ariacluster_node.state.commands import (
    Assign,
    Command,
    Complete,
    Fail,
    Pause,
    Proposal,
    RecordLeader,
    RecordUsage,
    Remove,
    SetFileInfo,
    SetQueuePosition,
    Submit,
    UpdateSettings,
)
from ariacluster_node.system.lifecycle import background_tasks
from ariacluster_node.system.machine import SystemStats
from tests.support.fakes.served_site import ServedSite, served_site
from tests.support.fakes.site import SiteNode
from tests.support.resources import task_id
from tests.support.waiting import until

NAMES = ("atlas", "borealis", "cygnus", "draco", "eridanus", "fornax", "gemini", "hydra")
FILES = {
    "ubuntu-{}.04-live-server-amd64.iso": "linux",
    "commoncrawl-2026-segment-{}.warc.gz": "",
    "debian-{}.0.0-amd64-netinst.iso": "linux",
    "Fedora-Workstation-Live-{}.x86_64.iso": "linux",
    "archlinux-2026.{}.01-x86_64.iso": "linux",
    "openstreetmap-planet-{}.osm.pbf": "",
    "wikipedia-en-2026{}.xml.bz2": "",
    "imagenet-shard-{}.tar": "",
    "librispeech-{}.flac.tar": "",
    "gutenberg-mirror-{}.zip": "media",
    "blender-open-movie-{}-4k.mkv": "media",
}
"""File names, each with the tag `kind` that its node must have."""

STATES = ("failed", "paused", *["completed"] * 13, *["pending"] * 5)
"""Tasks are submitted in groups with these states. The scheduler starts pending ones until all slots are used."""

OLDEST_MS = 150 * 60_000
GB = 10**9


class BusySite:
    """Create it with `busy_site`. `nodes[0]` is the leader at first, and serves `api` at `url`."""

    def __init__(self, site: ServedSite) -> None:
        self.site = site
        self.nodes = list(site.nodes.values())
        self.api = site.apis[NAMES[0]]
        self.api.faults_in_reads = False  # the web app reads at any time
        self.url = self.api.url
        self.state = self.nodes[0].replica.state
        self._random = random.Random(7)
        for node in self.nodes:  # the finished files are on no disk, so a check would report them as missing
            node.folder_reconciler.refresh = AsyncMock()

    def ids(self, *states: str) -> list[str]:
        """Return the ids of the tasks in these states, the oldest first."""
        return [task.id for task in self.state.tasks.values() if task.state in states]

    async def download(self, name: str, **tags: str) -> Task:
        """Start a download on the first node, in place of a running one and of those that wait for its slot."""
        node, task = self.nodes[0], task_id(self.state.next_seq + 1)
        node.me.own_tags.update(tags)
        await self.site.update(node.me.name, own_tags=node.me.tags)
        urls = (f"https://example.org/{quote(name, safe='')}",)
        spec = TaskSpec(urls=urls, tags=tags, node=node.me.id)
        others = [other for other in self.state.assigned_to(node.me.id) if not other.spec.node]
        others.sort(key=lambda other: other.state is TaskState.DOWNLOADING)
        room = [Remove(other.id) for other in others[: PREFETCH_TASKS + 1]]
        await self.site.commit(*room, Submit(task, spec), SetFileInfo(task, 40 * GB), SetQueuePosition(task, 0))
        await until(lambda: node.task(task).state is TaskState.DOWNLOADING, timeout=20)
        return node.task(task)

    async def elect(self, node: SiteNode) -> None:
        self.site.consensus.lead(node.me.id)
        await self.site.commit(RecordLeader(node.me.id, self.site.consensus.term))

    async def record_a_year(self) -> None:
        """Fill the statistics."""
        for age in range(365):
            most = self._random.uniform(1000, 4000) * GB
            nodes = {name: int(most * self._random.uniform(0.3, 1) / n) for n, name in enumerate(self.site.nodes, 1)}
            total = sum(nodes.values())
            tags = {"kind=linux": total // 2, "kind=media": total // 5}
            uplinks = {"default": total, "lte": total // 100}
            day = str(self.nodes[0].usage.statistics().today - timedelta(days=age))
            await self.site.commit(RecordUsage(DayUsage(day=day, nodes=nodes, tags=tags, uplinks=uplinks)))

    async def step(self, *, head_start: bool = False) -> None:
        """Advance the downloads by one second. Each takes 5 to 15 minutes; `head_start` skips up to 70 % of that."""
        rng, wave = self._random, 1 + 0.25 * math.sin(self.site.clock.monotonic() / 13)
        finished: list[Command] = []
        for node in self.nodes:
            node.machine.now = replace(node.machine.now, cpu=min(97, max(3, node.machine.now.cpu + rng.uniform(-4, 4))))
            for gid, download in (await node.downloader.poll()).items():
                task = self.state.tasks.get(gid)
                if task is None or task.assigned_to != node.me.id or download.status != "active":
                    continue
                size = download.total or task.size or GB
                speed = int(size / (300 + int(gid, 16) % 600) * wave * rng.uniform(0.9, 1.1))
                done = download.completed + speed + int(head_start * size * rng.uniform(0, 0.7))
                if head_start:  # These bytes are like partial data, which is no traffic.
                    node.usage.start(task, resumes=True)
                upload_speed = speed // 3 if task.spec.urls[0].startswith("magnet:") else 0
                node.downloader.progress(gid, min(done, size), size, speed=speed, upload_speed=upload_speed)
                if done >= size:  # the fake folder would have to hold the gigabytes
                    finished.append(_complete(gid, task.attempt, node.task_actions.show(gid).name, size))
        if finished:
            await self.site.leader().replica.propose(finished)

    async def run(self) -> None:
        """Follow the real time until cancelled."""
        await self.step(head_start=True)
        while True:
            await asyncio.sleep(1)
            # After a stall of this process, catch up slowly: the nodes would take each other for offline.
            self.site.clock.advance(min(2, max(0, time.time() - self.site.clock.now() / 1000)))
            await self.step()

    async def fill(self, tasks: int) -> None:
        """Give the nodes their differences, add the tasks, and wait until the downloads have started."""
        del self.site.consensus.voters[5:]
        for number, node in enumerate(self.nodes):
            node.me.own_tags.update(
                {"kind": "media" if number % 2 else "linux"}, **{"uplink": "lte"} if number == 2 else {}
            )
            await self.site.update(
                node.me.name, slots=4 + number % 3, own_tags=node.me.tags, download_folder="/srv/downloads"
            )
            disk = self._random.choice([2000, 4000, 8000]) * GB
            free, cpu, memory = (self._random.uniform(20, 70) for _ in range(3))
            node.machine.now = SystemStats(disk_free=int(disk * free / 100), disk_total=disk, cpu=cpu, memory=memory)
        settings = ClusterSettings(origin_limits={"mirror.example.org": 4}, data_cap="500 TB, lte=5 TB")
        await self.site.commit(UpdateSettings(settings))
        for first in range(0, tasks, len(STATES)):
            numbers = range(first, min(first + len(STATES), tasks))
            commands = [command for number in numbers for command in self._task_commands(number)]
            at = self.site.clock.now() - OLDEST_MS * (tasks - first) // tasks
            proposal = Proposal(id=f"{first:x}", at=at, node=self.nodes[0].me.id, commands=tuple(commands))
            payload = log_codec.encode_proposal(proposal)
            if self.nodes[-1].replica.state is self.state:
                # The nodes share one state. Waking all of them for each of thousands of proposals would take minutes.
                self.nodes[0].replica.apply(0, payload)
            else:
                await self.nodes[0].consensus.propose(payload, timeout=20)
        # Each assignment wakes all nodes in this one process, so the benchmark's 64 nodes need longer than the few of a test.
        await until(self._is_settled, timeout=max(20, 2 * len(self.nodes)))
        self.site.clock.advance(1)  # so that a change by the test is newer than the start of a download

    def _task_commands(self, number: int) -> list[Command]:
        task, (pattern, kind) = task_id(number + 1), list(FILES.items())[number % len(FILES)]
        name, size = pattern.format(number + 10), int(10 ** self._random.uniform(8.7, 10.5))
        url = f"https://mirror{number % 5}.example.org/pub/{name}"
        if number % 7 == 6:
            url = f"magnet:?xt=urn:btih:{(task[::-1] * 3)[:40]}&dn={name}"
        me = self._random.choice([node.me for node in self.nodes if kind in ("", node.me.tags["kind"])])
        submit = Submit(task, TaskSpec(urls=(url,), tags={"kind": kind} if kind else {}))
        assign = Assign(task, 1, me.id, message("placement.chosen", node=me.name, reasons=["placement.only"]))
        ends: dict[str, list[Command]] = {
            "completed": [assign, _complete(task, 1, name, size)],
            "failed": [assign, Fail(task, 1, FailureKind.LINK, 3, "failure.not_found", 0.0)],
            "paused": [SetFileInfo(task, size), Pause(task)],
            "pending": [SetFileInfo(task, size)],
        }
        return [submit, *ends[STATES[number % len(STATES)]]]

    def _is_settled(self) -> bool:
        views, now = self.nodes[0].node_status.views(), self.site.clock.now()
        slots = sum(min(view.member.slots, self.state.load_of(view.member.id)) for view in views)
        is_assigned = not decisions.decide(self.state, views, now, node_timeout=20)
        return is_assigned and len(self.state.by_state[TaskState.DOWNLOADING]) == slots


def _complete(task: str, attempt: int, name: str, size: int) -> Complete:
    return Complete(task, attempt, Result(total_bytes=size, file_count=1, files=(FileEntry(name, size),)))


@contextlib.asynccontextmanager
async def busy_site(*, nodes: int, tasks: int, running: bool = False) -> AsyncIterator[BusySite]:
    """Run at least two nodes. Unless `running`, the clock stands still, and downloads advance only in `step`."""
    names = [*NAMES, *(f"{name}-{number}" for number in range(2, nodes) for name in NAMES)][:nodes]
    async with served_site() as site:
        for number, name in enumerate(names):
            await site.add(name, node_id=task_id(number + 1)[::-1])  # as long as real ids, for the size of updates
        cluster = BusySite(site)
        for node in cluster.nodes if nodes > len(NAMES) else ():
            # A copy of the state for each of 64 nodes would take gigabytes. Applying a proposal again changes nothing.
            node.replica.state = cluster.state
        await cluster.fill(tasks)
        loops = [cluster.run, *(node.lost_node_monitor.run for node in cluster.nodes)] if running else []
        async with background_tasks(*(loop() for loop in loops)):
            yield cluster
