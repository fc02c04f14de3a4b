"""Handlers that add and synchronize groups. All other actions on a group use the handlers for tasks."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from aiohttp import web
from msgspec.structs import replace

from ariacluster.domain.errors import (
    Conflict,
    Duplicate,
    InvalidInput,
    ListingFailed,
    NotAFolder,
    NotEnoughSpace,
    TooManyTasks,
)
from ariacluster.domain.hub_links import is_hub_link
from ariacluster.protocol import routes as paths
from ariacluster.protocol.groups import GroupCreate, GroupPreview, GroupResult, HubResource, SyncRequest
from ariacluster_node.api.authorization import has_owner_header
from ariacluster_node.api.request_parsing import check_query, parse_batch, parse_body
from ariacluster_node.api.responses import json_response, read_response
from ariacluster_node.api.route_declarations import TEXT, Parameter, Routes
from ariacluster_node.api.server import client_limits
from ariacluster_node.api.services import SERVICES, read_services, write_services
from ariacluster_node.api.tasks import MAX_BATCH_BYTES
from ariacluster_node.groups.add_and_sync import Groups

routes = Routes()

EXAMPLE = {"text": "https://example.com/a.iso\nhttps://example.com/b.iso\n", "name": "images"}


@routes.operation(
    "post",
    paths.GROUPS_PREVIEW,
    "List the files of a folder or model without adding them",
    GroupPreview,
    body=GroupCreate,
    example=EXAMPLE,
    errors=(ListingFailed, NotAFolder, Duplicate),
    scope="downloads",
)
async def preview_group(request: web.Request) -> web.Response:
    """List a folder or model, and return which files a request would add, without changing anything."""
    body = await _parse_create(request)
    safe_body = _without_cluster_credentials(request, body)
    async with _groups(request) as groups:
        preview = await groups.preview(safe_body, by_owner=has_owner_header(request))
    # The client adds single files with its own headers, so the hub would get the credential after all.
    if preview.single_files and safe_body != body:
        raise InvalidInput("group.cluster_token")
    return json_response(preview)


@routes.operation(
    "post",
    paths.GROUPS,
    "Add a folder, a model or a list of links as a group",
    GroupResult,
    standalone_status=202,
    body=GroupCreate,
    example=EXAMPLE,
    errors=(ListingFailed, NotAFolder, Conflict, Duplicate, NotEnoughSpace, TooManyTasks),
    scope="downloads",
)
async def add_group(request: web.Request) -> web.Response:
    """List a folder, model or list of links, and add it as a group. If the group exists, sync it."""
    body = _without_cluster_credentials(request, await _parse_create(request))
    async with _groups(request) as groups:
        result = await groups.add(body, by_owner=has_owner_header(request))
        return json_response(result, status=202 if result.task.unsynced else 200)


@routes.operation(
    "post",
    paths.GROUP_SYNC,
    "Download what is new in the source of a group",
    GroupResult,
    body=SyncRequest,
    example={"dry_run": True},
    errors=(ListingFailed, Conflict, NotEnoughSpace),
    scope="downloads",
)
async def sync_group(request: web.Request) -> web.Response:
    """Compare a group with its source, and download the files that are new."""
    body = await parse_body(request, SyncRequest)
    async with _groups(request) as groups:
        return json_response(await groups.sync(request.match_info["id"], body))


@routes.operation(
    "get",
    paths.GROUPS_HUB,
    "Get the server that is asked for models",
    HubResource,
    parameters=(Parameter("hub", "The server that a request names. The cluster's own mirror is ignored.", TEXT),),
    scope="downloads",
)
async def show_hub(request: web.Request) -> web.Response:
    """Return the address of Hugging Face, or of the hub mirror that a new model would come from."""
    check_query(request, "hub", "fresh")
    services = await read_services(request)
    return read_response(request, HubResource(address=services.groups.hub_choice.address(request.query.get("hub", ""))))


async def _parse_create(request: web.Request) -> GroupCreate:
    """Parse the body of a preview or add."""
    async with parse_batch(request, GroupCreate, max_bytes=MAX_BATCH_BYTES) as body:
        return body


def _without_cluster_credentials(request: web.Request, body: GroupCreate) -> GroupCreate:
    """Return the body without the headers that have a credential of this cluster, if its link leads to a hub."""
    if not is_hub_link((body.url or "").strip(), body.hub):
        return body
    # Users of the cluster's hub mirror have its token in `HF_TOKEN`. No hub may get that.
    is_credential = request.app[SERVICES].authenticator.is_credential
    headers = [line for line in body.defaults.headers if not is_credential(line.strip().rpartition(" ")[2])]
    return replace(body, defaults=replace(body.defaults, headers=headers))


@asynccontextmanager
async def _groups(request: web.Request) -> AsyncIterator[Groups]:
    """Yield the `Groups` service while holding one of the client's slots for listings.

    A slow server can take minutes, so listings don't use the slots for batches.
    """
    async with request.app[client_limits.LISTINGS].slot_for(request.remote):
        services = await write_services(request, fall_back=True)
        await services.status_reporter.refresh()
        yield services.groups
