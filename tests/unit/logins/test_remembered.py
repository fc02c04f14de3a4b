"""Which requests get a remembered login, and what happens to it when the cluster changes."""

import asyncio
import base64
from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import pytest
from msgspec.structs import replace

from ariacluster.client.client import NodeClient
from ariacluster.domain.causes import Cause, causes_in
from ariacluster.domain.error_codes import LOGIN_FAILED
from ariacluster.domain.errors import Conflict, Forbidden, InvalidInput
from ariacluster.domain.listing import Entry
from ariacluster.domain.settings import ClusterSettings, RememberedLogin
from ariacluster.domain.task import FailureKind, Provenance, Task, TaskState
from ariacluster.domain.task_spec import Document, GroupSpec, SyncSchedule, TaskSpec, spec_hash
from ariacluster.protocol.requests import ServerLogin, SettingsPatch
from ariacluster_node.gateway.connections import OriginNetwork
from ariacluster_node.gateway.errors import GatewayError
from ariacluster_node.gateway.origin_session import OriginSession
from ariacluster_node.gateway.resolver import Resolver
from ariacluster_node.logins.remembered import RememberedLogins
from ariacluster_node.state import snapshot
from ariacluster_node.state.commands import Assign, Fail, ImportCluster, RecordSyncCheck, RefuseLogin, SetLock, Submit
from ariacluster_node.state.credential_encryption import CredentialStore
from ariacluster_node.tasks.listings import file_spec
from tests.support.fakes.clock import FakeClock
from tests.support.fakes.served_site import ServedApi
from tests.support.fakes.site import FakeSite, SiteNode
from tests.support.servers.proxies import proxying
from tests.support.servers.scripted import Request, Response, Server, redirect, scripted

ADA = ServerLogin(user="ada", password="right")
BASIC = f"Basic {base64.b64encode(b'ada:right').decode()}"
LOGIN_PAGE = b'<html><title>Log in</title><form method="post"><input type="password"></form></html>'


@dataclass
class Home:
    """A node that remembers `ADA` for `server`. A path below `/to` on either server redirects to its query."""

    site: FakeSite
    node: SiteNode
    server: Server
    other: Server
    is_away: bool = False

    def __post_init__(self) -> None:
        async def is_away() -> bool:
            return self.is_away

        self.network = OriginNetwork(Resolver().addresses, allow_local=True)
        self.logins = self.network.logins = RememberedLogins(self.node.replica, self.node.credentials, is_away)

    async def change(self, logins: dict[str, ServerLogin | None]) -> ClusterSettings:
        return await self.node.services.cluster_settings.change(SettingsPatch(logins=logins))

    def session(self, *links: str, **fields: Any) -> OriginSession:
        spec = replace(TaskSpec(urls=links, may_use_logins=True), **fields)
        return OriginSession.of(self.network, FakeClock(), spec, ())

    async def cause(self, link: str, session: OriginSession | None = None) -> Cause | None:
        """Request a link, and return the cause of its error, if any. Status 403 counts as `NOT_PERMITTED`."""
        try:
            (await (session or self.session(link)).get(link, {})).close()
        except GatewayError as error:
            return next(iter(causes_in(error.message) - {Cause.REDIRECT_FAILED}), Cause.NOT_PERMITTED)
        return None

    def logins_seen(self, server: Server) -> list[str]:
        """Return the login of each request, apart from those that only ask for the scheme of authentication."""
        logins = [(request.method, request.headers.get("Authorization", "")) for request in server.requests]
        return [login for method, login in logins if login or method != "HEAD"]


def answer(request: Request) -> Response:
    if request.path == "/to":
        return redirect(request.target.partition("?")[2])
    return Response(200 if request.headers.get("Authorization") == BASIC else 401, delay_s=0.01)


@pytest.fixture
async def home() -> AsyncIterator[Home]:
    site = FakeSite()
    [node] = await site.up("m")
    async with scripted(answer) as server, scripted(answer) as other:
        home = Home(site, node, server, other)
        await home.change({f"{server.url}/any/path": ADA})
        yield home
        await home.network.close()


async def test_login_is_stored_encrypted_and_not_shown(home: Home) -> None:
    [stored] = home.node.replica.state.settings.logins.values()
    assert "right" not in repr(stored) and "ada" not in repr(stored)
    assert home.node.services.cluster_settings.show().logins == {home.server.url: replace(stored, secret="***")}


async def test_login_follows_a_redirect_only_while_that_stays_on_its_server(home: Home) -> None:
    server, other = home.server.url, home.other.url
    assert await home.cause(f"{server}/to?{server}/file") is None
    assert home.logins_seen(home.server) == [BASIC, BASIC]
    home.server.requests.clear()
    assert await home.cause(f"{other}/to?{server}/file")
    assert await home.cause(f"{server}/to?{other}/to?{server}/file")
    assert home.logins_seen(home.server) == ["", BASIC, ""]
    assert home.logins_seen(home.other) == ["", ""]


async def test_mirrors_and_trusted_hosts_do_not_get_the_login(home: Home) -> None:
    links = f"{home.server.url}/file", f"{home.other.url}/file"
    session = home.session(*links, options={"trusted-hosts": home.other.address})
    assert [await home.cause(link, session) for link in links] == [None, Cause.LOGIN_NEEDED]
    assert home.logins_seen(home.other) == [""]


async def test_link_from_another_servers_document_or_index_does_not_get_the_login(home: Home) -> None:
    link, folder = f"{home.server.url}/file", f"{home.other.url}/folder/"
    with pytest.raises(GatewayError) as caught:
        await home.session(folder).get(link, {})
    assert "login_shared" in caught.value.message and home.logins_seen(home.server) == [""]
    group = TaskSpec(urls=(folder,), out="folder", group=GroupSpec(), may_use_logins=True)
    assert not file_spec(group, Entry(path="file", url=link)).may_use_logins
    assert file_spec(group, Entry(path="file", url=f"{folder}file")).may_use_logins


@pytest.mark.parametrize(
    ("fields", "is_sent"),
    [
        ({"headers": ("Cookie: theme=dark", "Sec-Fetch-Mode: navigate", "Referer: http://a/")}, True),
        ({"options": {"bt-tracker": "udp://tracker:1", "http-user": ""}}, True),
        ({"may_use_logins": False}, False),
        ({"headers": ("Host: other.example",)}, False),
        ({"headers": ("X-HTTP-Method-Override: DELETE",)}, False),
        ({"options": {"header": "X-Original-URL: /admin"}}, False),
        ({"options": {"http-user": "bob"}}, False),
        ({"options": {"ssh-host-key-md": "md5=" + 32 * "0"}}, False),
    ],
)
async def test_only_a_request_without_a_login_or_route_of_its_own_gets_it(
    home: Home, fields: dict[str, Any], is_sent: bool
) -> None:
    link = f"{home.server.url}/file"
    await home.cause(link, home.session(link, **fields))
    assert (BASIC in home.logins_seen(home.server)) == is_sent


@pytest.mark.parametrize(("login", "is_sent"), [("ada", True), ("bob", False), ("ada:wrong", False)])
async def test_link_may_name_the_same_user(home: Home, login: str, is_sent: bool) -> None:
    cause = await home.cause(f"http://{login}@{home.server.address}/file")
    assert cause is (None if is_sent else Cause.LOGIN_NEEDED)


async def test_proxy_of_a_download_never_sees_the_login(home: Home) -> None:
    link = f"{home.server.url}/file"
    async with proxying() as proxy:
        assert await home.cause(link, home.session(link, options={"all-proxy": proxy.address})) is Cause.LOGIN_NEEDED
    assert proxy.hosts and home.logins_seen(home.server) == [""]


async def test_laptop_away_from_home_sends_it_only_encrypted(home: Home) -> None:
    home.is_away = True
    assert await home.cause(f"{home.server.url}/file") is Cause.LOGIN_WITHHELD
    assert not home.server.requests
    # The SFTP server's key is unknown, so any machine of the foreign network could answer.
    for server, is_sent in (("https://example.org", True), ("sftp://example.org", False)):
        await home.change({server: ADA})
        session = home.session(server)
        login = session.login_for(server)
        assert login
        with suppress(GatewayError):
            await session.take_turn(login)
        assert (session.sent_login == login) == is_sent


async def test_wrong_login_is_sent_once_for_many_requests_until_it_is_retried(home: Home) -> None:
    await home.change({home.server.url: ServerLogin(user="ada", password="wrong")})
    for sent in (1, 2):
        causes = await asyncio.gather(*(home.cause(f"{home.server.url}/{number}") for number in range(20)))
        assert (set(causes), len(home.logins_seen(home.server))) == ({Cause.LOGIN_WITHHELD}, sent)
        await home.change({home.server.url: ServerLogin()})


@pytest.mark.parametrize(("is_public", "cause"), [(False, Cause.LOGIN_NEEDED), (True, Cause.LOGIN_WITHHELD)])
async def test_closed_subfolder_spares_a_login_that_opens_its_folder(home: Home, is_public: bool, cause: Cause) -> None:
    def site(request: Request) -> Response:
        return Response(401) if "staff" in request.path else Response() if is_public else answer(request)

    home.server.script = site
    session = home.session(f"{home.server.url}/folder/", group=GroupSpec())
    assert await home.cause(f"{home.server.url}/folder/staff/", session) is cause


@pytest.mark.parametrize("refusal", [Response(403), Response(200, {"Content-Type": "text/html"}, LOGIN_PAGE)])
async def test_cookie_has_expired_only_if_the_folder_asks_for_a_login_too(home: Home, refusal: Response) -> None:
    await home.change({home.server.url: ServerLogin(headers=["Cookie: sid=1"])})
    folder = f"{home.server.url}/folder/"
    for has_expired in (False, True):
        home.server.script = lambda request: refusal if has_expired or "file" in request.path else Response()  # noqa: B023
        cause = await home.cause(f"{folder}file", home.session(folder, group=GroupSpec()))
        assert (cause is Cause.LOGIN_WITHHELD) == has_expired


@pytest.mark.parametrize(("for_visitors", "cause"), [(401, Cause.NOT_PERMITTED), (403, Cause.LOGIN_WITHHELD)])
async def test_forbidden_file_spares_a_token_if_visitors_get_another_answer(
    home: Home, for_visitors: int, cause: Cause
) -> None:
    await home.change({home.server.url: ServerLogin(headers=["X-Token: 1"])})
    home.server.script = lambda request: Response(403 if "X-Token" in request.headers else for_visitors)
    assert await home.cause(f"{home.server.url}/file") is cause


async def test_new_login_restarts_a_failed_list_and_a_failed_schedule(home: Home) -> None:
    folder = TaskSpec(urls=(f"{home.server.url}/",), out="folder", group=GroupSpec(), sync_schedule=SyncSchedule(3600))
    await home.site.commit(
        Submit("folder", folder),
        RecordSyncCheck("folder", spec_hash(folder), has_failed=True),
        Submit("list", TaskSpec(urls=(), out="list", group=GroupSpec())),
        Assign("list", 1, home.node.me.id, ""),
        Fail("list", 1, FailureKind.LINK, LOGIN_FAILED, "failure.login", 0.5),
    )
    assert home.node.task("list").state is TaskState.FAILED
    await home.change({home.server.url: ServerLogin()})
    assert home.node.task("list").state is TaskState.PENDING
    assert home.node.task("folder").last_sync_check.must_repeat


async def test_login_page_of_another_server_spares_a_password(home: Home) -> None:
    home.other.script = lambda _: Response(200, {"Content-Type": "text/html"}, LOGIN_PAGE)
    assert await home.cause(f"{home.server.url}/to?{home.other.url}/login") is Cause.SUSPECT_ANSWER
    assert await home.cause(f"{home.server.url}/file") is None


async def test_address_behind_a_detour_gets_no_login_later(home: Home) -> None:
    server, other = home.server.url, home.other.url
    session = home.session(link := f"{server}/to?{other}/to?{server}/chosen")
    await home.cause(link, session)
    with pytest.raises(GatewayError):
        await session.get(link, {}, address=f"{server}/chosen")
    assert home.logins_seen(home.server) == [BASIC, "", ""]


async def test_renewed_cookie_stays_on_its_port(home: Home) -> None:
    await home.change({home.server.url: ServerLogin(headers=["Cookie: sid=1"])})
    home.server.script = lambda _: redirect(home.other.url, cookie="sid=2")
    await home.cause(f"{home.server.url}/file")
    assert [request.cookies for request in home.other.requests] == [set()]


async def test_session_is_sent_exactly_when_its_login_is(home: Home) -> None:
    server, other = home.server.url, home.other.url
    home.server.script = lambda request: Response(200, {"Set-Cookie": "sid=1"} if request.method == "GET" else {})
    home.other.script = lambda _: redirect(f"{server}/detour", cookie="planted=1")
    session = home.session(first := f"{server}/a", mirror := f"{other}/a")
    for link in (first, mirror, first):
        await home.cause(link, session)
    assert home.other.requests[0].cookies == set()
    with_login = [request.cookies for request in home.server.requests if "Authorization" in request.headers]
    assert with_login == [set(), {"sid=1"}]
    assert home.server.requests[2].cookies == {"planted=1"}


async def test_only_a_folder_opens_other_links_of_its_server(home: Home) -> None:
    given, other = f"{home.server.url}/given", f"{home.server.url}/other"
    assert await home.cause(other, home.session(given)) is Cause.LOGIN_NEEDED
    assert await home.cause(other, home.session(given, group=GroupSpec())) is None


async def test_node_without_a_leader_lists_its_own_refusal(home: Home, monkeypatch: pytest.MonkeyPatch) -> None:
    login = home.logins.find(home.server.url)
    assert login is not None
    reason = home.logins.refuse(login, f"{home.server.url}/file")
    assert home.logins.unshared_refusals() == []
    monkeypatch.setattr(type(home.node.replica), "standalone", True)
    assert home.logins.unshared_refusals() == [reason]


async def test_refusal_of_an_old_login_spares_its_successor(home: Home) -> None:
    old = home.node.replica.state.settings.logins[home.server.url]
    await home.change({home.server.url: ADA})
    await home.site.commit(RefuseLogin(home.server.url, old.saved_at, "http://link"))
    assert await home.cause(f"{home.server.url}/file") is None


async def test_forgotten_login_is_not_sent_by_a_running_download_and_stays_a_secret(home: Home) -> None:
    session = home.session(link := f"{home.server.url}/file")
    assert await home.cause(link, session) is None
    await home.change({home.server.url: None})
    assert await home.cause(link, session) is Cause.LOGIN_NEEDED
    assert home.logins.may_have_opened([link])
    assert not home.logins.may_have_opened([home.other.url])


@pytest.mark.parametrize(
    ("fields", "may_use"),
    [
        ({}, True),
        ({"provenance": Provenance(is_anonymous=True, is_reviewed=True)}, False),
        ({"provenance": Provenance(owner_nodes=("removed",))}, False),
        ({"provenance": Provenance(plain_link_node="removed")}, False),
        ({"spec": TaskSpec(urls=(), document=Document(kind="torrent", digest="d", name="a", size=1))}, False),
        ({"spec": TaskSpec(urls=("http://hub/model",), group=GroupSpec(is_for_hub_mirror=True))}, False),
    ],
)
async def test_download_that_may_be_a_strangers_gets_none(home: Home, fields: dict[str, Any], may_use: bool) -> None:
    task = Task(id="t", spec=TaskSpec(urls=(home.server.url,), may_use_logins=True), seq=1, created_at=0, updated_at=0)
    assert home.node.logins.spec_of(replace(task, **fields)).may_use_logins == may_use


async def test_cluster_that_an_old_node_has_opened_has_no_logins(home: Home) -> None:
    await home.site.commit(SetLock(None, home.node.replica.state.access_version))
    assert not home.node.replica.state.settings.logins
    with pytest.raises(Conflict):
        await home.change({home.server.url: ADA})


async def test_only_an_admin_changes_logins(api: ServedApi, client: NodeClient) -> None:
    server = "https://files.example"
    await client.update_settings(SettingsPatch(logins={server: ADA}))
    async with NodeClient(api.url, token=(await client.create_token("laptop")).token) as program:
        with pytest.raises(Forbidden):
            await program.update_settings(SettingsPatch(logins={server: None}))
    assert len(api.node.replica.state.settings.logins) == 1


async def test_merged_cluster_brings_no_login(home: Home) -> None:
    await home.change({home.server.url: None})
    foreign = ClusterSettings(logins={home.server.url: RememberedLogin(secret="{}", saved_at=1)}, min_free=5)
    await home.site.commit(ImportCluster("other", foreign))
    assert home.node.replica.state.settings == ClusterSettings(min_free=5)


async def test_recovered_cluster_can_read_the_login(home: Home) -> None:
    old = home.node.adapters.cluster_key()
    assert old
    moved = home.node.credentials.reencrypt(snapshot.take(home.node.replica.state), old, b"n" * 32)
    assert "right" in CredentialStore(lambda: b"n" * 32).decrypt_secret(moved.settings.logins[home.server.url].secret)


@pytest.mark.parametrize(
    ("address", "login", "code"),
    [
        ("example.org", ADA, "login.bad_server"),
        ("https://ada:right@example.org", ADA, "login.bad_server"),
        ("https://example.org", None, "login.unknown"),
        ("https://example.org", ServerLogin(), "login.unknown"),
        ("https://example.org", ServerLogin(password="right"), "login.no_user"),
        ("ftp://example.org", ServerLogin(user="ada", password="a\r\nDELE b"), "login.control_character"),
        ("ftp://example.org", ServerLogin(user="ada", headers=["Cookie: a=b"]), "login.header_without_http"),
        ("https://example.org", ServerLogin(headers=["token"]), "login.bad_header"),
    ],
)
async def test_invalid_change_is_refused(home: Home, address: str, login: ServerLogin | None, code: str) -> None:
    with pytest.raises(InvalidInput) as refused:
        await home.change({address: login})
    assert refused.value.message.startswith(code)
