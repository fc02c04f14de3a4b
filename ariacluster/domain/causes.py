"""The causes that messages report. Code that depends on why something has failed or waits asks here.

Messages are stored and sent as a code with values; see `ariacluster.messages`. Only this module decides by them. So a code can
be renamed, or a second wording added, by changing one line of `CODES`.
"""

import re
from collections.abc import Iterator
from enum import Enum, auto

from ariacluster.messages import Values, as_message, parse


class Cause(Enum):
    """The reason for an error or a wait, whatever its wording. Causes are neither stored nor sent."""

    # Files and copies
    NO_ROOM = auto()
    """The files don't fit on a disk."""
    DISK_FULL = auto()
    """A node takes no downloads, because the disk of its download folder is full."""
    FOLDER_MISSING = auto()
    """A download folder is not the one that it was, probably because its disk is not mounted."""
    FOLDER_BLOCKED = auto()
    """A file, or a link that leads out of the download folder, is where a subfolder should be."""
    NAME_TAKEN = auto()
    """Another file has the name, and the name must not change."""
    FILE_IN_USE = auto()
    """Windows can't move, replace or delete a file while a program has it open."""
    FILE_CHANGED = auto()
    """A file no longer has the bytes of its download."""
    FILE_MISSING = auto()
    """A file was moved or deleted after its download."""
    FILE_TAKEN_AWAY = auto()
    """A file of a group keeps disappearing before the group is complete."""
    NO_ORIGINAL = auto()
    """A keeper can't get a file, because it was edited on the other nodes and its server has failed."""
    OTHER_COMMIT = auto()
    """A model's folder has files of another commit, which only the user may replace."""
    SENDER_FAILED = auto()
    """The node that sends a copy has failed, so choosing another receiver would not help."""
    NO_PATH = auto()
    """Two nodes can't reach each other."""
    ENTRIES_SKIPPED = auto()
    """A group may lack files, because its listing has skipped entries."""
    NO_LISTING = auto()
    """A group waits, because no reachable node has its listing."""

    # Attempts and servers
    LOGIN_NEEDED = auto()
    """The login for a server is missing or wrong."""
    LOGIN_AT_OTHER_HOST = auto()
    """A host that is not the one in the link has asked for the login."""
    SERVER_KEY_REFUSED = auto()
    """An SFTP server has a key that an owner or `admin` must accept first."""
    LOGIN_WITHHELD = auto()
    """A server's remembered login may not be sent now, for example because that server has refused it."""
    NOT_FOUND = auto()
    """A server doesn't have the file."""
    FOLDER_LINK = auto()
    """The link of a file leads to a folder."""
    NO_NODE_MAY_LIST = auto()
    """Only certain nodes may ask a folder's server, and none of them answers."""
    UNKNOWN_HOST = auto()
    """A server's name was not found."""
    SUSPECT_ANSWER = auto()
    """Either the server is misconfigured, or the node's network or clock misleads the node. Only time can tell which."""
    TIMED_OUT = auto()
    CONNECTION_CLOSED = auto()
    MALFORMED_RESPONSE = auto()
    PROXY_FAILED = auto()
    REDIRECT_FAILED = auto()
    """The quoted error has occurred at the target of a redirect."""
    GROUP_FILE_FAILED = auto()
    """The quoted error has occurred at one file of a group."""
    WRONG_CHECKSUM = auto()
    """A finished file doesn't have the checksum that the user has given. Its node keeps it if the task then fails."""
    ARIA2_CRASHED = auto()
    LOST_BEFORE_DELIVERY = auto()
    """The files were downloaded, but no node has them any more."""

    # Hugging Face
    REPOSITORY_GATED = auto()
    NO_REPOSITORY = auto()
    NO_REVISION = auto()
    NOT_IN_REPOSITORY = auto()
    TOKEN_NOT_FOR_HUB_MIRROR = auto()
    """The node doesn't pass a user's token to the Hugging Face mirror in the cluster's settings."""

    # The reasons of tasks
    AWAITS_TURN = auto()
    """Other downloads have all slots or connections, so the place in the queue decides when this one starts."""
    NODE_CHOSEN = auto()
    """Nothing is wrong: the message only says why the task has its node."""
    LINKS_LEFT_OUT = auto()
    """A completed torrent lacks its symbolic links."""
    TAKEN_FROM_HOME = auto()
    """Files at home have stood in for links, because they have the checksums that the user has given."""
    SERVER_UNREACHABLE = auto()
    """A task waits for a server that can't be reached."""
    BACKING_OFF = auto()
    """Tasks wait for a pause to end, such as one that their server has asked for."""
    AWAITS_NODE = auto()
    """A task waits for the offline node that runs it or has its partial data."""
    NEEDS_REVIEW = auto()
    """A task is paused, because it may be a stranger's."""
    COPYING = auto()
    """Nothing is wrong: the message only gives the progress of the task's copies."""
    COPY_BLOCKED = auto()
    """No copy of the task makes progress. Each transfer has its own reason."""
    TOO_FEW_COPIES = auto()
    """No further node can take a copy."""
    SOURCE_CHANGED = auto()
    """A scheduled sync has found changed files, and may not replace them."""
    UPDATE_CANCELED = auto()
    """A user has canceled a model's update halfway."""

    # Nodes and the cluster
    NODE_STARTING = auto()
    NODE_UNREACHABLE = auto()
    """A request has not reached another node."""
    NODE_NOT_LISTENING = auto()
    """Another node's machine has refused the connection."""
    NODE_SLOW = auto()
    """Another node has accepted the connection, but has not answered in time."""
    NODE_OFFLINE = auto()
    NODE_GONE = auto()
    """A node has been offline for so long that it may never come back."""
    MAJORITY_GONE = auto()
    """The cluster has no majority until the missing nodes return or are removed."""
    AWAY_FROM_HOME = auto()
    WRONG_CLOCK = auto()
    NEEDS_ATTENTION = auto()
    """Some downloads can't go on without the user."""
    NO_DEFAULT_TARGET = auto()
    """The setting `deliver_to` names no node of the cluster."""
    NO_RULE_TARGET = auto()
    """A delivery rule names no node of the cluster."""
    NOT_JOINED = auto()
    """A node waits to join a cluster, or sees another one."""
    REMOVED = auto()
    """A node was removed from its cluster."""
    NEEDS_INVITATION = auto()
    """A cluster doesn't know this node."""
    WRONG_CODE = auto()
    """A cluster has no valid invitation with this code."""
    WRONG_SECRET = auto()
    """A node lacks the secret of its cluster."""
    TOKEN_NEEDED = auto()
    """A request has no valid token."""
    NOT_PERMITTED = auto()
    """A request needs an admin or the node's owner."""
    NODE_ONLINE = auto()
    """A node is removed only by force, because it is online."""
    ALREADY_ADDED = auto()
    """A download is added only by force, because another one has the same file."""
    MAYBE_OUTDATED = auto()
    """A request has asked for fresh data, which the node can't promise."""
    LOCK_UNCONFIRMED = auto()
    """A change of the lock is saved, but not all nodes have confirmed it."""

    # Notifications
    NOTIFICATION_FAILED = auto()
    NOTIFICATION_UNCONFIRMED = auto()
    """The target may have taken the message, so that sending it again could repeat it without end."""


_SUSPECT_WAIT = "waiting.suspect_answer"

CODES: dict[Cause, tuple[str, ...]] = {
    Cause.NO_ROOM: ("storage.no_room", "storage.no_room_beside_older"),
    Cause.DISK_FULL: ("health.disk", "health.folder_full", "cluster.min_free", "cluster.min_free_own_disk"),
    Cause.FOLDER_MISSING: ("storage.folder_replaced", "storage.marker_damaged", "storage.with_advice"),
    Cause.FOLDER_BLOCKED: ("storage.link_outside", "health.not_a_folder"),
    Cause.NAME_TAKEN: ("storage.name_taken", "storage.name_taken_by_other"),
    Cause.FILE_IN_USE: ("storage.in_use",),
    Cause.FILE_CHANGED: ("file_error.changed",),
    Cause.FILE_MISSING: ("file_error.missing",),
    Cause.FILE_TAKEN_AWAY: ("failure.taken_away",),
    Cause.NO_ORIGINAL: ("group.no_original",),
    Cause.OTHER_COMMIT: ("group.earlier_commit", "group.users_commit", "group.listed_commit"),
    Cause.SENDER_FAILED: ("copy.source_error",),
    Cause.NO_PATH: (
        "unavailable.no_path",
        "path.missing",
        "path.raft_only",
        "path.suspected",
        "path.away",
        "path.more",
    ),
    Cause.ENTRIES_SKIPPED: ("group.skipped",),
    Cause.LOGIN_NEEDED: (
        "failure.login",
        "failure.ftp_login",
        "failure.login_page",
        "failure.login_not_sent",
        "listing.sftp_login",
    ),
    Cause.LOGIN_WITHHELD: ("login.refused", "login.away", "login.changed"),
    Cause.LOGIN_AT_OTHER_HOST: ("failure.login_host",),
    Cause.SERVER_KEY_REFUSED: ("failure.server_key_changed", "failure.server_key_unknown"),
    Cause.NOT_FOUND: ("failure.not_found",),
    Cause.FOLDER_LINK: ("failure.folder_link",),
    Cause.NO_LISTING: ("failure.no_listing",),
    Cause.UNKNOWN_HOST: ("failure.lookup", "failure.server_name"),
    Cause.SUSPECT_ANSWER: (
        "failure.certificate",
        "failure.certificate_date",
        "failure.tls",
        "failure.portal",
        "failure.blocked_name",
    ),
    Cause.TIMED_OUT: ("detail.timeout",),
    Cause.CONNECTION_CLOSED: ("detail.closed",),
    Cause.MALFORMED_RESPONSE: ("detail.malformed",),
    Cause.PROXY_FAILED: ("failure.proxy",),
    Cause.REDIRECT_FAILED: ("failure.redirected",),
    Cause.GROUP_FILE_FAILED: ("group.file_error",),
    Cause.WRONG_CHECKSUM: ("failure.wrong_checksum",),
    Cause.ARIA2_CRASHED: ("failure.crashes",),
    Cause.LOST_BEFORE_DELIVERY: ("failure.undelivered",),
    Cause.REPOSITORY_GATED: ("failure.hub_gated",),
    Cause.NO_REPOSITORY: ("failure.hub_repository",),
    Cause.NO_REVISION: ("failure.hub_revision",),
    Cause.NOT_IN_REPOSITORY: ("failure.hub_path",),
    Cause.TOKEN_NOT_FOR_HUB_MIRROR: ("group.token_for_hub_mirror",),
    Cause.NODE_CHOSEN: (
        "placement.chosen",
        "placement.moved",
        "placement.by_user",
        "placement.bittorrent",
        "released.completed",
    ),
    Cause.SERVER_UNREACHABLE: ("waiting.unknown_host", "waiting.no_connection", _SUSPECT_WAIT),
    Cause.TAKEN_FROM_HOME: ("home.taken",),
    Cause.LINKS_LEFT_OUT: ("torrent.links_left_out",),
    Cause.AWAITS_TURN: ("waiting.busy", "waiting.slot", "waiting.max_downloads", "waiting.limit"),
    Cause.AWAITS_NODE: (
        "waiting.data",
        "waiting.takeover",
        "waiting.successor",
        "waiting.pinned_absent",
        "waiting.unreached",
    ),
    Cause.BACKING_OFF: ("waiting.retry", "waiting.throttled", "waiting.cause", "cluster.more_throttled"),
    Cause.NEEDS_REVIEW: ("auth.paused_for_review",),
    Cause.COPYING: ("copy.to", "copy.delivering", "copy.verifying"),
    Cause.COPY_BLOCKED: ("copy.waiting",),
    Cause.TOO_FEW_COPIES: ("copy.too_few",),
    Cause.SOURCE_CHANGED: ("sync.changed",),
    Cause.UPDATE_CANCELED: ("sync.canceled_update",),
    Cause.NODE_STARTING: ("health.starting",),
    Cause.NODE_UNREACHABLE: ("peer.unreachable",),
    Cause.NODE_NOT_LISTENING: ("peer.not_listening",),
    Cause.NODE_SLOW: ("peer.slow",),
    Cause.NODE_OFFLINE: (
        "unavailable.offline",
        "cluster.offline",
        "cluster.absent",
        "cluster.offline_elected",
        "cluster.offline_waiting",
        "cluster.offline_waiting_up_to",
        "cluster.offline_no_successor",
        "cluster.offline_moved",
    ),
    Cause.NODE_GONE: ("cluster.offline_for_good",),
    Cause.MAJORITY_GONE: ("cluster.recover_hint",),
    Cause.AWAY_FROM_HOME: ("cluster.private",),
    Cause.WRONG_CLOCK: ("cluster.clock_ahead", "cluster.clock_behind"),
    Cause.NEEDS_ATTENTION: ("attention.count",),
    Cause.NO_DEFAULT_TARGET: ("attention.deliver_to", "attention.removed_target"),
    Cause.NO_RULE_TARGET: ("attention.delivery_rules",),
    Cause.NOT_JOINED: ("join.waiting", "join.waiting_for_locked", "join.waiting_for_creator", "cluster.other"),
    Cause.REMOVED: ("join.removed", "join.removed_from_locked"),
    Cause.WRONG_CODE: ("join.wrong_code", "join.used_code", "join.expired_code"),
    Cause.NEEDS_INVITATION: ("join.locked",),
    Cause.WRONG_SECRET: ("join.wrong_secret",),
    Cause.TOKEN_NEEDED: ("auth.token_needed",),
    Cause.NOT_PERMITTED: ("auth.admin_needed", "auth.read_only", "auth.owner_needed"),
    Cause.NODE_ONLINE: ("node_error.online",),
    Cause.ALREADY_ADDED: ("refused.duplicate_force",),
    Cause.MAYBE_OUTDATED: ("cluster.outdated",),
    Cause.LOCK_UNCONFIRMED: ("auth.unconfirmed", "auth.unconfirmed_no_path"),
    Cause.NO_NODE_MAY_LIST: ("listing.no_tagged_node", "listing.pinned_node_away"),
    Cause.NOTIFICATION_FAILED: ("notify.failed",),
    Cause.NOTIFICATION_UNCONFIRMED: ("notify.unconfirmed",),
}
"""The exact codes of the messages that report each cause. A code has at most one cause, and most have none."""

_CAUSE_BY_CODE = {code: cause for cause, codes in CODES.items() for code in codes}

OLDER_FILES_CODES = ("copy.kept_older", "storage.no_room_beside_older")
"""The codes of the messages that advise replacing the files of an earlier download."""

BITTORRENT_CODES = ("released.bittorrent", "placement.bittorrent")
"""The codes of the reasons that only a download which needs BitTorrent gets."""

STAND_IN_CODES = (
    "failure.confirmation_page",
    "failure.login_page",
    "failure.pointer",
    "failure.empty",
    "failure.share_page",
    "failure.stream",
    "failure.web_page",
)
"""The codes of the messages that a server has sent a page, a message or a pointer in place of a file."""


def cause_of(message: str) -> Cause | None:
    """Return the cause that a message or its bare code reports; None if it has none. Quoted errors don't count."""
    return _CAUSE_BY_CODE.get(_code_of(message))


def causes_in(message: str) -> set[Cause]:
    """Return the causes of a message and of the errors that it quotes."""
    return {_CAUSE_BY_CODE[code] for code, _ in _quoted_errors(message) if code in _CAUSE_BY_CODE}


def reports_stand_in(message: str) -> bool:
    """Return whether a message, or an error that it quotes, says that a server has sent something other than a file."""
    return any(code in STAND_IN_CODES for code, _ in _quoted_errors(message))


def quoted_cause(value: object) -> Cause | None:
    """Return the cause of a message that is one of the values of another, in the API's form."""
    return cause_of(str(value.get("code"))) if isinstance(value, dict) else None


def waits_after_suspect_answer(message: str) -> bool:
    """Return whether a task's reason or its bare code says that the task waits because of a `Cause.SUSPECT_ANSWER`."""
    return _code_of(message) == _SUSPECT_WAIT


def blames_older_files(message: str) -> bool:
    """Return whether a message or its bare code says that a folder keeps the files of an earlier download."""
    return _code_of(message) in OLDER_FILES_CODES


def shows_torrent(message: str) -> bool:
    """Return whether a message says that a download has left its node, or has been given one, because it needs BitTorrent."""
    return _code_of(message) in BITTORRENT_CODES


def quoted_error(message: str) -> str:
    """Return the error that a message quotes; empty if it quotes none."""
    return str(_values_of(message).get("error", ""))


def names_server(message: str) -> bool:
    """Return whether the message itself names the host or the proxy that has failed."""
    return not _values_of(message).keys().isdisjoint({"host", "proxy"})


def lacks_login(message: str) -> bool:
    """Return whether a request has failed for lack of a login for its own server, and not for one that it was redirected to."""
    causes = causes_in(message)
    return Cause.LOGIN_WITHHELD in causes or (Cause.LOGIN_NEEDED in causes and Cause.REDIRECT_FAILED not in causes)


def withheld_server(message: str) -> str:
    """Return the server whose remembered login is withheld, if the message says so; else an empty string."""
    return str(_values_of(message).get("server", "")) if cause_of(message) is Cause.LOGIN_WITHHELD else ""


def actual_checksum_in(message: str) -> str:
    """Return the checksum that a file really has, if the message reports a `Cause.WRONG_CHECKSUM`; else an empty string."""
    return str(_values_of(message).get("actual", "")) if cause_of(message) is Cause.WRONG_CHECKSUM else ""


def http_status_in(message: str) -> int | None:
    """Return the HTTP status that a message or an error that it quotes reports; None if there is none."""
    status = str(details_of(message).get("status", ""))
    return int(status) if re.fullmatch("[0-9]{3}", status) else None


def refused_key_in(message: str) -> tuple[str, str] | None:
    """Return the SFTP server and the fingerprint of its key, if a message or an error that it quotes refuses that key."""
    for code, values in _quoted_errors(message):
        if _CAUSE_BY_CODE.get(code) is Cause.SERVER_KEY_REFUSED:
            return str(values.get("server", "")), str(values.get("fingerprint", ""))
    return None


def details_of(message: str) -> Values:
    """Return the values of a message and of the errors that it quotes, such as `host`. Use them only to show them."""
    return {name: value for _, values in _quoted_errors(message) for name, value in values.items()}


def _values_of(message: str) -> Values:
    _, values = parse(message) or ("", {})
    return values


def _code_of(message: str) -> str:
    return message.partition(" ")[0]


def _quoted_errors(message: str) -> Iterator[tuple[str, Values]]:
    """Yield the code and the values of a message, then those of the error that it quotes, and so on."""
    while parsed := parse(message):
        yield parsed
        message = as_message(parsed[1].get("error", ""))
