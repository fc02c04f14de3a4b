"""Connect aria2 to an FTP or SFTP server through a tunnel, which checks the address and uses the proxy.

aria2 speaks these protocols itself. On an FTP control connection, the tunnel also checks the file's version before each
transfer, and notes why the server refuses. On an SFTP connection, it checks the server's key before the login passes.
"""

import asyncio
import importlib
import socket
from contextlib import ExitStack, suppress

from ariacluster.domain import error_codes
from ariacluster.domain.errors import AriaClusterError
from ariacluster.domain.url_parser import Url, decoded, origin_of, split
from ariacluster.host import sockets
from ariacluster.messages import message
from ariacluster_node.gateway.aria2_responses import FtpTransfer, GatewayDownload
from ariacluster_node.gateway.auth.interface import key_name_of
from ariacluster_node.gateway.connections import Route
from ariacluster_node.gateway.errors import LIBRARY_ERRORS, GatewayError, translate
from ariacluster_node.gateway.ftp_replies import FtpReply, error_of, read_reply
from ariacluster_node.gateway.origin_session import OriginSession, name_of_server
from ariacluster_node.gateway.versions import Version
from ariacluster_node.ssh import handshake
from ariacluster_node.ssh.handshake import Streams
from ariacluster_node.system.concurrency import race

CONNECTED = b"HTTP/1.1 200 Connection Established\r\n\r\n"

_PADDED_CONNECTED = (CONNECTED[:-2] + b"Padding: %b\r\n" % (b"." * 8160) + b"Padding: ").ljust(
    16_380, b"."
) + b"\r\n\r\n"
"""The response to aria2's CONNECT, padded to exactly 16 KiB. aria2 reads that much at a time, and drops the bytes that follow a
proxy's response. FTP and SSH servers speak first, so their greeting would be lost otherwise. aria2 accepts 8 KiB in each
header."""

_BLOCK_BYTES = 256 * 1024

_READING_COMMANDS = frozenset({b"USER", b"PASS", b"TYPE", b"PWD", b"CWD", b"MDTM", b"SIZE", b"PASV", b"REST", b"RETR"})
"""The FTP commands that aria2 sends through a proxy."""

QUESTION_TIMEOUT_S = 10.0
"""The time for an SFTP server to name its other keys or its ways to log in. A download waits meanwhile."""


async def run_tunnel(
    download: GatewayDownload, server: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    """Copy bytes between aria2 and `server` (`host:port`) until one of them closes.

    Raises `GatewayError` if the tunnel can't be opened.
    """
    session, target = download.session, split(f"ftp://{server}")
    address = target.host, target.port
    transfer = download.ftp_transfers.get(address)
    # aria2 sends the task's FTP login to any server, so it may then reach only trusted ones. It can learn of servers
    # that the node hasn't checked, from a torrent that a Metalink lists.
    is_trusted = transfer or any(session.trusts(f"{scheme}://{server}") for scheme in ("ftp", "sftp"))
    if download.has_ftp_login and not is_trusted:
        raise GatewayError(error_codes.LOGIN_FAILED, message("failure.login_host", host=server))
    try:
        if (login := download.remembered_ftp_login) and not transfer:
            if origin_of(login.server) != f"{target.host}:{target.port}":
                raise GatewayError(error_codes.LOGIN_FAILED, message("failure.login_host", host=server))
            await session.take_turn(login)
        route = (
            transfer.route if transfer else await session.network.route(target, session.options, session.local_servers)
        )
        server_reader, server_writer = await session.network.open_stream(
            route, target, session.connect_timeout, session.timeout
        )
    except GatewayError as error:
        download.ftp_errors[address] = error
        raise
    try:
        writer.write(_PADDED_CONNECTED)
        # A connection counts as SFTP if in doubt, so that an FTP link to the same port doesn't get around the check.
        if address in download.sftp_servers or not (transfer or address in download.ftp_servers):
            await _relay_ssh(download, target, route, Streams(reader, writer), Streams(server_reader, server_writer))
        elif address in download.ftp_servers:
            await _ControlConnection(download, target, route, server_reader, server_writer).relay(reader, writer)
        else:
            download.ftp_errors.pop(address, None)
            async with asyncio.TaskGroup() as group:
                requests = group.create_task(_copy(reader, server_writer))
                await _copy(server_reader, writer)
                requests.cancel()
            server_writer.close()  # Some servers send their last reply only once the data connection is closed.
            if transfer and not await transfer.is_safe_to_end:
                _reset_on_close(writer)
    finally:
        server_writer.transport.abort()


async def _relay_ssh(download: GatewayDownload, target: Url, route: Route, aria2: Streams, server: Streams) -> None:
    address = target.host, target.port
    try:
        await check_server_key(download.session, target, route, aria2, server, download.task_id)
    except GatewayError as error:
        download.ftp_errors[address] = error
        return
    download.ftp_errors.pop(address, None)
    download.last_sftp_server = address
    await race(_copy(aria2.reader, server.writer), _copy(server.reader, aria2.writer))


async def check_server_key(
    session: OriginSession, target: Url, route: Route, client: Streams, server: Streams, task_id: str = ""
) -> None:
    """Pass on the handshake of an SSH client, and raise `GatewayError` unless the server may get the client's login.

    The download's own `ssh-host-key-md` is a further condition. It doesn't replace the cluster's key, because anybody who may
    add a download can set it.
    """
    host = name_of_server(key_name_of(target))
    try:
        async with asyncio.timeout(session.timeout):
            shown = await handshake.relay_handshake(client, server)
    except LIBRARY_ERRORS as error:
        raise translate(error, host, route.proxy) from None
    if (expected := session.options.get("ssh-host-key-md")) and not handshake.has_digest(shown.key, expected):
        raise GatewayError(error_codes.SSH_REFUSED, message("failure.server_key_option", host=host))
    if (known_keys := session.network.known_keys) is None:
        return

    async def fetch_others() -> list[str]:
        fingerprints = []
        for algorithms in shown.other_types:
            with suppress(GatewayError, *LIBRARY_ERRORS), ExitStack() as cleanup:
                async with asyncio.timeout(QUESTION_TIMEOUT_S):
                    streams = await _connect(session, target, route, cleanup)
                    fingerprints.append(handshake.fingerprint_of(await handshake.fetch_key(streams, algorithms)))
        return fingerprints

    proxy = f"{route.proxy.host}:{route.proxy.port}" if route.proxy and not route.proxy.of_node else ""
    fingerprint = handshake.fingerprint_of(shown.key)
    try:
        objection = await known_keys.objection(
            key_name_of(target),
            fingerprint,
            key_type=handshake.type_of(shown.key),
            proxy=proxy,
            task_id=task_id,
            fetch_others=fetch_others,
        )
    except AriaClusterError as error:
        reason = message("failure.server_key_unsaved", host=host, error=error.message)
        raise GatewayError(error_codes.UNKNOWN_ERROR, reason) from None
    if objection:
        raise GatewayError(error_codes.SSH_REFUSED, objection)


async def explain_refused_login(download: GatewayDownload) -> str:
    """Return a message if the SFTP server that has refused aria2's login takes no passwords at all; else an empty string.

    aria2 reports that like a wrong password, so the server is asked on a new connection.
    """
    session, answers = download.session, []
    links = (url for url in map(split, download.ftp_links) if (url.host, url.port) == download.last_sftp_server)
    if (target := next(links, None)) is None:
        return ""
    options = download.remembered_ftp_login.ftp_options if download.remembered_ftp_login else session.options
    user = decoded((target.login or "").partition(":")[0]) or options.get("ftp-user", "anonymous")
    module = await asyncio.to_thread(importlib.import_module, "ariacluster_node.ssh.login_methods")

    async def ask(connected: socket.socket) -> None:
        answers.append(await module.refuses_passwords(connected, target.host, user))

    async def relay(client: Streams, server: Streams) -> None:
        await race(_copy(client.reader, server.writer), _copy(server.reader, client.writer))
        await asyncio.Future()  # Only the answer or the timeout ends the question.

    with suppress(GatewayError, *LIBRARY_ERRORS), ExitStack() as cleanup:
        async with asyncio.timeout(QUESTION_TIMEOUT_S):
            route = await session.network.route(target, session.options, session.local_servers)
            server = await _connect(session, target, route, cleanup)
            connected, client = await client_socket(cleanup)
            await race(ask(connected), relay(client, server))
    return message("failure.keys_only", host=name_of_server(key_name_of(target))) if any(answers) else ""


async def client_socket(cleanup: ExitStack) -> tuple[socket.socket, Streams]:
    """Return a socket for asyncssh, and the other end of it. `cleanup` closes both.

    asyncssh needs a socket, but the connection to the server may be inside a proxy's TLS.
    """
    near, far = socket.socketpair()
    cleanup.enter_context(far)
    streams = Streams(*await asyncio.open_connection(sock=near))
    cleanup.callback(streams.writer.transport.abort)
    return far, streams


async def _connect(session: OriginSession, target: Url, route: Route, cleanup: ExitStack) -> Streams:
    streams = Streams(*await session.network.open_stream(route, target, session.connect_timeout, session.timeout))
    cleanup.callback(streams.writer.transport.abort)
    return streams


class _ControlConnection:
    """An FTP control connection that passes on aria2's commands one at a time, and adds commands of its own in between."""

    def __init__(
        self,
        download: GatewayDownload,
        target: Url,
        route: Route,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
    ) -> None:
        self._download, self._route = download, route
        self._reader, self._writer = reader, writer
        self._address, self._host = (target.host, target.port), name_of_server(f"ftp://{target.host}:{target.port}")
        self._folders: list[bytes] = []
        self._name, self._size = b"", 0
        self._is_safe_to_end: asyncio.Future[bool] = asyncio.get_running_loop().create_future()

    async def relay(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serve aria2 until it hangs up, or the server refuses or fails. aria2 uses a connection for one transfer."""
        errors, has_served = self._download.ftp_errors, self._download.ftp_servers
        try:
            # Skip preliminary replies, such as "ready in 2 minutes".
            while (reply := await self._receive()).code < 200:
                pass
            verb = argument = b""
            while (error := error_of(reply, verb, argument, self._host, has_served=has_served[self._address])) is None:
                writer.write(reply.data)
                if verb == b"RETR":
                    has_served[self._address] = True
                    await self._await_transfer(writer)
                    return
                if not (command := await reader.readline()):
                    return
                verb, _, argument = command.rstrip(b"\r\n").partition(b" ")
                reply = await self._answer(verb, argument, command)
            errors[self._address] = error
            writer.write(reply.data)
            await reader.read()  # Wait for aria2 to hang up. If the tunnel hung up first, aria2 would retry at once.
        except GatewayError as error:
            errors[self._address] = error
        finally:
            self._report(is_safe=False)

    async def _await_transfer(self, writer: asyncio.StreamWriter) -> None:
        """Tell the data connection when it may end normally, and pass the server's remaining replies on to aria2.

        Without the file's size, only the last reply tells whether the data is complete, and aria2 doesn't wait for that reply.
        """
        if not self._size:
            reply = await self._receive(timeout=False)
            if error := error_of(reply, b"RETR", self._name, self._host):
                raise error
            writer.write(reply.data)
        self._report(is_safe=True)
        await _copy(self._reader, writer)

    def _report(self, *, is_safe: bool) -> None:
        """Tell the data connection whether it may end normally, or must be reset. Only the first call counts."""
        if not self._is_safe_to_end.done():
            self._is_safe_to_end.set_result(is_safe)

    async def _answer(self, verb: bytes, argument: bytes, command: bytes) -> FtpReply:
        # aria2 decodes `%0D%0A` in a path, so a link could otherwise run any command with a login that its author doesn't know.
        if verb not in _READING_COMMANDS or b"\r" in argument or b"\0" in argument:
            raise GatewayError(error_codes.BAD_OPTION, "listing.ftp_line_break")
        if verb == b"PASV":
            return await self._enter_passive_mode()
        # The file's version is checked before REST, which aria2 always sends, because no command may come between REST
        # and RETR.
        if verb == b"REST":
            await self._check_version()
        reply = await self._send(command)
        if verb == b"CWD":
            self._folders.append(argument)
        elif verb == b"SIZE" and reply.code != 421:
            self._name, self._size = argument, reply.size
            # The version is checked after SIZE, too: if the size has changed, aria2 gives up before it sends REST.
            await self._check_version()
        return reply

    async def _check_version(self) -> None:
        async def fetch_version() -> Version:
            date = (await self._send(b"MDTM %b\r\n" % self._name)).http_date
            return Version(size=self._size, last_modified=date, date=self._download.session.clock.now())

        # aria2's first CWD goes to the home folder, which is not part of the link's path.
        await self._download.check_ftp_file(self._address, (*self._folders[1:], self._name), fetch_version)

    async def _enter_passive_mode(self) -> FtpReply:
        """Ask the server for a data port with PASV or else EPSV, and return a reply to PASV for aria2.

        Behind a proxy, aria2 knows only PASV, which doesn't work with IPv6. It ignores the IP address in the reply.
        """
        refusal = await self._send(b"PASV\r\n")
        if not (port := refusal.port or (refusal.code != 421 and (await self._send(b"EPSV\r\n")).port)):
            return refusal
        transfer = FtpTransfer(self._route.to_peer_of(self._writer), self._is_safe_to_end)
        self._download.ftp_transfers[self._address[0], port] = transfer
        return FtpReply(227, b"227 Entering Passive Mode (127,0,0,1,%d,%d)\r\n" % divmod(port, 256))

    async def _send(self, command: bytes) -> FtpReply:
        self._writer.write(command)
        return await self._receive()

    async def _receive(self, *, timeout: bool = True) -> FtpReply:
        try:
            async with asyncio.timeout(self._download.session.timeout if timeout else None):
                return await read_reply(self._reader)
        except (OSError, EOFError, ValueError) as error:
            raise translate(error, self._host) from None


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    try:
        while block := await reader.read(_BLOCK_BYTES):
            writer.write(block)
            await writer.drain()
    except OSError:
        _reset_on_close(writer)


def _reset_on_close(writer: asyncio.StreamWriter) -> None:
    """Make the connection end with a reset, because a normal end would complete a file of unknown size."""
    sockets.reset_on_close(writer.get_extra_info("socket"))
