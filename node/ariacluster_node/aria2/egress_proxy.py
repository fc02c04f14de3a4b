"""Proxy on loopback that decides which servers aria2 may connect to.

aria2 looks up names and follows redirects, mirrors and trackers by itself, and sends a download's headers to all of them. The
proxy keeps it away from the services of this machine, and keeps a download with secrets on the servers that they were given
for. It connects to the very address that it has checked, or passes the request on to the proxy of the task or node.
"""

import asyncio
import base64
import contextlib
import functools
import ipaddress
import re
import secrets
import socket
import weakref
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from typing import Any, NamedTuple

import aiohappyeyeballs
import structlog
from aiohttp import web

from ariacluster.domain.url_parser import Url, decoded, split
from ariacluster.protocol.allowed_networks import contains, is_local, is_own_name, is_this_machine
from ariacluster_node.aria2 import torrent_padding
from ariacluster_node.aria2.download_options import Aria2Job, has_cookie_header, options_of
from ariacluster_node.aria2.egress_tunnel import Tunnel, TunnelLimiter
from ariacluster_node.aria2.response_log import REFUSED_STATUS, ResponseLog, Visitor, site_of
from ariacluster_node.state.retry import LOCAL_SERVER, NO_CONNECTION, OTHER_SERVER, UNKNOWN_HOST
from ariacluster_node.system.credential_detection import is_trusted

log = structlog.get_logger()

SCHEMES = ("http", "https", "ftp")
"""aria2 has a proxy option for each of them. SFTP uses that of FTP."""


class Proxy(NamedTuple):
    """An HTTP proxy. `login`: `USER:PASSWORD`, or empty. `of_node`: the node's owner has set it, not a task."""

    host: str
    port: int
    login: str
    of_node: bool


class Route(NamedTuple):
    """`servers`: the only servers that a download with secrets may connect to (`scheme://host:port`); None for any.
    `proxies`: by scheme. `no_proxy`: aria2's option. `repair_headers`, `local_servers`, `login`: see `Aria2Job`.
    `shares_cookies`: aria2 adds the cookies of all downloads, so sites that have foreign ones are refused."""

    servers: tuple[str, ...] | None = None
    proxies: tuple[tuple[str, Proxy], ...] = ()
    no_proxy: str = ""
    repair_headers: bool = False
    local_servers: tuple[str, ...] = ()
    login: str = ""
    shares_cookies: bool = False

    @property
    def has_own_proxy(self) -> bool:
        return any(not proxy.of_node for _, proxy in self.proxies)

    def visitor_at(self, target: Url) -> Visitor:
        proxy = self.proxy_for(target)
        return Visitor(None if proxy is None or proxy.of_node else proxy, self.login)

    def allows(self, target: Url) -> bool:
        if self.servers is None:
            return True
        if target.scheme == "ftp":  # the data comes from another port
            return any(server.host == target.host and "ftp" in server.scheme for server in map(split, self.servers))
        return is_trusted(server_of(target), self.servers)

    def is_permitted(self, target: Url) -> bool:
        return f"{target.host}:{target.port}" in self.local_servers

    def proxy_for(self, target: Url) -> Proxy | None:
        if any(_matches(target.host.strip("[]"), entry.strip()) for entry in self.no_proxy.lower().split(",")):
            return None
        proxy = dict(self.proxies).get(target.scheme)
        # Bypass the node's proxy for a permitted server on this machine: to the proxy, `localhost` is its own machine.
        return None if proxy and proxy.of_node and self.has_local_server(target.host) else proxy

    def has_local_server(self, host: str) -> bool:
        return any(server.rpartition(":")[0] == host for server in self.local_servers)


def server_of(url: Url) -> str:
    return f"{url.scheme}://{url.host}:{url.port}"


def node_proxies(setting: str, environment: Mapping[str, str]) -> dict[str, str]:
    """Return the node's proxies as options of aria2, which reads the same variables."""
    options = {f"{name}-proxy": environment.get(f"{name}_proxy", "") for name in (*SCHEMES, "all", "no")}
    return options | {"all-proxy": setting or options["all-proxy"]}


def route_of(task_options: Mapping[str, str], node_options: Mapping[str, str]) -> Route:
    """Return the route through the proxies that aria2 would use with these options."""
    options = {**node_options, **task_options}
    proxies = []
    for scheme in SCHEMES:
        key = f"{scheme}-proxy" if options.get(f"{scheme}-proxy") else "all-proxy"
        if address := options.get(key):
            url = split(address if "://" in address else f"http://{address}")
            user, _, password = map(decoded, (url.login or "").partition(":"))
            user, password = options.get(f"{key}-user", user), options.get(f"{key}-passwd", password)
            proxies.append((scheme, Proxy(url.host, url.port, user and f"{user}:{password}", key not in task_options)))
    return Route(None, tuple(proxies), options.get("no-proxy", "")) if proxies else Route()


def _matches(host: str, entry: str) -> bool:
    """Return whether an entry of `no-proxy` (host, `.domain` or network) covers the host."""
    if "/" in entry:
        with contextlib.suppress(ValueError):
            return contains([ipaddress.ip_network(entry, strict=False)], host)
    return host == entry or (entry.startswith(".") and host.endswith(entry))


Lookup = Callable[[str], Awaitable[list[str]]]
"""Returns the IP addresses of a host. Raises `OSError`."""

LOOKUP_TTL_S = 30.0
"""Time for which the addresses of a host are used again: aria2 opens up to 16 connections to it at once."""

MAX_HOSTS = 1024
"""Hosts whose addresses are cached."""

MAX_LOOKUPS = 8

LOOKUP_TIMEOUT_S, CONNECT_TIMEOUT_S = 11.0, 8.0
"""Together less than the minute after which aria2 gives up without knowing why."""

NEXT_ADDRESS_AFTER_S = 0.25
"""RFC 8305, section 5."""

GREETING_DELAY_S = 0.1
"""An FTP server speaks first. aria2 loses its greeting if it reads it together with the egress proxy's response."""

_REQUEST = re.compile(rb"(CONNECT|GET|HEAD) (\S+) HTTP/1\.[01]\r\n")
_AUTHORIZATION = re.compile(rb"\r\nproxy-authorization: *basic +([A-Za-z0-9+/=]+)", re.IGNORECASE)
_HOP_HEADERS = re.compile(rb"\r\n(?:proxy-authorization|connection):[^\r]*", re.IGNORECASE)


class Refusal(Exception):
    """A refused connection. `code`: see `retry.CAUSES`. `token` marks its response in aria2's log.
    `for_cookies`: the server would have got those of other downloads."""

    def __init__(self, code: int, *, for_cookies: bool = False) -> None:
        self.for_cookies = for_cookies
        self.code = code
        self.token = secrets.token_hex(8)


class _Listener(NamedTuple):
    """The port of a route. Each route needs its own, because aria2 shares open connections between all downloads that have the
    same proxy. `gids`: the downloads that use it."""

    server: asyncio.Server
    tunnels: set[Tunnel]
    gids: set[str]


class EgressProxy:
    """`allow_local`: downloads may use servers on this machine. `proxies`: see `node_proxies`."""

    def __init__(self, lookup: Lookup, *, allow_local: bool = False, proxies: Mapping[str, str] | None = None) -> None:
        self.refusals: dict[str, Refusal] = {}
        """The latest refusal by GID."""
        self.responses = ResponseLog()
        """The log of the running aria2c. It tells which downloads the cookies in aria2 belong to."""
        self._lookup = lookup
        self._allow_local = allow_local
        self._proxies = proxies or {}
        self._listeners: dict[Route, _Listener] = {}
        self._limiter = TunnelLimiter()
        self._cookie_tunnels: weakref.WeakKeyDictionary[Tunnel, tuple[str, Visitor]] = weakref.WeakKeyDictionary()
        """Site and visitor of the tunnels in which aria2 sends shared cookies through the proxy of a task."""
        self._padding: web.AppRunner | None = None
        self._opening = asyncio.Lock()
        self._lookups: dict[str, tuple[float, asyncio.Task[list[str]]]] = {}
        """When each lookup began (loop time), and its result."""
        self._lookup_slots = asyncio.Semaphore(MAX_LOOKUPS)

    async def stop(self) -> None:
        """Close all ports and connections."""
        for route in list(self._listeners):
            self._close(route)
        if self._padding is not None:
            await self._padding.cleanup()
        lookups = [lookup for _, lookup in self._lookups.values()]
        self._padding, self._lookups = None, {}
        for lookup in lookups:
            lookup.cancel()
        await asyncio.gather(*lookups, return_exceptions=True)

    async def admit(self, job: Aria2Job) -> dict[str, Any]:
        """Return all options of the job, with those that lead it through the egress proxy. They are valid until `forget`."""
        options = options_of(job)
        urls = [split(url) for url in job.urls]
        # aria2 itself would wait minutes for a dead name server.
        needs_lookup = any("http" in url.scheme and not _ip_address_of(url.host) for url in urls)
        # For a Metalink, aria2 doesn't report that the mirrors are unreachable.
        needs_proxy = job.metalink_mirrors or job.has_secrets or job.padding_seeds or job.repair_headers
        route = route_of(job.options, self._proxies)._replace(
            repair_headers=job.repair_headers,
            local_servers=job.local_servers,
            login=job.login,
            shares_cookies=not has_cookie_header(options["header"]),
        )
        if (
            job.is_torrent
            and not route.has_own_proxy
            and not self.responses.has_cookies_for((job.document or job).links)
        ):
            # Later cookies need no refusal: without a proxy of its own, the torrent's owner can't read the requests.
            # A refusal would cut the torrent off from its trackers while it seeds.
            route = route._replace(shares_cookies=False)
        if any(header.lower().startswith("host") for header in options["header"]):
            for url in map(split, job.links):  # aria2's log shows their cookies under the name in the header
                self.responses.add_owner(url.host, route.visitor_at(url))
        may_leak_cookies = route.shares_cookies and (self.responses.has_cookies or route.has_own_proxy)
        if self._allow_local and not (needs_lookup or needs_proxy or may_leak_cookies):
            for url in urls:
                self._visit(job.gid, url.host, route.visitor_at(url))
            return options
        if job.sends_secrets:
            route = route._replace(servers=tuple(sorted({server_of(split(link)) for link in job.links})))
        proxies = await self._open(route, job.gid, with_padding=bool(job.padding_seeds))
        # Many proxies allow tunnels only for HTTPS. The egress proxy itself can't answer a GET for an FTP link.
        can_get = (route.proxies or route.repair_headers) and all(
            url.scheme != "ftp" or route.proxy_for(url) for url in urls
        )
        options = {key: value for key, value in options.items() if "-proxy" not in key}
        options.pop("ftp-pasv", None)  # the server can't connect back through a proxy
        return options | {
            **{f"{scheme}-proxy": url for scheme, url in proxies.items()},
            "proxy-method": options.get("proxy-method", "get") if can_get else "tunnel",
            "no-proxy": "",  # also check IP addresses: this machine may get such an address later
        }

    @contextlib.asynccontextmanager
    async def proxies_for(
        self, options: Mapping[str, str], local_servers: tuple[str, ...] = ()
    ) -> AsyncIterator[Mapping[str, str]]:
        """Yield the proxy URLs by scheme that lead the node's own requests the same way as a download with these options;
        none if it uses no proxy and no server on this machine."""
        route, request_id = route_of(options, self._proxies)._replace(local_servers=local_servers), secrets.token_hex(8)
        try:
            yield await self._open(route, request_id) if route.proxies or local_servers else {}
        finally:
            self.forget(request_id)

    def forget(self, gid: str) -> None:
        """Forget a download that aria2 no longer has. The usual route stays open, so that its connections can be reused."""
        self.refusals.pop(gid, None)
        self.responses.end_visit(gid)
        for route, listener in list(self._listeners.items()):
            listener.gids.discard(gid)
            if not listener.gids and route._replace(shares_cookies=False) != Route():
                self._close(route)

    async def _open(self, route: Route, gid: str, *, with_padding: bool = False) -> dict[str, str]:
        """Return the proxy URLs of the route by scheme."""
        async with self._opening:
            if with_padding and self._padding is None:
                self._padding = await torrent_padding.serve()
            if route not in self._listeners:
                tunnels: set[Tunnel] = set()
                handle = functools.partial(self._handle, route)
                server = await asyncio.get_running_loop().create_server(
                    lambda: Tunnel(handle, tunnels, self._limiter), "127.0.0.1", 0
                )
                self._listeners[route] = _Listener(server, tunnels, set())
            self._listeners[route].gids.add(gid)
            port = self._listeners[route].server.sockets[0].getsockname()[1]
            return {scheme: f"http://{gid}:{scheme}@127.0.0.1:{port}" for scheme in SCHEMES}

    def _close(self, route: Route) -> None:
        listener = self._listeners.pop(route)
        self.responses.end_visit(route)
        listener.server.close()
        for tunnel in list(listener.tunnels):
            tunnel.abort()

    def _is_admitted(self, route: Route, gid: str) -> bool:
        return route in self._listeners and gid in self._listeners[route].gids

    async def _handle(self, route: Route, tunnel: Tunnel, request: bytes) -> None:
        """Answer CONNECT (RFC 9110, section 9.3.6) or a request with an absolute URL (RFC 9112, section 3.2.2)."""
        gid, scheme = _login_of(request)
        if (found := _REQUEST.match(request)) is None or not self._is_admitted(route, gid):
            tunnel.abort()
            return
        self._limiter.add(tunnel, gid)
        is_tunnel, address = found[1] == b"CONNECT", found[2].decode("latin-1")
        target = split(f"{scheme}://{address}" if is_tunnel else address)
        proxy = None if target.host == torrent_padding.HOST else route.proxy_for(target)
        try:
            server = await self._connect(route, tunnel, target, proxy)
        except Refusal as refusal:
            if refusal.code == LOCAL_SERVER:
                log.warning("download from this machine refused", task=gid, host=target.host)
            previous = self.refusals.get(gid)
            if self._is_admitted(route, gid) and not (previous and previous.code == OTHER_SERVER != refusal.code):
                self.refusals[gid] = refusal  # a dead mirror must not hide the redirect of another one
            status = f"HTTP/1.1 {REFUSED_STATUS} {refusal.token}"
            tunnel.transport.write(f"{status}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n".encode())
            tunnel.transport.close()
            return
        with contextlib.ExitStack() as unless_joined:
            unless_joined.enter_context(server)
            if is_tunnel and proxy is None:
                tunnel.transport.write(b"HTTP/1.1 200 Connection Established\r\n\r\n")
                await asyncio.sleep(GREETING_DELAY_S if scheme == "ftp" else 0)
                await tunnel.join(server, watch_ftp=scheme == "ftp" and route.is_permitted(target))
            else:
                await tunnel.join(server, _forwarded(request, proxy), repair=route.repair_headers and not is_tunnel)
            unless_joined.pop_all()

    async def _connect(self, route: Route, tunnel: Tunnel, target: Url, proxy: Proxy | None) -> socket.socket:
        """Connect to the target or its proxy. Raises `Refusal`."""
        if target.host == torrent_padding.HOST and self._padding is not None:
            return await torrent_padding.connect(self._padding)
        if not route.allows(target):
            raise Refusal(OTHER_SERVER)
        if target.scheme != "ftp" or proxy:  # otherwise aria2 doesn't speak HTTP
            visitor = route.visitor_at(target)
            if route.shares_cookies and self.responses.has_foreign_cookies(target.host, visitor):
                raise Refusal(OTHER_SERVER, for_cookies=True)
            self._visit(route, target.host, visitor)  # the downloads of a route share their connections
            if route.shares_cookies and visitor.proxy:
                self._cookie_tunnels[tunnel] = site_of(target.host), visitor
        if proxy is None:
            is_permitted = route.is_permitted(target) or self._is_ftp_data(route, target)
            return await self._dial(target.host, target.port, allow_local=self._allow_local, is_permitted=is_permitted)
        if not self._allow_local and (is_own_name(target.host) or is_local(target.host.rstrip("."))):
            raise Refusal(LOCAL_SERVER)  # other names are for the proxy to look up
        return await self._dial(proxy.host, proxy.port, allow_local=self._allow_local or proxy.of_node)

    def _visit(self, key: Route | str, host: str, visitor: Visitor) -> None:
        """Record who gets the host's next cookies. Close the tunnels in which aria2 would show them to another task's proxy."""
        self.responses.add_visitor(key, host, visitor)
        for tunnel, (site, other) in list(self._cookie_tunnels.items()):
            if site == site_of(host) and not other.may_read(visitor):
                tunnel.abort()

    def _is_ftp_data(self, route: Route, target: Url) -> bool:
        """Return whether a permitted FTP server has named the target for its data connection."""
        if target.scheme != "ftp" or not route.has_local_server(target.host) or route not in self._listeners:
            return False
        return any(tunnel.data_port == target.port for tunnel in self._listeners[route].tunnels)

    async def _dial(self, host: str, port: int, *, allow_local: bool, is_permitted: bool = False) -> socket.socket:
        if not (addresses := await self._addresses(host)):
            raise Refusal(UNKNOWN_HOST)
        # IPv4 first: behind a proxy, aria2 uses an FTP command that doesn't work with IPv6.
        allowed = [
            (
                socket.AF_INET6 if ":" in address else socket.AF_INET,
                socket.SOCK_STREAM,
                socket.IPPROTO_TCP,
                "",
                (address, port),
            )
            for address in sorted(addresses, key=lambda address: ":" in address)
            # Another machine that has the same name could redirect to any path of the permitted server.
            if allow_local or (is_this_machine(address) if is_permitted else not is_local(address))
        ]
        if not allowed:
            raise Refusal(LOCAL_SERVER)
        try:
            async with asyncio.timeout(CONNECT_TIMEOUT_S):
                return await aiohappyeyeballs.start_connection(allowed, happy_eyeballs_delay=NEXT_ADDRESS_AFTER_S)
        except OSError:
            raise Refusal(NO_CONNECTION) from None

    async def _addresses(self, host: str) -> list[str]:
        """Return the addresses of a host; none if it is unknown. Looks each host up once for all connections."""
        if address := _ip_address_of(host):
            return [address]
        now = asyncio.get_running_loop().time()
        since, lookup = self._lookups.get(host, (0.0, None))
        if lookup is None or (lookup.done() and now - since > LOOKUP_TTL_S):
            lookup = asyncio.create_task(self._look_up(host))
            self._lookups[host] = now, lookup
            if len(self._lookups) > MAX_HOSTS:
                self._lookups = {name: known for name, known in self._lookups.items() if not known[1].done()}
        return await asyncio.shield(lookup)

    async def _look_up(self, host: str) -> list[str]:
        try:
            async with asyncio.timeout(LOOKUP_TIMEOUT_S), self._lookup_slots:
                return await self._lookup(host)
        except OSError:
            return []


def _ip_address_of(host: str) -> str:
    """Return the IP address; empty if the host is a name."""
    try:
        return str(ipaddress.ip_address(host.strip("[]")))
    except ValueError:
        return ""


def _login_of(request: bytes) -> tuple[str, str]:
    """Return user and password of the request's `Proxy-Authorization`: the GID, and the scheme of the link."""
    found = _AUTHORIZATION.search(request)
    try:
        user, _, password = base64.b64decode(found[1] if found else b"").decode().partition(":")
    except ValueError:
        return "", ""
    return user, password


def _forwarded(request: bytes, proxy: Proxy | None) -> bytes:
    """Return the request as the proxy needs it; without a proxy, as the server does."""
    line, _, headers = _HOP_HEADERS.sub(b"", request).partition(b"\r\n")
    lines = [line if proxy else re.sub(rb" \w+://[^/ ]*/?", b" /", line, count=1)]
    if proxy and proxy.login:
        lines.append(b"Proxy-Authorization: Basic " + base64.b64encode(proxy.login.encode()))
    if not line.startswith(b"CONNECT"):
        lines.append(b"Connection: close")  # the egress proxy reads only the first request of a connection
    return b"\r\n".join([*lines, headers])
