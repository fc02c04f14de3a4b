"""Web seed for the padding files of torrents (BEP 47).

aria2 doesn't know that they hold only zeros. Real web seeds don't have them, so it could never complete their pieces.
"""

import asyncio
import socket

from aiohttp import web

HOST = "padding.invalid"
"""The egress proxy connects this name to the server."""

_ZEROS = bytes(64 * 1024)


def url_of(size: int) -> str:
    return f"http://{HOST}/{size}"


async def serve() -> web.AppRunner:
    """Start the server. It has no port, which other programs could use: see `connect`."""
    app = web.Application()
    app.router.add_get("/{size:[0-9]{1,9}}", _send_zeros)
    runner = web.AppRunner(app, access_log=None, shutdown_timeout=0.1, handler_cancellation=True)
    await runner.setup()
    return runner


async def connect(runner: web.AppRunner) -> socket.socket:
    """Return a new connection to the server."""
    assert runner.server is not None
    client, server = socket.socketpair()
    try:
        await asyncio.get_running_loop().connect_accepted_socket(runner.server, server)
    except BaseException:
        client.close()
        raise
    return client


async def _send_zeros(request: web.Request) -> web.StreamResponse:
    size = int(request.match_info["size"])
    start, stop, _ = request.http_range.indices(size)
    response = web.StreamResponse(status=206, headers={"Content-Range": f"bytes {start}-{stop - 1}/{size}"})
    response.content_length = stop - start
    await response.prepare(request)
    for at in range(start, stop, len(_ZEROS)):
        await response.write(_ZEROS[: stop - at])
    return response
