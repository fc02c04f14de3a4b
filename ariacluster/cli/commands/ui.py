"""`ui`: print and open a one-time link that logs a browser in to the web app as the node's owner."""

import asyncio
import ipaddress
import os
import socket
from collections.abc import Callable, Mapping
from urllib.parse import urlsplit

import msgspec
import typer
from rich.text import Text

from ariacluster.cli.output import Output
from ariacluster.cli.safe_text import plain
from ariacluster.cli.typer_setup import Invocation, command
from ariacluster.client import local_nodes
from ariacluster.client.address import configured_token, locate
from ariacluster.client.client import NodeClient
from ariacluster.domain.causes import Cause, cause_of
from ariacluster.domain.errors import Forbidden, Unauthorized
from ariacluster.domain.member import host_port
from ariacluster.host import terminal
from ariacluster.protocol.lock import LoginLinkResource


def add_to(app: typer.Typer) -> None:
    """Register the command `ui`."""
    command(app, "ui", examples=["ariacluster ui"])(ui)


async def ui(invocation: Invocation) -> None:
    """Open the web app as the owner, with a link that works once.

    An owner can lock, join and recover the cluster there. In a locked cluster, the link logs you in. Run this on the node's
    machine, as the user who runs the node, or with sudo for the system service. Over SSH, it only prints the link.
    """
    output = invocation.output
    node_url, owner_token = await asyncio.to_thread(local_nodes.owner_access, locate(invocation.url_option, os.environ))
    link = await _create_link(node_url, owner_token or configured_token(os.environ))
    # The link is opened only for this user's own node. Any other server, such as another user's at the default port, could
    # answer with a link of its choice.
    opener = find_opener(os.environ) if owner_token and output.for_people else None
    bind = await asyncio.to_thread(_bind_address, node_url)
    url = reachable_url(link.url, bind, os.environ, opens_here=opener is not None)
    if not output.for_people:
        output.document(msgspec.structs.replace(link, url=url))
        return
    output.sentence(Text(plain(url)))
    output.note("This link works once, within five minutes. It gives full access, so keep it to yourself.")
    if opener is None or not await asyncio.to_thread(opener, url):
        _explain_address(output, url)


async def _create_link(node_url: str, token: str) -> LoginLinkResource:
    try:
        async with NodeClient(node_url, token=token) as client:
            return await client.create_login_link()
    except (Forbidden, Unauthorized) as error:
        if cause_of(error.message) not in (Cause.TOKEN_NEEDED, Cause.NOT_PERMITTED):
            raise
        raise Forbidden(
            f"You are not the owner of the node at {node_url}. Run `ariacluster ui` on its machine, as the user who runs the "
            "node, or with sudo for the system service. If the node has its own data folder, set ARIACLUSTER_DATA to it. "
            f"To use the web app as a visitor, open {node_url} in a browser."
        ) from None


def _bind_address(node_url: str) -> str:
    """Return the address on which the local node at this URL listens; empty if it is unknown. This blocks on reading files."""
    for node in local_nodes.running():
        if urlsplit(node.url).port == urlsplit(node_url).port:
            return str(node.settings.get("bind", ""))
    return ""


def reachable_url(url: str, bind: str, environ: Mapping[str, str], *, opens_here: bool) -> str:
    """Return the link with the host that suits the user's browser best. `url` has the node's address on the LAN."""
    parts = urlsplit(url)
    # The host must stay with HTTPS, whose certificate covers only its own names, and if the node listens on one address only.
    if parts.scheme == "https" or bind not in ("0.0.0.0", "::"):
        return url
    host = "localhost" if opens_here else _ssh_server_address(environ, with_ipv6=bind == "::")
    if not host:
        return url
    return parts._replace(netloc=host_port(host, parts.port or 80)).geturl()


def _ssh_server_address(environ: Mapping[str, str], *, with_ipv6: bool) -> str:
    """Return the address at which the user has reached this machine, such as that of a VPN; empty if no browser can use it."""
    try:
        _client, _client_port, server, _server_port = environ.get("SSH_CONNECTION", "").split()
        address = ipaddress.ip_address(server.removeprefix("::ffff:"))
    except ValueError:
        return ""
    if address.is_loopback or address.is_link_local or (address.version == 6 and not with_ipv6):
        return ""
    return str(address)


def find_opener(environ: Mapping[str, str]) -> Callable[[str], bool] | None:
    """Return the function that opens a link on the user's own desktop, or None if there is none."""
    is_remote = "SSH_CONNECTION" in environ or "SSH_TTY" in environ
    # With sudo, the browser would run as root.
    if is_remote or "SUDO_USER" in environ:
        return None
    return terminal.find_opener(environ)


def _explain_address(output: Output, url: str) -> None:
    """Tell the user how to open the link by hand, such as through an SSH tunnel if it is a loopback address."""
    parts = urlsplit(url)
    if parts.hostname in ("localhost", "::1") or str(parts.hostname).startswith("127."):
        tunnel = f"ssh -L {parts.port}:{parts.netloc} {socket.gethostname()}"
        output.note(f"Open it in a browser on this machine. On another one, first run `{tunnel}` there.")
    else:
        output.note(
            f"Open it in a browser. If you use another address for the web app, put that in place of {parts.scheme}://{parts.netloc}."
        )
