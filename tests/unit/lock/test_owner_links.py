"""The one-time links of `ariacluster ui`, and the login that a browser gets for one."""

import asyncio
from collections.abc import AsyncIterator

import aiohttp
import pytest
from msgspec.structs import replace
from structlog.testing import capture_logs

from ariacluster.client.client import NodeClient
from ariacluster.domain.errors import Conflict, Forbidden, Unauthorized
from ariacluster_node.lock.authentication import LINK_LIFETIME_S, LOGIN_LIFETIME_S
from tests.support.fakes.served_site import ServedApi, ServedSite, served_site
from tests.support.locked import PASSWORD
from tests.support.waiting import guard

pytestmark = pytest.mark.medium


@pytest.fixture
async def site() -> AsyncIterator[ServedSite]:
    with capture_logs():
        async with served_site("alpha", "beta", scheduling=False) as site:
            local_node = site.nodes["alpha"].local_node
            local_node.member = replace(local_node.member, ui_port=8080)
            site.locality.has_local_user = False
            yield site


@pytest.fixture
def owner(client: NodeClient, api: ServedApi) -> NodeClient:
    return client.with_token(api.node.services.owner_token)


async def new_code(owner: NodeClient) -> str:
    return (await owner.create_login_link()).url.partition("#")[2]


async def new_browser(owner: NodeClient) -> NodeClient:
    return owner.with_token((await owner.with_token("").login_with_link(await new_code(owner))).session)


async def lock(owner: NodeClient) -> None:
    await owner.lock(PASSWORD, (await owner.lock_plan()).confirm)


async def test_link_works_once_at_its_own_node(site: ServedSite, client: NodeClient, owner: NodeClient) -> None:
    code = await new_code(owner)
    assert (await client.with_token(code).access()).scope is None
    with pytest.raises(Unauthorized):
        await NodeClient(site.apis["beta"].url).login_with_link(code)
    session = (await client.login_with_link(code)).session
    for node in site.nodes.values():
        browser = node.services.authenticator.identify(session)
        assert (browser.scope, browser.is_owner) == ("admin", False)
    for wrong in (code, session, "", "0" * 32, "ä"):
        with pytest.raises(Unauthorized):
            await client.login_with_link(wrong)


async def test_link_and_login_expire(
    site: ServedSite, client: NodeClient, owner: NodeClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    code, browser = await new_code(owner), await new_browser(owner)
    clock = site.nodes["alpha"].services.authenticator._clock
    start = clock.now()
    monkeypatch.setattr(clock, "now", lambda: start + LINK_LIFETIME_S * 1000)
    with pytest.raises(Unauthorized):
        await client.login_with_link(code)
    assert (await browser.access()).scope == "admin"
    monkeypatch.setattr(clock, "now", lambda: start + LOGIN_LIFETIME_S * 1000)
    assert (await browser.access()).scope is None


async def test_only_admins_create_links(client: NodeClient, owner: NodeClient) -> None:
    with pytest.raises(Unauthorized):
        await client.create_login_link()
    for scope in ("read", "downloads"):
        with pytest.raises(Forbidden):
            await owner.with_token((await owner.create_token(scope, scope)).token).create_login_link()
    for admin in (await new_browser(owner), owner.with_token((await owner.create_token("nas", "admin")).token)):
        assert await client.login_with_link(await new_code(admin))


async def test_browser_sets_the_password_and_so_ends_all_logins_and_links(
    client: NodeClient, owner: NodeClient
) -> None:
    browser, unused_code = await new_browser(owner), await new_code(owner)
    headers = {"Authorization": f"Bearer {browser.token}"}
    async with aiohttp.ClientSession(headers=headers) as http, http.ws_connect(f"{owner.url}/events") as stream:
        await lock(browser)
        async with asyncio.timeout(guard()):
            async for _ in stream:
                pass
    access = await browser.access()
    assert (access.scope, access.owner) == (None, False)
    with pytest.raises(Unauthorized):
        await client.login_with_link(unused_code)
    await owner.unlock()
    assert (await browser.access()).scope is None


async def test_new_password_ends_links_but_a_new_token_does_not(client: NodeClient, owner: NodeClient) -> None:
    await lock(owner)
    first, second = await new_code(owner), await new_code(owner)
    await owner.create_token("sonarr")
    await client.login_with_link(first)
    await owner.change_password(PASSWORD, old_password=None)
    with pytest.raises(Unauthorized):
        await client.login_with_link(second)


async def test_node_without_web_app_has_no_link(site: ServedSite) -> None:
    beta = site.apis["beta"]
    with pytest.raises(Conflict, match="--no-ui"):
        await NodeClient(beta.url, token=beta.node.services.owner_token).create_login_link()
