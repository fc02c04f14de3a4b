"""Commands: the only way to change the replicated state.

Clock readings and random values are taken before a command is proposed and are part of it. A `Proposal` is one log
entry: its commands are applied in order, each with its own outcome. The proposal id makes it idempotent: proposed
twice, it changes the state once and has the same outcomes.
"""

from collections.abc import Iterable

import msgspec

from ariacluster_node.state.commands.cluster_commands import (
    Invite,
    MarkNotified,
    RecordIncident,
    RecordLeader,
    RecordUsage,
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

CopyCommand = Verify | WantCopy | CancelCopy | ReportCopy | DropCopy | FinishDelivery
"""Commands about the copies of one task."""

Command = (
    TaskCommand | CopyCommand | MemberCommand | MergeCommand | UseOrigin | Dismiss | Expire | RecordShare | RevokeLinks
    | UpdateSettings | RecordUsage | RecordIncident | MarkNotified | RewindDeadlines | AccessCommand | Redirect
)  # fmt: skip

OLDEST_COMMAND_VERSION = 2
"""Older nodes have a task for each file of a group, and can't be in one cluster with this program."""

COMMAND_VERSION = 2
"""Newest command version that this program understands. Version 2 is that of the first release.

After a release, raise it and add the command to `COMMAND_SINCE` when you add a command, or a field to a command or to a
struct inside one. The command is refused until all members understand it.
"""

COMMAND_SINCE: dict[type, int] = {}
"""The version that introduced a command; 1 if it is not listed."""


def required_version(commands: Iterable[Command]) -> int:
    """Return the command version that a node must understand to apply these commands."""
    return max((COMMAND_SINCE.get(type(command), 1) for command in commands), default=1)


class Proposal(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """One log entry.

    `at`: the proposer's clock (ms since the epoch). `node`: its node id. `requested_by`: the client that asked for the
    change, empty if the cluster itself did. `version`: the command version that a node must understand to apply the
    entry. `credential`: that of the client; all commands are refused unless the lock `accepts` it.
    """

    id: str
    at: int
    node: str
    commands: tuple[Command, ...]
    version: int = 1
    requested_by: str = ""
    credential: bytes | None = None
    is_anonymous: bool = False
    """The client has used an open node without showing that it is an owner."""
    is_untrusted: bool = False
    """The client is neither an owner nor `admin`. Unlike `is_anonymous`, this includes a token with a smaller scope."""


class Refusal(msgspec.Struct, frozen=True, omit_defaults=True):
    """The reason why a command changed nothing; the same on every node. `code` is an error code (`errors`), `task` the
    conflicting task and `field` the invalid input, if any."""

    code: str
    detail: str
    task: str = ""
    field: str = ""


Outcome = Refusal | None
"""None: the command took effect, now or earlier."""
