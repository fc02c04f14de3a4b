"""The headers that tell browsers to restrict our pages, for example never to show them in a frame of another site."""

from starlette.datastructures import MutableHeaders
from starlette.types import Message, Send

from ariacluster.protocol.browser_headers import SECURITY_HEADERS

PAGE_POLICY = "frame-ancestors 'none'; object-src 'none'; base-uri 'none'"
"""The Content-Security-Policy of HTML pages. A stricter policy breaks NiceGUI, which evaluates code from the server."""


def with_security_headers(send: Send) -> Send:
    """Return an ASGI `send` that adds to a response each security header that it doesn't have yet."""

    async def send_with_headers(message: Message) -> None:
        if message["type"] == "http.response.start":
            headers = MutableHeaders(raw=list(message.get("headers", [])))
            # Only our own pages are HTML: the file of a download is never sent with this type.
            if headers.get("Content-Type", "").startswith("text/html"):
                headers.setdefault("Content-Security-Policy", PAGE_POLICY)
            for name, value in SECURITY_HEADERS.items():
                headers.setdefault(name, value)
            message["headers"] = headers.raw
        await send(message)

    return send_with_headers
