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
"""The scope that a route needs; `public` if it needs no credential."""

_SCOPES: dict[Handler, RouteScope] = {}
"""The scope that each handler has declared with `needs`."""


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
    """A parameter of a request, as the OpenAPI document describes it."""

    name: str
    description: str
    schema: Json
    """The JSON Schema of the value. `request_parsing.int_param` also takes the range and the default from it."""
    place: str = "query"
    """Where the request has the parameter: `query`, `path` or `header`."""


class Operation(NamedTuple):
    """One request of the API, with everything that the OpenAPI document says about it.

    A route lists only its own parameters and errors. `all_parameters` and `all_errors` add the common ones.
    """

    method: str
    """The HTTP method in lower case."""
    path: str
    summary: str
    response: Any
    """The type of the JSON response, such as `TaskResource`.

    For other content, it is a tuple of the media types followed by the type of the content, such as `("text/html", str)`.
    """
    status: int = 200
    """The HTTP status of a success."""
    standalone_status: int = 0
    """The status of a success that only this node has stored, because it has no leader; 0 if there is none."""
    body: Any = None
    """The type of the JSON request body; None if the request has none."""
    example: Any = None
    """An example of the request body."""
    parameters: Sequence[Parameter] = ()
    errors: Sequence[type[AriaClusterError]] = ()
    headers: Sequence[str] = ()
    """The names of the response headers to describe; see `openapi.HEADERS`."""
    body_required: bool = True
    local: bool = False
    """Whether the handler neither waits for confirmed writes nor makes a write.

    Such a request has no parameter `fresh`, and none of the errors in `READS` and `WRITES`.
    """
    scope: RouteScope = "admin"

    @property
    def is_read(self) -> bool:
        """Whether the response comes from this node's copy of the replicated state."""
        return self.method == "get" and not self.local

    def all_parameters(self) -> list[Parameter]:
        """Return the route's own parameters, plus the id in its path and, for a read, `fresh`."""
        return [*self._implied_id(), *self.parameters, *([FRESH] if self.is_read else [])]

    def all_errors(self) -> set[type[AriaClusterError]]:
        """Return the route's own errors, plus those that follow from its body, scope, method and path."""
        errors = set(self.errors).union(ALWAYS, WITH_BODY if self.body is not None else ())
        if self.scope != "public":
            errors.add(Unauthorized)
        if not self.local:
            errors.update(READS if self.is_read else WRITES)
        for parameter in self._implied_id():
            # An id in the path may be unknown (404) or ambiguous (409).
            errors |= {TaskNotFound if parameter is TASK_ID else NotFound, Conflict}
        return errors

    def _implied_id(self) -> list[Parameter]:
        """Return the parameter for `{id}` in the path, unless the route describes its path parameters itself."""
        if "{id}" not in self.path or any(parameter.place == "path" for parameter in self.parameters):
            return []
        return [TASK_ID if self.path.startswith(paths.TASK) else NODE_ID]


class Message(msgspec.Struct, frozen=True):
    """A response that only confirms an action, in a sentence for people."""

    message: str


ALWAYS = (InvalidInput, Forbidden)
"""The errors that any request can get."""

WITH_BODY = (PayloadTooLarge, UnsupportedMediaType, RequestTimeout)
"""The further errors of a request with a body."""

READS = (NoLeader, NoQuorum, NotReady, UnknownOutcome)
"""The further errors of a request that waits for confirmed writes before it reads."""

WRITES = (*READS, Overloaded, UnsupportedCommand)
"""The further errors of a request that changes the replicated state."""

TEXT: Json = {"type": "string"}
FLAG: Json = {"type": "boolean", "default": False}
ID: Json = {"type": "string", "minLength": 1}
COMMA_LIST: Json = {"type": "string", "description": "Separate several values with commas."}


def integer(minimum: int, maximum: int, default: int | None = None) -> Json:
    """Return the JSON Schema of an integer in this range, both ends included."""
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
"""The response headers of a list that comes in pages."""


class Routes(web.RouteTableDef):
    """A route table that also collects the descriptions of its routes in `operations`."""

    def __init__(self) -> None:
        super().__init__()
        self.operations: list[Operation] = []

    def operation(
        self, method: str, path: str, summary: str, response: Any, *, pattern: str = "", alias: str = "", **fields: Any
    ) -> Callable[[Handler], Handler]:
        """Return a decorator that adds a handler as a route, together with its description.

        `pattern` is the path for aiohttp's router, if that must differ from `path`. `alias` is a second path for the same
        handler. `fields` are further fields of `Operation`.
        """

        def add(handler: Handler) -> Handler:
            for address in filter(None, (path, alias)):
                self.operations.append(Operation(method, address, summary, response, **fields))
                self.route(method.upper(), pattern or address)(handler)
            return needs(self.operations[-1].scope)(handler)

        return add
