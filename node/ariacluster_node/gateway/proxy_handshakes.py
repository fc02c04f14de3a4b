"""Ask a proxy for a tunnel, on a connection that is already open: HTTP CONNECT, SOCKS 4, 4a or 5.

Libraries for this open the connection themselves, so they can't tell a dead proxy from a slow server.
"""

import base64
from asyncio import StreamReader, StreamWriter

from ariacluster.protocol.allowed_networks import ip_of
from ariacluster_node.gateway.proxies import Proxy


class TunnelRefused(Exception):
    """A proxy has refused to open a tunnel. `reply` is its HTTP status or SOCKS code."""

    def __init__(self, reply: int) -> None:
        self.reply = reply


def login_headers(proxy: Proxy) -> dict[str, str]:
    """Return the Proxy-Authorization header for an HTTP proxy; no header if the proxy has no login."""
    login = base64.b64encode(f"{proxy.user}:{proxy.password}".encode(errors="replace")).decode()
    return {"Proxy-Authorization": f"Basic {login}"} if proxy.user else {}


async def request_tunnel(proxy: Proxy, host: str, port: int, reader: StreamReader, writer: StreamWriter) -> None:
    """Ask a proxy, over an open connection, for a tunnel to `host` and `port`.

    Raises `TunnelRefused`, `OSError`, `EOFError`, or `ValueError` if a reply is malformed.
    """
    handshake = {"socks4": _socks4, "socks5": _socks5}.get(proxy.scheme[:6], _connect)
    await handshake(proxy, host.strip("[]"), port, reader, writer)


async def _connect(proxy: Proxy, host: str, port: int, reader: StreamReader, writer: StreamWriter) -> None:
    """Open a tunnel with HTTP CONNECT (RFC 9110, section 9.3.6)."""
    server = f"[{host}]:{port}" if ":" in host else f"{host.encode('idna').decode()}:{port}"
    fields = "".join(f"{name}: {value}\r\n" for name, value in {"Host": server, **login_headers(proxy)}.items())
    writer.write(f"CONNECT {server} HTTP/1.1\r\n{fields}\r\n".encode())
    if await reader.readexactly(5) != b"HTTP/":
        raise ValueError
    _, status, *_ = (await reader.readline()).split()
    if int(status) // 100 != 2:
        raise TunnelRefused(int(status))
    while (line := await reader.readline()).strip():
        pass
    if not line:
        raise EOFError


async def _socks4(proxy: Proxy, host: str, port: int, reader: StreamReader, writer: StreamWriter) -> None:
    address, user = ip_of(host), proxy.user.partition("\0")[0].encode(errors="replace")
    ipv4, name = (address.packed, b"") if address and address.version == 4 else (b"\0\0\0\1", host.encode("idna"))
    writer.write(b"\4\1" + port.to_bytes(2) + ipv4 + user + b"\0" + (name and name + b"\0"))
    if (reply := (await reader.readexactly(8))[1]) != 90:
        raise TunnelRefused(reply)


async def _socks5(proxy: Proxy, host: str, port: int, reader: StreamReader, writer: StreamWriter) -> None:
    """Open a tunnel with SOCKS 5 (RFC 1928), and log in if the proxy asks for it (RFC 1929)."""

    async def ask(request: bytes, *accepted: int) -> int:
        writer.write(request)
        version, reply = await reader.readexactly(2)
        if version not in (1, 5):
            raise ValueError
        if reply not in accepted:
            raise TunnelRefused(reply)
        return reply

    if await ask(b"\5\2\0\2" if proxy.user else b"\5\1\0", 0, 2):
        await ask(
            b"\1" + b"".join(_with_length(text.encode(errors="replace")) for text in (proxy.user, proxy.password)), 0
        )
    address = ip_of(host)
    server = (
        {4: b"\1", 6: b"\4"}[address.version] + address.packed if address else b"\3" + _with_length(host.encode("idna"))
    )
    await ask(b"\5\1\0" + server + port.to_bytes(2), 0)
    _, kind, first = await reader.readexactly(3)  # The reply ends with the proxy's address and port, which are skipped.
    await reader.readexactly({1: 3, 4: 15}.get(kind, first) + 2)


def _with_length(text: bytes) -> bytes:
    return bytes([len(text)]) + text
