"""A model of a node: its downloader and folders as plain data. It executes plans and asserts that they are safe.

A plan must not remove a folder that aria2 uses, publish an attempt that had already ended, or discard data that the
cluster state locates here.
"""

import msgspec

from ariacluster.domain.task import FINAL, FileEntry, Result, Task, TaskState
from ariacluster_node.aria2.interface import Download
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import Command, Complete, CompleteEarlier, HandoffDone, Start
from ariacluster_node.storage.interface import Receipt, StagingFolder
from ariacluster_node.worker.attempt_results import download_failed
from ariacluster_node.worker.reconcile import (
    Action,
    AddDownload,
    DeleteStaging,
    PublishFiles,
    RemoveDownload,
    ReportCompleted,
    ReportFailed,
    ReportStarted,
    ReportTransferred,
    StartTransfer,
    StopTransfer,
    Transfer,
    plan,
)


class NodeModel:
    """Node `id` with its downloads, staging folders, incoming transfers and published files."""

    def __init__(self, id: str, state: ClusterState) -> None:
        self.id = id
        self.state = state
        self.downloads: dict[str, Download] = {}
        self.attempts: dict[str, int] = {}
        self.staged: dict[str, StagingFolder] = {}
        self.transfers: dict[str, Transfer] = {}
        self.published: dict[str, Receipt] = {}
        self.held: set[str] = set()
        self.full = False

    def plan(self) -> list[Action]:
        actions = plan(
            self.id,
            list(self.state.assigned_to(self.id)),
            self.downloads,
            self.attempts,
            self.staged,
            self.state.tasks,
            self.transfers,
            held=self.held,
            full=self.full,
        )
        for action in actions:
            match action:
                case PublishFiles(task):
                    row = self.state.tasks[task.id]
                    assert row.assigned_to == self.id
                    assert row.attempt == task.attempt == self.attempts[row.id], "published for an old attempt"
                    assert self.downloads[row.id].status == "complete"
                case AddDownload(task, _) | StartTransfer(task):
                    assert not self.full, "the disk is full"
                    assert isinstance(action, StartTransfer) or task.id not in self.held
        return actions

    def perform(self, action: Action, *, jitter: float = 0.5) -> Command | None:
        """Execute one action and return the commands to propose."""
        match action:
            case AddDownload(task, fresh):
                self._add(task, fresh)
            case RemoveDownload(gid):
                del self.downloads[gid]
                self.attempts.pop(gid, None)
            case StartTransfer(task):
                assert task.id not in self.downloads, "fetched into the folder of a running download"
                assert task.id not in self.staged, "local and incoming data must not mix"
                assert task.id not in self.transfers, "a transfer is already running"
                self.staged[task.id] = StagingFolder(None)
                self.transfers[task.id] = Transfer(attempt=task.attempt)
            case StopTransfer(task_id):
                del self.transfers[task_id]
            case DeleteStaging(task_id):
                self._discard(task_id)
            case PublishFiles(task):
                assert task.id in self.staged
                assert task.id not in self.transfers or self.transfers[task.id].ended
                receipt = Receipt(attempt=task.attempt, result=result_of(task, self.downloads[task.id].completed))
                self.staged[task.id] = StagingFolder(receipt)
                self.published[task.id] = receipt
                return Complete(task.id, task.attempt, receipt.result)
            case ReportTransferred(task):
                transfer = self.transfers[task.id]
                assert transfer.ended and transfer.attempt == task.attempt, "the transfer is still running"
                return HandoffDone(task.id, task.attempt)
            case ReportStarted(task, size):
                return Start(task.id, task.attempt, size)
            case ReportCompleted(task, receipt):
                if receipt.attempt == task.attempt and task.node == self.id:
                    return Complete(task.id, task.attempt, receipt.result)
                return CompleteEarlier(task.id, receipt.attempt, self.id, receipt.result)
            case ReportFailed(task, download):
                return msgspec.structs.replace(download_failed(task, download), jitter=jitter, fetched=0)
        return None

    def _add(self, task: Task, fresh: bool) -> None:
        assert task.id not in self.downloads, "aria2 would refuse a duplicate gid"
        assert task.holder is None, "it resumes without the data on another node"
        transfer = self.transfers.get(task.id)
        assert transfer is None or transfer.ended, "downloaded into the folder of a running transfer"
        folder = self.staged.get(task.id)
        assert folder is None or folder.receipt is None, "a published folder is not for downloading"
        assert not (fresh and self.holds_bytes_of(task)), "the state locates its data here"
        self.staged[task.id] = StagingFolder(None)
        self.downloads[task.id] = Download(gid=task.id, status="active")
        self.attempts[task.id] = task.attempt

    def holds_bytes_of(self, task: Task) -> bool:
        """Return whether the state names this node as the data node of an unfinished task."""
        folder = self.staged.get(task.id)
        return (
            folder is not None
            and folder.receipt is None
            and task.data_node == self.id
            and (task.state not in FINAL or task.state is TaskState.FAILED)
        )

    def _discard(self, task_id: str) -> None:
        assert task_id not in self.downloads, "the folder of a running download"
        transfer = self.transfers.get(task_id)
        assert transfer is None or transfer.ended, "the folder of a running transfer"
        row = self.state.tasks.get(task_id)
        assert row is None or not self.holds_bytes_of(row), "the state locates its data here"
        del self.staged[task_id]

    def crash_aria2(self) -> None:
        """Simulate an aria2c crash: downloads are lost, folders stay."""
        self.downloads.clear()
        self.attempts.clear()

    def restarts(self) -> None:
        """Simulate a node restart: transfers are lost too, folders stay."""
        self.crash_aria2()
        self.transfers.clear()

    def set_download(self, gid: str, download: Download) -> None:
        if gid in self.downloads:
            self.downloads[gid] = download

    def transfer_ends(self, task_id: str) -> None:
        """End the task's transfer, complete or not."""
        if transfer := self.transfers.get(task_id):
            self.transfers[task_id] = Transfer(attempt=transfer.attempt, ended=True)


def result_of(task: Task, length: int) -> Result:
    name = task.spec.out or task.spec.urls[0].rpartition("/")[2]
    path = f"{task.spec.dir}/{name}" if task.spec.dir else name
    return Result(total_bytes=length, file_count=1, files=(FileEntry(path, length),))
