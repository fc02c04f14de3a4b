"""Parse requests strictly and build responses; the services that handlers use."""

import asyncio
import time
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from typing import TypeVar

import msgspec
from aiohttp import web

from ariacluster.domain.errors import (
    AriaClusterError,
    InvalidInput,
    PayloadTooLarge,
    RequestTimeout,
    UnsupportedMediaType,
)
from ariacluster.messages import message
from ariacluster.protocol import routes as paths
from ariacluster.protocol.problems import CONTENT_TYPE, problem_of
from ariacluster_node.api import limits
from ariacluster_node.api.route_declarations import Parameter
from ariacluster_node.cluster.leadership_transfer import LeadershipTransfer
from ariacluster_node.cluster.membership import LocalNode
from ariacluster_node.cluster.merge_and_recovery import ClusterMerge
from ariacluster_node.cluster.node_actions import NodeActions
from ariacluster_node.cluster.status import ClusterStatus
from ariacluster_node.cluster_settings import SettingsService
from ariacluster_node.events.history_query import HistoryService
from ariacluster_node.events.notifications import Notifications
from ariacluster_node.state.replica import Replica
from ariacluster_node.system.peer_addresses import PeerAddresses
from ariacluster_node.tasks.actions import TaskActions
from ariacluster_node.tasks.bulk_actions import BulkActions
from ariacluster_node.tasks.live_details import LiveDetails
from ariacluster_node.tasks.query import TaskQuery
from ariacluster_node.tasks.submit import Submissions
from ariacluster_node.worker.heartbeats import Heartbeats
from ariacluster_node.worker.usage_meter import UsageMeter

T = TypeVar("T")

MAX_BODY = 1024 * 1024
"""Default size limit of a request body; a task with 64 mirrors is far smaller."""

MAX_VALUES = 250_000
"""Limit of JSON values in a body: 10,000 tasks with all common fields. `{},` has 3 bytes, and 400 when it is decoded."""

BODY_TIMEOUT_S = 60.0
"""Time limit for receiving a body; the largest takes half of that over a poor wireless link."""


@dataclass(frozen=True)
class Services:
    """The services that handlers use."""

    tasks: TaskActions
    node_actions: NodeActions
    cluster_status: ClusterStatus
    replica: Replica
    local_node: LocalNode
    cluster_merge: ClusterMerge
    heartbeats: Heartbeats
    settings: SettingsService
    history: HistoryService
    task_query: TaskQuery
    submissions: Submissions
    bulk_actions: BulkActions
    live_details: LiveDetails
    leadership: LeadershipTransfer
    usage: UsageMeter
    notifications: Notifications
    peer_addresses: PeerAddresses
    owner_token: str
    """See `routes.OWNER_TOKEN`."""
    possibly_stale: bool = False
    """True if this node could not confirm in time that its copy has all committed writes."""


SERVICES: web.AppKey[Services] = web.AppKey("services", Services)

STALE_READ: web.RequestKey[bool] = web.RequestKey("stale_read", bool)
"""True if the request is answered from a table that no leader has confirmed."""


def error_response(error: AriaClusterError) -> web.Response:
    headers = {"Retry-After": "1"} if error.status == 503 else None
    body = msgspec.json.encode(problem_of(error))
    return web.Response(body=body, status=error.status, content_type=CONTENT_TYPE, headers=headers)


def json_response(value: object, *, status: int = 200, headers: dict[str, str] | None = None) -> web.Response:
    """Return a response with `value` as JSON."""
    return web.Response(
        body=msgspec.json.encode(value), status=status, content_type="application/json", headers=headers
    )


async def read_services(request: web.Request) -> Services:
    """Return the services for a read, once this node's copy has all confirmed writes (ReadIndex).

    If that takes too long, the response is marked as stale. `fresh=true` returns an error instead; `fresh=false` doesn't wait.
    """
    services = request.app[SERVICES]
    fresh = bool_param(request, "fresh") if "fresh" in request.query else None
    if fresh:
        await services.replica.sync()
    elif fresh is None and not await services.replica.try_sync():
        services = replace(services, possibly_stale=True)
    request[STALE_READ] = fresh is False or services.possibly_stale or services.replica.stale
    await services.heartbeats.refresh()
    return services


async def write_services(request: web.Request) -> Services:
    """Return the services for a write that depends on the current state, for example on a task just added at another node.

    Raises the same errors as the write if this node's copy can't be brought up to date.
    """
    services = request.app[SERVICES]
    await services.replica.sync_for_write()
    return services


def read_response(services: Services, value: object, headers: Mapping[str, str] | None = None) -> web.Response:
    """Return a response from this node's copy, with a header that says whether it may be stale."""
    stale = services.possibly_stale or services.replica.stale
    return json_response(value, headers={**(headers or {}), paths.STALE: "true" if stale else "false"})


def paging_headers(request: web.Request, total: int, cursor: str | None) -> dict[str, str]:
    """Return the headers of a page: the total count and the link to the next page (RFC 8288)."""
    headers = {"X-Total-Count": str(total)}
    if cursor is not None:
        next_page = request.rel_url.without_query_params("offset").update_query(cursor=cursor)
        headers["Link"] = f'<{next_page}>; rel="next"'
    return headers


def check_query(request: web.Request, *names: str) -> None:
    """Reject unknown query parameters: a misspelled filter would otherwise have no effect."""
    for name in request.query:
        if name not in names:
            reason = message("request.parameter", valid=", ".join(names)) if names else "request.no_parameters"
            raise InvalidInput(reason, field=name)


def bool_param(request: web.Request, name: str) -> bool:
    text = request.query.get(name, "false")
    if text not in ("true", "false"):
        raise InvalidInput("request.flag", field=name)
    return text == "true"


def split_commas(text: str | None) -> list[str]:
    return [item for item in (text or "").split(",") if item]


def int_param(request: web.Request, parameter: Parameter) -> int:
    """Return a query parameter within the range of its schema. If it is missing, return its default, or 0."""
    name, minimum, maximum = parameter.name, parameter.schema["minimum"], parameter.schema["maximum"]
    text = request.query.get(name)
    if text is None:
        return int(parameter.schema.get("default", 0))
    if not text.isascii() or not text.isdigit() or len(text) > 19 or not minimum <= int(text) <= maximum:
        raise InvalidInput("input.range", least=minimum, most=maximum, field=name)
    return int(text)


async def parse_body(request: web.Request, body_type: type[T], *, max_bytes: int = MAX_BODY) -> T:
    """Return the JSON body as `body_type`; errors name the invalid field.

    Only `application/json` is accepted: browsers don't send that to another site without a CORS preflight request.
    """
    return _decode(await _read_json(request, max_bytes), body_type)


@asynccontextmanager
async def parse_batch(request: web.Request, body_type: type[T], *, max_bytes: int = MAX_BODY) -> AsyncIterator[T]:
    """Parse the body like `parse_body` once the client has a free slot for batches. Hold the slot while the block runs."""
    body = await _read_json(request, max_bytes)
    async with request.app[limits.BATCHES].slot_for(request.remote):
        began = time.thread_time()
        try:
            value = _decode(body, body_type)
        finally:
            # Decoding can't pause. Leave time for other work even if the client uses all its slots for that.
            await asyncio.sleep(limits.MAX_CONCURRENT_BATCHES * (time.thread_time() - began))
        yield value


async def _read_json(request: web.Request, max_bytes: int) -> bytes:
    if request.content_type != "application/json":
        raise UnsupportedMediaType("request.content_type")
    body = await read_body(request, max_bytes)
    if has_too_many_values(body):
        raise PayloadTooLarge("request.many_values", most=MAX_VALUES)
    return body


def _decode(body: bytes, body_type: type[T]) -> T:
    try:
        return msgspec.json.decode(body, type=body_type)
    except msgspec.ValidationError as error:
        raise _validation_error(str(error)) from None
    except RecursionError:
        raise InvalidInput("request.nested") from None
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise InvalidInput("request.invalid_json", error=error) from None


def has_too_many_values(body: bytes) -> bool:
    """Return whether JSON or XML would take far more memory than its text."""
    return count_values(body) > MAX_VALUES


def count_values(body: bytes) -> int:
    """Estimate the number of values in JSON or XML. Quick, and never too low."""
    return sum(map(body.count, (b",", b"[", b"{", b"<")))


async def read_body(request: web.Request, max_bytes: int) -> bytes:
    too_large = PayloadTooLarge("request.too_large", most=max_bytes)
    if (request.content_length or 0) > max_bytes:
        raise too_large
    body = bytearray()
    try:
        async with asyncio.timeout(BODY_TIMEOUT_S):
            async for data in request.content.iter_any():
                body += data
                limits.take_body(request, len(data))
                if len(body) > max_bytes:
                    raise too_large
    except TimeoutError:
        raise RequestTimeout("request.timeout", seconds=f"{BODY_TIMEOUT_S:.0f}") from None
    return bytes(body)


def _validation_error(text: str) -> InvalidInput:
    """Split msgspec's message, for example "Expected `int`, got `str` - at `$.priority`", into detail and field."""
    detail, _, path = text.partition(" - at `$")
    field = path.strip("`").lstrip(".") or None
    prefix = "unknown field `"
    if prefix in detail:
        name = detail.split(prefix)[1].strip("`")
        return InvalidInput("request.field", name=repr(name), field=".".join(filter(None, (field, name))))
    return InvalidInput("request.value", error=detail, field=field)
