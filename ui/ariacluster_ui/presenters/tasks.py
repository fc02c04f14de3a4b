"""Downloads as rows: short ones for the dashboard, longer ones for the list, and all details for the page of one download."""

import itertools
from collections.abc import Mapping, Sequence
from typing import Any

import msgspec

from ariacluster.domain.aria2_options import KEEP_PAGE, TRUSTED_HOSTS
from ariacluster.domain.causes import Cause, cause_of, quoted_cause
from ariacluster.domain.documents.file_selection import PAUSE_METADATA, SELECT_FILE
from ariacluster.domain.member import host_port
from ariacluster.domain.task import ATTENTION, INTACT, Trouble
from ariacluster.messages import message_or_text
from ariacluster.protocol.cluster_resources import MAX_FLOW_TASKS
from ariacluster.protocol.routes import SORTS
from ariacluster.protocol.task_resources import (
    LiveResource,
    LocationResource,
    SkippedResource,
    SyncScheduleResource,
    TaskResource,
    TransferResource,
)
from ariacluster_ui.i18n import t
from ariacluster_ui.presenters.allowed_actions import allowed_actions, waits_for_delivery
from ariacluster_ui.presenters.logins import refusal_in
from ariacluster_ui.presenters.task_limits import LIMITS, limit_text

OPTIONS_WITH_CONTROLS = frozenset({*LIMITS, KEEP_PAGE, PAUSE_METADATA, SELECT_FILE, TRUSTED_HOSTS})
"""The aria2 options that the page of a download doesn't list by name.

The web app's own fields set them, so users don't know their names. Any other option is shown as it was typed.
"""

STATUS_ICONS: dict[str, tuple[str, str]] = {
    "pending": ("clock", "plain"),
    "queued": ("hourglass", "plain"),
    "downloading": ("arrow-down", "accent"),
    "delivering": ("arrow-right", "seeding"),
    "paused": ("pause", "warn"),
    "completed": ("check", "ok"),
    "failed": ("x", "error"),
    "canceled": ("ban", "plain"),
}
"""The icon and the tone (a color) of each status of a download."""

LIST_TABS: dict[str, tuple[str, ...]] = {
    "all": (),
    ATTENTION: (ATTENTION,),
    "downloading": ("downloading",),
    "delivering": ("delivering",),
    "waiting": ("pending", "queued"),
    "paused": ("paused",),
    "completed": (INTACT,),
    "failed": ("failed",),
    "canceled": ("canceled",),
}
"""The statuses that each tab of the list shows. An empty tuple means all."""

PAGE_SIZE = 50
MAX_SEARCH_CHARS = 200
DEFAULT_SORTS = dict.fromkeys(LIST_TABS, "-updated") | {
    "all": "-active",
    "downloading": "-active",
    "waiting": "created",
}
"""The sort order of each tab of the list, unless the user chooses another. A `-` reverses an order."""

MAX_FILES = 240
"""The most files of a download that are sent to the browser. It also gets their total number."""

MAX_CELLS = 240
"""The most cells in the picture of a download's pieces. With more pieces, each cell stands for several."""

CELL_LEVELS = 9
"""The number of shades in which a cell of the pieces' picture shows how many of its pieces are complete."""


def short_row(task: TaskResource) -> dict[str, Any]:
    """Return the name, node, progress and speed of a task.

    A task that is delivering shows the progress of its running transfers, or 100 % while it waits for its target.
    A task that is `verifying` shows the progress of that check.
    """
    done, speed, percent = task.shown_bytes, task.download_speed, task.shown_progress
    if task.has_lost_files:
        done, percent = 0, 0
    elif waits_for_delivery(task):
        done, speed, percent = task.total_bytes, 0, 100
    elif task.shown_status == "delivering" and not task.group:
        moving = [transfer for transfer in task.transfers if not transfer.reason]
        moved_bytes = sum(transfer.completed_bytes for transfer in moving)
        percent = _percent(moved_bytes, sum(transfer.total_bytes for transfer in moving))
        done = round(task.total_bytes * percent / 100)
        speed = sum(transfer.speed for transfer in moving) // max(1, len(moving))
    return {
        "id": task.id,
        "name": task.name,
        "node": task.node_id,
        "done": done,
        "total": task.total_bytes,
        "speed": speed,
        "percent": percent,
        "verifying": task.verifying,
    }


def dashboard_row(task: TaskResource) -> dict[str, Any]:
    """Return a task as a row of the dashboard's list: `short_row` with what it waits for, and where it is delivered."""
    details = {
        "status": task.status,
        "reason": _reason(task),
        "delivery": _delivery_row(task),
        "receivers": [transfer.node.name for transfer in task.transfers if transfer.speed],
    }
    # These rows are sent whole every second, so empty details are left out.
    return short_row(task) | {name: value for name, value in details.items() if value}


def list_row(task: TaskResource) -> dict[str, Any]:
    """Return a task as a row of the list of downloads: `short_row` with its status, reason, copies and actions."""
    reason = _reason(task)
    if task.file_choice == "ready" or (task.file_choice and not reason):
        reason = f"task.choice.{task.file_choice}"
    return short_row(task) | {
        "status": task.status,
        "kind": kind_of(task),
        "tags": _tags(task),
        "connections": task.connections,
        "priority": task.priority,
        "reason": reason,
        "node_reason": _node_reason(task),
        "seeding": _seeding_row(task) if task.seeding else None,
        "attention": task.attention,
        "delivery": _delivery_row(task),
        "unsynced": task.unsynced,
        "lost": task.has_lost_files,
        "copies": copy_rows(task),
        "actions": allowed_actions(task),
        "updated": round(task.updated_at.timestamp()),
        "sync_every": task.group.sync.every if task.group and task.group.sync else None,
        "file_count": task.result.file_count if task.result else 0,
        "internet_bytes": task.internet_bytes,
        "home_bytes": task.home_bytes,
        "group": _group_row(task),
    }


def detail_row(task: TaskResource) -> dict[str, Any]:
    """Return everything that the page of a download shows about the task itself, without its live details."""
    icon, tone = STATUS_ICONS.get(task.status, ("info", "plain"))
    # A group normally shows the nodes that keep it. But while it waits for a target that is not in the cluster, those nodes
    # hold it only for the time being, so it shows the target.
    lacks_target = task.status == "delivering" and not task.transfers
    return short_row(task) | {
        "status": task.status,
        "icon": icon,
        "tone": tone,
        "priority": task.priority,
        "tags": _tags(task),
        "only_node": task.pinned_node_name,
        "unsynced": task.unsynced,
        "lost": task.has_lost_files,
        "reason": _reason(task) or _node_reason(task),
        "delivery": _delivery_row(task),
        "copies": copy_rows(task),
        "wanted_copies": task.copies,
        "deliver_to": None if task.group and not lacks_target else task.deliver_to_name,
        "keepers": [node.name for node in task.group.keepers] if task.group else [],
        "advice": _advice(task),
        "seeding": _seeding_row(task),
        "file_choice": task.file_choice,
        "links": task.urls,
        "secrets": task.secrets,
        "options": [[key, value] for key, value in sorted(task.options.items()) if key not in OPTIONS_WITH_CONTROLS],
        "trusted_hosts": task.options.get(TRUSTED_HOSTS),
        "limits": [[name, limit_text(name, task.options)] for name in LIMITS if name in task.options],
        "checksum": task.checksum,
        "actual_checksum": task.actual_checksum,
        "info_hash": task.info_hash,
        "dir": f"{task.dir}/{task.name}".lstrip("/") if task.group else task.dir,
        "skipped": skipped_rows(task.group.skipped) if task.group else [],
        "source": task.group and {name: getattr(task.group, name) for name in ("revision", "include", "exclude")},
        "cache_problem": cache_problem(task),
        "sync": _sync_row(task.group.sync) if task.group and task.group.sync else None,
        "files": [[file.path, file.length] for file in task.files],
        "file_count": task.result.file_count if task.result else 0,
        "internet_bytes": task.internet_bytes,
        "home_bytes": task.home_bytes,
        "group": _group_row(task),
        "failures": [
            {
                "attempt": None if failure.is_connection_failure else failure.attempt,
                "node": failure.node_name,
                "at": round(failure.at.timestamp()),
                "text": message_or_text(failure.message_code, failure.message_values, failure.message),
                "detail": failure.detail,
            }
            for failure in reversed(task.shown_failures)
        ],
        "created": round(task.created_at.timestamp()),
        "updated": round(task.updated_at.timestamp()),
        "shared_until": round(task.shared_until.timestamp()) if task.shared_until else None,
        "not_before": round(task.not_before.timestamp()) if task.not_before else None,
        "actions": allowed_actions(task),
    }


def copy_rows(task: TaskResource) -> list[dict[str, Any]]:
    """Return a row for each copy of the task's files, followed by one for each transfer to a node.

    Some of the keys are these:
        state: A key of `COPY_STATES` in `files/copies.js`.
        intact: Whether the node can send the files while it is online.
        percent: The progress, only while the files are copied or verified.
    """

    def row(copy: LocationResource | TransferResource, state: str) -> dict[str, Any]:
        return {
            "node": copy.node.id,
            "state": state,
            "reason": message_or_text(copy.reason_code, copy.reason_values, copy.reason),
        }

    rows = []
    for place in (*task.locations, *task.damaged, *(place for place in task.partial if task.result)):
        state = "temporary" if place.temporary and place.status != "dropping" else place.status
        rows.append(row(place, state) | {"path": place.path, "intact": place.status in ("stored", "dropping")})
        if place.verifying and place.online:
            rows[-1] |= {"state": "verifying", "percent": _percent(place.verified_bytes, task.total_bytes)}
    for transfer in task.transfers:
        rows.append(row(transfer, transfer.status))
        if transfer.verifying:
            rows[-1] |= {"state": "verifying", "percent": _percent(transfer.verified_bytes, transfer.total_bytes)}
        elif transfer.status == "running":
            done, total = transfer.completed_bytes, transfer.total_bytes
            rows[-1] |= {"percent": _percent(done, total), "done": done, "total": total, "speed": transfer.speed}
    return rows


def live_row(live: LiveResource, published: Sequence[tuple[str, int]] = (), search: str = "") -> dict[str, Any]:
    """Return a download's pieces, files, peers and servers for its page.

    Only files whose path has all words of `search` are listed, the selected ones first. `published` has the path and size of
    each finished file.
    """
    words = set(search[:MAX_SEARCH_CHARS].lower().split())

    def matches(path: str) -> bool:
        return all(word in path.lower() for word in words)

    files = sorted((file for file in live.files if matches(file.path)), key=lambda file: not file.selected)
    finished = [[path, length, number] for number, (path, length) in enumerate(published, 1) if matches(path)]
    match_count = len(finished) if published else len(files)
    return {
        "running": live.running,
        "cells": piece_cells(live.pieces, live.piece_count),
        "pieces": live.piece_count,
        "piece_length": live.piece_length,
        "files": [[file.path, file.length, file.completed, file.selected] for file in files[:MAX_FILES]],
        "file_count": live.file_count,
        "published": finished[:MAX_FILES],
        "match_count": match_count if words else None,
        "peers": [
            [host_port(peer.address, peer.port), peer.seeder, peer.speed, peer.upload_speed] for peer in live.peers
        ],
        "nodes": msgspec.to_builtins(live.nodes),
        "trackers": live.trackers,
        "selectable": len(live.files) > 1 and live.files[0].number > 0,
        "seeders": live.seeders,
        "up": live.upload_speed,
        "uploaded": live.uploaded,
        "servers": [[server.uri, server.speed] for server in live.servers[:32] if "://" in server.uri],
    }


def file_list_warnings(live: LiveResource) -> list[str]:
    """Return a warning if the torrent has more files than the node has listed."""
    return [t("task.choose_files.cut", n=len(live.files))] if live.file_count > len(live.files) else []


def piece_cells(pieces: str, count: int) -> str:
    """Turn aria2's bitfield of `count` pieces into at most `MAX_CELLS` digits, from 0 (none complete) to 8 (all complete).

    `pieces` is hexadecimal, and the first piece is the highest bit. Returns an empty string if it is invalid.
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
    """Return the kind of a download: `group`, `torrent`, `metalink`, `magnet`, or the scheme of its first link."""
    if task.group:
        return "group"
    if task.info_hash:
        return "torrent"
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
    """Turn the URL parameters of the list into arguments of `NodeClient.page`. Invalid values are ignored.

    In the tab of completed downloads, the filter `node` matches any node that has the files.
    """
    node = str(view.get("node") or "")
    tag = str(view.get("tag") or "")
    show = str(view.get("show"))
    tab = show if show in LIST_TABS else "all"
    sort = str(view.get("sort"))
    page = str(view.get("page") or "1")
    number = int(page) if page.isascii() and page.isdigit() and len(page) < 7 else 1
    node_filter: dict[str, Any] = {"node": node}
    if node and tab == "completed":
        node_filter = {"node": "", "files": {"stored_on": node}}
    return {
        "states": LIST_TABS[tab],
        **node_filter,
        "tags": [tag] if tag else [],
        "ids": [task_id for task_id in str(view.get("ids") or "").split(",") if task_id][:MAX_FLOW_TASKS],
        "q": str(view.get("q") or "")[:MAX_SEARCH_CHARS],
        "sort": sort if sort.removeprefix("-") in SORTS else DEFAULT_SORTS[tab],
        "offset": (max(1, number) - 1) * PAGE_SIZE,
        "limit": PAGE_SIZE,
    }


def node_of_view(query: Mapping[str, Any]) -> str:
    """Return the node that a result of `list_query` is filtered by, or an empty string."""
    return str(query["node"] or query.get("files", {}).get("stored_on", ""))


def skipped_rows(skipped: SkippedResource) -> list[dict[str, Any]]:
    """Return the entries that a folder's listing has skipped, with their reasons, as rows for `GroupChanges.vue`.

    One row has those that keep the group from being completed, and another has the rest.
    """
    rows = []
    for kind, count in (("blocking", skipped.blocking_count), ("skipped", skipped.count - skipped.blocking_count)):
        entries = [entry for entry in skipped.entries if entry.is_blocking == (kind == "blocking")]
        paths = [entry.path or "." for entry in entries]
        reasons = [message_or_text(entry.reason_code, entry.reason_values, entry.reason) for entry in entries]
        if count:
            rows.append({"kind": kind, "count": count, "size": 0, "paths": paths, "reasons": reasons})
    return rows


def _group_row(task: TaskResource) -> dict[str, Any] | None:
    """Return the counts of a group's files, or None if the task is not a group."""
    if (group := task.group) is None:
        return None
    row = {"count": group.file_count, "states": group.files_by_status, "unsized": group.unsized_count}
    return row | {"kept": True} if any(place.kept_files for place in task.locations) else row


def _seeding_row(task: TaskResource) -> dict[str, Any] | None:
    """Return the state of a downloaded torrent's seeding, with its messages; None for any other task."""
    if (details := task.seeding_details) is None:
        return None
    return {
        "status": task.seeding,
        "seconds": details.seconds,
        "text": message_or_text(details.text_code, details.text_values, details.text),
        "note": message_or_text(details.note_code, details.note_values, details.note),
    }


def _sync_row(sync: SyncScheduleResource) -> dict[str, Any]:
    return {
        "every": sync.every,
        "replaces": sync.replaces,
        "checked": round(sync.checked_at.timestamp()),
        "next": round(sync.next_check_at.timestamp()) if sync.next_check_at else None,
        "problem": message_or_text(sync.problem_code, sync.problem_values, sync.problem),
    }


def cache_problem(task: TaskResource) -> str:
    """Return the message that says why a model is not linked into the cache of Hugging Face, or an empty string."""
    group = task.group
    return message_or_text(group.cache_problem_code, group.cache_problem_values, group.cache_problem) if group else ""


def _delivery_row(task: TaskResource) -> dict[str, Any] | None:
    """Return where the files of a task with the status `delivering` go, or None for any other task.

    `targets` has values of `deliver_to`, and `waits` is true while no transfer runs.
    """
    if task.status != "delivering":
        return None
    targets = [transfer.node.name for transfer in task.transfers] or [task.deliver_to_name or ""]
    return {"targets": targets, "waits": waits_for_delivery(task)}


def _node_reason(task: TaskResource) -> str:
    """Return the message that says why the task's node was chosen, or an empty string if the task has another reason."""
    if cause_of(task.reason_code) is not Cause.NODE_CHOSEN:
        return ""
    return message_or_text(task.reason_code, task.reason_values, task.reason)


def _reason(task: TaskResource) -> str:
    """Return the message that says why the task waits or what went wrong, or an empty string."""
    cause = cause_of(task.reason_code)
    if cause in (Cause.NODE_CHOSEN, Cause.COPYING):
        return ""
    if task.seeding_details and task.seeding_details.text == task.reason:
        return ""  # `_seeding_row` has this sentence.
    if cause is Cause.COPY_BLOCKED and task.transfers:
        # The page already names the node, so show only why it waits.
        blocked = max(task.transfers, key=lambda transfer: transfer.reachable)
        is_obvious = cause_of(blocked.reason_code) is Cause.NODE_OFFLINE
        return "" if is_obvious else message_or_text(blocked.reason_code, blocked.reason_values, blocked.reason)
    if task.has_lost_files and task.damaged:
        # The task's own reason would also advise a retry, for which the page has a button.
        copy = task.damaged[0]
        return message_or_text(copy.reason_code, copy.reason_values, copy.reason)
    reason = message_or_text(task.reason_code, task.reason_values, task.error_message or task.reason)
    return refusal_in(reason) or reason


def _advice(task: TaskResource) -> dict[str, Any] | None:
    """Return what may repair a failed download: the code of a sentence, and actions with the most likely one first."""
    if task.is_folder_link:
        return {"text": "task.advice.folder", "actions": ["add_folder", "keep"]}
    if task.has_lost_files:
        return {"text": "task.advice.lost", "actions": ["sync" if task.is_synced else "redownload", "remove"]}
    if task.refused_key:
        return {"text": "task.advice.accept_key", "actions": ["accept_key"]}
    if task.login_host:
        return {"text": "task.advice.trust", "actions": ["trust"]}
    if task.awaited_login and refusal_in(message_or_text(task.reason_code, task.reason_values, task.reason)):
        return {"text": "task.advice.renew_login", "actions": ["log_in"]}
    if task.group:
        return _group_advice(task)
    if task.needs_login:
        actions = ["log_in", "relink", "keep"] if task.can_keep else ["log_in", "relink"]
        return {"text": "task.advice.log_in", "actions": actions}
    if task.can_keep:
        return {"text": "task.advice.keep", "actions": ["relink", "keep"]}
    if task.can_correct_checksum:
        return {"text": "task.advice.checksum", "actions": ["correct_checksum", "retry"]}
    if task.needs_link:
        return {"text": "task.advice.link", "actions": ["relink"]}
    text = "task.advice.retry" if task.data_node else "task.advice.start_over"
    return {"text": text, "actions": ["retry"]} if task.status == "failed" else None


def _group_advice(task: TaskResource) -> dict[str, Any] | None:
    """Return what may repair a failed or outdated group, in the form of `_advice`, or None if it needs no repair."""
    cause = cause_of(task.reason_code)
    has_other_commit = Cause.OTHER_COMMIT in (cause, quoted_cause(task.reason_values.get("error")))
    if has_other_commit or cause is Cause.UPDATE_CANCELED:
        return {"text": "task.advice.update_model", "actions": ["replace_changed"]}
    if task.attention == Trouble.OUTDATED and task.group and task.group.sync and task.group.sync.problem:
        action = "replace_changed" if cause is Cause.SOURCE_CHANGED else "sync"
        return {"text": "task.advice.outdated", "actions": [action, "edit_schedule"]}
    if task.status != "failed":
        return None
    actions = [action for action in allowed_actions(task) if action in ("retry", "exclude_failed")]
    if task.can_keep:
        actions.append("keep")
    if "accept_skipped" in allowed_actions(task):
        return {"text": "task.advice.skipped", "actions": ["sync", "accept_skipped"]}
    if task.needs_login:
        return {"text": "task.advice.log_in", "actions": ["log_in", *actions]}
    return {"text": "task.advice.retry", "actions": actions}


def _percent(done: int, total: int) -> float:
    return min(100.0, round(100 * done / total, 2)) if total else 0.0


def _tags(task: TaskResource) -> list[str]:
    return [f"{key}={value}" for key, value in sorted(task.tags.items())]
