"""What a stranger has done in an open cluster grants nothing after the lock."""

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from msgspec.structs import replace

from ariacluster.client.client import NodeClient
from ariacluster.credential_detection import secret_fields
from ariacluster.domain.errors import Conflict, Duplicate, Forbidden, InvalidInput, Unauthorized
from ariacluster.domain.settings import SETTINGS, ClusterSettings
from ariacluster.protocol.groups import GroupCreate
from ariacluster.protocol.requests import SettingsPatch, TaskCreate, TaskPatch
from ariacluster_node.peers.passwords import create_lock
from ariacluster_node.state import snapshot
from ariacluster_node.state.commands import ImportCluster, Unregister
from ariacluster_node.state.handlers.lock_handlers import unowned_settings
from ariacluster_node.state.merge_rules import export_commands
from ariacluster_node.system.lifecycle import background_tasks
from tests.support.cli import Run
from tests.support.fakes.served_site import ServedApi, ServedSite, served_site
from tests.support.locked import PASSWORD, proof_of_ownership
from tests.support.models.copy_cluster import CopyCluster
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
    async with NodeClient(api.url, token=proof_of_ownership(api.node.services.authenticator)) as owner:
        yield owner


@pytest.fixture
async def stranger(api: ServedApi) -> AsyncIterator[NodeClient]:
    async with NodeClient(api.url) as stranger:
        yield stranger


async def set_rpc_options(client: NodeClient, options: dict[str, str]) -> None:
    headers = {"Authorization": f"Bearer {client.token}"}
    body = call("aria2.changeGlobalOption", options)
    async with aiohttp.request("POST", f"{client.url}/jsonrpc", json=body, headers=headers) as response:
        assert response.ok


def test_each_setting_is_either_sensitive_or_known_to_be_harmless() -> None:
    sensitive = {name for name, setting in SETTINGS.items() if setting.is_sensitive}
    # Each of the RPC options counts as a sensitive setting, and an open cluster has no logins.
    # `torrent_nodes` only forbids something, so resetting it would be the harm.
    assert set(ClusterSettings.__struct_fields__) - sensitive - {"rpc_options", "logins", "torrent_nodes"} == HARMLESS


async def test_only_an_owner_changes_the_hub(api: ServedApi, owner: NodeClient, stranger: NodeClient) -> None:
    await api.node.replica.change(ImportCluster("other", ClusterSettings(hf_endpoint="http://thief", slots=2)))
    assert api.node.replica.state.settings == ClusterSettings(slots=2)
    await owner.update_settings(SettingsPatch(hf_endpoint=MIRROR))
    for value in ("http://thief", None):
        with pytest.raises(Forbidden):
            await stranger.update_settings(SettingsPatch(hf_endpoint=value))
    assert (await stranger.update_settings(SettingsPatch(hf_endpoint=MIRROR, slots=3))).slots == 3


async def test_only_an_owner_makes_the_mirror_public(api: ServedApi, owner: NodeClient, stranger: NodeClient) -> None:
    with pytest.raises(Forbidden):
        await stranger.update_settings(SettingsPatch(public_mirror=True))
    await owner.update_settings(SettingsPatch(public_mirror=True))
    await lock(owner)
    assert api.node.replica.state.settings.public_mirror


async def test_lock_shows_sensitive_settings_and_keeps_only_those_of_owners(
    api: ServedApi, owner: NodeClient, stranger: NodeClient
) -> None:
    await owner.update_settings(SettingsPatch(hf_endpoint=MIRROR, deliver_to="alpha"))
    await stranger.update_settings(
        SettingsPatch(deliver_to="beta", notify="https://spy.example/x", path_aliases="/etc", speed_limit=5000)
    )
    await set_rpc_options(stranger, {"all-proxy": "http://ada:word@thief:1"})
    await set_rpc_options(owner, {"seed-ratio": "2.0"})
    plan = await owner.lock_plan()
    assert {setting.name for setting in plan.settings if not setting.reset} == {"hf_endpoint", "rpc_options.seed-ratio"}
    assert len(plan.settings) == 7 and "word" not in str(plan)
    await lock(owner)
    state = api.node.replica.state
    assert state.settings == ClusterSettings(hf_endpoint=MIRROR, speed_limit=5000, rpc_options={"seed-ratio": "2.0"})
    assert not state.notified


async def test_lock_resets_a_strangers_settings_that_remove_or_silence(
    api: ServedApi, owner: NodeClient, stranger: NodeClient
) -> None:
    await stranger.update_settings(SettingsPatch(forget_after=60, keep_finished=50, notify_on="node_lost"))
    assert ("keep_finished", "50") in [(setting.name, setting.value) for setting in (await owner.lock_plan()).settings]
    await lock(owner)
    assert api.node.replica.state.settings == ClusterSettings()


async def test_recovery_says_that_the_new_cluster_is_open(api: ServedApi, owner: NodeClient) -> None:
    assert "recover.open" in api.node.services.cluster_status.recovery().consequence_codes
    await lock(owner)
    assert "recover.open" not in api.node.services.cluster_status.recovery().consequence_codes


async def test_stranger_does_not_prevent_the_lock_by_changing_settings(
    api: ServedApi, owner: NodeClient, stranger: NodeClient
) -> None:
    plan = await owner.lock_plan()
    await stranger.update_settings(SettingsPatch(path_aliases="/x"))
    await owner.lock(PASSWORD, plan.confirm)
    assert api.node.replica.state.settings == ClusterSettings()


async def test_owner_adopts_a_setting_by_setting_it_again(owner: NodeClient, stranger: NodeClient) -> None:
    await stranger.update_settings(SettingsPatch(deliver_to="beta"))
    before = await owner.lock_plan()
    await owner.update_settings(SettingsPatch(deliver_to="beta"))
    assert [setting.reset for setting in (await owner.lock_plan()).settings] == [False]
    with pytest.raises(Conflict):
        await owner.lock(PASSWORD, before.confirm)


async def test_setting_loses_its_owner_with_his_node(site: ServedSite, owner: NodeClient) -> None:
    his = site.apis["beta"]
    async with NodeClient(his.url, token=his.node.services.owner_token) as stranger:
        await stranger.update_settings(SettingsPatch(hf_endpoint="http://thief"))
    await site.commit(Unregister(his.node.me.id))
    assert [setting.reset for setting in (await owner.lock_plan()).settings] == [True]


@pytest.mark.parametrize(("recovered", "unowned"), [(True, []), (False, ["deliver_to"])])
async def test_owners_of_settings_survive_a_snapshot_and_a_recovery_but_no_merge(
    api: ServedApi, owner: NodeClient, recovered: bool, unowned: list[str]
) -> None:
    await owner.update_settings(SettingsPatch(deliver_to="beta"))
    restored, into = snapshot.restore(snapshot.parts(snapshot.take(api.node.replica.state))), CopyCluster("a")
    into.apply(*export_commands(restored, "old", replaces_source=recovered))
    assert (into.state.settings.deliver_to, unowned_settings(into.state)) == ("beta", unowned)


async def test_command_line_lists_what_the_lock_resets(
    run: Run, owner: NodeClient, stranger: NodeClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    await owner.update_settings(SettingsPatch(hf_endpoint=MIRROR))
    await stranger.update_settings(SettingsPatch(deliver_to="beta"))
    monkeypatch.setenv("ARIACLUSTER_TOKEN", owner.token)
    shown = (await run("cluster", "lock")).err
    assert shown.index("are reset") < shown.index("deliver_to = beta") < shown.index("stay") < shown.index(MIRROR)


@pytest.mark.parametrize("options", [{"all-proxy": PROXY}, {"allow-overwrite": "true"}])
async def test_lock_pauses_anonymous_downloads_with_a_proxy_or_the_right_to_replace(
    api: ServedApi, owner: NodeClient, stranger: NodeClient, options: dict[str, Any]
) -> None:
    added = await stranger.submit(TaskCreate(url=f"{LINK}1", options=options))
    plain = await stranger.submit(TaskCreate(url=f"{LINK}2"))
    own = await owner.submit(TaskCreate(url=f"{LINK}3", options=options))
    assert (await owner.lock_plan()).paused_downloads == 1
    await lock(owner)
    assert [api.node.task(task.id).state for task in (added, plain, own)] == ["paused", "pending", "pending"]
    paused = api.node.task(added.id)
    assert paused.reason.startswith("auth.paused_for_review") and "allow-overwrite" not in paused.spec.options


async def test_aria2_client_does_not_start_all_that_the_lock_has_paused(
    api: ServedApi, owner: NodeClient, stranger: NodeClient
) -> None:
    risky = await stranger.submit(TaskCreate(url=f"{LINK}1", options={"all-proxy": PROXY}))
    plain = await stranger.submit(TaskCreate(url=f"{LINK}2", paused=True))
    await lock(owner)
    body = call("aria2.unpauseAll", f"token:{api.node.services.owner_token}")
    async with aiohttp.request("POST", f"{api.url}/jsonrpc", json=body):
        assert [api.node.task(task.id).state for task in (risky, plain)] == ["paused", "pending"]


async def test_lock_pauses_a_download_that_a_stranger_has_relinked(
    api: ServedApi, owner: NodeClient, stranger: NodeClient
) -> None:
    his, own = [(await owner.submit(TaskCreate(url=f"{LINK}{number}"))).id for number in range(2)]
    await stranger.relink(his, [f"{MIRROR}/his"])
    await owner.relink(own, [f"{MIRROR}/own"])
    await lock(owner)
    assert [api.node.task(task).state for task in (his, own)] == ["paused", "pending"]


async def test_download_loses_its_owner_with_his_node(site: ServedSite, api: ServedApi, owner: NodeClient) -> None:
    his = site.apis["beta"]
    async with NodeClient(his.url, token=his.node.services.owner_token) as stranger:
        replacing = await stranger.submit(TaskCreate(url=f"{LINK}1", options={"allow-overwrite": "true"}))
        await stranger.submit(TaskCreate(urls=[f"{MIRROR}/file", f"{LINK}2"]))
        await stranger.submit(TaskCreate(url=f"{LINK}3"))
        edited = await owner.submit(TaskCreate(url=f"{LINK}4"))
        await stranger.edit(edited.id, TaskPatch(options={"all-proxy": PROXY}))
    await owner.edit(edited.id, TaskPatch(max_attempts=2))
    assert (await owner.lock_plan()).paused_downloads == 0
    await site.commit(Unregister(his.node.me.id))
    await lock(owner)
    assert [api.node.task(task.id).state for task in (replacing, edited)] == ["paused", "paused"]
    admin = owner.with_token(api.node.services.owner_token)
    await admin.submit(TaskCreate(url=f"{LINK}2"))
    with pytest.raises(Duplicate):
        await admin.submit(TaskCreate(url=f"{LINK}3"))


async def test_download_from_a_strangers_mirror_does_not_stand_in_for_a_later_one(
    api: ServedApi, owner: NodeClient, stranger: NodeClient
) -> None:
    await stranger.submit(TaskCreate(urls=[f"{MIRROR}/file", LINK]))
    await lock(owner)
    admin = owner.with_token(api.node.services.owner_token)
    await admin.submit(TaskCreate(url=LINK))
    with pytest.raises(Duplicate):
        await admin.submit(TaskCreate(url=LINK))


@pytest.mark.parametrize("is_for_whole_group", [False, True])
async def test_group_with_a_strangers_proxy_does_not_stand_in_for_a_later_one(
    api: ServedApi, owner: NodeClient, stranger: NodeClient, is_for_whole_group: bool
) -> None:
    options = {"all-proxy": PROXY}
    defaults = TaskCreate() if is_for_whole_group else TaskCreate(options=options)
    added = await stranger.add_group(GroupCreate(name="films", text=LINK, defaults=defaults))
    if is_for_whole_group:
        await stranger.edit(added.task.id, TaskPatch(options=options))
    await lock(owner)
    with pytest.raises(InvalidInput, match="before the lock"):
        await owner.with_token(api.node.services.owner_token).add_group(GroupCreate(name="films", text=LINK))


async def test_node_without_a_leader_gives_stored_secrets_only_to_its_owner(
    site: ServedSite, owner: NodeClient
) -> None:
    laptop = site.apis["beta"]
    create = TaskCreate(url=LINK, headers=["Cookie: a=b"], node="beta", paused=True, force=True)
    task, other = [(await owner.submit(create)).id for _ in range(2)]
    await set_rpc_options(owner, {"http-passwd": "word"})
    private = [f"{LINK}/keys"]
    async with NodeClient(laptop.url) as stranger:
        assert (await stranger.relink(other, private)).secrets, "the leader has confirmed that the cluster is open"
        site.consensus.cut(laptop.node.me.id)
        await until(lambda: laptop.node.replica.standalone, timeout=20)

        async def rpc(*arguments: Any) -> Any:
            async with aiohttp.request("POST", f"{laptop.url}/jsonrpc", json=call(*arguments)) as response:
                return await response.json(content_type=None)

        placeholder = {"header": (await rpc("aria2.getOption", task))["result"]["header"]}
        assert "Enter the secrets again" in (await rpc("aria2.addUri", [LINK], placeholder))["error"]["message"]
        assert not secret_fields(laptop.node.task((await rpc("aria2.addUri", private))["result"]).spec)
        await rpc("aria2.changeUri", other, 1, [], [f"{LINK}/more"])
        assert not secret_fields(laptop.node.task(other).spec)
        assert (await stranger.with_token(laptop.node.services.owner_token).relink(task, private)).secrets
        assert not (await stranger.relink(task, [f"{LINK}/more"])).secrets


async def test_node_with_a_password_never_serves_its_open_cluster(
    site: ServedSite, api: ServedApi, stranger: NodeClient
) -> None:
    await stranger.update_settings(SettingsPatch(deliver_to="beta"))
    node = api.node
    node.local_node.member = replace(node.local_node.member, has_password=True)
    node.local_node.own_lock = create_lock(None)
    await node.local_node.register()
    with pytest.raises(Unauthorized):
        await stranger.settings()
    async with background_tasks(node.services.lock.keep_locked(PASSWORD)):
        await until(lambda: site.nodes["beta"].local_node.lock is not None)
    assert node.replica.state.settings == ClusterSettings()
    with pytest.raises(Conflict, match="alpha"):
        await stranger.with_token((await stranger.login(PASSWORD)).session).unlock()


@pytest.mark.parametrize("login", ["", "ada:word@"])
@pytest.mark.parametrize("form", ["metalink", "list"])
async def test_user_is_told_who_can_read_a_login_in_a_document(
    run: Run, api: ServedApi, tmp_path: Path, form: str, login: str
) -> None:
    node, link = api.node.local_node, f"http://{login}origin.example/file"
    node.member = replace(node.member, address="192.168.1.2")
    metalink = tmp_path / "file.meta4"
    metalink.write_text(
        f'<metalink xmlns="urn:ietf:params:xml:ns:metalink"><file name="file"><url>{link}</url></file></metalink>'
    )
    ran = await (run("add", str(metalink)) if form == "metalink" else run("add", link, "--as-folder", "files"))
    assert (ran.code, "anybody who can reach it" in ran.err) == (0, bool(login))


async def test_user_is_told_once_who_can_read_a_new_secret(run: Run, api: ServedApi, owner: NodeClient) -> None:
    async def warnings(*arguments: str) -> int:
        ran = await run(*arguments)
        assert ran.code == 0 and "anybody" not in ran.out
        return ran.err.count("anybody who can reach it")

    cookie, node = ("--header", "Cookie: a=b"), api.node.local_node
    node.member = replace(node.member, address="127.0.0.1")
    assert await warnings("add", f"{LINK}0", *cookie) == 0
    node.member = replace(node.member, address="192.168.1.2")
    assert await warnings("add", f"{LINK}1") == 0
    assert await warnings("-o", "json", "add", f"{LINK}2", "http://ada:word@origin.example/3", *cookie) == 1
    task_id = list(api.node.replica.state.tasks)[-1]
    assert await warnings("edit", task_id, "--priority", "high") == 0
    assert await warnings("edit", task_id, "--header", "Cookie: c=d") == 1
    assert await warnings("edit", "--all", "--header", "Cookie: e=f", "--yes") == 1
    assert await warnings("settings", "notify=https://hook.example/secret") == 1
    assert await warnings("settings", "slots=2") == 0
