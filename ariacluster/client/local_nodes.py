"""Register the nodes that run on this machine, so that other programs find them on any port.

Each node writes a file into a runtime folder and removes it when it stops. A second file has the owner's token, and only
the node's user can read it. The data folder has both, too, for programs that don't see the same runtime folder.
"""

import contextlib
import hashlib
import ipaddress
import os
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Annotated, Any, NamedTuple
from urllib.parse import urlsplit

import msgspec
import platformdirs

from ariacluster.domain.member import host_port
from ariacluster.host import files, local_sockets, runtime_files

NODE_FILE = "running.json"
"""The file in a node's data folder that holds its `RunningNode`."""

TOKEN_FILE = "owner-token"
"""The file in a node's data folder that holds its owner token."""


class RunningNode(msgspec.Struct, frozen=True, kw_only=True):
    """A running node: its process, its URL for programs on this machine, and its settings."""

    pid: Annotated[int, msgspec.Meta(ge=1)]
    name: str
    url: str
    settings: dict[str, Any] = {}


class _OwnNode(NamedTuple):
    """The HTTP URL and the owner token of a node that this user runs on this machine. Both are empty if there is none."""

    url: str = ""
    token: str = ""


@contextlib.contextmanager
def registered(node: RunningNode, owner_token: str = "") -> Iterator[None]:
    """Announce the node and its owner token in the runtime folder for the length of the block.

    If the folder isn't writable, nothing is announced, and users have to give the node's address to other programs.
    """
    file = runtime_files.runtime_folder() / f"{node.pid}.json"
    with contextlib.suppress(OSError):
        runtime_files.create_runtime_folder()
        # An old token file is deleted rather than reused, because other users might be able to read it.
        file.with_suffix(".token").unlink(missing_ok=True)
        descriptor = files.open_file(file.with_suffix(".token"), os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
        with open(descriptor, "w", encoding="utf-8") as private:
            private.write(owner_token)
        temporary = file.with_suffix(".tmp")
        temporary.write_bytes(msgspec.json.encode(node))
        # The file is made readable despite the umask, so that other users can find the system service.
        temporary.chmod(0o644)
        files.replace(temporary, file)
    try:
        yield
    finally:
        for path in (file, file.with_suffix(".token")):
            with contextlib.suppress(OSError):
                path.unlink()


@contextlib.contextmanager
def registered_in(data_folder: Path, node: RunningNode, owner_token: str) -> Iterator[None]:
    """Announce the node in its data folder for the length of the block. `TOKEN_FILE` must already be there."""
    with contextlib.suppress(OSError):
        (data_folder / NODE_FILE).touch(0o600)
        (data_folder / NODE_FILE).write_bytes(msgspec.json.encode(node))
    # The files outlive a reboot, and may belong to a node in a container. On Linux, only the mark shows that this
    # node still runs, and has the port on this machine's network.
    with marked(owner_token, urlsplit(node.url).port or 0):
        yield


def marked(cluster: str, port: int) -> contextlib.AbstractContextManager[None]:
    """Hold a mark for the length of the block, as a sign that a node of the cluster has this port.

    Other users and containers in the same network can see the mark, but not the runtime folder. Only Linux has marks.
    `cluster` is the cluster's name, or the owner token to identify a single node.
    """
    return local_sockets.marked(_mark_of(cluster, port))


def is_marked(cluster: str, port: int) -> bool:
    """Return whether a running node holds the mark that `marked` creates for this cluster and port."""
    return bool(local_sockets.is_marked(_mark_of(cluster, port)))


def _mark_of(cluster: str, port: int) -> str:
    return f"ariacluster/{hashlib.sha256(cluster.encode()).hexdigest()}/{port}"


def running() -> list[RunningNode]:
    """Return the nodes on this machine, sorted by address."""
    return sorted(_running().values(), key=lambda node: (len(node.url), node.url))


def _find_own_node(source: str, address: str, port: int) -> _OwnNode:
    """Find this user's node at the other end of a connection from `source` to `address` and `port` (HTTP or HTTPS)."""
    ip = ipaddress.ip_address(address)
    if not ip.is_loopback and source != address:
        return _OwnNode()  # The connection leads to another machine.
    for token_file, node in _running().items():
        with contextlib.suppress(OSError, ValueError):
            url = urlsplit(node.url)
            if port not in (url.port, node.settings.get("tls_port")):
                continue
            wildcards = ("::", "0.0.0.0") if ip.version == 4 else ("::",)
            if node.settings.get("bind") in wildcards or url.hostname == address:
                return _OwnNode(f"http://{host_port(address, url.port or port)}", token_file.read_text("utf-8"))
    return _OwnNode()


def owner_access(url: str) -> tuple[str, str]:
    """Return the URL to use instead of `url`, and the owner token to send there. This blocks on DNS and files.

    The URL has the node's IP address, because a name such as `localhost` may also lead to another program. If `url` is not that
    of a node of this user on this machine, it is returned with an empty token.
    """
    parts, addresses = urlsplit(url), []
    default_port = 443 if parts.scheme == "https" else 80
    with contextlib.suppress(OSError, ValueError):
        if _running():
            addresses = socket.getaddrinfo(parts.hostname, parts.port or default_port, type=socket.SOCK_DGRAM)
    for family, kind, _, _, target in addresses:
        with contextlib.suppress(OSError), socket.socket(family, kind) as probe:
            probe.connect(target)  # Connecting a UDP socket sends nothing, but chooses the source address.
            address, port = probe.getpeername()[:2]
            node_url, token = _find_own_node(probe.getsockname()[0], address, port)
            if token:
                return node_url, token
    return url, ""


def _running() -> dict[Path, RunningNode]:
    """Return the running nodes of this machine, each under the path of the file with its owner token."""
    found: dict[Path, RunningNode] = {}
    for folder in runtime_files.trusted_folders():
        with contextlib.suppress(OSError):
            found |= {file.with_suffix(".token"): node for file in folder.glob("*.json") if (node := _read(file))}
    with contextlib.suppress(OSError, ValueError, RuntimeError):
        data = Path(os.environ.get("ARIACLUSTER_DATA") or platformdirs.user_data_dir("ariacluster")).expanduser()
        node = _read(data / NODE_FILE)
        if node and not _lacks_mark(node, (data / TOKEN_FILE).read_text("utf-8")):
            return {data / TOKEN_FILE: node} | {file: other for file, other in found.items() if other != node}
    return found


def _lacks_mark(node: RunningNode, owner_token: str) -> bool:
    """Return whether the system has marks, but this node doesn't hold its own."""
    return local_sockets.is_marked(_mark_of(owner_token, urlsplit(node.url).port or 0)) is False


def _read(file: Path) -> RunningNode | None:
    """Return the node that a file describes, or None if its process has ended or the file is invalid."""
    try:
        node = msgspec.json.decode(file.read_bytes(), type=RunningNode)
        return node if runtime_files.writer_runs(file, node.pid) else None
    except OSError, msgspec.MsgspecError:
        return None
