"""Nodes as rows. `node_row` has what rarely changes, `stats_row` what changes all the time."""

from collections.abc import Iterable
from typing import Any
from urllib.parse import urlsplit

import msgspec

from ariacluster.domain.member import host_port
from ariacluster.messages import message_or_text
from ariacluster.protocol.allowed_networks import LOOPBACK, contains
from ariacluster.protocol.cluster_resources import ClientSetupResource, NamedId, NodeResource
from ariacluster.protocol.task_resources import TaskResource
from ariacluster_ui.presenters.tasks import list_row, short_row

COLORS = 8
"""The number of different node colors in `css/themes.css`."""

DISK_FULL = 0.93
"""The bar of a disk is red if at least this share of it is used."""

DISK_NEARLY_FULL = 0.85
"""The bar of a disk is yellow if at least this share of it is used."""


def node_row(node: NodeResource, *, leader: str | None, color: int) -> dict[str, Any]:
    """Return the facts about a node that rarely change. `leader` is the leader's id, and `color` the number of a color."""
    return {
        "id": node.id,
        "name": node.name,
        "color": color % COLORS,
        "status": node.status,
        "shown_status": node.shown_status,
        "drained_at_start": node.drained_at_start,
        "stop_warnings": node.stop_warnings if node.status == "draining" else [],
        "leader": node.id == leader,
        "role": node.role,
        "address": host_port(node.address, node.port),
        "api_url": node.https_url or f"http://{host_port(node.address, node.port)}",
        "ui_port": node.ui_port,
        "folder": node.download_folder,
        "disk_id": node.disk_id,
        "tags": [f"{key}={value}" if value else key for key, value in sorted(node.tags.items())],
        "tag_origins": node.tag_origins,
        "slots": node.total_slots,
        "down_limit": node.download_limit,
        "up_limit": node.upload_limit,
        "drain_until": node.drain_until.timestamp() if node.drain_until else None,
        "problem": message_or_text(node.problem_code, node.problem_values, node.problem),
        "version": node.version,
        "away": node.away,
        "no_path_to": [other.id for route in node.reached_by if route.network == "none" for other in route.nodes],
        "routes": [
            {"from": route.origin, "text": route.description, "network": route.network} for route in node.reached_by
        ],
    }


def stats_row(node: NodeResource) -> dict[str, Any]:
    """Return a node's load, disk space and uptime.

    The values are rounded, so that the row changes less often: disk space to 10 MB, uptime to minutes, loads to 1 %.
    """
    return {
        "used": node.used_slots,
        "peak": round(node.peak_speed, 3 - len(str(node.peak_speed))),
        "left": node.tasks_left,
        "free": round(node.disk_free, -7),
        "disk": node.disk_total,
        "disks": [
            {
                "dir": disk.dir,
                "free": round(disk.free, -7),
                "total": disk.total,
                "available": disk.available,
                "tone": disk_tone(disk.free, disk.total),
            }
            for disk in node.disks
        ],
        "stored": round(node.stored_bytes, 3 - len(str(node.stored_bytes))),
        "tone": disk_tone(node.disk_free, node.disk_total),
        "cpu": round(node.cpu_usage),
        "mem": round(node.memory_usage),
        "uptime": int(node.uptime) // 60 * 60,
        "seen": round(node.last_seen.timestamp()) if node.last_seen and node.status == "offline" else None,
    }


def node_task_rows(node: NodeResource, tasks: list[TaskResource], now: float) -> list[dict[str, Any]]:
    """Return the rows for the downloads that run on a node.

    While the node drains, return those that hold up the drain instead, each with a `reason`.
    """
    if node.drain_until is None:
        return [short_row(task) for task in tasks if task.status == "downloading" and task.node_id == node.id]
    return [
        short_row(task) | {"reason": _drain_reason(task, node.id, may_finish=node.drain_until.timestamp() > now)}
        for task in tasks
        if task.id in node.waits_for
    ]


def _drain_reason(task: TaskResource, node_id: str, *, may_finish: bool) -> str:
    """Return the message that says why a task holds up a node's drain. `may_finish` is true until the drain's deadline."""
    if task.node_id != node_id:
        return str(list_row(task)["reason"] or "drain.waits.handoff")
    return "drain.waits.finish" if may_finish else "drain.waits.node"


def disk_tone(free: int, total: int) -> str:
    """Return the color of a disk's bar, by how full the disk is: `ok`, `warn` or `error`."""
    used = 1 - free / total if total else 0.0
    if used >= DISK_FULL:
        return "error"
    return "warn" if used >= DISK_NEARLY_FULL else "ok"


def always_on_setup(setup: ClientSetupResource, nodes: Iterable[NodeResource]) -> ClientSetupResource:
    """Return the connection values for aria2 clients, pointed at an always-on node if the answering node sleeps at times.

    A node that gets the files is preferred, because a program often runs next to them.
    """
    servers = [node for node in nodes if node.machine == "server" and node.status != "offline"]
    if not setup.sleeps or not servers:
        return setup
    with_files = {name for folder in setup.folders for name in folder.nodes}
    node = min(servers, key=lambda server: (server.name not in with_files, server.name))
    https = urlsplit(node.https_url)
    return msgspec.structs.replace(
        setup,
        node=NamedId(node.id, node.name),
        host=https.hostname or node.address,
        port=https.port or node.port,
        api_port=https.port or node.port,
        https=bool(node.https_url),
        local_only=contains(LOOPBACK, node.address),
        sleeps=False,
        secret="token",  # A token works on every node, whereas an RPC secret belongs to one.
    )
