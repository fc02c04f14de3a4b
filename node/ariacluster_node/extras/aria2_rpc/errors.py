"""The errors of aria2's RPC interface, with their codes and HTTP statuses, and the errors of downloads."""

from ariacluster.domain import error_codes
from ariacluster.domain.aria2_options import LAST_ERROR_CODE
from ariacluster.domain.causes import Cause, cause_of, details_of, http_status_in
from ariacluster.domain.task import FINAL, Failure, Task, TaskState, name_of
from ariacluster.domain.url_parser import info_hash_of
from ariacluster.messages import to_text
from ariacluster_node.state import retry

REMOVED = 31
"""aria2's error code of a download that a user removed."""

TOO_OFTEN_NOT_FOUND = 4
"""aria2's error code of a download that has reached `max-file-not-found`."""

_CODES = {
    error_codes.RANGE_MISMATCH: error_codes.CANNOT_RESUME,
    error_codes.FILE_CHANGED: error_codes.CANNOT_RESUME,
    error_codes.WRONG_SIZE: error_codes.WRONG_CHECKSUM,
    error_codes.NEEDS_FTPS: error_codes.FTP_REFUSED,
    error_codes.FILE_SYSTEM_LIMIT: error_codes.IO_ERROR,
}
"""The closest aria2 error code for each code that only the node has.

All other codes of the node become 1, which aria2 also uses for a refused connection or a TLS error.
"""

_WORDS = {
    error_codes.TIMEOUT: "Timeout.",
    error_codes.NOT_FOUND: "Resource not found",
    error_codes.CANNOT_RESUME: "No URI available.",
    12: "InfoHash {info_hash} is already registered.",
    13: "File {name} exists",
    error_codes.UNKNOWN_HOST: "Name resolution for {host} failed",
    error_codes.BAD_METALINK: "Could not parse Metalink XML document.",
    error_codes.REDIRECT_LOOP: "Too many redirects",
    error_codes.LOGIN_FAILED: "Authorization failed.",
    error_codes.BAD_TORRENT: "Bencode decoding failed",
    error_codes.NO_CONNECTION: "Failed to establish connection, cause: {detail}",
    error_codes.UNTRUSTED_CERTIFICATE: "SSL/TLS handshake failure: {detail}",
    error_codes.TLS_MISMATCH: "SSL/TLS handshake failure: {detail}",
}
"""aria2 1.37's own message for each error that the node detects instead of aria2. Programs search for these words."""

_BROKEN_RESPONSES = {Cause.CONNECTION_CLOSED: "Got EOF from the server.", Cause.MALFORMED_RESPONSE: "Bad Status-Line"}
"""aria2's messages for a response that ends early or is not HTTP."""
TOO_LARGE = "The response is too large. Ask for fewer downloads or keys at a time."

MAX_MESSAGE_CHARS = 1_000
"""Length at which an error message is cut. Messages repeat parameters, which can have any length."""


class RpcError(Exception):
    """An error that is sent to the RPC client. `code` is 1 if a method has failed, and else a code of JSON-RPC 2.0."""

    def __init__(self, message: str, code: int = 1) -> None:
        super().__init__(message)
        self.message = message[:MAX_MESSAGE_CHARS]
        self.code = code

    @property
    def http_status(self) -> int:
        """The HTTP status with which aria2 sends this error."""
        return {1: 400, -32600: 400}.get(self.code, 500)


class RpcUnavailable(RpcError):
    """The cluster can't answer right now, for example during an election.

    It is sent with status 503, because aria2's usual 400 would tell clients not to try again.
    """

    @property
    def http_status(self) -> int:
        return 503


def error_fields(task: Task, obstacle: str = "") -> dict[str, str]:
    """Return `errorCode` and `errorMessage` for `tellStatus`. A task that will be retried has only a message.

    So has a torrent whose seeding waits because of the message `obstacle`. It stays `active`, so that Sonarr imports it.
    """
    if obstacle and task.state is TaskState.COMPLETED:
        return {"errorMessage": to_text(obstacle)}
    last = task.failures[-1] if task.failures else None
    if task.state is TaskState.FAILED:
        code, text = _describe(task, last, task.reason or last.message) if last else (1, to_text(task.reason))
        return {"errorCode": str(code), "errorMessage": text}
    if task.state in FINAL and not task.seeding:
        return {"errorCode": str(REMOVED if task.state is TaskState.CANCELED else 0), "errorMessage": ""}
    if task.state is TaskState.DELIVERING:
        return next(({"errorMessage": to_text(copy.error)} for copy in task.copies if copy.error), {})
    if last and _waits_after(task, last):
        # There is no `errorCode`, because clients would conclude that the download has ended.
        return {"errorMessage": _describe(task, last, last.message)[1]}
    return {}


def _waits_after(task: Task, failure: Failure) -> bool:
    """Return whether the task waits for the attempt that directly follows this failure."""
    if task.state is TaskState.QUEUED:
        # A task that waits in a node's queue has the number of its next attempt already.
        return task.attempt == failure.attempt + 1
    return task.state is TaskState.PENDING and task.attempt == failure.attempt


def _describe(task: Task, failure: Failure, reason: str) -> tuple[int, str]:
    """Return aria2's error code for a failure, and aria2's message followed by our more detailed `reason`."""
    code, words = _as_in_aria2(task, failure)
    text = to_text(reason)
    if not 0 < code <= LAST_ERROR_CODE:
        code = _CODES.get(code, error_codes.UNKNOWN_ERROR)
    return code, text if text.startswith(words) else f"{words.removesuffix('.')}. {text}"


def _as_in_aria2(task: Task, failure: Failure) -> tuple[int, str]:
    """Return the error code and the message that aria2 itself would report for this failure."""
    code, details = failure.code, details_of(failure.message)
    detail = str(details.get("detail") or details.get("reason") or "unknown")
    if code == error_codes.NOT_FOUND and retry.not_found_left(task) == 0:
        return TOO_OFTEN_NOT_FOUND, f"Reached max-file-not-found count={task.spec.options['max-file-not-found']}"
    if "aria2_text" in details:
        return code, str(details["aria2_text"])
    if (status := http_status_in(failure.message)) and code not in (error_codes.NOT_FOUND, error_codes.LOGIN_FAILED):
        words = f"The response status is not successful. status={status}"
        return code if code == error_codes.OVERLOADED else error_codes.BAD_RESPONSE, words
    cause = cause_of(detail)
    # aria2 has the same error for a timeout while connecting as for any other timeout.
    if cause is Cause.TIMED_OUT:
        return error_codes.TIMEOUT, _WORDS[error_codes.TIMEOUT]
    if cause in _BROKEN_RESPONSES:
        return error_codes.UNKNOWN_ERROR, _BROKEN_RESPONSES[cause]
    info_hash = task.torrent.info_hash if task.torrent else "".join(map(info_hash_of, task.spec.urls[:1]))
    host = details.get("host", "the server")
    return code, _WORDS.get(code, "").format(host=host, detail=to_text(detail), name=name_of(task), info_hash=info_hash)
