"""The causes that messages report. Code that depends on why something has failed or waits asks here.

Messages are stored and sent as a code with values; see `ariacluster.messages`. Only this module decides by them. So a code can
be renamed, or a second wording added, by changing one line of `CODES`.
"""

from collections.abc import Iterator
from enum import Enum, auto

from ariacluster.messages import Values, parse


class Cause(Enum):
    """The reason for an error or a wait, whatever its wording. Causes are neither stored nor sent."""

    NO_ROOM = auto()
    """The files don't fit on a disk."""
    DISK_FULL = auto()
    """A node takes no downloads, because the disk of its download folder is full."""
    FOLDER_MISSING = auto()
    """A download folder is not the one that it was, probably because its disk is not mounted."""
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


CODES: dict[Cause, tuple[str, ...]] = {
    Cause.NO_ROOM: ("storage.no_room", "storage.no_room_beside_older"),
    Cause.DISK_FULL: ("health.disk", "health.folder_full"),
    Cause.FOLDER_MISSING: ("storage.folder_replaced", "storage.marker_damaged", "storage.with_advice"),
    Cause.NAME_TAKEN: ("storage.name_taken", "storage.name_taken_by_other"),
    Cause.FILE_IN_USE: ("storage.in_use",),
    Cause.FILE_CHANGED: ("file_error.changed",),
    Cause.FILE_MISSING: ("file_error.missing",),
    Cause.FILE_TAKEN_AWAY: ("failure.taken_away",),
    Cause.NO_ORIGINAL: ("group.no_original",),
    Cause.OTHER_COMMIT: ("group.earlier_commit", "group.users_commit", "group.listed_commit"),
    Cause.SENDER_FAILED: ("copy.source_error",),
    Cause.NO_PATH: ("unavailable.no_path", "path.missing", "path.raft_only", "path.suspected", "path.away", "path.more"),
    Cause.ENTRIES_SKIPPED: ("group.skipped",),
}
"""The exact codes of the messages that report each cause. A code has at most one cause, and most have none."""

_CAUSE_BY_CODE = {code: cause for cause, codes in CODES.items() for code in codes}

OLDER_FILES_CODES = ("copy.kept_older", "storage.no_room_beside_older")
"""The codes of the messages that advise replacing the files of an earlier download."""


def cause_of(message: str) -> Cause | None:
    """Return the cause that a message or its bare code reports; None if it has none. Quoted errors don't count."""
    return _CAUSE_BY_CODE.get(_code_of(message))


def causes_in(message: str) -> set[Cause]:
    """Return the causes of a message and of the errors that it quotes."""
    return {_CAUSE_BY_CODE[code] for code, _ in _quoted_errors(message) if code in _CAUSE_BY_CODE}


def blames_older_files(message: str) -> bool:
    """Return whether a message or its bare code says that a folder keeps the files of an earlier download."""
    return _code_of(message) in OLDER_FILES_CODES


def _code_of(message: str) -> str:
    return message.partition(" ")[0]


def _quoted_errors(message: str) -> Iterator[tuple[str, Values]]:
    """Yield the code and the values of a message, then those of the error that it quotes, and so on."""
    while parsed := parse(message):
        yield parsed
        message = str(parsed[1].get("error", ""))
