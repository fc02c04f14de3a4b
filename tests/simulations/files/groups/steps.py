"""The user's requests about groups, and changes to their source. The faults are those of the other rounds."""

import time
from collections.abc import Callable
from contextlib import closing, suppress
from random import Random

from ariacluster.domain.errors import AriaClusterError, Duplicate
from ariacluster.domain.task import SYNCED_ON_SCHEDULE, CopyState, Task, TaskState
from ariacluster.protocol.groups import GroupCreate, SyncRequest
from ariacluster.protocol.requests import TaskCreate, TaskPatch
from ariacluster.units import DAY
from tests.simulations.files.cluster import Cluster, Node, answered
from tests.simulations.files.disks import BLOCK_BYTES
from tests.simulations.files.origin import INDEX, MODEL, SIZES, link_of
from tests.simulations.files.steps import FAULTS, WAITS, Steps

from .disks import GroupDisks, usual_path

REQUESTS = {"add": 2, "sync": 3, "update": 3, "exclude": 0.5, "edit": 1, "copy": 2, "move": 3, "verify": 1}
REQUESTS |= {"pause": 1, "resume": 2, "retry": 2, "cancel": 1, "remove": 1, "read": 1, "interrupted_update": 3}
REQUESTS |= {"add_without_keeper": 1, "remove_copy": 2, "check": 4}
CHANGES = {"commit": 2, "spoil": 1, "change_file": 1.5, "delete_file": 2, "create_file": 0.5, "unmount": 1}
CHANGES |= {"roll_back": 0.5, "supply_model": 0.5}

MAX_GROUPS = 2


class GroupSteps(Steps):
    """A round has one source, so that its requests meet."""

    weights = REQUESTS | CHANGES | FAULTS | WAITS
    _disks: GroupDisks

    def __init__(self, cluster: Cluster, rng: Random, note: Callable[[str], None], fail: Callable[[str], None]) -> None:
        super().__init__(cluster, rng, note, fail)
        self._origin = cluster.origin
        self._source = rng.choice((MODEL, INDEX))
        self._pattern_rate = rng.choice((0, 0, 0.5))

    # -- requests -------------------------------------------------------------------------------------------------

    def add(self) -> None:
        if len(groups := list(self._cluster.truth.tasks.values())) >= MAX_GROUPS and self._rng.random() < 0.5:
            self.remove(groups[0])
        target, pin = self._target(), self._rng.choice((None, None, None, "a", "b"))
        include = self._rng.choice((["q*"], ["doc/*", "q4"])) if self._rng.random() < self._pattern_rate else []
        defaults = TaskCreate(deliver_to=target, node=pin, copies=self._copies(), force=True)
        replace, sync_every = self._rng.random() < 0.5, self._rng.choice((None, DAY, DAY))
        request = GroupCreate(
            url=link_of(self._source), include=include, defaults=defaults, replace=replace, sync_every=sync_every
        )

        async def add(node: Node) -> None:
            result = await node.groups.add(request, by_owner=True)
            machine = self._cluster.machines.get(target or pin or node.me.name)
            member = node.replica.state.members.get(machine.id) if machine else None
            if machine and member and member.drain_until is None:
                self._disks.targets[result.task.id].add(machine.folder)

        self._ask(f"adds {self._source}{include} to {target}, node={pin} copies={defaults.copies} {sync_every=}", add)

    def sync(self) -> None:
        self._sync(SyncRequest(replace=self._rng.random() < 0.5, force=True))

    def check(self) -> None:
        """Let a group's interval end, without the day of waiting."""
        scheduled = [group for group in self._cluster.truth.tasks.values() if group.spec.sync_schedule]
        group = self._rng.choice([group for group in scheduled if group.state in SYNCED_ON_SCHEDULE])

        async def check(node: Node) -> None:
            if not node.sync_timer._waits_for_keeper(group):
                await node.sync_timer.check(group)

        self._ask(f"lets the schedule check {group.id}", check)

    def update(self) -> None:
        self.commit()
        self._sync(SyncRequest(replace=True, force=True))

    async def interrupted_update(self) -> None:
        """Update a group. After the first file, the user cancels, a file fails, or a machine sleeps."""
        self.update()
        await self.arrival()
        self._rng.choice((self.cancel, self.spoil, self.sleep))()

    async def add_without_keeper(self) -> None:
        """Turn a keeper off, change the source, and add the link for another machine before that keeper is back."""
        group, members = self._task(), self._cluster.truth.members.values()
        keeper = self._rng.choice([one for one in members if group.copy_in(one.folder)])
        target = self._rng.choice([one for one in members if not group.copy_in(one.folder)])
        self._note(f"{keeper.name} is turned off")
        self._cluster.machines[keeper.name].kill()
        try:
            await self.wait()
            self.commit()
            request = GroupCreate(url=link_of(self._source), defaults=TaskCreate(deliver_to=target.name, force=True))
            self._ask(f"adds {self._source} to {target.name}", lambda node: node.groups.add(request, by_owner=True))
            await self.wait()
        finally:
            self._cluster.machines[keeper.name].start()

    def exclude(self) -> None:
        self._sync(SyncRequest(exclude=sorted(self._origin.bad) or ["q4"], force=True))

    def edit(self) -> None:
        group = self._task()
        patch = self._rng.choice((TaskPatch(deliver_to=self._target()), TaskPatch(copies=self._copies())))
        if patch.deliver_to != TaskPatch().deliver_to:
            self._disks.released[group.id].update(self._disks.folders)
        self._ask(f"edits {group.id}: {patch}", lambda node: node.task_actions.edit(group.id, patch))

    def move(self) -> None:
        group, members = self._task(), self._cluster.truth.members.values()
        target = self._destination(group)
        source = self._rng.choice([one for one in members if group.copy_in(one.folder) and one != target])
        self._disks.released[group.id].add(self._cluster.machines[source.name].folder)
        what = f"moves {group.id} from {source.name} to {target.name}"
        self._ask(what, lambda node: node.task_actions.move(group.id, target, source))

    def _note_removal(self, task: Task, name: str) -> None:
        self._disks.released[task.id].add(self._cluster.machines[name].folder)

    def pause(self) -> None:
        self._act("pause", self._task())

    def resume(self) -> None:
        self._act("resume", self._task())

    def cancel(self) -> None:
        self._disks.released[(group := self._task()).id].update(self._disks.folders)
        self._disks.canceled.add(group.id)
        self._act("cancel", group)

    def read(self) -> None:
        group = self._task()
        number = self._rng.randint(1, len(SIZES))

        async def read(node: Node) -> None:
            content = await node.task_files.open(node.task_actions.find(group.id), number)
            with closing(content.file):
                data = b"".join([block async for block in content.read(0, content.length)])
            if not any(self._origin.commit_of(f"{self._source}/{path}", data) for path in SIZES):
                self._fail(f"wrong bytes were served: file {number} of {group.id}")

        self._ask(f"reads file {number} of {group.id}", read)

    # -- changes to the source and the disks ------------------------------------------------------------------------

    def commit(self) -> None:
        paths = self._rng.sample(list(SIZES), 3)
        gone = [paths.pop()] if self._rng.random() < 0.2 else []
        self._origin.change(paths, gone)
        self._note(f"commit {self._origin.commit} writes {paths} and deletes {gone}")

    def roll_back(self) -> None:
        self._origin.roll_back()
        self._note(f"commit {self._origin.commit} brings the first one back")

    def supply_model(self) -> None:
        """Put the latest commit of the model into an empty folder, as a user who has got it in another way."""
        folder = self._rng.choice([one for one in self._disks.folders if one.away is None and not one.files])
        self._note(f"the user puts the model into {folder.name}")
        for path, content in self._origin.models[max(self._origin.models)].items():
            self._disks.touched_at[folder, path] = time.time()
            (folder.root / path).parent.mkdir(parents=True, exist_ok=True)
            self._write(folder, path, content, time.time_ns())

    def spoil(self) -> None:
        """Break a file of the source, or repair the one that is broken."""
        self._origin.set_bad(set() if self._origin.bad else {self._rng.choice(list(self._origin.versions))})
        self._note(f"the bad files are {self._origin.bad}")

    def change_file(self) -> None:
        folder, path = self._file()
        modified = (folder.root / path).stat().st_mtime_ns
        file = self._disks.take(folder, path)
        # A small file has its digest from the start, so even an edit that restores its time must be noticed.
        keeps_time = len(file.content) <= BLOCK_BYTES and self._rng.random() < 0.5
        self._note(f"the user edits {folder.name}/{path} of {file.task}, keeps_time={keeps_time}")
        self._write(folder, path, b"#" + file.content[1:], modified if keeps_time else time.time_ns())

    async def remove_copy_and_delete_kept_file(self) -> None:
        """Remove the copy of a machine that is off, and delete a file of a keeper before that machine is back.

        The keepers have verified their copies by then, so only the proof notices the loss. This step is only for scripts.
        """
        group, members = self._task(), self._cluster.truth.members.values()
        holder = self._rng.choice([one for one in members if group.copy_in(one.folder)])
        self._note(f"{holder.name} is turned off")
        self._cluster.machines[holder.name].kill()
        try:
            self._note_removal(group, holder.name)
            what = f"removes the copy of {group.id} on {holder.name}"
            self._ask(what, lambda node: node.task_actions.remove_copy(group.id, holder))
            await self.wait()
            self._delete_kept_file()
        finally:
            self._cluster.machines[holder.name].start()

    def _delete_kept_file(self) -> None:
        """Delete a file in a folder that the table counts on."""
        stored = {copy.folder for copy in self._task().copies if copy.state is CopyState.STORED and copy.is_keeper}
        member = self._rng.choice([one for one in self._cluster.truth.members.values() if one.folder in stored])
        folder = self._cluster.machines[member.name].folder
        path = self._rng.choice(list(folder.files) if folder.away is None else [])
        self._note(f"the user deletes {folder.name}/{path} of {self._disks.take(folder, path).task}")
        (folder.root / path).unlink()

    def create_file(self) -> None:
        folder = self._rng.choice([folder for folder in self._disks.folders if folder.away is None])
        paths = [f"{self._source}/{path}" for path in SIZES]
        path = self._rng.choice([path for path in paths if path not in folder.files])
        self._note(f"the user creates {folder.name}/{path}")
        self._disks.touched_at[folder, path] = time.time()
        (folder.root / path).parent.mkdir(parents=True, exist_ok=True)
        self._write(folder, path, b"mine", time.time_ns())

    # -- the end of a round -----------------------------------------------------------------------------------------

    def clear_the_way(self) -> None:
        """Repair the source. The user's files and those of removed groups stay, because they must not block anything."""
        self._note("the user clears the way")
        self._origin.set_bad(set())

    async def finish_all(self) -> None:
        """Ask for all files of each group, as a user would who wants to get it completed."""
        groups = self._cluster.truth.tasks
        for group in filter(lambda group: group.id in groups, list(groups.values())):
            node = self._node()
            self._note(f"the user finishes {group.id}")
            with suppress(AriaClusterError):
                await self._sync_as_sole_owner(node, group)
            if group.state is TaskState.PAUSED:
                await answered(node, node.task_actions.run_action("resume", group.id))

    async def _sync_as_sole_owner(self, node: Node, group: Task) -> None:
        """Sync the group, and remove each other one that has its folder, as the refusal advises."""
        while True:
            try:
                await answered(node, node.groups.sync(group.id, SyncRequest(replace=True, force=True)))
                return
            except Duplicate as refusal:
                await answered(node, node.task_actions.remove(refusal.task))

    async def sync_obstructed(self) -> bool:
        """Help the groups that have met the files of another one, as their errors advise. Return whether there were any."""
        groups = [group for group in self._cluster.truth.tasks.values() if group.state is TaskState.FAILED]
        shared = [visitors for visitors in self._disks.visitors.values() if len(visitors) > 1]
        taken = (group for group in groups if "storage.name_taken_by_other" in group.reason)
        obstructed = [group for group in taken if any(group.id in visitors for visitors in shared)]
        for group in obstructed:
            self._take_files_of_former_keepers(group)
            await self._sync_as_sole_owner(self._node(), group)
        passing = [group for group in groups if "group.passing_commit" in group.reason and group.spec.node]
        for group in passing:
            node = self._node()
            await answered(node, node.task_actions.edit(group.id, TaskPatch(node=None)))
            await self._sync_as_sole_owner(node, self._cluster.truth.tasks[group.id])
        return bool(obstructed or passing)

    def _take_files_of_former_keepers(self, group: Task) -> None:
        """Take away the files that another group has left in the way, because they were its last unedited ones."""
        state = self._cluster.truth
        if (member := state.members.get(group.node)) is None:
            return
        folder = self._cluster.machines[member.name].folder
        for path, file in list(folder.files.items()):
            other = state.tasks.get(file.task)
            copy = other.copy_in(member.folder) if other else None
            if other and other.id != group.id and not (copy and copy.is_keeper) and path in group.reason:
                self._note(f"the user moves {folder.name}/{path} of {self._disks.take(folder, path).task} away")
                (folder.root / path).unlink()

    async def give_up_lost_files(self) -> bool:
        """Exclude the files that nobody can send, as the error of their group advises. Return whether there were any."""
        has_excluded = False
        for group in list(self._cluster.truth.tasks.values()):
            paths = (path.removeprefix(f"{INDEX}/") for path in self._origin.entries(group))
            gone = [path for path in paths if path not in self._origin.versions and not group.is_model]
            lost = [path for path in gone if self._is_out_of_reach(group, f"{INDEX}/{path}")]
            if lost and group.state is TaskState.FAILED:
                self._note(f"the user gives up {lost} of {group.id}")
                await answered(node := self._node(), node.groups.sync(group.id, SyncRequest(exclude=lost, force=True)))
                has_excluded = True
        return has_excluded

    def _is_out_of_reach(self, group: Task, path: str) -> bool:
        """Return whether a lost node, which may only be asleep, may have the file, or only the user's edit of it is left."""
        running = {machine.folder for machine in self._machines()}
        if any(group.id in self._disks.visitors[folder] for folder in set(self._disks.folders) - running):
            return True
        files = [file for folder in running for name, file in folder.files.items() if usual_path(name) == path]
        entry = self._origin.entries(group)[path]
        has_original = any(file.task == group.id and self._origin.is_right(path, entry, file.content) for file in files)
        return any(not file.task for file in files) and not has_original

    async def delete_all(self) -> None:
        for group_id in list(self._cluster.truth.tasks):
            await answered(node := self._node(), node.task_actions.remove(group_id, data=True))

    def _sync(self, request: SyncRequest) -> None:
        group = self._task()
        self._ask(f"syncs {group.id}: {request}", lambda node: node.groups.sync(group.id, request))
