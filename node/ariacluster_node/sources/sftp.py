"""List SFTP folders. Import this module only when it is needed: asyncssh takes 0.2 s and several MB."""

import asyncio
import hashlib
import logging
import os
import socket
from contextlib import ExitStack, suppress
from functools import partial
from urllib.parse import unquote_to_bytes

import asyncssh
from asyncssh.constants import FILEXFER_TYPE_DIRECTORY as FOLDER
from asyncssh.constants import FILEXFER_TYPE_REGULAR as FILE
from asyncssh.constants import FILEXFER_TYPE_SYMLINK as LINK
from asyncssh.constants import FILEXFER_TYPE_UNKNOWN as UNKNOWN

from ariacluster.domain.errors import ListingFailed, NotAFolder
from ariacluster.domain.url_parser import split
from ariacluster_node.gateway.errors import LIBRARY_ERRORS, translate
from ariacluster_node.gateway.origin_session import name_of_server
from ariacluster_node.sources.file_servers import child_of, folder_link, login_of
from ariacluster_node.sources.folder_tree import Folder, add_tree
from ariacluster_node.sources.interface import Listing
from ariacluster_node.sources.page_requests import LimitReached
from ariacluster_node.sources.paths import shown
from ariacluster_node.sources.walk import Walk
from ariacluster_node.system.concurrency import race

_HOST_KEYS = "ecdsa-sha2-nistp256,ecdsa-sha2-nistp384,ecdsa-sha2-nistp521,ssh-ed25519,rsa-sha2-512,rsa-sha2-256,ssh-rsa"
"""The host key algorithms in the order of aria2's libssh2, so that the option `ssh-host-key-md` refers to the same key of a
server here as in aria2."""

_BLOCK_BYTES = 16 * 1024

MAX_PENDING_BYTES = 4 * 1024 * 1024
"""The most bytes that may arrive without completing an entry of the index. asyncssh keeps a whole reply in memory, and real
replies have up to 256 KiB."""

asyncssh.set_log_level(logging.WARNING)  # asyncssh would log every connection with its user name.


class _HostKeyCheck(asyncssh.SSHClient):
    """Accepts only the host key whose digest is `expected` (`TYPE=HEX`).

    If that is empty, it accepts any key, as aria2 does.
    """

    def __init__(self, expected: str) -> None:
        self._algorithm, _, self._digest = expected.lower().replace("-", "").partition("=")

    def validate_host_public_key(self, host: str, addr: str, port: int, key: asyncssh.SSHKey) -> bool:
        return not self._digest or hashlib.new(self._algorithm, key.public_data).hexdigest() == self._digest


class _Traffic:
    """Limits the bytes that the server sends."""

    def __init__(self, walk: Walk) -> None:
        self._walk = walk
        self.pending_bytes = 0

    def count(self, size: int) -> None:
        self._walk.pages.count_received(size)
        self.pending_bytes += size
        if self.pending_bytes > MAX_PENDING_BYTES:
            raise LimitReached("listing.too_large")


async def list_sftp(walk: Walk) -> Listing:
    """List an SFTP folder with its subfolders, over one SSH connection."""
    session, target, host = walk.session, split(walk.link), name_of_server(walk.link)
    route = await session.network.route(target, session.options, session.local_servers)
    reader, writer = await session.network.open_stream(route, target, session.connect_timeout, session.timeout)
    try:
        with ExitStack() as cleanup:
            cleanup.callback(writer.transport.abort)
            # asyncssh needs a socket, but the stream may be inside a proxy's TLS, so a socket pair stands in between.
            # Copying the bytes to it also limits the server's bytes and its silence.
            near, far = map(cleanup.enter_context, socket.socketpair())
            near.setblocking(False)
            traffic = _Traffic(walk)
            await race(_list(walk, far, traffic), _receive(reader, near, session.timeout, traffic), _send(near, writer))
    except asyncssh.PermissionDenied:
        raise ListingFailed("listing.sftp_login", host=host) from None
    except asyncssh.HostKeyNotVerifiable:
        raise ListingFailed("listing.sftp_host_key", host=host) from None
    except asyncssh.Error as error:
        raise _refusal(error) from None
    except LIBRARY_ERRORS as error:
        raise translate(error, host, route.proxy) from None
    return await walk.listing("sftp")


async def _receive(reader: asyncio.StreamReader, near: socket.socket, timeout: float, traffic: _Traffic) -> None:
    """Copy the server's bytes to the socket that leads to asyncssh.

    This never returns, because asyncssh must decide whether the end of the connection is an error.
    """
    loop = asyncio.get_running_loop()
    with suppress(ConnectionError):
        while not reader.at_eof():
            async with asyncio.timeout(timeout):
                block = await reader.read(_BLOCK_BYTES)
            traffic.count(len(block))
            await loop.sock_sendall(near, block)
    near.shutdown(socket.SHUT_WR)
    await loop.create_future()


async def _send(near: socket.socket, writer: asyncio.StreamWriter) -> None:
    """Copy asyncssh's bytes to the server. Like `_receive`, this never returns."""
    loop = asyncio.get_running_loop()
    with suppress(ConnectionError):
        while block := await loop.sock_recv(near, _BLOCK_BYTES):
            writer.write(block)
            await writer.drain()
    await loop.create_future()


async def _list(walk: Walk, connected: socket.socket, traffic: _Traffic) -> None:
    user, password = login_of(walk)
    connection = await asyncssh.connect(
        split(walk.link).host,
        sock=connected,
        username=user.decode(),
        password=password.decode(),
        preferred_auth="password",
        client_factory=partial(_HostKeyCheck, walk.spec.options.get("ssh-host-key-md", "")),
        server_host_key_algs=_HOST_KEYS,
        compression_algs=["none"],
        # Anybody on the network can add a link, so the SSH keys and settings of the node's owner must not be used.
        known_hosts=([], [], []),
        config=None,
        client_keys=None,
        agent_path=None,
        gss_host=None,
        x509_trusted_certs=None,
    )
    try:
        client = await connection.start_sftp_client(path_encoding=None)
        if (await client.stat(_path_of(walk.link))).type == FILE:
            raise NotAFolder("listing.no_folder")
        await add_tree(walk, folder_link(walk), partial(_read_folder, walk, client, traffic))
    finally:
        connection.abort()
        await connection.wait_closed()


async def _read_folder(walk: Walk, client: asyncssh.SFTPClient, traffic: _Traffic, folder: Folder) -> None:
    path = _path_of(folder.url)
    traffic.pending_bytes = 0
    try:
        async for entry in client.scandir(path):
            traffic.pending_bytes = 0
            name, found = os.fsencode(entry.filename), entry.attrs
            if name in (b".", b".."):
                continue
            own_path = folder.path_of(name.decode(errors="surrogateescape"))
            try:
                if found.type in (LINK, UNKNOWN):
                    found = await client.stat(path + name)
            except asyncssh.SFTPNoSuchFile:
                walk.skip(own_path, "listing.no_file", may_hide_files=False)
                continue
            except (asyncssh.SFTPPermissionDenied, asyncssh.SFTPFailure) as error:
                walk.skip(own_path, _refusal(error).message)
                continue
            if found.type in (FILE, FOLDER, UNKNOWN):
                folder.add(child_of(folder, name, found.type == FOLDER, found.size, str(found.mtime or "")))
            else:
                walk.skip(own_path, "listing.no_file", may_hide_files=False)
        if not folder.child_count:
            await _check_access(client, path)
    except asyncssh.SFTPError as error:
        raise _refusal(error) from None


async def _check_access(client: asyncssh.SFTPClient, folder: bytes) -> None:
    """Raise `SFTPPermissionDenied` if the user may not enter a folder.

    OpenSSH shows a folder as empty if the user may read it, but not enter it.
    """
    try:
        await client.stat(folder + b".")
    except asyncssh.SFTPError as error:
        # Other errors are ignored, because some servers don't know the name ".".
        if isinstance(error, asyncssh.SFTPPermissionDenied):
            raise


def _path_of(url: str) -> bytes:
    return unquote_to_bytes(split(url).path or "/")


def _refusal(error: asyncssh.Error) -> ListingFailed:
    return ListingFailed("listing.sftp", error=shown(error.reason))
