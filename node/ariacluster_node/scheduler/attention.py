"""Decide which downloads need attention: those that can't go on without the user, and finished ones whose files are lost.

A download doesn't need it while it waits for something that ends by itself, such as a slot, a node that sleeps, a busy server
or a short outage. Nor does it if the user has asked for the wait, with a pause, a start time, a limit or a drain. A node that
is offline or broken is a problem of its own in the status, and its downloads are not counted on top of that.

`concern_of` reduces a task to the facts that matter, and `Judge` compares those with the cluster. Most tasks share their
facts, so `tasks.attention_index` can count them without looking at each.
"""

import shlex
from collections.abc import Sequence
from typing import NamedTuple

from ariacluster.domain.file_selection import file_choice
from ariacluster.domain.task import CopyState, Task, TaskState, Trouble, name_of
from ariacluster.messages import message
from ariacluster_node.scheduler.placement import Candidate
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.delivery_rules import parse_rules, targets
from ariacluster_node.state.file_locations import NO_ROOM, folders_of, folders_with_files
from ariacluster_node.state.origin_servers import common_outage, origins_of
from ariacluster_node.state.queue import NO_REQUIREMENTS, Requirements, requirements_of
from ariacluster_node.state.retry import (
    connection_failure,
    counts_tries,
    is_folder_link,
    is_unknown_host,
    login_host,
    needs_login,
)

UNKNOWN_HOST_MS = 30_000
"""A name that is not found for this long, and has never answered, is probably misspelled."""

LONG_OUTAGE_MS = 30 * 60_000
"""Any other server may be unreachable for this long: enough for it, or for your router, to restart after an update."""

DUE_STEP_MS = 10_000
"""Deadlines are rounded up to this, so that tasks which fail together share their `Concern`."""

RETRY_HELPS = frozenset({Trouble.FAILED, Trouble.LOST})

_WAITING = (TaskState.PENDING, TaskState.QUEUED)


class Concern(NamedTuple):
    """The facts about a task that decide whether it needs attention, apart from the outages of its servers."""

    certain: Trouble | None = None
    """The trouble that it has, whatever happens in the cluster."""
    folders: frozenset[str] | None = None
    """For a completed task: the download folders that have all its files."""
    deliver_to: str | None = None
    """The target that its files have yet to reach."""
    requirements: Requirements = NO_REQUIREMENTS
    """For a pending task: what its node must have."""
    server_due: int = 0
    """When it will have waited too long for servers that only its own failures tell about (ms since the epoch), or 0."""
    is_outdated: bool = False
    """For a completed group: its last scheduled check has found a problem."""


def concern_of(task: Task) -> Concern | None:
    """Return the facts about the task; None if it can't need attention in its present state."""
    if task.hidden or task.state is TaskState.CANCELED or task.is_dry_run:
        return None
    if task.state is TaskState.FAILED:
        return Concern(_trouble_of_failed(task))
    if task.state is TaskState.PAUSED:
        return _concern_of_paused(task)
    deliver_to = task.spec.deliver_to if _is_undelivered(task) else None
    if task.state is TaskState.COMPLETED:
        folders = None if _was_taken_by_client(task) else frozenset(folders_with_files(task))
        return Concern(folders=folders, deliver_to=deliver_to, is_outdated=bool(task.sync_problem))
    if task.state is TaskState.DELIVERING:
        lacks_room = any(copy.job and copy.error.startswith(NO_ROOM) for copy in task.copies)
        return Concern(Trouble.NO_ROOM if lacks_room else None, deliver_to=deliver_to)
    requirements = requirements_of(task) if task.state is TaskState.PENDING else NO_REQUIREMENTS
    return Concern(deliver_to=deliver_to, requirements=requirements, server_due=_server_due(task))


def _is_undelivered(task: Task) -> bool:
    if task.listing:
        # A group stays where it was downloaded if its target is gone, unless a user has chosen to wait for a new machine.
        return any(copy.awaits_successor for copy in task.copies)
    return task.result is None or task.delivery_due


def _trouble_of_failed(task: Task) -> Trouble:
    if needs_login(task) or login_host(task):
        return Trouble.LOGIN
    # The user has to add the link as a folder, or to accept that a folder lacks the entries that its listing has skipped.
    if is_folder_link(task) or task.reason.startswith("group.skipped"):
        return Trouble.CHOICE
    return Trouble.FAILED


def _concern_of_paused(task: Task) -> Concern | None:
    if task.reason:  # A pause by the user has no reason.
        return Concern(Trouble.HELD)
    # An aria2 client chooses the files by itself.
    return Concern(Trouble.CHOICE) if file_choice(task) == "ready" and not task.spec.from_rpc else None


def _was_taken_by_client(task: Task) -> bool:
    """Return whether the files of an aria2 client's task have left their folder. Sonarr and others move them on purpose."""
    return task.spec.from_rpc and any(copy.state is CopyState.DAMAGED for copy in task.copies)


def _server_due(task: Task) -> int:
    """Return `Concern.server_due`. The cluster tracks no outages for the servers in a Metalink or in a list of links."""
    failure = connection_failure(task) if task.state in _WAITING else None
    if failure is None or origins_of(task.spec):
        return 0
    due = failure.since + _patience_ms(failure.message, has_answered=failure.fetched > 0)
    return -(-due // DUE_STEP_MS) * DUE_STEP_MS


def _patience_ms(error: str, *, has_answered: bool) -> int:
    return UNKNOWN_HOST_MS if not has_answered and is_unknown_host(error) else LONG_OUTAGE_MS


def awaited_origins(task: Task) -> tuple[str, ...]:
    """Return the servers of which the task needs one in order to start; empty if it doesn't wait for its start."""
    is_scheduled = 0 < task.not_before <= task.spec.not_before
    return origins_of(task.spec) if task.state in _WAITING and not is_scheduled and not counts_tries(task) else ()


def answered_origin(task: Task) -> str:
    """Return the server that is known to have answered the task, if any. Of several mirrors, any may be misspelled."""
    origins = origins_of(task.spec) if task.size or task.result else ()
    return origins[0] if len(origins) == 1 else ""


class Judge:
    """Finds the trouble of tasks in the cluster as it is at `now` (ms since the epoch)."""

    def __init__(self, state: ClusterState, candidates: Sequence[Candidate], now: int) -> None:
        self._state = state
        self._nodes = candidates
        self._folders = folders_of(state.members)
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
        requirements = concern.requirements
        nodes = [node for node in self._nodes if node.matches(requirements)]
        if not nodes and (requirements.node or requirements.tags):
            return Trouble.NO_NODE
        has_size = bool(requirements.room or requirements.needed_space)
        if nodes and has_size and all(self._lacks_room(node, requirements) for node in nodes):
            return Trouble.NO_ROOM
        return Trouble.NO_SERVER if 0 < concern.server_due <= self._now else None

    def are_gone(self, origins: tuple[str, ...], *, has_answered: bool) -> bool:
        """Return whether all these servers have been unreachable for so long that their tasks have `Trouble.NO_SERVER`."""
        outage = common_outage(self._state.outages, origins, self._now)
        return outage is not None and self._now - outage.since >= _patience_ms(outage.cause, has_answered=has_answered)

    def _lacks_room(self, node: Candidate, requirements: Requirements) -> bool:
        """Return whether the disk is too full even without the reservations of other downloads, which come and go."""
        report = node.view.report
        if report is None:
            return False
        return not node._replace(free=report.disk_free - self._state.settings.min_free).has_space(requirements)


def _removed_names(state: ClusterState) -> dict[str, str]:
    """Return the names of the removed nodes by each id and name that means them."""
    return {reference: node.name for node in state.removed_members.values() for reference in node.references}


def advice_for(state: ClusterState, task: Task, trouble: Trouble) -> str:
    """Return the message that names the command for a trouble that a retry doesn't help."""
    if trouble is Trouble.NO_TARGET and (node := _removed_names(state).get(task.spec.deliver_to or "")):
        return message("attention.advice.removed_target", name=name_of(task), node=node, argument=shlex.quote(node))
    if trouble is Trouble.OUTDATED:
        return message("attention.advice.outdated", name=name_of(task), problem=task.sync_problem)
    values = {"id": task.id, "name": name_of(task)}
    if trouble is Trouble.NO_TARGET:
        values["node"] = state.name_of(task.spec.deliver_to or "")
    if trouble is Trouble.NO_NODE:
        tags = (f"--set-tag {shlex.quote(f'{key}=')}" for key in task.spec.tags)
        values["options"] = " ".join(["--set-node any", *tags])
    if trouble is Trouble.LOGIN:
        host = login_host(task)
        values["arguments"] = shlex.join([task.id, "--host", host] if host else [task.id])
    if trouble is Trouble.NO_SERVER and task.listing:  # A group can't get a new link.
        return message("attention.advice.no_folder_server", id=task.id, name=name_of(task))
    return message(f"attention.advice.{trouble}", **values)


def setting_problems(state: ClusterState) -> list[str]:
    """Return a message for each setting that sends files to a node or a tag that doesn't exist."""
    settings, members = state.settings, state.members.values()
    rules = parse_rules(settings.delivery_rules)
    names = _removed_names(state)
    wanted = [settings.deliver_to, *(rule.deliver_to for rule in rules)]
    if removed := next((names[one] for one in wanted if one in names and not targets(one, members)), None):
        # One command mends all settings and downloads that name a removed node.
        return [message("attention.removed_target", node=removed, name=shlex.quote(removed))]
    problems = []
    if settings.deliver_to and not targets(settings.deliver_to, members):
        problems.append(message("attention.deliver_to", node=settings.deliver_to))
    if broken := [rule for rule in rules if rule.deliver_to and not targets(rule.deliver_to, members)]:
        kept = [str(rule) for rule in rules if rule not in broken]
        missing = sorted({str(rule.deliver_to) for rule in broken})
        problems.append(message("attention.delivery_rules", nodes=missing, value=shlex.quote(", ".join(kept))))
    return problems
