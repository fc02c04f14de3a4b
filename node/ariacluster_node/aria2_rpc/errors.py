"""The errors of aria2's RPC interface, with their codes and HTTP statuses, and the errors of downloads."""

from ariacluster.domain.aria2_options import LAST_ERROR_CODE
from ariacluster.domain.task import FINAL, Task, TaskState
from ariacluster.messages import to_text

REMOVED = 31
"""aria2's error code of a download that a user removed."""

MAX_MESSAGE_CHARS = 1_000
"""Error messages repeat parameters, which can have any length."""


class RpcError(Exception):
    """An error with aria2's message. `code`: 1 for errors of methods, otherwise as JSON-RPC 2.0 defines it."""

    def __init__(self, message: str, code: int = 1) -> None:
        super().__init__(message)
        self.message = message[:MAX_MESSAGE_CHARS]
        self.code = code

    @property
    def http_status(self) -> int:
        """The HTTP status of aria2's response."""
        return {1: 400, -32600: 400}.get(self.code, 500)


class RpcUnavailable(RpcError):
    """The cluster can't answer now. aria2 has no such error; its status 400 would tell clients not to try again."""

    @property
    def http_status(self) -> int:
        return 503


def error_fields(task: Task) -> dict[str, str]:
    """Return `errorCode` and `errorMessage` for `tellStatus`, as far as the task has them."""
    last = task.failures[-1] if task.failures else None
    if task.state is TaskState.FAILED:
        code = last.code if last and 0 < last.code <= LAST_ERROR_CODE else 1
        return {"errorCode": str(code), "errorMessage": to_text(task.reason or (last.message if last else ""))}
    if task.state in FINAL and not task.seeding:
        return {"errorCode": str(REMOVED if task.state is TaskState.CANCELED else 0), "errorMessage": ""}
    if task.state is TaskState.PENDING and last:
        return {"errorMessage": to_text(last.message)}  # without a code, which clients take for the end
    return {}
