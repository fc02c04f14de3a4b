"""The keys of SFTP servers in a cluster: first use, locking, merging, a node without a leader, and accepting."""

import asyncio

import pytest

from ariacluster.cli.safe_text import hide_secrets
from ariacluster.cli.server_logins import folder_advice
from ariacluster.client.client import NodeClient
from ariacluster.domain.causes import refused_key_in
from ariacluster.domain.errors import Forbidden, ListingFailed
from ariacluster.domain.task_spec import TaskSpec, spec_hash
from ariacluster.messages import message, to_text
from ariacluster.protocol.error_documents import error_from, problem_of
from ariacluster_node.logins import known_keys
from ariacluster_node.peers.access import Lock
from ariacluster_node.standalone import mode_switch
from ariacluster_node.state import commands as c
from ariacluster_node.state import proposals, snapshot
from ariacluster_node.state.commands.cluster_commands import ServerKeys
from ariacluster_node.state.handlers import server_key_handlers
from ariacluster_node.state.handlers.open_cluster_replay import review_hash
from ariacluster_node.state.merge_rules import export_commands, restrict_import
from ariacluster_node.state.queries import server_keys
from ariacluster_node.system.lifecycle import background_tasks
from tests.support.cli import Run
from tests.support.fakes.served_site import ServedApi, ServedSite
from tests.support.fakes.site import FakeSite, SiteNode
from tests.support.models.copy_cluster import CopyCluster
from tests.support.waiting import until

SERVER = "sftp://nas:22"
OLD, NEW = ("SHA256:" + letter * 43 for letter in "on")
TASK = "a" * 16


async def is_refused(node: SiteNode, fingerprint: str, server: str = SERVER, key_type: str = "RSA") -> bool:
    async def no_others() -> list[str]:
        return []

    return bool(
        await node.known_keys.objection(
            server, fingerprint, key_type=key_type, proxy="", task_id=TASK, fetch_others=no_others
        )
    )


@pytest.fixture
async def cluster() -> FakeSite:
    """Three nodes with one download."""
    site = await FakeSite.with_nodes("abc")
    await site.commit(c.Submit(TASK, TaskSpec(urls=("sftp://nas/a",))))
    return site


async def test_two_nodes_that_learn_at_once_agree_on_one_key(cluster: FakeSite) -> None:
    refused = await asyncio.gather(is_refused(cluster.nodes["a"], OLD), is_refused(cluster.nodes["b"], NEW))
    assert sorted(refused) == [False, True]
    await cluster.settled()
    assert [await is_refused(cluster.nodes["c"], key) for key in (OLD, NEW)] == list(refused)


def test_locking_an_open_cluster_keeps_only_the_keys_that_an_owner_has_met() -> None:
    cluster = CopyCluster("ab")
    owners, strangers = ServerKeys((OLD,), owner_nodes=("a",)), ServerKeys((OLD,), is_anonymous=True)
    for server, met in {"owner": [owners], "stranger": [strangers], "both": [strangers, owners]}.items():
        cluster.apply(*(c.LearnServerKeys(server, keys) for keys in met))
    cluster.apply(c.LearnServerKeys("removed node", ServerKeys((OLD,), owner_nodes=("gone",))))
    state = cluster.state
    cluster.apply(c.SetLock(Lock("hash", b"key"), state.access_version, review_hash(state)))
    cluster.apply(c.LearnServerKeys("handed over late", strangers))
    assert snapshot.restore(snapshot.parts(snapshot.take(state))).server_keys.keys() == {"owner", "both"}


def test_strangers_of_an_open_cluster_leave_room_for_owners(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server_keys, "MAX_FOR_STRANGERS", 1)
    cluster = CopyCluster("ab")
    cluster.apply(*(c.LearnServerKeys(server, ServerKeys((OLD,), is_anonymous=True)) for server in "xy"))
    cluster.apply(c.LearnServerKeys("z", ServerKeys((OLD,))))
    assert list(cluster.state.server_keys) == ["x", "z"]


async def test_flood_of_servers_pushes_no_key_out(cluster: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server_keys, "MAX_LEARNED", 2)
    node = cluster.leader()
    assert not await is_refused(node, OLD)
    assert [await is_refused(node, OLD, f"sftp://{server}:22") for server in "xy"] == [False, True]
    assert [await is_refused(node, key) for key in (OLD, NEW)] == [False, True]


@pytest.mark.parametrize("host", ["a;reboot", "$(id)", "a" * 300])
async def test_name_that_only_a_lying_proxy_knows_is_not_remembered(cluster: FakeSite, host: str) -> None:
    assert await is_refused(cluster.leader(), OLD, f"sftp://{host}:22")
    assert not cluster.leader().replica.state.server_keys


async def test_node_without_a_leader_keeps_its_keys_and_hands_them_over(
    cluster: FakeSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mode_switch, "STANDALONE_AFTER_S", 0.0)
    monkeypatch.setattr(known_keys, "HAND_OVER_S", 0.01)
    node = cluster.nodes["b"]
    async with background_tasks(node.standalone.run(), node.known_keys.run()):
        await until(lambda: node.replica.fallback is not None and node.replica.ready)
        cluster.consensus.cut(node.me.id)
        await until(lambda: node.replica.standalone)
        assert [await is_refused(node, key) for key in (OLD, NEW)] == [False, True]
        assert list(await node.data_folder.server_keys()) == [SERVER]
        cluster.consensus.heal(node.me.id)
        await until(lambda: SERVER in cluster.leader().replica.state.server_keys)


def test_client_finds_the_key_in_the_error_of_a_listing() -> None:
    refusal = message("failure.server_key_changed", server=SERVER, fingerprint=NEW, type="RSA")
    received = error_from(problem_of(ListingFailed("listing.failed", error=refusal)))
    assert refused_key_in(received.message) == (SERVER, NEW)


def test_advice_after_a_refused_login_shows_a_link_and_no_header() -> None:
    error = ListingFailed("listing.sftp_login", host="nas")
    assert "sftp://USER:PASSWORD@HOST" in hide_secrets(to_text(error.message))
    assert ["--header" in folder_advice(link, error) for link in ("sftp://nas/a/", "https://nas/a/")] == [False, True]


def test_merge_adds_keys_but_replaces_none() -> None:
    own, other = CopyCluster("ab"), CopyCluster("cd")
    own.apply(c.LearnServerKeys(SERVER, ServerKeys((OLD,))))
    other.apply(*(c.LearnServerKeys(server, ServerKeys((NEW,))) for server in (SERVER, "other")))
    own.apply(*export_commands(restrict_import(other.state, own.state.tasks, 0), "with another lock"))
    assert list(own.state.server_keys) == [SERVER]
    own.apply(*export_commands(other.state, "other"))
    assert own.state.server_keys == {SERVER: ServerKeys((OLD,)), "other": ServerKeys((NEW,))}


def test_merge_replaces_a_strangers_key_by_an_owners() -> None:
    own, other = CopyCluster("ab"), CopyCluster("cd")
    own.apply(c.LearnServerKeys(SERVER, ServerKeys((OLD,), is_anonymous=True)))
    other.apply(c.LearnServerKeys(SERVER, ServerKeys((NEW,))))
    own.apply(*export_commands(other.state, "other"))
    assert own.state.server_keys == {SERVER: ServerKeys((NEW,))}


async def test_accepting_keeps_only_the_keys_of_the_same_change(
    cluster: FakeSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = cluster.leader()
    proposals.CLIENT.set("owner")

    async def accept(letter: str, key_type: str) -> set[str]:
        fingerprint = "SHA256:" + letter * 43
        assert await is_refused(node, fingerprint, key_type=key_type)
        await node.known_keys.accept(SERVER, [fingerprint])
        return {key[-1] for key in node.replica.state.server_keys[SERVER].fingerprints}

    assert not await is_refused(node, OLD)
    assert await accept("a", "ED25519") == {"a"}
    assert await accept("b", "RSA") == {"a", "b"}
    assert await accept("c", "ED25519") == {"c"}
    monkeypatch.setattr(server_key_handlers, "SAME_CHANGE_MS", 0)
    assert await accept("d", "RSA") == {"d"}


def test_accepting_makes_a_failed_scheduled_sync_due() -> None:
    cluster = CopyCluster("ab")
    cluster.apply(c.Submit("t", TaskSpec(urls=("sftp://nas/",))))
    cluster.apply(c.RecordSyncCheck("t", spec_hash(cluster.task.spec), "problem", has_failed=True))
    assert not cluster.task.last_sync_check.must_repeat
    cluster.apply(c.AcceptServerKeys(SERVER, ServerKeys((NEW,)), ("t", "removed")))
    assert cluster.task.last_sync_check.must_repeat


async def test_only_an_admin_accepts_a_key(
    site: ServedSite, api: ServedApi, client: NodeClient, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    [task_id] = await site.put("pending")
    await site.fail(task_id, message("failure.server_key_changed", server=SERVER, fingerprint=NEW, type="RSA"))
    async with NodeClient(api.url, token=(await client.create_token("laptop")).token) as program:
        with pytest.raises(Forbidden):
            await program.accept_server_keys(SERVER, [NEW])
    monkeypatch.setenv("ARIACLUSTER_TOKEN", api.node.services.owner_token)
    assert "43 characters" in (await run("login", SERVER, "--accept-key", NEW[:-1])).err
    assert "1 download continues" in (await run("login", "sftp://NAS./folder/", "--accept-key", NEW)).out
    assert api.node.replica.state.server_keys[SERVER].accepted_types == ("RSA",)
    assert [await is_refused(api.node, key) for key in (OLD, NEW)] == [True, False]
