"""The definitions of the commands, which are the only way to change the replicated state. `state/handlers/` applies them.

Entry point: import any command from this package. `Command` lists them all.

Invariants:
- Clock readings and random values are taken before a command is proposed, and are part of the command.
- A `Proposal` is one log entry. Its commands are applied in order, each with its own outcome.
- A proposal that enters the log twice changes the state once, because its id is remembered.
- In all commands, `task` is the id of a task, `node` the id of a member, and `folder` the id of a download folder.
"""

from collections.abc import Iterable

import msgspec

from ariacluster.domain.event_kinds import SEEDING_KINDS
from ariacluster_node.state.commands.cluster_commands import (
    AcceptServerKeys,
    Invite,
    LearnServerKeys,
    MarkNotified,
    RecordIncident,
    RecordLeader,
    RecordUsage,
    RefuseLogin,
    RewindDeadlines,
    SetLock,
    UpdateSettings,
)
from ariacluster_node.state.commands.file_commands import (
    CancelCopy,
    Dismiss,
    DropCopy,
    Expire,
    FinishDelivery,
    RecordShare,
    Redirect,
    ReleaseCopy,
    Remove,
    ReportCopy,
    RevokeLinks,
    UseOrigin,
    Verify,
    WantCopy,
)
from ariacluster_node.state.commands.member_commands import (
    Admit,
    Drain,
    MarkLost,
    Register,
    ReleaseVote,
    SetFolder,
    SetNodeLimits,
    SetRemoving,
    Undrain,
    Unregister,
)
from ariacluster_node.state.commands.merge_commands import (
    ImportCluster,
    ImportHistory,
    ImportMember,
    ImportRemovals,
    ImportRemovedMember,
    ImportTask,
    ImportUsage,
    MergeInto,
    RecordMerge,
)
from ariacluster_node.state.commands.task_commands import (
    Assign,
    Cancel,
    Complete,
    CompleteEarlier,
    Edit,
    Fail,
    HandoffDone,
    Move,
    Pause,
    RecordDocument,
    RecordSeeding,
    RecordSyncCheck,
    Release,
    Relink,
    Resume,
    Retry,
    SetCheckpoint,
    SetFileInfo,
    SetQueuePosition,
    Start,
    StopSeeding,
    Submit,
    Sync,
    UseSpare,
    Withdraw,
)
from ariacluster_node.state.commands.task_commands import SyncKind as SyncKind

AttemptCommand = RecordDocument | HandoffDone | Start | Fail | Release | Withdraw | UseSpare | UseOrigin
"""Commands about the running attempt of a task. They are refused once that attempt has ended."""

TaskCommand = (
    Submit | SetFileInfo | Assign | Move | HandoffDone | Start | Complete | CompleteEarlier | Fail | Release | Withdraw
    | UseSpare | Pause | Resume | Retry | Relink | Edit | SetQueuePosition | Cancel | Remove | RecordSeeding | StopSeeding
    | SetCheckpoint | RecordDocument | Sync | RecordSyncCheck
)  # fmt: skip
"""Commands that change one task."""

MemberCommand = (
    Register | Unregister | ImportMember | MarkLost | ReleaseVote | Drain | Undrain | SetNodeLimits | RecordLeader
    | SetFolder
)  # fmt: skip
"""Commands about the members."""

AccessCommand = SetLock | Invite | Admit | SetRemoving
"""Commands about who may use the cluster."""

ServerKeyCommand = LearnServerKeys | AcceptServerKeys
"""Commands about the keys of SFTP servers."""

MergeCommand = (
    ImportCluster
    | ImportHistory
    | ImportUsage
    | ImportTask
    | ImportRemovals
    | ImportRemovedMember
    | RecordMerge
    | MergeInto
)
"""Commands that merge clusters."""

CopyCommand = Verify | WantCopy | CancelCopy | ReleaseCopy | ReportCopy | DropCopy | FinishDelivery
"""Commands about the copies of one task."""

Command = (
    TaskCommand | CopyCommand | MemberCommand | MergeCommand | UseOrigin | Dismiss | Expire | RecordShare | RevokeLinks
    | UpdateSettings | RecordUsage | RecordIncident | MarkNotified | RewindDeadlines | AccessCommand | Redirect
    | ServerKeyCommand | RefuseLogin
)  # fmt: skip
"""Any command that the log accepts."""

OLDEST_COMMAND_VERSION = 3
"""The lowest command version that a node must have to be in one cluster with this program."""

COMMAND_VERSION = 4
"""Newest command version that this program understands. Version 3 is that of 0.1.0, and 4 adds to the lock.

After a release, raise it and add the command to `COMMAND_SINCE` when you add a command, or a field to a command or to a
struct inside one. The command is refused until all members understand it.
"""

COMMAND_SINCE: dict[type, int] = {}
"""The command version that introduced each command class; 1 if the class is not listed."""


def required_version(commands: Iterable[Command]) -> int:
    """Return the command version that a node must understand to apply these commands."""
    return max(map(_version_of, commands), default=1)


def _version_of(command: Command) -> int:
    if isinstance(command, SetLock) and (lock := command.lock):
        has_additions = lock.has_unconfirmed_members or any(token.scope == "read" for token in lock.tokens)
        return 4 if has_additions else 1
    if isinstance(command, Redirect) and command.keeps_tags:
        return 4
    if isinstance(command, RecordShare) and command.key:
        return 4
    if isinstance(command, RecordIncident) and command.kind in SEEDING_KINDS:
        return 4
    return COMMAND_SINCE.get(type(command), 1)


class Proposal(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """One entry of the Raft log: commands, with the time and the sender of the request."""

    id: str
    """A random id, by which a proposal that enters the log twice is applied only once."""
    at: int
    """The time on the proposing node's clock, in ms since the epoch. A single `MarkLost` has its `since` instead."""
    node: str
    """The id of the proposing node."""
    commands: tuple[Command, ...]
    version: int = 1
    """The command version that a node must understand to apply the entry."""
    requested_by: str = ""
    """The API client that asked for the change; empty if the cluster acted by itself."""
    credential: bytes | None = None
    """The API client's credential. All commands are refused unless the cluster's lock `accepts` it."""
    is_anonymous: bool = False
    """Whether the request had no credential. Only version 0.1.0 accepted such requests."""
    is_untrusted: bool = False
    """Whether the client is neither an owner nor `admin`."""


class Refusal(msgspec.Struct, frozen=True, omit_defaults=True):
    """The reason why a command changed nothing. It is the same on every node."""

    code: str
    """An error code from `domain/errors.py`, such as `conflict`."""
    detail: str
    """The message for the user; see `ariacluster.messages`."""
    task: str = ""
    """The id of the other task with which the command conflicts, if any."""
    field: str = ""
    """The name of the input field that is invalid, if any."""


Outcome = Refusal | None
"""The result of one command: a `Refusal`, or None if the command took effect, now or earlier."""
