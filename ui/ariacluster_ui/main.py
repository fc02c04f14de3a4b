"""The web app's process. Only a node starts it; `webapp_process.py` of the node has the other side."""

import argparse
import errno
import os
import signal
import socket
import sys
import threading
from pathlib import Path

import msgspec

from ariacluster.domain.errors import StartFailed
from ariacluster.protocol.https import ServerCertificate

NICENESS = 3
"""The node's own work comes before that of the web app."""

SHUTDOWN_TIMEOUT_S = 4.0
"""After that, the process is ended by force."""


class Options(msgspec.Struct, frozen=True, kw_only=True):
    """The things that the node tells its web app."""

    url: str
    """That of the node's API."""
    token: str
    """The node's owner token; see `Store`."""
    listener: socket.socket
    storage: Path
    """A folder for NiceGUI, and for the last certificate that worked."""
    allowed_hosts: tuple[str, ...] = ()
    allowed_networks: tuple[str, ...] = ()
    certificate: ServerCertificate | None = None
    channel: int | None = None
    """File descriptor of a Unix socket, over which the node passes the connections that it has accepted meanwhile."""
    idle_timeout_s: float | None = None
    """Exit after this time without a visitor."""


def read_options() -> Options:
    """Read the command line, and the token from standard input. Raises `StartFailed` if there is no usable certificate."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--url", required=True)
    parser.add_argument("--socket", type=int, required=True)
    parser.add_argument("--channel", type=int, required=True)
    parser.add_argument("--storage", type=Path, required=True)
    parser.add_argument("--idle-timeout", type=float, required=True)
    parser.add_argument("--allow-host", type=str.lower, action="append", default=[])
    parser.add_argument("--allow-network", action="append", default=[])
    parser.add_argument("--tls-cert", type=Path)
    parser.add_argument("--tls-key", type=Path)
    arguments = parser.parse_args()
    storage = arguments.storage.absolute()
    certificate = None
    if arguments.tls_cert:
        certificate = ServerCertificate(arguments.tls_cert, arguments.tls_key, storage, _warn)
        certificate.load_or_restore()
    return Options(
        url=arguments.url,
        token=sys.stdin.readline().strip(),
        listener=socket.socket(fileno=arguments.socket),
        storage=storage,
        allowed_hosts=tuple(arguments.allow_host),
        allowed_networks=tuple(arguments.allow_network),
        certificate=certificate,
        channel=arguments.channel,
        idle_timeout_s=arguments.idle_timeout,
    )


def _warn(text: str) -> None:
    """The node copies such a line to its log."""
    sys.stderr.write(f"warning: {text}\n")


def run(options: Options) -> None:
    """Run the web app until SIGTERM. Raises `StartFailed`."""
    try:
        options.storage.mkdir(parents=True, exist_ok=True)
    except OSError as error:
        # On a full disk, the user needs the web app to delete files.
        if error.errno not in (errno.ENOSPC, errno.EDQUOT):
            raise StartFailed(f"Can't create the folder {options.storage}: {error.strerror}.") from None
    # NiceGUI reads this when it is imported; without it, it writes to the working folder.
    os.environ["NICEGUI_STORAGE_PATH"] = str(options.storage)
    from ariacluster_ui.app import serve

    serve(
        options.url,
        options.token,
        options.allowed_hosts,
        options.allowed_networks,
        options.listener,
        options.idle_timeout_s,
        options.certificate,
        options.channel,
    )


def _end_with_parent() -> None:
    """Wait until standard input closes. The node holds its other end, so it closes however the node ends."""
    while os.read(0, 4096):
        pass
    threading.Timer(SHUTDOWN_TIMEOUT_S, os._exit, [0]).start()
    os.kill(os.getpid(), signal.SIGTERM)


def main() -> None:
    try:
        options = read_options()
        os.nice(NICENESS)
        threading.Thread(target=_end_with_parent, daemon=True).start()
        run(options)
    except StartFailed as error:
        sys.stderr.write(f"error: {error.detail}\n")
        sys.exit(1)


if __name__ == "__main__":
    main()
