"""Invariants of a cluster state (`check`) and of each of its transitions (`Witness`).

This is an independent model of each command's effect on tasks, members, settings and origin holds. It is compared with
the real state after each proposal. `copy_rules` has the part about finished files.
"""

import re
from collections import Counter
from collections.abc import Iterator, Mapping
from typing import Any

import msgspec

from ariacluster.credential_detection import with_links
from ariacluster.domain.member import Member, NodeLimits
from ariacluster.domain.settings import ClusterSettings
from ariacluster.domain.task import (
    ASSIGNED,
    DOWNLOADED,
    FINAL,
    NO_DATA,
    CopyState,
    FailureKind,
    Provenance,
    Seeding,
    Task,
    TaskState,
)
from ariacluster.domain.task_spec import TaskSpec, spec_hash
from ariacluster.messages import message
from ariacluster_node.state import retry
from ariacluster_node.state.cluster_state import Change, ClusterState
from ariacluster_node.state.commands import (
    Assign,
    Cancel,
    Command,
    Complete,
    CompleteEarlier,
    CopyCommand,
    Drain,
    Edit,
    Fail,
    HandoffDone,
    ImportMember,
    MarkLost,
    MemberCommand,
    Move,
    Outcome,
    Pause,
    Proposal,
    RecordLeader,
    Refusal,
    Register,
    Release,
    ReleaseVote,
    Relink,
    Remove,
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
    TaskCommand,
    Undrain,
    Unregister,
    UpdateSettings,
    Withdraw,
)
from ariacluster_node.state.file_locations import MIN_FOLLOWED_BYTES
from ariacluster_node.state.handlers.failure_handlers import MAX_HOLD_MS
from ariacluster_node.state.origin_servers import Hold, hash_links
from ariacluster_node.state.queries.verdicts import TAKEOVER_WINDOW_MS
from ariacluster_node.state.retry import connection_failure
from ariacluster_node.state.state_machine import ApplyResult, apply
from tests.support.models import copy_rules
from tests.support.models.full_scan import DAY_MS, check, derived, fetched, servers
from tests.support.models.state_changes import illegal_changes

__all__ = ["Witness", "check", "derived", "servers"]

AGE_MS = 30 * 60 * 1000
HOUR_MS = 60 * 60 * 1000
USELESS = {8, 10, 32, 104, 108}
"""aria2 codes that make the partial data unusable."""

NO_RESTART = {"seed-ratio": "", "max-download-limit": ""}
"""Hides those options of the tests that change without a restart."""

P, Q, D = TaskState.PENDING, TaskState.QUEUED, TaskState.DOWNLOADING


class Witness:
    """Applies proposals to one state and checks each against the model."""

    def __init__(self, state: ClusterState) -> None:
        self.state = state
        self.log: list[Proposal] = []
        self._members = dict(state.members)
        self._policy = state.settings
        self._holds = dict(state.holds)
        self._latest = state.latest_submit_at
        self._seq = state.next_seq
        self._assignments = state.assignments
        self._given = {node: state.last_assignment_of(node) for node in {*state.members, *state.busy_nodes()}}
        self._completed: set[tuple[str, int, int]] = set()
        self._answered: dict[str, ApplyResult] = {}
        self._removed = set(state.removed_ids)
        self._term = state.term
        self._history_seq = state.history.seq
        self._worth_telling = Counter[tuple[str, str]]()

    def apply(self, proposal: Proposal) -> ApplyResult:
        """`state_machine.apply`, checked before, during and after."""
        rows = dict(self.state.tasks)
        applied = apply(self.state, proposal)
        self.log.append(proposal)
        assert not list(illegal_changes(proposal, applied.changes))
        if (answered := self._answered.get(proposal.id)) is not None:
            assert applied == ApplyResult(answered.outcomes), "a repeated proposal changes nothing and answers the same"
            assert rows == self.state.tasks
            assert self.state.history.seq == self._history_seq
        else:
            before = (dict(self._members), self._policy, self._term)
            self._answered[proposal.id] = applied
            self._follow(proposal, applied, rows)
            self._follow_history(proposal, applied, *before)
        # A node that still has the files of a task that downloads them again may report them again.
        self._completed -= {
            (b.id, b.seq, b.attempt) for b, a in applied.changes if b and a and b.result and not a.result
        }
        self._compare()
        check(self.state)
        return applied

    def _compare(self) -> None:
        """Check that the model equals the state."""
        state = self.state
        assert state.members == self._members
        assert state.settings == self._policy
        assert state.holds == self._holds
        assert state.latest_submit_at == self._latest
        assert state.next_seq == self._seq
        assert (state.term, state.history.seq) == (self._term, self._history_seq)
        assert state.removed_ids.keys() == self._removed
        assert all(state.last_assignment_of(node) == given for node, given in self._given.items())

    def _follow(self, proposal: Proposal, applied: ApplyResult, rows: dict[str, Task]) -> None:
        """Step through commands and changes together, from the old tasks to the new ones."""
        assert len(applied.outcomes) == len(proposal.commands)
        changes, members = iter(applied.changes), dict(self._members)
        self._worth_telling = Counter()
        changed = False
        for command, outcome in zip(proposal.commands, applied.outcomes, strict=True):
            if isinstance(command, RecordLeader):
                assert outcome is None
                self._term = max(self._term, command.term)
                continue
            if isinstance(command, MemberCommand):
                before = self._members.copy()
                self._follow_member(command, outcome, proposal.at)
                changed |= self._members != before
                continue
            if isinstance(command, UpdateSettings):
                assert outcome is None
                self._policy = command.settings
                continue
            assert isinstance(command, TaskCommand | CopyCommand), "the others have tests of their own"
            row = rows.get(command.task)
            if isinstance(command, CopyCommand) or (row and copy_rules.affects_only_files(command, row, self._members)):
                assert _code(outcome) == copy_rules.expected_refusal(command, row, self._members), (command, row)
                if row and outcome is None and copy_rules.makes_change(command, row, self._members):
                    before_task, after = next(changes)
                    assert before_task == row and after is not None
                    judged = _without_sender(Change(row, after), proposal).after
                    assert judged is not None
                    self._worth_telling.update(copy_rules.judge(command, row, judged, self._members))
                    rows[row.id] = after
                    self._follow_duplicate(row, after, changes, rows)
                continue
            code = expected_refusal(command, row, self._members, self._removed, rows)
            assert _code(outcome) == code, (command, row, outcome)
            if code is not None or self._is_no_change(command, row, proposal.at):
                continue
            change = next(changes)
            assert change.before == row
            self._judge(command, _without_sender(change, proposal), proposal.at, rows)
            if name := _expected_event(command, change):
                self._worth_telling[name] += 1
            if change.after is None:
                del rows[command.task]
                self._removed.add(command.task)
            else:
                rows[command.task] = change.after
                self._follow_duplicate(row, change.after, changes, rows)
        assert next(changes, None) is None, "a change that no command asked for"
        assert rows == self.state.tasks
        assert applied.members_changed == changed, (members, self._members)

    def _follow_duplicate(
        self, before: Task | None, task: Task, changes: Iterator[Change], rows: dict[str, Task]
    ) -> None:
        """Check that a task fails at once if it has got the torrent of another one."""

        def torrent(row: Task | None) -> list[str]:
            if row and row.spec.document:  # it counts instead of the link, and those of the tests have no info hash
                return []
            is_active = row is not None and (row.seeding or row.state not in FINAL)
            return re.findall("btih:([0-9a-f]{40})", " ".join(row.spec.urls[:1]).lower()) if row and is_active else []

        others = [torrent(row) for row in rows.values() if row.id != task.id]
        if (
            task.spec.from_rpc
            and not task.result
            and torrent(task) not in ([], torrent(before))
            and torrent(task) in others
        ):
            accepted, failed = next(changes)
            assert accepted == task and failed and (failed.state, failed.failures[-1].code) == (TaskState.FAILED, 12)
            self._worth_telling["task_failed", task.node or ""] += 1
            rows[task.id] = failed

    def _follow_history(
        self, proposal: Proposal, applied: ApplyResult, members: dict[str, Member], policy: ClusterSettings, term: int
    ) -> None:
        """Check that the history has exactly the expected entries, numbered without gaps."""
        known = applied.events
        assert [entry.seq for entry in known] == list(range(self._history_seq + 1, self._history_seq + 1 + len(known)))
        self._history_seq += len(known)
        assert all((entry.at, entry.requested_by) == (proposal.at, proposal.requested_by) for entry in known)
        kept = list(self.state.history.entries)
        assert kept[len(kept) - len(known) :] == list(known)
        counted = Counter[tuple[str, str]]()
        for entry in known:
            node = entry.node if entry.task and entry.kind.value != "task_copied" else ""
            counted[entry.kind.value, node] += entry.count if entry.task else 0
            assert entry.count == 1 or (entry.count > 3 and entry.task)
        assert +counted == self._worth_telling, (counted, self._worth_telling)
        others = [entry.kind.value for entry in known if not entry.task]
        if not any(isinstance(command, MemberCommand | UpdateSettings) for command in proposal.commands):
            assert others == [], "no command concerned nodes"
        for node in self._members.keys() - members.keys():
            assert "node_joined" in others or any(isinstance(c, ImportMember) for c in proposal.commands), node
        for node in members.keys() - self._members.keys():
            assert "node_left" in others, node
        assert ("leader_elected" in others) == (self._term > term)
        assert self._policy == policy or "settings_changed" in others

    # -- members ------------------------------------------------------------------------------------------------

    def _follow_member(self, command: MemberCommand, outcome: Outcome, at: int) -> None:
        members = self._members
        if isinstance(command, Register | ImportMember):
            assert outcome is None
            new, known = command.member, members.get(command.member.id)
            if known is None:
                members[new.id] = msgspec.structs.replace(new, joined_at=at)
            elif isinstance(command, Register):  # keeps the fields that the cluster manages
                members[new.id] = msgspec.structs.replace(
                    new,
                    joined_at=known.joined_at,
                    lost_since=known.lost_since,
                    folder_away=known.folder_away,
                    drain_until=known.drain_until,
                    limits=known.limits,
                )
            elif (known.limits, known.drain_until) == (NodeLimits(), None):
                members[new.id] = msgspec.structs.replace(known, limits=new.limits, drain_until=new.drain_until)
            return
        member = members.get(command.node)
        last = isinstance(command, Unregister) and len(members) == 1
        code = "not_found" if member is None else "conflict" if last else None
        assert _code(outcome) == code
        if member is None or last:
            return
        if isinstance(command, Unregister):
            del members[command.node]  # its tasks are unchanged until the scheduler releases them
        else:
            members[command.node] = _noted(command, member)

    # -- tasks --------------------------------------------------------------------------------------------------

    def _judge(self, command: TaskCommand, change: Change, at: int, rows: dict[str, Task]) -> None:
        before, after = change
        if isinstance(command, Submit):
            assert before is None
            assert after is not None
            assert msgspec.structs.replace(after, source="") == self._submitted(command, at)
            if after.source:
                source = rows[after.source]
                assert source.state is TaskState.COMPLETED and fetched(source.spec) & fetched(after.spec)
            return
        assert before is not None
        if isinstance(command, Remove):
            assert after is None
            return
        assert after is not None
        if before.state in FINAL and before.state is not after.state:
            known = isinstance(command, Complete | CompleteEarlier) and before.state is TaskState.FAILED
            assert known or isinstance(command, Retry | Relink), "only a user action leaves a final state"
        assert isinstance(command, Assign | Move) or after.attempt == before.attempt, "attempts only count assignments"
        if (
            isinstance(command, Retry)
            and before.state in DOWNLOADED
            and not any(member.may_run(before.spec.node, ()) for member in self._members.values())
        ):
            before = msgspec.structs.replace(before, spec=msgspec.structs.replace(before.spec, node=None))
        if after.result or not (after.data_node or after.state in FINAL):
            before = msgspec.structs.replace(before, checkpoint=None)
        if isinstance(command, Move) and before.seeding:
            assert after == msgspec.structs.replace(before, node=command.node), "only the seeder changes"
            return
        if isinstance(command, Edit):
            self._judge_edit(command, before, after, at)
        elif isinstance(command, Fail) or (isinstance(command, Release) and not command.only_if_idle):
            _judge_end(command, before, after, at, _node_to_return_to(command, before, at, self._members))
        elif isinstance(command, Complete | CompleteEarlier):
            files = copy_rules.judge_download(before, after, self._members)
            files["result"] = msgspec.structs.replace(
                command.result, folder=after.result.folder if after.result else ""
            )
            if before.torrent and "seed-ratio" in before.spec.options:
                files["seeding"] = Seeding.ACTIVE
            assert after == msgspec.structs.replace(before, **_expected(command, before, at) | files), command
        else:
            is_reopened = before.result is not None and after.result is None
            files = copy_rules.judge_reopening(before, after, self._members) if is_reopened else {}
            if isinstance(command, Assign | Move):
                files |= _data_of_follower(command, before, after, self._members)
            assert after == msgspec.structs.replace(before, **_expected(command, before, at) | files), command
        if isinstance(command, Fail) and command.kind is FailureKind.THROTTLED:
            self._hold(command, before, at)
        if isinstance(command, Assign | Move):
            self._assignments += 1
            self._given[command.node] = self._assignments
        if isinstance(command, Complete | CompleteEarlier):
            key = (before.id, before.seq, before.attempt)
            assert key not in self._completed, "an attempt completes once"
            self._completed.add(key)
        if isinstance(command, Complete):
            for origin in servers(before.spec):  # the origin has recovered
                if origin in self._holds and at >= self._holds[origin].until:
                    del self._holds[origin]

    def _judge_edit(self, command: Edit, before: Task, after: Task, at: int) -> None:
        """Check an edit: a running task continues unless the edit affects aria2 or its node; a pending one is re-sorted."""
        old, new = before.spec, command.spec
        place = before.queue_position + AGE_MS * (int(old.priority) - int(new.priority))
        kept: dict[str, Any] = {"spec": new, "queue_position": place, "updated_at": at}
        if command.size is not None:
            kept["size"] = max(0, command.size)
        due = new.not_before if new.not_before > at else 0
        if before.state is P and old.not_before != new.not_before:
            kept["not_before"] = due
        if (
            before.torrent
            and before.state in DOWNLOADED
            and ("seed-ratio" in old.options) != ("seed-ratio" in new.options)
        ):
            kept["seeding"] = Seeding.ACTIVE if "seed-ratio" in new.options else Seeding.NONE
        if before.state in ASSIGNED:
            text = (old.options | NO_RESTART, old.headers, old.checksum) != (
                new.options | NO_RESTART,
                new.headers,
                new.checksum,
            )
            member = self._members.get(before.node or "")
            misplaced = member is not None and (
                not new.tags.items() <= member.tags.items() or new.node not in (None, member.id, member.name)
            )
            if text or misplaced:
                kept |= {"state": P, "reason": "", "not_before": due}
        assert after == msgspec.structs.replace(before, **kept | copy_rules.judge_target(before, after)), command

    def _submitted(self, command: Submit, at: int) -> Task:
        self._latest = max(self._latest, at)
        self._seq += 1
        waits = command.spec.not_before
        return Task(
            id=command.task,
            spec=command.spec,
            seq=self._seq - 1,
            state=TaskState.PAUSED if command.paused else P,
            queue_position=self._latest - AGE_MS * int(command.spec.priority),
            size=command.spec.document.size if command.spec.document else 0,
            not_before=waits if waits > at and not command.paused else 0,
            delivery_due=bool(command.spec.deliver_to),
            created_at=at,
            updated_at=at,
        )

    def _hold(self, command: Fail, row: Task, at: int) -> None:
        """Put the task's origins on hold, for the requested time or with exponential backoff."""
        self._holds = {name: hold for name, hold in self._holds.items() if hold.until + HOUR_MS >= at}
        for origin in servers(row.spec):
            before = self._holds.get(origin, Hold(0, 0))
            consecutive_failures = before.consecutive_failures + (before.until <= at)  # counted once per hold
            wait = max(command.retry_after, retry.backoff(max(1, consecutive_failures), command.jitter, self._policy))
            asked, links = command.retry_after > 0 or '"status":"429"' in command.message, hash_links(row.spec)
            if asked or before.links not in (0, links):
                consecutive_failures = max(1, consecutive_failures)
            else:  # one link says nothing about its server
                wait, consecutive_failures = 0, before.consecutive_failures
            asked |= before.is_requested and before.until > at
            until = max(before.until, at + min(wait, DAY_MS))
            names_host = '"host":' in command.message or '"proxy":' in command.message
            self._holds[origin] = Hold(until, consecutive_failures, command.message if names_host else "", links, asked)

    @staticmethod
    def _is_no_change(command: TaskCommand, row: Task | None, at: int) -> bool:
        """Return whether the command is accepted as a no-op."""
        if row is None:
            return False
        match command:
            case Submit():
                return True
            case Edit():
                return row.spec == command.spec
            case HandoffDone():
                return row.data_node in (None, row.node)
            case Start():
                return row.state is D and (command.size <= 0 or command.size == row.size)
            case SetCheckpoint() | SetFileInfo() | SetQueuePosition():
                return row == msgspec.structs.replace(row, **_expected(command, row, at))
        return False


PAST = {
    "submit": "submitted", "assign": "assigned", "move": "moved", "start": "started", "complete": "completed",
    "edit": "edited", "pause": "paused", "resume": "resumed", "retry": "retried", "relink": "relinked", "cancel": "canceled",
    "remove": "removed", "complete_earlier": "completed", "withdraw": "released",
}  # fmt: skip
AT_A_NODE = {"assigned", "moved", "started", "completed", "failed", "attempt_failed", "lost", "released"}


def _expected_event(command: TaskCommand, change: Change) -> tuple[str, str] | None:
    """Return the kind and node of the expected history entry, or None."""
    holder = change.before.data_node if change.before else None
    if isinstance(command, Assign | Move) and holder and change.after and change.after.data_node is None:
        return "task_restarted", holder
    before, after = change
    match command:
        case Fail() | Release() if after and after.state is TaskState.FAILED:
            word = "failed"
        case Fail():
            word = "attempt_failed"
        case Release():
            word = "released" if command.only_if_idle else "lost"
        case SetCheckpoint() | SetFileInfo() | HandoffDone() | SetQueuePosition() | StopSeeding():
            return None
        case Move() if before and before.seeding:
            return None
        case Complete() | CompleteEarlier() if after and after.state is TaskState.DELIVERING:
            return None
        case Start() if before and before.state is D:
            return None  # only the size is new
        case _:
            word = PAST[command.__struct_config__.tag]
    if after and (failure := connection_failure(after)):
        is_known_outage = word == "attempt_failed" and failure.since < failure.at
        if is_known_outage or word in ("assigned", "released"):
            return None
    return (f"task_{word}", (after.node or "" if after else "") if word in AT_A_NODE else "")


def _noted(command: MemberCommand, member: Member) -> Member:
    """Return the member after the command."""
    match command:
        case MarkLost():
            return msgspec.structs.replace(member, lost_since=command.since)
        case ReleaseVote():
            return msgspec.structs.replace(member, vote_released=True, suspended=command.suspends)
        case Drain():
            return msgspec.structs.replace(member, drain_until=command.until)
        case Undrain():
            return msgspec.structs.replace(member, drain_until=None)
        case SetFolder():
            return msgspec.structs.replace(member, folder_marker=command.marker, folder_away=command.away)
        case SetNodeLimits():
            return msgspec.structs.replace(member, limits=command.limits)
    raise AssertionError(command)


def _data_of_follower(command: Assign | Move, row: Task, after: Task, members: dict[str, Member]) -> dict[str, Any]:
    """Return the fields that differ from `_expected` if the assignment continues from a follower, and is allowed to."""
    is_data_out_of_reach = row.data_node not in (None, command.node) and not command.transfer
    follower = members.get(after.data_node or "")
    copy = row.copy_in(follower.folder) if follower else None
    if not (is_data_out_of_reach and copy and copy.job and row.size >= MIN_FOLLOWED_BYTES):
        return {}
    left = [node for node in (*row.spare_nodes, row.data_node) if node not in (command.node, after.data_node)]
    return {"data_node": after.data_node, "spare_nodes": tuple(left)}


def _expected(command: TaskCommand, row: Task, at: int) -> dict[str, Any]:
    """Return the fields and values that an accepted command sets."""
    due = row.spec.not_before if row.spec.not_before > at else 0
    restarts: dict[str, Any] = {"failures": (), "failed_attempts": 0, "reason": "", "updated_at": at}
    match command:
        case SetFileInfo():
            resized = 0 < command.size != row.size != 0
            changed = resized or "" != command.validator != row.validator != ""
            return {
                "spare_nodes": () if changed else row.spare_nodes,
                "size": command.size if command.size > 0 else row.size,
                "validator": command.validator or row.validator,
            }
        case SetCheckpoint():
            has_data = command.node == (row.data_node or (row.state in FINAL and row.node)) and not row.result
            return {"checkpoint": command.checkpoint} if has_data and command.checkpoint.completed > 0 else {}
        case Release():  # while it was idle
            return {"state": P, "reason": command.message, "not_before": 0, "updated_at": at}
        case Withdraw():
            due = at + min(command.delay_ms, MAX_HOLD_MS) if command.delay_ms > 0 else 0
            return {"state": P, "reason": command.message, "not_before": due, "updated_at": at}
        case Assign() | Move():
            here = command.node if command.node in (row.data_node, *row.spare_nodes) else None
            data_node = row.data_node if command.transfer and row.data_node else here
            left = [node for node in (*row.spare_nodes, row.data_node) if node not in (None, here, data_node)]
            return {
                "state": Q,
                "attempt": row.attempt + 1,
                "node": command.node,
                "data_node": data_node,
                "spare_nodes": tuple(left),
                "connections": command.connections,
                "reason": command.reason,
                "not_before": 0,
                "updated_at": at,
            }
        case HandoffDone():
            return {"data_node": row.node}
        case SetQueuePosition():
            return {"queue_position": command.position}
        case Start() if row.state is D:
            return {"size": command.size if command.size > 0 else row.size}
        case Start():
            return {
                "state": D,
                "data_node": row.node,
                "size": command.size if command.size > 0 else row.size,
                "updated_at": at,
            }
        case Complete():
            rest = {"not_before": 0, "updated_at": at, "reason": row.reason if row.state in (Q, D) else ""}
            return {"state": TaskState.COMPLETED, "result": command.result, **NO_DATA, **rest}
        case CompleteEarlier():
            rest = {"not_before": 0, "updated_at": at, "reason": message("released.completed", n=command.attempt)}
            files = {"node": command.node, "result": command.result, **NO_DATA}
            return {"state": TaskState.COMPLETED, **files, **rest}
        case StopSeeding():
            return {"seeding": Seeding.NONE, "updated_at": at}
        case Pause() | Resume() if row.seeding:
            seeding = {Pause: Seeding.PAUSED, Resume: Seeding.ACTIVE}[type(command)]
            return {"seeding": seeding, "updated_at": at}
        case Pause():
            return {"state": TaskState.PAUSED, "reason": "", "not_before": 0, "updated_at": at}
        case Resume():
            return {"state": P, "not_before": due, "updated_at": at}
        case Retry() if row.state in DOWNLOADED:
            return {"state": P, "seeding": Seeding.NONE, "source": "", "validator": "", "result": None, **restarts}
        case Retry():
            return {"state": P, **restarts}
        case Relink():
            relinked = with_links(row.spec, command.urls, drops_secrets=command.drops_secrets)
            headers = relinked.headers if command.headers is None else command.headers
            spec = msgspec.structs.replace(relinked, urls=command.urls, headers=headers, document=None)
            return {"state": P, "spec": spec, "validator": "", "source": "", "not_before": due, **restarts}
        case Cancel():
            return {
                "state": TaskState.CANCELED,
                "seeding": Seeding.NONE,
                "reason": "",
                "not_before": 0,
                **NO_DATA,
                "updated_at": at,
            }
    raise AssertionError(command)


def _node_to_return_to(command: Fail | Release, before: Task, at: int, members: Mapping[str, Member]) -> str:
    """Return the node to whose data a task goes back because the server has failed its take-over; empty if there is none."""
    if not (isinstance(command, Fail) and command.kind in retry.SERVER_FAILURES and before.failures):
        return ""
    last = before.failures[-1]
    is_take_over = last.kind is FailureKind.LOST and at - last.at <= TAKEOVER_WINDOW_MS
    is_available = last.node in members and not members[last.node].lost_since
    return last.node if is_take_over and is_available and last.node in before.spare_nodes else ""


def _judge_end(command: Fail | Release, before: Task, after: Task, at: int, back_to: str) -> None:
    """Check the end of an attempt. The retry decision itself is tested with `retry`."""
    failure = after.failures[-1]
    lost = isinstance(command, Release)
    assert (failure.attempt, failure.node, failure.at) == (before.attempt, before.node, at)
    assert failure.message == command.message
    earlier = tuple(msgspec.structs.replace(known, ran=-1) for known in before.failures) if back_to else before.failures
    assert after.failures[:-1] == earlier[-(len(after.failures) - 1) :] or len(after.failures) == 1
    assert len(after.failures) == min(16, len(before.failures) + 1)
    useless, failed_attempts = False, before.failed_attempts
    if isinstance(command, Fail):
        assert (failure.kind, failure.code, failure.ran) == (command.kind, command.code, -1)
        useless = command.code in USELESS
        if retry.counts_as_attempt(before, failure) and not back_to:
            failed_attempts += 1
    else:
        assert (failure.kind, failure.code) == (FailureKind.LOST, 0)
        ran = max(0, at - command.silent_ms - before.updated_at)
        assert failure.ran == (ran if before.state is D and command.crashed else -1)
    drops_data = useless and failure.kind is not FailureKind.LINK
    data_fields = dict(NO_DATA) if drops_data else {}
    if back_to:
        with_data = () if drops_data else (*before.spare_nodes, before.data_node)
        spare_nodes = tuple(node for node in with_data if node not in (None, back_to))
        data_fields |= {"data_node": back_to, "spare_nodes": spare_nodes}
    again = after.state is P
    assert after == msgspec.structs.replace(
        before,
        state=P if again else TaskState.FAILED,
        failures=after.failures,
        failed_attempts=failed_attempts,
        **data_fields,
        reason=failure.message if again else after.reason,
        not_before=after.not_before if again else 0,
        updated_at=at,
    )
    if again:
        assert at <= after.not_before <= at + DAY_MS, "the retry time is within bounds"
        assert lost or after.not_before >= at + retry.MIN_DELAY_MS, "nothing is tried again at once"
        assert not lost or after.not_before <= at + retry.MIN_DELAY_MS, "a lost node costs the task no time"
    else:
        assert after.reason or not failure.message


def _code(outcome: Outcome) -> str | None:
    return outcome.code if isinstance(outcome, Refusal) else None


def _makes_redundant(row: Task, spec: TaskSpec, members: Any) -> bool:
    """Return whether a new task for the same file adds nothing to this one."""
    if row.state is not TaskState.COMPLETED:
        return row.state not in FINAL
    holders = copy_rules.holders(row, members)
    if (row.spec.node, row.spec.tags, row.spec.deliver_to) == (spec.node, spec.tags, spec.deliver_to):
        return bool(holders)
    if spec.deliver_to:
        return bool(copy_rules.named(spec, holders))
    return any(member.may_run(spec.node, spec.tags.items()) for member in holders)


def expected_refusal(
    command: Command, row: Task | None, members: Any, removed: set[str], rows: dict[str, Task]
) -> str | None:
    """Return the code with which the command must be refused, or None if it must be accepted."""
    match command:
        case Submit() if command.task in removed:
            return "task_removed"
        case Submit() if row is not None:
            return "task_exists" if row.spec != command.spec else None
        case Submit():
            wanted = fetched(command.spec)
            others = (fetched(r.spec) for r in rows.values() if _makes_redundant(r, command.spec, members))
            return "duplicate" if command.reject_duplicate and any(wanted & other for other in others) else None
    if row is None:
        return "task_not_found"
    working = row.state in ASSIGNED
    unfinished = working or row.state is P
    match command:
        case Move() if row.seeding and command.attempt == row.attempt:
            member = members.get(command.node)
            copy = member and row.copy_in(member.folder)
            is_able = copy and copy.state is CopyState.STORED and member.may_run(row.spec.node, row.spec.tags.items())
            return None if is_able else "conflict"
        case Assign() | Move() if command.attempt != row.attempt + 1:
            return "stale_attempt"
        case Assign() | Move() if command.node not in members:
            return "not_found"
        case Move() if working and row.node == command.node:
            return "conflict"
        case Assign():
            allowed = row.state is P
        case Move():
            allowed = unfinished and not (command.only_if_idle and row.state is D)
        case Release(only_if_idle=True) if working and command.attempt == row.attempt:
            return None if row.state is Q else "invalid_transition"
        case Complete():  # counts even if the attempt has ended
            ended = row.node is None or row.state in (*DOWNLOADED, TaskState.CANCELED)
            return "stale_attempt" if ended or command.attempt != row.attempt else None
        case CompleteEarlier():  # counts unless the task requires another node
            if command.attempt not in range(1, row.attempt + 1) or row.state in (*DOWNLOADED, TaskState.CANCELED):
                return "stale_attempt"
            member, spec = members.get(command.node), row.spec
            fits = member and spec.node in (None, member.id, member.name) and spec.tags.items() <= member.tags.items()
            return None if fits else "conflict"
        case Start() | HandoffDone() | Fail() | Release() | Withdraw():
            return None if working and command.attempt == row.attempt else "stale_attempt"
        case Pause():
            allowed = unfinished or row.seeding is Seeding.ACTIVE
        case Resume():
            allowed = row.state is TaskState.PAUSED or row.seeding is Seeding.PAUSED
        case StopSeeding():
            allowed = bool(row.seeding)
        case Retry():
            allowed = row.state in {TaskState.FAILED, TaskState.CANCELED, *DOWNLOADED}
        case Relink():
            allowed = unfinished or row.state in {TaskState.PAUSED, TaskState.FAILED}
        case Edit() if row.state in FINAL and not _changes_only_delivery(row.spec, command.spec):
            allowed = False
        case Edit() if row.spec != command.spec:
            stale = command.expected_hash != spec_hash(row.spec) or command.spec.urls != row.spec.urls
            return "conflict" if stale else None
        case Edit():
            allowed = True
        case SetQueuePosition():
            allowed = row.state not in FINAL and row.result is None
        case Cancel():
            allowed = unfinished or row.state in (TaskState.PAUSED, TaskState.DELIVERING)
        case Remove() | SetCheckpoint() | SetFileInfo():
            allowed = True
    return None if allowed else "invalid_transition"


def _changes_only_delivery(old: TaskSpec, new: TaskSpec) -> bool:
    return msgspec.structs.replace(old, deliver_to=new.deliver_to, copies=new.copies) == new


def _without_sender(change: Change, proposal: Proposal) -> Change:
    """Check that only a client's change of the spec is recorded for the lock, and return the change without that record."""
    before, after = change
    if after is None:
        return change
    if not proposal.requested_by or (before and before.spec == after.spec):
        return change
    earlier = before.provenance if before else None
    old, new = earlier or Provenance(), after.provenance or Provenance()
    is_plain_link = before is None and new == Provenance(plain_link_node=proposal.node)
    assert is_plain_link or set(new.owner_nodes) == {*old.owner_nodes, proposal.node}
    has_replaced_links = old.has_replaced_links or bool(before and before.spec.urls != after.spec.urls)
    expected = msgspec.structs.replace(old, owner_nodes=new.owner_nodes, has_replaced_links=has_replaced_links)
    assert is_plain_link or new == expected
    return Change(before, msgspec.structs.replace(after, provenance=earlier))
