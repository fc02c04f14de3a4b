"""Downloads as rows: short ones for the dashboard, longer ones for the list, and all details for the page of one download."""

import itertools
from collections.abc import Mapping, Sequence
from typing import Any

from msgspec.structs import replace

from ariacluster.domain.file_selection import selected_numbers
from ariacluster.domain.member import host_port
from ariacluster.protocol.resources import LiveFile, LiveResource, TaskResource
from ariacluster.protocol.routes import MAX_LIVE_FILES, SORTS
from ariacluster_ui.i18n import message_or_text
from ariacluster_ui.presenters.allowed_actions import ALLOWED_ACTIONS
from ariacluster_ui.presenters.task_limits import LIMITS, limit_text

STATUS_ICONS: dict[str, tuple[str, str]] = {
    "pending": ("clock", "plain"),
    "queued": ("hourglass", "plain"),
    "downloading": ("arrow-down", "accent"),
    "paused": ("pause", "warn"),
    "completed": ("check", "ok"),
    "failed": ("x", "error"),
    "canceled": ("ban", "plain"),
}
"""Icon and tone by status."""

ASSIGNED = ("queued", "downloading", "completed")
"""In these states, `reason` says why the node was chosen; in the others, why the task waits."""

FILE_REASON_PREFIXES = ("copy.", "file_error.")
"""Reason codes with these prefixes describe the files, not the choice of the node."""

LIST_TABS: dict[str, tuple[str, ...]] = {
    "all": (),
    "downloading": ("downloading",),
    "waiting": ("pending", "queued"),
    "paused": ("paused",),
    "completed": ("completed",),
    "failed": ("failed",),
    "canceled": ("canceled",),
}
"""The tabs of the list with the states that each one shows; none means all."""

PAGE_SIZE = 50
DEFAULT_SORTS = dict.fromkeys(LIST_TABS, "-updated") | {
    "all": "-active",
    "downloading": "-active",
    "waiting": "created",
}

MAX_FILES = 240
"""Files of a torrent that are sent to the browser, with their total number."""

MAX_CELLS = 240
"""Cells in the picture of the pieces."""

CELL_LEVELS = 9
"""A cell stands for many pieces. It shows in this many steps how many of them are complete."""


def short_row(task: TaskResource) -> dict[str, Any]:
    return {
        "id": task.id,
        "name": task.name,
        "node": task.worker_id,
        "done": task.completed_bytes,
        "total": task.total_bytes,
        "speed": task.download_speed,
        "percent": task.progress,
    }


def list_row(task: TaskResource) -> dict[str, Any]:
    """`reason`: why the task waits, or what went wrong. Why its node was chosen is on the task's own page."""
    stored = task.status == "completed" and not task.reason_code.startswith(FILE_REASON_PREFIXES)
    chosen = stored or task.reason_code.startswith("placement.")
    return short_row(task) | {
        "status": task.status,
        "kind": kind_of(task),
        "tags": _tags(task),
        "connections": task.connections,
        "priority": task.priority,
        "reason": "" if chosen else message_or_text(task.reason_code, task.error_message or task.reason),
        "locations": _locations(task),
        "updated": round(task.updated_at.timestamp()),
        "file_count": task.result.file_count if task.result else 0,
    }


def detail_row(task: TaskResource) -> dict[str, Any]:
    files_are_gone = task.reason_code == "file_error.node_removed"
    icon, tone = STATUS_ICONS.get(task.status, ("info", "plain"))
    return short_row(task) | {
        "status": task.status,
        "icon": icon,
        "tone": tone,
        "kind": kind_of(task),
        "priority": task.priority,
        "tags": _tags(task),
        "only_node": task.node,
        "reason": message_or_text(task.reason_code, task.error_message or task.reason),
        "assigned": task.status in ASSIGNED
        and task.worker_id is not None
        and not task.reason_code.startswith(FILE_REASON_PREFIXES),
        "locations": _locations(task),
        "advice": _advice(task),
        "connections": task.connections,
        "attempt": task.attempt,
        "max_attempts": task.max_attempts,
        "links": task.urls,
        "secrets": task.secrets,
        "options": [[key, value] for key, value in sorted(task.options.items()) if key not in LIMITS],
        "limits": [[name, limit_text(name, task.options)] for name in LIMITS if name in task.options],
        "checksum": task.checksum,
        "info_hash": task.info_hash,
        "dir": task.dir,
        "files": [[file.path, file.length] for file in task.files],
        "file_count": task.result.file_count if task.result else 0,
        "failures": [
            {
                "attempt": failure.attempt,
                "node": failure.worker_name,
                "at": round(failure.at.timestamp()),
                "code": failure.aria2_code,
                "text": message_or_text(failure.message_code, failure.message),
            }
            for failure in reversed(task.failures)
        ],
        "created": round(task.created_at.timestamp()),
        "updated": round(task.updated_at.timestamp()),
        "not_before": round(task.not_before.timestamp()) if task.not_before else None,
        "actions": ["retry", "remove"] if files_are_gone else list(ALLOWED_ACTIONS.get(task.status, ("remove",))),
    }


def live_row(live: LiveResource) -> dict[str, Any]:
    """Pieces, files and servers of a running download."""
    return {
        "running": live.running,
        "cells": piece_cells(live.pieces, live.piece_count),
        "pieces": live.piece_count,
        "piece_length": live.piece_length,
        "files": [[file.path, file.length, file.completed, file.selected] for file in live.files[:MAX_FILES]],
        "file_count": len(live.files),
        "peers": [
            [host_port(peer.address, peer.port), peer.seeder, peer.speed, peer.upload_speed] for peer in live.peers
        ],
        "trackers": live.trackers,
        "selectable": 1 < len(live.files) < MAX_LIVE_FILES and live.files[0].number > 0,
        "seeders": live.seeders,
        "up": live.upload_speed,
        "uploaded": live.uploaded,
        "servers": [[server.uri, server.speed] for server in live.servers[:32] if "://" in server.uri],
    }


def with_selection(files: Sequence[LiveFile], task: TaskResource) -> list[LiveFile]:
    """Return the files as the task selects them now."""
    selected = selected_numbers(task.options, max((file.number for file in files), default=0))
    return [replace(file, selected=not file.number or file.number in selected) for file in files]


def piece_cells(pieces: str, count: int) -> str:
    """Turn aria2's bitfield (hex, the first piece is the highest bit) into at most `MAX_CELLS` digits from 0 to 8.

    Returns an empty string if the bitfield is invalid.
    """
    try:
        bits = "".join(f"{byte:08b}" for byte in bytes.fromhex(pieces))[:count]
    except ValueError:
        return ""
    if not count or len(bits) < count:
        return ""
    number = min(MAX_CELLS, count)
    edges = [round(index * count / number) for index in range(number + 1)]
    parts = (bits[begin:end] for begin, end in itertools.pairwise(edges))
    return "".join(str(part.count("1") * (CELL_LEVELS - 1) // len(part)) for part in parts)


def kind_of(task: TaskResource) -> str:
    """Return `torrent`, `metalink`, `magnet`, or the scheme of the first link."""
    return task.document or (task.url.partition(":")[0] if task.url else "")


def changed_rows(before: Mapping[str, dict[str, Any]], now: Mapping[str, dict[str, Any]]) -> list[dict[str, Any]]:
    """Return the id and the changed fields of every row that is new or different."""
    changes = []
    for task_id, row in now.items():
        old = before.get(task_id)
        changed = row if old is None else {name: value for name, value in row.items() if old[name] != value}
        if changed:
            changes.append({"id": task_id, **changed})
    return changes


def list_query(view: Mapping[str, Any]) -> dict[str, Any]:
    """Turn the view in a URL into arguments of `NodeClient.page`. Invalid values are ignored."""
    tab = show if (show := str(view.get("show"))) in LIST_TABS else "all"
    sort = str(view.get("sort"))
    page = str(view.get("page") or "1")
    number = int(page) if page.isascii() and page.isdigit() and len(page) < 7 else 1
    return {
        "states": LIST_TABS[tab],
        "node": str(view.get("node") or ""),
        "tags": [tag] if (tag := str(view.get("tag") or "")) else [],
        "q": str(view.get("q") or "")[:200],
        "sort": sort if sort.removeprefix("-") in SORTS else DEFAULT_SORTS[tab],
        "offset": (max(1, number) - 1) * PAGE_SIZE,
        "limit": PAGE_SIZE,
    }


def _advice(task: TaskResource) -> dict[str, Any] | None:
    """Return what may repair a failed download: the code of a sentence, and actions with the most likely one first."""
    if task.login_host:
        return {"text": "task.advice.trust", "actions": ["trust"]}
    if task.can_keep:
        return {"text": "task.advice.keep", "actions": ["relink", "keep"]}
    if task.needs_link:
        return {"text": "task.advice.link", "actions": ["relink"]}
    return {"text": "task.advice.retry", "actions": ["retry"]} if task.status == "failed" else None


def _locations(task: TaskResource) -> list[dict[str, str]]:
    return [{"node": place.node.id, "path": place.path} for place in task.locations]


def _tags(task: TaskResource) -> list[str]:
    return [f"{key}={value}" for key, value in sorted(task.tags.items())]
