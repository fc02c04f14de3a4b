"""The program `ariacluster-ui`: command line, port, and the start of the web app."""

import contextlib
import errno
import os
import signal
import socket
import sys
import threading
from pathlib import Path
from typing import Annotated
from urllib.parse import urlsplit

import msgspec
import platformdirs
import typer

from ariacluster.cli.command_groups import PROGRAM_NAME_VARIABLE, program
from ariacluster.client.address import LOCAL, URL_VARIABLE, configured_token, local_url
from ariacluster.domain.errors import InvalidInput, StartFailed
from ariacluster.domain.member import host_port
from ariacluster.protocol.allowed_networks import Admission
from ariacluster.protocol.https import ServerCertificate
from ariacluster.protocol.routes import DEFAULT_UI_PORT

DEFAULT_HOST = "::"

NICENESS = 3
"""The node's own work comes before that of the web app."""

SHUTDOWN_TIMEOUT_S = 4.0
"""After that, the process is ended by force."""

cli = program()


class Options(msgspec.Struct, frozen=True, kw_only=True):
    """Command line options. `urls`: nodes to follow, the first that answers."""

    urls: tuple[str, ...] = (LOCAL,)
    host: str = DEFAULT_HOST
    port: int | None = None
    storage: Path = Path()
    allowed_hosts: tuple[str, ...] = ()
    allowed_networks: tuple[str, ...] = ()
    certificate: ServerCertificate | None = None
    inherited_socket: int | None = None
    """File descriptor of a listening socket, from the node that started this process. It replaces `host` and `port`."""
    channel: int | None = None
    """File descriptor of a Unix socket, over which that node passes the connections that it has accepted meanwhile."""
    idle_timeout_s: float | None = None
    """Exit after this time without a visitor."""


@cli.command(epilog="Example: ariacluster ui --url http://nas:8000 --port 8090")
def ui(
    url: Annotated[
        list[str] | None,
        typer.Option(
            help="URL of a node. If there are several, the first that answers is used. Default: the node on this machine.",
            envvar=URL_VARIABLE,
            metavar="URL",
        ),
    ] = None,
    host: Annotated[
        str, typer.Option(help="Address to listen on; :: is all addresses.", metavar="ADDRESS")
    ] = DEFAULT_HOST,
    port: Annotated[int | None, typer.Option(help=f"Port. Default: {DEFAULT_UI_PORT}, or the next free one.")] = None,
    storage: Annotated[str, typer.Option(help="Folder for the web app's own data.", metavar="FOLDER")] = "",
    allow_host: Annotated[
        list[str] | None,
        typer.Option(help="Other host name of this machine, such as an alias.", metavar="NAME"),
    ] = None,
    allow_network: Annotated[
        list[str] | None,
        typer.Option(help="Additional network of browsers, such as 203.0.113.0/24.", metavar="NETWORK"),
    ] = None,
    tls_cert: Annotated[Path | None, typer.Option(help="Certificate chain (PEM) for HTTPS.", metavar="FILE")] = None,
    tls_key: Annotated[Path | None, typer.Option(help="Private key (PEM) of that certificate.", metavar="FILE")] = None,
    inherited_socket: Annotated[int | None, typer.Option("--socket", hidden=True)] = None,
    channel: Annotated[int | None, typer.Option(hidden=True)] = None,
    idle_timeout: Annotated[float | None, typer.Option(hidden=True)] = None,
) -> None:
    """Show the cluster in a browser, through any of its nodes.

    For a locked cluster on another machine, put an admin token in ARIACLUSTER_TOKEN.
    """
    options = parse_options(url, host, port, storage, allow_host, allow_network)
    if tls_cert and tls_key:
        certificate = ServerCertificate(tls_cert, tls_key, None if inherited_socket is None else options.storage, _warn)
        certificate.load_or_restore()
        options = msgspec.structs.replace(options, certificate=certificate)
    elif tls_cert or tls_key:
        raise StartFailed("HTTPS needs a certificate and its key. Set both --tls-cert and --tls-key.", field="tls_cert")
    run(
        msgspec.structs.replace(
            options, inherited_socket=inherited_socket, channel=channel, idle_timeout_s=idle_timeout
        )
    )


def _warn(text: str) -> None:
    """The node copies such a line to its log."""
    sys.stderr.write(f"warning: {text}\n")


def parse_options(
    urls: list[str] | None,
    host: str,
    port: int | None,
    storage: str,
    hosts: list[str] | None,
    networks: list[str] | None = None,
) -> Options:
    """Raises `StartFailed` for an invalid value."""
    for url in urls or []:
        if urlsplit(url).scheme not in ("http", "https") or not urlsplit(url).hostname:
            raise StartFailed(f"{url!r} is not the URL of a node. Use http://HOST:PORT.", field="url")
    if not 0 <= (port or 0) <= 65535:
        raise StartFailed("The port must be a number from 0 to 65535.", field="port")
    try:
        Admission(networks or [])
    except InvalidInput as error:
        raise StartFailed(error.detail, field="allow_network") from None
    return Options(
        urls=tuple(url.rstrip("/") for url in urls or [local_url()]),
        host=host,
        port=port,
        storage=Path(storage or Path(platformdirs.user_data_dir("ariacluster"), "ui")).expanduser().absolute(),
        allowed_hosts=tuple(name.lower() for name in hosts or []),
        allowed_networks=tuple(networks or []),
    )


def run(options: Options) -> None:
    """Run the web app until SIGTERM. Raises `StartFailed`."""
    if options.inherited_socket is None:
        token = configured_token(os.environ)
        listener = listen(options.host, options.port)
        address = host_port(
            "localhost" if options.host in ("::", "0.0.0.0") else options.host, listener.getsockname()[1]
        )
        scheme = "https" if options.certificate else "http"
        sys.stderr.write(f"Open {scheme}://{address} to see the cluster of {options.urls[0]}. Press Ctrl-C to stop.\n")
    else:
        listener = socket.socket(fileno=options.inherited_socket)
        token = sys.stdin.readline().strip()
        os.nice(NICENESS)
        threading.Thread(target=_end_with_parent, daemon=True).start()
    try:
        options.storage.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        # On a full disk, the user needs the web app to delete files.
        if error.errno not in (errno.ENOSPC, errno.EDQUOT):
            problem = f"Can't create the folder {options.storage}: {error.strerror}."
            raise StartFailed(problem, field="storage") from None
    # NiceGUI reads this when it is imported; without it, it writes to the working folder.
    os.environ["NICEGUI_STORAGE_PATH"] = str(options.storage)
    from ariacluster_ui.app import serve

    serve(
        options.urls,
        token,
        options.allowed_hosts,
        options.allowed_networks,
        listener,
        options.idle_timeout_s,
        options.certificate,
        options.channel,
    )


def listen(host: str, port: int | None) -> socket.socket:
    """Return a listening socket, for `::` on IPv6 and IPv4. Without a port, take the default or the next free one."""
    if port is None:
        for candidate in range(DEFAULT_UI_PORT, DEFAULT_UI_PORT + 20):
            with contextlib.suppress(StartFailed):
                return listen(host, candidate)
        port = DEFAULT_UI_PORT  # fails again, and says why
    try:
        if host == "::" and not socket.has_dualstack_ipv6():
            host = "0.0.0.0"
        family = socket.AF_INET6 if ":" in host else socket.AF_INET
        listener = socket.create_server((host, port), family=family, backlog=512, dualstack_ipv6=host == "::")
    except OSError as error:
        if error.errno == errno.EADDRINUSE:
            raise StartFailed(
                f"Port {port} (web app) is in use. Stop the program that uses it, or choose another port with --port.",
                field="port",
            ) from None
        raise StartFailed(f"Can't listen on {host} port {port}: {error.strerror or error}.", field="port") from None
    listener.setblocking(False)
    return listener


def _end_with_parent() -> None:
    """Wait until standard input closes. The node holds its other end, so it closes however the node ends."""
    while os.read(0, 4096):
        pass
    threading.Timer(SHUTDOWN_TIMEOUT_S, os._exit, [0]).start()
    os.kill(os.getpid(), signal.SIGTERM)


def main() -> None:
    try:
        cli(prog_name=os.environ.get(PROGRAM_NAME_VARIABLE, "ariacluster-ui"))
    except StartFailed as error:
        sys.stderr.write(f"error: {error.detail}\n")
        sys.exit(1)


if __name__ == "__main__":
    main()
