"""The server that is asked for a model, and the token that it gets."""

from collections.abc import AsyncIterator
from dataclasses import replace
from pathlib import Path

import pytest

from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.hub_links import DEFAULT_HUB
from ariacluster.domain.member import Member
from ariacluster.protocol import host_check
from ariacluster.protocol.requests import SettingsPatch
from ariacluster_node.state.commands import Register
from ariacluster_node.state.replica import IS_TRUSTED
from tests.support.fakes.served_site import ServedApi, served_site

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


@pytest.fixture
async def api() -> AsyncIterator[ServedApi]:
    async with served_site("alpha", scheduling=False) as site:
        await site.apis["alpha"].node.replica.change(Register(NAS))
        yield site.apis["alpha"]


async def change(api: ServedApi, **settings: str | None) -> None:
    trusted = IS_TRUSTED.set(True)
    try:
        await api.node.services.settings.change(SettingsPatch(**settings))
    finally:
        IS_TRUSTED.reset(trusted)


async def test_only_the_own_mirror_is_ignored(api: ServedApi, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "resolv.conf").write_text("search fritz.box\n")
    monkeypatch.setattr(host_check, "RESOLVER_CONFIG", tmp_path / "resolv.conf")
    choice = replace(api.node.services.groups.hub_choice, default_hub="", own_names=["models.example.org"])
    port = api.node.replica.state.members[api.node.replica.node_id].port
    hosts = ["nas", "NAS.local", "nas.fritz.box", "192.0.2.7", "localhost", "127.0.0.1", "[::1]"]
    own = [f"http://{host}:8123/hf" for host in hosts]
    own += [f"{NAS.https_url}/hf/", "https://models.example.org/hf", f"http://models.example.org:{port}/hf"]
    assert [address for address in own if choice.address(address) != DEFAULT_HUB] == []
    servers = ["nas:9", "nas", "nas.example.com:8123", "other:8123", "192.0.2.8:8123", "127.0.0.1:9", "[:", ""]
    others = [*(f"http://{server}/hf" for server in servers), "http://nas:8123", "http://models.example.org:9/hf"]
    assert [address for address in others if choice.address(address) != address] == []


async def test_request_comes_before_setting_and_environment(api: ServedApi) -> None:
    choice = replace(api.node.services.groups.hub_choice, default_hub="http://default.example/")
    assert replace(choice, default_hub=OWN).address() == DEFAULT_HUB
    assert choice.address(OWN) == "http://default.example"
    await change(api, hf_endpoint=MIRROR)
    assert (choice.address(OWN), choice.address("http://named.example")) == (MIRROR, "http://named.example")


async def test_own_mirror_is_refused_as_setting(api: ServedApi) -> None:
    with pytest.raises(InvalidInput, match="own mirror"):
        await change(api, hf_endpoint=OWN)
