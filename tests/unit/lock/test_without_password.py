"""A cluster without a password: who may use it, and what stays when it gets one."""

from collections.abc import AsyncIterator

import aiohttp
import pytest
from msgspec.structs import replace

from ariacluster.client.client import NodeClient
from ariacluster.domain.errors import Conflict, Unauthorized
from ariacluster.domain.settings import SETTINGS, ClusterSettings
from ariacluster.protocol.requests import SettingsPatch, TaskCreate
from ariacluster_node.state.commands import ImportCluster
from ariacluster_node.system.lifecycle import background_tasks
from tests.support.fakes.served_site import ServedApi, ServedSite, served_site
from tests.support.locked import PASSWORD
from tests.support.waiting import until
from tests.unit.lock.test_lock_and_login import lock
from tests.unit.lock.test_strangers import call

pytestmark = pytest.mark.medium

MIRROR, PROXY, LINK = "http://mirror.example", "http://proxy.example:3128", "http://origin.example/file"

HARMLESS = {
    "strategy", "speed_limit", "slow_speed_limit", "slow_mode", "slow_hours", "slow_mode_until", "upload_limit", "data_cap",
    "data_cap_day", "relay", "time_zone", "origin_connections", "origin_limits", "min_free", "max_attempts",
    "retry_delay", "max_retry_delay", "stall_timeout", "node_timeout", "max_downloads", "slots",
}  # fmt: skip
"""These settings change when and how fast something happens, but not where traffic, files or secrets go. They remove
and hide nothing."""


@pytest.fixture
async def site() -> AsyncIterator[ServedSite]:
    async with served_site("alpha", "beta", scheduling=False) as site:
        yield site


@pytest.fixture
async def owner(api: ServedApi) -> AsyncIterator[NodeClient]:
    async with NodeClient(api.url, token=api.node.services.owner_token) as owner:
        yield owner


@pytest.fixture
async def stranger(site: ServedSite, api: ServedApi) -> AsyncIterator[NodeClient]:
    site.locality.has_local_user = False
    async with NodeClient(api.url) as stranger:
        yield stranger


async def set_rpc_options(client: NodeClient, options: dict[str, str]) -> None:
    headers = {"Authorization": f"Bearer {client.token}"}
    body = call("aria2.changeGlobalOption", options)
    async with aiohttp.request("POST", f"{client.url}/jsonrpc", json=body, headers=headers) as response:
        assert response.ok


def test_each_setting_is_either_sensitive_or_known_to_be_harmless() -> None:
    sensitive = {name for name, setting in SETTINGS.items() if setting.is_sensitive}
    # Each of the RPC options counts as a sensitive setting, and a merge brings no logins.
    # `torrent_nodes` only forbids something, so resetting it would be the harm.
    assert set(ClusterSettings.__struct_fields__) - sensitive - {"rpc_options", "logins", "torrent_nodes"} == HARMLESS


async def test_merge_does_not_change_the_hub(api: ServedApi) -> None:
    await api.node.replica.change(ImportCluster("other", ClusterSettings(hf_endpoint="http://thief", slots=2)))
    assert api.node.replica.state.settings == ClusterSettings(slots=2)


async def test_stranger_reads_and_changes_nothing(api: ServedApi, stranger: NodeClient) -> None:
    for patch in (SettingsPatch(hf_endpoint=MIRROR), SettingsPatch(public_mirror=True), SettingsPatch(slots=3)):
        with pytest.raises(Unauthorized):
            await stranger.update_settings(patch)
    with pytest.raises(Unauthorized):
        await stranger.submit(TaskCreate(url=LINK))
    with pytest.raises(Unauthorized):
        await stranger.settings()
    state = api.node.replica.state
    assert (state.settings, state.tasks) == (ClusterSettings(), {})


async def test_local_user_needs_no_token_while_there_is_no_password(client: NodeClient, owner: NodeClient) -> None:
    assert (await client.access()).owner
    with pytest.raises(Unauthorized):
        await client.with_token("wrong").settings()
    await lock(client)
    with pytest.raises(Unauthorized):
        await client.settings()
    await owner.unlock()
    assert (await client.access()).owner


@pytest.mark.parametrize("header", ["X-Forwarded-For", "Forwarded", "Via", "X-Real-IP"])
async def test_visitor_of_a_proxy_is_not_the_local_user(api: ServedApi, header: str) -> None:
    async with aiohttp.request("GET", f"{api.url}/tasks", headers={header: "192.0.2.7"}) as response:
        assert response.status == 401


async def test_password_keeps_settings_and_downloads(api: ServedApi, client: NodeClient) -> None:
    await client.update_settings(SettingsPatch(hf_endpoint=MIRROR, deliver_to="alpha", public_mirror=True))
    await set_rpc_options(client, {"all-proxy": PROXY})
    task = await client.submit(TaskCreate(url=LINK, options={"all-proxy": PROXY, "allow-overwrite": "true"}))
    settings, before = api.node.replica.state.settings, api.node.task(task.id)
    plan = await client.lock_plan()
    assert (plan.settings, plan.paused_downloads) == ([], 0)
    await lock(client)
    assert (api.node.replica.state.settings, api.node.task(task.id)) == (settings, before)


async def test_node_with_a_password_in_its_settings_never_serves_without_it(
    site: ServedSite, api: ServedApi, client: NodeClient
) -> None:
    await client.update_settings(SettingsPatch(deliver_to="beta"))
    node = api.node
    node.local_node.member = replace(node.local_node.member, has_password=True)
    await node.local_node.register()
    with pytest.raises(Unauthorized):
        await client.settings()
    async with background_tasks(node.services.lock.keep_password(PASSWORD)):
        await until(lambda: site.nodes["beta"].local_node.has_password)
    assert node.replica.state.settings == ClusterSettings(deliver_to="beta")
    with pytest.raises(Conflict, match="alpha"):
        await client.with_token((await client.login(PASSWORD)).session).unlock()
