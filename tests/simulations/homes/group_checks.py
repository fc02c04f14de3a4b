"""The promises about groups, checked against the disks."""

from collections import defaultdict
from collections.abc import Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, NamedTuple

from ariacluster.domain.task import Task, TaskState
from ariacluster_node.state.file_locations import folders_of, keeping_folders
from tests.simulations.files.origin import MODEL, SIZES

from .machine import Machine

if TYPE_CHECKING:
    from .rounds import Round


class Wish(NamedTuple):
    """A confirmed request for a group. `versions`: those of the source when it was made."""

    group: str
    versions: dict[str, int]
    target: Machine | None
    standalone: Machine | None
    """The machine that has confirmed the request, if it had no leader."""


class GroupChecks:
    """All groups of a round have one source and one path. Nobody deletes their files, and each sync replaces changed ones."""

    def __init__(self, home: Round) -> None:
        self._home, self._origin = home, home.origin
        self.wishes: list[Wish] = []
        self.removers: dict[str, set[Machine]] = defaultdict(set)
        """The machines that were asked to remove each task."""
        self._seen: dict[Machine, set[str]] = defaultdict(set)
        self._obstructed: set[tuple[str, int]] = set()
        """The groups and attempts that have failed because of another group's file."""

    def every_second(self) -> None:
        for machine in {wish.target for wish in self.wishes if wish.target and not self._may(wish.group, "remove")}:
            files = self.files(machine)
            if lost := self._seen[machine] - files.keys():
                self._home.fail(f"a keeper has lost files: {sorted(lost)} on {machine.name}")
            if wrong := [path for path, content in files.items() if not self._origin.commit_of(path, content)]:
                self._home.fail(f"wrong bytes were published: {wrong} on {machine.name}")
            self._seen[machine] = set(files)

    def when_completed(self, group: Task) -> Iterator[str]:
        """Check the keepers at the moment of the commit. Another group may have brought them newer files."""
        folders = folders_of(self._home.checks.truth.members)
        keepers = [folders[keeper] for keeper in keeping_folders(group, folders)]
        machines = self._home.machines
        lacking = [one for one in keepers if self._lacks_at_completion(group, machines[one.members[0].name])]
        if len(lacking) == len(keepers):
            yield f"{group.id} is completed before its files have arrived"
        elif any(one.takes_files or self._home.checks.paths.is_steady(one.members[0].id) for one in lacking):
            yield f"{group.id} is completed, but a keeper that is awake lacks files"

    def on_failed(self, group: Task) -> None:
        """Look at the disks at once, because the other group may later replace the file that was in the way."""
        if self._meets_other_version(group):
            self._obstructed.add((group.id, group.attempt))

    def when_healed(self) -> Iterator[str]:
        """Yield the promises that don't hold yet."""
        truth = self._home.checks.truth
        for group_id, versions, target, standalone in self.wishes:
            if (group := truth.tasks.get(group_id)) is None:
                if not self._may(group_id, "remove"):
                    yield f"an accepted group is lost: {group_id}"
            elif group.state is TaskState.COMPLETED:
                is_withdrawn = standalone in self.removers[group_id]
                yield from self._incomplete(group, {} if is_withdrawn else versions, target)
            elif group.state is TaskState.PAUSED and self._may(group_id, "pause"):
                continue
            elif not (self._home.long_downloads or (group.id, group.attempt) in self._obstructed):
                yield f"a group is stuck as {group.state}: {group_id}, {group.reason}"

    def _incomplete(self, group: Task, versions: dict[str, int], target: Machine | None) -> Iterator[str]:
        folders = folders_of(self._home.checks.truth.members)
        keepers = {self._home.machines[folders[one].members[0].name] for one in keeping_folders(group, folders)}
        for machine in self._home.machines.values():
            files = self.files(machine)
            if machine in keepers or machine is target:
                if lacking := self._lacks(group, machine):
                    yield f"a keeper lacks files: {lacking} of {group.id} on {machine.name}"
                paths = {f"{MODEL}/{path}": version for path, version in versions.items()}
                if old := [path for path in paths if self._origin.commit_of(path, files.get(path)) < paths[path]]:
                    yield f"a sync is lost: {old} of {group.id} on {machine.name}"
            elif files and self._is_alone(group):
                yield f"a temporary copy is left: {group.id} on {machine.name}"

    def _lacks(self, group: Task, machine: Machine) -> list[str]:
        files, entries = self.files(machine), self._origin.entries(group)
        return [path for path, entry in entries.items() if not self._origin.is_right(path, entry, files.get(path))]

    def _lacks_at_completion(self, group: Task, machine: Machine) -> list[str]:
        """A machine may have synced the group alone, after it has proposed the completion and before that is committed."""
        lacking, files = self._lacks(group, machine), self.files(machine)
        if not (group.spec.group and any(wish.standalone is machine for wish in self.wishes)):
            return lacking
        commit = int(group.spec.group.revision)
        return [path for path in lacking if self._origin.commit_of(path, files.get(path)) <= commit]

    def _is_alone(self, group: Task) -> bool:
        return self._home.group_ids == {group.id}

    def _meets_other_version(self, group: Task) -> bool:
        """Return whether a file of another group is in the way. A group replaces only its own files."""
        entries, disks = self._origin.entries(group), map(self.files, self._home.machines.values())
        found = [(path, files[path]) for files in disks for path in entries.keys() & files.keys()]
        has_other = not all(self._origin.is_right(path, entries[path], content) for path, content in found)
        says_so = "storage.name_taken_by_other" in group.reason or "group.listed_commit" in group.reason
        return has_other and not self._is_alone(group) and says_so

    def _may(self, group_id: str, action: str) -> bool:
        return any(asked == action for asked, _ in self._home.checks.requests[group_id])

    def files(self, machine: Machine) -> dict[str, bytes]:
        files = {}
        for path in (f"{MODEL}/{name}" for name in SIZES):
            with suppress(FileNotFoundError), open(f"{machine.folder}/downloads/{path}", "rb") as file:
                files[path] = file.read()
        return files
