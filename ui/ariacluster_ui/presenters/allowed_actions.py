"""The actions on downloads: which there are, when each is allowed, and which tasks of a list an action applies to."""

from collections.abc import Mapping
from typing import Any, NamedTuple

from ariacluster.domain.errors import InvalidTransition
from ariacluster.domain.task import ATTENTION, INTACT
from ariacluster.protocol.error_documents import error_from
from ariacluster.protocol.requests import TaskFilter
from ariacluster.protocol.task_resources import BulkResult, GroupResource, TaskResource
from ariacluster_ui.i18n import translate


class Action(NamedTuple):
    """`task.do.NAME` is its label in the language files, `task.done.NAME` and `tasks.done.NAME` what is said afterwards."""

    icon: str
    next_status: str = ""
    """Shown at once, until the node reports the new status."""
    undo: str = ""
    """The action that reverts it."""
    final: bool = False
    """Deletes data and can't be reverted: ask first."""
    delayed: bool = False
    """For selected rows, don't ask but wait some seconds, while the user can undo it."""
    form: bool = False
    """Opens a dialog with a form."""
    bulk: bool = True
    """Works for many downloads at once."""
    request: str = ""
    """Its name in the API, if that differs."""


ACTIONS: dict[str, Action] = {
    "resume": Action("play", next_status="pending", undo="pause"),
    "pause": Action("pause", next_status="paused", undo="resume"),
    "retry": Action("rotate-ccw", next_status="pending"),
    "redownload": Action("rotate-ccw", request="retry"),
    "keep_here": Action("check", bulk=False),
    "save_to": Action("hard-drive", form=True),
    "move": Action("move", form=True),
    "verify": Action("shield"),
    "edit": Action("pencil", form=True),
    "relink": Action("link", form=True, bulk=False),
    "sync": Action("refresh-cw", form=True, bulk=False),
    "replace_changed": Action("refresh-cw", form=True, bulk=False),
    "edit_schedule": Action("clock", form=True, bulk=False),
    "exclude_failed": Action("check", form=True, bulk=False),
    "accept_skipped": Action("check", form=True, bulk=False),
    "add_folder": Action("folder", form=True, bulk=False),
    "keep": Action("check", bulk=False),
    "log_in": Action("log-in", form=True, bulk=False),
    "trust": Action("log-in", form=True, bulk=False),
    "cancel": Action("ban", final=True),
    "cancel_copies": Action("ban", bulk=False, request="cancel"),
    "resume_seeding": Action("play", bulk=False, request="resume"),
    "stop_seeding": Action("ban", bulk=False, request="stop-seeding"),
    "remove": Action("list-x", final=True, delayed=True),
    "delete": Action("trash-2", final=True),
    "share": Action("external-link", form=True, bulk=False),
}
"""In the order of the buttons for selected downloads."""

ALLOWED_ACTIONS: dict[str, tuple[str, ...]] = {
    "pending": ("pause", "edit", "save_to", "move", "relink", "cancel", "remove"),
    "queued": ("pause", "edit", "save_to", "move", "relink", "cancel", "remove"),
    "downloading": ("pause", "edit", "save_to", "move", "relink", "cancel", "remove"),
    "delivering": ("save_to", "cancel", "verify", "remove", "delete"),
    "paused": ("resume", "edit", "save_to", "relink", "cancel", "remove"),
    "failed": ("retry", "relink", "remove"),
    "canceled": ("retry", "remove"),
    "completed": ("share", "save_to", "verify", "remove", "delete"),
}
"""By status, the most common action first. `keep` and `trust` are offered only with the failures that they repair."""

LIST_ACTIONS = ALLOWED_ACTIONS | {ATTENTION: ("retry", "remove"), INTACT: ALLOWED_ACTIONS["completed"]}
"""The actions for all downloads that a filter by status selects."""

GROUP_ACTIONS = (
    *(
        "pause",
        "resume",
        "redownload",
        "keep_here",
        "retry",
        "exclude_failed",
        "accept_skipped",
        "cancel_copies",
        "sync",
        "log_in",
        "edit",
    ),
    *("share", "save_to", "verify", "edit_schedule", "cancel", "remove", "delete"),
)
"""All that a group can have, the most common action first."""

MAX_EXCLUDED_FILES = 100
"""A group can be completed without this many failed files. Each becomes a pattern, and their total length is limited."""


def allowed_actions(task: TaskResource) -> list[str]:
    """Return the actions that the status of a task and its copies allow."""
    actions = _task_actions(task)
    return _group_actions(task, task.group, actions) if task.group else actions


def waits_for_delivery(task: TaskResource) -> bool:
    """Return whether the task is downloaded, but its files are not on their way to where they should be saved."""
    return task.status == "delivering" and not any(transfer.status == "running" for transfer in task.transfers)


def _task_actions(task: TaskResource) -> list[str]:
    actions = list(ALLOWED_ACTIONS.get(task.status, ("remove",)))
    if task.is_folder_link:
        actions.insert(0, "add_folder")
    if task.needs_login:
        actions.insert(0, "log_in")
    if task.status == "completed" and task.can_cancel_copies:
        actions.insert(0, "cancel_copies")
    if waits_for_delivery(task) and task.locations:
        actions.insert(0, "keep_here")
    if task.seeding:
        actions[:0] = ["resume_seeding", "stop_seeding"] if task.seeding == "paused" else ["stop_seeding"]
    if task.status == "canceled" and task.locations:
        actions.append("delete")
    if task.result and not task.result.file_count:  # a dry run
        return ["remove"]
    if task.result and not task.locations:
        actions = [action for action in actions if action not in ("share", "save_to")]
    return ["redownload" if task.has_lost_files else "retry", *actions] if task.can_retry_copies else actions


def _group_actions(task: TaskResource, group: GroupResource, actions: list[str]) -> list[str]:
    """Adapt the `actions` of any task to a group, which has finished files before it is completed."""
    offered = {*actions, "save_to"}
    has_files = "completed" in group.files_by_status
    if task.urls:
        offered |= {"sync", "edit_schedule"}
    if has_files:
        offered.add("delete")
    if task.status == "failed":
        offered.add("log_in")
        if has_files and 0 < group.files_by_status.get("failed", 0) <= MAX_EXCLUDED_FILES:
            offered.add("exclude_failed")
        if group.skipped.blocking_count and group.files_by_status.keys() == {"completed"}:
            offered.add("accept_skipped")
            offered.discard("retry")  # Only a sync reads the folder again.
    return [action for action in GROUP_ACTIONS if action in offered]


def matching_filter(view: Mapping[str, Any], action: str) -> TaskFilter | None:
    """Return a filter for all tasks of a view (see `tasks.list_query`), on every page, that allow the action.

    None if there can't be any. The filter always has states, because the API rejects an empty one.
    """
    states = [state for state in view["states"] or ALLOWED_ACTIONS if action in LIST_ACTIONS[state]]
    if not states:
        return None
    return TaskFilter(
        status=states,
        node=view["node"] or None,
        tag=list(view["tags"]),
        q=str(view["q"]).strip(),
        **view.get("files", {}),
    )


def refusals(result: BulkResult) -> tuple[int, str]:
    """Return how many tasks have refused an action, and the first reason. Those whose status it doesn't apply to are skipped.

    The node lists only the first refusals. If it lists nothing but skipped tasks, the others count as skipped, too.
    """
    errors = [error_from(item.problem) for item in result.refused if item.problem is not None]
    reasons = [error.message for error in errors if not isinstance(error, InvalidTransition)]
    if not reasons:
        return 0, ""
    skipped = len(errors) - len(reasons)
    return result.refused_count - skipped, translate(reasons[0])
