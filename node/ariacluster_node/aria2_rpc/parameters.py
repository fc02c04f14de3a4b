"""Parameters of aria2's RPC methods, and the errors of wrong ones."""

from collections.abc import Sequence
from typing import Any, NamedTuple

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


class Parameter(NamedTuple):
    """`minimum`: of a number; None if any is valid."""

    type: type[Any]
    required: bool = True
    minimum: int | None = None


GID = KEYWORD = DOCUMENT = Parameter(str)
URIS, STRUCT, NUMBER = Parameter(list), Parameter(dict), Parameter(int)
COUNT, FILE_NUMBER = Parameter(int, minimum=0), Parameter(int, minimum=1)
KEYS = MORE_URIS = Parameter(list, required=False)
OPTIONS, POSITION = Parameter(dict, required=False), Parameter(int, required=False)


def check_parameters(given: Sequence[Any], expected: Sequence[Parameter]) -> list[Any]:
    """Return the arguments of a method, None for missing optional ones. Like aria2, ignore surplus ones."""
    arguments: list[Any] = []
    for place, parameter in enumerate(expected):
        if place >= len(given):
            if parameter.required:
                raise RpcError(f"The parameter at {place} is required but missing.")
            arguments.append(None)
            continue
        value: Any = given[place]
        if parameter.type is int and isinstance(value, float) and abs(value) < 2**63:
            value = int(value)
        if not isinstance(value, parameter.type) or isinstance(value, bool):
            raise RpcError(f"The parameter at {place} has wrong type.")
        if parameter.minimum is not None and int(value) < parameter.minimum:
            raise RpcError(
                f"The integer parameter at {place} has invalid value: "
                f"the value must be greater than or equal to {parameter.minimum}."
            )
        arguments.append(value)
    return arguments
