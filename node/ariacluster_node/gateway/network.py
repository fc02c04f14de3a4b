"""Connect to servers and proxies, but not to the services of this machine.

Anybody on the LAN can add a download, and any server can redirect one. So the check applies to the very addresses that a
connection uses, after the name lookup.
"""

import asyncio
import socket
import ssl
from asyncio import sslproto
from collections.abc import Awaitable, Callable, Mapping
from enum import Enum
from pathlib import Path
from typing import Any, NamedTuple

import aiohappyeyeballs
import aiohttp
import certifi
import structlog
from aiohttp.abc import AbstractResolver, ResolveResult
from aiohttp_socks import ProxyConnector
from python_socks import ProxyType
from python_socks.async_.asyncio.v2 import Proxy as Tunneler

from ariacluster.domain.errors import ConfigError
from ariacluster.domain.url_parser import Url
from ariacluster.messages import message
from ariacluster.protocol.allowed_networks import ip_of, is_local, is_own_name, is_this_machine
from ariacluster_node.gateway.errors import LIBRARY_ERRORS, GatewayError, host_error, proxy_error, translate
from ariacluster_node.gateway.lenient_http import MAX_HEAD_BYTES, LenientRequest, LenientResponse
from ariacluster_node.gateway.proxies import Proxy, ProxySettings
from ariacluster_node.state.retry import LOCAL_SERVER, NO_CONNECTION, UNKNOWN_HOST

log = structlog.get_logger()

Lookup = Callable[[str], Awaitable[list[str]]]
"""Returns the IP addresses of a host. Raises `OSError`."""

LOOKUP_TTL_S = 30.0
"""Time for which the addresses of a host are used again: a download opens up to 16 connections to it at once."""

MAX_HOSTS = 1024
"""Hosts whose addresses are cached."""

MAX_LOOKUPS = 8

MAX_POOLS = 1024
"""Each SOCKS proxy has its own pool. Beyond this number, the one that was used longest ago is closed."""

LOOKUP_TIMEOUT_S = 11.0
"""Enough for the system to try a second and a third name server."""

NEXT_ADDRESS_AFTER_S = 0.25
"""RFC 8305, section 5."""

MIN_BLOCK_BYTES, MAX_BLOCK_BYTES = 16 * 1024, 256 * 1024
"""Bytes that a connection receives at once: from one TLS record to asyncio's default."""

ALL_BLOCKS_BYTES = 8 * 1024 * 1024
"""The blocks of all connections together. Up to six of each are on their way to aria2."""

_PROXY_TYPES = {
    "http": ProxyType.HTTP,
    "https": ProxyType.HTTP,
    "socks4": ProxyType.SOCKS4,
    "socks4a": ProxyType.SOCKS4,
    "socks5": ProxyType.SOCKS5,
    "socks5h": ProxyType.SOCKS5,
}


class Reach(Enum):
    """The addresses that a connection may use."""

    ANY = "any"
    OTHER_MACHINES = "other machines"
    THIS_MACHINE = "this machine"
    """For a server that the owner has permitted: another machine of the same name could redirect to any of its paths."""

    def allows(self, address: str) -> bool:
        if self is Reach.THIS_MACHINE:
            return is_this_machine(address)
        return self is Reach.ANY or not is_local(address)


class Route(NamedTuple):
    """The way to a server. `addresses`: those of the proxy or else of the server, all within `reach`."""

    proxy: Proxy | None
    reach: Reach
    addresses: list[str]


class Network:
    """Name lookups, certificates and connection pools, shared by all downloads.

    `allow_local`: downloads may use servers on this machine. `ca_file`: certificates to trust besides those of the system;
    raises `ConfigError` if it has none.
    """

    def __init__(
        self,
        lookup: Lookup,
        *,
        allow_local: bool = False,
        proxies: ProxySettings | None = None,
        ca_file: Path | None = None,
        check_certificate: bool = True,
    ) -> None:
        self.proxies = proxies or ProxySettings()
        self.usual_reach = Reach.ANY if allow_local else Reach.OTHER_MACHINES
        self.block_bytes = MAX_BLOCK_BYTES
        self._lookup = lookup
        self._check_certificate = check_certificate
        self._tls = _create_tls_context(ca_file, check_certificate) if ca_file else None
        self._loading_certificates = asyncio.Lock()
        self._pools: dict[Reach | tuple[Proxy | None, str], aiohttp.ClientSession] = {}
        self._lookups: dict[str, tuple[float, asyncio.Task[list[str]]]] = {}
        """When each lookup began (loop time), and its result."""
        self._lookup_slots = asyncio.Semaphore(MAX_LOOKUPS)

    async def close(self) -> None:
        """Close all connections. The next request opens new ones."""
        pools, lookups = list(self._pools.values()), [lookup for _, lookup in self._lookups.values()]
        self._pools, self._lookups = {}, {}
        for lookup in lookups:
            lookup.cancel()
        await asyncio.gather(*lookups, *(pool.close() for pool in pools), return_exceptions=True)

    def size_blocks(self, connections: int) -> None:
        """Choose the block size of the next requests. Large blocks save time, but would take 1.6 MB for each connection."""
        self.block_bytes = max(MIN_BLOCK_BYTES, min(MAX_BLOCK_BYTES, ALL_BLOCKS_BYTES // connections))
        # asyncio has no parameter for the buffer of a TLS connection. A version without this attribute only needs more memory.
        setattr(sslproto.SSLProtocol, "max_size", self.block_bytes)  # noqa: B010

    def proxy_for(self, target: Url, options: Mapping[str, str], local_servers: tuple[str, ...]) -> Proxy | None:
        """Return the proxy for a task with these options. `local_servers`: see `Job`."""
        proxy = self.proxies.choose(target, options)
        # To the node's proxy, `localhost` is its own machine.
        is_permitted = any(server.rpartition(":")[0] == target.host for server in local_servers)
        return None if proxy and proxy.of_node and is_permitted else proxy

    async def route(self, target: Url, options: Mapping[str, str], local_servers: tuple[str, ...]) -> Route:
        """Return the way to a server. Raises `GatewayError` if it has no address that the task may use."""
        usual = self.usual_reach
        if (proxy := self.proxy_for(target, options, local_servers)) is None:
            is_permitted = usual is not Reach.ANY and f"{target.host}:{target.port}" in local_servers
            reach = Reach.THIS_MACHINE if is_permitted else usual
            return Route(None, reach, await self.addresses(target.host, reach))
        # Other names are for the proxy to look up.
        if is_own_name(target.host) or ip_of(target.host.rstrip(".")):
            _within(usual, target.host, ["127.0.0.1" if is_own_name(target.host) else target.host.rstrip(".")])
        if proxy.scheme not in _PROXY_TYPES or not proxy.host:
            raise proxy_error(proxy, NO_CONNECTION, "proxy.invalid")
        reach = Reach.ANY if proxy.of_node else usual
        try:
            return Route(proxy, reach, await self.addresses(proxy.host, reach))
        except GatewayError as error:
            raise proxy_error(proxy, error.code, error.message) from None

    async def addresses(self, host: str, reach: Reach) -> list[str]:
        """Return the addresses of a host that are within `reach`. Raises `GatewayError` if there is none."""
        if address := ip_of(host):
            return _within(reach, host, [host.strip("[]") if "%" in host else str(address)])
        now = asyncio.get_running_loop().time()
        since, lookup = self._lookups.get(host, (0.0, None))
        if lookup is None or (lookup.done() and now - since > LOOKUP_TTL_S):
            lookup = asyncio.create_task(self._look_up(host))
            self._lookups[host] = now, lookup
            if len(self._lookups) > MAX_HOSTS:
                self._lookups = {name: known for name, known in self._lookups.items() if not known[1].done()}
        if not (found := await asyncio.shield(lookup)):
            raise GatewayError(UNKNOWN_HOST, message("failure.lookup", host=host))
        return _within(reach, host, found)

    async def _look_up(self, host: str) -> list[str]:
        try:
            async with asyncio.timeout(LOOKUP_TIMEOUT_S), self._lookup_slots:
                return await self._lookup(host)
        except OSError:
            return []

    async def tls_context(self) -> ssl.SSLContext:
        """Load the certificates at their first use, which saves an idle node 2 MB."""
        async with self._loading_certificates:
            if self._tls is None:
                self._tls = await asyncio.to_thread(_create_tls_context, None, self._check_certificate)
        return self._tls

    def pool(self, reach: Reach) -> aiohttp.ClientSession:
        """Return the shared client for direct connections and HTTP proxies."""
        if reach not in self._pools:
            connector = _Connector(resolver=_CheckedResolver(self, reach), use_dns_cache=False, limit=0)
            self._pools[reach] = _create_client(connector)
        return self._pools[reach]

    async def tunneling_pool(self, route: Route) -> aiohttp.ClientSession:
        """Return the shared client whose connections are tunnels through the route's proxy."""
        if len(self._pools) > MAX_POOLS:
            await self._pools.pop(next(key for key in self._pools if isinstance(key, tuple))).close()
        arguments = await self._tunnel_arguments(route)
        key = route.proxy, arguments["host"]
        known = self._pools.pop(key) if key in self._pools else None
        self._pools[key] = known or _create_client(ProxyConnector(**arguments, limit=0))
        return self._pools[key]

    async def open_stream(
        self, route: Route, target: Url, timeout: float
    ) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Open a TCP connection within `timeout` seconds. Raises `GatewayError`."""
        server = f"{target.host}:{target.port}"
        try:
            if route.proxy:
                tunneler = Tunneler(**await self._tunnel_arguments(route))
                stream = await tunneler.connect(target.host.strip("[]"), target.port, timeout=timeout)
                return stream.reader, stream.writer
            infos = [
                (_family(one), socket.SOCK_STREAM, socket.IPPROTO_TCP, "", (one, target.port))
                for one in route.addresses
            ]
            async with asyncio.timeout(timeout):
                connected = await aiohappyeyeballs.start_connection(infos, happy_eyeballs_delay=NEXT_ADDRESS_AFTER_S)
            return await asyncio.open_connection(sock=connected)
        except LIBRARY_ERRORS as error:
            failure = translate(error, server, route.proxy) if route.proxy else host_error(NO_CONNECTION, server, error)
            raise failure from None

    async def _tunnel_arguments(self, route: Route) -> dict[str, Any]:
        proxy = route.proxy
        assert proxy is not None
        has_tls = proxy.scheme == "https"
        return {
            "proxy_type": _PROXY_TYPES[proxy.scheme],
            # The library would look the name up again. With TLS it needs the name, and the certificate proves it.
            "host": proxy.host.strip("[]") if has_tls else min(route.addresses, key=lambda address: ":" in address),
            "port": proxy.port,
            "username": proxy.user or None,
            "password": proxy.password or None,
            "rdns": proxy.scheme in ("socks4a", "socks5h"),
            "proxy_ssl": await self.tls_context() if has_tls else None,
        }


def _within(reach: Reach, host: str, addresses: list[str]) -> list[str]:
    if allowed := list(filter(reach.allows, addresses)):
        return allowed
    log.warning("download from this machine refused", host=host)
    raise GatewayError(LOCAL_SERVER, "failure.local_server")


def _family(address: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in address else socket.AF_INET


class _Connector(aiohttp.TCPConnector):
    allowed_protocol_schema_set = frozenset({"http", "https", "ftp"})  # an HTTP proxy can fetch FTP links


class _CheckedResolver(AbstractResolver):
    """Gives aiohttp only checked addresses. It doesn't ask for IP addresses, which `Network.route` has checked before."""

    def __init__(self, network: Network, reach: Reach) -> None:
        self._network = network
        self._reach = reach

    async def resolve(
        self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_INET
    ) -> list[ResolveResult]:
        return [
            ResolveResult(hostname=host, host=one, port=port, family=_family(one), proto=0, flags=socket.AI_NUMERICHOST)
            for one in await self._network.addresses(host, self._reach)
        ]

    async def close(self) -> None:
        """Do nothing: the lookups belong to the network."""


def _create_client(connector: aiohttp.TCPConnector) -> aiohttp.ClientSession:
    return aiohttp.ClientSession(
        connector=connector,
        request_class=LenientRequest,
        response_class=LenientResponse,
        cookie_jar=aiohttp.DummyCookieJar(),  # each download has its own
        auto_decompress=False,
        max_line_size=MAX_HEAD_BYTES,
        max_field_size=MAX_HEAD_BYTES,
        max_headers=1000,
    )


def _create_tls_context(ca_file: Path | None, check_certificate: bool) -> ssl.SSLContext:
    """Trust the system's certificates, and Mozilla's for systems that have none. Accept the servers that curl accepts."""
    context = ssl.create_default_context()
    context.load_verify_locations(certifi.where())
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    context.set_ciphers("DEFAULT")  # Python's list lacks those of older servers
    context.set_alpn_protocols(["http/1.1"])
    if not check_certificate:
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    try:
        if ca_file:
            context.load_verify_locations(ca_file)
    except OSError:
        raise ConfigError(f"{ca_file} has no CA certificates in PEM format.", field="ca_certificate") from None
    return context
