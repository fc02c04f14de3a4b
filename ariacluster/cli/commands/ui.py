"""`ui`: print and open a one-time link that logs a browser in to the web app."""

import asyncio
import ipaddress
import os
import socket
from collections.abc import Callable, Mapping
from urllib.parse import SplitResult, urlsplit

import msgspec
import typer
from rich.text import Text

from ariacluster.cli.output import Output
from ariacluster.cli.safe_text import plain
from ariacluster.cli.typer_setup import Invocation, command
from ariacluster.client import local_nodes
from ariacluster.client.address import locate
from ariacluster.client.client import NodeClient
from ariacluster.domain.errors import AriaClusterError
from ariacluster.domain.member import host_port
from ariacluster.host import terminal


def add_to(app: typer.Typer) -> None:
    """Register the command `ui`."""
    command(app, "ui", examples=["ariacluster ui"])(ui)


async def ui(invocation: Invocation) -> None:
    """Open the web app, with a link that logs you in once.

    The link also works on another device, which then needs no code. Over SSH, or for a node that isn't your own on this
    machine, this only prints the link.
    """
    output = invocation.output
    node_url, owner_token = await asyncio.to_thread(local_nodes.owner_access, locate(invocation.url_option, os.environ))
    async with NodeClient(node_url, token=owner_token) if owner_token else invocation.client() as client:
        link = await client.create_login_link()
    # The link is opened only for this user's own node. Any other server, such as another user's at the default port, could
    # answer with a link of its choice.
    opener = find_opener(os.environ) if owner_token and output.for_people else None
    bind = await asyncio.to_thread(_bind_address, node_url) if owner_token else ""
    url = reachable_url(link.url, bind, os.environ, opens_here=opener is not None)
    if not output.for_people:
        output.document(msgspec.structs.replace(link, url=url))
        return
    output.sentence(Text(plain(url)))
    output.note("This link works once, within five minutes. It gives full access, so keep it to yourself.")
    if opener is None or not await asyncio.to_thread(opener, await _address_to_open(url, node_url)):
        _explain_address(output, url)


async def _address_to_open(link: str, node_url: str) -> str:
    """Return the web app's address without the link's secret if the user's browser gets in without it; else the link.

    Other users of the machine can read a browser's command line, and could use the link first.
    """
    parts = urlsplit(link)
    if not _is_loopback(parts):
        return link
    try:
        async with NodeClient(node_url) as without_token:
            await without_token.settings()
    except AriaClusterError:
        return link
    return f"{parts.scheme}://{parts.netloc}/"


def _is_loopback(url: SplitResult) -> bool:
    return url.hostname in ("localhost", "::1") or str(url.hostname).startswith("127.")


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
    if _is_loopback(parts):
        tunnel = f"ssh -L {parts.port}:{parts.netloc} {socket.gethostname()}"
        output.note(f"Open it in a browser on this machine. On another one, first run `{tunnel}` there.")
    else:
        output.note(
            f"Open it in a browser. If you use another address for the web app, put that in place of {parts.scheme}://{parts.netloc}."
        )
