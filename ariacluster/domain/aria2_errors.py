"""The meaning of aria2's error codes and of HTTP statuses, and whether a retry can help (aria2 manual, "EXIT STATUS")."""

import re
from typing import NamedTuple

from ariacluster.domain.task import FailureKind

WRONG_CHECKSUM = 32
"""aria2's code for a file that does not match its checksum."""


class Cause(NamedTuple):
    """Meaning of an aria2 error: who is at fault, whether a retry can help, and the message for users (see `messages`)."""

    kind: FailureKind
    retryable: bool
    message: str
    restart: bool = False
    """The partial data cannot be used by the next attempt."""


CANNOT_RESUME = 8
"""aria2's code for an interrupted download from an origin without range requests."""

UNKNOWN_HOST = 19
"""aria2's code for a name that can't be resolved."""

LOCAL_SERVER, OTHER_SERVER, NO_CONNECTION = 100, 101, 102
"""Codes of the node, which connects to servers for aria2: the server is on this machine, must not get the task's secrets,
or can't be reached."""

COPY_FAILED = 103
"""Not a code of aria2: no node could send the files that the task copies."""

RANGE_MISMATCH = 104
"""Not a code of aria2: the server answered a range request with a web page, or with another version of the file."""

FILE_SYSTEM_LIMIT = 110
"""Not a code of aria2: the node's file system refuses the size or the name of a file."""

O, N, L, C = FailureKind.ORIGIN, FailureKind.NODE, FailureKind.LINK, FailureKind.CONTENT  # noqa: E741
T, U = FailureKind.THROTTLED, FailureKind.UNREACHABLE

SERVER_PROBLEMS = frozenset({T, U})
"""Server problems that say nothing about the file or the node: they do not count as failed attempts and end only after
`MAX_OUTAGE_MS`."""

CAUSES: dict[int, Cause] = {
    1: Cause(O, True, "failure.connection"),
    2: Cause(O, True, "failure.timeout"),
    3: Cause(L, False, "failure.not_found"),
    4: Cause(L, False, "failure.not_found"),
    5: Cause(O, True, "failure.too_slow"),
    6: Cause(O, True, "failure.network"),
    7: Cause(N, True, "failure.aria2_stopped"),
    8: Cause(O, True, "failure.no_resume", restart=True),
    9: Cause(N, True, "failure.disk_full"),
    10: Cause(C, True, "failure.partial_mismatch", restart=True),
    11: Cause(N, True, "failure.same_file"),
    12: Cause(N, True, "failure.same_torrent"),
    13: Cause(N, True, "failure.file_exists"),
    14: Cause(N, True, "failure.rename"),
    15: Cause(N, True, "failure.open"),
    16: Cause(N, True, "failure.create"),
    17: Cause(N, True, "failure.read_write"),
    18: Cause(N, True, "failure.folder"),
    19: Cause(U, True, "failure.server_name"),
    20: Cause(C, False, "failure.metalink"),
    21: Cause(O, True, "failure.ftp"),
    22: Cause(O, True, "failure.response"),
    23: Cause(L, False, "failure.redirects"),
    24: Cause(L, False, "failure.login"),
    25: Cause(C, False, "failure.torrent"),
    26: Cause(C, False, "failure.torrent_damaged"),
    27: Cause(C, False, "failure.magnet"),
    28: Cause(C, False, "failure.option"),
    29: Cause(T, True, "failure.overloaded"),
    31: Cause(N, True, "failure.removed"),
    32: Cause(C, True, "failure.checksum", restart=True),
    FILE_SYSTEM_LIMIT: Cause(N, True, "failure.file_system_limit"),
    COPY_FAILED: Cause(O, True, "failure.copy"),
    RANGE_MISMATCH: Cause(C, True, "failure.range_mismatch", restart=True),
    LOCAL_SERVER: Cause(L, False, "failure.local_server"),
    OTHER_SERVER: Cause(L, False, "failure.redirects"),
    NO_CONNECTION: Cause(U, True, "failure.unreachable"),
}

HTTP_CAUSES: dict[int, Cause] = {
    401: CAUSES[24],
    403: Cause(L, False, "failure.refused_link"),
    404: CAUSES[3],
    410: Cause(L, False, "failure.deleted"),
    429: Cause(T, True, "failure.throttled"),
    503: CAUSES[29],
} | dict.fromkeys((502, 504, 521, 522, 523, 524), Cause(T, True, "failure.gateway"))

REFUSED = CAUSES[NO_CONNECTION]

UNTRUSTED = Cause(O, False, "failure.certificate")

HANDSHAKE_FAILED = Cause(O, True, "failure.tls")

UNKNOWN = Cause(O, True, "failure.unknown")


_HANDSHAKE = "SSL/TLS handshake failure"
_CERTIFICATE = re.compile("certificate|signed|issuer|host ?name|expired|activated|revoked", re.I)
_TLS_MISMATCH = re.compile("protocol error|unexpected TLS packet|fatal alert")


def is_tls_mismatch(text: str) -> bool:
    """Return whether the server seems to support none of aria2's TLS versions, or no TLS. With OpenSSL, aria2 uses the same
    words if the server just closes the connection."""
    return _TLS_MISMATCH.search(text.partition(_HANDSHAKE)[2]) is not None


def cause(code: int, text: str) -> Cause:
    """Return the meaning of an aria2 error. aria2 uses one code for most HTTP statuses, so the status is read from its
    `text`."""
    status = re.search(r"status[=: ]*([0-9]{3})", text)
    if code in (1, 22, 24, 29) and status and (by_status := HTTP_CAUSES.get(int(status[1]))):
        return by_status
    if code == 1 and _CERTIFICATE.search(text.partition(_HANDSHAKE)[2]):
        return UNTRUSTED
    if code == 1 and _HANDSHAKE in text:
        return HANDSHAKE_FAILED
    if code == 1 and "Failed to establish connection" in text:
        return REFUSED
    if code == 1 and text.startswith("SSH authentication failure"):
        return CAUSES[24]
    if code == 1 and text.startswith("Bad HTTP"):
        return CAUSES[22]
    return CAUSES.get(code, UNKNOWN)
