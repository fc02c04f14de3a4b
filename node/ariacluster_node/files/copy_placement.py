"""Where finished files should end up: compare `deliver_to` and `copies` of a task with the nodes that have its files.

A missing copy becomes a task of its own, so it waits for space and slots and shows its progress like every download. When it
is completed, it leaves the list and becomes a location of the original (see `file_commands`).
"""

from collections.abc import Collection, Iterable, Mapping
from typing import NamedTuple

from ariacluster.domain.member import Member
from ariacluster.domain.task import CopyOf, Task, TaskSpec, TaskState, name_of
from ariacluster.domain.task_validation import is_document
from ariacluster_node.scheduler.placement import Candidate
from ariacluster_node.state.cluster_state import INACTIVE, ClusterState
from ariacluster_node.state.commands import DropLocation, Remove
from ariacluster_node.state.delivery_rules import ALL, targets
from ariacluster_node.state.file_locations import holders_of, size_of, sources_of

MIN_FOLLOWED_BYTES = 8_000_000
"""Larger files are copied while they still download. The copy of a smaller one would mostly wait, and block a slot."""


class Plan(NamedTuple):
    """The next steps for one task: the nodes that need a copy, and the commands that remove what is no longer needed."""

    copy_to: list[Member]
    cleanup: list[Remove | DropLocation]


def copy_spec(task: Task, node: str, *, move: bool = False, automatic: bool = False) -> TaskSpec:
    """Return the task that copies the files of `task` to the node with this id."""
    return TaskSpec(
        urls=(f"urn:ariacluster:task:{task.id}",),
        dir=task.spec.dir,
        checksum=task.spec.checksum,
        priority=task.spec.priority,
        node=node,
        copy_of=CopyOf(task.id, name_of(task), move, automatic),
    )


def free_space(candidates: Iterable[Candidate]) -> dict[str, int]:
    """Return the bytes of disk space by id of the nodes that take tasks now."""
    return {one.id: max(0, one.free) for one in candidates if not (one.unavailable_reason or one.view.member.witness)}


def is_in_progress(state: ClusterState, task: Task, candidates: Iterable[Candidate]) -> bool:
    """Return whether the locations of a task are about to change without user action."""
    copies = state.copies_of(task.id)
    if not copies and task.id not in state.deliveries:
        return False
    free = free_space(candidates)
    copy_to, cleanup = plan(state, task, free)
    active = [copy.spec.node for copy in copies if copy.state not in (*INACTIVE, TaskState.PAUSED)]
    return bool(cleanup) or any(node in free for node in (*active, *(member.id for member in copy_to)))


def plan(state: ClusterState, task: Task, free: Mapping[str, int]) -> Plan:
    """Decide the next steps. `free`: see `free_space`.

    A lost node does not count, so its copy is replaced. If it returns, there is one more copy than requested; that one stays.
    """
    copies = state.copies_of(task.id)
    follows = task.size >= MIN_FOLLOWED_BYTES and copies_while_downloading(task.spec)
    sources = sources_of(task, state.members) if task.state is TaskState.COMPLETED or follows else []
    if not sources:
        return Plan([], [Remove(copy.id) for copy in copies])
    named = targets(ALL if task.spec.copies == ALL else task.spec.deliver_to, state.members.values())
    count = max(1, task.spec.copies) if isinstance(task.spec.copies, int) else 1
    live = _one_per_folder(member for member in sources if not member.lost_since)

    cleanup: list[Remove | DropLocation] = []
    occupied, expected = list(sources), list(live)
    for copy in copies:
        target = state.members.get(copy.spec.node or "")
        automatic = copy.spec.copy_of is not None and copy.spec.copy_of.automatic
        if target is None or _is_among(target, sources) or (automatic and target not in named and len(live) >= count):
            cleanup.append(Remove(copy.id))
            continue
        occupied.append(target)
        if copy.state not in INACTIVE and not target.lost_since:
            expected.append(target)

    def without_files(members: Iterable[Member]) -> list[Member]:
        by_space = sorted(members, key=lambda member: (-free.get(member.id, -1), member.id))
        return _one_per_folder(member for member in by_space if not _is_among(member, occupied))

    copy_to = without_files(named)
    occupied += copy_to
    missing = count - len(expected) - sum(not member.lost_since for member in copy_to)
    if live and missing > 0:
        with_room = (member for member in state.members.values() if free.get(member.id, -1) >= size_of(task))
        copy_to += without_files(with_room)[:missing]
    return Plan(copy_to, cleanup + _leave_first_node(state, task, named, count, free))


def _leave_first_node(
    state: ClusterState, task: Task, named: Collection[Member], count: int, online: Collection[str]
) -> list[DropLocation]:
    """Delete the files on the node that downloaded them, once all `named` nodes and at least `count` others have them."""
    holders = holders_of(task, state.members).values()
    first = [member for member, location in holders if location.key == task.id]
    others = _one_per_folder(member for member, _ in holders if member.id in online and not _is_among(member, first))
    if first and named and len(others) >= count and all(_is_among(member, others) for member in named):
        return [DropLocation(task.id, task.id, delete=True)]
    return []


def copies_while_downloading(spec: TaskSpec) -> bool:
    """Return whether copies start before the download is complete. That saves time if several nodes want the file, but not
    with a torrent, whose pieces arrive in any order."""
    several = spec.copies not in (None, 1, 2) or spec.deliver_to == ALL or "=" in (spec.deliver_to or "")
    return several and not any(map(is_document, spec.urls))


def _is_among(member: Member, others: Collection[Member]) -> bool:
    return any(member.shares_folder(other) for other in others)


def _one_per_folder(members: Iterable[Member]) -> list[Member]:
    chosen: list[Member] = []
    for member in members:
        if not _is_among(member, chosen):
            chosen.append(member)
    return chosen
