"""Connect aria2 to an FTP or SFTP server. The tunnel checks the address and uses the proxy; aria2 does the rest."""

import asyncio
import contextlib
import re
import socket
import struct
from collections.abc import Callable

from ariacluster.domain.url_parser import split
from ariacluster_node.gateway.download import GatewayDownload
from ariacluster_node.gateway.errors import GatewayError

CONNECTED = b"HTTP/1.1 200 Connection Established\r\n\r\n"

GREETING_DELAY_S = 0.1
"""An FTP server speaks first. aria2 loses its greeting if it reads it together with the gateway's response."""

_BLOCK_BYTES = 256 * 1024

_PASSIVE_REPLY = re.compile(
    rb"^22[79] [^(\n]{0,100}\((?:\|{3}(\d{1,5})\||(?:\d{1,3},){4}(\d{1,3}),(\d{1,3}))\)", re.MULTILINE
)
"""The reply to EPSV (RFC 2428) or PASV (RFC 959)."""

_MAX_REPLY_BYTES = 256


async def run_tunnel(
    download: GatewayDownload, server: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    """Copy bytes between aria2 and `server` (`host:port`) until one of them closes. Raises `GatewayError` before that."""
    session, target = download.session, split(f"ftp://{server}")
    try:
        permitted = (*session.local_servers, *download.ftp_data_ports)
        route = await session.network.route(target, session.options, permitted)
        server_reader, server_writer = await session.network.open_stream(route, target, session.connect_timeout)
    except GatewayError as error:
        download.other_error = error
        raise
    download.other_error, latest = None, b""

    def permit_data_port(block: bytes) -> None:
        nonlocal latest
        latest = (latest + block)[-_MAX_REPLY_BYTES:]
        for port, high, low in _PASSIVE_REPLY.findall(latest):
            download.ftp_data_ports.add(f"{target.host}:{int(port) if port else 256 * int(high) + int(low)}")

    is_permitted = f"{target.host}:{target.port}" in session.local_servers
    requests = asyncio.create_task(_copy(reader, server_writer))
    try:
        writer.write(CONNECTED)
        await asyncio.sleep(GREETING_DELAY_S)
        await _copy(server_reader, writer, permit_data_port if is_permitted else None)
    finally:
        requests.cancel()
        server_writer.transport.abort()


async def _copy(
    reader: asyncio.StreamReader, writer: asyncio.StreamWriter, watch: Callable[[bytes], None] | None = None
) -> None:
    try:
        while block := await reader.read(_BLOCK_BYTES):
            if watch:
                watch(block)
            writer.write(block)
            await writer.drain()
    except OSError:
        # Reset the other side, too: a normal end would complete a file of unknown size.
        with contextlib.suppress(OSError):
            writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
