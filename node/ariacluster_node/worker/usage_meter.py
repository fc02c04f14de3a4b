"""Count the bytes that this node transfers, add them to the cluster's statistics, and enforce the data cap."""

import asyncio
from collections import Counter
from collections.abc import Mapping
from contextlib import suppress
from datetime import date, timedelta

from msgspec.structs import replace

from ariacluster.domain.errors import AriaClusterError, UnknownOutcome
from ariacluster.domain.task import Task
from ariacluster.messages import message
from ariacluster.protocol.cluster_resources import INTERNET, DayUsage, StatisticsResource, UplinkResource
from ariacluster.time_zones import local_time
from ariacluster.units import format_size
from ariacluster_node.aria2.interface import Download
from ariacluster_node.state.commands import RecordUsage
from ariacluster_node.state.replica import Replica
from ariacluster_node.state.traffic_usage import add_counts, cap_of, uplink_of, used_since
from ariacluster_node.system.clock import Clock
from ariacluster_node.system.traffic_meter import TrafficMeter

RECORD_INTERVAL_S = 10.0
"""Seconds between the log entries that record a node's traffic. A node that stops loses at most this much of its count."""

MAX_RECORDED_TASKS = 16
"""One log entry records the traffic of at most this many tasks, those with the most bytes.

Thousands of small downloads would otherwise change once more after they have ended. They count with their size instead.
"""


class UsageMeter:
    """Counts this node's traffic with servers and torrent peers. Copies between nodes don't count.

    The worker calls `start` and `observe`, and `run` writes the counts to the log.
    """

    def __init__(self, replica: Replica, clock: Clock, traffic_meter: TrafficMeter) -> None:
        self._replica = replica
        self._traffic_meter = traffic_meter
        self._clock = clock
        self._tasks: dict[str, Task] = {}
        self._resumed: set[str] = set()
        self._seen: dict[str, Download] = {}
        self._seen_at = clock.monotonic()
        self._downloaded = self._uploaded = 0
        """Bytes that are not recorded in the log yet."""
        self._by_tag: Counter[str] = Counter()
        """Downloaded bytes by task tag (`key=value`) that are not recorded in the log yet."""
        self._by_task: Counter[str] = Counter()
        """Downloaded bytes by task id that are not recorded in the log yet."""
        self._has_traffic = asyncio.Event()

    def start(self, task: Task, *, resumes: bool) -> None:
        """Begin counting the traffic of a task that is being added to aria2.

        `resumes` tells that the task has partial data, which was counted before.
        """
        self._tasks[task.id] = task
        self._seen[task.id] = Download(gid=task.id, status="waiting")
        if resumes:
            self._resumed.add(task.id)
        else:
            self._resumed.discard(task.id)

    def observe(self, downloads: Mapping[str, Download]) -> None:
        """Count the progress of aria2's downloads since the last call."""
        now = self._clock.monotonic()
        self._tasks = {gid: task for gid, task in self._tasks.items() if gid in downloads}
        self._resumed &= self._tasks.keys()
        seen = {}
        for gid, task in self._tasks.items():
            before, download = self._seen[gid], downloads[gid]
            self._uploaded += round(download.upload_speed * (now - self._seen_at))
            reads_partial_data = gid in self._resumed and (not before.completed or before.total != download.total)
            count = 0 if reads_partial_data else max(0, download.completed - before.completed)
            # Relays count the bytes that they fetch, so those are subtracted here. Relayed bytes that aria2 has not written
            # yet are subtracted in a later call.
            relayed = min(count, download.relayed_bytes - before.relayed_bytes) if download.relayed_bytes else 0
            seen[gid] = (
                replace(download, relayed_bytes=before.relayed_bytes + relayed) if download.relayed_bytes else download
            )
            self.count(task, count - relayed + max(0, download.extra_bytes - before.extra_bytes))
        self._seen, self._seen_at = seen, now
        if self._downloaded or self._uploaded:
            self._has_traffic.set()

    def count(self, task: Task | None, downloaded: int) -> None:
        """Count bytes that this node has fetched for a task, which may run on another node, or for none."""
        if not downloaded:
            return
        self._traffic_meter.count(INTERNET, task.id if task else "", downloaded)
        self._downloaded += downloaded
        self._has_traffic.set()
        if task:
            self._by_task[task.id] += downloaded
            self._by_tag.update({f"{key}={value}": downloaded for key, value in task.spec.tags.items()})

    def cap_problem(self) -> str:
        """Return a message if this node's uplink has reached its data cap, else an empty string."""
        state = self._replica.state
        me = state.members.get(self._replica.node_id)
        if me is None or not (cap := cap_of(state.settings.data_cap, uplink_of(me))):
            return ""
        used, resets_on = self._this_month()
        if used[uplink_of(me)] + self._downloaded + self._uploaded < cap:
            return ""
        return message("health.data_cap", size=format_size(cap), day=resets_on.isoformat())

    def statistics(self) -> StatisticsResource:
        """Return the cluster's traffic by day, and each uplink's use of its data cap in the current month."""
        state = self._replica.state
        used, resets_on = self._this_month()
        nodes: dict[str, list[str]] = {}
        for member in state.members.values():
            nodes.setdefault(uplink_of(member), []).append(member.name)
        uplinks = [
            UplinkResource(name=name, nodes=sorted(names), used=used[name], cap=cap_of(state.settings.data_cap, name))
            for name, names in sorted(nodes.items())
        ]
        return StatisticsResource(
            today=self._today(), resets_on=resets_on, uplinks=uplinks, days=[*state.usage.values()]
        )

    async def run(self) -> None:
        """Record the counted traffic in the log at intervals, until cancelled."""
        while True:
            await self._has_traffic.wait()
            self._has_traffic.clear()
            with suppress(AriaClusterError):  # After an error, the counts are kept for the next try.
                await self.record()
            await asyncio.sleep(RECORD_INTERVAL_S)

    async def record(self) -> None:
        """Add the counts to the cluster's statistics."""
        me = self._replica.state.members.get(self._replica.node_id)
        downloaded, uploaded = self._downloaded, self._uploaded
        by_tag, by_task = self._by_tag.copy(), self._by_task.copy()
        if me is None or not (downloaded or uploaded):
            return
        usage = DayUsage(
            day=self._today().isoformat(),
            nodes={me.name: downloaded},
            tags=add_counts({}, by_tag),
            uplinks={uplink_of(me): downloaded + uploaded},
        )
        # If the outcome is unknown, the bytes count as recorded: another try might count them twice.
        with suppress(UnknownOutcome):
            await self._replica.change(RecordUsage(usage, dict(by_task.most_common(MAX_RECORDED_TASKS))))
        self._downloaded -= downloaded
        self._uploaded -= uploaded
        self._by_tag -= by_tag
        self._by_task -= by_task

    def _today(self) -> date:
        return local_time(self._clock.now(), self._replica.state.settings.time_zone).date()

    def _this_month(self) -> tuple[Counter[str], date]:
        """Return the bytes of each uplink since the last reset of the data caps, and the date of the next one."""
        state = self._replica.state
        first, following = billing_month(self._today(), state.settings.data_cap_day)
        return used_since(state.usage.values(), first.isoformat()), following


def billing_month(today: date, first_day: int) -> tuple[date, date]:
    """Return the first day of the current month and of the next one, for months that begin on `first_day`."""
    shift = timedelta(days=min(max(first_day, 1), 28) - 1)
    first = (today - shift).replace(day=1)
    return first + shift, (first + timedelta(days=31)).replace(day=1) + shift
