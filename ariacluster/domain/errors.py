"""The error tree. Each error has a stable code, an HTTP status and a sentence that says what to do."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import ClassVar

from ariacluster.messages import message, to_text

TaskGuard = Callable[[str], AbstractContextManager[object]]
"""Returns the context in which the task with this id is decided. It may suppress an error, so that the others go on."""

MAX_ERROR_CHARS = 300
"""Limit for the text of an unexpected error, which must fit into an event."""


class AriaClusterError(Exception):
    """An error that a user or a client must see: `Conflict("file_error.changed", name=name)`.

    The arguments are a code from `lang/en.json` with its values, or a finished message that is passed on. Only the
    terminal has no language: `StartFailed`, `FatalError` and the errors of `cli` and `doctor` take an English sentence.

    `code` is stable and meant for programs, `status` is the HTTP status. Each client shows `message` in its user's
    language; `detail` is the same in English. `field`: dotted path of the invalid input, if any. `task`: id of the task
    concerned, where the caller cannot know it. These two are not values of the message.
    """

    code: ClassVar[str] = "internal"
    status: ClassVar[int] = 500
    title: ClassVar[str] = "Internal error"

    def __init__(self, text: str, /, *, field: str | None = None, task: str | None = None, **values: object) -> None:
        self.message = message(text, **values)
        self.detail = to_text(self.message)
        super().__init__(self.detail)
        self.field = field
        self.task = task


class InvalidInput(AriaClusterError):
    code, status, title = "invalid_input", 400, "The request is not valid"


class RequestTimeout(AriaClusterError):
    code, status, title = "request_timeout", 408, "The request did not arrive in time"


class PayloadTooLarge(AriaClusterError):
    code, status, title = "payload_too_large", 413, "The request is too large"


class UnsupportedMediaType(AriaClusterError):
    code, status, title = "unsupported_media_type", 415, "The body must be JSON"


class NotFound(AriaClusterError):
    code, status, title = "not_found", 404, "Not found"


class TaskNotFound(NotFound):
    code, title = "task_not_found", "There is no such download"


class MethodNotAllowed(AriaClusterError):
    code, status, title = "method_not_allowed", 405, "Method not allowed"


class Unauthorized(AriaClusterError):
    code, status, title = "unauthorized", 401, "The token or password is missing or not valid"


class TooManyGuesses(AriaClusterError):
    code, status, title = "too_many_guesses", 429, "Too many wrong passwords"


class Forbidden(AriaClusterError):
    code, status, title = "forbidden", 403, "Forbidden"


class Conflict(AriaClusterError):
    code, status, title = "conflict", 409, "Conflict"


class InvalidTransition(Conflict):
    code, title = "invalid_transition", "The download is not in a state that allows this"


class StaleAttempt(Conflict):
    code, title = "stale_attempt", "A newer attempt has taken over the download"


class TaskExists(Conflict):
    code, title = "task_exists", "A different download has this id"


class Duplicate(Conflict):
    """`task`: the existing task that downloads the same file."""

    code, title = "duplicate", "Another download has the same file"


class TooManyTasks(Conflict):
    code, title = "too_many_tasks", "The cluster has its maximum of downloads"


class TaskRemoved(Conflict):
    code, title = "task_removed", "A download with this id was removed"


class NotEnoughSpace(Conflict):
    code, title = "not_enough_space", "The files don't fit"


class ListingFailed(AriaClusterError):
    """Its status is not 502, because clients would repeat the request at once."""

    code, status, title = "listing_failed", 422, "The folder can't be listed"


class NotAFolder(ListingFailed):
    code, title = "not_a_folder", "The link is not a folder"


class Unavailable(AriaClusterError):
    """Nothing was changed; the same request may succeed later."""

    code, status, title = "unavailable", 503, "Temporarily unavailable"


class NotReady(Unavailable):
    code, title = "not_ready", "The node can't do this right now"


class ClusterMerging(Unavailable):
    code, title = "moved", "The cluster is merging into another one"


class UnsupportedCommand(Conflict):
    code, title = "unsupported_command", "Not supported by all nodes yet"


class NoLeader(Unavailable):
    code, title = "no_leader", "The cluster takes no changes right now"


class NoQuorum(NoLeader):
    code, title = "no_quorum", "Too few nodes are online"


class Overloaded(Unavailable):
    code, title = "overloaded", "Too many requests are queued"


class UnknownOutcome(AriaClusterError):
    """The command may or may not take effect. It is safe to propose it again with the same id."""

    code, status, title = "unknown_outcome", 504, "No answer in time"


class StartFailed(AriaClusterError):
    """The program cannot start; the user sees only `detail`."""

    code, title = "start_failed", "The node cannot start"


class ConfigError(StartFailed):
    """The user must correct the configuration: a restart would fail again."""

    code, title = "invalid_config", "Invalid configuration"


class FatalError(AriaClusterError):
    """The node must stop, usually because its disk failed. `detail` is its last message."""

    code, title = "broken", "The node has to stop"


def explain(error: BaseException) -> str:
    """Return the message for users about any error."""
    if isinstance(error, BaseExceptionGroup):
        return explain(error.exceptions[0])
    if isinstance(error, AriaClusterError):
        return error.message
    return message("failure.unexpected", error=f"{type(error).__name__}: {error}"[:MAX_ERROR_CHARS])


def by_code(code: str) -> type[AriaClusterError]:
    """Return the error class with this code; `AriaClusterError` for an unknown code, for example from a newer
    version."""
    pending = [AriaClusterError]
    while pending:
        cls = pending.pop()
        if cls.code == code:
            return cls
        pending.extend(cls.__subclasses__())
    return AriaClusterError
