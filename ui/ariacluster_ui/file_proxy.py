"""Forward the files of downloads from the node to the browser. Often, a browser can reach only the web app's port."""

import re
from contextlib import AbstractAsyncContextManager, AsyncExitStack, suppress

from fastapi import Request
from nicegui import app
from starlette.middleware.gzip import GZipMiddleware
from starlette.responses import PlainTextResponse, Response, StreamingResponse
from starlette.types import Receive, Scope, Send

from ariacluster.client.transport import Stream
from ariacluster.domain.errors import AriaClusterError, NotFound
from ariacluster.protocol.browser_headers import forwarded_file_headers, forwarded_request_headers, full_task_id
from ariacluster_ui.i18n import translate
from ariacluster_ui.store import Store

FILES_URL = "/ui/files"


def add_routes(store: Store) -> None:
    """Add the route below `FILES_URL` at which browsers get files."""

    @app.api_route(FILES_URL + "/{path:path}", methods=["GET", "HEAD"])
    async def get_file(request: Request, path: str, inline: bool = False) -> Response:
        """Send one file if `path` is `TASK_ID/FILE_NUMBER`, or an archive of all files if it is `TASK_ID.zip`."""
        found = re.fullmatch(r"(?P<task>[^/]*)(?:/(?P<number>[0-9]{1,8})|\.zip)", path)
        try:
            if found is None:
                raise NotFound("request.path", path=f"{FILES_URL}/{path}")
            task = full_task_id(found["task"])
        except NotFound as error:
            return _error_response(error)
        if found["number"] is None:
            return FileResponse(store.client.open_archive(task, method=request.method), inline=False)
        headers = forwarded_request_headers(request.headers)
        file = store.client.open_file(task, int(found["number"]), method=request.method, headers=headers)
        return FileResponse(file, inline=inline)


class FileResponse(Response):
    """A response that streams a file from the node, only as fast as the browser reads it."""

    def __init__(self, file: AbstractAsyncContextManager[Stream], *, inline: bool) -> None:
        super().__init__()
        self._file = file
        self._inline = inline

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        # If the connection to the node breaks, the response ends too early, and the browser can resume the download.
        with suppress(AriaClusterError):
            async with AsyncExitStack() as stack:
                try:
                    file = await stack.enter_async_context(self._file)
                    headers = forwarded_file_headers(file.status, file.headers, inline=self._inline)
                except AriaClusterError as error:
                    await _error_response(error)(scope, receive, send)
                    return
                await StreamingResponse(file.blocks, file.status, headers)(scope, receive, send)


def _error_response(error: AriaClusterError) -> Response:
    """Return the error as text. A 500 of the node becomes 503, because the web app itself has not failed."""
    return PlainTextResponse(f"{translate(error.message)}\n", 503 if error.status == 500 else error.status)


class PageCompression(GZipMiddleware):
    """Gzip middleware that skips the files of downloads: they rarely shrink, and the browser needs their length."""

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope.get("path", "").startswith(FILES_URL):
            await self.app(scope, receive, send)
        else:
            await super().__call__(scope, receive, send)
