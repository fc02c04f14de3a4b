"""Connect to servers and proxies, but not to the services of this machine.

Anybody on the LAN can add a download, and any server can redirect one. So the check applies to the very addresses that a
connection uses, after the name lookup.
"""

import asyncio
import contextlib
import socket
import ssl
import time
from collections.abc import Awaitable, Callable, Mapping
from enum import Enum
from functools import lru_cache
from pathlib import Path
from typing import Any, NamedTuple, cast

import aiohappyeyeballs
import aiohttp
import certifi
import structlog
from aiohttp.client_proto import ResponseHandler
from aiohttp.tracing import Trace
from multidict import CIMultiDict
from yarl import URL

from ariacluster.domain.error_codes import INTERCEPTED, LOCAL_SERVER, NO_CONNECTION, UNKNOWN_HOST
from ariacluster.domain.errors import ConfigError
from ariacluster.domain.url_parser import Url, split
from ariacluster.host.machine import system_tls_context
from ariacluster.host.sockets import socket_address
from ariacluster.messages import message
from ariacluster.protocol.allowed_networks import ip_of, is_local, is_own_name, is_this_machine
from ariacluster.timing import loop_time
from ariacluster_node.gateway.auth.cookies import GroupCookies
from ariacluster_node.gateway.auth.http_schemes import DigestServers
from ariacluster_node.gateway.auth.interface import KeyCheck, Logins
from ariacluster_node.gateway.errors import (
    LIBRARY_ERRORS,
    GatewayError,
    proxy_error,
    translate,
    tunnel_error,
    unreachable_error,
)
from ariacluster_node.gateway.lenient_http import MAX_HEAD_BYTES, LenientRequest, LenientResponse
from ariacluster_node.gateway.proxies import Proxy, ProxySettings
from ariacluster_node.gateway.proxy_handshakes import TunnelRefused, login_headers, request_tunnel
from ariacluster_node.system.tcp import limit_reads

log = structlog.get_logger()

Lookup = Callable[[str], Awaitable[list[str]]]
"""Returns the IP addresses of a host. Raises `OSError`."""

LOOKUP_TTL_S = 30.0
"""Time for which the addresses of a host are used again: a download opens up to 16 connections to it at once."""

MAX_HOSTS = 1024
"""The most hosts whose IP addresses are cached."""

MAX_LOOKUPS = 8

MAX_POOLS = 1024
"""The most connection pools; each proxy needs its own. Beyond this number, the least recently used proxy's pool is closed."""

MAX_REUSED = 512
"""The most connections that may stay open between requests. One Metalink can name thousands of servers."""

LOOKUP_TIMEOUT_S = 11.0
"""The timeout of a name lookup. It is long enough for the system to try a second and a third name server."""

NEXT_ADDRESS_AFTER_S = 0.25
"""The wait for a connection before a host's next IP address is tried as well (Happy Eyeballs: RFC 8305, section 5)."""

MIN_BLOCK_BYTES, MAX_BLOCK_BYTES = 16 * 1024, 256 * 1024
"""The bounds for the bytes that a connection receives at once: from one TLS record to asyncio's default."""

ALL_BLOCKS_BYTES = 8 * 1024 * 1024
"""The block size of a connection is this number divided by the number of connections. That bounds the memory, because each
connection has up to six blocks on their way to aria2."""

_PROXY_SCHEMES = frozenset({"http", "https", "socks4", "socks4a", "socks5", "socks5h"})


class Reach(Enum):
    """The IP addresses to which a connection may go."""

    ANY = "any"
    OTHER_MACHINES = "other machines"
    THIS_MACHINE = "this machine"
    """Only this machine's addresses, for a local server that the owner has permitted. Otherwise another machine with the same
    name could answer, and redirect to any path of the local server."""

    def allows(self, address: str) -> bool:
        """Return whether a connection may go to this IP address."""
        if self is Reach.THIS_MACHINE:
            return is_this_machine(address)
        return self is Reach.ANY or not is_local(address)


class Egress(NamedTuple):
    """The proxy for a server, and the addresses that a connection may use."""

    proxy: Proxy | None
    reach: Reach


class Route(NamedTuple):
    """The checked way to a server: directly, or through a proxy."""

    proxy: Proxy | None
    addresses: list[str]
    """The IP addresses to connect to, which have passed the address check: those of the proxy, or else of the server."""
    destination: str = ""
    """The name or IP address of the server that the proxy is asked for; empty without a proxy."""

    def to_peer_of(self, writer: asyncio.StreamWriter) -> Route:
        """Return this route with only the IP address to which `writer` is connected, for FTP's data connections.

        A host may have several addresses, and only the one with the control connection expects the data connection.
        """
        peer = (writer.get_extra_info("peername") or [""])[0]
        return self._replace(addresses=[peer]) if peer in self.addresses else self


class _CachedLookup(NamedTuple):
    """A name lookup that is running or has ended."""

    began_at: float
    """The loop time at which the lookup began."""
    task: asyncio.Task[list[str]]


class OriginNetwork:
    """The node's access to origin servers: name lookups, certificates and connection pools, shared by all downloads.

    Args:
        lookup: Returns the IP addresses of a host.
        allow_local: Whether downloads may use servers on this machine.
        proxies: The node's own proxies.
        ca_file: Certificates to trust besides those of the system. Raises `ConfigError` if the file has none.
        check_certificate: Whether the certificates of servers are verified.
        known_keys: The keys of SFTP servers. Without them, any key is accepted.
        logins: The cluster's remembered logins.
    """

    def __init__(
        self,
        lookup: Lookup,
        *,
        allow_local: bool = False,
        proxies: ProxySettings | None = None,
        ca_file: Path | None = None,
        check_certificate: bool = True,
        known_keys: KeyCheck | None = None,
        logins: Logins | None = None,
    ) -> None:
        self.proxies = proxies or ProxySettings()
        self.usual_reach = Reach.ANY if allow_local else Reach.OTHER_MACHINES
        self.block_bytes = MAX_BLOCK_BYTES
        self.group_cookies = GroupCookies()
        self.digest_servers = DigestServers()
        self.known_keys = known_keys
        self.logins = logins
        self._lookup = lookup
        self._ca_file, self._check_certificate = ca_file, check_certificate
        self._tls = {True: _create_tls_context(ca_file, check_certificate)} if ca_file else {}
        """The TLS contexts, by whether they check the host name."""
        self._loading_certificates = asyncio.Lock()
        self._handshake_turn = asyncio.Lock()
        self._pools: dict[Egress, aiohttp.ClientSession] = {}
        self._reused: list[socket.socket] = []
        self._lookups: dict[str, _CachedLookup] = {}
        """The cached name lookups, by host."""
        self._lookup_slots = asyncio.Semaphore(MAX_LOOKUPS)

    async def close(self) -> None:
        """Close all connections. The next request opens new ones."""
        pools, lookups = list(self._pools.values()), [lookup for _, lookup in self._lookups.values()]
        self._pools, self._lookups = {}, {}
        for lookup in lookups:
            lookup.cancel()
        await asyncio.gather(*lookups, *(pool.close() for pool in pools), return_exceptions=True)

    def size_blocks(self, connections: int) -> None:
        """Choose the block size for the next requests from the number of open connections.

        Large blocks save time, but would take 1.6 MB for each connection.
        """
        self.block_bytes = max(MIN_BLOCK_BYTES, min(MAX_BLOCK_BYTES, ALL_BLOCKS_BYTES // connections))

    def is_protected(self, link: str) -> bool:
        """Return whether a connection to the link's server is encrypted, and fails if another server answers."""
        target = split(link)
        if target.scheme == "sftp":
            return self.known_keys is not None and self.known_keys.knows(target)
        return target.scheme == "https" and self._check_certificate

    def proxy_for(self, target: Url, options: Mapping[str, str], local_servers: tuple[str, ...]) -> Proxy | None:
        """Return the proxy through which a task with these options reaches `target`; None for a direct connection.

        `local_servers` are the servers on this machine (`host:port`) that the node's owner has allowed for the task.
        """
        proxy = self.proxies.choose(target, options)
        # A permitted server on this machine bypasses the node's proxy, to which `localhost` means the proxy's machine.
        is_permitted = any(server.rpartition(":")[0] == target.host for server in local_servers)
        return None if proxy and proxy.of_node and is_permitted else proxy

    async def route(self, target: Url, options: Mapping[str, str], local_servers: tuple[str, ...]) -> Route:
        """Return the way to a server. Raises `GatewayError` if it has no address that the task may use."""
        return await self._resolve(target, *self.egress_for(target, options, local_servers))

    def egress_for(self, target: Url, options: Mapping[str, str], local_servers: tuple[str, ...]) -> Egress:
        """Return the proxy and the allowed addresses for a server, without a name lookup. Raises `GatewayError`."""
        usual = self.usual_reach
        if (proxy := self.proxy_for(target, options, local_servers)) is None:
            is_permitted = usual is not Reach.ANY and f"{target.host}:{target.port}" in local_servers
            return Egress(None, Reach.THIS_MACHINE if is_permitted else usual)
        # Only IP addresses and this machine's own names can be checked here, because the proxy looks up all other names.
        if is_own_name(target.host) or ip_of(target.host.rstrip(".")):
            _within(usual, target.host, ["127.0.0.1" if is_own_name(target.host) else target.host.rstrip(".")])
        if proxy.scheme not in _PROXY_SCHEMES or not proxy.host:
            raise proxy_error(proxy, NO_CONNECTION, "proxy.invalid")
        return Egress(proxy, Reach.ANY if proxy.of_node else usual)

    async def _resolve(self, target: Url, proxy: Proxy | None, reach: Reach) -> Route:
        if proxy is None:
            return Route(None, await self.addresses(target.host, reach))
        destination = target.host
        # `socks4` and `socks5` proxies get the server's IP address, not its name. IPv4 is preferred, because many
        # proxies have no IPv6.
        if proxy.scheme in ("socks4", "socks5"):
            destination = min(await self.addresses(target.host, self.usual_reach), key=lambda address: ":" in address)
        try:
            return Route(proxy, await self.addresses(proxy.host, reach), destination)
        except GatewayError as error:
            raise proxy_error(proxy, error.code, error.message) from None

    async def addresses(self, host: str, reach: Reach) -> list[str]:
        """Return the addresses of a host that are within `reach`. Raises `GatewayError` if there is none."""
        if address := ip_of(host):
            return _within(reach, host, [host.strip("[]") if "%" in host else str(address)])
        now = loop_time()
        since, lookup = self._lookups.get(host, (0.0, None))
        if lookup is None or (lookup.done() and now - since > LOOKUP_TTL_S):
            lookup = asyncio.create_task(self._look_up(host))
            self._lookups[host] = _CachedLookup(now, lookup)
            if len(self._lookups) > MAX_HOSTS:
                self._lookups = {name: known for name, known in self._lookups.items() if not known.task.done()}
        if not (found := await asyncio.shield(lookup)):
            raise GatewayError(UNKNOWN_HOST, message("failure.lookup", host=host))
        is_refused = reach is Reach.OTHER_MACHINES and not any(map(reach.allows, found))
        if is_refused and not is_own_name(host) and all(map(_leads_nowhere, found)):
            # Filters and captive portals answer with an address such as 0.0.0.0 for as long as they block a name.
            raise GatewayError(INTERCEPTED, message("failure.blocked_name", host=host))
        return _within(reach, host, found)

    async def _look_up(self, host: str) -> list[str]:
        try:
            async with asyncio.timeout(LOOKUP_TIMEOUT_S), self._lookup_slots:
                return await self._lookup(host)
        except OSError:
            return []

    async def tls_context(self, *, checks_name: bool = True) -> ssl.SSLContext:
        """Return the shared TLS context. The certificates are loaded at its first use, which saves an idle node 2 MB."""
        async with self._loading_certificates:
            if checks_name not in self._tls:
                context = await asyncio.to_thread(_create_tls_context, self._ca_file, self._check_certificate)
                context.check_hostname &= checks_name
                self._tls[checks_name] = context
        return self._tls[checks_name]

    async def request(
        self,
        egress: Egress,
        method: str,
        url: URL,
        headers: Mapping[str, str],
        *,
        tunnels: bool = False,
        **options: Any,
    ) -> aiohttp.ClientResponse:
        """Send one request without following redirects. `options` are passed to aiohttp.

        An HTTP proxy forwards the request. For HTTPS, or if `tunnels` is set, it opens a tunnel instead.
        """
        proxy = egress.proxy
        if proxy and not proxy.is_socks and not tunnels and url.scheme != "https":
            options["proxy"] = URL(f"{proxy.scheme}://{proxy.host}:{proxy.port}")
            headers = CIMultiDict(headers)
            headers.update(login_headers(proxy))
        client = await self._pool(egress)
        return await client.request(method, url, headers=headers, allow_redirects=False, **options)

    async def _pool(self, egress: Egress) -> aiohttp.ClientSession:
        """Return the shared aiohttp client for this proxy and reach, which checks the addresses of each new connection.

        The client tunnels through the proxy, unless a request has aiohttp's argument `proxy`.
        """
        if len(self._pools) > MAX_POOLS:
            await self._pools.pop(next(key for key in self._pools if key.proxy)).close()
        client = self._pools.pop(egress, None)
        self._pools[egress] = client or _create_client(_Connector(self, *egress))
        return self._pools[egress]

    async def open_stream(
        self, route: Route, target: Url, connect_timeout: float, timeout: float, *, tunnels: bool = True
    ) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Open a TCP connection along a route. Raises `GatewayError`.

        If the route has a proxy and `tunnels` is true, the proxy then has `timeout` seconds to open a tunnel to `target`.
        """
        proxy, server = route.proxy, f"{target.host}:{target.port}"
        port = proxy.port if proxy else target.port
        infos = [
            (_family(ip), socket.SOCK_STREAM, socket.IPPROTO_TCP, "", socket_address(ip, port))
            for ip in route.addresses
        ]
        try:
            async with asyncio.timeout(connect_timeout):
                connected = await aiohappyeyeballs.start_connection(infos, happy_eyeballs_delay=NEXT_ADDRESS_AFTER_S)
            reader, writer = await asyncio.open_connection(sock=connected)
        except LIBRARY_ERRORS as error:
            raise unreachable_error(error, server, proxy) from None
        with contextlib.ExitStack() as on_failure:
            on_failure.callback(writer.transport.abort)
            if proxy:
                try:
                    async with asyncio.timeout(timeout):
                        if proxy.scheme == "https":
                            await writer.start_tls(await self.tls_context(), **_handshake(proxy.host, timeout))
                        if tunnels:
                            await request_tunnel(proxy, route.destination, target.port, reader, writer)
                except (*LIBRARY_ERRORS, TunnelRefused) as error:
                    raise tunnel_error(error, server, proxy) from None
            on_failure.pop_all()
        return reader, writer

    async def connect(
        self, request: aiohttp.ClientRequest, proxy: Proxy | None, reach: Reach, timeouts: aiohttp.ClientTimeout
    ) -> ResponseHandler:
        """Open a connection for an aiohttp request. Raises `GatewayError`.

        This replaces aiohttp's own code, which has a single timeout for both TCP and TLS.
        """
        target, loop = split(str(request.url.origin())), asyncio.get_running_loop()
        route, timeout = await self._resolve(target, proxy, reach), timeouts.sock_read
        assert timeouts.sock_connect is not None
        assert timeout is not None
        # OpenSSL lets no wildcard match a name with an underscore, as storage buckets have. curl and browsers do.
        has_underscore = self._check_certificate and "_" in target.host
        tls = await self.tls_context(checks_name=not has_underscore) if request.is_ssl() else None
        if tls:
            # Handshakes run on the event loop. If hundreds began in the same turn, the API would not answer for seconds.
            async with self._handshake_turn:
                await asyncio.sleep(0)
        reader, writer = await self.open_stream(
            route, target, timeouts.sock_connect, timeout, tunnels=not request.proxy
        )
        protocol, transport = _Protocol(loop), cast(asyncio.Transport, writer.transport)
        protocol.writer = writer
        try:
            if reader.at_eof() or transport.is_closing():
                raise ConnectionResetError
            if tls is None:
                transport.set_protocol(protocol)
            else:
                async with asyncio.timeout(timeout):  # `start_tls` closes the transport if it fails
                    secured = await loop.start_tls(transport, protocol, tls, **_handshake(target.host, timeout))
                if secured is None:
                    raise ConnectionResetError
                limit_reads(transport, lambda: self.block_bytes)
                transport = secured
                if has_underscore:
                    _check_name(target.host, transport.get_extra_info("peercert"))
        except LIBRARY_ERRORS as error:
            transport.abort()
            raise translate(error, request.url.host_port_subcomponent or target.host, proxy) from None
        protocol.connection_made(transport)
        self._reused = [kept for kept in self._reused if kept.fileno() != -1]
        if len(self._reused) >= MAX_REUSED:
            # Too many connections are kept open already, so this one is closed after its first response.
            protocol.force_close()
        elif connected := transport.get_extra_info("socket"):
            self._reused.append(connected)
        return protocol


def _within(reach: Reach, host: str, addresses: list[str]) -> list[str]:
    """Return the addresses of `host` that `reach` allows. Raises `GatewayError` if none is left."""
    if allowed := list(filter(reach.allows, addresses)):
        return allowed
    log.warning("download from this machine refused", host=host)
    raise GatewayError(LOCAL_SERVER, "failure.local_server")


def _leads_nowhere(address: str) -> bool:
    """Return whether the address is one that no other machine could use for this one, such as 127.0.0.1 or 0.0.0.0."""
    ip = ip_of(address)
    return ip is not None and (ip.is_loopback or ip.is_unspecified)


def _family(address: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in address else socket.AF_INET


def _handshake(host: str, timeout: float) -> dict[str, Any]:
    """Return the arguments for `start_tls`.

    Its own timeout is longer than the caller's `timeout`, because its expiry would look like a closed connection.
    """
    return {"server_hostname": host.strip("[]").rstrip("."), "ssl_handshake_timeout": timeout + 1}


def _check_name(host: str, certificate: Mapping[str, Any]) -> None:
    """Raise `SSLCertVerificationError` unless the certificate is for this host (RFC 9525, section 6.3)."""
    names = {name.lower() for kind, name in certificate.get("subjectAltName", ()) if kind == "DNS"}
    subject = (pair for part in certificate.get("subject", ()) for pair in part)
    names = names or {name.lower() for kind, name in subject if kind == "commonName"}
    host = host.rstrip(".")
    domain = host.partition(".")[2]
    if host not in names and not ("." in domain and f"*.{domain}" in names):
        error = ssl.SSLCertVerificationError()
        error.verify_message = f"Hostname mismatch, certificate is not valid for '{host}'."
        raise error


class _Protocol(ResponseHandler):
    writer: asyncio.StreamWriter
    """Is referenced only to keep it alive: it would close the connection if it were garbage-collected."""

    def is_connected(self) -> bool:
        """Return whether aiohttp may reuse this connection.

        It may not if this machine has lost the connection's source address, because a request would then hang silently.
        """
        source = self.writer.get_extra_info("sockname")
        return super().is_connected() and source is not None and _can_send_from(source)


def _can_send_from(source: tuple[Any, ...]) -> bool:
    """Return whether this machine had the address of a socket within the last second."""
    host, _port, *scope = source
    return _can_bind((host, 0, *scope), int(time.monotonic()))


@lru_cache(maxsize=16)
def _can_bind(address: tuple[Any, ...], _second: int) -> bool:
    """Return whether this machine has the IP address. `_second` is the current second, so a cached answer lasts at most 1 s.

    The answer is cached because the download of a folder reuses a connection for each of its files.
    """
    try:
        with socket.socket(_family(address[0]), socket.SOCK_DGRAM) as probe:
            probe.bind(address)
    except OSError:
        return False
    return True


class _Connector(aiohttp.TCPConnector):
    allowed_protocol_schema_set = frozenset({"http", "https", "ftp"})  # an HTTP proxy can fetch FTP links

    def __init__(self, network: OriginNetwork, proxy: Proxy | None, reach: Reach) -> None:
        super().__init__(limit=0)
        self._network, self._proxy, self._reach = network, proxy, reach

    async def _create_connection(
        self, req: aiohttp.ClientRequest, traces: list[Trace], timeout: aiohttp.ClientTimeout
    ) -> ResponseHandler:
        """Open a new connection with the address check. aiohttp documents this method as one for subclasses to override."""
        return await self._network.connect(req, self._proxy, self._reach, timeout)


def _create_client(connector: aiohttp.TCPConnector) -> aiohttp.ClientSession:
    return aiohttp.ClientSession(
        connector=connector,
        request_class=LenientRequest,
        response_class=LenientResponse,
        cookie_jar=aiohttp.DummyCookieJar(),  # Each download keeps its own cookies.
        auto_decompress=False,
        max_line_size=MAX_HEAD_BYTES,
        max_field_size=MAX_HEAD_BYTES,
        max_headers=1000,
    )


def _create_tls_context(ca_file: Path | None, check_certificate: bool) -> ssl.SSLContext:
    """Return a TLS context that accepts the same servers as curl.

    It trusts the system's certificates, Mozilla's for systems that have none, and those in `ca_file`.
    """
    context = system_tls_context()
    context.load_verify_locations(certifi.where())
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    # Accept a certificate chain that ends at a trusted intermediate CA instead of a root CA.
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    context.set_ciphers("DEFAULT")  # Python's own list lacks the ciphers of older servers.
    context.set_alpn_protocols(["http/1.1"])
    if not check_certificate:
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    try:
        if ca_file:
            context.load_verify_locations(ca_file)
    except OSError:
        raise ConfigError(f"{ca_file} has no CA certificates in PEM format.", field="ca_certificate") from None
    return context
