"""Serve the hub's GGUF models to `ollama pull`, which reads them from a registry below `/v2`.

Source: the OCI Distribution Specification. Older versions of llama.cpp ask for the same manifests below `/hf`.
"""

from aiohttp import web

from ariacluster.domain.errors import AriaClusterError, InvalidInput
from ariacluster.domain.hub_links import HubFolder, parse_link
from ariacluster.messages import to_text
from ariacluster.protocol import routes as paths
from ariacluster.protocol.browser_headers import file_headers
from ariacluster_node.api.files import file_response, requested_range
from ariacluster_node.api.request_guard import may_start_download
from ariacluster_node.api.route_declarations import needs
from ariacluster_node.extras.hub_mirror.file_reads import Request
from ariacluster_node.extras.hub_mirror.hub_client import Caller, HubRefusal
from ariacluster_node.extras.hub_mirror.ollama_manifests import MEDIA_TYPE, OllamaManifests, weights_of
from ariacluster_node.extras.hub_mirror.routes import (
    HUB_MIRROR,
    admitted,
    identify,
    printable,
    send_file,
    slot_for,
    status_of,
)

MAX_REASON_BYTES = 500
"""Ollama prints so much of an error of the hub."""

_MANIFESTS: web.AppKey[OllamaManifests] = web.AppKey("ollama_manifests", OllamaManifests)

_REPOSITORY = paths.OLLAMA_REGISTRY + r"/{owner:\w[\w.-]*}/{name:\w[\w.-]*}"
_MANIFEST = _REPOSITORY + r"/manifests/{tag:[A-Za-z0-9_][A-Za-z0-9_.-]*}"
_BLOB = _REPOSITORY + "/blobs/{digest}"


def add_routes(app: web.Application, manifests: OllamaManifests) -> None:
    """Add the routes to `app`. They also need the services of `hub_mirror.add_routes`."""
    app[_MANIFESTS] = manifests
    for path in (_MANIFEST, _BLOB, paths.HUB_MIRROR + _MANIFEST):
        app.router.add_get(path, serve)


@needs("public")
async def serve(request: web.Request) -> web.StreamResponse:
    """Send a manifest or a blob."""
    try:
        caller, name = await identify(request), _repository_of(request)
        with slot_for(request, caller):
            caller = await admitted(request, caller, name)
            if "digest" in request.match_info:
                # Ollama has no token of Hugging Face, and a blob that needs one could not be kept.
                return await _blob(request, name, Caller(caller.is_user))
            tag, user_agent = request.match_info["tag"], printable(request.headers.get("User-Agent", ""))
            commit = await request.app[_MANIFESTS].manifest(name, tag, user_agent, caller)
            if request.method == "GET" and may_start_download(request):
                await request.app[_MANIFESTS].keep_if_at_home(commit, caller)
            return web.Response(body=commit.manifest.encode(), content_type=MEDIA_TYPE)
    except HubRefusal as refusal:
        if refusal.is_denial:
            return _error(refusal.answer.status, to_text("hub_mirror.not_for_ollama"))
        return _error(refusal.answer.status, refusal.answer.body[:MAX_REASON_BYTES].decode(errors="replace"))
    except AriaClusterError as error:
        return _error(status_of(error), error.detail)


def _error(status: int, text: str) -> web.Response:
    """Return an error as plain text, which Ollama prints. After status 401, it would try to log in instead."""
    return web.Response(status=403 if status == 401 else status, text=text)


def _repository_of(request: web.Request) -> HubFolder:
    """Return the repository that the request names, at its main branch. Raises `InvalidInput`."""
    owner, name = request.match_info["owner"], request.match_info["name"]
    if owner.lower() == "library":
        raise InvalidInput("hub_mirror.ollama_library", host=request.host)
    return parse_link(f"hf://models/{owner}/{name}", request.app[HUB_MIRROR].hub_client.hub)


async def _blob(request: web.Request, name: HubFolder, caller: Caller) -> web.StreamResponse:
    digest = request.match_info["digest"]
    commit, path = await request.app[_MANIFESTS].find_blob(name, digest, caller)
    file = commit.files[path]
    # Ollama reads a blob in ranges at the address that `Location` names, and fails without that header.
    headers = file_headers(path.rpartition("/")[2], inline=False) | {
        "Accept-Ranges": "bytes",
        "Docker-Content-Digest": digest,
        "Location": request.rel_url.raw_path,
    }
    size = file.size or 0
    wanted = requested_range(request, size, [])
    response = file_response(wanted, size, headers)
    if request.method == "GET" and response.status != 416 and size:
        # Ollama saves all ranges, so none of them is a look that could come from the hub.
        reading = Request(
            commit=commit,
            path=path,
            file=file,
            span=wanted or range(size),
            is_saved=True,
            may_download=may_start_download(request),
            caller=caller,
        )
        if reading.may_download and reading.span.start == 0 and file == weights_of(commit):
            await request.app[_MANIFESTS].keep(commit, caller)
        await send_file(request, response, reading)
    return response
