"""Choose free TCP ports and listen on them."""

import contextlib
import socket
from collections.abc import Sequence

import msgspec
import structlog

from ariacluster.domain.errors import StartFailed
from ariacluster.host import sockets
from ariacluster.node_settings import Settings
from ariacluster.protocol.routes import DEFAULT_PORT, DEFAULT_TLS_PORT, DEFAULT_UI_PORT

log = structlog.get_logger()

BACKLOG = 512
"""Connections that may wait for `accept`, for example while the web app starts."""


class PortInUse(StartFailed):
    """Another program listens on the port."""


def listen(bind: str, port: int, purpose: str, flags: str = "--port or --peer-port") -> socket.socket:
    """Return a non-blocking socket that listens on `bind` and `port`.

    Raises `PortInUse`, or `StartFailed` for any other reason. In the error message, `purpose` names the socket, and `flags`
    names the options that choose another port.

    `::` listens on all IPv6 and IPv4 addresses, or on all IPv4 ones if the system has no IPv6. With IPv6, the address of an
    IPv4 peer reads `::ffff:192.0.2.1`.
    """
    try:
        if port and bind in ("0.0.0.0", "::"):
            # Windows and macOS would let both programs listen, and this machine's requests would go to the other one.
            socket.create_server(("127.0.0.1", port)).close()
        lacks_ipv6 = bind == "::" and not socket.has_dualstack_ipv6()
        listener = sockets.listen("0.0.0.0" if lacks_ipv6 else bind, port, BACKLOG)
    except OSError as error:
        if error.errno in sockets.PORT_IN_USE:
            raise PortInUse(
                f"Port {port} ({purpose}) is in use on {bind}. Stop the program that uses it, or choose another port with "
                f"{flags}."
            ) from None
        raise StartFailed(f"Can't listen on {bind} port {port} ({purpose}): {error.strerror or error}.") from None
    listener.setblocking(False)
    return listener


def local_host(bind: str) -> str:
    """Return the host for URLs with which programs on this machine reach a socket that listens on `bind`."""
    if bind in ("0.0.0.0", "::"):
        return "127.0.0.1"
    return f"[{bind}]" if ":" in bind else bind


def find_free_port(bind: str, candidates: Sequence[int], *, count: int = 1) -> int:
    """Return the first candidate that starts a run of `count` free ports. If there is none, return the first candidate."""
    for port in candidates:
        with contextlib.suppress(PortInUse):
            for number in range(port, port + count):
                listen(bind, number, "").close()
            return port
    return candidates[0]


def choose_ports(settings: Settings) -> Settings:
    """Return the settings with a free port for the API, if the user has chosen none."""
    if not settings.port:
        # Raft uses the port after the API's.
        ports = range(DEFAULT_PORT, DEFAULT_PORT + 100, 10)
        port = find_free_port(settings.bind, ports, count=1 if settings.peer_port else 2)
        settings = msgspec.structs.replace(settings, port=port)
    return settings


def check_torrent_port(settings: Settings) -> None:
    """Raise `StartFailed` if the user has chosen a port for BitTorrent that aria2 can't use.

    aria2 opens it only for its first torrent, and would then report a failed connection. It listens on all addresses.
    """
    if not (port := settings.torrent_port):
        return
    listen("::", port, "BitTorrent", "--torrent-port").close()
    if not settings.dht:
        return
    try:
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as trial:
            trial.bind(("0.0.0.0", port))
    except OSError as error:
        raise StartFailed(
            f"Can't use UDP port {port} (BitTorrent): {error.strerror}. Stop the program that uses it, or choose another port "
            "with --torrent-port."
        ) from None


def listen_for_https(settings: Settings) -> socket.socket:
    """Listen on the chosen port of the API over HTTPS, or on the first free default port. Raise `StartFailed`."""
    port = settings.tls_port or find_free_port(settings.bind, range(DEFAULT_TLS_PORT, DEFAULT_TLS_PORT + 10))
    return listen(settings.bind, port, "HTTPS", "--tls-port")


def listen_for_web_app(settings: Settings) -> socket.socket | None:
    """Listen on the chosen port of the web app, or on the first free default port.

    Returns None after a warning if that fails, because the node can download without the web app.
    """
    ports = [settings.ui_port] if settings.ui_port else range(DEFAULT_UI_PORT, DEFAULT_UI_PORT + 10)
    for port in ports:
        with contextlib.suppress(StartFailed):
            return listen(settings.bind, port, "web app")
    log.warning(
        "port of the web app not available, choose another with --ui-port", port=settings.ui_port or DEFAULT_UI_PORT
    )
    return None
