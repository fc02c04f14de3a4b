"""The actions on downloads: which there are, when each is allowed, and which tasks of a list an action applies to."""

from collections.abc import Mapping
from typing import Any, NamedTuple

from ariacluster.domain.causes import Cause, cause_of
from ariacluster.domain.errors import InvalidTransition
from ariacluster.domain.task import ATTENTION, INTACT
from ariacluster.protocol.error_documents import error_from
from ariacluster.protocol.requests import TaskFilter
from ariacluster.protocol.task_resources import BulkResult, GroupResource, TaskResource
from ariacluster_ui.i18n import translate


class Action(NamedTuple):
    """How the web app shows and runs one action on downloads, such as `pause`.

    In the language files, `task.do.NAME` is its label, and `task.done.NAME` and `tasks.done.NAME` are the toasts afterwards.
    """

    icon: str
    next_status: str = ""
    """The status that the list shows right after the click, until the node reports the real one. Empty keeps the old one."""
    undo: str = ""
    """The name of the action that an Undo button runs to revert this one. Empty if there is none."""
    final: bool = False
    """Whether the action can't be reverted, so that a dialog asks first."""
    delayed: bool = False
    """Whether the list, for selected rows, waits some seconds in which the user can undo the action, instead of asking."""
    form: bool = False
    """Whether the action opens a dialog with a form."""
    bulk: bool = True
    """Whether the action can run on many downloads at once."""
    request: str = ""
    """The action's name in the API, if that differs from its key in `ACTIONS`."""


ACTIONS: dict[str, Action] = {
    "download_first": Action("zap", bulk=False),
    "resume": Action("play", next_status="pending", undo="pause"),
    "pause": Action("pause", next_status="paused", undo="resume"),
    "retry": Action("rotate-ccw", next_status="pending"),
    "redownload": Action("rotate-ccw", request="retry"),
    "keep_here": Action("check", bulk=False),
    "save_to": Action("hard-drive", form=True),
    "move": Action("move", form=True),
    "verify": Action("shield"),
    "edit": Action("pencil", form=True),
    "correct_checksum": Action("shield", form=True, bulk=False),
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
    "accept_key": Action("shield", form=True, bulk=False),
    "cancel": Action("ban", final=True),
    "cancel_copies": Action("ban", bulk=False, request="cancel"),
    "resume_seeding": Action("play", bulk=False, request="resume"),
    "start_seeding": Action("arrow-up", form=True, bulk=False),
    "edit_seeding": Action("pencil", form=True, bulk=False),
    "stop_seeding": Action("ban", bulk=False, request="stop-seeding"),
    "remove_copy": Action("log-out", form=True, request="remove-copy"),
    "remove": Action("list-x", final=True, delayed=True),
    "delete": Action("trash-2", final=True),
    "share": Action("external-link", form=True, bulk=False),
}
"""All actions on downloads by name, in the order in which the list shows their buttons."""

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
"""The actions that a download offers in each status, the most common first.

`keep` and `trust` are missing, because they are offered only with the failures that they repair.
"""

LIST_ACTIONS = ALLOWED_ACTIONS | {ATTENTION: ("retry", "remove"), INTACT: ALLOWED_ACTIONS["completed"]}
"""The actions that the list offers when all downloads of a status are selected. This includes the two filter-only statuses."""

GROUP_ACTIONS = (
    "accept_key",
    "download_first",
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
    "share",
    "save_to",
    "verify",
    "edit_schedule",
    "cancel",
    "remove",
    "delete",
)
"""All actions that a group can offer, the most common first."""

MAX_EXCLUDED_FILES = 100
"""The most failed files without which the user can complete a group.

Each becomes an `exclude` pattern, and the total length of those is limited.
"""


def allowed_actions(task: TaskResource) -> list[str]:
    """Return the names of the actions that a task offers right now, the most useful first."""
    actions = _task_actions(task)
    return _group_actions(task, task.group, actions) if task.group else actions


def waits_for_delivery(task: TaskResource) -> bool:
    """Return whether the task is downloaded, but its files are not on their way to where they should be saved."""
    return task.status == "delivering" and not any(transfer.status == "running" for transfer in task.transfers)


def _task_actions(task: TaskResource) -> list[str]:
    """Return the actions for the task's status, adjusted for its failure, its copies and its seeding."""
    actions = list(ALLOWED_ACTIONS.get(task.status, ("remove",)))
    if cause_of(task.reason_code) is Cause.AWAITS_TURN:
        actions.insert(0, "download_first")
    if task.is_folder_link:
        actions.insert(0, "add_folder")
    if task.can_correct_checksum:
        actions.insert(0, "correct_checksum")
    if task.needs_login or task.awaited_login:
        actions.insert(0, "log_in")
    if task.refused_key:
        actions.insert(0, "accept_key")
    if task.status == "completed" and task.can_cancel_copies:
        actions.insert(0, "cancel_copies")
    if waits_for_delivery(task) and task.locations:
        actions.insert(0, "keep_here")
    actions = _with_seeding_actions(task, actions)
    if task.status == "canceled" and task.locations:
        actions.append("delete")
    if task.result and not task.result.file_count:  # The download was a dry run, which has no files.
        return ["remove"]
    if task.result and not task.locations:
        actions = [action for action in actions if action not in ("share", "save_to")]
    if task.can_retry_copies:
        actions.insert(0, "redownload" if task.has_lost_files else "retry")
    return actions


def _with_seeding_actions(task: TaskResource, actions: list[str]) -> list[str]:
    """Return the actions together with those that start, change and stop the seeding of a downloaded torrent."""
    if task.seeding == "paused":
        return ["resume_seeding", "stop_seeding", "edit_seeding", *actions]
    if task.seeding:
        return ["stop_seeding", "edit_seeding", *actions]
    return ["start_seeding", *actions] if task.seeding_details else actions


def _group_actions(task: TaskResource, group: GroupResource, actions: list[str]) -> list[str]:
    """Adapt the result of `_task_actions` to a group, which can be synced, and can have finished files in any status."""
    offered = {*actions, "save_to"}
    has_files = "completed" in group.files_by_status
    if task.urls and not group.is_for_hub_mirror:
        offered |= {"sync", "edit_schedule"}
    if task.is_synced:
        offered.discard("redownload")  # Only a sync brings back the files that a user has moved away.
    if has_files:
        offered.add("delete")
    if task.status == "failed":
        offered.add("log_in")
        if has_files and 0 < group.files_by_status.get("failed", 0) <= MAX_EXCLUDED_FILES:
            offered.add("exclude_failed")
        if group.skipped.blocking_count and group.files_by_status.keys() == {"completed"}:
            offered.add("accept_skipped")
            offered.discard("retry")  # A retry would not help, because only a sync lists the folder again.
    return [action for action in GROUP_ACTIONS if action in offered]


def matching_filter(view: Mapping[str, Any], action: str) -> TaskFilter | None:
    """Return a filter for all tasks of a list, on every page, whose status allows the action.

    `view` is a result of `tasks.list_query`. Returns None if no status of the view allows the action. The filter always names
    statuses, because the API rejects an empty filter.
    """
    # A copy can be removed in each status in which all files can be deleted.
    listed_as = "delete" if action == "remove_copy" else action
    states = [state for state in view["states"] or ALLOWED_ACTIONS if listed_as in LIST_ACTIONS[state]]
    if not states:
        return None
    return TaskFilter(
        ids=list(view["ids"]),
        status=states,
        node=view["node"] or None,
        tag=list(view["tags"]),
        q=str(view["q"]).strip(),
        **view.get("files", {}),
    )


def refusals(result: BulkResult) -> tuple[int, str]:
    """Return for how many tasks the node has refused a bulk action, and the first reason as a sentence.

    Tasks don't count if the action merely doesn't apply to their status, such as pausing a completed one. The node lists only
    the first refusals. If all of those are of this harmless kind, we assume that the unlisted ones are, too.
    """
    errors = [error_from(item.problem) for item in result.refused if item.problem is not None]
    reasons = [error.message for error in errors if not isinstance(error, InvalidTransition)]
    if not reasons:
        return 0, ""
    skipped = len(errors) - len(reasons)
    return result.refused_count - skipped, translate(reasons[0])
