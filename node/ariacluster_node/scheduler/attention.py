"""Decide which downloads need attention: those that can't go on without the user, and finished ones whose files are lost.

A download needs no attention while it waits for something that ends by itself, such as a slot, a node that sleeps, a busy
server or a short outage. Nor does it if the user has asked for the wait, with a pause, a start time, a limit or a drain. A node
that is offline or broken is a separate problem in the status, and its downloads are not counted on top of that.

`concern_of` reduces a task to the facts that matter, and `Judge` compares those with the cluster. Most tasks share their facts,
so `tasks.attention_index` can count them without looking at each.
"""

import shlex
from collections.abc import Sequence
from itertools import starmap
from typing import NamedTuple

from ariacluster.domain.causes import Cause, cause_of, causes_in
from ariacluster.domain.documents.file_selection import file_choice
from ariacluster.domain.task import DOWNLOADED, Copy, CopyJob, CopyState, Task, TaskState, Trouble, name_of
from ariacluster.messages import message
from ariacluster_node.peers.status_report import disk_problem
from ariacluster_node.scheduler.delivery_paths import DeliveryPaths
from ariacluster_node.scheduler.placement import (
    Candidate,
    any_node_options,
    missing_tags_reason,
    no_torrent_node_reason,
)
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.delivery_rules import parse_rules, targets
from ariacluster_node.state.file_locations import HAS_FILES, folders_of, folders_with_files
from ariacluster_node.state.origin_servers import common_outage, origins_of
from ariacluster_node.state.queue import NO_REQUIREMENTS, Requirements, requirements_of
from ariacluster_node.state.retry import (
    connection_failure,
    counts_tries,
    is_folder_link,
    login_host,
    needs_login,
    refusal_message,
    unreached_origins,
)

UNKNOWN_HOST_MS = 30_000
"""A task needs attention if its host name was not found for this long, and has never answered: it is probably misspelled."""

LONG_OUTAGE_MS = 30 * 60_000
"""A task needs attention if its server has been unreachable for this long, longer than a restart of a server or router."""

DUE_STEP_MS = 10_000
"""`Concern.server_due` is rounded up to a multiple of this, so that tasks that fail together get an equal `Concern`."""

RETRY_HELPS = frozenset({Trouble.FAILED, Trouble.LOST})
"""The kinds of trouble for which the advice to the user is simply to retry the task."""

_WAITING = (TaskState.PENDING, TaskState.QUEUED)


class Concern(NamedTuple):
    """The facts about a task that decide whether it needs attention, apart from the outages of its servers."""

    certain: Trouble | None = None
    """The trouble that the task has in any case, whatever the state of the cluster, such as having failed."""
    folders: frozenset[str] | None = None
    """For a completed task: the download folders that have all its files."""
    deliver_to: str | None = None
    """The target that the task's files have yet to reach, if any."""
    requirements: Requirements = NO_REQUIREMENTS
    """For a pending task: the conditions that a node must meet to run it."""
    server_due: int = 0
    """When the task will have waited too long for an unreachable server, in ms since the epoch; 0 if it doesn't wait.

    This is set only if the cluster tracks no outage for the task's error; see `retry.unreached_origins`.
    """
    is_outdated: bool = False
    """For a completed group: whether its last scheduled check of the source has found a problem."""
    receivers: frozenset[str] = frozenset()
    """For a downloaded task: the folders that wait for a delivery, or for a copy that a user has asked for."""
    holders: frozenset[str] = frozenset()
    """The folders from which the `receivers` can get the files."""
    of_transfers: Trouble | None = None
    """The trouble with a disk that keeps the files from one of the `receivers`."""


def concern_of(task: Task) -> Concern | None:
    """Return the facts that decide whether the task needs attention; None if it can't need any in its present state."""
    if _update_problem(task):
        return Concern(Trouble.OUTDATED)
    if task.hidden or task.state is TaskState.CANCELED or task.is_dry_run:
        return None
    if task.state is TaskState.FAILED:
        return Concern(_trouble_of_failed(task))
    if task.state is TaskState.PAUSED:
        return _concern_of_paused(task)
    deliver_to = task.spec.deliver_to if _is_undelivered(task) else None
    receivers = frozenset(copy.folder for copy in task.copies if _is_awaited_by_user(task, copy))
    holders = frozenset(folders_with_files(task) if receivers else ())
    if task.state is TaskState.COMPLETED:
        folders = None if _was_moved_on_purpose(task) else frozenset(folders_with_files(task))
        return Concern(
            folders=folders,
            deliver_to=deliver_to,
            is_outdated=bool(task.sync_problem),
            receivers=receivers,
            holders=holders,
            of_transfers=_trouble_of_transfers(task) if receivers else None,
        )
    if task.state is TaskState.DELIVERING:
        trouble = _trouble_of_transfers(task) if receivers else None
        return Concern(deliver_to=deliver_to, receivers=receivers, holders=holders, of_transfers=trouble)
    requirements = requirements_of(task) if task.state is TaskState.PENDING else NO_REQUIREMENTS
    return Concern(deliver_to=deliver_to, requirements=requirements, server_due=_server_due(task))


def _is_awaited_by_user(task: Task, copy: Copy) -> bool:
    """Return whether a user waits for this copy. One that only serves `copies` counts while a group waits for it."""
    holds_up_group = task.is_group and task.state is TaskState.DELIVERING
    return bool(copy.job) and (copy.job is not CopyJob.RULE or holds_up_group)


def _trouble_of_transfers(task: Task) -> Trouble | None:
    """Return the trouble of a task whose files a user waits for, if a disk at either end is in the way.

    Every error of a receiver counts, except that its sender has failed. A sender whose disk is at fault reports that itself.
    """
    causes = {cause_of(copy.error) for copy in task.copies if copy.error and _is_awaited_by_user(task, copy)}
    if Cause.NO_ROOM in causes:
        return Trouble.NO_ROOM
    senders = {copy.state for copy in task.copies if copy.state in HAS_FILES}
    return Trouble.DISK if causes - {Cause.SENDER_FAILED} or senders == {CopyState.AWAY} else None


def _is_undelivered(task: Task) -> bool:
    """Return whether the task waits for its first target, or for a new node that replaces a keeper."""
    return task.delivery_due or any(copy.awaits_successor for copy in task.copies)


def _trouble_of_failed(task: Task) -> Trouble:
    if needs_login(task) or login_host(task):
        return Trouble.LOGIN
    # The user has to add the link as a folder, or to accept that a folder lacks the entries that its listing has skipped.
    if is_folder_link(task) or cause_of(task.reason) is Cause.ENTRIES_SKIPPED:
        return Trouble.CHOICE
    return Trouble.FAILED


def _concern_of_paused(task: Task) -> Concern | None:
    if task.reason:  # The cluster has paused the task, because a user's pause sets no reason.
        return Concern(Trouble.HELD)
    # A task of an aria2 client needs no attention here, because that client selects the files.
    return Concern(Trouble.CHOICE) if file_choice(task) == "ready" and not task.spec.from_rpc else None


def _was_moved_on_purpose(task: Task) -> bool:
    """Return whether files have left a folder, as those of Sonarr and other aria2 clients do, and those of a subscription."""
    is_expected = task.spec.from_rpc or task.is_subscription
    return is_expected and any(copy.state is CopyState.DAMAGED for copy in task.copies)


def _server_due(task: Task) -> int:
    """Return when the task will have waited too long for its servers; 0 if their outages tell that, or it doesn't wait."""
    failure = connection_failure(task) if task.state in _WAITING else None
    if failure is None or unreached_origins(task, failure.code, failure.message):
        return 0
    due = failure.since + _patience_ms(failure.message, has_answered=bool(failure.fetched or answered_origin(task)))
    return (due + DUE_STEP_MS - 1) // DUE_STEP_MS * DUE_STEP_MS


def _patience_ms(error: str, *, has_answered: bool) -> int:
    """Return how long a server may be unreachable with this error before its tasks need attention."""
    if has_answered:
        return LONG_OUTAGE_MS
    causes = causes_in(error)
    if Cause.SUSPECT_ANSWER in causes:
        return 0  # The server has never worked, so it may well be misconfigured, and waiting would not help.
    return UNKNOWN_HOST_MS if Cause.UNKNOWN_HOST in causes else LONG_OUTAGE_MS


def awaited_origins(task: Task) -> tuple[str, ...]:
    """Return the servers of which the task needs at least one in order to start; empty if it is not waiting to start."""
    is_scheduled = 0 < task.not_before <= task.spec.not_before
    return origins_of(task.spec) if task.state in _WAITING and not is_scheduled and not counts_tries(task) else ()


def answered_origin(task: Task) -> str:
    """Return the task's origin server if it is known to have answered; otherwise an empty string.

    With several mirrors the result is always empty, because it is unknown which of them has answered.
    """
    origins = origins_of(task.spec) if task.size or task.result else ()
    return origins[0] if len(origins) == 1 else ""


class Judge:
    """Decides whether tasks need attention, given the nodes and outages of the cluster at `now` (ms since the epoch)."""

    def __init__(self, state: ClusterState, candidates: Sequence[Candidate], now: int) -> None:
        self._state = state
        self._nodes = candidates
        self._folders = folders_of(state.members)
        self._paths = DeliveryPaths(candidate.view for candidate in candidates)
        self._now = now

    def trouble_of(self, concern: Concern) -> Trouble | None:
        """Return the trouble of the tasks with these facts, if any."""
        if concern.certain:
            return concern.certain
        if concern.folders is not None and concern.folders.isdisjoint(self._folders):
            return Trouble.LOST
        if concern.deliver_to and not targets(concern.deliver_to, self._state.members.values()):
            return Trouble.NO_TARGET
        if concern.is_outdated:
            return Trouble.OUTDATED
        if self.why_blocked(concern):
            return Trouble.NO_PATH
        if concern.of_transfers:
            return concern.of_transfers
        requirements = concern.requirements
        nodes = [node for node in self._nodes if node.matches(requirements)]
        if not nodes and (requirements.node or requirements.tags or requirements.torrent_use):
            return Trouble.NO_NODE
        if self._lack_paths(nodes, requirements):
            return Trouble.NO_PATH
        troubles = {_trouble_with_disk(node, requirements) for node in nodes}
        if troubles and None not in troubles:
            return Trouble.DISK if Trouble.DISK in troubles else Trouble.NO_ROOM
        return Trouble.NO_SERVER if 0 < concern.server_due <= self._now else None

    def why_blocked(self, concern: Concern) -> str:
        """Return the message that a missing path keeps downloaded files from their receivers; empty if none does."""
        blocked = self._paths.blocked_folders(concern.holders) if concern.receivers else {}
        stuck, others = concern.receivers.intersection(blocked), concern.receivers.difference(blocked)
        # Another receiver may be able to pass the files on, once it has them.
        if not stuck or any(folder in self._folders and self._folders[folder].takes_files for folder in others):
            return ""
        return message("copy.no_path", reason=blocked[min(stuck)])

    def _lack_paths(self, nodes: Sequence[Candidate], requirements: Requirements) -> bool:
        """Return whether none of the nodes can run a task, and one of them could if it had a path to the task's target."""
        obstacles = [node.obstacle(requirements) for node in nodes if not node.unavailable_reason]
        return all(obstacles) and any(cause_of(obstacle) is Cause.NO_PATH for obstacle in obstacles)

    def are_gone(self, origins: tuple[str, ...], *, has_answered: bool) -> bool:
        """Return whether all these servers have been unreachable for so long that their tasks have `Trouble.NO_SERVER`."""
        outage = common_outage(self._state.outages, origins, self._now)
        return outage is not None and self._now - outage.since >= _patience_ms(outage.cause, has_answered=has_answered)


def _trouble_with_disk(node: Candidate, requirements: Requirements) -> Trouble | None:
    """Return the trouble that a waiting task has with this node's disk. Reservations don't count, because they come and go."""
    if (report := node.view.report) is None or requirements is NO_REQUIREMENTS:
        return None
    if disk_problem(requirements.dir or "", report.disks):
        return Trouble.DISK
    has_size = bool(requirements.room or requirements.needed_space)
    is_too_large = has_size and not node.without_reservations().has_space(requirements)
    return Trouble.NO_ROOM if is_too_large or node.disk_obstacle(requirements.dir) else None


def _removed_names(state: ClusterState) -> dict[str, str]:
    """Return a mapping from each id, name and alias of a removed node to that node's name."""
    return {reference: node.name for node in state.removed_members.values() for reference in node.references}


def why_outdated(task: Task) -> str:
    """Return the message that explains the task's `Trouble.OUTDATED`, with the command that solves it."""
    return _update_problem(task) or task.sync_problem


def _update_problem(task: Task) -> str:
    """Return a message if a keeper of a model has files of another commit until the user acts; else an empty string."""
    if task.has_canceled_update:
        return message("sync.canceled_update", id=task.id)
    if not task.is_model or task.state not in DOWNLOADED:
        return ""
    for copy in task.copies:
        # Unlike a folder that only lacks files, a model is of no use if the disk has filled up halfway through its update.
        is_left_behind = task.state is TaskState.COMPLETED and task.lacks_update(copy)
        cause = cause_of(copy.error)
        if copy.job and (cause is Cause.OTHER_COMMIT or (is_left_behind and cause is Cause.NO_ROOM)):
            return copy.error
    return ""


def advice_for(state: ClusterState, task: Task, trouble: Trouble) -> str:
    """Return the message that tells the user which CLI command solves the task's trouble. This is not for `RETRY_HELPS`."""
    if trouble is Trouble.NO_TARGET and (node := _removed_names(state).get(task.spec.deliver_to or "")):
        return message("attention.advice.removed_target", name=name_of(task), node=node, argument=shlex.quote(node))
    if trouble is Trouble.OUTDATED:
        return message("attention.advice.outdated", name=name_of(task), problem=why_outdated(task))
    values = {"id": task.id, "name": name_of(task)}
    if trouble is Trouble.NO_TARGET:
        values["node"] = state.name_of(task.spec.deliver_to or "")
    if trouble is Trouble.NO_NODE:
        if reason := no_torrent_node_reason(state, task):
            return message("attention.advice.no_torrent_node", reason=reason, name=name_of(task))
        values["options"] = any_node_options(task)
        if reason := missing_tags_reason(task, state.members.values()):
            return message(
                "attention.advice.no_tags", reason=reason, id=task.id, name=name_of(task), options=values["options"]
            )
    if trouble is Trouble.LOGIN:
        host = login_host(task)
        values["arguments"] = shlex.join([task.id, "--host", host] if host else [task.id])
    if trouble is Trouble.NO_SERVER and task.is_group:  # A group can't get a new link.
        return message("attention.advice.no_folder_server", id=task.id, name=name_of(task))
    return message(f"attention.advice.{trouble}", **values)


def login_problems(state: ClusterState) -> list[str]:
    """Return a message for each remembered login that its server has refused. It stands for all downloads that wait for it."""
    return list(filter(None, starmap(refusal_message, state.settings.logins.items())))


def setting_problems(state: ClusterState) -> list[str]:
    """Return a message for each setting that sends files to a node or a tag that doesn't exist."""
    settings, members = state.settings, state.members.values()
    rules = parse_rules(settings.delivery_rules)
    names = _removed_names(state)
    wanted = [settings.deliver_to, *(rule.deliver_to for rule in rules)]
    removed_targets = (names[target] for target in wanted if target in names and not targets(target, members))
    if removed := next(removed_targets, None):
        # One message is enough, because one CLI command corrects all settings and downloads that name a removed node.
        return [message("attention.removed_target", node=removed, name=shlex.quote(removed))]
    problems = []
    if settings.deliver_to and not targets(settings.deliver_to, members):
        problems.append(message("attention.deliver_to", node=settings.deliver_to))
    if broken := [rule for rule in rules if rule.deliver_to and not targets(rule.deliver_to, members)]:
        kept = [str(rule) for rule in rules if rule not in broken]
        missing = sorted({str(rule.deliver_to) for rule in broken})
        problems.append(message("attention.delivery_rules", nodes=missing, value=shlex.quote(", ".join(kept))))
    return problems
