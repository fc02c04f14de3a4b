"""One node reconciles against a changing cluster state, with crashes, lost reports and stale plans."""

from typing import NamedTuple

from hypothesis import given, settings
from hypothesis import strategies as st

from ariacluster.domain.member import Member
from ariacluster.domain.task import ASSIGNED, Result, Task, TaskState
from ariacluster.domain.task_spec import TaskSpec
from ariacluster_node.aria2.interface import Download
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import (
    Assign,
    Cancel,
    Command,
    Complete,
    HandoffDone,
    Move,
    Pause,
    Proposal,
    Register,
    Release,
    Relink,
    Remove,
    Resume,
    Retry,
    Start,
    Submit,
)
from ariacluster_node.state.state_machine import apply
from ariacluster_node.storage.interface import Receipt, StagingFolder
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
    batch_by_kind,
    task_of,
)
from tests.support.models.node import NodeModel, result_of

ME, OTHER = "a", "b"
TASKS = ("t0", "t1", "t2")
SPEC = TaskSpec(urls=("http://one/f",), max_attempts=3)


class Event(NamedTuple):
    """An event for one task or the node. `keep`: how much of a plan runs before a crash."""

    what: str
    task: str
    keep: int
    code: int


HAPPENINGS = (
    *("round", "round", "round", "round", "complete", "complete", "error", "aria2-dies", "crash", "deaf", "stale"),
    *("submit", "assign", "assign", "assign-other", "other-completes", "other-starts", "other-took", "release"),
    *("move", "move", "move-other", "arrive", "arrive", "full", "room", "hold", "let-go"),
    *("pause", "resume", "retry", "relink", "cancel", "remove"),
)

events = st.builds(
    Event,
    what=st.sampled_from(HAPPENINGS),
    task=st.sampled_from(TASKS),
    keep=st.integers(0, 4),
    code=st.sampled_from([1, 3, 8, 9, 10, 32]),
)


class World:
    """The cluster state and this node. The other node is either flawless or unresponsive."""

    def __init__(self) -> None:
        self.state = ClusterState()
        self.node = NodeModel(ME, self.state)
        self._proposals = 0
        for name in (ME, OTHER):
            self.propose(
                Register(Member(id=name, name=name, address="192.0.2.1", port=8000, raft_address="192.0.2.1:8002"))
            )

    def propose(self, *commands: Command) -> None:
        self._proposals += 1
        apply(self.state, Proposal(id=str(self._proposals), at=self._proposals, node=ME, commands=commands))

    def round(self) -> bool:
        """Run one plan and report the results. Return False if there was nothing to do."""
        actions = self.node.plan()
        for action in actions:
            if (changes := self.node.perform(action)) is not None:
                self.propose(changes)
        return bool(actions)

    def happen(self, event: Event) -> None:
        task = self.state.tasks.get(event.task)
        match event.what:
            case "round":
                self.round()
            case "complete" | "error":
                status = event.what
                code = event.code if status == "error" else 0
                self.node.set_download(
                    event.task, Download(gid=event.task, status=status, completed=7, error_code=code)
                )
            case "aria2-dies":
                self.node.crash_aria2()
            case "crash" | "deaf":  # part of the plan runs unreported; a crash also kills aria2c
                for action in self.node.plan()[: event.keep]:
                    self.node.perform(action)
                if event.what == "crash":
                    self.node.restarts()
            case "stale":  # a cancel or pause arrives between planning and execution
                actions = self.node.plan()
                self.propose(Cancel(event.task) if event.keep % 2 else Pause(event.task))
                for action in actions:
                    if (changes := self.node.perform(action)) is not None:
                        self.propose(changes)
            case "submit":
                # Reuse an id only after cleanup. Attempts restart at 1, so an old receipt would look like a new one.
                if event.task not in self.node.staged and event.task not in self.node.downloads:
                    self.propose(Submit(event.task, SPEC))
            case "other-completes" | "other-starts" | "other-took" if task is not None and task.assigned_to == OTHER:
                known = {"completes": complete(task), "starts": Start(task.id, task.attempt), "took": took(task)}
                self.propose(known[event.what.removeprefix("other-")])
            case "arrive":
                self.node.transfer_ends(event.task)
            case "full" | "room":
                self.node.full = event.what == "full"
            case "hold":
                self.node.held.add(event.task)
            case "let-go":
                self.node.held.discard(event.task)
            case what if task is not None:
                self.person_or_leader(what, task, fetch=event.keep > 0)

    def person_or_leader(self, what: str, task: Task, *, fetch: bool) -> None:
        node = OTHER if what.endswith("-other") else ME
        match what:
            case "assign" | "assign-other":
                self.propose(Assign(task.id, task.attempt + 1, node, "", transfer=fetch))
            case "move" | "move-other":
                self.propose(Move(task.id, task.attempt + 1, node, "", transfer=fetch))
            case "relink":
                self.propose(Relink(task.id, ("http://two/f",)))
            case "release":
                self.propose(Release(task.id, task.attempt, "Released."))
            case "pause":
                self.propose(Pause(task.id))
            case "resume":
                self.propose(Resume(task.id))
            case "retry":
                self.propose(Retry(task.id))
            case "cancel":
                self.propose(Cancel(task.id))
            case "remove":
                self.propose(Remove(task.id))

    def settle(self) -> None:
        """Stop all faults, finish transfers, and reconcile until there is nothing to do."""
        self.node.full = False
        self.node.held.clear()
        for _ in range(12):
            busy = self.round()
            if not busy and all(transfer.ended for transfer in self.node.transfers.values()):
                return
            for task_id in self.node.transfers:
                self.node.transfer_ends(task_id)
        raise AssertionError(f"it never converges: {self.node.plan()}")

    def judge(self) -> None:
        """Check that aria2 runs exactly the desired tasks and that no unneeded files remain."""
        node, tasks = self.node, self.state.tasks
        own = {task.id: task.attempt for task in self.state.assigned_to(ME)}
        assert node.downloads.keys() == own.keys()
        assert node.attempts == own
        assert all(tasks[task_id].state is TaskState.DOWNLOADING for task_id in own)
        assert all(download.status == "active" for download in node.downloads.values())
        assert not node.transfers, "no unneeded transfer runs"
        for task_id, folder in node.staged.items():
            row = tasks[task_id]  # no folder of a removed task
            assert ME in (row.data_node or row.node, *row.spare_nodes)
            assert row.state in {*ASSIGNED, TaskState.PENDING, TaskState.PAUSED, TaskState.FAILED}
            assert row.assigned_to != ME or folder.receipt is None
        for task_id in node.published:
            over = task_id not in tasks or tasks[task_id].state in (TaskState.COMPLETED, TaskState.CANCELED)
            assert over or task_id not in node.staged or node.staged[task_id].receipt is None, "a whole file is ignored"


def took(task: Task) -> Command:
    return HandoffDone(task.id, task.attempt)


def complete(task: Task) -> Command:
    return Complete(task.id, task.attempt, result_of(task, 7))


@given(st.lists(events, max_size=60))
@settings(max_examples=500)
def test_node_converges_after_any_events(story: list[Event]) -> None:
    world = World()
    world.propose(*(Submit(task, SPEC) for task in TASKS))
    for event in story:
        world.happen(event)
    world.settle()
    world.judge()


ROWS = (
    *("none", "pending", "again", "queued", "downloading", "elsewhere", "paused"),
    *("completed", "completed-elsewhere", "failed", "canceled"),
)


class Beginning(NamedTuple):
    """The initial state of one task, with leftovers of its attempts so far."""

    row: str
    download: str | None
    aria2_attempt: int | None
    receipt: int | None
    folder: bool


starts = st.builds(
    Beginning,
    row=st.sampled_from(ROWS),
    download=st.sampled_from([None, "active", "waiting", "complete", "error", "removed"]),
    aria2_attempt=st.sampled_from([None, 1, 2, 3]),
    receipt=st.sampled_from([None, 1, 2, 3]),
    folder=st.booleans(),
)


@given(st.lists(starts, min_size=len(TASKS), max_size=len(TASKS)))
@settings(max_examples=500)
def test_node_converges_from_any_initial_state(beginning: list[Beginning]) -> None:
    world = World()
    node = world.node
    for task_id, start in zip(TASKS, beginning, strict=True):
        lead_to(world, task_id, start.row)
        if start.download is not None:
            node.downloads[task_id] = Download(gid=task_id, status=start.download, completed=7, error_code=1)
            if start.aria2_attempt is not None:
                node.attempts[task_id] = start.aria2_attempt
            node.staged[task_id] = StagingFolder(None)
        if start.folder:
            receipt = None
            if start.receipt is not None:
                receipt = Receipt(attempt=start.receipt, result=RESULT)
                node.published[task_id] = receipt
            node.staged[task_id] = StagingFolder(receipt)
    for _ in range(12):
        busy = world.round()
        waiting = [gid for gid, download in node.downloads.items() if download.status == "waiting"]
        for gid in waiting:
            node.set_download(gid, Download(gid=gid, status="active"))
        if not busy and not waiting:
            break
    world.judge()
    assert world.round() is False


RESULT = Result(total_bytes=7, file_count=1)


def lead_to(world: World, task: str, row: str) -> None:
    """Bring `task` into the state `row`, at attempt 2 if a node is involved."""
    if row == "none":
        return
    world.propose(Submit(task, SPEC))
    if row == "pending":
        return
    second = OTHER if row in ("elsewhere", "completed-elsewhere") else ME
    world.propose(Assign(task, 1, ME, ""), Release(task, 1, "Released."))
    if row == "again":
        return
    world.propose(Assign(task, 2, second, ""))
    if row in ("downloading", "paused", "elsewhere"):
        world.propose(Start(task, 2))
    if row in ("completed", "completed-elsewhere"):
        world.propose(complete(world.state.tasks[task]))
    elif row == "failed":
        failed = ReportFailed(world.state.tasks[task], Download(gid=task, status="error", error_code=3))
        changes = world.node.perform(failed)
        assert changes is not None
        world.propose(changes)
    elif row == "paused":
        world.propose(Pause(task))
    elif row == "canceled":
        world.propose(Cancel(task))


def test_model_publishes_reports_and_finishes() -> None:
    world = World()
    world.propose(Submit("t0", SPEC), Assign("t0", 1, ME, ""))
    seen: list[type] = []
    for _ in range(6):
        actions = world.node.plan()
        seen += [type(action) for action in actions]
        world.round()
        world.node.set_download("t0", Download(gid="t0", status="complete", completed=7))
    assert ReportStarted not in seen or seen.index(ReportStarted) < seen.index(PublishFiles)
    assert PublishFiles in seen and ReportCompleted not in seen
    assert world.state.tasks["t0"].state is TaskState.COMPLETED
    assert world.node.downloads == {} and world.node.staged == {} and "t0" in world.node.published


def test_model_hands_off_partial_data() -> None:
    """The model fetches data from other nodes, and keeps data that another node is fetching."""
    world = World()
    world.propose(Submit("t0", SPEC), Assign("t0", 1, OTHER, ""), Start("t0", 1), Move("t0", 2, ME, "", transfer=True))
    assert [type(action) for action in world.node.plan()] == [StartTransfer]
    assert world.round() and not world.round(), "it waits for the bytes"
    world.node.transfer_ends("t0")
    assert [type(action) for action in world.node.plan()] == [ReportTransferred]
    world.settle()
    assert world.state.tasks["t0"].data_node == ME
    world.judge()
    world.propose(Move("t0", 3, OTHER, "", transfer=True))
    world.settle()
    world.judge()
    assert "t0" in world.node.staged, "another node is fetching the data"
    world.propose(took(world.state.tasks["t0"]))
    world.settle()
    world.judge()
    assert "t0" not in world.node.staged


@given(st.lists(st.tuples(st.sampled_from(["drop", "discard", "stop", "add", "publish"]), st.sampled_from("abcd"))))
def test_batching_keeps_all_actions_in_order(text: list[tuple[str, str]]) -> None:
    def action(what: str, name: str) -> Action:
        task = Task(id=name, spec=SPEC, seq=1, state=TaskState.QUEUED, created_at=0, updated_at=0)
        match what:
            case "drop":
                return RemoveDownload(name)
            case "discard":
                return DeleteStaging(name)
            case "stop":
                return StopTransfer(name)
            case "add":
                return AddDownload(task, discard_existing=True)
        return PublishFiles(task)

    actions = [action(*one) for one in text]
    groups = batch_by_kind(actions)
    chains = [chain for group in groups for chain in group]
    assert sorted(task_of(chain[0]) for chain in chains) == sorted({task_of(one) for one in actions})
    for chain in chains:
        assert chain == [one for one in actions if task_of(one) == task_of(chain[0])]
    kinds = [{tuple(map(type, chain)) for chain in group} for group in groups]
    assert all(len(kind) == 1 for kind in kinds)
    assert len({*kinds[0].union(*kinds)} if kinds else ()) == len(groups)
