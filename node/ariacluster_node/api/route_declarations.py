"""Declare routes together with their description for the OpenAPI document."""

from collections.abc import Callable, Sequence
from typing import Any, Literal, NamedTuple

import msgspec
from aiohttp import web
from aiohttp.typedefs import Handler

from ariacluster.domain.errors import (
    AriaClusterError,
    Conflict,
    Forbidden,
    InvalidInput,
    NoLeader,
    NoQuorum,
    NotFound,
    NotReady,
    Overloaded,
    PayloadTooLarge,
    RequestTimeout,
    TaskNotFound,
    Unauthorized,
    UnknownOutcome,
    UnsupportedCommand,
    UnsupportedMediaType,
)
from ariacluster.protocol import routes as paths
from ariacluster.protocol.lock import Scope

Json = dict[str, Any]

RouteScope = Scope | Literal["public"]
"""The scope that a route needs in a locked cluster."""

_SCOPES: dict[Handler, RouteScope] = {}


def needs(scope: RouteScope) -> Callable[[Handler], Handler]:
    """Declare the scope of a handler that has no `Operation`."""

    def declare(handler: Handler) -> Handler:
        _SCOPES[handler] = scope
        return handler

    return declare


def scope_of(handler: Handler) -> RouteScope:
    """Return the scope that a handler needs: `admin`, unless it declares another."""
    return _SCOPES.get(handler, "admin")


class Parameter(NamedTuple):
    name: str
    description: str
    schema: Json
    place: str = "query"


class Operation(NamedTuple):
    """Description of a request. `all_parameters` and `all_errors` add those that follow from its method and path.

    `response`: type of the JSON body, or a tuple of media types followed by the type of the content. `local`: the handler
    neither waits for confirmed writes nor makes one, so it has none of their parameters and errors.
    `standalone_status`: replaces `status` if only this node has stored the change, because it has no leader.
    """

    method: str
    path: str
    summary: str
    response: Any
    status: int = 200
    standalone_status: int = 0
    body: Any = None
    example: Any = None
    parameters: Sequence[Parameter] = ()
    errors: Sequence[type[AriaClusterError]] = ()
    headers: Sequence[str] = ()
    body_required: bool = True
    local: bool = False
    scope: RouteScope = "admin"

    @property
    def is_read(self) -> bool:
        """Whether the response comes from this node's copy of the replicated state."""
        return self.method == "get" and not self.local

    def all_parameters(self) -> list[Parameter]:
        return [*self._implied_id(), *self.parameters, *([FRESH] if self.is_read else [])]

    def all_errors(self) -> set[type[AriaClusterError]]:
        errors = set(self.errors).union(ALWAYS, WITH_BODY if self.body is not None else ())
        if self.scope != "public":
            errors.add(Unauthorized)
        if not self.local:
            errors.update(READS if self.is_read else WRITES)
        for parameter in self._implied_id():
            errors |= {TaskNotFound if parameter is TASK_ID else NotFound, Conflict}  # unknown, or ambiguous
        return errors

    def _implied_id(self) -> list[Parameter]:
        """Return the id in the path, unless the route describes its path parameters and their errors itself."""
        if "{id}" not in self.path or any(parameter.place == "path" for parameter in self.parameters):
            return []
        return [TASK_ID if self.path.startswith(paths.TASK) else NODE_ID]


class Message(msgspec.Struct, frozen=True):
    """Confirmation for people."""

    message: str


ALWAYS = (InvalidInput, Forbidden)
WITH_BODY = (PayloadTooLarge, UnsupportedMediaType, RequestTimeout)
READS = (NoLeader, NoQuorum, NotReady, UnknownOutcome)
WRITES = (*READS, Overloaded, UnsupportedCommand)

TEXT: Json = {"type": "string"}
FLAG: Json = {"type": "boolean", "default": False}
ID: Json = {"type": "string", "minLength": 1}
COMMA_LIST: Json = {"type": "string", "description": "Separate several values with commas."}


def integer(minimum: int, maximum: int, default: int | None = None) -> Json:
    schema: Json = {"type": "integer", "minimum": minimum, "maximum": maximum}
    return schema if default is None else {**schema, "default": default}


FRESH = Parameter(
    "fresh",
    "Whether the response must include all confirmed writes. By default, the node waits up to half a second for them, then "
    "marks the response as stale. `true` waits longer and returns an error instead; `false` doesn't wait.",
    {"type": "boolean"},
)
LIMIT = Parameter("limit", "Maximum number of items on a page.", integer(1, paths.MAX_LIMIT, paths.DEFAULT_LIMIT))
OFFSET = Parameter("offset", "Number of items to skip.", integer(0, 2**53, 0))
CURSOR = Parameter("cursor", "Start of the page, from the `Link` header of the previous one.", TEXT)
TASK_ID = Parameter("id", "The task's id, or its first characters if no other task has them.", ID, "path")
NODE_ID = Parameter("id", "The node's id or name.", ID, "path")
PAGED = ("X-Total-Count", "Link")


class Routes(web.RouteTableDef):
    """A route table that also collects the descriptions of its routes in `operations`."""

    def __init__(self) -> None:
        super().__init__()
        self.operations: list[Operation] = []

    def operation(
        self, method: str, path: str, summary: str, response: Any, *, pattern: str = "", alias: str = "", **fields: Any
    ) -> Callable[[Handler], Handler]:
        """Add a route with its description.

        `pattern`: aiohttp's pattern if it differs from `path`. `alias`: a second path. `fields`: other fields of `Operation`.
        """

        def add(handler: Handler) -> Handler:
            for address in filter(None, (path, alias)):
                self.operations.append(Operation(method, address, summary, response, **fields))
                self.route(method.upper(), pattern or address)(handler)
            return needs(self.operations[-1].scope)(handler)

        return add
