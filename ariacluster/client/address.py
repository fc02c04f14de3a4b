"""Choose the node that a client connects to, and the token that it sends.

The node is the one given by `--url`, else by `$ARIACLUSTER_URL`, else the one on this machine.
"""

from collections.abc import Mapping
from ipaddress import IPv6Address
from urllib.parse import quote, urlsplit

import aiohttp

from ariacluster.client import local_nodes
from ariacluster.domain.errors import InvalidInput
from ariacluster.protocol import routes

URL_VARIABLE = "ARIACLUSTER_URL"
TOKEN_VARIABLE = "ARIACLUSTER_TOKEN"
LOCAL = f"http://127.0.0.1:{routes.DEFAULT_PORT}"


MAX_TOKEN_CHARS = 256
"""The length at which a token is cut before it is sent. Valid tokens and sessions are far shorter."""

CONNECT_TIMEOUT_S = 1.0
"""Seconds that `is_node` waits for an answer. On a LAN, a node answers within milliseconds."""


def locate(url_option: str | None, environ: Mapping[str, str]) -> str:
    """Return the base URL of the node, without a trailing slash. Raises `InvalidInput` for an invalid address."""
    return configured_url(url_option, environ) or local_url()


def configured_token(environ: Mapping[str, str]) -> str:
    """Return the token given by the environment, or an empty string."""
    return environ.get(TOKEN_VARIABLE, "").strip()


def bearer_header(token: str) -> dict[str, str]:
    """Return the `Authorization` header for a token, or no header if the token is empty.

    The token is percent-encoded. That changes no valid token, and keeps any other text from breaking the request.
    """
    return {"Authorization": f"Bearer {quote(token[:MAX_TOKEN_CHARS], errors='replace')}"} if token else {}


def local_url() -> str:
    """Return the URL of the node on this machine.

    If no node has registered, return the default port on loopback: a node in a container may listen there.
    """
    nodes = local_nodes.running()
    return nodes[0].url if nodes else LOCAL


def configured_url(url_option: str | None, environ: Mapping[str, str]) -> str | None:
    """Return the URL given by `--url` or `$ARIACLUSTER_URL`, or None if neither is set."""
    if url_option is not None:
        return normalize(url_option, field="--url")
    if environ.get(URL_VARIABLE):
        return normalize(environ[URL_VARIABLE], field=URL_VARIABLE)
    return None


async def is_node(url: str) -> bool:
    """Return whether a node answers at an address such as `http://127.0.0.1:8000`. Other programs use port 8000, too."""
    try:
        async with (
            aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=CONNECT_TIMEOUT_S)) as session,
            session.get(f"{url}{routes.LIVEZ}", allow_redirects=False) as response,
        ):
            return response.headers.get("Server") == routes.SERVER_NAME
    except aiohttp.ClientError, OSError, ValueError:
        return False


def normalize(address: str, *, field: str) -> str:
    """Return the base URL for `nas`, `nas:8000`, `[fe80::1]:8000`, `::1` or a URL. Default port: 8000.

    A URL with a scheme keeps the port of the scheme: http://nas is port 80, as the node may be behind a proxy.
    """
    text = address.strip()
    has_scheme = "://" in text
    if not has_scheme and _is_ipv6(text):
        text = f"[{text}]"
    try:
        parts = urlsplit(text if has_scheme else f"http://{text}")
        host, port = parts.hostname, parts.port
    except ValueError:
        host, port, parts = None, None, urlsplit("")
    if (
        not host
        or not text.isprintable()
        or " " in text
        or parts.scheme not in ("http", "https")
        or parts.query
        or parts.fragment
        or port == 0
    ):
        raise InvalidInput("client.address", field=field)
    netloc = parts.netloc
    if not has_scheme and port is None:
        netloc = f"{netloc.rstrip(':')}:{routes.DEFAULT_PORT}"
    return f"{parts.scheme}://{netloc}{parts.path.rstrip('/')}"


def _is_ipv6(text: str) -> bool:
    try:
        IPv6Address(text)
    except ValueError:
        return False
    return True
