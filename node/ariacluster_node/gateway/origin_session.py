"""Make the HTTP requests of one download, with its headers, logins and cookies, and follow their redirects."""

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, aclosing, closing, suppress
from functools import partial
from typing import NamedTuple, Self
from urllib.parse import unquote_to_bytes

import aiohttp
from multidict import CIMultiDict
from yarl import URL

from ariacluster.credential_detection import is_trusted, public_headers, public_link, secrets_in_link
from ariacluster.domain import error_codes
from ariacluster.domain.aria2_options import KEEP_PAGE, TRUSTED_HOSTS
from ariacluster.domain.causes import causes_in, http_status_in
from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.pasted_links import clean_link
from ariacluster.domain.task import FailureKind
from ariacluster.domain.task_spec import TaskSpec
from ariacluster.domain.task_validation import check_link
from ariacluster.domain.url_parser import PORTS, Url, server_of, split
from ariacluster.messages import message
from ariacluster.protocol.host_check import LOCALHOST_NAMES
from ariacluster.protocol.routes import OUTGOING
from ariacluster.timing import loop_time
from ariacluster_node.gateway.auth.cookies import Cookies
from ariacluster_node.gateway.auth.http_schemes import HttpSchemes, challenge_of
from ariacluster_node.gateway.auth.interface import TRIAL_VALID_S, Login, has_cookie
from ariacluster_node.gateway.connections import Egress, OriginNetwork
from ariacluster_node.gateway.content.announcements import Announced, announced_by_redirect
from ariacluster_node.gateway.content.response import HEAD_TIMEOUT_S, Response
from ariacluster_node.gateway.error_pages import (
    HTML,
    PAGE_BYTES,
    Obstacle,
    decode_page,
    find_obstacle,
    is_portal,
    summary_of,
)
from ariacluster_node.gateway.errors import (
    LIBRARY_ERRORS,
    GatewayError,
    Redirected,
    SuspectPage,
    proxy_error,
    status_error,
    translate,
)
from ariacluster_node.gateway.response_headers import media_type_of, retry_after_of
from ariacluster_node.system import exact_urls
from ariacluster_node.system.clock import Clock

USER_AGENT = "aria2/1.37.0"
"""The default User-Agent header. It is aria2's own, because some servers respond differently to other clients."""

MAX_REDIRECTS = 20
"""The most redirects that a request follows, as in aria2 and browsers."""

SUCCESSES = frozenset({200, 203, 206})
"""The statuses that come with the file. Other 2xx statuses don't: bot checks and exports that are not ready answer 202."""

REDIRECTS = frozenset({300, 301, 302, 303, 307, 308})

TRY_GET = frozenset({400, 403, 404, 405, 501})
"""Statuses that some servers return for HEAD although GET would work."""

_BUSY = frozenset({408, 502, 503, 504, 511})
"""Statuses that say nothing about the login that a server wants. 429 is left out: it may be a limit only for guests."""

_CRASHED = frozenset({400, 500, 502, 503})
"""Statuses of a script that can't handle HEAD, or a request without its query."""

MAX_REDIRECT_BYTES = 16 * 1024
"""The most bytes that are read of a redirect's own body, which is a sentence or two."""

MAX_ADDRESS_CHARS = 16_384
"""The longest target of a redirect, as in CDNs. A signature can make it longer than a task's link may be."""

TIMEOUT_S, CONNECT_TIMEOUT_S = 60, 8
"""Defaults of the options `timeout` and `connect-timeout`. The latter is for TCP only, not for TLS or a proxy's answer."""

TRANSFER_HEADERS = frozenset(
    {
        "accept-encoding", "connection", "content-length", "expect", "if-match", "if-modified-since", "if-none-match",
        "if-range", "if-unmodified-since", "keep-alive", "proxy-connection", "range", "te", "trailer", "transfer-encoding",
        "upgrade",
    }
)  # fmt: skip
"""Headers of a task that are not sent. People copy them from a browser, but they concern that browser's transfer."""

MAX_NAMED_SERVERS = 5
"""The most servers that an error names."""

MAX_PREPARED = 16
"""The most servers whose prepared headers a session caches. One Metalink can name thousands of servers."""

_FIRST_BYTE = ("GET", {"Range": "bytes=0-0"})
"""The method and the headers of a request that stands in for HEAD."""

_Send = Callable[[str, str, Mapping[str, str], bytes], Awaitable[aiohttp.ClientResponse]]
"""Sends one request without a password. It gets the method, the URL, further headers and the body."""


class _Server(NamedTuple):
    """The address and the headers that all requests of a session to one server share."""

    origin: str
    target: Url
    """`origin` in parsed form, for the address check, which must see the same host that aiohttp will use."""
    headers: CIMultiDict[str]
    """The headers for this server, without the login and the received cookies."""


class OriginSession:
    """The HTTP client of one download, which keeps its headers, logins and cookies.

    The download's secrets go only to the servers of `links`, and to the hosts that the task trusts. `folder_link` is
    that of the folder whose pages or files are requested, if any. The other arguments are as in `Job`.
    """

    def __init__(
        self,
        network: OriginNetwork,
        clock: Clock,
        links: Sequence[str],
        headers: Sequence[str],
        options: Mapping[str, str],
        local_servers: tuple[str, ...],
        *,
        may_use_logins: bool = False,
        folder_link: str = "",
    ) -> None:
        self.network, self.clock, self.links = network, clock, links
        self.options, self.local_servers = options, local_servers
        self.timeout = int(options.get("timeout", TIMEOUT_S))
        self.connect_timeout = int(options.get("connect-timeout", CONNECT_TIMEOUT_S))
        self._timeouts = aiohttp.ClientTimeout(sock_connect=self.connect_timeout, sock_read=self.timeout)
        self._scheme = "https" if any(split(link).scheme == "https" for link in links) else "http"
        """The scheme that a trusted host must use to get the secrets: `https` if any link of the download has it."""
        hosts = options.get(TRUSTED_HOSTS, "").replace(",", " ").split()
        self._trusted_hosts = [f"{self._scheme}://{host}" for host in hosts]
        self._lines = [*([options["header"]] if "header" in options else []), *headers]
        # The next three may be replaced later, because they depend on what the session is then used for.
        self.check_redirect: Callable[[str], None] = lambda _: None
        """Is called with the target of each redirect before that is requested, and may refuse it with a `GatewayError`."""
        self.is_for_document = False
        """Whether the requested links come from a torrent or Metalink, which is untrusted input."""
        self.cookies = Cookies()
        """The cookies that servers have set. The sessions for the files of one folder share them."""
        self._own_cookies = {link: Cookies() for link in links if len(links) > 1 and secrets_in_link(link)}
        """Separate cookies for each mirror whose link has a password or token. They may be a login, which must not reach a
        mirror that somebody else has added."""
        self._servers: dict[tuple[str, str], _Server] = {}
        """The prepared origin and headers of each server, by a link's scheme and authority, and by the referer."""
        self._schemes = HttpSchemes(network.digest_servers)
        self._logins = network.logins if may_use_logins else None
        self.folder_link = folder_link
        self._detours: set[str] = set()
        """The addresses on the server of a remembered login to which another server has redirected."""
        self._login_check = asyncio.Lock()
        self._login_works_until = 0.0
        """The loop time until which the last check of the remembered login counts, if it has passed."""
        self.sent_login: Login | None = None
        """The remembered login that the session has sent last, if any."""
        self.withheld: GatewayError | None = None
        """The error of the last request whose remembered login was refused or withheld, if any."""

    @classmethod
    def of(cls, network: OriginNetwork, clock: Clock, spec: TaskSpec, local_servers: tuple[str, ...]) -> Self:
        """Return a new session for a spec whose secrets are decrypted."""
        return cls(
            network,
            clock,
            spec.urls,
            spec.headers,
            spec.options,
            local_servers,
            may_use_logins=spec.may_use_logins,
            folder_link=spec.urls[0] if spec.group and spec.urls else "",
        )

    @property
    def has_entered_cookies(self) -> bool:
        """Whether the user has given the task or its remembered login a `Cookie` header."""
        return has_cookie(self._lines) or (self.sent_login is not None and has_cookie(self.sent_login.headers))

    @property
    def wants_checksums(self) -> bool:
        """Whether servers are asked for the checksum of a file, and the one that they announce is verified."""
        return self.options.get("no-want-digest-header") != "true"

    def login_for(self, link: str) -> Login | None:
        """Return the remembered login that a request for this link gets, if any.

        The user must have given the link, and no proxy of the download may see the request.
        """
        login = self._logins.find(link) if self._logins else None
        if login is None or (own_link := self._given_link_for(link)) is None:
            return None
        proxy = self.network.proxy_for(split(link), self.options, self.local_servers)
        is_suitable = all(login.suits(url, self._lines, self.options) for url in (link, own_link))
        return login if is_suitable and (proxy is None or proxy.of_node) else None

    def _given_link_for(self, link: str) -> str | None:
        """Return the user's link that stands for `link`: the link itself, or that of its folder. None if there is none.

        A torrent or Metalink gets none even on its own server, because anybody may have written it.
        """
        if link in self.links:
            return link
        # A folder needs its whole server, because Nextcloud, S3 and Hugging Face list it at other paths.
        return self.folder_link if server_of(link) == server_of(self.folder_link) else None

    async def take_turn(self, login: Login) -> None:
        """Wait until the remembered login may be sent. Raises `GatewayError` if it may not. See `RememberedLogins`."""
        assert self._logins is not None
        self._raise_if(await self._logins.take_turn(login, is_protected=self.network.is_protected(login.server)))
        self.sent_login = login

    def _raise_if(self, why_withheld: str) -> None:
        if why_withheld:
            self.withheld = GatewayError(error_codes.LOGIN_WITHHELD, why_withheld)
            raise self.withheld

    def end_trial(self) -> None:
        """Let other requests send the `sent_login`, because its server has not refused it."""
        if self._logins and self.sent_login:
            self._logins.end_trial(self.sent_login)

    def refuse_login(self, login: Login, link: str) -> GatewayError:
        """Record that a server has refused a remembered login for this link, and return the error for that."""
        assert self._logins is not None
        self.withheld = GatewayError(error_codes.LOGIN_WITHHELD, self._logins.refuse(login, link))
        return self.withheld

    def trusts(self, url: str) -> bool:
        """Return whether the server of `url` may get the download's logins and secret headers."""
        return is_trusted(url, self.links) or is_trusted(url, self._trusted_hosts)

    def speaks_http(self, url: str) -> bool:
        """Return whether a link is fetched with HTTP. That includes an FTP link that an HTTP proxy fetches."""
        target = split(url)
        if target.scheme == "ftp" and self.options.get("proxy-method") != "tunnel":
            proxy = self.network.proxy_for(target, self.options, self.local_servers)
            return proxy is not None and not proxy.is_socks
        return target.scheme in ("http", "https")

    async def get(
        self, link: str, headers: Mapping[str, str], *, address: str = "", plain_hops: int = 0, method: str = "GET"
    ) -> Response:
        """Request a link and follow its redirects. Raises `GatewayError` unless that ends in a success.

        Args:
            link: The link, which also decides which login and cookies are used.
            headers: Further headers for this request, such as Range.
            address: A URL to which the link has redirected before. If given, it is requested instead of the link.
            plain_hops: The number of redirects to follow before `headers` are sent.
            method: The HTTP method.
        """
        url, login = address or link, self.login_for(link)
        if login is None or server_of(url) != login.server or url in self._detours:
            return await self._follow_redirects(method, link, url, headers, plain_hops, None)
        await self.take_turn(login)
        with ExitStack() as on_error:
            try:
                response = await self._follow_redirects(method, link, url, headers, plain_hops, login)
                on_error.callback(response.close)
                # A site answers an expired token or cookie with its login page.
                if not login.user and media_type_of(response.headers) in HTML and self.options.get(KEEP_PAGE) != "true":
                    await self._check_login(login, link, is_refused=False)
            except GatewayError as error:
                # Other methods only test whether the server knows WebDAV, for which it may want another login.
                if method in ("GET", "HEAD") and error.is_logged_in and _may_ask_for(login, error):
                    await self._check_login(login, link, is_refused=error.status == 401)
                raise
            finally:
                self.end_trial()
            on_error.pop_all()
        return response

    async def _follow_redirects(
        self, method: str, link: str, url: str, headers: Mapping[str, str], plain_hops: int, login: Login | None
    ) -> Response:
        """Do the work of `get`, from `url` on. The remembered `login` is sent until a redirect leaves its server."""
        try:
            return await self._follow_once(method, link, url, headers, plain_hops, login, checks_portal=True)
        except SuspectPage as suspect:
            if await self._replaces_home_page(link, suspect):
                raise
        # The page itself is not used, because a portal may have ended just after sending it.
        return await self._follow_once(method, link, url, headers, plain_hops, login, checks_portal=False)

    async def _replaces_home_page(self, link: str, suspect: SuspectPage) -> bool:
        """Return whether the server's home page gets the suspect answer, too. A portal answers every request alike."""
        try:
            home = await self._follow_once(
                "GET", link, exact_urls.resolve(suspect.link, "/"), {}, 0, None, checks_portal=False
            )
            with closing(home):
                host, title = name_of_server(home.url), summary_of(await home.read_page(), "text/html")
        except GatewayError as error:
            return http_status_in(error.message) in (None, 511, suspect.page_status)
        is_same_address = host != name_of_server(suspect.link) and split(home.url).path == suspect.path
        return host == suspect.host and (is_same_address or title == suspect.title)

    async def _follow_once(
        self, method: str, link: str, url: str, headers: Mapping[str, str], plain_hops: int, login: Login | None,
        *, checks_portal: bool,
    ) -> Response:  # fmt: skip
        targets: list[str] = []
        announced = Announced()
        login_server = login and login.server
        exposed = ""  # The first address that the network could have answered in place of its server.
        try:
            for redirects in range(MAX_REDIRECTS + 1):
                if server_of(url) != login_server:
                    login = None
                elif login is None:
                    self._detours.add(url)
                raw = await self._send(method, link, url, headers if redirects >= plain_hops else {}, remembered=login)
                if checks_portal and not (exposed or self.network.is_protected(url)):
                    exposed = url
                try:
                    if raw.status in SUCCESSES or (method, raw.status) == ("PROPFIND", 207):
                        response = Response(raw, url, name_of_server(url), targets, announced)
                        await self._check_portal(method, exposed, response)
                        return response
                    if raw.status == 403:
                        await self._check_portal(
                            method, exposed, Response(raw, url, name_of_server(url), targets, announced)
                        )
                    if raw.status not in REDIRECTS or "Location" not in raw.headers:
                        refusal = self._refusal(link, url, raw, is_logged_in=login is not None)
                        with suppress(*LIBRARY_ERRORS):
                            refusal.body = await raw.content.read(PAGE_BYTES) if is_announce(link) else b""
                        raise refusal
                    announced = announced.then(await _announced_by(raw))
                except BaseException:
                    raw.release()
                    raise
                raw.release()
                url = self.follow(url, raw.headers["Location"])
                self.check_redirect(url)
                targets.append(url)
            raise GatewayError(error_codes.REDIRECT_LOOP, "failure.redirects")
        except GatewayError as error:
            error.is_redirected, error.is_logged_in = url != link, login is not None
            if isinstance(error, Redirected) and self.wants_checksums:
                error.checksum = announced.checksum
            if name_of_server(url) != name_of_server(link):
                error.message = message("failure.redirected", error=error.message, host=name_of_server(link))
            raise

    async def _check_portal(self, method: str, exposed: str, response: Response) -> None:
        """Raise `SuspectPage` if a captive portal seems to have answered the request for the address `exposed`, if any."""
        headers = response.headers
        is_page = method == "GET" and media_type_of(headers) in HTML and response.status != 206
        if not (exposed and is_page) or "Content-Disposition" in headers or self.options.get(KEEP_PAGE) == "true":
            return
        page = await response.read_page()
        # A redirect that ends in 403 is usually an expired signature, so only the page itself counts then.
        asked = response.url if response.status == 403 else exposed
        if is_portal(asked, response.url, page, has_date="Last-Modified" in headers):
            host, path = name_of_server(response.url), split(response.url).path
            raise SuspectPage(exposed, response.status, host, path, summary_of(page, "text/html"))

    async def _check_login(self, login: Login, link: str, *, is_refused: bool) -> None:
        """Raise `GatewayError` if the remembered login has stopped working, as the response for `link` suggests.

        One file or subfolder may be closed to this user, so a folder's own link decides. `is_refused` says that the response
        had status 401. Then the login counts as refused, unless it is what opens that folder.
        """
        assert self._logins is not None
        if not is_refused and loop_time() < self._login_works_until:
            return
        root = self.folder_link or link
        self._logins.begin_trial(login)
        async with self._login_check:
            self._raise_if(self._logins.why_withheld(login))
            if is_refused and (root == link or not await self._demand_of_visitor(root, login)):
                raise self.refuse_login(login, link)
            demand = await self._login_demand(root, login, sends_it=True)
            # A server that tells a visitor to log in with status 401 means by 403 that it knows the user.
            if demand and not (demand == 403 and await self._demand_of_visitor(root, login) == 401):
                raise self.refuse_login(login, link)
            self._login_works_until = loop_time() + TRIAL_VALID_S

    async def _demand_of_visitor(self, link: str, login: Login) -> int:
        """Return `_login_demand` for a request without the login, and without the cookies that it has earned."""
        visitor = OriginSession(self.network, self.clock, [link], (), self.options, self.local_servers)
        return await visitor._login_demand(link, login, sends_it=False)

    async def _login_demand(self, link: str, login: Login, *, sends_it: bool) -> int:
        """Request a link, and return the response's status if it asks for such a login, as a login page does; else 0."""
        page = b""
        try:
            response = await self._follow_redirects("GET", link, link, {}, 0, login if sends_it else None)
            with closing(response):
                if media_type_of(response.headers) not in HTML:
                    return 0
                async with aclosing(response.blocks()) as blocks:
                    async for block in blocks:
                        if len(page := page + block) >= PAGE_BYTES:
                            break
        except GatewayError as error:
            return error.status if _may_ask_for(login, error) else 0
        obstacle = await asyncio.to_thread(lambda: find_obstacle(link, response.url, decode_page(page)))
        return response.status if obstacle is Obstacle.LOGIN else 0

    async def send(self, method: str, url: str, headers: Mapping[str, str], body: bytes) -> aiohttp.ClientResponse:
        """Send one request for the first link, and return the response whatever its status. Raises `GatewayError`."""
        return await self._send(method, self.links[0], url, headers, body)

    def follow(self, url: str, location: str) -> str:
        """Return the target of a redirect (RFC 3986, section 5.2). Raises `GatewayError` unless HTTP can fetch it."""
        try:
            is_magnet = split(location).scheme == "magnet"
            target = clean_link(location) if is_magnet else exact_urls.resolve(url, location.strip())
            check_link(target, max_chars=MAX_ADDRESS_CHARS)
        except ValueError, InvalidInput:
            scheme = split(location).scheme[:20] or split(url).scheme
            raise GatewayError(error_codes.REDIRECT_LOOP, message("failure.bad_redirect", scheme=scheme)) from None
        if not self.speaks_http(target):
            raise Redirected(target)
        return target

    def _refusal(self, link: str, url: str, raw: aiohttp.ClientResponse, *, is_logged_in: bool) -> GatewayError:
        """Return the error for a response that is neither a success nor a redirect."""
        host = name_of_server(url)
        if raw.status == 407 and (proxy := self.network.proxy_for(split(url), self.options, self.local_servers)):
            return proxy_error(proxy, error_codes.UNKNOWN_ERROR, message("proxy.refused", host=host, reply="407"))
        has_login = self._login(link, link) or any(line.lower().startswith("authorization:") for line in self._lines)
        if raw.status == 401 and has_login and not self.trusts(url):
            can_be_trusted = is_trusted(url, [f"{self._scheme}://{host}"])
            reason = message("failure.login_host" if can_be_trusted else "failure.login_plain", host=host)
            return GatewayError(error_codes.LOGIN_FAILED, reason, status=401)
        is_remembered = self.network.logins is not None and self.network.logins.find(url) is not None
        if raw.status == 401 and not is_logged_in:
            others = sorted(set(map(name_of_server, self.links)) - {host, ""})
            # A stranger's redirect or document may name the user's server, in order to be given the login for it.
            if others and not has_login and (is_remembered or self.is_for_document):
                reason = message("failure.login_shared", host=host, others=others[:MAX_NAMED_SERVERS])
                return GatewayError(error_codes.LOGIN_FAILED, reason, status=401)
            if is_remembered:
                return GatewayError(error_codes.LOGIN_FAILED, message("failure.login_not_sent", host=host), status=401)
        retry_after = retry_after_of(raw.headers, self.clock.now())
        return status_error(raw.status, host, retry_after, raw.headers.get("X-Error-Code", ""))

    async def _send(
        self,
        method: str,
        link: str,
        url: str,
        extra: Mapping[str, str],
        body: bytes = b"",
        *,
        remembered: Login | None = None,
    ) -> aiohttp.ClientResponse:
        """Send one request with its login, and once more if the server asks for another scheme of authentication."""
        login = self._login(link, url)
        if remembered and remembered.user:
            login = f"{remembered.user}:{remembered.password}".encode()
        send = partial(self._send_once, link=link, remembered=remembered)
        if not login:
            return await send(method, url, extra, body)
        try:
            origin, _, headers = self._server_at(exact_urls.cut(url)[0], self._referer(link, url))
        except ValueError as error:
            raise translate(error, name_of_server(url)) from None
        # The user's own header is sent in place of Basic, and a proxy that fetches an FTP link needs the password anyway.
        if not ("Authorization" in headers or origin.startswith("ftp:")):
            await self._schemes.ask_once(origin, partial(self._ask_for_scheme, send, method, link, url, extra))
        used_digest = self._schemes.uses_digest(origin)
        raw = await send(method, url, extra, body, login)
        if raw.status == 401 and self._schemes.uses_digest(origin) != used_digest:
            raw.release()
            return await send(method, url, extra, body, login)
        if used_digest and challenge_of(raw) == "basic":
            raw.release()
            raise GatewayError(error_codes.LOGIN_FAILED, message("failure.login_downgrade", host=name_of_server(url)))
        return raw

    async def _ask_for_scheme(self, send: _Send, method: str, link: str, url: str, extra: Mapping[str, str]) -> None:
        """Request `url` without its password, so that its server says how it wants that. Raises `GatewayError`.

        The link may work only once, so HEAD comes first, and the query is left out unless the server fails without it.
        Redirects within the server are followed.
        """
        method, extra = (method, extra) if method == "PROPFIND" else ("HEAD", {})
        needs_query = False
        for _ in range(MAX_REDIRECTS):
            try:
                raw = await send(method, url if needs_query else url.partition("?")[0], extra, b"")
            except GatewayError as error:
                # Some small servers answer HEAD by closing the connection.
                if method != "HEAD" or error.code not in (error_codes.UNKNOWN_ERROR, error_codes.BAD_RESPONSE):
                    raise
                method, extra = _FIRST_BYTE
                continue
            raw.release()
            if raw.status in _CRASHED and "?" in url and not needs_query:
                needs_query = True
            elif method != "GET" and (raw.status in TRY_GET or raw.status in _CRASHED):
                method, extra = _FIRST_BYTE
            elif raw.status in _BUSY:
                raise self._refusal(link, url, raw, is_logged_in=False)
            elif raw.status in REDIRECTS and (target := _target_on_same_server(url, raw)):
                url = target
            else:
                return

    async def _send_once(
        self,
        method: str,
        url: str,
        extra: Mapping[str, str],
        body: bytes,
        login: bytes = b"",
        *,
        link: str,
        remembered: Login | None,
    ) -> aiohttp.ClientResponse:
        """Send one request, with the `login` if one is given. Raises `GatewayError`."""
        egress, cookies = None, self._own_cookies.get(link, self.cookies)
        if remembered:
            cookies = cookies.of_login(remembered)
        try:
            start, rest = exact_urls.cut(url)
            server = self._server_at(start, self._referer(link, url))
            parsed = URL(f"{server.origin}{exact_urls.escape(rest.partition('#')[0])}", encoded=True)
            egress = self.network.egress_for(server.target, self.options, self.local_servers)
            headers = self._headers(server, parsed, extra, cookies, remembered)
            middlewares = self._schemes.authorize(server.origin, login, headers) if login else ()
            raw = await self._request(egress, method, parsed, headers, middlewares, cookies, body)
        except LIBRARY_ERRORS as error:
            raise translate(error, name_of_server(url), egress.proxy if egress else None) from None
        if raw.status == 401:
            self._schemes.note_challenge(server.origin, raw, is_protected=self.network.is_protected(url))
        return raw

    async def _request(
        self,
        egress: Egress,
        method: str,
        url: URL,
        headers: CIMultiDict[str],
        middlewares: Sequence[aiohttp.ClientMiddlewareType],
        cookies: Cookies,
        body: bytes,
    ) -> aiohttp.ClientResponse:
        raw = await self.network.request(
            egress,
            method,
            url,
            headers,
            tunnels=self.options.get("proxy-method") == "tunnel",
            data=body or None,
            timeout=self._timeouts,
            # aiohttp stops reading once it has buffered twice `read_bufsize`, which is here a little more than one block.
            read_bufsize=self.network.block_bytes * 5 // 8,
            middlewares=middlewares,
        )
        if fields := raw.headers.getall("Set-Cookie", ()):
            cookies.store(url, fields, self.clock.now() / 1000)
        return raw

    def _login(self, link: str, url: str) -> bytes:
        """Return `USER:PASSWORD` for a request: from its address, its link, or the options. Empty if there is none."""
        login = split(url).login
        if not login and split(link).login and is_trusted(url, [link, *self._trusted_hosts]):
            login = split(link).login
        if login:
            return unquote_to_bytes(login if ":" in login else f"{login}:")
        prefix = "ftp" if url.startswith("ftp:") else "http"
        if (user := self.options.get(f"{prefix}-user")) and self.trusts(url):
            return f"{user}:{self.options.get(f'{prefix}-passwd', '')}".encode()
        return b""

    def _referer(self, link: str, url: str) -> str:
        """Return the Referer for a request to `url`, to which `link` has led. The option's value `*` stands for the link."""
        if (referer := self.options.get("referer", "")) != "*":
            return referer
        referer = str(exact_urls.parse(link).with_user(None).with_fragment(None))
        return referer if is_trusted(url, [link]) else public_link(referer)

    def _server_at(self, start: str, referer: str) -> _Server:
        """Return the server of the links that begin with this scheme and authority. Raises `ValueError`."""
        if (server := self._servers.get((start, referer))) is None:
            if len(self._servers) >= MAX_PREPARED:
                self._servers.clear()
            origin = str(exact_urls.parse(start).origin())
            server = _Server(origin, split(origin), self._shared_headers(start, referer))
            self._servers[start, referer] = server
        return server

    def _shared_headers(self, url: str, referer: str) -> CIMultiDict[str]:
        """Return the headers for the server of `url`. As in aria2, a header overrides an option."""
        lines = self._lines
        if not self.trusts(url):
            lines, referer = list(public_headers(lines)), public_link(referer)
        headers = _parse_lines(lines)
        # Another node of this user would take a request for `localhost` as the user's own, as this one would behind a proxy.
        is_for_localhost = headers.get("Host", exact_urls.parse(url).host_port_subcomponent) in LOCALHOST_NAMES
        for name, value in self._default_headers(referer, is_marked=is_for_localhost or "Origin" in headers):
            if value:
                headers.setdefault(name, value)
        return headers

    def _headers(
        self, server: _Server, url: URL, extra: Mapping[str, str], cookies: Cookies, remembered: Login | None
    ) -> CIMultiDict[str]:
        headers = server.headers.copy()
        received = cookies.pairs_for(url, self.clock.now() / 1000) if cookies else []
        if remembered:
            headers.update(_parse_lines(remembered.headers))
        if received:
            names = {pair.partition("=")[0] for pair in received}
            entered = (pair.strip() for value in headers.popall("Cookie", []) for pair in value.split(";"))
            kept = [pair for pair in entered if pair and pair.partition("=")[0] not in names]
            headers["Cookie"] = "; ".join([*kept, *received])
        headers.update(extra)
        return headers

    def _default_headers(self, referer: str, *, is_marked: bool) -> Iterator[tuple[str, str]]:
        yield "User-Agent", self.options.get("user-agent", USER_AGENT)
        yield "Referer", referer.strip()
        yield "Accept-Encoding", "identity"
        if self.wants_checksums:
            # This asks the server for a checksum (RFC 3230).
            yield "Want-Digest", "SHA-512;q=1, SHA-256;q=1, SHA;q=0.1"
        if self.options.get("http-no-cache") == "true":
            yield from (("Cache-Control", "no-cache"), ("Pragma", "no-cache"))
        if is_marked:
            yield OUTGOING, "1"


def _target_on_same_server(url: str, redirect: aiohttp.ClientResponse) -> str:
    """Return the target of a redirect from `url`; empty if it is invalid, or leads to another server."""
    try:
        target = exact_urls.resolve(url, redirect.headers.get("Location", "").strip())
    except ValueError:
        return ""
    return target if target != url and server_of(target) == server_of(url) else ""


async def _announced_by(redirect: aiohttp.ClientResponse) -> Announced:
    """Return what a redirect says about the file."""
    announced, body = announced_by_redirect(redirect.headers), b""
    if not announced.checksums:
        return announced
    with suppress(*LIBRARY_ERRORS):
        async with asyncio.timeout(HEAD_TIMEOUT_S):
            while block := await redirect.content.read(MAX_REDIRECT_BYTES - len(body)):
                body += block
    return announced.without_checksums_of(body)


def _may_ask_for(login: Login, error: GatewayError) -> bool:
    """Return whether an error has a status with which servers refuse this kind of login."""
    # A rate limit and a gated model have status 403, too, but they come with a reason.
    is_forbidden = error.status == 403 and error.kind is FailureKind.LINK and not causes_in(error.message)
    return error.status == 401 or (is_forbidden and not login.user)


def _parse_lines(lines: Sequence[str]) -> CIMultiDict[str]:
    given = ((name.strip(), value.strip()) for name, _, value in (line.partition(":") for line in lines))
    return CIMultiDict((name, value) for name, value in given if name.lower() not in TRANSFER_HEADERS)


def is_announce(url: str) -> bool:
    """Return whether the URL is aria2's request to a tracker (BEP 3)."""
    return "info_hash=" in url and "&peer_id=" in url


def name_of_server(url: str) -> str:
    """Return the host of a link, with its port unless that is the usual one."""
    target: Url = split(url)
    return target.host if target.port == PORTS.get(target.scheme) else f"{target.host}:{target.port}"
