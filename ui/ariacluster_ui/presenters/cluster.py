"""The state of the cluster that every page shows, and its problems, the worst first."""

from collections.abc import Mapping
from typing import Any

from ariacluster.protocol.resources import NodeResource, StatusResource
from ariacluster_ui.i18n import message_or_text

WAITING = ("pending", "queued")
MAX_PROBLEMS = 6


def summary(status: StatusResource, nodes: Mapping[str, NodeResource]) -> dict[str, Any]:
    """Slots and disk space are those of the online nodes that download."""
    online = [node for node in nodes.values() if node.status != "offline"]
    workers = [node for node in online if not node.witness]
    counts = status.tasks_by_status
    leader = status.cluster.leader
    return {
        "node": {"id": status.node.id, "name": status.node.name},
        "version": status.version,
        "cluster": status.cluster.name,
        "mode": status.cluster.mode,
        "leader": {"id": leader.id, "name": leader.name} if leader else None,
        "term": status.cluster.term,
        "voters": status.cluster.voters,
        "nodes_online": len(online),
        "nodes_total": len(nodes),
        "down": status.download_speed,
        "up": status.upload_speed,
        "tasks_total": status.total_tasks,
        "tasks_by_status": counts,
        "tasks_waiting": sum(counts.get(state, 0) for state in WAITING),
        "slots_used": sum(min(node.used_slots, node.total_slots) for node in workers),
        "slots_total": sum(node.total_slots for node in workers),
        "speed_limit": status.speed_limit,
        "slow_mode": status.slow_mode,
        "disk_free": sum(node.disk_free for node in workers),
        "disk_total": sum(node.disk_total for node in workers),
        "problems": problems(status, nodes),
    }


def problems(status: StatusResource, nodes: Mapping[str, NodeResource]) -> list[dict[str, Any]]:
    """Return at most `MAX_PROBLEMS` problems; the last one then counts the rest.

    Each has `tone` (error, warn), `icon`, `to` (path of a page, or None), and either `text`, a message of the node, or `key`
    and `values` of a text that the browser translates. `name` is the part of it that is printed in bold.
    """
    found: list[dict[str, Any]] = []
    quorum = status.cluster.has_quorum
    if status.cluster.leader is None:
        key = "problem.no_leader" if quorum else "problem.no_quorum"
        found.append({"tone": "error", "icon": "crown", "key": key, "to": "/nodes"})
    offline = sorted((node for node in nodes.values() if node.status == "offline"), key=lambda node: node.name)
    if offline:
        found.append({"tone": "error", "icon": "cloud-off"} | _offline(offline, quorum=quorum))
    codes = status.problem_codes if len(status.problem_codes) == len(status.problems) else status.problems
    found += [_reported(text, code, nodes) for text, code in zip(status.problems, codes, strict=True)]
    if len(found) > MAX_PROBLEMS:
        rest = len(found) - MAX_PROBLEMS + 1
        more = {"tone": "warn", "icon": "info", "key": "problem.more", "values": {"n": rest}, "to": "/nodes"}
        found[MAX_PROBLEMS - 1 :] = [more]
    return found


def _offline(nodes: list[NodeResource], *, quorum: bool) -> dict[str, Any]:
    """Describe the offline nodes. The text differs without a quorum, because their downloads can't move then."""
    if len(nodes) > 1:
        key = "problem.offline_many" if quorum else "problem.offline_many_no_quorum"
        values = {"n": len(nodes), "nodes": [node.name for node in nodes]}
        return {"key": key, "values": values, "to": "/nodes?show=offline"}
    [node] = nodes
    key = "problem.offline" if quorum else "problem.offline_no_quorum"
    if node.witness:
        key = "problem.offline_witness"
    return {"key": key, "values": {"node": node.name}, "name": node.name, "to": f"/nodes/{node.id}"}


def _reported(text: str, code: str, nodes: Mapping[str, NodeResource]) -> dict[str, Any]:
    """A problem that the node reports. Link to the node whose name it begins with."""
    problem = {
        "tone": "warn",
        "icon": "triangle-alert",
        "text": message_or_text(code, text.replace("`", "")),
        "to": None,
    }
    matches = [node for node in nodes.values() if text.startswith(f"{node.name} ")]
    if matches:
        node = max(matches, key=lambda node: len(node.name))
        problem |= {"name": node.name, "to": f"/nodes/{node.id}"}
    return problem
