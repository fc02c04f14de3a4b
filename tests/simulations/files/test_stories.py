"""Exact series of events that random rounds seldom find."""

import asyncio
import errno
import shutil
from collections.abc import Callable, Collection, Container, Iterable
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from ariacluster.domain.errors import NotReady
from ariacluster.domain.listing import StoredListing
from ariacluster.domain.task import CopyState, Task, TaskState
from ariacluster.messages import to_text
from ariacluster.protocol.groups import GroupCreate, SyncRequest
from ariacluster.protocol.requests import TaskCreate
from ariacluster_node.files.fetch_and_verify import CopyFetcher
from ariacluster_node.files.groups.group_transfer import head_of
from ariacluster_node.groups.plan import Draft
from ariacluster_node.storage import checked_files, stored_files
from ariacluster_node.storage.check_results import Depth, Findings
from ariacluster_node.storage.checked_files import CheckedFiles
from ariacluster_node.storage.download_folder import DownloadFolder, in_thread
from ariacluster_node.storage.group_parts import as_removed
from ariacluster_node.storage.interface import NO_FILE
from ariacluster_node.storage.manifests import ALL_NUMBERS, Manifests
from ariacluster_node.tasks.listings import Listings
from tests.support.waiting import until

from .cases.rounds import CaseRound, User
from .cases.table import FILE, FOLDER, NODES, Case
from .cluster import Machine, answered
from .disks import File, Folder
from .groups.checks import GroupChecks
from .groups.disks import GroupDisks
from .origin import INDEX, MODEL, link_of


class Story(CaseRound):
    """Three nodes, of which `a` downloads. A subclass tells what happens."""

    def __init__(self, kind: str) -> None:
        super().__init__(Case("", [], []), kind, "a")

    async def _play(self) -> None:
        cluster = self._cluster
        for name, folder in zip(NODES, self._disks.folders, strict=True):
            cluster.machines[name] = Machine(cluster, name, folder, {"name": name})
        for machine in cluster.machines.values():
            machine.start()
        await asyncio.sleep(2)
        self._user = User(cluster, self._kind, "a")
        await self._tell(*self._disks.folders[:2])

    async def _tell(self, a: Folder, b: Folder) -> None:
        raise NotImplementedError

    async def _do(self, steps: str) -> None:
        for step in steps.split(";"):
            await self._take_step(self._user, step)

    async def _sync(self, *exclude: str) -> None:
        node = self._cluster.machines["a"].node
        assert node
        request = SyncRequest(replace=True, force=True, exclude=list(exclude))
        await answered(node, node.groups.sync(self._task.id, request))

    @property
    def _task(self) -> Task:
        [task] = self._cluster.truth.tasks.values()
        return task


class CanceledAfterCrash(Story):
    async def _tell(self, a: Folder, b: Folder) -> None:
        await self._user.run("add --deliver-to b")
        while not b.files:
            await self._disks.on_event.wait(1)
        self._cluster.machines["b"].kill()
        await self._do("cancel")
        assert (self._task.state, self._task.copies[1].state) == (TaskState.CANCELED, CopyState.WANTED)
        await self._do("wake b")
        await self._settle()
        assert [copy.state for copy in self._task.copies] == [CopyState.STORED, CopyState.STORED]
        await self._do("retry")
        await self._expect("completed on b", quiet_s=1)


def test_keeper_reports_the_files_that_it_has_published_just_before_a_crash_and_a_cancel() -> None:
    CanceledAfterCrash(FILE).play()


class FailedStaging(Story):
    async def _tell(self, a: Folder, b: Folder) -> None:
        def create_data(folder: DownloadFolder, task_id: str, staging: Path) -> Path:
            if folder.root == a.root:
                raise OSError(errno.EIO, "Input/output error")
            return original(folder, task_id, staging)

        original = DownloadFolder.create_data
        with patch.object(DownloadFolder, "create_data", create_data):
            await self._do("add --deliver-to b")
            await self._settle()
        assert b.files
        assert not list(a.root.glob(f"**/{self._task.id}"))


def test_staging_folder_that_could_not_be_prepared_is_deleted_at_once() -> None:
    FailedStaging(FILE).play()


class EditedOnTheOnlyKeeper(Story):
    async def _tell(self, a: Folder, b: Folder) -> None:
        self._origin.change(["doc/0", "doc/1", "q2"])
        await self._do("add --deliver-to a; copy b; sleep b; rm --from b")
        self._origin.change(["q2"])
        await self._sync()
        await self._wait_until_quiet(1)
        self._disks.take(a, path := f"{MODEL}/q2")
        (a.root / path).write_bytes(b"edited")
        await self._do("wake b")
        # The first page has been deleted, and the retries for the second one add nothing to the log.
        await self._settle()
        assert path in b.files
        await self._sync()
        await self._settle()
        # The copy is gone, except for the last intact file that a user can see.
        assert (list(b.files), (a.root / path).read_bytes()) == ([path], b"edited")
        assert len(self._task.copies) == 1


def test_old_copy_waits_quietly_for_the_original_of_an_edited_file_which_a_sync_fetches() -> None:
    EditedOnTheOnlyKeeper(FOLDER).play()


class StoppedDuringFailingRequest(Story):
    async def _tell(self, a: Folder, b: Folder) -> None:
        await self._do("add --deliver-to a; copy b")
        self._origin.change(["config", "empty", "doc/0", "doc/1", "doc/2"])
        await self._sync()
        # The new attempt asks `b` for its files. That request fails just when the next sync cancels it.
        machine = self._cluster.machines["b"]
        assert machine.node
        machine.node.process.hangs_until = self._loop.time() + 10
        await asyncio.sleep(1)
        machine.set_cut(True)
        self._origin.change(["q4"])
        await self._sync()
        await asyncio.sleep(10)
        machine.set_cut(False)
        await self._expect("completed on a b", quiet_s=1)


def test_attempt_ends_although_its_cancelled_request_to_another_node_fails() -> None:
    StoppedDuringFailingRequest(FOLDER).play()


class DroppedInTransit(Story):
    async def _tell(self, a: Folder, b: Folder) -> None:
        assert isinstance(self._disks, GroupDisks)
        checks = GroupChecks(self._cluster, self._disks)
        await self._do("stall b; add --deliver-to b")
        checks.on_changed(self._task)
        self._origin.change(["q2"], gone=["q4"])
        await self._sync()
        checks.on_changed(self._task)
        await self._do("release b")
        await self._expect("completed on b", quiet_s=1)


def test_copy_in_transit_deletes_a_file_that_a_new_commit_has_dropped() -> None:
    DroppedInTransit(FOLDER).play()


class CopiedWhileRollbackIsListed(Story):
    async def _tell(self, a: Folder, b: Folder) -> None:
        assert isinstance(self._disks, GroupDisks)
        checks, node, path = GroupChecks(self._cluster, self._disks), self._cluster.machines["a"].node, f"{INDEX}/q4"
        assert node
        await answered(
            node, node.groups.add(GroupCreate(url=link_of(INDEX), defaults=TaskCreate(deliver_to="a")), by_owner=True)
        )
        await self._wait_until_quiet(1)
        await self._do("stall b; copy b; stall server")
        self._origin.roll_back()
        store = Draft.store

        async def store_after_copy(draft: Draft, listings: Listings) -> StoredListing:
            assert path not in b.files
            self._cluster.stalled.remove("b")
            while path not in b.files:
                await self._disks.on_event.wait(1)
            return await store(draft, listings)

        with patch.object(Draft, "store", store_after_copy):
            await self._sync()
        checks.on_changed(before := self._task)
        self._origin.change([], gone=["q4"])
        await self._sync()
        assert path not in self._origin.entries(self._task)
        # The source has the file again, so only the rollback explains why it has left.
        self._origin.roll_back()
        assert not list(checks.when_listed(before, self._task))
        await self._do("release server")
        assert a.on_disk()[path] == b.on_disk()[path]


def test_file_that_is_copied_while_a_rollback_is_listed_counts_as_the_older_version() -> None:
    CopiedWhileRollbackIsListed(FOLDER).play()


class EditedAndGoneFromServer(Story):
    async def _tell(self, a: Folder, b: Folder) -> None:
        node = self._cluster.machines["a"].node
        assert node
        await answered(node, node.groups.add(GroupCreate(url=link_of(INDEX)), by_owner=True))
        await self._wait_until_quiet(1)
        self._disks.take(a, path := f"{INDEX}/config")
        (a.root / path).write_bytes(b"edited")
        self._origin.change([], gone=["config"])
        await self._do("copy b; edit --node b")
        await self._sync()
        await self._expect("failed", quiet_s=1)
        assert "--exclude 'config'" in self._task.reason
        await self._sync("config")
        await self._expect("completed", quiet_s=1)
        assert (a.root / path).read_bytes() == b"edited"


def test_error_of_a_file_that_only_exists_as_an_edit_advises_to_exclude_it() -> None:
    EditedAndGoneFromServer(FOLDER).play()


class ReturnedAndFailed(Story):
    async def _tell(self, a: Folder, b: Folder) -> None:
        await self._do("add --deliver-to a")
        node = self._cluster.machines["a"].node
        assert node
        # The file leaves the group, and the first download of its next version fails.
        files = node.storage.files
        await files.change_rows(head_of(self._task, files.folder), [1], as_removed)
        self._origin.change(["config"])
        for bad, outcome in (({"config"}, "failed"), (set(), "completed on a")):
            self._origin.set_bad(bad)
            await self._sync()
            await self._expect(outcome, quiet_s=1)


def test_file_that_returns_to_its_group_replaces_its_old_version_even_after_an_error() -> None:
    ReturnedAndFailed(FOLDER).play()


class ListingLost(Story):
    async def _tell(self, a: Folder, b: Folder) -> None:
        await self._do("add --deliver-to a")
        self._origin.change(["config"])
        await self._sync()
        for machine in self._cluster.machines.values():
            machine.kill()
            shutil.rmtree(machine.data / "documents")
            machine.start()
        await until(lambda: "failure.no_listing" in self._task.reason)
        node = self._cluster.machines["a"].node
        assert node
        await answered(node, node.task_actions.remove(self._task.id))
        await answered(node, node.groups.add(GroupCreate(url=link_of(MODEL), replace=True), by_owner=True))
        await self._expect("completed on a", quiet_s=1)


def test_folder_whose_listing_is_lost_can_be_removed_and_added_again() -> None:
    ListingLost(FOLDER).play()


class EachKeeperHasAnotherFileOfTheUser(Story):
    async def _tell(self, a: Folder, b: Folder) -> None:
        await self._do("add --deliver-to a")
        for keeper, name in zip(self._disks.folders[1:], ("config", "q4"), strict=True):
            (keeper.root / MODEL).mkdir()
            (keeper.root / MODEL / name).write_bytes(b"mine")
            keeper.files[f"{MODEL}/{name}"] = File(b"mine")
        await self._do("copy b; copy c; rm --from a")
        assert not a.files


def test_removed_copy_leaves_no_file_that_any_keeper_shows() -> None:
    EachKeeperHasAnotherFileOfTheUser(FOLDER).play()


class OnlyOnSilentKeeper(Story):
    async def _tell(self, a: Folder, b: Folder) -> None:
        node = self._cluster.machines["b"].node
        assert node
        await self._do("stall server")
        request = GroupCreate(url=link_of(INDEX), defaults=TaskCreate(prefer_tags={"name": "a"}, deliver_to="all"))
        await answered(node, node.groups.add(request, by_owner=True))
        path = f"{INDEX}/config"
        await until(lambda: all(path in folder.files for folder in self._disks.folders))
        await asyncio.sleep(0.5)
        assert self._task.node == self._cluster.machines["a"].id
        self._cluster.machines["a"].kill()
        for folder in self._disks.folders[1:]:
            self._disks.take(folder, path)
            (folder.root / path).unlink()
        self._origin.change([], gone=["config"])
        assert not self._task.checkpoint
        await answered(node, node.groups.sync(self._task.id, SyncRequest(force=True)))
        assert path in self._origin.entries(self._task)


def test_sync_of_an_unfinished_folder_keeps_a_file_that_only_a_silent_keeper_has() -> None:
    OnlyOnSilentKeeper(FOLDER).play()


class CanceledReplacement(Story):
    async def _tell(self, a: Folder, b: Folder) -> None:
        node = self._cluster.machines["a"].node
        assert node
        await answered(node, node.groups.add(GroupCreate(url=link_of(INDEX)), by_owner=True))
        await self._wait_until_quiet(1)
        await self._do("stall server")
        self._origin.change(["q4"])
        await self._sync()
        await self._do("cancel; release server")
        await self._sync()
        await self._expect("completed", quiet_s=1)
        path = f"{INDEX}/q4"
        assert self._origin.commit_of(path, a.files[path].content) == self._origin.commit


def test_canceled_replacement_can_be_repeated_although_the_server_sends_no_validator() -> None:
    CanceledReplacement(FOLDER).play()


class CanceledWhilePublishing(Story):
    async def _tell(self, a: Folder, b: Folder) -> None:
        await self._do("add --deliver-to a")
        node, is_publishing = self._cluster.machines["b"].node, asyncio.Event()
        assert node

        async def in_slow_thread(error_code: str, work: Callable[..., object], *arguments: object) -> object:
            if work.__name__ == "publish":  # Only this thread hangs.
                node.process.hangs_until = self._loop.time() + 10
                self._loop.call_later(0.001, setattr, node.process, "hangs_until", 0)
                is_publishing.set()
            return await in_thread(error_code, work, *arguments)

        with patch.object(stored_files, "in_thread", in_slow_thread):
            await self._user.run("copy b")
            await is_publishing.wait()
        await self._do("cancel; verify")
        await asyncio.sleep(15)
        assert not b.files


def test_canceled_copy_is_deleted_only_after_its_last_files_have_been_published() -> None:
    CanceledWhilePublishing(FOLDER).play()


class DoubtedFileDeleted(Story):
    async def _tell(self, a: Folder, b: Folder) -> None:
        await self._do("add --deliver-to a")
        node = self._cluster.machines["a"].node
        assert node
        # A disk error has struck between the replacement of an older version and the record of the new file.
        files = node.storage.files
        head = head_of(self._task, files.folder)
        await files.change_rows(head, [1], lambda _, row: replace(row or NO_FILE, replaces="older", is_doubted=True))
        await self._do("move b")
        [error] = [copy.error for copy in self._task.copies if copy.error]
        assert "Delete it yourself" in to_text(error)
        self._disks.take(a, path := to_text(error).split()[0])
        (a.root / path).unlink()
        await self._wait_until_quiet(20)
        assert not a.files and len(self._task.copies) == 1


def test_moved_copy_goes_once_the_user_has_deleted_its_doubted_file() -> None:
    DoubtedFileDeleted(FOLDER).play()


class UnreadableBeforeDeletion(Story):
    async def _tell(self, a: Folder, b: Folder) -> None:
        await self._do("add --deliver-to a")
        original, errors = CheckedFiles._look, [OSError(errno.EIO, "Input/output error")]

        def look(
            files: CheckedFiles, manifest_id: str, depth: Depth = Depth.QUICK, numbers: Collection[int] = ALL_NUMBERS
        ) -> Findings:
            if not (errors and depth is Depth.SURE and files._root == a.root):
                return original(files, manifest_id, depth, numbers)
            with patch.object(checked_files, "open_regular", side_effect=errors.pop()):
                return original(files, manifest_id, depth, numbers)

        with patch.object(CheckedFiles, "_look", look):
            await self._do("move b")
            await self._wait_until_quiet(20)
        assert not errors
        assert not a.files and len(self._task.copies) == 1


@pytest.mark.parametrize("kind", [FILE, FOLDER])
def test_moved_copy_goes_although_its_disk_has_failed_during_the_last_check(kind: str) -> None:
    UnreadableBeforeDeletion(kind).play()


class RepairedAndDeletedAtOnce(Story):
    def __init__(self, *, is_being_read: bool) -> None:
        super().__init__(FILE)
        self._is_being_read = is_being_read

    async def _tell(self, a: Folder, b: Folder) -> None:
        await self._do("add --deliver-to a; copy b")
        [name] = b.files
        self._disks.take(b, name)
        (b.root / name).write_bytes(b"edited")
        await self._do("verify")
        original, published, deleted = CopyFetcher.check, asyncio.Event(), asyncio.Event()

        async def check(fetcher: CopyFetcher, task: Task, depth: Depth = Depth.QUICK, **report: Any) -> Findings:
            if report.get("arrived") and not published.is_set():
                published.set()
                await deleted.wait()
                if self._is_being_read:
                    raise NotReady("file_error.changing", name=name)
                # Another check notices the deletion, and its report is committed before that of the arrival.
                await original(fetcher, task)
            return await original(fetcher, task, depth, **report)

        with patch.object(CopyFetcher, "check", check):
            await self._user.run("copy b")
            await published.wait()
            self._disks.take(b, repaired := f"{name}.1")
            (b.root / repaired).unlink()
            deleted.set()
            await self._settle()
        assert not (b.root / repaired).exists()


@pytest.mark.parametrize("is_being_read", [False, True])
def test_repaired_file_does_not_return_if_it_is_deleted_before_its_arrival_is_reported(is_being_read: bool) -> None:
    RepairedAndDeletedAtOnce(is_being_read=is_being_read).play()


class RetriedAfterWithdrawnDelivery(Story):
    """The user names another target, and ends that delivery before the files have arrived."""

    def __init__(self, kind: str, ending: str) -> None:
        super().__init__(kind)
        self._ending = ending

    async def _tell(self, a: Folder, b: Folder) -> None:
        await self._do(f"add --deliver-to a; stall c; edit --deliver-to c; {self._ending}; release c")
        await self._expect("completed on a", quiet_s=1)
        assert self._task.spec.deliver_to is None
        await self._do("delete a; retry")
        await self._expect("completed on a", quiet_s=1)
        await self._do("edit --deliver-to c")
        await self._expect("completed on a c", quiet_s=1)
        assert self._task.spec.deliver_to == "c"


@pytest.mark.parametrize("ending", ["cancel", "rm --from c"])
def test_download_does_not_name_a_target_whose_delivery_was_ended(ending: str) -> None:
    RetriedAfterWithdrawnDelivery(FILE, ending).play()


class WantedAgainAfterUnreportedDeletion(Story):
    async def _tell(self, a: Folder, b: Folder) -> None:
        await self._do("add --deliver-to a")
        original = Manifests.forget

        def forget(manifests: Manifests, ids: Iterable[str], retire: Container[str] = ()) -> None:
            original(manifests, ids, retire)
            if not a.files:
                self._cluster.machines["a"].set_cut(True)

        with patch.object(Manifests, "forget", forget):
            await self._do("move b")
        self._cluster.machines["a"].kill()
        self._cluster.machines["a"].set_cut(False)
        assert self._task.copies[1].state is CopyState.DROPPING
        await self._do("copy a; delete b; wake a; retry")
        await self._expect("completed on a b", quiet_s=1)


def test_retry_downloads_again_if_the_only_listed_copy_was_deleted_without_a_report() -> None:
    WantedAgainAfterUnreportedDeletion(FILE).play()
