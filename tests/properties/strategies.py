"""Hypothesis strategies for histories: sequences of proposals, mostly valid, with some edge cases.

A `Step` is relative (the task's attempt plus an offset, the clock plus a jump), so most of a random history is legal.
It becomes a proposal when it is applied to a state.
"""

from collections.abc import Sequence
from typing import Any, NamedTuple

import msgspec
from hypothesis import strategies as st

from ariacluster.domain.member import Member, NodeLimits
from ariacluster.domain.settings import ClusterSettings, Strategy
from ariacluster.domain.task import (
    Checkpoint,
    Copy,
    CopyJob,
    CopyState,
    FailureKind,
    FileEntry,
    Result,
    Task,
    TaskState,
)
from ariacluster.domain.task_spec import Document, Priority, TaskSpec, spec_hash
from ariacluster_node.gateway.errors import status_error
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import (
    Assign,
    Cancel,
    CancelCopy,
    Command,
    Complete,
    CompleteEarlier,
    Drain,
    DropCopy,
    Edit,
    Fail,
    FinishDelivery,
    HandoffDone,
    ImportMember,
    MarkLost,
    Move,
    Pause,
    Proposal,
    RecordLeader,
    Register,
    Release,
    ReleaseCopy,
    ReleaseVote,
    Relink,
    Remove,
    ReportCopy,
    Resume,
    Retry,
    SetCheckpoint,
    SetFileInfo,
    SetFolder,
    SetNodeLimits,
    SetQueuePosition,
    Start,
    StopSeeding,
    Submit,
    Undrain,
    Unregister,
    UpdateSettings,
    Verify,
    WantCopy,
    Withdraw,
)
from ariacluster_node.state.file_locations import copy_hash

TASKS = ("t0", "t1", "t2")
NODES = ("a", "b", "c", "d")
TAGS: tuple[dict[str, str], ...] = ({}, {"gpu": "yes"}, {"disk": "ssd"}, {"gpu": "yes", "disk": "ssd"}, {"gpu": "no"})
NODE_TIMEOUT = 20.0
START = 1_000_000

SPECS = (
    TaskSpec(urls=("https://User@Three/f?q=1", "ftp://[2001:db8::1]/f"), options={"split": "3"}, headers=("A: b",)),
    TaskSpec(
        urls=("urn:sha256:d",),
        options={"seed-ratio": "1"},
        document=Document(kind="torrent", digest="d", name="n"),
    ),
    TaskSpec(urls=("http://one:80/g",), options={"max-connection-per-server": "2"}, not_before=START + 50_000),
    TaskSpec(urls=("magnet:?dn=x&xt=urn:btih:" + 20 * "aB",), not_before=7, from_rpc=True),
    TaskSpec(urls=("http://one/f",), deliver_to="b"),
    TaskSpec(urls=("http://one/f",), deliver_to="name-c", copies=2),
    TaskSpec(urls=("http://one/f",), deliver_to="all"),
    TaskSpec(urls=("http://one/f",), copies="all"),
    *(
        TaskSpec(urls=urls, priority=priority, tags=tags, prefer_tags=prefer, node=node, max_attempts=tries)
        for (urls, priority, tags, prefer, node, tries) in (
            (("http://one/f",), Priority.NORMAL, {}, {}, None, 5),
            (("http://one/f",), Priority.LOW, {}, {"gpu": "yes"}, None, 1),
            (("http://one/f", "http://two/f"), Priority.URGENT, {}, {}, None, 40),
            (("http://one/f",), Priority.HIGH, {"gpu": "yes"}, {}, None, 2),
            (("http://one/f",), Priority.NORMAL, {"disk": "ssd"}, {"gpu": "yes"}, None, 3),
            (("http://one/f",), Priority.LOW, {"gpu": "yes", "disk": "ssd"}, {}, None, 5),
            (("http://one/f",), Priority.NORMAL, {}, {}, "a", 5),
            (("http://one/f",), Priority.HIGH, {}, {}, "name-b", 5),
            (("http://one/f",), Priority.URGENT, {}, {}, "elsewhere", 5),
        )
    ),
)

MEMBERS = tuple(
    Member(
        id=node, name=f"name-{node}", address="192.0.2.1", port=8000, raft_address="192.0.2.1:8002", slots=slots, own_tags=tags,
        joined_at=7,
    )
    for slots, tags in zip([2, 1, 3, 1, 0, -1], (*TAGS, {}), strict=True)
    for node in NODES
)  # fmt: skip

RESULTS = (
    Result(total_bytes=7, file_count=1, files=(FileEntry("out/file", 7),), manifest="m"),
    Result(total_bytes=2**63 - 1, file_count=5000),
)

ENDS = (
    *((FailureKind.ORIGIN, code, "") for code in (1, 2, 6, 29)),
    *((FailureKind.NODE, code, "") for code in (0, 7, 9, 17)),
    *((FailureKind.CONTENT, code, "é ☃") for code in (8, 10, 32)),
    (FailureKind.THROTTLED, 29, ""),
    *((error.kind, error.code, error.message) for error in (status_error(n, "one", 0) for n in (429, 404, 403, 500))),
    *((FailureKind.UNREACHABLE, code, "") for code in (19, 102)),
    *((FailureKind.ORIGIN, code, "") for code in (104, 105, 106, 108)),
    (FailureKind.LOST, -1, ""),
    (FailureKind.ORIGIN, 99_999, "Unknown."),
)
"""Failures of an attempt: kind, code, message. The last ones come from a faulty node."""

JITTERS = (0.5, 0.0, 0.999, float("nan"), float("inf"), -1.0, 1e300)

LINKS = (("http://one/f",), ("http://four/new", "http://two/f"), ("https://three/f",))

SIZES = (0, 0, 1, 10**6, 10**9, 1_100_000_000, 5 * 10**12, 2**63 - 1, -1)
"""Reported sizes. The last one comes from a faulty node."""

POLICIES = (
    ClusterSettings(),
    ClusterSettings(strategy=Strategy.ROUND_ROBIN, origin_connections=1),
    ClusterSettings(strategy=Strategy.RANDOM, origin_limits={"one": 3, "two:80": 20}),
    ClusterSettings(strategy=Strategy.TAGS, min_free=10**11),
    ClusterSettings(slots=3, max_attempts=2, retry_delay=0.1, max_retry_delay=1.0),
    ClusterSettings(slots=1, node_timeout=3.0, forget_after=60.0, max_attempts=40),
)

TUNINGS = (NodeLimits(), NodeLimits(slots=0), NodeLimits(slots=4), NodeLimits(download_limit=1000))

specs = st.sampled_from(SPECS)
members = st.sampled_from(MEMBERS)


class Intent(NamedTuple):
    """A command without its attempt number. `offset` 0 is the current attempt."""

    action: str
    task: str
    offset: int
    node: str
    spec: TaskSpec
    member: Member
    result: Result
    end: tuple[FailureKind, int, str]
    jitter: float
    size: int
    validator: str
    time: int
    way: int
    fetch: bool
    only: bool
    links: tuple[str, ...]
    policy: ClusterSettings
    limits: NodeLimits

    def __repr__(self) -> str:
        """Keep it short, because Hypothesis prints whole histories. Values from a list are shown by index."""
        chosen = (SPECS.index(self.spec), MEMBERS.index(self.member), RESULTS.index(self.result), ENDS.index(self.end))
        rest = (LINKS.index(self.links), POLICIES.index(self.policy), TUNINGS.index(self.limits))
        words = (
            f"{self.task}{self.offset:+}",
            self.node,
            self.jitter,
            self.size,
            self.validator[:6],
            self.time,
            self.way,
        )
        return f"<{self.action} {words} {self.fetch:d}{self.only:d} {(*chosen, *rest)}>".replace("'", "")


VERBS = 60 * ("next",) + (
    *(
        "submit",
        "measure",
        "assign",
        "move",
        "move",
        "took",
        "start",
        "checkpoint",
        "complete",
        "fail",
        "throttle",
        "release",
    ),
    *(
        "complete-earlier",
        "pause",
        "resume",
        "retry",
        "relink",
        "edit",
        "edit",
        "reorder",
        "cancel",
        "stop-seeding",
        "remove",
        "register",
    ),
    *("withdraw", "unregister", "introduce", "miss", "resign", "drain", "undrain", "tune", "configure", "elect"),
    *("want", "unwant", "free", "report", "arrive", "drop", "finish", "finish", "verify", "redirect", "mount"),
)

NEXT: dict[TaskState | None, tuple[str, ...]] = {
    None: ("submit",),
    TaskState.PENDING: ("assign", "assign", "edit", "reorder"),
    TaskState.QUEUED: ("start", "start", "took", "move"),
    TaskState.DOWNLOADING: (
        "checkpoint",
        "fail",
        "throttle",
        "release",
        "withdraw",
        "move",
        "move",
        "complete",
        "complete",
        "edit",
    ),
    TaskState.DELIVERING: ("want", "want", "arrive", "arrive", "arrive", "report", "finish", "redirect", "cancel"),
    TaskState.PAUSED: ("resume",),
    TaskState.FAILED: ("retry", "relink"),
    TaskState.CANCELED: ("retry",),
    TaskState.COMPLETED: ("remove", "want", "free", "arrive", "report", "drop", "redirect"),
}
"""The commands that `next` expands to in each state, so that random histories reach late states."""

PARTS: dict[str, Sequence[Any]] = {
    "action": VERBS,
    "task": TASKS,
    "offset": [*[0] * 24, -1, 1, 5],
    "node": (*NODES, *NODES, "nobody"),
    "spec": SPECS,
    "member": MEMBERS,
    "result": RESULTS,
    "end": ENDS,
    "jitter": JITTERS,
    "size": SIZES,
    "validator": ["", "", '"one"', "Wed, 21 Oct 2015 07:28:00 GMT"],
    "time": [0, 0, 0, 1, 5_000, 60_000, 10**15, -1],
    "way": range(60),
    "fetch": [False, True],
    "only": [False, True],
    "links": LINKS,
    "policy": POLICIES,
    "limits": TUNINGS,
}


def _intent(picks: bytes) -> Intent:
    parts = zip(PARTS.items(), picks, strict=True)
    return Intent(**{name: values[pick * len(values) // 256] for (name, values), pick in parts})


intents = st.binary(min_size=len(PARTS), max_size=len(PARTS)).map(_intent)
"""One byte picks each part. With a draw for each part, Hypothesis spends most of the time of a test on generating it."""


class Step(NamedTuple):
    """A future proposal. `again` repeats an earlier one (counted backward); `stolen` reuses its id for other commands."""

    intents: list[Intent]
    jump: int
    again: int | None
    stolen: bool


steps = st.builds(
    Step,
    intents=st.lists(intents, min_size=0, max_size=3),
    jump=st.sampled_from([0, 1, 2_000, 30_000, 400_000, -10_000, -1]),
    again=st.sampled_from([*[None] * 12, 1, 2, 5]),
    stolen=st.booleans(),
)

histories = st.one_of(st.lists(steps, max_size=10), st.lists(steps, min_size=25, max_size=40))

FILE_VERBS = (
    *3 * ("want", "arrive", "report", "drop"),
    *("unwant", "finish", "finish", "verify", "redirect", "retry", "cancel", "assign", "complete"),
    *("mount", "miss", "drain", "unregister", "register"),
)


@st.composite
def file_histories(draw: st.DrawFn) -> list[Step]:
    """Histories of one task that begin with its download. In `histories`, few tasks get that far."""
    spec = st.sampled_from([spec for spec in SPECS if spec.deliver_to or spec.copies])
    first = draw(intents)._replace(offset=0, node="a", spec=draw(spec), way=1)
    chosen = [first._replace(action=action) for action in ("submit", "assign", "complete")]
    later = st.tuples(intents, st.sampled_from(FILE_VERBS), spec | specs)
    chosen += [
        one._replace(action=verb, spec=new) for one, verb, new in draw(st.lists(later, min_size=15, max_size=25))
    ]
    return [Step([intent._replace(task="t0")], 1, None, False) for intent in chosen]


class Author:
    """Turns steps into proposals, keeping the clock and the ids."""

    def __init__(self) -> None:
        self.now = START
        self.written: list[Proposal] = []

    def write(self, step: Step, state: ClusterState) -> Proposal:
        self.now = max(0, self.now + step.jump)
        name = f"p{len(self.written)}"
        if step.again is not None and step.again <= len(self.written):
            earlier = self.written[-step.again]
            if not step.stolen:
                return earlier
            name = earlier.id
        commands = tuple(command(intent, state) for intent in step.intents)
        requested_by = "somebody" if len(commands) == 1 else ""
        proposal = Proposal(id=name, at=self.now, node="a", requested_by=requested_by, commands=commands)
        self.written.append(proposal)
        return proposal


def command(intent: Intent, state: ClusterState) -> Command:
    """Build the command from this state. All commands of a proposal see the state before the proposal."""
    row = state.tasks.get(intent.task)
    attempt = (row.attempt if row else 0) + intent.offset
    task = intent.task
    action = intent.action
    if action == "next":
        fitting = NEXT[row.state if row else None]
        action = fitting[intent.way % len(fitting)]
    match action:
        case "submit":
            return Submit(task, intent.spec, intent.way % 5 == 0, intent.fetch)
        case "edit":
            return edited(intent, row)
        case "measure":
            return SetFileInfo(task, intent.size, intent.validator)
        case "assign" | "move":
            unknown = intent.action == "next" and intent.node not in state.members
            node = next(iter(state.members), intent.node) if unknown else intent.node
            connections = max(0, intent.offset)
            if action == "assign":
                return Assign(task, attempt + 1, node, "because", connections, intent.fetch)
            if row and row.seeding:
                return Move(task, attempt, node, "")
            return Move(task, attempt + 1, node, "better there", connections, intent.fetch, intent.only)
        case "checkpoint":
            return SetCheckpoint(task, (row and not intent.offset and row.node) or intent.node, Checkpoint(intent.size))
        case "took":
            return HandoffDone(task, attempt)
        case "start":
            return Start(task, attempt, intent.size)
        case "complete":
            return Complete(task, attempt, intent.result)
        case "complete-earlier":
            return CompleteEarlier(task, attempt - intent.way % 3, intent.node, intent.result)
        case "fail":
            return Fail(task, attempt, *intent.end, intent.jitter, intent.time)
        case "throttle":
            return Fail(task, attempt, FailureKind.THROTTLED, 29, "Too many.", intent.jitter, intent.time)
        case "release":
            return Release(task, attempt, "Released.", intent.time, intent.only)
        case "reorder":
            return SetQueuePosition(task, START - intent.way * 60_000)
        case "withdraw":
            return Withdraw(task, attempt, "It lacks a tag.", intent.time)
        case "relink":
            return Relink(task, intent.links, ("C: d",) if intent.only else None)
    return about_members(action, intent) or about_copies(action, intent, row) or about_task(action, task)


def about_copies(action: str, intent: Intent, row: Task | None) -> Command | None:
    """Prefer the copy that the command is meant for: one with a job, or a temporary one."""
    copies = row.copies if row else ()
    meant = (copy for copy in copies if (copy.is_temporary if action == "drop" else copy.job) and not intent.offset)
    copy = next(meant, None) or (row and row.copy_in(intent.node)) or Copy(folder=intent.node)
    spec = row.spec if row else intent.spec
    match action:
        case "want" if row and row.delivery_due and not intent.offset:
            return WantCopy(
                intent.task, intent.node if spec.deliver_to == "all" else str(spec.deliver_to)[-1], CopyJob.DELIVERY
            )
        case "want":
            return WantCopy(
                intent.task, intent.node, CopyJob(intent.way % 4), copies[0].folder if copies and intent.only else ""
            )
        case "unwant":
            return CancelCopy(intent.task, copy.folder, CopyJob(intent.way % 4))
        case "free":
            return ReleaseCopy(intent.task, copy.folder)
        case "report" | "arrive":
            return ReportCopy(
                task=intent.task,
                folder=copy.folder,
                manifest=((row and row.result) or intent.result).manifest,
                expected=copy_hash(row.copy_in(copy.folder) if row else None) + intent.offset,
                state=CopyState.STORED if action == "arrive" else list(CopyState)[intent.way // 10],
                lost_files=(1,),
                error="Full." if action == "report" and intent.only else "",
                arrived=action == "arrive",
                verified=intent.fetch,
            )
        case "drop":
            kept = (other.folder for other in copies if other is not copy or intent.way % 7 == 0)
            return DropCopy(intent.task, copy.folder, tuple(kept))
        case "redirect":
            new = msgspec.structs.replace(spec, deliver_to=intent.spec.deliver_to, copies=intent.spec.copies)
            return Edit(intent.task, new, spec_hash(spec))
    return None


def edited(intent: Intent, row: Task | None) -> Edit:
    """Return a new spec with the same links, based on the task's current spec or an earlier one."""
    old = row.spec if row else intent.spec
    new = msgspec.structs.replace(intent.spec, urls=intent.links if intent.offset == 5 else old.urls)
    if intent.only:  # no change that affects aria2 or the node
        new = msgspec.structs.replace(old, priority=intent.spec.priority, not_before=intent.spec.not_before)
    return Edit(intent.task, new, spec_hash(old if intent.offset != 1 else new), None if intent.fetch else intent.size)


def about_members(action: str, intent: Intent) -> Command | None:
    match action:
        case "register":
            return Register(intent.member)
        case "introduce":
            return ImportMember(intent.member)
        case "unregister":
            return Unregister(intent.node)
        case "miss":
            return MarkLost(intent.node, intent.time)
        case "resign":
            return ReleaseVote(intent.node)
        case "drain":
            return Drain(intent.node, START + intent.time)
        case "undrain":
            return Undrain(intent.node)
        case "tune":
            return SetNodeLimits(intent.node, intent.limits)
        case "mount":
            return SetFolder(intent.node, "a" if intent.fetch else "", intent.only)
        case "elect":
            return RecordLeader(intent.node, intent.way)
        case "configure":
            return UpdateSettings(intent.policy)
    return None


def about_task(action: str, task: str) -> Command:
    plain: dict[str, type[Pause | Resume | Retry | Cancel | Remove | Verify | FinishDelivery | StopSeeding]] = {
        "pause": Pause,
        "resume": Resume,
        "retry": Retry,
        "cancel": Cancel,
        "stop-seeding": StopSeeding,
        "remove": Remove,
        "verify": Verify,
        "finish": FinishDelivery,
    }
    return plain[action](task)
