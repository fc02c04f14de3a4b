"""The web app of a node with a password, and without: every route needs a login, and open tabs and transfers end with it."""

import asyncio
import json
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, NamedTuple

import aiohttp
import pytest
import pytest_asyncio
from multidict import CIMultiDictProxy
from yarl import URL

from ariacluster.client.client import NodeClient
from ariacluster.domain.errors import Unauthorized
from ariacluster.protocol.codes import new_code
from ariacluster.protocol.requests import TaskCreate
from ariacluster.protocol.routes import LOCAL_USER
from ariacluster_ui import assets
from ariacluster_ui.store import Store
from tests.support import ports
from tests.support.nodes import Node
from tests.support.servers import origin
from tests.support.ui_visitor import route_patterns
from tests.support.waiting import guard, until

pytestmark = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="module"), pytest.mark.own_access]

PASSWORD = "correct hörse & battery+"
SOCKET = "/_nicegui_ws/socket.io/?EIO=4&transport="
BROWSER = {"Accept": "text/html"}

PROXIED = {"X-Forwarded-For": "198.51.100.7"}
"""With this header, a request of this process is a stranger's, and not the local user's."""

PUBLIC = {
    "GET /healthz", "GET /login", "POST /login/code", "POST /logout", "GET /owner", "POST /owner", "GET /favicon.ico",
    "GET /manifest.webmanifest", f"GET {assets.STYLE_URL}",
}  # fmt: skip

Headers = dict[str, str]

KNOWN_GUESSER = "127.0.0.9"
"""An address that has logged in, and so doesn't share its delay with the new addresses of other tests."""


class Answer(NamedTuple):
    status: int
    headers: CIMultiDictProxy[str]
    text: str


class Site(NamedTuple):
    """A web app, and the owner's client of its node."""

    url: str
    http: aiohttp.ClientSession
    owner: NodeClient

    async def call(self, request: str, headers: Headers | None = None, /, **form: str) -> Answer:
        method, path = request.split()
        url = URL(self.url + path, encoded=True)
        async with self.http.request(
            method, url, headers=headers, data=form or None, allow_redirects=False
        ) as response:
            return Answer(response.status, response.headers, await response.text(errors="replace"))

    async def log_in(self) -> Headers:
        return cookie_of(await self.call("POST /login", password=PASSWORD))

    async def link_code(self) -> str:
        return URL((await self.owner.create_login_link()).url).fragment

    async def lock(self) -> None:
        await self.owner.lock(PASSWORD, (await self.owner.lock_plan()).confirm)

    @asynccontextmanager
    async def without_password(self) -> AsyncIterator[None]:
        await self.owner.unlock()
        try:
            yield
        finally:
            await self.lock()

    @asynccontextmanager
    async def tab(self, headers: Headers) -> AsyncIterator[Any]:
        """Open a page, and yield its WebSocket once it gets updates."""
        page = await self.call("GET /", headers)
        [page_id] = re.findall(r"client_id\W+([0-9a-f-]{36})", page.text)
        query = f"&client_id={page_id}&implicit_handshake=true&tab_id={page_id}&document_id=1&next_message_id=0"
        async with self.http.ws_connect(f"{self.url}{SOCKET}websocket{query}", headers=headers) as socket:
            await socket.send_str("40")
            while "ariacluster.push" not in await socket.receive_str():
                pass
            yield socket


def cookie_of(answer: Answer) -> Headers:
    return {"Cookie": answer.headers["Set-Cookie"].partition(";")[0]}


def code_on(page: Answer) -> str:
    [code] = set(re.findall("data-code>(.*?)<", page.text))
    return str(code)


def bearer(token: str) -> Headers:
    return {"Authorization": f"Bearer {token}"}


@pytest.fixture(scope="module")
def paths() -> list[str]:
    """A path for every route and page, and some that only look public."""
    found = [re.sub(r"\{.*?\}", "x", pattern) for pattern in route_patterns()]
    assert {"/downloads/x", "/ui/uploads", "/_nicegui_ws/x", "/lock"} <= set(found)
    tricks = ["/login/", "//login", "/login/../ui/state", "/healthz%3F/x", f"{assets.STYLE_URL}/../js/index.js"]
    return [*found, *tricks, "/favicon.ico", "/unknown", f"{SOCKET}polling", f"{SOCKET}websocket"]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def site(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Site]:
    node = Node("private-name", tmp_path_factory.mktemp("login"), "test-login")
    node.ui_port = ports.free_port()
    await node.start("--no-mdns", "--allow-host", "nas.local")
    try:
        await node.ready()
        token = await asyncio.to_thread((node.data / "owner-token").read_text)
        async with (
            aiohttp.ClientSession(connector=aiohttp.TCPConnector(force_close=True)) as http,
            NodeClient(f"http://{node.address}", token=token.strip()) as owner,
        ):
            made = Site(f"http://127.0.0.1:{node.ui_port}", http, owner)
            await made.lock()
            await made.call("GET /healthz", {})  # a browser would get "Starting …" until the web app runs
            for address in ("127.0.0.1", KNOWN_GUESSER):
                async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(local_addr=(address, 0))) as known:
                    await made._replace(http=known).log_in()
            yield made
    finally:
        await node.stop()


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def large_file(site: Site) -> str:
    """The path of a file that doesn't fit into the buffers of the sockets."""
    async with origin.serving() as server:
        task = await site.owner.submit(TaskCreate(url=server.put("/large", bytes(40_000_000))))

        async def is_completed() -> bool:
            return (await site.owner.task(task.id)).status == "completed"

        await until(is_completed, "the download is completed")
    return f"/ui/files/{task.id}/1"


async def assert_refused(site: Site, paths: list[str], headers: Headers, status: int) -> None:
    """Check that only the `PUBLIC` requests work with these headers, and that they reveal nothing."""
    requests = [f"{method} {path}" for path in paths for method in ("GET", "POST")] + ["HEAD /", "PUT /login"]
    requests.remove("POST /login")  # these guesses would delay the other tests
    for request in requests:
        answer = await site.call(request, headers)
        assert "private-name" not in answer.text
        if request not in PUBLIC:
            assert answer.status == status, (request, headers)
            assert answer.headers["Cache-Control"] == "no-store", request
    for path in paths:
        with pytest.raises(aiohttp.WSServerHandshakeError, match="403"):
            await site.http.ws_connect(site.url + path, headers=headers)


async def test_stranger_gets_nothing_from_any_route_without_a_password(site: Site, paths: list[str]) -> None:
    async with site.without_password():
        assert "private-name" in (await site.call("GET /ui/state", {"Cookie": "ariacluster_login_test-login=old"})).text
        for headers in (PROXIED, PROXIED | {LOCAL_USER: "1"}, {"Host": "nas.local"}):
            await assert_refused(site, paths, headers, 401)
        # The node ignores such a token of the local user, so it must not take its web app for that user.
        for headers in (bearer("hf_abc"), {"Cookie": "ariacluster_login_test-login=hf_abc"}):
            assert (await site.call("GET /ui/state", PROXIED | headers)).status == 401
        await assert_refused(
            site, paths, bearer((await site.owner.create_token("reader", "read")).token) | PROXIED, 403
        )


async def test_code_lasts_until_it_is_allowed_and_logs_in_once(site: Site) -> None:
    async with site.without_password():
        headers = PROXIED | {"User-Agent": "Gecko/20100101 Firefox/140.0"}
        page = await site.call("GET /login", headers)
        assert {"HttpOnly", "SameSite=strict"} <= set(page.headers["Set-Cookie"].split("; "))
        code, waiting = code_on(page), headers | cookie_of(page)
        assert code_on(await site.call("GET /login", waiting)) == code
        assert json.loads((await site.call("POST /login/code", waiting)).text) == {"way": "code", "code": code}
        assert (await site.call("GET /ui/state", waiting)).status == 401

        assert (await site.owner.allow(code)).name == "firefox"
        allowed = await site.call("POST /login/code", waiting)
        assert (await site.call("GET /ui/state", PROXIED | cookie_of(allowed))).status == 200
        assert "Max-Age=0" in allowed.headers.getall("Set-Cookie")[1]
        assert "Set-Cookie" not in (await site.call("POST /login/code", waiting)).headers
        assert "firefox@127.0.0.1" in [token.name for token in await site.owner.tokens()]


async def test_invalid_code_in_the_cookie_is_replaced(site: Site) -> None:
    page = await site.call("GET /login", {"Cookie": "ariacluster_code_test-login=<b>"})
    assert len(code_on(page)) == len(new_code())


async def test_ticket_continues_to_its_page_and_an_invalid_one_gives_nothing(site: Site) -> None:
    login, target = await site.log_in(), "/nodes?a=1#language=de"
    async with NodeClient(site.owner.url, token=login["Cookie"].partition("=")[2]) as page:
        ticket = (await page.create_ticket()).ticket
    for headers, given in ((login, ticket), ({}, "invalid"), ({}, "x" * 2000)):
        answer = await site.call("POST /owner", headers, ticket=given, next=target)
        assert (answer.headers["Location"], "Set-Cookie" in answer.headers) == (target, False)
    answer = await site.call("POST /owner", ticket=ticket, next="//evil.example")
    assert (answer.headers["Location"], cookie_of(answer)) == ("/", login)
    assert "Set-Cookie" not in (await site.call("POST /owner", ticket=ticket)).headers


async def test_every_route_needs_a_login_or_an_admin_token(site: Site, paths: list[str]) -> None:
    outdated = await site.log_in()
    await site.owner.change_password(PASSWORD, old_password=None)
    logged_out = await site.log_in()
    await site.call("POST /logout", logged_out)
    revoked = await site.owner.create_token("revoked", "admin")
    await site.owner.revoke_token("revoked")
    downloads = bearer((await site.owner.create_token("downloads")).token)

    for headers in ({}, outdated, logged_out, bearer(revoked.token)):
        await assert_refused(site, paths, headers, 401)
    await assert_refused(site, paths, downloads, 403)

    for headers in (await site.log_in(), bearer((await site.owner.create_token("admin", "admin")).token)):
        for path in paths:
            assert (await site.call(f"GET {path}", headers)).status in (200, 303, 307, 400, 404, 405), path
        assert "private-name" in (await site.call("GET /ui/state", headers)).text


@pytest.mark.parametrize("cause", ["lock", "password", "logout", "revocation"])
async def test_tabs_and_transfers_end_with_their_login(site: Site, large_file: str, cause: str) -> None:
    headers: Headers = {}
    if cause == "lock":
        await site.owner.unlock()
    elif cause == "revocation":
        headers = bearer((await site.owner.create_token("kiosk", "admin")).token)
    else:
        headers = await site.log_in()
    async with site.tab(headers) as tab, site.http.get(site.url + large_file, headers=headers) as transfer:
        assert transfer.status == 200
        match cause:
            case "lock":
                await site.lock()
            case "password":
                await site.owner.change_password(PASSWORD, old_password=None)
            case "logout":
                await site.call("POST /logout", headers)
            case "revocation":
                await site.owner.revoke_token("kiosk")
        await site.owner.submit(TaskCreate(url=f"http://198.51.100.7/{cause}/secret-plan", paused=True))
        async with asyncio.timeout(guard(10)):
            assert "secret-plan" not in "".join([message.data async for message in tab])
        with pytest.raises(aiohttp.ClientPayloadError):
            await transfer.read()


async def test_actions_never_use_the_token_of_the_web_app(site: Site) -> None:
    with pytest.raises(Unauthorized):
        await Store(site.owner.url, token=site.owner.token).client.settings()


async def test_wrong_guesses_do_not_delay_a_known_visitor(site: Site) -> None:
    await site.log_in()
    async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(local_addr=("127.0.0.2", 0))) as http:
        guesses = [await site._replace(http=http).call("POST /login", password="a guess") for _ in range(8)]
    assert {guess.status for guess in guesses} == {401, 429}
    await site.log_in()


async def test_wrong_old_passwords_do_not_delay_a_known_visitor(site: Site) -> None:
    login, form = await site.log_in(), {"current": "a guess", "password": PASSWORD, "repeated": PASSWORD}
    async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(local_addr=(KNOWN_GUESSER, 0))) as http:
        guesses = [await site._replace(http=http).call("POST /password", login, **form) for _ in range(8)]
    assert {guess.status for guess in guesses} == {401, 429}
    await site.log_in()


async def test_login_returns_to_the_page_but_never_to_another_host(site: Site) -> None:
    proxy = {"X-Forwarded-Prefix": "/aria"}
    location = URL((await site.call("GET /tasks?q=a%26b", BROWSER | proxy)).headers["Location"])
    assert location.path == "/aria/login"
    answer = await site.call("POST /login", proxy, password=PASSWORD, next=location.query["next"])
    assert answer.headers["Location"] == "/aria/tasks?q=a%26b"
    for target in ("//evil.example", "/\\evil.example", "/\t/evil.example", "https://evil.example", "/\r\nA: b", ""):
        assert (await site.call("POST /login", cookie_of(answer), next=target)).headers["Location"] == "/"


async def test_cookie_is_protected_and_named_after_the_cluster(site: Site) -> None:
    for scheme in ("http", "https"):
        answer = await site.call("POST /login", {"X-Forwarded-Proto": scheme}, password=PASSWORD)
        cookie, *attributes = answer.headers["Set-Cookie"].split("; ")
        assert {"HttpOnly", "SameSite=lax"} <= set(attributes)
        assert ("Secure" in attributes) == (scheme == "https")
        assert (await site.owner.cluster()).name in cookie.partition("=")[0]
        assert (await site.call("POST /logout", {"Cookie": cookie, "Origin": "http://127.0.0.1:9"})).status == 403
        name = cookie.partition("=")[0]
        other = name.removeprefix("__Secure-") if scheme == "https" else f"__Secure-{name}"
        headers = {"Cookie": f"{other}=stale; {cookie}", "X-Forwarded-Proto": scheme}
        assert (await site.call("GET /ui/state", headers)).status == 200


async def test_visitor_cannot_set_a_password_without_proof(site: Site) -> None:
    new = {"password": "taken over", "repeated": "taken over"}
    assert (await site.call("POST /password", await site.log_in(), **new)).status in (401, 403)
    await site.log_in()
    async with site.without_password():
        confirm = (await site.owner.lock_plan()).confirm
        for headers in ({}, bearer("0" * 32), {"Cookie": f"ariacluster_login_test-login={'0' * 32}"}):
            assert (await site.call("POST /lock", headers | PROXIED, confirm=confirm, **new)).status == 401
        await site.call("POST /password", **new)
        assert not (await site.owner.access()).locked


async def test_link_logs_in_once_and_only_from_its_own_page(site: Site) -> None:
    code = await site.link_code()
    for preview in (f"GET /owner?code={code}", f"HEAD /owner?code={code}"):
        assert "Set-Cookie" not in (await site.call(preview)).headers
    for website in ("http://evil.example", "http://127.0.0.1:9", "null"):
        assert (await site.call("POST /owner", {"Origin": website}, code=code)).status == 403
    login = cookie_of(await site.call("POST /owner", code=code))
    assert (await site.call("POST /owner", code=code)).status == 401
    assert (await site.call("POST /owner", login, code=code)).status == 401
    assert (await site.call("GET /ui/state", login)).status == 200


@pytest.mark.slow
@pytest.mark.parametrize("log_format", ["text", "json"])
async def test_link_in_the_log_of_a_new_node_logs_in(tmp_path: Path, log_format: str) -> None:
    node = Node("nas", tmp_path, "test-first-link")
    node.ui_port = ports.free_port()
    await node.start("--no-mdns", "--log-format", log_format)
    try:
        [code] = re.findall(r'/owner#([^"\s]+)', await node.process.wait_for_text("/owner#"))
        assert (await node.call("POST", "/login", {"link_code": code}, PROXIED))[0] == 200
    finally:
        await node.stop()


async def test_cookie_that_has_set_the_password_is_useless_afterwards(site: Site) -> None:
    await site.owner.unlock()
    overheard = PROXIED | cookie_of(await site.call("POST /owner", PROXIED, code=await site.link_code()))
    form = {"confirm": (await site.owner.lock_plan()).confirm, "password": PASSWORD, "repeated": PASSWORD}
    assert (await site.call("POST /lock", {**overheard, "Origin": "http://evil.example"}, **form)).status == 403
    login = cookie_of(await site.call("POST /lock", overheard, **form))
    assert (await site.call("GET /ui/state", login)).status == 200
    for headers in (overheard, bearer(overheard["Cookie"].partition("=")[2])):
        assert (await site.call("GET /ui/state", headers)).status == 401
