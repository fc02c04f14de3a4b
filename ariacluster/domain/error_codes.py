"""The error codes of aria2 and of the node's gateway, and what each of them means.

Source of the codes: aria2 manual, "EXIT STATUS".
"""

from typing import NamedTuple

from ariacluster.domain.task import FailureKind

MAX_RETRY_AFTER_MS = 24 * 3_600_000
"""Longest wait that an origin can ask for."""

# These are error codes of aria2. The node also uses them for errors that it finds itself.
UNKNOWN_ERROR = 1
TIMEOUT = 2
NOT_FOUND = 3
UNFINISHED = 7
"""aria2's code for a download that it has stopped: when it exits, or after `bt-stop-timeout`."""
CANNOT_RESUME = 8
DISK_FULL = 9
SAME_TORRENT = 12
"""aria2's code for a second download with the same info hash."""
FILE_EXISTS = 13
"""aria2's code for a file name that is taken and must not change."""
IO_ERROR = 17
UNKNOWN_HOST = 19
BAD_METALINK = 20
FTP_REFUSED = 21
"""aria2's code for most refusals of an FTP server."""
BAD_RESPONSE = 22
REDIRECT_LOOP = 23
LOGIN_FAILED = 24
BAD_TORRENT = 25
BAD_OPTION = 28
OVERLOADED = 29
WRONG_CHECKSUM = 32

# The codes from 100 on are the node's own. Most of them come from its gateway.
LOCAL_SERVER = 100
"""The error code for a link that leads to a server on the node's own machine."""
NO_CONNECTION = 102
"""The error code for a server that can't be reached."""
RANGE_MISMATCH = 104
"""The error code for a server that has sent two versions of the file within one attempt."""
UNTRUSTED_CERTIFICATE = 105
TLS_MISMATCH = 106
"""The error code for a server that has no TLS version in common with the node."""
WEB_PAGE = 107
"""The error code for a server that sends a web page instead of the file."""
FILE_CHANGED = 108
"""The error code for a server that sends another version of the file than in the previous attempt."""
NEEDS_FTPS = 109
"""The error code for an FTP server that demands TLS."""
FILE_SYSTEM_LIMIT = 110
"""The error code for a file whose size or name the node's file system refuses."""
WHOLE_PAGE = 111
"""The error code for a complete file that looks like an error page. The node keeps the file, in case the user wants it."""
WRONG_SIZE = 112
"""The error code for a response whose size differs from the listing of its folder. The partial file may still be good."""
SSH_REFUSED = 113
"""The error code for an SFTP server that has the wrong key, or takes no passwords."""
LOGIN_WITHHELD = 114
"""The error code for a request that needs a remembered login which may not be sent now. The task waits, and doesn't fail."""
INTERCEPTED = 115
"""The error code for an answer that seems to come from the node's network instead of the server, as from a captive portal."""


class ErrorMeaning(NamedTuple):
    """The meaning of an error code."""

    kind: FailureKind
    """The party at fault, such as the origin server, the link or the node."""
    retryable: bool
    """Whether another attempt can help."""
    message: str
    """The code of the message for users; see `ariacluster.messages`."""
    restart: bool = False
    """Whether the next attempt must start from zero, because it cannot use the partial data."""


SERVER_PROBLEMS = frozenset({FailureKind.THROTTLED, FailureKind.UNREACHABLE})
"""The kinds of failures that say nothing about the file or the node: the server is busy or unreachable.

They don't count as failed attempts. The task gives up only after a day or more.
"""

MEANINGS: dict[int, ErrorMeaning] = {
    UNKNOWN_ERROR: ErrorMeaning(FailureKind.ORIGIN, True, "failure.connection"),
    TIMEOUT: ErrorMeaning(FailureKind.ORIGIN, True, "failure.timeout"),
    NOT_FOUND: ErrorMeaning(FailureKind.LINK, False, "failure.not_found"),
    4: ErrorMeaning(FailureKind.LINK, False, "failure.not_found"),
    5: ErrorMeaning(FailureKind.ORIGIN, True, "failure.too_slow"),
    6: ErrorMeaning(FailureKind.ORIGIN, True, "failure.network"),
    UNFINISHED: ErrorMeaning(FailureKind.NODE, True, "failure.aria2_stopped"),
    CANNOT_RESUME: ErrorMeaning(FailureKind.ORIGIN, True, "failure.no_resume", restart=True),
    DISK_FULL: ErrorMeaning(FailureKind.NODE, True, "failure.disk_full"),
    10: ErrorMeaning(FailureKind.CONTENT, True, "failure.partial_mismatch", restart=True),
    11: ErrorMeaning(FailureKind.NODE, True, "failure.same_file"),
    SAME_TORRENT: ErrorMeaning(FailureKind.NODE, True, "failure.same_torrent"),
    FILE_EXISTS: ErrorMeaning(FailureKind.NODE, True, "failure.file_exists"),
    14: ErrorMeaning(FailureKind.NODE, True, "failure.rename"),
    15: ErrorMeaning(FailureKind.NODE, True, "failure.open"),
    16: ErrorMeaning(FailureKind.NODE, True, "failure.create"),
    IO_ERROR: ErrorMeaning(FailureKind.NODE, True, "failure.read_write"),
    18: ErrorMeaning(FailureKind.NODE, True, "failure.folder"),
    UNKNOWN_HOST: ErrorMeaning(FailureKind.UNREACHABLE, True, "failure.server_name"),
    BAD_METALINK: ErrorMeaning(FailureKind.CONTENT, False, "failure.metalink"),
    FTP_REFUSED: ErrorMeaning(FailureKind.ORIGIN, True, "failure.ftp"),
    BAD_RESPONSE: ErrorMeaning(FailureKind.ORIGIN, True, "failure.response"),
    REDIRECT_LOOP: ErrorMeaning(FailureKind.LINK, False, "failure.redirects"),
    LOGIN_FAILED: ErrorMeaning(FailureKind.LINK, False, "failure.login"),
    BAD_TORRENT: ErrorMeaning(FailureKind.CONTENT, False, "failure.torrent"),
    26: ErrorMeaning(FailureKind.CONTENT, False, "failure.torrent_damaged"),
    27: ErrorMeaning(FailureKind.CONTENT, False, "failure.magnet"),
    BAD_OPTION: ErrorMeaning(FailureKind.CONTENT, False, "failure.option"),
    OVERLOADED: ErrorMeaning(FailureKind.THROTTLED, True, "failure.overloaded"),
    31: ErrorMeaning(FailureKind.NODE, True, "failure.removed"),
    WRONG_CHECKSUM: ErrorMeaning(FailureKind.CONTENT, True, "failure.checksum", restart=True),
    FILE_SYSTEM_LIMIT: ErrorMeaning(FailureKind.NODE, True, "failure.file_system_limit"),
    RANGE_MISMATCH: ErrorMeaning(FailureKind.ORIGIN, True, "failure.range_mismatch", restart=True),
    FILE_CHANGED: ErrorMeaning(FailureKind.ORIGIN, True, "failure.partial_mismatch", restart=True),
    LOCAL_SERVER: ErrorMeaning(FailureKind.LINK, False, "failure.local_server"),
    UNTRUSTED_CERTIFICATE: ErrorMeaning(FailureKind.UNREACHABLE, True, "failure.certificate"),
    TLS_MISMATCH: ErrorMeaning(FailureKind.UNREACHABLE, True, "failure.tls"),
    INTERCEPTED: ErrorMeaning(FailureKind.UNREACHABLE, True, "failure.portal"),
    NEEDS_FTPS: ErrorMeaning(FailureKind.LINK, False, "failure.ftps"),
    SSH_REFUSED: ErrorMeaning(FailureKind.LINK, False, "failure.unknown"),
    WEB_PAGE: ErrorMeaning(FailureKind.LINK, False, "failure.refused_link"),
    WHOLE_PAGE: ErrorMeaning(FailureKind.LINK, False, "failure.refused_link"),
    WRONG_SIZE: ErrorMeaning(FailureKind.CONTENT, False, "failure.unknown"),
    LOGIN_WITHHELD: ErrorMeaning(FailureKind.LINK, False, "failure.login"),
    NO_CONNECTION: ErrorMeaning(FailureKind.UNREACHABLE, True, "failure.unreachable"),
}

UNKNOWN = ErrorMeaning(FailureKind.ORIGIN, True, "failure.unknown")


def meaning_of(code: int, text: str) -> ErrorMeaning:
    """Return the meaning of an error code.

    `text` is aria2's message. It is needed because aria2 has no code for a refused SFTP login or for the dry run of a torrent.
    """
    if is_refused_ssh_login(code, text):
        return MEANINGS[LOGIN_FAILED]
    if code == UNKNOWN_ERROR and "BitTorrent download in dry-run" in text:
        return MEANINGS[BAD_OPTION]
    return MEANINGS.get(code, UNKNOWN)


def is_refused_ssh_login(code: int, text: str) -> bool:
    """Return whether aria2's error code and message say that an SFTP server has refused the login."""
    return code == UNKNOWN_ERROR and text.startswith("SSH authentication failure")
