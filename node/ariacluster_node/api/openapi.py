"""Build the OpenAPI 3.1 document from the declared routes and their types, and serve it with a page that shows it."""

import asyncio
import re
from functools import cache
from importlib import resources
from typing import Any, get_args

import msgspec
from aiohttp import web

from ariacluster import __version__
from ariacluster.domain.errors import AriaClusterError
from ariacluster.protocol import error_documents
from ariacluster.protocol import routes as paths
from ariacluster_node.api import (
    aria2_client_setup,
    cluster,
    events,
    files,
    groups,
    health,
    history,
    lock,
    metrics,
    nodes,
    settings,
    tasks,
)
from ariacluster_node.api.field_descriptions import describe_fields
from ariacluster_node.api.request_parsing import check_query
from ariacluster_node.api.route_declarations import Json, Operation, Parameter, Routes, needs
from ariacluster_node.api.server import client_limits

routes = Routes()

Schemas = dict[Any, Json]
"""The JSON Schema of each request or response type, usually as a reference into `components`."""

REF = "#/components/schemas/{name}"

HEADERS: Json = {
    "X-Total-Count": {"description": "Number of items on all pages.", "schema": {"type": "integer", "minimum": 0}},
    "Link": {
        "description": 'Link to the next page with `rel="next"` (RFC 8288); missing on the last page.',
        "schema": {"type": "string"},
    },
    "Content-Disposition": {"description": "File name (RFC 6266).", "schema": {"type": "string"}},
    "ETag": {
        "description": "Names the content on every node, also while it downloads. For `If-Range`.",
        "schema": {"type": "string"},
    },
    "Location": {"description": "Path of the new task.", "schema": {"type": "string"}},
    "Retry-After": {"description": "Seconds to wait before you repeat the request.", "schema": {"type": "string"}},
    paths.STALE: {
        "description": "`true` if the response may lack recent writes.",
        "schema": {"type": "string", "enum": ["true", "false"]},
    },
}
"""The descriptions of response headers by name. `Operation.headers` refers to them."""

DESCRIPTION = """One download queue for all machines of a LAN. Every node answers for the whole cluster.

In paths and fields, a *task* is a download, and a *group* is a folder.

Sizes are in bytes, speeds in bytes per second, times in UTC (RFC 3339). Errors are problem documents (RFC 9457): `code` for
programs, `detail` for people, and `field` if one is invalid. Bodies are JSON. Unknown fields and parameters are rejected.
A 2xx response to a write means that a majority of the voting nodes has the change on disk. A node without a leader has
it only on its own disk: it answers 202 for a new download, and sets `unsynced` in a task that it has changed.

Send `Authorization: Bearer TOKEN`, unless you run the node, call it as `localhost`, and the cluster has no password.
Each request names the scope that it needs; `admin` includes `downloads`, which includes `read`."""

SECURITY_SCHEMES: Json = {
    "token": {"type": "http", "scheme": "bearer", "description": "From `ariacluster token create`."}
}

PAGE_POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self' data:; "
    "frame-ancestors 'none'; base-uri 'none'; form-action 'none'"
)
"""The Content-Security-Policy of the documentation page: it loads nothing from other sites."""

FILES = {"page.html": "text/html", "page.js": "text/javascript", "page.css": "text/css"}
"""The media type of each file in `docs_page/`."""


def operations() -> list[Operation]:
    """Return the descriptions of all requests."""
    modules = (
        tasks,
        groups,
        nodes,
        files,
        settings,
        aria2_client_setup,
        cluster,
        lock,
        history,
        events,
        metrics,
        health,
    )
    return [operation for module in modules for operation in module.routes.operations] + routes.operations


@cache
def document() -> Json:
    """Return the OpenAPI document. The first call reads source files, for the descriptions of fields."""
    types = {error_documents.Problem}
    for operation in operations():
        types |= {kind for kind in (_response_type(operation), operation.body) if kind is not None and kind is not str}
    ordered = sorted(types, key=str)
    references, components = msgspec.json.schema_components(ordered, ref_template=REF)
    describe_fields(ordered, components)
    schemas: Schemas = dict(zip(ordered, references, strict=True))
    described: Json = {}
    for operation in operations():
        described.setdefault(operation.path, {})[operation.method] = _operation(operation, schemas)
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "Aria Cluster",
            "version": __version__,
            "description": DESCRIPTION,
            "license": {"name": "MIT", "identifier": "MIT"},
        },
        "servers": [{"url": "/"}],
        "paths": described,
        "components": {
            "schemas": dict(sorted(components.items())),
            "headers": HEADERS,
            "securitySchemes": SECURITY_SCHEMES,
        },
    }


def _response_type(operation: Operation) -> Any:
    """Return the type of the response's content, without the media types that `Operation.response` may list."""
    return operation.response[-1] if isinstance(operation.response, tuple) else operation.response


def _operation_id(operation: Operation) -> str:
    """Return the name of the method in generated clients: `get_tasks`, `get_task`, `move_task`."""
    words = re.findall("[a-z]+", re.sub(r"s?/\{[^{}]*\}", "", operation.path))
    if operation.method != "post":
        return "_".join(["update" if operation.method == "patch" else operation.method, *words])
    return "_".join([words[-1], *words[:-1]]) if len(words) > 1 else f"create_{words[0].removesuffix('s')}"


def _operation(operation: Operation, schemas: Schemas) -> Json:
    """Return the OpenAPI Operation Object for one request."""
    described: Json = {
        "operationId": _operation_id(operation),
        "tags": [operation.path.split("/")[1].split(".")[0]],
        "summary": operation.summary,
        # The empty alternative means that the local user needs no token.
        "security": [] if operation.scope == "public" else [{"token": [operation.scope]}, {}],
        "parameters": [_parameter(parameter) for parameter in operation.all_parameters()],
        "responses": _successes(operation, schemas) | _errors(operation, schemas),
    }
    if files.RANGE in operation.parameters:
        partial = {
            "206": {**described["responses"]["200"], "description": "The requested part"},
            "304": {"description": "Not modified (`If-None-Match`)"},
            "416": {"description": "The range is after the end of the file"},
        }
        described["responses"] = dict(sorted((described["responses"] | partial).items()))
    if operation.body is not None:
        media: Json = {"schema": schemas[operation.body]}
        if operation.example is not None:
            media["example"] = operation.example
        described["requestBody"] = {"required": operation.body_required, "content": {"application/json": media}}
    return described


def _parameter(parameter: Parameter) -> Json:
    return {
        "name": parameter.name,
        "in": parameter.place,
        "required": parameter.place == "path",
        "description": parameter.description,
        "schema": parameter.schema,
    }


def _successes(operation: Operation, schemas: Schemas) -> Json:
    """Return the descriptions of the successful responses by HTTP status."""
    responses = {str(operation.status): _response(operation, schemas)}
    if operation.standalone_status:
        description = "The node has no leader. It has stored the change, and hands it over to the cluster later."
        responses[str(operation.standalone_status)] = _response(operation, schemas) | {"description": description}
    return responses


def _response(operation: Operation, schemas: Schemas) -> Json:
    """Return the OpenAPI Response Object for a success, with its content and headers."""
    names = list(operation.headers)
    kind = _response_type(operation)
    # A tuple lists the media types of a response that is not JSON.
    if isinstance(operation.response, tuple):
        schema: Json = {"type": "string"}
        if kind is not str:
            frames = ", ".join(frame.__name__ for frame in get_args(kind))
            schema["description"] = f"The data of each event is one of: {frames}."
        content = {media_type: {"schema": schema} for media_type in operation.response[:-1]}
    else:
        content = {"application/json": {"schema": schemas[kind]}}
        if operation.is_read:
            names.append(paths.STALE)
    described: Json = {"description": "Success", "content": content}
    if names:
        described["headers"] = {name: {"$ref": f"#/components/headers/{name}"} for name in names}
    return described


def _errors(operation: Operation, schemas: Schemas) -> Json:
    """Return the error responses by status, with an example for each code."""
    by_status: dict[int, list[type[AriaClusterError]]] = {}
    for error in sorted(operation.all_errors(), key=lambda error: (error.status, error.code)):
        by_status.setdefault(error.status, []).append(error)
    described: Json = {}
    for status, kinds in by_status.items():
        examples = {
            error.code: {
                "value": {"title": error.title, "status": status, "detail": f"{error.title}.", "code": error.code}
            }
            for error in kinds
        }
        described[str(status)] = {
            "description": "; ".join(f"`{error.code}`: {error.title}" for error in kinds),
            "content": {
                error_documents.CONTENT_TYPE: {"schema": schemas[error_documents.Problem], "examples": examples}
            },
        }
        if status == 503:
            described[str(status)]["headers"] = {"Retry-After": {"$ref": "#/components/headers/Retry-After"}}
    return described


@cache
def _encoded() -> bytes:
    """Return the OpenAPI document as JSON."""
    return msgspec.json.encode(document())


@cache
def _file(name: str) -> bytes:
    return resources.files(__package__).joinpath("docs_page", name).read_bytes()


@routes.operation("get", paths.OPENAPI, "Get this API's OpenAPI document", dict[str, Any], local=True, scope="public")
async def openapi(request: web.Request) -> web.Response:
    """Send the OpenAPI document as JSON."""
    check_query(request)
    # The first call reads and parses source files, which must not block the event loop. The route is public, so the
    # slot keeps a client from building the document in all threads at once.
    async with client_limits.thread_of(request):
        body = await asyncio.to_thread(_encoded)
    return web.Response(body=body, content_type="application/json")


@routes.operation("get", paths.DOCS, "Show this API in the browser", ("text/html", str), local=True, scope="public")
async def page(request: web.Request) -> web.Response:
    """Send the HTML page that shows the OpenAPI document."""
    check_query(request)
    return _page("page.html")


@routes.get(paths.DOCS + "/page.js")
@needs("public")
async def script(_: web.Request) -> web.Response:
    """Send the JavaScript of the documentation page."""
    return _page("page.js")


@routes.get(paths.DOCS + "/page.css")
@needs("public")
async def style(_: web.Request) -> web.Response:
    """Send the style sheet of the documentation page."""
    return _page("page.css")


def _page(name: str) -> web.Response:
    return web.Response(
        body=_file(name), content_type=FILES[name], charset="utf-8", headers={"Content-Security-Policy": PAGE_POLICY}
    )
