"""Handlers for tasks and the status of the cluster."""

from aiohttp import web
from msgspec.structs import replace

from ariacluster.domain.errors import (
    Conflict,
    Duplicate,
    InvalidInput,
    InvalidTransition,
    NotFound,
    Unavailable,
)
from ariacluster.domain.file_types import FILE_TYPES
from ariacluster.domain.task import ATTENTION, INTACT, TaskState
from ariacluster.domain.task_spec import MAX_TEXT
from ariacluster.messages import message, text_fields
from ariacluster.protocol import cluster_resources, task_resources
from ariacluster.protocol import routes as paths
from ariacluster.protocol.requests import (
    BatchRequest,
    BulkRequest,
    ImportRequest,
    MoveRequest,
    RelinkRequest,
    TaskCreate,
    TaskFilter,
    TaskPatch,
    TrustRequest,
)
from ariacluster_node.api.authorization import has_owner_header, principal_of
from ariacluster_node.api.peers import is_from_member
from ariacluster_node.api.request_parsing import (
    MAX_BODY_BYTES,
    bool_param,
    check_query,
    int_param,
    parse_batch,
    parse_body,
    split_commas,
)
from ariacluster_node.api.responses import json_response, paging_headers, read_response
from ariacluster_node.api.route_declarations import (
    COMMA_LIST,
    CURSOR,
    FLAG,
    LIMIT,
    OFFSET,
    PAGED,
    TEXT,
    Message,
    Operation,
    Parameter,
    Routes,
    integer,
    needs,
)
from ariacluster_node.api.server import client_limits
from ariacluster_node.api.services import SERVICES, read_services, write_services
from ariacluster_node.system.concurrency import finish
from ariacluster_node.tasks.bulk_actions import refuse_blank_filter
from ariacluster_node.tasks.submit import TrackersReplaced

routes = Routes()

ANY_TASK = paths.TASK.replace("{id}", "{id:(?!(?:batch|bulk|import)$)[^{}/]+}")
"""The router's pattern for a task's path.

It excludes fixed paths such as `/tasks/batch`, so that a wrong method there gets 405 and names the right one.
"""

ANY_TASK_ACTION = paths.TASK_ACTION.replace("{action}", "{action:(?!(?:live|files|archive|share|copy)$)[^{}/]+}")
"""The router's pattern for an action on a task. Like `ANY_TASK`, it excludes the paths that have their own routes."""

MAX_KEY_CHARS = 255

MAX_SUBMIT_BYTES = MAX_TEXT + MAX_BODY_BYTES
"""Size limit of a body with one task: the largest torrent or Metalink and all other fields."""

MAX_BATCH_BYTES = 32 * 1024 * 1024
"""Size limit of a body with many tasks."""

KEY = Parameter(
    paths.IDEMPOTENCY_KEY,
    "Makes it safe to repeat the request: the same key returns the same task.",
    {"type": "string", "minLength": 1, "maxLength": MAX_KEY_CHARS, "pattern": "^[!-~]+$"},
    "header",
)
SORT = Parameter(
    "sort",
    "Field to sort by; with a leading `-`, in descending order.",
    {"type": "string", "enum": [*paths.SORTS, *(f"-{sort}" for sort in paths.SORTS)], "default": "created"},
)
MIN_SIZE = Parameter("min_size", "Only completed tasks with at least this many bytes.", integer(0, 2**50))

EXAMPLE_TASK = {"url": "https://example.com/file.iso", "dir": "iso", "priority": "high"}


@routes.operation("get", paths.STATUS, "Get the status of the cluster", cluster_resources.StatusResource, scope="read")
async def status(request: web.Request) -> web.Response:
    """Return the overview of the cluster: its nodes, task counts, speeds and problems."""
    services = await read_services(request)
    return read_response(request, services.cluster_status.status())


@routes.operation(
    "post",
    paths.TASKS,
    "Add a task",
    task_resources.TaskResource,
    status=201,
    standalone_status=202,
    body=TaskCreate,
    example=EXAMPLE_TASK,
    parameters=(KEY,),
    errors=(Conflict, Duplicate),
    headers=("Location",),
    scope="downloads",
)
async def submit(request: web.Request) -> web.Response:
    """Add one task. The status is 201, or 202 if only this node has stored it because it has no leader.

    If a task has the uploaded private torrent with other trackers, it gets the new ones, and is returned with the status 200.
    """
    services = request.app[SERVICES]
    create = await parse_body(request, TaskCreate, max_bytes=MAX_SUBMIT_BYTES)
    try:
        task_id = await services.submissions.submit(
            create, _idempotency_key(request), by_owner=has_owner_header(request)
        )
    except TrackersReplaced as replaced:
        reason = text_fields("reason", message("tracker.replaced", id=replaced.task_id))
        return json_response(replace(services.task_actions.show(replaced.task_id), **reason))
    task = services.task_actions.show(task_id)
    return json_response(
        task, status=202 if task.unsynced else 201, headers={"Location": paths.TASK.format(id=task.id)}
    )


@routes.operation(
    "post",
    paths.TASKS_BATCH,
    f"Add up to {paths.MAX_BATCH:,} tasks",
    task_resources.BatchResult,
    body=BatchRequest,
    example={"tasks": [EXAMPLE_TASK, {"url": "https://example.com/other.iso"}]},
    parameters=(KEY,),
    scope="downloads",
)
async def batch(request: web.Request) -> web.Response:
    """Add many tasks, and return the id or the error of each."""
    async with parse_batch(request, BatchRequest, max_bytes=MAX_BATCH_BYTES) as body:
        submissions, key = request.app[SERVICES].submissions, _idempotency_key(request)
        return json_response(await submissions.submit_all(body.tasks, key, by_owner=has_owner_header(request)))


@routes.operation(
    "post",
    paths.TASKS_IMPORT,
    "Add tasks from a list of links or an aria2 input file",
    task_resources.BatchResult,
    body=ImportRequest,
    example={"text": "https://example.com/a.iso\n  dir=iso\n", "defaults": {"priority": "low"}},
    parameters=(KEY,),
    scope="downloads",
)
async def import_list(request: web.Request) -> web.Response:
    """Add the tasks in a text with links, and return the id or the error of each, with its line."""
    async with parse_batch(request, ImportRequest, max_bytes=MAX_BATCH_BYTES) as body:
        return json_response(await request.app[SERVICES].submissions.import_list(body, _idempotency_key(request)))


@routes.operation(
    "post",
    paths.TASKS_BULK,
    f"Run an action ({', '.join(paths.TASK_BULK_ACTIONS)}) on all tasks that match a filter",
    task_resources.BulkResult,
    body=BulkRequest,
    example={"action": "retry", "matching": {"status": ["failed"]}},
    scope="downloads",
)
async def bulk(request: web.Request) -> web.Response:
    """Apply one action to all tasks that match a filter. It runs to its end even if the client disconnects."""
    async with parse_batch(request, BulkRequest, check=refuse_blank_filter) as body:
        services = await write_services(request, fall_back=True)
        if body.action == "move":
            await services.status_reporter.refresh()
        return json_response(await finish(services.bulk_actions.run_action(body)))


@routes.operation(
    "get",
    paths.TASKS,
    "List tasks",
    list[task_resources.TaskResource],
    parameters=(
        Parameter(
            "status",
            f"Only tasks with one of these statuses: {', '.join(TaskState)}. `{ATTENTION}` selects those that need you, "
            f"and `{INTACT}` the completed ones that have not lost their files.",
            COMMA_LIST,
        ),
        Parameter("node", "Only tasks that run on this node, or whose files went there: its id or name.", TEXT),
        Parameter("tag", "Only tasks with this tag: `KEY=VALUE` or `KEY`.", COMMA_LIST),
        Parameter(
            "q", "Only tasks with all these words in their name or links, in any order; case doesn't matter.", TEXT
        ),
        Parameter(
            "file_type",
            "Only completed tasks whose largest file has this type.",
            {"type": "string", "enum": [*FILE_TYPES]},
        ),
        MIN_SIZE,
        Parameter("name", "Only tasks with exactly this name.", TEXT),
        Parameter("stored_on", "Only completed tasks whose files this node has: its id or name.", TEXT),
        Parameter("ids", "Only tasks with these complete ids.", COMMA_LIST),
        SORT,
        LIMIT,
        CURSOR,
        OFFSET,
    ),
    errors=(NotFound, Conflict),
    headers=PAGED,
    scope="read",
)
async def list_tasks(request: web.Request) -> web.Response:
    """Return one page of the tasks that match the query, with the total count and the next page in headers."""
    query = request.query
    check_query(request, *TaskFilter.__struct_fields__, "sort", "limit", "cursor", "offset", "fresh")
    services = await read_services(request)
    task_filter = services.task_query.parse_filter(
        TaskFilter(
            ids=split_commas(query.get("ids")),
            status=split_commas(query.get("status")),
            node=query.get("node"),
            tag=split_commas(query.get("tag")),
            q=query.get("q", ""),
            name=query.get("name", ""),
            file_type=query.get("file_type", ""),
            min_size=int_param(request, MIN_SIZE),
            stored_on=query.get("stored_on", ""),
        )
    )
    page = await services.task_query.page(
        task_filter,
        sort=query.get("sort", SORT.schema["default"]),
        cursor=query.get("cursor"),
        offset=int_param(request, OFFSET),
        limit=int_param(request, LIMIT),
    )
    return read_response(request, page.tasks, paging_headers(request, page.total, page.cursor))


@routes.operation("get", paths.TASK, "Get a task", task_resources.TaskResource, pattern=ANY_TASK, scope="read")
async def show(request: web.Request) -> web.Response:
    """Return one task with its live progress. A unique prefix of its id is enough."""
    services = await read_services(request)
    return read_response(request, services.task_actions.show(request.match_info["id"]))


@routes.operation(
    "get",
    paths.TASK_LIVE,
    "Get pieces, files and servers of a running download",
    task_resources.LiveResource,
    errors=(Unavailable,),
    scope="read",
)
async def live(request: web.Request) -> web.Response:
    """Return aria2's details of a running download, from the node that runs it.

    A request that another member forwards doesn't wait for the latest writes, because that member has just done so.
    """
    forwarded = is_from_member(request)
    services = request.app[SERVICES] if forwarded else await read_services(request)
    with client_limits.forwarding(request):
        return read_response(request, await services.live_details.fetch(request.match_info["id"], forwarded=forwarded))


@routes.operation(
    "patch",
    paths.TASK,
    "Change a task",
    task_resources.TaskResource,
    body=TaskPatch,
    example={"priority": "urgent", "tags": {"place": "attic"}},
    errors=(InvalidTransition,),
    pattern=ANY_TASK,
    scope="downloads",
)
async def edit(request: web.Request) -> web.Response:
    """Change the fields of a task that the body names, and return the task."""
    patch = await parse_body(request, TaskPatch)
    services = await write_services(request, fall_back=True)
    return json_response(await services.task_actions.edit(request.match_info["id"], patch))


@routes.operation(
    "delete",
    paths.TASK,
    "Remove a task, with `data=true` also its files",
    Message,
    parameters=(Parameter("data", "Delete its files, too.", FLAG),),
    errors=(InvalidTransition,),
    pattern=ANY_TASK,
    scope="downloads",
)
async def remove(request: web.Request) -> web.Response:
    """Remove a task from the list. Its finished files are deleted only with `data=true`."""
    data = bool_param(request, "data")
    services = await write_services(request, fall_back=True)
    return json_response({"message": await services.task_actions.remove(request.match_info["id"], data=data)})


# Must be declared before `run_action`: aiohttp uses the first route that matches.
@routes.operation(
    "post",
    paths.TASK_MOVE,
    "Move a task to another node, with its partial download or finished files",
    task_resources.TaskResource,
    body=MoveRequest,
    example={"node": "nas"},
    errors=(InvalidTransition,),
    scope="downloads",
)
async def move(request: web.Request) -> web.Response:
    """Move a task's partial download or finished files to another node."""
    body = await parse_body(request, MoveRequest)
    services = await write_services(request)
    await services.status_reporter.refresh()
    task, target = services.task_actions.find(request.match_info["id"]), services.node_actions.named(body.node)
    source = services.node_actions.named(body.source) if body.source else None
    return json_response(await services.task_actions.move(task.id, target, source))


@routes.operation(
    "post",
    paths.TASK_RELINK,
    "Replace a task's link with another one to the same file",
    task_resources.TaskResource,
    body=RelinkRequest,
    example={"url": "https://mirror.example.com/file.iso"},
    errors=(InvalidTransition,),
    scope="downloads",
)
async def relink(request: web.Request) -> web.Response:
    """Give a task new links to the same file, for example after its link has expired."""
    body = await parse_body(request, RelinkRequest)
    services = await write_services(request, fall_back=True)
    by_admin = principal_of(request).scope == "admin"
    return json_response(await services.task_actions.relink(request.match_info["id"], body, by_admin=by_admin))


@routes.operation(
    "post",
    paths.TASK_KEEP,
    "Keep a file that was taken for an error page",
    task_resources.TaskResource,
    errors=(InvalidTransition,),
    scope="downloads",
)
async def keep(request: web.Request) -> web.Response:
    """Retry a task that has failed because its file looked like an error page, and accept that file."""
    services = await write_services(request, fall_back=True)
    return json_response(await services.task_actions.keep(request.match_info["id"]))


@routes.operation(
    "post",
    paths.TASK_TRUST,
    "Retry a failed task with a new login, which other hosts may get, too",
    task_resources.TaskResource,
    body=TrustRequest,
    example={"hosts": ["login.example.com"], "user": "ann", "password": "secret"},
    errors=(InvalidTransition,),
    scope="downloads",
)
async def trust(request: web.Request) -> web.Response:
    """Retry a task that has failed for lack of a login, with a new login and the further hosts that may get it."""
    body = await parse_body(request, TrustRequest)
    services = await write_services(request, fall_back=True)
    return json_response(await services.task_actions.trust(request.match_info["id"], body))


SUMMARIES = {
    "retry": "Retry a task, its delivery or its copies; download lost files again",
    "cancel": "Cancel a task, or the copy or move of a completed one",
    "verify": "Check all copies of a task's files against their digests",
    "start-seeding": "Seed a downloaded torrent up to its `seed-ratio` or `seed-time`",
    "stop-seeding": "Stop seeding a torrent and keep its files",
}
"""The OpenAPI summaries of those task actions for which "Pause a task" and the like would not say enough."""

# `run_action` serves all these actions with one route, but the OpenAPI document describes each by itself.
for action in paths.TASK_ACTIONS:
    path = paths.TASK_ACTION.replace("{action}", action)
    summary = SUMMARIES.get(action, f"{action.capitalize()} a task")
    routes.operations.append(
        Operation("post", path, summary, task_resources.TaskResource, errors=(InvalidTransition,), scope="downloads")
    )


@routes.post(ANY_TASK_ACTION)
@needs("downloads")
async def run_action(request: web.Request) -> web.Response:
    """Run one of `TASK_ACTIONS`, such as `pause`, on a task, and return the task."""
    services = await write_services(request, fall_back=True)
    if request.match_info["action"] in ("pause", "cancel"):
        # The response needs the latest reported progress, because the task's node records its checkpoint only later.
        await services.status_reporter.refresh()
    return json_response(await services.task_actions.run_action(request.match_info["action"], request.match_info["id"]))


def _idempotency_key(request: web.Request) -> str | None:
    """Return the request's header `Idempotency-Key`, or None. Raises `InvalidInput` if it is malformed."""
    key = request.headers.get(paths.IDEMPOTENCY_KEY)
    if key is not None and not (1 <= len(key) <= MAX_KEY_CHARS and key.isascii() and key.isprintable()):
        raise InvalidInput("request.key", most=MAX_KEY_CHARS, field=paths.IDEMPOTENCY_KEY)
    return key
