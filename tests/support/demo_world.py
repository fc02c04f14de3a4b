"""A simulated cluster with nodes, tasks, a leader and a history. It advances one second at a time."""

import math
import random
from collections import deque
from collections.abc import Callable, Iterable
from datetime import UTC, datetime, timedelta
from typing import Any

import msgspec

from ariacluster.domain.errors import InvalidTransition
from ariacluster.domain.event_kinds import Kind
from ariacluster.domain.settings import ClusterSettings
from ariacluster.domain.speed_limit import current_limit, is_slow
from ariacluster.domain.task import TRANSITIONS
from ariacluster.messages import message, to_text
from ariacluster.protocol import events
from ariacluster.protocol.requests import TaskCreate, TaskFilter
from ariacluster.protocol.resources import (
    AttemptResource,
    ClusterResource,
    FileResource,
    HistoryEntry,
    LocationResource,
    NamedId,
    NodeResource,
    ResultResource,
    StatusResource,
    TaskResource,
)
from ariacluster.time_zones import week_minute
from ariacluster_node.state.api_resources import history_entry
from ariacluster_node.state.history import Entry

STARS = [
    "atlas",
    "borealis",
    "cygnus",
    "draco",
    "eridanus",
    "fornax",
    "gemini",
    "hydra",
    "indus",
    "juno",
    "kepler",
    "lyra",
    "mira",
    "norma",
    "orion",
    "pavo",
    "quasar",
    "rigel",
    "sirius",
    "tauri",
    "ursa",
    "vega",
    "wega",
    "xi",
    "yildun",
    "zosma",
    "altair",
    "bellatrix",
    "capella",
    "deneb",
    "electra",
    "furud",
]
FILES = [
    "ubuntu-{}.04-live-server-amd64.iso",
    "debian-{}.0.0-amd64-netinst.iso",
    "Fedora-Workstation-Live-{}.x86_64.iso",
    "archlinux-2026.{}.01-x86_64.iso",
    "openstreetmap-planet-{}.osm.pbf",
    "wikipedia-en-2026{}.xml.bz2",
    "imagenet-shard-{}.tar",
    "librispeech-{}.flac.tar",
    "gutenberg-mirror-{}.zip",
    "blender-open-movie-{}-4k.mkv",
    "commoncrawl-2026-segment-{}.warc.gz",
]
TAGS = ("linux", "linux", "linux", "linux", "dataset", "dataset", "dataset", "dataset", "media", "media", "dataset")
ERRORS = (
    "failure.not_found", "failure.refused_link", message("failure.again", error="failure.checksum"),
    "failure.server_name",
)  # fmt: skip
ACTION_EVENTS = {
    "pause": Kind.TASK_PAUSED, "resume": Kind.TASK_RESUMED, "retry": Kind.TASK_RETRIED, "cancel": Kind.TASK_CANCELED,
}  # fmt: skip
GB = 1_000_000_000


class Row:
    """A mutable task."""

    __slots__ = (
        "asked", "attempt", "created", "done", "error", "failures", "id", "name", "needs_link", "node", "not_before",
        "priority", "reason", "speed", "status", "tags", "total", "updated", "url",
    )  # fmt: skip

    def __init__(self, task_id: str, name: str, url: str, total: int, created: datetime) -> None:
        self.id, self.name, self.url, self.total, self.created = task_id, name, url, total, created
        self.status, self.done, self.speed, self.attempt = "pending", 0, 0, 0
        self.updated, self.priority = created, "normal"
        self.node: int | None = None
        self.error: str | None = None
        self.tags: dict[str, str] = {}
        self.reason = "waiting.busy"
        self.failures: list[AttemptResource] = []
        self.needs_link = False
        self.not_before: datetime | None = None
        self.asked = TaskCreate(url=url)


class World:
    """`nodes` nodes with `tasks` tasks. `step` advances one second, and event frames go to the listeners at once."""

    network = "127.0.0."
    """Prefix of the node addresses. A page that loses its node tries the others."""

    def __init__(self, *, nodes: int = 8, tasks: int = 5000, seed: int = 7) -> None:
        self.random = random.Random(seed)
        self.now = datetime.now(UTC)
        self.on_frame: Callable[[events.Frame], None] = lambda _: None
        self.term = 14
        self.revision = 1
        self.problems: list[str] = []
        self.history: deque[HistoryEntry] = deque(maxlen=10_000)
        self.settings = ClusterSettings(origin_limits={"mirror.example.org": 4}, min_free=GB)
        self.nodes = [self._node(number, nodes) for number in range(nodes)]
        self.leader: int | None = min(2, nodes - 1)
        self.tasks: dict[str, Row] = {}
        self.active: dict[str, Row] = {}
        self.seq = 0
        self._serial = 0
        self._clock = 0
        self._fill(tasks)
        for _ in range(40):
            self.step(quietly=True)

    # -- the simulation

    def _node(self, number: int, count: int) -> NodeResource:
        r = self.random
        few = ("nas", "workstation", "pi-kitchen")
        plain = few[number] if count <= 3 else STARS[number % len(STARS)]
        name = plain if number < len(STARS) else f"{plain}-{number // len(STARS) + 1}"
        total = r.choice([500, 1000, 2000, 4000, 8000]) * GB
        tags = r.choice([{"disk": "ssd"}, {"place": "attic"}, {"disk": "ssd", "net": "fast"}, {"place": "nas"}, {}])
        return NodeResource(
            id=f"{number:02x}{r.getrandbits(56):014x}", name=name, address=f"{self.network}{20 + number}", port=8000,
            status="online", role="voter" if number < 5 else "learner", tags=tags, total_slots=r.choice([4, 5, 6, 8]),
            used_slots=0, download_speed=0, upload_speed=0, disk_free=int(total * r.uniform(0.06, 0.8)), disk_total=total,
            cpu_usage=r.uniform(8, 50), memory_usage=r.uniform(12, 60), uptime=r.uniform(0.1, 40) * 86400,
            version="0.1.0", aria2_version="1.37.0", problem="", last_seen=self.now,
            download_limit=r.choice([0, 0, 0, 50_000_000, 100_000_000]), peak_speed=140_000_000, ui_port=8080,
            download_folder="/srv/downloads",
        )  # fmt: skip

    def _fill(self, count: int) -> None:
        for number in range(count):
            row = self.add(
                self.random.choice(FILES).format(number + 10), at=self.now - timedelta(seconds=60 + number * 7)
            )
            kind = self.random.random()
            if kind < 0.66:
                row.status, row.done, row.attempt = "completed", row.total, 1
                row.node = self.random.randrange(len(self.nodes))
                row.reason = self._chosen(row.node)
            elif kind < 0.72:
                self._fail(row, quietly=True)
            elif kind < 0.77:
                row.status, row.done, row.reason = "paused", int(row.total * self.random.random()), ""

    def add(self, name: str, *, url: str = "", at: datetime | None = None) -> Row:
        """Add a task."""
        self._serial += 1
        kind = next((i for i, file in enumerate(FILES) if name.split("-")[0] == file.split("-")[0]), 4)
        total = int(10 ** self.random.uniform(8.7, 11.0))
        scheme = "magnet:?xt=urn:btih:c9e15763f722f23e98a29decdfae341b98d53056&dn=" if self._serial % 7 == 0 else ""
        row = Row(
            f"{self._serial:04x}{self._serial * 2654435761 % 2**48:012x}",
            name, url or (scheme + name if scheme else f"https://mirror{self._serial % 5}.example.org/pub/{name}"),
            total, at or self.now,
        )  # fmt: skip
        row.tags = {"kind": TAGS[kind]}
        row.priority = self.random.choice(["normal"] * 8 + ["high", "low"])
        self.tasks[row.id] = row
        return row

    def _fail(self, row: Row, *, quietly: bool = False) -> None:
        row.status, row.speed, row.attempt = "failed", 0, 3
        row.error = self.random.choice(ERRORS)
        row.needs_link = row.error in ("failure.not_found", "failure.refused_link")
        row.node = row.node if row.node is not None else self.random.randrange(len(self.nodes))
        node = self.nodes[row.node]
        row.failures = [
            AttemptResource(attempt=n, worker_id=node.id, worker_name=node.name, at=self.now - timedelta(minutes=9 - 3 * n),
                            kind="origin", error_code=3, message=to_text(row.error), message_code=row.error)
            for n in (1, 2, 3)
        ]  # fmt: skip
        row.updated, row.reason = self.now, row.error
        if not quietly:
            self.emit_event(Kind.TASK_FAILED, row, detail=row.error)

    def step(self, *, quietly: bool = False) -> None:
        """Advance one second."""
        self.now = datetime.now(UTC)
        self._clock += 1
        r = self.random
        waiting = iter([row for row in list(self.tasks.values())[-400:] if row.status in ("pending", "queued")])
        if self._clock == 1:
            waiting = iter([row for row in self.tasks.values() if row.status == "pending"])
        for number, node in enumerate(self.nodes):
            if node.status not in ("online", "busy") or self.leader is None:
                continue
            own = sum(row.node == number for row in self.active.values())
            while own < node.total_slots and (row := next(waiting, None)) is not None:
                row.status, row.node, row.attempt, row.updated = "downloading", number, 1, self.now
                row.reason = self._chosen(number)
                row.done = int(row.total * r.random() * 0.9) if quietly else 0
                self.active[row.id] = row
                own += 1
                if not quietly:
                    self.emit_event(Kind.TASK_STARTED, row)
        wave = 1 + 0.25 * math.sin(self._clock / 13)
        for row in list(self.active.values()):
            if row.status != "downloading":
                del self.active[row.id]
                continue
            limit = 2e6 * (1 + int(row.id[-2:], 16) / 5)
            row.speed = int(max(2e5, limit * wave * r.uniform(0.9, 1.1)))
            row.done = min(row.total, row.done + row.speed)
            if row.done >= row.total and row.node is not None:
                row.status, row.speed, row.updated = "completed", 0, self.now
                del self.active[row.id]
                self.emit_event(Kind.TASK_COMPLETED, row, quietly=quietly)
        for number, node in enumerate(self.nodes):
            busy = [row for row in self.active.values() if row.node == number]
            alive = node.status != "offline"
            status = node.status
            if status in ("online", "busy"):
                status = "busy" if len(busy) >= node.total_slots else "online"
            self.nodes[number] = msgspec.structs.replace(
                node,
                status=status,
                role="leader" if number == self.leader else "voter" if number < 5 else "learner",
                used_slots=len(busy),
                download_speed=sum(row.speed for row in busy) if alive else 0,
                upload_speed=int(15e6 * r.uniform(0.9, 1.3)) if alive and node.tags else 0,
                cpu_usage=min(97, max(3, node.cpu_usage + r.uniform(-4, 4))) if alive else 0,
                disk_free=node.disk_free - sum(row.speed for row in busy) // 40,
                uptime=node.uptime + 1 if alive else node.uptime,
                last_seen=self.now if alive else node.last_seen,
                tasks_left=len(busy),
                waits_for=[row.id for row in busy] if node.drain_until else [],
            )
        self.revision += 1
        if not quietly and r.random() < 0.05 and self.active:
            self._fail(r.choice(list(self.active.values())))

    def emit_event(self, kind: Kind, row: Row | None = None, *, node: NodeResource | None = None, detail: str = "",
             requested_by: str = "", quietly: bool = False) -> None:  # fmt: skip
        """Add a history entry."""
        self.seq += 1
        about = node or (self.nodes[row.node] if row is not None and row.node is not None else None)
        entry = history_entry(
            Entry(
                self.seq, round(self.now.timestamp() * 1000), kind, row.id if row else "", row.name if row else "",
                about.id if about else "", about.name if about else "", requested_by, 1, detail,
            )
        )  # fmt: skip
        self.history.append(entry)
        if not quietly:
            self.on_frame(events.History(entry=entry))

    def lose(self, number: int) -> None:
        """Take a node offline. If it was the leader, another one takes over."""
        node = self.nodes[number]
        self.nodes[number] = msgspec.structs.replace(node, status="offline", download_speed=0, upload_speed=0)
        self.emit_event(Kind.NODE_LOST, node=node)
        for row in self.active.values():
            if row.node == number:
                row.status, row.node, row.speed = "pending", None, 0
        if self.leader == number:
            self.elect(next(i for i, other in enumerate(self.nodes) if other.status != "offline"))

    def back(self, number: int) -> None:
        node = self.nodes[number]
        self.nodes[number] = msgspec.structs.replace(node, status="online")
        self.emit_event(Kind.NODE_BACK, node=node)

    def elect(self, number: int) -> None:
        self.leader, self.term = number, self.term + 1
        self.emit_event(Kind.LEADER_ELECTED, node=self.nodes[number], detail=str(self.term))

    def _chosen(self, number: int) -> str:
        """Return why a node was chosen."""
        node = self.nodes[number]
        reasons = [message("placement.slots", free=1, n=node.total_slots), message("placement.disk", size="1.2 TB")]
        return message("placement.chosen", node=node.name, reasons=reasons)

    # -- API responses

    def resource(self, row: Row) -> TaskResource:
        node = self.nodes[row.node] if row.node is not None else None
        done = row.status == "completed"
        location = None
        if done and node:
            path, online = f"/srv/downloads/{row.name}", node.status != "offline"
            location = LocationResource(node=NamedId(node.id, node.name), path=path, online=online)
        return TaskResource(
            id=row.id, url=row.url, urls=row.asked.urls or [row.url], name=row.name, status=row.status, priority=row.priority,
            worker_id=node.id if node else None, worker_name=node.name if node else None, aria2_gid=row.id,
            out=row.asked.out, dir=row.asked.dir, options={k: str(v) for k, v in row.asked.options.items()},
            checksum=row.asked.checksum, tags=row.tags, prefer_tags={}, node=row.asked.node,
            progress=round(100 * row.done / row.total, 2) if row.total else 0.0, completed_bytes=row.done,
            total_bytes=row.total, download_speed=row.speed, connections=5 if row.speed else 0,
            error_message=to_text(row.error) if row.error and row.status == "failed" else None,
            attempt=row.attempt, max_attempts=5, reason=to_text(row.reason), reason_code=row.reason, failures=row.failures,
            files=[FileResource(path=row.name, length=row.total)] if done else [],
            result=ResultResource(total_bytes=row.total, file_count=1) if done else None,
            locations=[location] if location else [], stored_bytes=row.total if done else 0,
            created_at=row.created, updated_at=row.updated, not_before=row.not_before, needs_link=row.needs_link,
        )  # fmt: skip

    def status(self) -> StatusResource:
        counts: dict[str, int] = {}
        for row in self.tasks.values():
            counts[row.status] = counts.get(row.status, 0) + 1
        slots = sum(node.total_slots for node in self.nodes if node.status != "offline")
        leader = self.nodes[self.leader] if self.leader is not None else None
        return StatusResource(
            node=NamedId(self.nodes[0].id, self.nodes[0].name),
            cluster=ClusterResource(
                id="c1", name="home", mode="open", leader=NamedId(leader.id, leader.name) if leader else None,
                term=self.term, voters=min(5, len(self.nodes)), members=len(self.nodes), has_quorum=leader is not None,
            ),
            active_workers=sum(node.status != "offline" for node in self.nodes), total_tasks=len(self.tasks),
            tasks_by_status=counts, system_load=100 * len(self.active) / slots if slots else 0.0,
            download_speed=sum(node.download_speed for node in self.nodes),
            upload_speed=sum(node.upload_speed for node in self.nodes), version="0.1.0", problems=self.problems,
            revision=self.revision, speed_limit=current_limit(self.settings, week_minute(round(1000 * self.now.timestamp()))),
            slow_mode=is_slow(self.settings, week_minute(round(1000 * self.now.timestamp()))),
        )  # fmt: skip

    def top(self, count: int) -> list[TaskResource]:
        fastest = sorted(self.active.values(), key=lambda row: -row.speed)[:count]
        return [self.resource(row) for row in fastest]

    def found(self, wanted: TaskFilter) -> list[Row]:
        """Return the matching tasks in order of submission."""
        q = wanted.q.casefold()
        tags = [tag.partition("=") for tag in wanted.tag]
        rows: Iterable[Row] = self.tasks.values()
        if wanted.ids:
            rows = [row for i in wanted.ids if (row := self.tasks.get(i))]
        return [
            row
            for row in rows
            if (not wanted.state or row.status in wanted.state)
            and (not wanted.node or (row.node is not None and wanted.node in self._names(row.node)))
            and all(word in f"{row.name} {row.url}".casefold() for word in q.split())
            and all(key in row.tags and (not sep or row.tags[key] == value) for key, sep, value in tags)
        ]

    def _names(self, place: int) -> tuple[str, str]:
        return self.nodes[place].id, self.nodes[place].name

    def do(self, row: Row, action: str) -> None:
        """Run an action on a task. May raise `InvalidTransition`."""
        if action in ("remove", "delete"):
            self.tasks.pop(row.id, None)
            self.active.pop(row.id, None)
            row.status = "removed"
            return
        move = TRANSITIONS[action]
        if row.status not in move.sources:
            reason = message("refused.state", id=row.id, state=row.status, action=action, allowed=sorted(move.sources))
            raise InvalidTransition(reason)
        self.now = datetime.now(UTC)
        row.status, row.updated, row.speed = move.target.value, self.now, 0
        if row.status == "pending":
            row.node, row.reason, row.error = None, "waiting.busy", None
        self.emit_event(ACTION_EVENTS[action], row, requested_by="192.168.1.50")


KEYS: dict[str, Callable[[Row], Any]] = {
    "created": lambda row: row.created,
    "active": lambda row: (row.status == "downloading", row.created),
    "name": lambda row: row.name.casefold(),
    "size": lambda row: row.total,
    "progress": lambda row: row.done / row.total if row.total else 0,
    "speed": lambda row: row.speed,
    "priority": lambda row: ("low", "normal", "high", "urgent").index(row.priority),
    "status": lambda row: row.status,
    "updated": lambda row: row.updated,
    "node": lambda row: (row.node is None, row.node, row.status != "downloading"),
    "tag": lambda row: (not row.tags, sorted(row.tags.items()), row.status != "downloading"),
}
