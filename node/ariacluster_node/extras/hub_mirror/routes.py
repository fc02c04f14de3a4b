"""Answer the clients of Hugging Face below `/hf`, so that `HF_ENDPOINT` can name this node.

The content of files comes from the cluster. Any other request that only reads gets the hub's own answer.
"""

import re
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from hashlib import sha256
from typing import NamedTuple

import msgspec
import structlog
from aiohttp import web

from ariacluster.credential_detection import without_login
from ariacluster.domain.causes import Cause, causes_in, http_status_in
from ariacluster.domain.errors import AriaClusterError, Unauthorized, Unavailable
from ariacluster.domain.hub_links import DEFAULT_HUB, HubFolder
from ariacluster.domain.listing import Entry
from ariacluster.domain.url_parser import split
from ariacluster.messages import to_text
from ariacluster.protocol import host_check
from ariacluster.protocol import routes as paths
from ariacluster.protocol.address_quotas import Quota
from ariacluster.protocol.browser_headers import file_headers
from ariacluster_node.api.authorization import act_as, principal_of
from ariacluster_node.api.files import file_response, requested_range
from ariacluster_node.api.peers import counting_writer
from ariacluster_node.api.request_guard import may_start_download
from ariacluster_node.api.request_parsing import read_body
from ariacluster_node.api.responses import ERROR_FORMS, json_response
from ariacluster_node.api.route_declarations import needs
from ariacluster_node.api.server import client_limits
from ariacluster_node.api.services import SERVICES, read_services
from ariacluster_node.extras.hub_mirror import stored_answers
from ariacluster_node.extras.hub_mirror.catalog import FoundFile
from ariacluster_node.extras.hub_mirror.file_reads import HubMirror, Request, WrongContent
from ariacluster_node.extras.hub_mirror.hub_client import Answer, Caller, HubRefusal, Question
from ariacluster_node.extras.hub_mirror.known_models import Commit
from ariacluster_node.extras.hub_mirror.public_models import PublicModels
from ariacluster_node.extras.hub_mirror.request_paths import STORED_VIEWS, HubRoute, Subject, for_client, parse_route
from ariacluster_node.groups.model_commits import oid_of
from ariacluster_node.lock.authentication import digest_of
from ariacluster_node.sources.page_requests import next_link_in
from ariacluster_node.system.clock import Clock
from ariacluster_node.system.concurrency import finish_in_thread

log = structlog.get_logger()

MAX_REMEMBERED = 1_000
"""The most entries in `_Visits`."""

REMEMBER_MS = 60_000
"""How long an entry in `_Visits` is valid. A client's next request for the same file follows within seconds."""

MAX_PUBLIC_REQUESTS = 128
"""The most running requests of all callers without a token; one of them may have half. Ollama makes 16 at once."""

MAX_PATHS_BYTES = 1 << 20
"""The largest body of a request. The hub describes at most 1,000 paths at once."""

_OWN_TOKEN = re.compile(r"(?i:bearer) +(hf_[!-~]+)")
"""Matches the header `Authorization` with a token of Hugging Face.

No credential of a cluster has that prefix, so none reaches the hub, even if it is revoked or belongs to another cluster.
"""

_DOWNLOAD_RANGE = re.compile(r"(?:bytes=\d+-)?")
"""Matches the header `Range` of a client that saves the whole file: it is missing, or resumes at an offset."""

_REQUEST_HEADERS = ("Accept", "Content-Type", "Range", "User-Agent")
"""The headers of a client that the hub gets. Others may have a secret, as cookies do."""

_ANSWER_HEADERS = (
    "Accept-Ranges", "Content-Range", "Content-Type", "ETag", "RateLimit", "RateLimit-Policy", "Retry-After",
    "X-Error-Code", "X-Error-Message", "X-Linked-Etag", "X-Linked-Size", "X-Repo-Commit", "X-Request-Id", "X-Total-Count",
)  # fmt: skip
"""The headers of the hub that a client gets as they are. Others may set cookies, or lead to Xet."""

_HUB_ERRORS = {
    Cause.REPOSITORY_GATED: ("GatedRepo", "hub_mirror.gated"),
    Cause.NO_REPOSITORY: ("RepoNotFound", "hub_mirror.no_repository"),
    # Without a login, the real hub answers an unknown repository name with no `X-Error-Code`. The node adds one, because
    # clients need that header when they use plain HTTP.
    Cause.LOGIN_NEEDED: ("RepoNotFound", "hub_mirror.no_repository"),
    Cause.NOT_FOUND: ("RepoNotFound", "hub_mirror.no_repository"),
    Cause.NO_REVISION: ("RevisionNotFound", "hub_mirror.no_revision"),
    Cause.NOT_IN_REPOSITORY: ("EntryNotFound", "failure.hub_path"),
}
"""For each message about a refusal of the real hub: the `X-Error-Code` and the message that the hub mirror's client gets."""


class _Visit(NamedTuple):
    """The commit from which a client was last told about a file."""

    at: int
    """The time of the response, in ms since the epoch."""
    found: FoundFile
    got_wrong_bytes: bool
    """Whether the file has failed its checksum, so that the client must not resume after the bytes that it has."""


class _Visits:
    """Remembers from which commit each client was told about a file, so that its next request gets the same version.

    A client takes a file's digest from HEAD, and its bytes from one or more GETs. The branch may move in between.
    """

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._visits: dict[tuple[object, ...], _Visit] = {}

    def remember(self, request: web.Request, caller: Caller, found: FoundFile, *, got_wrong_bytes: bool) -> None:
        self._visits[self._key(request, caller)] = _Visit(self._clock.now(), found, got_wrong_bytes)
        if len(self._visits) > MAX_REMEMBERED:
            del self._visits[next(iter(self._visits))]

    def recall(self, request: web.Request, caller: Caller) -> _Visit | None:
        """Remove the client's last visit to this path. Return it if it is recent and this request is a GET."""
        visit = self._visits.pop(self._key(request, caller), None)
        if visit is None or request.method != "GET":
            return None
        is_recent = self._clock.now() < visit.at + REMEMBER_MS
        return visit if is_recent else None

    def _key(self, request: web.Request, caller: Caller) -> tuple[object, ...]:
        # Programs at one address may have different rights.
        return request.remote, request.path, caller.is_user, digest_of(caller.own_token)


HUB_MIRROR: web.AppKey[HubMirror] = web.AppKey("hub_mirror", HubMirror)
_PUBLIC_MODELS: web.AppKey[PublicModels] = web.AppKey("public_models", PublicModels)
_PUBLIC_REQUESTS: web.AppKey[Quota] = web.AppKey("hub_mirror_public_requests", Quota)
_VISITS: web.AppKey[_Visits] = web.AppKey("hub_mirror_visits", _Visits)


def add_routes(app: web.Application, hub_mirror: HubMirror, public_models: PublicModels, clock: Clock) -> None:
    """Add the routes to `app`, backed by these services."""
    app[HUB_MIRROR], app[_PUBLIC_MODELS], app[_VISITS] = hub_mirror, public_models, _Visits(clock)
    app[_PUBLIC_REQUESTS] = Quota(MAX_PUBLIC_REQUESTS // 2, MAX_PUBLIC_REQUESTS)
    app[ERROR_FORMS][f"{paths.HUB_MIRROR}/"] = _error_response
    app.router.add_get(paths.HUB_MIRROR + "/{path:.+}", serve)
    app.router.add_post(paths.HUB_MIRROR + "/{path:.+}", serve)


async def identify(request: web.Request) -> Caller:
    """Return the sender of a request to the hub mirror, once this node's state is current.

    Raises `Unauthorized` unless the sender may use downloads, or the setting `public_mirror` is on.
    """
    principal = principal_of(request)
    is_user = principal.scope in ("downloads", "admin")
    if is_user:
        act_as(request, principal)
    elif not request.app[SERVICES].replica.state.settings.public_mirror:
        raise Unauthorized("hub_mirror.token_needed")
    await read_services(request)
    own_token = _OWN_TOKEN.fullmatch(request.headers.get("Authorization", ""))
    return Caller(is_user=is_user, own_token=own_token[1] if own_token else "")


@contextmanager
def slot_for(request: web.Request, caller: Caller) -> Iterator[None]:
    """Count a running request. Raises `Overloaded` at the limit, which callers without a token reach before users do."""
    with (
        client_limits.forwarding(request),
        nullcontext()
        if caller.is_user
        else request.app[_PUBLIC_REQUESTS].holding(request.remote, "request.many_requests"),
    ):
        yield


async def admitted(request: web.Request, caller: Caller, name: HubFolder | None) -> Caller:
    """Return the caller with the rights that it has for this repository. Raises `Unauthorized` if it has none."""
    if caller.is_user:
        return caller
    if name is None:
        raise Unauthorized("hub_mirror.not_public")
    await request.app[_PUBLIC_MODELS].require_public(name)
    return Caller()


@needs("public")
async def serve(request: web.Request) -> web.StreamResponse:
    """Answer a request below `/hf`."""
    caller = await identify(request)
    path = request.rel_url.raw_path.removeprefix(paths.HUB_MIRROR)
    route = parse_route(request.method, path, request.app[HUB_MIRROR].hub_client.hub)
    with slot_for(request, caller):
        if route.subject is not Subject.ACCOUNT:
            caller = await admitted(request, caller, route.name)
        elif not caller.own_token:
            raise Unauthorized("hub_mirror.no_account")
        try:
            if route.subject is Subject.FILE and route.name:
                return await _resolve(request, route.name, caller)
            return await _describe(request, route, caller)
        except HubRefusal as refusal:
            return await _refusal_response(request, route, refusal.answer)


# -- errors ---------------------------------------------------------------------------------------------------------


def _error_response(error: AriaClusterError) -> web.Response:
    """Return an error in the hub's form. Clients choose their exception by `X-Error-Code`, and print `X-Error-Message`."""
    causes = causes_in(error.message)
    for cause, hub_error in _HUB_ERRORS.items():
        if cause in causes:
            return _error(http_status_in(error.message) or 404, *hub_error)
    return _error(status_of(error), "", error.message)


def status_of(error: AriaClusterError) -> int:
    """Return the error's HTTP status if the client is at fault, or else one after which the client tries again."""
    return error.status if error.status in (400, 401, 403, 404, 405, 413) else 503


def _error(status: int, code: str, reason: str) -> web.Response:
    text = to_text(reason)
    headers = {"X-Error-Message": printable(text)} | ({"X-Error-Code": code} if code else {})
    return json_response({"error": text}, status=status, headers=headers)


def printable(text: str) -> str:
    """Return the text with only such characters as any header can have."""
    return re.sub(r"[^ -~]", "?", text)


def _no_entry(commit: Commit) -> web.Response:
    """Return the hub's 404 for a path that this commit doesn't have."""
    response = _error(404, "EntryNotFound", "failure.hub_path")
    # With this header, clients cache the fact that the commit has no such file.
    response.headers["X-Repo-Commit"] = commit.repository.revision
    return response


async def _refusal_response(request: web.Request, route: HubRoute, answer: Answer) -> web.Response:
    """Return an error of the hub, with the additions that clients of a mirror need."""
    # Clients recognize this error by the hub's address, unless it has a code.
    is_hidden = answer.status == 401 and not answer.error_code and route.name is not None
    code = "RepoNotFound" if is_hidden else answer.error_code
    # The hub advises to log in, which doesn't help where the client's token must be one of the cluster.
    if not principal_of(request).is_local_user and code in ("GatedRepo", "RepoNotFound"):
        return _error(answer.status, code, "hub_mirror.gated" if code == "GatedRepo" else "hub_mirror.no_repository")
    response = await _passed_response(request, route, answer)
    if code:
        response.headers["X-Error-Code"] = printable(code)
    return response


# -- descriptions ---------------------------------------------------------------------------------------------------


async def _describe(request: web.Request, route: HubRoute, caller: Caller) -> web.StreamResponse:
    """Pass a request on to the hub. Without the hub, answer those that a download needs from a stored commit."""
    hub_client, query = request.app[HUB_MIRROR].hub_client, request.rel_url.raw_query_string
    question = Question(
        method=request.method,
        url=hub_client.hub + (f"{route.path}?{query}" if query else route.path),
        hub=hub_client.hub,
        sender=_sender_for(route, caller),
        headers=tuple((name, printable(request.headers[name])) for name in _REQUEST_HEADERS if name in request.headers),
        body=await read_body(request, MAX_PATHS_BYTES) if request.method == "POST" else b"",
    )
    # A stored commit has no pages, so it can't continue those of the hub.
    if route.name is None or route.view not in STORED_VIEWS or "cursor" in request.query:
        return await _passed_response(request, route, await hub_client.ask(question))
    found = await request.app[HUB_MIRROR].catalog.describe(route.name, route.view, question, caller)
    if isinstance(found, Answer):
        return await _passed_response(request, route, found)
    if route.view == "raw":
        file = found.files.get(route.name.path)
        if file and (pointer := stored_answers.pointer_of(file)):
            return web.Response(body=pointer, content_type="text/plain")
        return await _resolve(request, route.name, caller)
    if route.view == "refs":
        return json_response(stored_answers.refs_of(found))
    if route.view == "paths-info":
        is_json = request.content_type == "application/json"
        return json_response(await stored_answers.paths_info_of(found, question.body, is_json=is_json))
    if route.view == "tree":
        is_recursive = request.query.get("recursive", "").lower() in ("true", "1")
        items = await stored_answers.tree_of(found, route.name.path, is_recursive=is_recursive)
        return json_response(items) if items else _no_entry(found)
    return json_response(await stored_answers.info_of(found))


def _sender_for(route: HubRoute, caller: Caller) -> Caller:
    """Return the caller without the tokens that must not go with a request to this route."""
    if not route.takes_token:
        return Caller()
    return caller if route.takes_hf_token else Caller(own_token=caller.own_token)


async def _passed_response(request: web.Request, route: HubRoute, answer: Answer) -> web.Response:
    """Return the hub's answer, with its links led back through this node."""
    # Another mirror may pass on links that lead to Hugging Face itself.
    hubs = without_login(request.app[HUB_MIRROR].hub_client.hub), DEFAULT_HUB
    scheme = "https" if host_check.is_https(request.scheme, request.headers) else "http"
    mirror = f"{scheme}://{request.host}{paths.HUB_MIRROR}"
    headers = {name: printable(answer.headers[name]) for name in _ANSWER_HEADERS if name in answer.headers}
    if answer.location:
        headers["Location"] = paths.HUB_MIRROR + answer.location.removeprefix(hubs[0])
        return web.Response(status=answer.status, headers=headers)
    if next_link := next_link_in(answer.headers):
        headers["Link"] = f'<{mirror}{route.path}?{printable(split(next_link).query)}>; rel="next"'
    body = answer.body
    if route.subject is Subject.GIT_OBJECT:
        if request.method == "HEAD" and "Content-Length" in answer.headers:
            headers["Content-Length"] = answer.headers["Content-Length"]
    elif body and "json" in headers.get("Content-Type", ""):
        # The body counts against the client's memory while it waits for a thread.
        client_limits.take_body(request, len(body))
        body = await finish_in_thread(_json_for_client, body, hubs, mirror)
    return web.Response(status=answer.status, headers=headers, body=body)


def _json_for_client(body: bytes, hubs: tuple[str, ...], mirror: str) -> bytes:
    try:
        return msgspec.json.encode(for_client(msgspec.json.decode(body), hubs, mirror))
    except msgspec.MsgspecError, UnicodeError, RecursionError:
        raise Unavailable("listing.malformed") from None


# -- files ----------------------------------------------------------------------------------------------------------


async def _resolve(request: web.Request, name: HubFolder, caller: Caller) -> web.StreamResponse:
    """Send a file of a repository, which the cluster downloads if no node has it. A HEAD request only gets its headers."""
    visits = request.app[_VISITS]
    visit = visits.recall(request, caller)
    found = visit.found if visit else await request.app[HUB_MIRROR].catalog.find_file(name, caller)
    commit = found.commit
    if (file := commit.files.get(name.path)) is None:
        return _no_entry(commit)
    # A gated repository shows its digests only to those who may read it, so use those of the stored file.
    if not file.checksum and (places := await request.app[HUB_MIRROR].known.places_of(commit.repository, file)):
        file = places[0].entry

    size, headers = file.size or 0, _file_headers(commit, file)
    must_start_over = visit is not None and visit.got_wrong_bytes
    wanted = None if must_start_over else requested_range(request, size, [headers["ETag"]])
    response = file_response(wanted, size, headers)
    if request.method == "HEAD" or response.status == 416 or not size:
        visits.remember(request, caller, found, got_wrong_bytes=False)
        return response
    reading = Request(
        commit=commit,
        path=name.path,
        file=file,
        span=wanted or range(size),
        is_saved=bool(_DOWNLOAD_RANGE.fullmatch(request.headers.get("Range", ""))),
        may_download=may_start_download(request),
        caller=caller if found.needs_own_token else Caller(caller.is_user),
    )
    if error := await send_file(request, response, reading):
        visits.remember(request, caller, found, got_wrong_bytes=isinstance(error, WrongContent))
    return response


async def send_file(request: web.Request, response: web.StreamResponse, reading: Request) -> AriaClusterError | None:
    """Send the file. After an error in its middle, break the connection, so that the client notices, and return the error."""
    write_counted = counting_writer(request, response)

    async def write(data: bytes, task_id: str) -> None:
        await response.prepare(request)
        await write_counted(data, task_id)

    try:
        await request.app[HUB_MIRROR].send(reading, write)
    except AriaClusterError as error:
        if not response.prepared:
            raise
        log.info("file not sent completely", path=request.path, reason=error.detail)
        client_limits.abort_connection(request)
        return error
    return None


def _file_headers(commit: Commit, file: Entry) -> dict[str, str]:
    # Clients name a file in their cache after its ETag, so even one without a known digest needs its own.
    etag = f'"{oid_of(file) or sha256(file.url.encode()).hexdigest()}"'
    return file_headers(file.path.rpartition("/")[2], inline=False) | {
        "Accept-Ranges": "bytes",
        "ETag": etag,
        "X-Linked-Etag": etag,
        "X-Linked-Size": str(file.size),
        "X-Repo-Commit": commit.repository.revision,
    }
