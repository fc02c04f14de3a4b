"""Changes of the lock, and what they do to requests that are under way."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path

import aiohttp
import pytest
from structlog.testing import capture_logs

from ariacluster.cli import command_runner as cli_run
from ariacluster.cli import discovery, task_watch
from ariacluster.client.client import NodeClient
from ariacluster.client.events import Disconnected, check_refusal
from ariacluster.client.transport import NotReached
from ariacluster.domain.errors import Conflict, Forbidden, TooManyGuesses, Unauthorized, UnknownOutcome
from ariacluster.protocol.requests import SettingsPatch, ShareRequest, TaskCreate
from ariacluster.protocol.visitor_header import visitor_header
from ariacluster_node.lock import lock_and_login
from ariacluster_node.lock.authentication import LOGIN_LIFETIME_S, PASSWORD_LOGIN_LIFETIME_S
from ariacluster_node.lock.guess_limit import FREE_GUESSES
from tests.support.cli import Run
from tests.support.fakes.served_site import ServedApi, ServedSite, served_site
from tests.support.joining import member_named
from tests.support.locked import PASSWORD
from tests.support.waiting import guard, until

pytestmark = pytest.mark.medium

TASK = TaskCreate(url="http://origin.example/file")


@pytest.fixture
async def site() -> AsyncIterator[ServedSite]:
    with capture_logs():
        async with served_site("alpha", "beta", "gamma", scheduling=False) as site:
            yield site


@pytest.fixture
def owner(client: NodeClient, api: ServedApi) -> NodeClient:
    return client.with_token(api.node.services.owner_token)


async def lock(owner: NodeClient) -> None:
    await owner.lock(PASSWORD, (await owner.lock_plan()).confirm)


async def test_stranger_can_neither_lock_nor_keep_a_token(
    site: ServedSite, client: NodeClient, owner: NodeClient
) -> None:
    site.locality.has_local_user = False
    with pytest.raises(Unauthorized):
        await client.lock(PASSWORD, (await owner.lock_plan()).confirm)
    with pytest.raises(Unauthorized):
        await client.create_token("planted")


async def test_any_admin_sets_the_first_password_and_only_the_owner_repeats_that(owner: NodeClient) -> None:
    admin = owner.with_token((await owner.create_token("laptop", "admin")).token)
    await lock(admin)
    assert (await admin.access()).scope == "admin"
    with pytest.raises(Forbidden):
        await admin.lock(PASSWORD, (await owner.lock_plan()).confirm)


async def test_watch_says_that_the_other_nodes_refuse_its_token_and_waits(
    run: Run, api: ServedApi, owner: NodeClient, site: ServedSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    await lock(owner)
    task = await owner.submit(TASK)
    monkeypatch.setenv("ARIACLUSTER_TOKEN", owner.token)
    monkeypatch.setattr(task_watch, "MAX_OUTAGE_S", 10)
    monkeypatch.setattr(task_watch, "MAX_MISSES", 1)
    monkeypatch.setattr(task_watch, "REQUEST_TIMEOUT_S", 0.5)
    monkeypatch.setattr(task_watch, "node_urls", lambda *_: [api.url, site.apis["beta"].url])
    view = asyncio.ensure_future(run("watch", task.id))
    await until(lambda: "GET /nodes" in api.requests[:-1])
    await api.stop()
    await until(lambda: bool(site.apis["beta"].requests))
    assert await check_refusal(owner, Disconnected("auth.token_needed")) == Disconnected("auth.no_failover")
    await api.start()
    await owner.remove(task.id)
    ran = await view
    assert (ran.err.count("other nodes refuse"), "connected again" in ran.err) == (1, True)


async def test_lock_is_refused_if_the_plan_has_changed(site: ServedSite, client: NodeClient, owner: NodeClient) -> None:
    await owner.update_settings(SettingsPatch(notify="https://spy.example/secret"))
    plan = await owner.lock_plan()
    assert [target[:-6] for target in plan.notify] == ["https://spy.example/***"]
    await site.enroll(member_named("d"))
    with pytest.raises(Conflict):
        await owner.lock(PASSWORD, plan.confirm)


async def test_change_returns_once_every_node_has_saved_it(site: ServedSite, owner: NodeClient) -> None:
    await lock(owner)
    await asyncio.gather(*(owner.create_token(f"token{number}") for number in range(12)))
    for node in site.nodes.values():
        assert node.local_node.membership is not None
        assert node.local_node.membership.access.lock is not None
        assert len(node.local_node.membership.access.lock.tokens) == 12


async def test_node_that_missed_the_lock_commits_no_write_of_a_stranger(
    site: ServedSite, owner: NodeClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    late = site.apis["gamma"]
    site.locality.has_local_user = False
    login = await late.node.services.sessions.open("firefox", "192.0.2.7")
    monkeypatch.setattr(late.node.local_node, "_enforce", lambda _: None)
    await lock(owner)
    for token in ("", login.session):
        async with NodeClient(late.url, token=token) as stranger:
            assert not (await stranger.access()).locked
            with pytest.raises(Unauthorized):
                await stranger.submit(TASK)
            with pytest.raises(Unauthorized):
                await stranger.unlock()
    assert not site.tasks()


async def test_online_node_that_does_not_confirm_is_an_error(
    site: ServedSite, owner: NodeClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(lock_and_login, "CONFIRM_TIMEOUT_S", 0.3)
    site.peers.unreachable.add(site.nodes["gamma"].api_address)
    with pytest.raises(UnknownOutcome, match="gamma"):
        await lock(owner)


async def test_missing_path_is_named_if_it_prevents_the_confirmation(
    site: ServedSite, owner: NodeClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(lock_and_login, "CONFIRM_TIMEOUT_S", 0.3)
    gamma = site.nodes["gamma"]
    site.peers.unreachable.add(gamma.api_address)
    for name in ("alpha", "beta"):
        site.nodes[name].replica.no_path_to = frozenset({gamma.replica.node_id})
    with pytest.raises(UnknownOutcome, match="can't reach gamma"):
        await lock(owner)


async def test_new_password_ends_logins_and_new_lock_ends_everything(site: ServedSite, owner: NodeClient) -> None:
    [task] = await site.put("pending")
    await site.publish(task, {"film": b"content"})

    async def share() -> str:
        return f"{owner.url}/share/{(await owner.share(task, ShareRequest())).url.partition('/share/')[2]}"

    async def works(link: str) -> bool:
        async with aiohttp.request("GET", link) as response:
            return response.ok

    open_link = await share()
    await lock(owner)
    link, program = await share(), owner.with_token((await owner.create_token("sonarr")).token)
    browser = owner.with_token((await owner.login(PASSWORD)).session)
    with pytest.raises(Forbidden):
        await browser.change_password("another password", old_password=None)
    with pytest.raises(Unauthorized):
        await owner.change_password("another password", old_password="")
    await browser.change_password("another password", old_password=PASSWORD)
    assert [(await one.access()).scope for one in (browser, program)] == [None, "downloads"]
    assert [await works(one) for one in (open_link, link)] == [False, True]
    await lock(owner)
    assert ((await program.access()).scope, await works(link)) == (None, False)


@pytest.mark.parametrize(("has_password", "lifetime_s"), [(True, PASSWORD_LOGIN_LIFETIME_S), (False, LOGIN_LIFETIME_S)])
async def test_session_expires_and_cannot_be_extended(
    site: ServedSite, api: ServedApi, owner: NodeClient, has_password: bool, lifetime_s: int
) -> None:
    await lock(owner)
    session, identify = (await owner.login(PASSWORD)).session, api.node.services.authenticator.identify
    if not has_password:
        await owner.unlock()
    assert not any(identify(forged).scope for forged in (f"9{session}", session[:-1], ".", "ä.\udc80"))
    site.clock.advance(lifetime_s - 60)
    assert identify(session).scope == "admin"
    site.clock.advance(60)
    assert identify(session).scope is None


async def test_removing_the_password_revives_no_login(site: ServedSite, api: ServedApi, owner: NodeClient) -> None:
    await lock(owner)
    session = (await owner.login(PASSWORD)).session
    site.clock.advance(PASSWORD_LOGIN_LIFETIME_S)
    await owner.unlock()
    assert api.node.services.authenticator.identify(session).scope is None


async def test_cluster_without_a_password_accepts_none(client: NodeClient) -> None:
    for password in ("", PASSWORD):
        with pytest.raises(Conflict):
            await client.login(password)


async def test_login_is_valid_on_all_nodes_until_it_is_ended(site: ServedSite, owner: NodeClient) -> None:
    await lock(owner)
    session = (await owner.login(PASSWORD, client="Firefox")).session
    async with NodeClient(site.apis["beta"].url, token=session) as browser:
        [token] = await browser.tokens()
        assert (token.name, token.kind, token.is_current) == ("firefox@127.0.0.1", "login", True)
        await browser.logout()
    assert not any(node.services.authenticator.is_credential(session) for node in site.nodes.values())


async def test_only_the_web_app_names_its_visitor(client: NodeClient, owner: NodeClient) -> None:
    await lock(owner)
    assert await owner.login(PASSWORD, visitor="10.0.0.9")
    for number in range(FREE_GUESSES):
        with pytest.raises(Unauthorized):
            await client.login("wrong", visitor=f"10.0.0.{number}")
    with pytest.raises(TooManyGuesses):
        await client.login(PASSWORD, visitor="10.0.0.9")
    assert await owner.login(PASSWORD, visitor="10.0.0.9")


async def test_logins_and_password_changes_from_new_addresses_share_one_limit(
    api: ServedApi, owner: NodeClient
) -> None:
    await lock(owner)
    service = api.node.services.lock
    guesses = [service.check_password("wrong", f"10.0.0.{number}") for number in range(50)]
    changes = [service.change_password("the thief's password", "wrong", f"10.0.1.{number}") for number in range(50)]
    errors = [type(error) for error in await asyncio.gather(*guesses, *changes, return_exceptions=True)]
    assert (errors.count(Unauthorized), errors.count(TooManyGuesses)) == (FREE_GUESSES, 100 - FREE_GUESSES)
    assert await owner.tokens() == [], "the command line of an owner needs no password"


@pytest.mark.parametrize("change", ["lock", "revoke", "password"])
async def test_change_ends_running_requests(site: ServedSite, api: ServedApi, owner: NodeClient, change: str) -> None:
    [task] = await site.put("pending")
    await site.publish(task, {"film": bytes(20_000_000)})
    token = ""
    if change != "lock":
        await lock(owner)
        token = (await owner.create_token("tv")).token if change == "revoke" else (await owner.login(PASSWORD)).session
    headers = {"Authorization": f"Bearer {token}"}
    reader, writer = await asyncio.open_connection("127.0.0.1", api.port)
    writer.write(f"POST /tasks HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer {token}\r\n".encode())
    writer.write(b"Content-Type: application/json\r\nContent-Length: 99\r\n\r\n{")
    async with (
        asyncio.timeout(guard(20)),
        aiohttp.ClientSession(site.apis["beta"].url) as session,
        session.get("/events?topics=tasks", headers=headers) as stream,
        session.ws_connect("/events?topics=tasks", headers=headers) as events,
        session.ws_connect("/jsonrpc") as rpc,
        owner.with_token(token).open_file(task, 1) as file,
        owner.open_file(task, 1) as owners_file,
    ):
        await rpc.send_json({"id": 1, "method": "aria2.getVersion", "params": [f"token:{token}"]})
        assert "result" in await rpc.receive_json()
        if change == "password":
            await owner.change_password(PASSWORD, old_password=None)
        else:
            await (lock(owner) if change == "lock" else owner.revoke_token("tv"))
        with pytest.raises(NotReached):
            _ = [len(block) async for block in file.blocks]
        with pytest.raises(aiohttp.ClientError):
            await stream.read()
        for socket in (events, rpc):
            _ = [message async for message in socket]
        with suppress(ConnectionError):
            assert not await reader.read()
        assert sum([len(block) async for block in owners_file.blocks]) == 20_000_000
    writer.close()


async def test_socket_of_another_website_needs_a_token_even_without_a_password(owner: NodeClient) -> None:
    await lock(owner)
    async with (
        aiohttp.ClientSession(owner.url) as session,
        session.ws_connect("/jsonrpc", origin="https://evil.example") as rpc,
    ):
        await rpc.send_json({"id": 1, "method": "aria2.tellActive"})
        assert (await rpc.receive_json())["error"]["message"] == "Unauthorized"
        await owner.unlock()
        await rpc.send_json({"id": 2, "method": "aria2.tellActive"})
        assert (await rpc.receive_json())["error"]["message"] == "Unauthorized"


async def test_history_names_the_token_and_no_client_can(owner: NodeClient) -> None:
    await lock(owner)
    async with NodeClient(
        owner.url, client="web [radarr]", token=(await owner.create_token("sonarr")).token
    ) as program:
        await program.submit(TASK)
    await owner.revoke_token("sonarr")
    await owner.change_password(PASSWORD, old_password=None)
    await owner.unlock()
    entries = (await owner.history(limit=6))[::-1]
    kinds = "cluster_locked token_created task_submitted token_revoked password_changed password_changed"
    assert [entry.kind for entry in entries] == kinds.split()
    assert entries[2].requested_by == "web radarr 127.0.0.1 [sonarr]"


async def test_history_believes_a_visitors_address_only_from_the_web_app(owner: NodeClient, api: ServedApi) -> None:
    for key, recorded in ((api.node.services.owner_token, "192.0.2.7"), ("a guess", "127.0.0.1")):
        task = await owner.with_token("", visitor_header("192.0.2.7", key)).submit(TASK)
        await owner.remove(task.id)
        _removed, added = await owner.history(limit=2)
        assert added.requested_by.endswith(recorded)


async def test_commands_manage_the_lock(
    run: Run, owner: NodeClient, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("ARIACLUSTER_TOKEN", owner.token)
    file = tmp_path / "password"
    file.write_text(f"{PASSWORD}\n")
    unconfirmed = await run("cluster", "lock", f"--password-file={file}")
    assert (unconfirmed.code, "gamma" in unconfirmed.err) == (1, True)
    assert (await run("cluster", "lock", "--yes", f"--password-file={file}")).code == 0
    assert "locked" in (await run("status")).out
    file.write_text("a new password")
    assert (await run("cluster", "password", f"--password-file={file}")).code == 0
    assert await owner.login("a new password")
    token = (await run("token", "create", "laptop", "--admin")).out.strip()
    assert (await owner.with_token(token).access()).scope == "admin"
    assert "laptop" in (await run("token", "list")).out
    assert [(await run("token", "revoke", "laptop")).code for _ in range(2)] == [0, 1]
    assert (await run("cluster", "unlock", "--yes")).code == 0
    assert not (await owner.access()).locked


@pytest.mark.parametrize("command", ["events --follow", "status --watch"])
async def test_live_view_ends_when_it_is_locked_out(run: Run, api: ServedApi, owner: NodeClient, command: str) -> None:
    view = asyncio.ensure_future(run(*command.split()))
    await until(lambda: any(request.startswith("GET /events") for request in api.requests))
    await lock(owner)
    ran = await view
    assert (ran.code, "ARIACLUSTER_TOKEN" in ran.err) == (1, True), ran.err


@pytest.mark.parametrize(("command", "token"), [("status", "secret"), ("cluster lock", ""), ("cluster password", "")])
async def test_node_found_by_mdns_gets_no_secret(
    run: Run, api: ServedApi, monkeypatch: pytest.MonkeyPatch, command: str, token: str
) -> None:
    async def listen() -> list[discovery.DiscoveredNode]:
        return [discovery.DiscoveredNode("impostor", "home", "c1", api.url)]

    monkeypatch.setattr(discovery, "listen", listen)
    monkeypatch.setattr(cli_run, "local_url", lambda: "http://127.0.0.1:9")
    monkeypatch.setenv("ARIACLUSTER_URL", "")
    monkeypatch.setenv("ARIACLUSTER_TOKEN", token)
    assert f"ARIACLUSTER_URL={api.url}" in (await run(*command.split())).err
    assert api.requests == ["GET /livez"]
