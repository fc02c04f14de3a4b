"""Handlers that show and change the cluster's settings, accept the keys of SFTP servers, and test notifications."""

from aiohttp import web

from ariacluster.domain.errors import Conflict
from ariacluster.domain.settings import ClusterSettings
from ariacluster.messages import to_text
from ariacluster.protocol import routes as paths
from ariacluster.protocol.requests import ServerKeysRequest, SettingsPatch
from ariacluster.protocol.task_resources import ServerKeysResult
from ariacluster_node.api.request_parsing import parse_body
from ariacluster_node.api.responses import json_response, read_response
from ariacluster_node.api.route_declarations import Routes
from ariacluster_node.api.services import read_services, write_services

routes = Routes()


@routes.operation("get", paths.SETTINGS, "Get the cluster settings", ClusterSettings)
async def show(request: web.Request) -> web.Response:
    """Return the cluster's settings, without the values of their secrets."""
    services = await read_services(request)
    return read_response(request, services.cluster_settings.show())


@routes.operation(
    "patch",
    paths.SETTINGS,
    "Change cluster settings",
    ClusterSettings,
    body=SettingsPatch,
    example={"strategy": "round_robin", "origin_limits": {"mirror.example.org": 4}},
    errors=(Conflict,),
)
async def change(request: web.Request) -> web.Response:
    """Change the settings that the body names, and return all settings."""
    patch = await parse_body(request, SettingsPatch)
    services = await write_services(request)
    return json_response(await services.cluster_settings.change(patch))


@routes.operation(
    "put",
    paths.SERVER_KEYS,
    "Accept the new key of an SFTP server, and retry the tasks that it has stopped",
    ServerKeysResult,
    body=ServerKeysRequest,
    example={"server": "sftp://example.com", "fingerprints": ["SHA256:uNiVztksCsDhcc0u9e8BujQXVUpKZIDTMczCvj3tD2s"]},
    errors=(Conflict,),
)
async def accept_server_keys(request: web.Request) -> web.Response:
    """Replace the keys of an SFTP server."""
    body = await parse_body(request, ServerKeysRequest)
    services = await write_services(request)
    return json_response(await services.known_keys.accept(body.server, body.fingerprints))


@routes.operation("post", paths.NOTIFICATIONS_TEST, "Send a test notification", dict[str, str], errors=(Conflict,))
async def send_test_notification(request: web.Request) -> web.Response:
    """Send a test message to the targets in the setting `notify`."""
    services = await write_services(request)
    await services.notifications.send_test()
    return json_response({"message": to_text("notify.sent")})
