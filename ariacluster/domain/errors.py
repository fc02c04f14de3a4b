"""The error tree. Each error has a stable code, an HTTP status and a sentence that says what to do."""

import re
from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import ClassVar

from ariacluster.messages import message, to_text

TaskGuard = Callable[[str], AbstractContextManager[object]]
"""A function that takes a task's id, and returns a context manager for the work on that task.

The context manager may suppress an error, so that the work on other tasks goes on.
"""

_OBJECT = re.compile(r"<[\w.]+ object at 0x\w+>")

MAX_ERROR_CHARS = 300
"""Limit for the text of an unexpected error, which must fit into an event."""


class AriaClusterError(Exception):
    """An error that a user or a client must see: `Conflict("file_error.changed", name=name)`.

    The arguments are a code from `lang/en.json` with its values, or a finished message that is passed on. `field` and `task`
    are not values of the message. Only the terminal has no language: `StartFailed`, `FatalError` and the errors of `cli` and
    `doctor` take an English sentence.
    """

    code: ClassVar[str] = "internal"
    """The kind of error for programs. It is stable."""
    status: ClassVar[int] = 500
    """The HTTP status of a response with this error."""
    title: ClassVar[str] = "Internal error"

    def __init__(self, text: str, /, *, field: str | None = None, task: str | None = None, **values: object) -> None:
        self.message = message(text, **values)
        """The message code with its values, which each client shows in its user's language."""
        self.detail = to_text(self.message)
        """The message as an English sentence."""
        super().__init__(self.detail)
        self.field = field
        """The dotted path of the invalid input, if any."""
        self.task = task
        """The id of the task concerned, where the caller cannot know it."""


class InvalidInput(AriaClusterError):
    """A value from a user, a client or a file is not valid. `field` names it."""

    code, status, title = "invalid_input", 400, "The request is not valid"


class RequestTimeout(AriaClusterError):
    """The client has taken too long to send the body of its request."""

    code, status, title = "request_timeout", 408, "The request did not arrive in time"


class PayloadTooLarge(AriaClusterError):
    """The body of a request has too many bytes or JSON values."""

    code, status, title = "payload_too_large", 413, "The request is too large"


class UnsupportedMediaType(AriaClusterError):
    """The body of a request is not JSON, or is compressed."""

    code, status, title = "unsupported_media_type", 415, "The body must be JSON"


class NotFound(AriaClusterError):
    """The node, file, token or path that a request names does not exist."""

    code, status, title = "not_found", 404, "Not found"


class TaskNotFound(NotFound):
    """No task has the id that a request or command names."""

    code, title = "task_not_found", "There is no such download"


class MethodNotAllowed(AriaClusterError):
    """The path of a request exists, but not for its HTTP method."""

    code, status, title = "method_not_allowed", 405, "Method not allowed"


class Unauthorized(AriaClusterError):
    """The request needs a token, session or password, and has none or a wrong one."""

    code, status, title = "unauthorized", 401, "The token or password is missing or not valid"


class TooManyGuesses(AriaClusterError):
    """The client has sent too many wrong passwords, and must wait before the next one is checked."""

    code, status, title = "too_many_guesses", 429, "Too many wrong passwords"


class Forbidden(AriaClusterError):
    """The sender may not make this request, for example because of its token's scope or its network."""

    code, status, title = "forbidden", 403, "Forbidden"


class Conflict(AriaClusterError):
    """The request is valid, but the current state of the cluster or its files doesn't allow it."""

    code, status, title = "conflict", 409, "Conflict"


class UnconfirmedNodes(Conflict):
    """The request has a secret, and no admin has confirmed yet that the nodes which have joined by pairing are theirs."""

    code, title = "unconfirmed_nodes", "The nodes of the cluster are not confirmed"


class InvalidTransition(Conflict):
    """The task's state doesn't allow the action, such as pausing a completed task."""

    code, title = "invalid_transition", "The download is not in a state that allows this"


class StaleAttempt(Conflict):
    """A node has reported on an attempt that is no longer the task's current one."""

    code, title = "stale_attempt", "A newer attempt has taken over the download"


class TaskExists(Conflict):
    """A new task has the id of an existing task with another spec."""

    code, title = "task_exists", "A different download has this id"


class Duplicate(Conflict):
    """Another task already downloads the same file. `task` has the id of that task."""

    code, title = "duplicate", "Another download has the same file"


class TooManyTasks(Conflict):
    """The cluster has reached its limit of tasks, and takes no new one."""

    code, title = "too_many_tasks", "The cluster has its maximum of downloads"


class TaskRemoved(Conflict):
    """A task with this id was removed, so a repeated request must not add it again."""

    code, title = "task_removed", "A download with this id was removed"


class NotEnoughSpace(Conflict):
    """The files don't fit on the disk that is to get them."""

    code, title = "not_enough_space", "The files don't fit"


class ListingFailed(AriaClusterError):
    """The files of a folder or model could not be listed at its server.

    The status is not 502, because clients would then repeat the request at once.
    """

    code, status, title = "listing_failed", 422, "The folder can't be listed"


class NotAFolder(ListingFailed):
    """A link that was to be listed does not lead to a folder."""

    code, title = "not_a_folder", "The link is not a folder"


class FileChanged(Conflict):
    """The rest of a file may not fit the part that the client has read."""

    code, title = "file_changed", "The file must be read again"


class Unavailable(AriaClusterError):
    """The request can't be served at the moment. Nothing was changed, and the same request may succeed later."""

    code, status, title = "unavailable", 503, "Temporarily unavailable"


class NotReady(Unavailable):
    """The node can't serve the request yet, for example because it is still joining or catching up."""

    code, title = "not_ready", "The node can't do this right now"


class ClusterMerging(Unavailable):
    """The cluster takes no changes, because it is moving into another cluster."""

    code, title = "moved", "The cluster is merging into another one"


class UnsupportedCommand(Conflict):
    """The change needs a log command that some node's older version doesn't understand."""

    code, title = "unsupported_command", "Not supported by all nodes yet"


class NoLeader(Unavailable):
    """The cluster has no leader at the moment, so it takes no changes."""

    code, title = "no_leader", "The cluster takes no changes right now"


class NoQuorum(NoLeader):
    """Fewer than a majority of the voters are online, so no leader can be elected."""

    code, title = "no_quorum", "Too few nodes are online"


class Overloaded(Unavailable):
    """The node or this client has too many requests in progress."""

    code, title = "overloaded", "Too many requests are queued"


class UnknownOutcome(AriaClusterError):
    """A command was not confirmed in time, and may or may not take effect. It is safe to repeat it with the same id."""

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
    return message("failure.unexpected", error=summarize(error))


def summarize(error: BaseException) -> str:
    """Return the type and the first line of an unexpected error, without the Python objects that libraries put into it."""
    first_line = _OBJECT.sub("…", str(error).strip()[:MAX_ERROR_CHARS]).splitlines()[:1]
    return ": ".join([type(error).__name__, *first_line])[:MAX_ERROR_CHARS]


def by_code(code: str) -> type[AriaClusterError]:
    """Return the error class with this code; `AriaClusterError` for an unknown code, for example from a newer version."""
    pending = [AriaClusterError]
    while pending:
        cls = pending.pop()
        if cls.code == code:
            return cls
        pending.extend(cls.__subclasses__())
    return AriaClusterError
