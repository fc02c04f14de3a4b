"""The server that is asked for a model, and the token that it gets."""

from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path
from typing import Any, NoReturn

import msgspec
import pytest

from ariacluster.cli.commands.add_models import HubLinks
from ariacluster.client.client import NodeClient
from ariacluster.domain.errors import Forbidden, InvalidInput, ListingFailed
from ariacluster.domain.hub_links import DEFAULT_HUB, SOURCE
from ariacluster.domain.member import Member
from ariacluster.domain.settings import ClusterSettings
from ariacluster.domain.task_spec import GroupSpec, TaskSpec
from ariacluster.protocol.groups import GroupCreate
from ariacluster.protocol.requests import SettingsPatch, TaskCreate
from ariacluster_node.state import snapshot
from ariacluster_node.state.commands import Admit, Register, SetLock, Submit, Unregister, UpdateSettings
from ariacluster_node.state.credential_encryption import CredentialStore
from tests.support.fakes.served_site import ServedApi, served_site
from tests.support.models.copy_cluster import CopyCluster

pytestmark = pytest.mark.medium

NAS = Member(
    id="f" * 16,
    name="nas",
    address="192.0.2.7",
    port=8123,
    raft_address="192.0.2.7:8124",
    https_url="https://files.example.org:8443",
)
"""A member that is offline."""

OWN, MIRROR = "http://nas:8123/hf", "https://mirror.example"

TOKEN = "hf_s3cret"
HEADERS = (f"Authorization: Bearer {TOKEN}",)


@pytest.fixture
async def api() -> AsyncIterator[ServedApi]:
    async with served_site("alpha", scheduling=False) as site:
        await site.commit(Admit(NAS, knows_secret=True), Register(NAS))
        yield site.apis["alpha"]


@pytest.fixture
async def owner(api: ServedApi) -> AsyncIterator[NodeClient]:
    async with NodeClient(api.url, token=api.node.services.owner_token) as owner:
        yield owner


async def change(client: NodeClient, **settings: Any) -> ClusterSettings:
    return await client.update_settings(SettingsPatch(**settings))


async def test_only_the_own_mirror_is_ignored(api: ServedApi, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "resolv.conf").write_text("search fritz.box\n")
    monkeypatch.setattr("ariacluster.host.posix.machine.RESOLVER_CONFIG", tmp_path / "resolv.conf")
    choice = replace(api.node.services.groups.hub_choice, default_hub="", own_names=["models.example.org"])
    port = api.node.replica.state.members[api.node.replica.node_id].port
    hosts = ["nas", "NAS.local", "nas.fritz.box", "192.0.2.7", "localhost", "127.0.0.1", "[::1]"]
    own = [f"http://{host}:8123/hf" for host in hosts]
    own += [f"{NAS.https_url}/hf/", "https://models.example.org/hf", f"http://models.example.org:{port}/hf"]
    assert [address for address in own if choice.address(address) != DEFAULT_HUB] == []
    servers = ["nas:9", "nas", "nas.example.com:8123", "other:8123", "192.0.2.8:8123", "127.0.0.1:9", "[:", ""]
    others = [*(f"http://{server}/hf" for server in servers), "http://nas:8123", "http://models.example.org:9/hf"]
    assert [address for address in others if choice.address(address) != address] == []


async def test_request_comes_before_setting_and_environment(api: ServedApi, owner: NodeClient) -> None:
    choice = replace(api.node.services.groups.hub_choice, default_hub="http://default.example/")
    assert replace(choice, default_hub=OWN).address() == DEFAULT_HUB
    assert choice.address(OWN) == "http://default.example"
    await change(owner, hf_endpoint=MIRROR)
    assert (await owner.hub(OWN), await owner.hub("http://named.example")) == (MIRROR, "http://named.example")


async def test_own_mirror_is_refused_as_setting(owner: NodeClient) -> None:
    with pytest.raises(InvalidInput, match="own mirror"):
        await change(owner, hf_endpoint=OWN)


async def test_only_an_admin_stores_a_token(api: ServedApi, owner: NodeClient) -> None:
    async with NodeClient(api.url, token=(await owner.create_token("laptop")).token) as program:
        with pytest.raises(Forbidden):
            await change(program, hf_token=TOKEN)
    async with NodeClient(api.url) as local_user:
        assert (await change(local_user, hf_token=TOKEN)).hf_token == "***"


def test_log_of_an_open_cluster_stores_no_token() -> None:
    assert CopyCluster("a").apply(UpdateSettings(ClusterSettings(hf_token=TOKEN))) == ["conflict"]


async def test_token_is_hidden_and_kept_until_an_old_node_opens_the_cluster(api: ServedApi, owner: NodeClient) -> None:
    replica, choice = api.node.replica, api.node.services.groups.hub_choice
    assert (await change(owner, hf_token=TOKEN)).hf_token == "***" and choice.hub_mirror_headers() == HEADERS
    shown = msgspec.json.encode([await owner.settings(), await owner.lock_plan(), await owner.history()]).decode()
    assert TOKEN not in shown and replica.state.settings.hf_token not in shown
    assert TOKEN.encode() not in msgspec.msgpack.encode(snapshot.take(replica.state))
    await change(owner, hf_token="***", hf_endpoint="", slots=3)
    for wrong in (f"***{TOKEN}", f"{TOKEN}\r\nHost: thief"):
        with pytest.raises(InvalidInput):
            await change(owner, hf_token=wrong)
    assert choice.hub_mirror_headers() == HEADERS

    moved = api.node.credentials.reencrypt(snapshot.take(replica.state), api.node._key() or b"", b"new key")
    assert CredentialStore(lambda: b"new key").decrypt_secret(moved.settings.hf_token) == TOKEN

    for task_id, is_for_hub_mirror in (("a" * 16, True), ("b" * 16, False)):
        group = GroupSpec(source=SOURCE, is_for_hub_mirror=is_for_hub_mirror)
        spec = TaskSpec(urls=(f"{DEFAULT_HUB}/org/{task_id}/tree/main",), out=task_id, headers=HEADERS, group=group)
        await replica.change(Submit(task_id, api.node.credentials.encrypt(spec)))
    await replica.change(SetLock(None, replica.state.access_version))
    assert [task.is_for_hub_mirror for task in replica.state.tasks.values() if task.spec.headers] == [False]
    assert (await owner.settings()).hf_token == "" and choice.hub_mirror_headers() == ()


async def test_other_server_gets_the_token_only_if_it_is_entered_again(api: ServedApi, owner: NodeClient) -> None:
    await change(owner, hf_token=TOKEN)
    for kept in ("***", msgspec.UNSET):
        with pytest.raises(InvalidInput, match="previous server"):
            await change(owner, hf_endpoint=MIRROR, hf_token=kept)
    await change(owner, hf_endpoint=MIRROR, hf_token=TOKEN)
    assert api.node.services.groups.hub_choice.hub_mirror_headers() == HEADERS
    assert (await change(owner, hf_endpoint=None, hf_token=None)).hf_token == ""


async def test_server_stays_trusted_after_its_node_is_removed(api: ServedApi, owner: NodeClient) -> None:
    await api.node.replica.change(UpdateSettings(ClusterSettings(hf_endpoint=MIRROR), owners={"hf_endpoint": NAS.id}))
    await api.node.replica.change(Unregister(NAS.id))
    await change(owner, hf_token=TOKEN)
    choice = api.node.services.groups.hub_choice
    assert (choice.address(), choice.hub_mirror_headers()) == (MIRROR, HEADERS)


@pytest.mark.parametrize("is_cluster_token", [True, False])
async def test_hub_gets_its_own_token_but_not_that_of_the_cluster(
    api: ServedApi, owner: NodeClient, monkeypatch: pytest.MonkeyPatch, is_cluster_token: bool
) -> None:
    listed: list[TaskSpec] = []

    async def list_files(spec: TaskSpec, **_: object) -> NoReturn:
        listed.append(spec)
        raise ListingFailed("The test needs only the request.")

    monkeypatch.setattr(api.node.engine.lister, "list_files", list_files)
    await change(owner, hf_token="hf_only_for_the_mirror")
    token = (await owner.create_token("laptop")).token if is_cluster_token else TOKEN
    defaults = TaskCreate(headers=[f"Authorization: Bearer {token}"])
    with pytest.raises(ListingFailed):
        await owner.add_group(GroupCreate(url="hf://org/model", hub=OWN, defaults=defaults))
    [spec] = listed
    assert spec.urls[0].startswith(DEFAULT_HUB) and spec.headers == (() if is_cluster_token else HEADERS)


async def test_command_line_sends_a_cluster_token_only_to_another_cluster(
    owner: NodeClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HF_TOKEN", token := "5e" * 32)
    link, other = f"{DEFAULT_HUB}/org/model/resolve/main/a", "http://other:8123/hf"

    async def download_with(mirror: str) -> TaskCreate:
        links = HubLinks(hub_mirror=mirror, token="")
        await links.read(owner, [link])
        return links.with_token(link, TaskCreate(url=link.replace(DEFAULT_HUB, await owner.hub(mirror))))

    assert await download_with(OWN) == await download_with(DEFAULT_HUB) == TaskCreate(url=link)
    expected = TaskCreate(url=link.replace(DEFAULT_HUB, other), headers=[f"Authorization: Bearer {token}"])
    assert await download_with(other) == expected
