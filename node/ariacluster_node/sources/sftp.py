"""List SFTP folders. Import this module only when it is needed: asyncssh takes 0.2 s and several MB."""

import asyncio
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
from ariacluster_node.gateway.ftp_tunnel import check_server_key, client_socket
from ariacluster_node.gateway.origin_session import name_of_server
from ariacluster_node.sources.file_servers import child_of, folder_link, login_of
from ariacluster_node.sources.folder_tree import Folder, add_tree
from ariacluster_node.sources.interface import Listing
from ariacluster_node.sources.page_requests import LimitReached
from ariacluster_node.sources.paths import shown
from ariacluster_node.sources.walk import Walk
from ariacluster_node.ssh.handshake import Streams
from ariacluster_node.system.concurrency import race

_HOST_KEYS = "ecdsa-sha2-nistp256,ecdsa-sha2-nistp384,ecdsa-sha2-nistp521,ssh-ed25519,rsa-sha2-512,rsa-sha2-256,ssh-rsa"
"""The host key algorithms in the order of aria2's libssh2, so that the option `ssh-host-key-md` refers to the same key of a
server here as in aria2."""

_BLOCK_BYTES = 16 * 1024

MAX_PENDING_BYTES = 4 * 1024 * 1024
"""The most bytes that may arrive without completing an entry of the index. asyncssh keeps a whole reply in memory, and real
replies have up to 256 KiB."""

asyncssh.set_log_level(logging.WARNING)  # asyncssh would log every connection with its user name.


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
            connected, client = await client_socket(cleanup)
            traffic = _Traffic(walk)

            async def relay() -> None:
                await check_server_key(session, target, route, client, Streams(reader, writer))
                await race(_receive(reader, client.writer, session.timeout, traffic), _send(client.reader, writer))

            await race(_list(walk, connected, traffic), relay())
    except asyncssh.Error as error:
        raise _refusal(error) from None
    except LIBRARY_ERRORS as error:
        raise translate(error, host, route.proxy) from None
    return await walk.listing("sftp")


async def _receive(
    reader: asyncio.StreamReader, client: asyncio.StreamWriter, timeout: float, traffic: _Traffic
) -> None:
    """Copy the server's bytes to asyncssh, and limit their number and the server's silence.

    This never returns, because asyncssh must decide whether the end of the connection is an error.
    """
    with suppress(ConnectionError):
        while not reader.at_eof():
            async with asyncio.timeout(timeout):
                block = await reader.read(_BLOCK_BYTES)
            traffic.count(len(block))
            client.write(block)
            await client.drain()
    client.close()
    await asyncio.Future()


async def _send(client: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Copy asyncssh's bytes to the server. Like `_receive`, this never returns."""
    with suppress(ConnectionError):
        while block := await client.read(_BLOCK_BYTES):
            writer.write(block)
            await writer.drain()
    await asyncio.Future()


async def _log_in(walk: Walk, connected: socket.socket) -> asyncssh.SSHClientConnection:
    user, password = login_of(walk)
    refusal = "failure.keys_only"

    def give_password() -> str:
        nonlocal refusal
        refusal = "listing.sftp_login"  # asyncssh asks for the password only if the server takes one.
        return password.decode()

    try:
        return await asyncssh.connect(
            split(walk.link).host,
            sock=connected,
            username=user.decode(),
            password=give_password,
            preferred_auth="password",
            server_host_key_algs=_HOST_KEYS,
            compression_algs=["none"],
            known_hosts=None,  # `check_server_key` checks the key.
            # Anybody on the network can add a link, so the SSH keys and settings of the node's owner must not be used.
            config=None,
            client_keys=None,
            agent_path=None,
            gss_host=None,
            x509_trusted_certs=None,
        )
    except asyncssh.PermissionDenied:
        raise ListingFailed(refusal, host=name_of_server(walk.link)) from None


async def _list(walk: Walk, connected: socket.socket, traffic: _Traffic) -> None:
    connection = await _log_in(walk, connected)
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
