"""Commands about the cluster as a whole: its lock, settings, statistics, history and clock."""

import msgspec

from ariacluster.domain.event_kinds import Kind
from ariacluster.domain.settings import ClusterSettings
from ariacluster.protocol.cluster_resources import DayUsage
from ariacluster_node.peers.access import Lock


class SetLock(msgspec.Struct, frozen=True, tag="set_lock"):
    """Replace the lock; None opens the cluster. Refused unless the state's `access_version` is `expected_version`, so that no
    concurrent change is lost and no member slips in. A new password ends all invitations."""

    lock: Lock | None
    expected_version: int
    expected_notify: str | None = None
    """Only in older logs, where it takes the place of `expected_review`."""
    expected_review: int | None = None
    """The `review_hash` of the settings that the owner has seen. With it, the command also undoes what strangers may have
    left behind. None if only the password or a token changes."""


class Invite(msgspec.Struct, frozen=True, tag="invite"):
    """Add an invitation with this `join_key`, until `expires_at` (ms since the epoch)."""

    key: bytes
    expires_at: int


class UpdateSettings(msgspec.Struct, frozen=True, tag="update_settings"):
    """Replace the cluster settings.

    `expected_hash`: `settings_hash` of the settings that the change is based on, so that concurrent changes are not
    lost; 0 matches any.
    """

    settings: ClusterSettings
    expected_hash: int = 0
    owners: dict[str, str] = {}
    """The new entries of `ClusterState.setting_owners`. Other settings that the command changes have no owner afterwards."""


class RecordUsage(msgspec.Struct, frozen=True, tag="record_usage"):
    """Add the bytes that a node has transferred since its last report to the statistics."""

    usage: DayUsage


class MarkNotified(msgspec.Struct, frozen=True, tag="mark_notified"):
    """Record that `target` gets the events up to number `seq`. Refused unless its last one was `expected`, so that two
    leaders can't both send them."""

    target: str
    expected: int
    seq: int


class RecordLeader(msgspec.Struct, frozen=True, tag="record_leader"):
    """Record in the history that `node` became leader in `term`."""

    node: str
    term: int


class RecordIncident(msgspec.Struct, frozen=True, tag="record_incident"):
    """Record in the history what `node` noticed `age_ms` ago. `task`: the task concerned, if any."""

    kind: Kind
    node: str
    detail: str = ""
    age_ms: int = 0
    task: str = ""


class RewindDeadlines(msgspec.Struct, frozen=True, tag="rewind_deadlines"):
    """Correct the deadlines that were set at a later time than that of this proposal; see `check_deadlines`.
    `longest_delay_ms`: of the cluster's own retries."""

    longest_delay_ms: int
