"""A simulated node with download progress, a finite disk, and a process that can die between any two steps."""

from dataclasses import dataclass, replace
from typing import TYPE_CHECKING

from ariacluster.domain.member import Member
from ariacluster.domain.task import FailureKind, Task
from ariacluster.domain.task_spec import TaskSpec
from ariacluster_node.aria2.interface import Download
from ariacluster_node.peers.status_report import Progress, StatusReport
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import Command, Complete
from ariacluster_node.state.state_machine import apply
from ariacluster_node.storage.interface import Receipt, StagingFolder
from ariacluster_node.worker.reconcile import (
    Action,
    AddDownload,
    DeleteStaging,
    PublishFiles,
    RemoveDownload,
    StartTransfer,
    StopTransfer,
    Transfer,
)
from tests.support.models.node import NodeModel, result_of

from .timeline import describe_action

if TYPE_CHECKING:
    from .world import Fleet

LAN_RATE = 50_000_000
"""Bytes per second between two machines."""

SAVE_MS = 1000
"""The interval at which aria2 saves its progress. A crash loses newer data."""

HANDOFF_TIMEOUT_MS = 15_000
"""The timeout for an unresponsive hand-off source."""

REPORT_MS = 1000


@dataclass
class Data:
    """A file's prefix in a staging folder. `control`: it can be resumed."""

    got: int = 0
    saved: int = 0
    control: bool = False


@dataclass
class Running:
    """A download in aria2."""

    spec: TaskSpec
    total: int = 0
    status: str = "waiting"
    asked: bool = False
    saved_at: int = 0
    code: int = 0
    message: str = ""
    kind: FailureKind | None = None
    retry_after: int = 0


@dataclass
class Coming:
    """An incoming hand-off. `total` is known once the source has responded."""

    last_contact: int
    total: int | None = None
    got: int = 0


class Machine(NodeModel):
    """`up`: the node is running. `isolated`: it reaches origins but no other machine.

    `gates`: names of blocked actions, to hold a task in a state. `steps_left`: steps until it crashes.
    """

    def __init__(self, fleet: Fleet, member: Member, *, uplink: int, disk: int, skew: int) -> None:
        super().__init__(member.id, ClusterState())
        self.fleet = fleet
        self.member = member
        self.uplink, self.disk, self.junk, self.skew = uplink, disk, 0, skew
        self.up, self.isolated, self.gone = True, False, False
        self.applied = 0
        self.must_apply = 0
        self.data: dict[str, Data] = {}
        self.aria2: dict[str, Running] = {}
        self.coming: dict[str, Coming] = {}
        self.files: dict[str, dict[int, int]] = {}
        """The size of each published file, by task and attempt. They are never removed."""
        self.halfway: dict[str, Task] = {}
        """Partly published tasks, which already have a receipt."""
        self.last_contact: dict[str, tuple[StatusReport, int]] = {}
        self.leading_since: int | None = None
        self.gates: set[str] = set()
        self.deaf_until = 0
        self.steps_left: int | None = None
        self._reported = -REPORT_MS
        self._stuck: PublishFiles | None = None
        self.idle = True

    # -- the disk -------------------------------------------------------------------------------------------------

    @property
    def disk_free(self) -> int:
        return (
            self.disk
            - self.junk
            - sum(data.got for data in self.data.values())
            - sum(sum(lengths.values()) for lengths in self.files.values())
            - sum(coming.got for task_id, coming in self.coming.items() if not self.transfers[task_id].ended)
        )

    # -- faults ---------------------------------------------------------------------------------------------------

    def dies(self) -> None:
        """Kill the node and its aria2c. Saved data stays on the disk."""
        self.fleet.note(f"{self.id} dies")
        self.up = False
        self._stop_aria2()
        self.restarts()
        self.coming.clear()
        self.last_contact.clear()
        self.fleet.depose(self.id)
        self._stuck = None
        self.steps_left = None

    def comes_back(self) -> None:
        """Restart the node, unless it is running or permanently lost."""
        if self.up or self.gone:
            return
        self.fleet.note(f"{self.id} is back")
        self.up = True
        self.must_apply = len(self.fleet.log)
        for task in list(self.halfway.values()):  # as `DownloadStorage.list_staging` does
            self._move_files(task)

    def aria2c_dies(self) -> None:
        self.fleet.note(f"{self.id}: its aria2c dies")
        self._stop_aria2()
        self.crash_aria2()

    def _stop_aria2(self) -> None:
        for task_id, running in self.aria2.items():
            data = self.data[task_id]
            if running.status != "complete":
                self.fleet.unsaved[task_id] = self.fleet.unsaved.get(task_id, 0) + data.got - data.saved
                data.got = data.saved
        self.aria2.clear()

    # -- cluster state --------------------------------------------------------------------------------------------

    def catch_up(self, index: int) -> None:
        while self.applied < index:
            apply(self.state, self.fleet.log[self.applied])
            self.applied += 1

    @property
    def ready(self) -> bool:
        return self.applied >= self.must_apply

    # -- a round of the worker ------------------------------------------------------------------------------------

    def work(self) -> None:
        if self._stuck is not None:
            if "halfway" in self.gates:
                return
            publish, self._stuck = self._stuck, None
            self._move_files(publish.task)
            self._report_results([self._published(publish.task)])
            return
        if not self.ready:
            return
        free, min_free = self.disk_free, self.state.settings.min_free
        self.full = free < (min_free if self.full else min_free // 2)
        for gid, running in self.aria2.items():
            self.set_download(
                gid,
                Download(
                    gid=gid,
                    status=running.status,
                    total=running.total,
                    completed=self.data[gid].got,
                    error_code=running.code,
                    error_message=running.message,
                    error_kind=running.kind,
                    retry_after=running.retry_after,
                ),
            )
        actions = self.plan()
        self.idle = not actions
        changes: list[Command] = []
        for action in actions:
            if type(action).__name__ in self.gates:
                break
            if self.steps_left is not None:
                if self.steps_left == 0:
                    self.dies()
                    self.fleet.later(self.fleet.rng.randrange(500, 10_000), self.comes_back)
                    return
                self.steps_left -= 1
            if isinstance(action, PublishFiles) and (
                "halfway" in self.gates
                or self.steps_left == 0
                or self.fleet.rng.random() < self.fleet.fault_rates.dies_publishing
            ):
                self._half_publish(action)
                return
            command = self._do(action)
            if command is not None:
                changes.append(command)
        if changes:
            self._report_results(changes)

    def _report_results(self, changes: list[Command]) -> None:
        if "tell" not in self.gates:
            self.fleet.propose(self.id, *changes)

    def _do(self, action: Action) -> Command | None:
        self.fleet.note(lambda: f"{self.id}: {describe_action(action)}")
        if isinstance(action, DeleteStaging):
            self.fleet.check_discard(self, action)
        command = self.perform(action, jitter=self.fleet.rng.random())
        match action:
            case AddDownload(task, fresh):
                data = self.data.get(task.id)
                if data is None or fresh or not data.control:
                    self.data[task.id] = data = Data()
                self.fleet.note_resumed(self, task, data.got)
                self.aria2[task.id] = Running(task.spec, saved_at=self.fleet.now)
                self.downloads[task.id] = Download(gid=task.id, status="waiting")
            case RemoveDownload(gid):
                del self.aria2[gid]
                self.data[gid].saved = self.data[gid].got if gid in self.data else 0
            case DeleteStaging(task_id):
                self.data.pop(task_id, None)
                self.halfway.pop(task_id, None)
            case StartTransfer(task):
                self.data[task.id] = Data()
                self.coming[task.id] = Coming(self.fleet.now)
            case StopTransfer(task_id):
                self.coming.pop(task_id, None)
            case PublishFiles(task):
                self._move_files(task)
        return command

    # -- publishing -----------------------------------------------------------------------------------------------

    def _half_publish(self, action: PublishFiles) -> None:
        """Write the receipt, then block at a gate or crash."""
        task = action.task
        self.fleet.note(f"{self.id}: publishes {task.id} halfway")
        receipt = Receipt(attempt=task.attempt, result=result_of(task, self.data[task.id].got))
        self.staged[task.id] = StagingFolder(receipt)
        self.published[task.id] = receipt
        self.halfway[task.id] = task
        if "halfway" in self.gates:
            self._stuck = action
        else:
            self.dies()
            self.fleet.later(2_000, self.comes_back)

    def _move_files(self, task: Task) -> None:
        files = self.files.setdefault(task.id, {})
        assert task.attempt not in files, "a second file of the same attempt"
        files[task.attempt] = self.data.pop(task.id).got
        self.data[task.id] = Data()
        self.halfway.pop(task.id, None)

    def _published(self, task: Task) -> Command:
        receipt = self.staged[task.id].receipt
        assert receipt is not None
        return Complete(task.id, receipt.attempt, receipt.result)

    # -- time passes ----------------------------------------------------------------------------------------------

    def run(self, ms: int) -> None:
        """Advance downloads and hand-offs by the given time."""
        self._download(ms)
        for task_id, coming in self.coming.items():
            if not self.transfers[task_id].ended:
                self._receive(task_id, coming, ms)

    def _download(self, ms: int) -> None:
        slots = self.state.settings.slots_of(self.state.members[self.id]) if self.id in self.state.members else 1
        going = [gid for gid, running in self.aria2.items() if running.status in ("active", "waiting")][:slots]
        share = self.uplink * ms // 1000 // max(1, len(going))
        for gid in going:
            running, data = self.aria2[gid], self.data[gid]
            origin = self.fleet.origin_of(running.spec)
            if not running.asked:
                running.asked = True
                error = origin.answer(
                    running.spec.urls[0], resumes=data.got > 0, others=self.fleet.active_at(origin.name)
                )
                running.status, running.total = "active", self.fleet.sizes[gid]
                if error:
                    self.fleet.refused.add(gid)
                    running.status, running.code, running.message = "error", error.code, error.message
                    running.kind, running.retry_after = error.kind, error.retry_after
                    continue
                data.control = True
            if origin.down:
                running.status, running.code, running.message = "error", 6, "network problem"
                continue
            more = min(share, running.total - data.got)
            if more > self.disk_free:
                running.status, running.code = "error", 9
                continue
            data.got += more
            self.fleet.fetched[gid] = self.fleet.fetched.get(gid, 0) + more
            if self.fleet.now - running.saved_at >= SAVE_MS:
                running.saved_at, data.saved = self.fleet.now, data.got
            if data.got == running.total:
                running.status, data.control = "complete", False

    def _receive(self, task_id: str, coming: Coming, ms: int) -> None:
        row = self.state.tasks.get(task_id)
        source = self.fleet.machines.get(row.data_node) if row and row.data_node else None
        if source is None or not self.fleet.linked(self, source):
            if self.fleet.now - coming.last_contact > HANDOFF_TIMEOUT_MS:
                self._end_of(task_id, Data())
            return
        coming.last_contact = self.fleet.now
        there = source.data.get(task_id)
        if coming.total is None:
            known = source.state.tasks.get(task_id)
            if known is None or known.attempt < self.transfers[task_id].attempt or task_id in source.aria2:
                return
            if "arrive" in self.gates:
                return
            if there is None or not there.control or not there.got:
                self._end_of(task_id, Data())
                return
            coming.total = there.got
        if (
            there is None
            or there.got != coming.total
            or self.fleet.rng.random() < self.fleet.fault_rates.breaks_transfer
        ):
            coming.total, coming.got = None, 0
            return
        room = coming.total if "last byte" not in self.gates else coming.total - 1
        coming.got = max(coming.got, min(room, coming.got + LAN_RATE * ms // 1000))
        if coming.got == coming.total:
            self._end_of(task_id, replace(there, saved=there.got))

    def _end_of(self, task_id: str, data: Data) -> None:
        self.fleet.note(f"{self.id}: {data.got} bytes of {task_id} came over the LAN")
        self.data[task_id] = data
        transfer = self.transfers[task_id]
        self.transfers[task_id] = Transfer(attempt=transfer.attempt, ended=True, total=data.got, completed=data.got)

    # -- reports --------------------------------------------------------------------------------------------------

    def _is_repeatable(self, running: Running) -> bool:
        return running.status == "active" and self.fleet.origin_of(running.spec).is_repeatable

    def report(self) -> StatusReport | None:
        """Once a second."""
        if self.fleet.now - self._reported < REPORT_MS:
            return None
        self._reported = self.fleet.now
        return StatusReport(
            node=self.id,
            disk_free=self.disk_free,
            disk_total=self.disk,
            aria2_version="1.37.0",
            evacuate=self.full or self.disk_free < self.state.settings.min_free,
            peak_speed=self.uplink,
            tasks={
                gid: Progress(
                    attempt=self.attempts.get(gid, 0),
                    completed=self.data[gid].got,
                    total=running.total,
                    speed=self.uplink if running.status == "active" else 0,
                    active=running.status == "active",
                    repeat_s=self.data[gid].got / self.uplink if self._is_repeatable(running) else None,
                )
                for gid, running in self.aria2.items()
            },
        )
