"""Completed downloads as rows of the Files page."""

from collections.abc import Mapping
from typing import Any

from ariacluster.domain.file_types import FILE_TYPES
from ariacluster.protocol.resources import TaskResource
from ariacluster.units import parse_size
from ariacluster_ui.presenters.allowed_actions import ALLOWED_ACTIONS, allowed_actions
from ariacluster_ui.presenters.tasks import list_query, list_row

FILE_ACTIONS = {"completed": [action for action in ALLOWED_ACTIONS["completed"] if action != "remove"]}


def file_query(view: Mapping[str, Any]) -> dict[str, Any]:
    """Like `list_query`, with `type` and `size`. `node` is any node that has the files."""
    files = {
        "file_type": view["type"] if view.get("type") in FILE_TYPES else "",
        "min_size": parse_size(str(view.get("size"))) or 0,
        "stored_on": str(view.get("node") or ""),
    }
    return list_query({**view, "show": "completed", "node": ""}) | {"files": files}


def file_row(task: TaskResource) -> dict[str, Any]:
    actions = [action for action in allowed_actions(task) if action != "remove"]
    return list_row(task) | {"type": task.file_type or "other", "actions": actions}
