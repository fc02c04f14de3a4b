"""Compare the groups in the table with the disks."""

import time
from collections.abc import Iterator

from ariacluster.domain.causes import details_of, http_status_in
from ariacluster.domain.file_names import STAGING
from ariacluster.domain.listing import Entry
from ariacluster.domain.path_patterns import group_selector
from ariacluster.domain.task import Copy, CopyJob, CopyRole, CopyState, Task, TaskState
from ariacluster.domain.task_spec import GroupSpec
from ariacluster_node.state.file_locations import folders_of, keepers_of
from ariacluster_node.storage.interface import ORIGINALS
from tests.simulations.files.cluster import Cluster
from tests.simulations.files.disks import Folder
from tests.simulations.files.origin import MODEL

from .disks import GroupDisks, usual_path


class GroupChecks:
    """Each check yields what is wrong."""

    def __init__(self, cluster: Cluster, disks: GroupDisks) -> None:
        self._cluster, self._disks, self._origin = cluster, disks, cluster.origin
        self._groups = cluster.truth.tasks
        self._markers: dict[str, Folder] = {}
        self._dropped: set[tuple[str, str]] = set()
        """The files that have ever left a group, with its id. They stay on the disks until it is deleted."""
        self._adopted: set[tuple[str, Folder, str]] = set()
        """The group, folder and path of each file of the user that has been part of a completed model."""
        self._last_visible: set[tuple[Folder, str]] = set()
        """The files of dropped copies for which every available keeper had the user's version or a later download."""
        self._listed: dict[str, set[str]] = {}
        self._committed_at: dict[tuple[str, int], float] = {}
        """By group and `Entry.changed_at`, the time at which the first listing with such a changed entry was committed."""
        self._moved_from: dict[tuple[str, str], Folder] = {}
        """By group and path, the only keeper of a folder with a schedule, from which the user has taken that file."""
        self.on_commit()

    def on_commit(self) -> None:
        """Note the members' folder ids. A late request may name one that no member has any more, or a removed node's id."""
        for member in self._cluster.truth.members.values():
            self._markers[member.folder] = self._markers[member.id] = self._cluster.machines[member.name].folder

    def on_changed(self, group: Task) -> None:
        for copy in group.copies:
            self._disks.visitors[self._markers[copy.folder]].add(group.id)
        entries = self._origin.entries(group)
        for entry in entries.values():
            if entry.changed_at:
                self._committed_at.setdefault((group.id, entry.changed_at), time.time())
        paths = set(entries)
        self._dropped |= {(group.id, path) for path in self._listed.get(group.id, set()) - paths}
        self._listed[group.id] = paths
        self._disks.unlisted[group.id] = {path for owner, path in self._dropped if owner == group.id} - paths
        keepers = {self._markers[copy.folder] for copy in group.copies if copy.is_keeper}
        may_replace = group.listing is not None and group.listing.replace_asked_at > 0
        self._disks.may_replace[group.id] |= may_replace
        self._disks.listed_keepers[group.id] = keepers
        self._disks.former_keepers[group.id] |= {folder for folder in keepers if not self._lacks(group, folder)}
        # A folder that has dropped its copy no longer knows the files that had left the group.
        holders = {self._markers[copy.folder] for copy in group.copies if copy.state is not CopyState.WANTED}
        for folder in set(self._disks.folders) - holders:
            for path, file in folder.files.items():
                file.may_stay |= (file.task, usual_path(path)) in self._dropped
        # After a move, the files that the model had taken over are only the user's again.
        left = self._disks.released[group.id] - holders
        self._adopted -= {(group.id, folder, path) for folder in left for path in folder.files}
        self._note_last_visible(group)

    def _note_last_visible(self, group: Task) -> None:
        reachable = {one.folder for one in self._cluster.machines.values() if one.node and not one.is_cut}
        stored = (copy for copy in group.copies if copy.is_keeper and copy.state is CopyState.STORED)
        keepers = [folder for folder in reachable & {self._markers[copy.folder] for copy in stored} if not folder.away]
        for copy in group.copies:
            # A partial copy is deleted without the state `DROPPING`.
            is_partial_leaver = copy.state is CopyState.PARTIAL and copy.role is CopyRole.LEAVING
            if keepers and (copy.state is CopyState.DROPPING or is_partial_leaver):
                folder = self._markers[copy.folder]
                hidden = (path for path in folder.files if all(_is_users(keeper, path) for keeper in keepers))
                self._last_visible |= {(folder, path) for path in hidden}
            if keepers and not copy.is_keeper:
                folder = self._markers[copy.folder]
                self._last_visible |= {(folder, path) for path in folder.files if _waits(group, folder, path)}
            if keepers and copy.role is CopyRole.LEAVING:
                folder = self._markers[copy.folder]
                self._last_visible |= {(folder, path) for path in self._first_downloads(group, folder, keepers)}

    def _first_downloads(self, group: Task, folder: Folder, keepers: list[Folder]) -> Iterator[str]:
        """Yield the files that the folder has as they were listed, while an index has sent newer ones to the keepers."""
        for path, entry in self._origin.entries(group).items():
            own = _content(folder, path)
            if not (own and self._origin.is_right(path, entry, own)):
                continue
            if all(self._origin.is_older(path, own, _content(keeper, path) or b"") for keeper in keepers):
                yield path

    def when_listed(self, before: Task, after: Task) -> Iterator[str]:
        """Check that no file has left a folder of which a keeper has it, unless the user has excluded it."""
        if after.is_model or after.spec.group is None:
            return
        is_selected, staying = group_selector(after.spec.group), self._origin.entries(after)
        keepers = [self._markers[copy.folder] for copy in keepers_of(before, folders_of(self._cluster.truth.members))]
        listed_at = after.spec.group.listing.listed_at / 1000
        for path, entry in self._origin.entries(before).items():
            if before.spec.sync_schedule and len(keepers) == 1 and _is_taken(self._disks, keepers[0], path):
                self._moved_from[after.id, path] = keepers[0]
            if path in staying or not is_selected(entry.path):
                continue
            if (emptied := self._moved_from.get((after.id, path))) and _is_taken(self._disks, emptied, path):
                continue  # The sync may have been planned before the group got its second keeper.
            is_touched = any(touched == path for _, touched in self._disks.touched_at)
            was_gone = self._origin.has_lacked(entry.path, since=listed_at)
            if before.state is not TaskState.COMPLETED and was_gone and not is_touched:
                continue  # The source has deleted a file that the group may still have been waiting for.
            is_taken = any(_is_taken(self._disks, folder, path) for folder in self._disks.folders)
            for folder in keepers:
                file = folder.files.get(path)
                if is_taken and file and file.arrived_at > listed_at:
                    continue  # The sync had already found the file deleted when a transfer brought this copy.
                is_own = file is not None and file.task == after.id and (folder, path) not in self._disks.touched_at
                if is_own and self._has_listed_version(folder, path, entry):
                    yield f"a file has left {after.id}, although a keeper has it: {folder.name}/{path}"

    def _has_listed_version(self, folder: Folder, path: str, entry: Entry) -> bool:
        """Return whether the folder has fetched the file as the version that `entry` lists.

        A file that has arrived earlier may have the same bytes, after a rollback or because the index was ahead of its
        listing. Without a checksum, no node can know that.
        """
        file = folder.files[path]
        # The nodes go on fetching the earlier version while the source is listed, until that listing is committed.
        is_earlier = file.arrived_at < self._committed_at.get((file.task, entry.changed_at), 0)
        return self._origin.is_right(path, entry, file.content) and not is_earlier

    def when_completed(self, group: Task) -> Iterator[str]:
        """Check the keepers at the moment of the commit. The user may have taken files away since they arrived."""
        folders = folders_of(self._cluster.truth.members)
        reachable = {self._markers[marker] for marker, folder in folders.items() if folder.takes_files}
        keepers = self._keepers(group)
        if all(self._lacks(group, folder) for folder in keepers):
            yield f"{group.id} is completed before its files have arrived"
        yield from self._incomplete(group, keepers & reachable, "is completed, but")
        if group.is_model and group.id not in self._disks.canceled and (left_out := self._left_out_of(group)):
            yield f"half a model is completed: {group.id} leaves out {left_out}"

    def _left_out_of(self, model: Task) -> list[str]:
        """Return the files that the model selects in its commit, but doesn't list."""
        assert model.spec.group is not None
        is_selected = group_selector(model.spec.group)
        unlisted = self._origin.models[model.spec.group.revision].keys() - self._origin.entries(model).keys()
        return sorted(path for path in unlisted if is_selected(path.removeprefix(f"{MODEL}/")))

    def when_failed(self, group: Task) -> Iterator[str]:
        """Check that after a bad file, the folder of the attempt lacks no more files than the error counts."""
        if http_status_in(group.reason) != 404:
            return
        machine = self._cluster.machines[(group.node or "")[0]]
        # Only a complete copy reports the files whose newer versions wait for a request to replace them.
        lacking = [path for path in self._lacks(group, machine.folder) if not _waits(group, machine.folder, path)]
        failed = int(details_of(group.reason).get("failed", 1))
        if len(lacking) > failed:
            yield f"a bad file has kept others away: {lacking} of {group.id}"

    def when_settled(self) -> Iterator[str]:
        """Check a cluster that has healed. Bad files and those of the user are still there."""
        yield from self.when_deleted()
        for group in self._groups.values():
            if group.state is TaskState.COMPLETED:
                waiting = {*self._waiting_for_user(group), *self._waiting_for_lost_sender(group)}
                keepers = (self._keepers(group) & self._running()) - waiting
                yield from self._incomplete(group, keepers, "has settled, but")

    def _waiting_for_lost_sender(self, group: Task) -> Iterator[Folder]:
        """Yield the targets of copies and moves that report that they wait, if only lost machines have had all files."""
        senders = {self._markers[copy.folder] for copy in group.copies if copy.state is not CopyState.PARTIAL}
        if senders.isdisjoint(self._running()):
            yield from (self._markers[copy.folder] for copy in group.copies if copy.job is CopyJob.USER and copy.error)

    def _waiting_for_user(self, group: Task) -> Iterator[Folder]:
        """Yield the late keepers whose folders belong to another download, or have a commit that must stay, and report that."""
        for copy in (copy for copy in group.copies if copy.job):
            folder = self._markers[copy.folder]
            others = (self._disks.visitors[folder] & self._groups.keys()) - {group.id}
            if copy.error.startswith("group.listed_commit") and others:
                yield folder
            elif copy.error.startswith("group.earlier_commit"):
                writers = {folder.files[path].task for path in self._of_other_commits(group, folder)}
                # Canceling an update withdraws the request to replace files.
                if writers & self._disks.removed or (writers and not group.listing.replace_asked_at):
                    yield folder

    def when_finished(self) -> Iterator[str]:
        """Check a cluster in which nothing keeps the groups from completing."""
        # Only the user's files may still differ.
        touched = self._disks.touched_at
        self._disks.touched_at = {place: at for place, at in touched.items() if _is_users(*place)}
        for group in self._groups.values():
            keepers = self._keepers(group) & self._running()
            if not (keepers and self.can_run(group)):
                continue
            if group.state is not TaskState.COMPLETED:
                yield f"a group does not complete: {group}"
            if group.spec.group and group.is_model and not self._has_latest_commit(group.spec.group):
                yield f"a model is not at the latest commit: {group}"
            yield from self._incomplete(group, keepers, "is finished, but")
            copies = [copy for copy in self._copies(group) if self._markers[copy.folder] in self._running()]
            for copy in copies:
                folder = self._markers[copy.folder]
                entries = self._origin.entries(group).items()
                differing = (
                    path for path, entry in entries if not self._origin.is_right(path, entry, _content(folder, path))
                )
                users = {path for path in differing if _is_users(folder, path) or self._was_left_to_user(folder, path)}
                if copy.is_keeper and users != set(copy.kept.paths if copy.kept else ()):
                    yield f"the kept files are not those of the user: {users} in {folder.name} of {group}"
            if any(copy.job for copy in copies):
                yield f"a job does not end: {group}"
            wanted = len(self._running()) if group.spec.copies == "all" else int(group.spec.copies or 1)
            emptied = self._disks.released[group.id] | {folder for folder, _ in touched}
            left_out = emptied & {self._markers[copy.folder] for copy in copies if copy.left_out}
            if len(keepers) < min(wanted, len(self._running() - left_out)):
                yield f"copies are lacking: {group}"
            for folder in self._running() - keepers if len(keepers) >= wanted else ():
                own = [path for path in self._own_files(folder, group.id) if (folder, path) not in self._last_visible]
                if left := [path for path in own if not all(_is_users(keeper, path) for keeper in keepers)]:
                    yield f"a temporary copy is left in {folder.name}: {left} of {group}"

    def _was_left_to_user(self, folder: Folder, path: str) -> bool:
        """Return whether a dropped copy has left this file behind, because no keeper showed the same one."""
        return path in folder.files and (folder, path) in self._last_visible

    def when_deleted(self) -> Iterator[str]:
        for folder in self._disks.folders:
            self._disks.compare(folder)
        for group_id in sorted(self._disks.removed):
            for folder in self._running() if self._disks.wishes[group_id].is_deleted else ():
                if left := self._own_files(folder, group_id):
                    yield f"a file of a deleted group is left in {folder.name}: {left} of {group_id}"
        for machine in self._cluster.machines.values():
            for staged in machine.folder.root.glob(f"{STAGING}/{machine.id}/**/*") if machine.node else ():
                groups = [group for group in self._groups.values() if group.id in staged.parts]
                if staged.is_file() and not any(map(_may_continue, groups)):
                    yield f"a staged file is left: {staged}"

    def can_run(self, group: Task) -> bool:
        nodes = {machine.id for machine in self._cluster.machines.values() if machine.node}
        members = self._cluster.truth.members.values()
        return any(member.id in nodes and member.may_run(group.spec.node, ()) for member in members)

    def waits_for_lost_keepers(self, group: Task) -> bool:
        """Return whether the group is pending, and all its keepers are lost machines that the user has not removed."""
        members = {member.folder for member in self._cluster.truth.members.values()}
        keepers = [copy for copy in group.copies if copy.is_keeper and copy.folder in members]
        are_lost = not any(self._markers[copy.folder] in self._running() for copy in keepers)
        return group.state is TaskState.PENDING and are_lost and any(copy.arrived_at for copy in keepers)

    def _copies(self, group: Task) -> list[Copy]:
        """Return the copies in the members' folders. A dead node has none once another has taken over its folder's id."""
        markers = {member.folder_marker for member in self._cluster.truth.members.values()}
        return [copy for copy in group.copies if copy.folder in markers]

    def _keepers(self, group: Task) -> set[Folder]:
        """Return those that the user has asked for, and those that the table claims."""
        copies = [copy for copy in self._copies(group) if copy.state is not CopyState.WANTED]
        claimed = [copy for copy in copies if copy.is_keeper] or copies
        return self._disks.keepers(group.id) | {self._markers[copy.folder] for copy in claimed}

    def _has_latest_commit(self, model: GroupSpec) -> bool:
        """Return whether the model is at the latest commit, or that commit has no file for it."""
        latest, is_selected = max(self._origin.models), group_selector(model)
        paths = (path.removeprefix(f"{MODEL}/") for path in self._origin.models[latest])
        return model.revision == latest or not any(map(is_selected, paths))

    def _running(self) -> set[Folder]:
        return {machine.folder for machine in self._cluster.machines.values() if machine.node}

    def _lacks(self, group: Task, folder: Folder) -> list[str]:
        """Return the files that are missing or have another version, and which the user has not touched."""
        entries = self._origin.entries(group)
        untouched = [path for path in entries if (folder, path) not in self._disks.touched_at]
        contents = ((path, self._offered(group, folder, path)) for path in untouched)
        return [path for path, content in contents if not self._origin.is_right(path, entries[path], content)]

    def _offered(self, group: Task, folder: Folder, path: str) -> bytes | None:
        """Return the content of the group's file. It waits in `ORIGINALS` if the old one may not be replaced."""
        reports = (copy.kept for copy in group.copies if self._markers[copy.folder] is folder)
        is_reported = any(kept and path in kept.paths for kept in reports)
        is_temporary = folder not in self._keepers(group)  # Only keepers report the files that they have kept.
        visible, displaced = folder.files.get(path), f"{ORIGINALS}/{group.id}/{path}"
        must_stay = visible is not None and not group.is_model
        waits = (is_reported or is_temporary) and must_stay and displaced in folder.files
        return _content(folder, displaced if waits else path)

    def _is_shared(self, folder: Folder) -> bool:
        """Return whether two groups have been in the folder. One may have borrowed a file of the other."""
        return len(self._disks.visitors[folder]) > 1

    def _incomplete(self, group: Task, keepers: set[Folder], when: str) -> Iterator[str]:
        for folder in sorted(keepers, key=lambda folder: folder.name):
            if lacking := self._lacks(group, folder):
                yield f"{group.id} {when} a keeper lacks files: {lacking} in {folder.name}"
            if group.is_model and (foreign := self._of_other_commits(group, folder)):
                yield f"{group.id} {when} a model has files of two commits: {foreign} in {folder.name}"
        for path in self._origin.entries(group):
            silent = (one for one in keepers if not self._has_kept_older(group, one, path))
            untouched = (one for one in silent if (one, path) not in self._disks.touched_at)
            if len({self._offered(group, folder, path) for folder in untouched}) > 1:
                yield f"{group.id} {when} its keepers have two versions of {path}"

    def _has_kept_older(self, group: Task, folder: Folder, path: str) -> bool:
        """Return whether another version of the file waits in the folder's `ORIGINALS`, and the table tells the user so."""
        waiting = _content(folder, f"{ORIGINALS}/{group.id}/{path}")
        reports = (copy.kept for copy in group.copies if self._markers[copy.folder] is folder)
        is_reported = any(kept and kept.has_older and path in kept.paths for kept in reports)
        return waiting not in (None, _content(folder, path)) and is_reported

    def _of_other_commits(self, model: Task, folder: Folder) -> list[str]:
        """Return the files in a model's folder that are its concern, and that the source doesn't have at the model's commit."""
        spec = model.spec.group
        assert spec is not None
        commit, is_selected, foreign = self._origin.models[spec.revision], group_selector(spec), []
        for path, file in folder.files.items():
            if not path.startswith(f"{MODEL}/"):
                continue
            if file.content == commit.get(path):
                if not file.task and path in self._listed[model.id]:
                    self._adopted.add((model.id, folder, path))
                continue
            is_inherited = file.task in self._disks.removed and is_selected(path.removeprefix(f"{MODEL}/"))
            is_adopted = (model.id, folder, path) in self._adopted and self._origin.commit_of(path, file.content)
            if file.task == model.id or is_inherited or is_adopted:
                foreign.append(path)
        return foreign

    def _own_files(self, folder: Folder, group_id: str) -> list[str]:
        """Return the files that a group must take along. One that another group may have borrowed stays for good."""
        if self._is_shared(folder):
            return []
        own = (path for path, file in folder.files.items() if file.task == group_id and not file.may_stay)
        is_deleted = self._disks.wishes[group_id].is_deleted
        return [path for path in own if is_deleted or (group_id, usual_path(path)) not in self._dropped]


def _waits(group: Task, folder: Folder, path: str) -> bool:
    """Return whether a newer version of a plain folder's file waits in `ORIGINALS`, beside the one that the user sees."""
    return not group.is_model and path in folder.files and f"{ORIGINALS}/{group.id}/{path}" in folder.files


def _may_continue(group: Task) -> bool:
    return group.state is not TaskState.COMPLETED or any(copy.job for copy in group.copies)


def _is_taken(disks: GroupDisks, folder: Folder, path: str) -> bool:
    return (folder, path) in disks.touched_at and path not in folder.files


def _is_users(folder: Folder, path: str) -> bool:
    return path in folder.files and not folder.files[path].task


def _content(folder: Folder, path: str) -> bytes | None:
    return folder.files[path].content if path in folder.files else None
