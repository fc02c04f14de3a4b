"""Which nodes have the files of a completed task."""

import posixpath
from collections.abc import Mapping, Sequence
from typing import NamedTuple

import msgspec

from ariacluster.domain.member import Member
from ariacluster.domain.task import FileEntry, Location, Result, Task, TaskState, name_of


class Holder(NamedTuple):
    """A member that can read the files at `location`: they are its own, or in a download folder that it shares."""

    member: Member
    location: Location


def locations_of(task: Task) -> tuple[Location, ...]:
    """Return where the files are stored. `task.node` and `task.result` describe the first location.

    Locations on removed nodes stay in the list, because such a node may join again.
    """
    if task.state is not TaskState.COMPLETED or task.node is None:
        return ()
    return task.locations or (Location(task.node, task.id, name_of(task)),)


def holders_of(task: Task, members: Mapping[str, Member]) -> dict[str, Holder]:
    """Return the members that have the files, by id: first those that stored them, then those that share their folders."""
    owners = [Holder(members[place.node], place) for place in locations_of(task) if place.node in members]
    holders = {holder.member.id: holder for holder in owners}
    for owner, location in owners:
        for member in members.values():
            if member.shares_folder(owner):
                holders.setdefault(member.id, Holder(member, location))
    return holders


def sources_of(task: Task, members: Mapping[str, Member]) -> list[Member]:
    """Return the members that can send the files: their holders, or the node that is downloading them."""
    if task.state is TaskState.DOWNLOADING and task.node and task.node in members:
        return [members[task.node]]
    return [holder.member for holder in holders_of(task, members).values()]


def stored_bytes(task: Task, members: Mapping[str, Member]) -> int:
    """Return the disk space that the files take on all members together."""
    return sum(task.result.total_bytes for place in locations_of(task) if task.result and place.node in members)


def result_at(task: Task, location: Location) -> Result:
    """Return the task's result with the paths that the files have at this location."""
    result = task.result or Result(total_bytes=0, file_count=0)
    old, new = (posixpath.join(task.spec.dir, name) for name in (name_of(task), location.name))
    if old == new:
        return result
    files = (
        FileEntry(new + file.path[len(old) :], file.length) if f"{file.path}/".startswith(f"{old}/") else file
        for file in result.files
    )
    return msgspec.structs.replace(result, files=tuple(files))


def with_locations(task: Task, locations: Sequence[Location]) -> Task:
    """Return the task with other locations, at least one."""
    first = locations[0]
    return msgspec.structs.replace(task, locations=tuple(locations), node=first.node, result=result_at(task, first))


def size_of(task: Task) -> int:
    """Return the bytes of one copy; 0 if unknown."""
    return task.result.total_bytes if task.result else task.size
