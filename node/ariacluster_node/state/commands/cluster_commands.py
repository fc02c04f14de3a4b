"""Commands about the cluster as a whole: its lock, settings, statistics, history and clock."""

import msgspec

from ariacluster.domain.event_kinds import Kind
from ariacluster.domain.settings import ClusterSettings
from ariacluster.protocol.cluster_resources import DayUsage
from ariacluster_node.peers.access import Lock


class SetLock(msgspec.Struct, frozen=True, tag="set_lock"):
    """Replace the cluster's lock, which holds its password and tokens. A new password ends all invitations."""

    lock: Lock | None
    """The new lock. Only version 0.1.0 proposes None, which opens the cluster."""
    expected_version: int
    """The `access_version` that the change is based on.

    With another version the command is refused, so that no concurrent change is lost and no node joins unnoticed.
    """
    expected_review: int | None = None
    """Set only by version 0.1.0; see `open_cluster_replay.py`."""


class Invite(msgspec.Struct, frozen=True, tag="invite"):
    """Add an invitation with which one node can join the cluster."""

    key: bytes
    """The `join_key` of the invitation's code."""
    expires_at: int
    """When the invitation expires, in ms since the epoch."""


class ServerKeys(msgspec.Struct, frozen=True, omit_defaults=True):
    """The keys that an SFTP server may use, and whose download or request has brought them into an open cluster."""

    fingerprints: tuple[str, ...]
    """Each key as `SHA256:…`. The first is the one that the connection has used."""
    is_anonymous: bool = False
    """Whether the download or request may have been a stranger's."""
    owner_nodes: tuple[str, ...] = ()
    """The ids of the nodes that have vouched for the keys, as in `Provenance.owner_nodes`."""
    accepted_types: tuple[str, ...] = ()
    """The types of the keys, such as `RSA`, if each was accepted by itself after a refusal."""
    accepted_at: int = 0
    """The time of the latest acceptance, in ms since the epoch; 0 without `accepted_types`."""


class LearnServerKeys(msgspec.Struct, frozen=True, tag="learn_server_keys"):
    """Remember the keys of an SFTP server, unless it has others already or too many servers are known."""

    server: str
    """`sftp://host:port`, followed by ` via host:port` if the download has chosen its own proxy."""
    keys: ServerKeys
    is_imported: bool = False
    """Whether the keys come from a merge or a recovery."""


class AcceptServerKeys(msgspec.Struct, frozen=True, tag="accept_server_keys"):
    """Replace the keys of an SFTP server by those that an owner or `admin` has named, except those of the same change."""

    server: str
    keys: ServerKeys
    syncs: tuple[str, ...] = ()
    """The ids of the groups whose scheduled sync has failed because of these keys. They become due at once."""
    key_type: str = ""
    """The type of the key, if there is only one and it has been refused."""


class UpdateSettings(msgspec.Struct, frozen=True, tag="update_settings"):
    """Replace the cluster settings."""

    settings: ClusterSettings
    expected_hash: int = 0
    """The `settings_hash` of the settings that the change is based on, which detects a concurrent change; 0 matches any."""
    owners: dict[str, str] = {}
    """The new entries of `ClusterState.setting_owners`. Other settings that the command changes have no owner afterwards."""


class RefuseLogin(msgspec.Struct, frozen=True, tag="refuse_login"):
    """Record that a server has refused its remembered login, so that no node sends it any more."""

    server: str
    saved_at: int
    """The `RememberedLogin.saved_at` of that login. The command changes nothing if a user has renewed it since."""
    link: str
    """The link that was requested, without its secrets."""


class RecordUsage(msgspec.Struct, frozen=True, tag="record_usage"):
    """Add the bytes that a node has transferred since its last report to the statistics."""

    usage: DayUsage
    tasks: dict[str, int] = {}
    """The downloaded bytes by task id."""


class MarkNotified(msgspec.Struct, frozen=True, tag="mark_notified"):
    """Record up to which event a notification target is notified."""

    target: str
    expected: int
    """The number of the last event that the target got before.

    The command is refused if the state has another number, so that a late command can't turn the number back.
    """
    seq: int
    """The number of the last event that the target has got now."""


class RecordLeader(msgspec.Struct, frozen=True, tag="record_leader"):
    """Record in the history that `node` became leader in `term`."""

    node: str
    term: int
    predecessor: str = ""
    """The id of the leader that no longer answered; empty if there was none, as after a hand-over."""
    after_ms: int = 0
    """The time from the predecessor's last message until the end of the election."""


class RecordIncident(msgspec.Struct, frozen=True, tag="record_incident"):
    """Add an event to the history for something that a node has noticed."""

    kind: Kind
    node: str
    detail: str = ""
    age_ms: int = 0
    """How long ago the incident happened."""
    task: str = ""
    """The id of the task concerned, if any."""


class RewindDeadlines(msgspec.Struct, frozen=True, tag="rewind_deadlines"):
    """Bring deadlines forward that were set while a clock was ahead of this proposal's time; see `check_deadlines`."""

    longest_delay_ms: int
    """The longest retry delay that the cluster chooses by itself. A longer delay was requested by a server, and is kept."""
