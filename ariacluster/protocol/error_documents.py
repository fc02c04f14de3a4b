"""Convert errors to RFC 9457 problem documents and back."""

import msgspec

from ariacluster.domain.causes import Cause, cause_of
from ariacluster.domain.errors import AriaClusterError, by_code
from ariacluster.messages import Values, message_or_text, split

CONTENT_TYPE = "application/problem+json"

MAX_DETAIL_CHARS = 4_000
"""The longest text in a problem document. An error may quote the request, which can have megabytes."""

API_ADVICE: dict[Cause | None, str] = {
    Cause.NODE_ONLINE: " To remove it anyway, set force=true.",
    Cause.ALREADY_ADDED: " Set `force` to add it anyway.",
    Cause.MAYBE_OUTDATED: " Ask without fresh=true to get it anyway.",
}
"""The end of `detail` by cause. It names a parameter of the API, so the message that the web app shows lacks it."""


class Problem(msgspec.Struct, frozen=True, omit_defaults=True, kw_only=True):
    """An error as a problem document (RFC 9457, section 3.1), with extension members."""

    title: str
    status: int
    detail: str
    """An English sentence that says what is wrong and what to do."""
    code: str
    """The kind of error for programs. It is stable."""
    field: str | None = None
    """The dotted path of the invalid input, if any."""
    task: str | None = None
    """The id of the download concerned, if any."""
    detail_code: str = ""
    """The message code with which a client translates `detail`."""
    detail_values: Values = {}
    """The values for `detail_code`."""
    type: str = "about:blank"


def problem_of(error: AriaClusterError) -> Problem:
    """Return the problem document that describes an error, with its texts cut to `MAX_DETAIL_CHARS`."""
    code, values = split(error.message if len(error.message) <= MAX_DETAIL_CHARS else "")
    advice = API_ADVICE.get(cause_of(error.message), "")
    # An error that has come from another node has the advice already.
    detail = error.detail.removesuffix(advice) + advice
    return Problem(
        title=error.title,
        status=error.status,
        detail=detail[:MAX_DETAIL_CHARS],
        code=error.code,
        field=error.field and error.field[:MAX_DETAIL_CHARS],
        task=error.task,
        detail_code=code,
        detail_values=values,
    )


def error_of(status: int, body: bytes) -> AriaClusterError:
    """Return the error in a response; a generic one if the body is not a problem document."""
    try:
        problem = msgspec.json.decode(body, type=Problem)
    except msgspec.MsgspecError, UnicodeDecodeError, RecursionError:
        return AriaClusterError("client.status", status=status)
    return error_from(problem)


def error_from(problem: Problem) -> AriaClusterError:
    """Return the error that a problem describes."""
    error = by_code(problem.code)(problem.detail, field=problem.field, task=problem.task)
    error.message = message_or_text(problem.detail_code, problem.detail_values, error.message)
    return error
