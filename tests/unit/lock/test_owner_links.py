"""The one-time links of `ariacluster ui`, and the proof that a browser gets for one."""

import asyncio
from collections.abc import AsyncIterator

import aiohttp
import pytest
from msgspec.structs import replace
from structlog.testing import capture_logs

from ariacluster.client.client import NodeClient
from ariacluster.domain.errors import Conflict, Forbidden, Unauthorized
from ariacluster_node.lock.authentication import LINK_LIFETIME_S, PROOF_LIFETIME_S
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
    assert not (await client.with_token(code).access()).owner
    with pytest.raises(Unauthorized):
        await NodeClient(site.apis["beta"].url).login_with_link(code)
    proof = (await client.login_with_link(code)).session
    assert site.nodes["alpha"].services.authenticator.identify(proof).is_trusted
    assert not site.nodes["beta"].services.authenticator.identify(proof).is_trusted
    for wrong in (code, proof, "", "0" * 32, "ä"):
        with pytest.raises(Unauthorized):
            await client.login_with_link(wrong)


async def test_link_and_proof_expire(
    site: ServedSite, client: NodeClient, owner: NodeClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    code, browser = await new_code(owner), await new_browser(owner)
    clock = site.nodes["alpha"].services.authenticator._clock
    start = clock.now()
    monkeypatch.setattr(clock, "now", lambda: start + LINK_LIFETIME_S * 1000)
    with pytest.raises(Unauthorized):
        await client.login_with_link(code)
    assert (await browser.access()).owner
    monkeypatch.setattr(clock, "now", lambda: start + PROOF_LIFETIME_S * 1000)
    assert not (await browser.access()).owner


async def test_only_the_owner_token_creates_links(client: NodeClient, owner: NodeClient) -> None:
    for visitor in (client, await new_browser(owner)):  # both come from loopback
        with pytest.raises(Forbidden):
            await visitor.create_login_link()
    await lock(owner)
    for visitor in (await new_browser(owner), owner.with_token((await owner.create_token("nas", "admin")).token)):
        assert (await visitor.access()).scope == "admin"
        with pytest.raises(Forbidden):
            await visitor.create_login_link()


async def test_proof_locks_and_then_nothing_from_the_open_time_works(client: NodeClient, owner: NodeClient) -> None:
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
    assert not (await browser.access()).owner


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
