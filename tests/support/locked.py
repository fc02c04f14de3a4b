"""Run the end-to-end tests against locked clusters: `scripts/test --locked`.

Every `nodes.Node` then starts with `SETTINGS`. The tests stay as they are: aiohttp adds a token to their requests.
"""

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any
from unittest.mock import patch

import aiohttp

ENABLED = os.environ.get("TEST_LOCKED") == "1"

PASSWORD = "correct horse battery staple"
SETTINGS = {"ARIACLUSTER_PASSWORD": PASSWORD, "ARIACLUSTER_JOIN_SECRET": "vJ3kq8Zr1xWm5TfB7yHn0LcD9sGa2PeU6oRi4QtX"}

tokens: dict[int, Callable[[], str]] = {}
"""For the port of each node and web app, a function that returns an admin token."""


def token_for(port: int | None) -> str:
    """Return the token for the server at this port, or empty if it is no node or web app."""
    return tokens[port]() if port in tokens else ""


def with_token(port: int, request: bytes) -> bytes:
    """Return the bytes of a request to this port, with a token if the tests run locked."""
    header = f"\r\nAuthorization: Bearer {token_for(port)}\r\n".encode()
    return request.replace(b"\r\n", header, 1) if ENABLED else request


@contextmanager
def logged_in() -> Iterator[None]:
    """Add a token to the requests of all aiohttp sessions that are created in the block, unless they have a credential."""
    create = aiohttp.ClientSession.__init__

    async def add_token(request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType) -> aiohttp.ClientResponse:
        if not request.is_ssl() and (token := token_for(request.port)):  # with TLS, the test plays another node
            request.headers.setdefault("Authorization", f"Bearer {token}")
        return await send(request)

    def create_with_token(*arguments: Any, middlewares: Any = (), **options: Any) -> None:
        create(*arguments, middlewares=(*middlewares, add_token), **options)

    with patch.object(aiohttp.ClientSession, "__init__", create_with_token):
        yield
