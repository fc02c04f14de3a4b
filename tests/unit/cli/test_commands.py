"""The output and the exit codes of the commands, with the real API."""

import asyncio
import io
import json
import re
import sys
from collections.abc import AsyncIterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import msgspec
import pytest
from msgspec.structs import replace

from ariacluster.cli.views.cluster_view import StatusDocument
from ariacluster.client.client import NodeClient
from ariacluster.domain.errors import NoLeader, Overloaded
from ariacluster.domain.member import NodeLimits
from ariacluster.domain.settings import SETTINGS, ClusterSettings, Strategy
from ariacluster.domain.task import FailureKind
from ariacluster.domain.task_spec import Priority, TaskSpec
from ariacluster.protocol.cluster_resources import ClusterResource, NodeResource, OtherClusterResource
from ariacluster.protocol.error_documents import Problem
from ariacluster.protocol.task_resources import TaskResource
from ariacluster_node.peers.status_report import Flow, StatusReport
from ariacluster_node.state.commands import (
    Assign,
    Fail,
    MarkLost,
    Move,
    Remove,
    SetNodeLimits,
    Undrain,
    Unregister,
    UpdateSettings,
)
from tests.support.cli import Ran, Run
from tests.support.fakes.consensus import FakeCluster, FakeConsensus
from tests.support.fakes.served_site import ServedApi, ServedSite, served_site
from tests.support.fakes.site import WELCOME, identity_of
from tests.support.joining import member_named

HOSTILE = "[red]x[/red] \x1b[2J\x07\x9b1m\u202egnp.exe :boom: " + "y" * 300 + " 🇬🇧日本.iso"


async def add_offline(site: ServedSite, *names: str) -> None:
    for name in names:
        await site.add(name)
        await site.stop(name)


async def add_troubled(site: ServedSite, name: str, problem: str) -> None:
    await add_offline(site, name)
    site.report_from(name, problem=problem)


async def lose_majority(site: ServedSite) -> None:
    await add_offline(site, "beta", "gamma")
    for name in ("beta", "gamma"):
        site.consensus.cut(site.nodes[name].me.id)


# -- status and nodes


async def test_status_shows_cluster_nodes_and_tasks(
    site: ServedSite, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    await add_offline(site, "beta")
    await add_troubled(site, "gamma", "The disk is full.")
    one, *_ = await site.put("pending", "completed", "failed")
    monkeypatch.setattr(site.leader().traffic_meter, "speeds", lambda _: {"internet": {one: 12_300_000}})
    await site.download(one, 1, 2)
    ran = await run("status")
    assert (ran.code, ran.err) == (0, "")
    for words in ("default  3 nodes", "★ alpha (leader)", "beta is offline", "private:", "▰▱ 1/2", "12.3 MB/s"):
        assert words in ran.out
    assert "gamma takes no downloads: The disk is full." in ran.out
    for words in ("○ offline", "3 downloads   ↓ 1 downloading   ✓ 1 completed   ✗ 1 failed"):
        assert words in ran.out


async def test_lan_speed_is_shown_apart_from_the_internet(site: ServedSite, run: Run) -> None:
    await add_offline(site, "pi")
    leader = site.leader()
    leader.node_status.update(StatusReport(node=site.nodes["pi"].me.id, sent={leader.me.id: Flow(12_300_000)}))
    status = (await run("status")).out
    assert "↓ 0 B/s   ↑ 0 B/s   LAN 12.3 MB/s" in status
    assert "LAN IN" in status and "LAN OUT" in status
    assert "LAN ↓ 0 B/s ↑ 12.3 MB/s" in " ".join((await run("node", "status", "pi")).out.split())


async def test_status_shows_missing_leader(site: ServedSite, run: Run) -> None:
    await lose_majority(site)
    ran = await run("status")
    assert "beta and gamma are offline, so alpha works on its own" in " ".join(ran.out.split())
    assert ran.code == 0 and "!" not in ran.out


async def test_status_json_contains_the_nodes(site: ServedSite, run: Run) -> None:
    ran = await run("status", "-o", "json")
    glance, overview = msgspec.json.decode(ran.out, type=StatusDocument), site.leader().cluster_status
    assert glance.nodes == overview.nodes() and glance.cluster == overview.cluster()
    assert len((await run("status", "-o", "ndjson")).out.splitlines()) == 1


async def test_nodes_with_the_same_name_are_listed_with_their_ids(site: ServedSite, run: Run) -> None:
    await site.enroll(
        replace(member_named("f"), id="f" * 16, name="alpha", certificate=identity_of("f" * 16).certificate)
    )
    assert f"alpha {'f' * 16}" in (await run("node", "status")).out


async def test_node_commands_show_nodes(site: ServedSite, run: Run) -> None:
    await add_offline(site, "pi")
    await site.update("pi", address="fd00::12", own_tags={"disk": "small"})
    pi, leader = site.nodes["pi"].me.id, site.leader()
    leader.node_status.update(
        StatusReport(
            node=pi, disk_free=812 * 10**9, disk_total=2 * 10**12, uptime=93_784, problem="The folder is gone."
        )
    )
    listed = await run("node", "status")
    assert "[fd00::12]:8000" in listed.out and "pi  The folder is gone." in listed.out
    assert (await run("workers")).out == listed.out
    as_json = await run("workers", "-o", "json")
    assert msgspec.json.decode(as_json.out, type=list[NodeResource]) == leader.cluster_status.nodes()
    story = await run("node", "status", "pi")
    for words in ("The folder is gone.", "disk=small", "1 d 2 h", "812 GB free of 2.00 TB"):
        assert words in story.out
    assert msgspec.json.decode((await run("node", "status", pi, "-o", "json")).out, type=NodeResource).name == "pi"
    assert (await run("node", "status", "nobody")).code == 1


async def test_rm_removes_a_node(site: ServedSite, run: Run) -> None:
    await site.add("pi")
    await add_offline(site, "nas", "old")
    await site.commit(*(MarkLost(site.nodes[name].me.id, 1) for name in ("nas", "old")))
    refused = await run("node", "rm", "pi")
    assert refused.code == 1 and "pi is online." in refused.err
    assert "use --force" in refused.err and "force=true" not in refused.err
    async with site.changing_voters():
        assert (await run("node", "rm", "pi", "--force")).out == "Removed pi from the cluster.\n"
        assert (await run("node", "rm", "nas")).code == 0
        old = site.nodes["old"].me.id
        done = await run("node", "rm", old, "-o", "json")
    assert msgspec.json.decode(done.out) == {"id": old, "message": "Removed old from the cluster."}
    assert [left.name for left in site.leader().cluster_status.nodes()] == ["alpha"]
    assert (await run("node", "rm", "nobody")).code == 1


async def test_drain_and_undrain_show_the_state_of_the_node(site: ServedSite, run: Run) -> None:
    pi = (await site.add("pi")).me.id
    one, two = await site.put("pending", "pending")
    await site.commit(Assign(one, 1, pi, ""), Assign(two, 1, pi, ""))
    ran = await run("node", "drain", "pi", "--finish-within", "10m")
    assert (ran.code, ran.err) == (0, "")
    assert "◐ draining" in ran.out and "pi  2 downloads left; running downloads may finish until" in ran.out
    assert site.leader().replica.state.members[pi].drain_until == site.clock.now() + 600_000
    for arguments in (["status"], ["node", "status"], ["node", "status", "pi"]):
        assert "2 downloads left" in (await run(*arguments)).out
    await site.complete(one)
    await site.stop("pi")
    assert "1 download left; it is offline" in (await run("node", "status")).out
    await site.complete(two)
    assert "empty, and offline" in (await run("node", "status")).out
    site.report_from("pi")
    listed = (await run("node", "status")).out
    assert "pi has the only copy of 2 downloads" in listed and "you can switch it off" not in listed
    assert "accepts downloads again" in (await run("node", "drain", "--undo", "pi")).out
    assert "empty" not in (await run("status")).out
    drained = await run("node", "drain", "pi", "-o", "json")
    assert msgspec.json.decode(drained.out, type=NodeResource).status == "draining"
    undrained = await run("node", "drain", "--undo", "pi", "-o", "json")
    assert msgspec.json.decode(undrained.out, type=NodeResource).status == "online"
    assert (await run("node", "drain", "nobody")).code == 1
    assert (await run("node", "drain", "pi", "--finish-within", "soon")).code == 2


@pytest.fixture
def _quick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ariacluster.cli.commands.node.POLL_INTERVAL_S", 0.01)


@pytest.mark.usefixtures("_quick")
async def test_drain_wait_shows_remaining_tasks(site: ServedSite, api: ServedApi, run: Run) -> None:
    async def drain(kind: str, *steps: int) -> Ran:
        """Drain the node while its tasks leave, this many at a time."""
        ids = await site.put(*["pending"] * sum(steps))
        await site.commit(*(Assign(task, 1, api.node.me.id, "") for task in ids))
        waiting = asyncio.ensure_future(run("node", "drain", "alpha", "--wait", "-o", kind))
        for count in steps:
            await api.polled()
            await site.commit(*(Remove(ids.pop()) for _ in range(count)))
        ran = await waiting
        await run("node", "drain", "--undo", "alpha")
        return ran

    ran = await drain("table", 2, 1)
    assert (ran.code, ran.err) == (0, "")
    known = [line.split("  ")[-1].partition(";")[0] for line in ran.out.splitlines()]
    assert known == ["3 downloads left", "1 download left", "no downloads left: you can switch it off now"]
    ran = await drain("ndjson", 1, 1)
    assert [msgspec.json.decode(line, type=NodeResource).tasks_left for line in ran.out.splitlines()] == [2, 1, 0]
    ran = await drain("json", 1)
    last = msgspec.json.decode(ran.out, type=NodeResource)
    assert (ran.code, last.name, last.tasks_left) == (0, "alpha", 0)


@pytest.mark.usefixtures("_quick")
async def test_drain_wait_fails_when_draining_is_stopped(site: ServedSite, api: ServedApi, run: Run) -> None:
    await site.put("downloading")
    waiting = asyncio.ensure_future(run("node", "drain", "alpha", "--wait"))
    await api.polled()
    await site.commit(Undrain(api.node.me.id))
    ran = await waiting
    assert ran.code == 1 and "draining was stopped" in ran.err


@pytest.mark.usefixtures("_quick")
async def test_drain_stops_waiting_when_the_node_is_removed(site: ServedSite, api: ServedApi, run: Run) -> None:
    beta = await site.add("beta")
    [one] = await site.put("pending")
    await site.download(one, 1, 2, node="beta")
    waiting = asyncio.ensure_future(run("node", "drain", "beta", "--wait"))
    await api.polled()
    await site.commit(Unregister(beta.me.id))
    ran = await waiting
    assert ran.code == 0 and "Its downloads run on other nodes" in ran.err


async def test_node_set_changes_tags_and_shows_where_each_comes_from(site: ServedSite, run: Run) -> None:
    await add_offline(site, "pi")
    await site.update("pi", own_tags={"disk": "small", "place": "attic", "vpn": "yes"})

    async def tags_after(*pairs: str) -> dict[str, str]:
        ran = await run("node", "set", "pi", "-o", "json", *(f"--tag={pair}" for pair in pairs))
        return msgspec.json.decode(ran.out, type=NodeResource).tags

    assert await tags_after("disk=big", "gpu=yes", "vpn=") == {"disk": "big", "gpu": "yes", "place": "attic"}
    assert (await run("node", "set", "pi", "--slots", "3")).out.partition("  tags")[2].splitlines()[:4] == [
        "         disk=big  set in the cluster; wins over disk=small in the node’s own settings",
        "               gpu=yes  set in the cluster",
        "               place=attic  from the node’s own settings",
        "               vpn=yes  removed in the cluster; wins over the node’s own settings",
    ]
    await site.update("pi", own_tags={"place": "cellar", "vpn": "yes"})  # The node restarts with other settings.
    assert await tags_after("gpu=") == {"disk": "big", "place": "cellar"}
    assert site.leader().node_actions.find("pi").limits.tags == {"disk": "big", "vpn": None}

    too_many = [f"--tag={number}=x" for number in range(40)]
    for wrong, code in ((["--tag=gpu"], 2), (["--tag=own", "--tag=a=b"], 2), (["--tag=a=\n"], 1), (too_many, 1)):
        ran = await run("node", "set", "pi", "--slots", "9", *wrong)
        assert (ran.code, ran.out, "--tag" in ran.err) == (code, "", True)
    assert await tags_after("own") == {"place": "cellar", "vpn": "yes"}
    assert site.leader().node_actions.find("pi").limits == NodeLimits(slots=3)
    assert await tags_after("vpn=no gpu=yes") == {"place": "cellar", "vpn": "no", "gpu": "yes"}


@pytest.mark.parametrize(
    ("arguments", "line"),
    [
        (["settings", "slow_speed_limit=2"], "slow_speed_limit: Must be a speed of at least 1 kB/s."),
        (["settings", "data_cap_day=31"], "data_cap_day: Must be a whole number from 1 to 28."),
        (["settings", "max_attempts=0"], "max_attempts: Must be a whole number from 1 to 100."),
        (
            ["node", "set", "alpha", "--download-limit", "99999999999999 TB"],
            "--download-limit: Must be a speed from 0 to 1 PB/s.",
        ),
    ],
)
async def test_value_out_of_range_names_the_range(run: Run, arguments: list[str], line: str) -> None:
    ran = await run(*arguments)
    assert (ran.code, ran.err) == (1, f"error: {line}\n")


async def test_node_set_changes_slots_and_limits(site: ServedSite, api: ServedApi, run: Run) -> None:
    assert "LIMITS" not in (await run("node", "status")).out, "most nodes have none"
    await site.commit(SetNodeLimits(api.node.me.id, NodeLimits(upload_limit=9000)))
    ran = await run("node", "set", "alpha", "--slots", "8", "--download-limit", "5M", "--upload-limit", "0")
    assert (ran.code, ran.err) == (0, "")
    assert api.node.node_actions.find("alpha").limits == NodeLimits(slots=8, download_limit=5_000_000, upload_limit=0)
    assert "▰" not in ran.out and "0/8" in ran.out and "limits       ↓ 5.00 MB/s" in ran.out
    listed = (await run("node", "status")).out
    assert "LIMITS" in listed and "↓ 5.00 MB/s" in listed
    ran = await run("node", "set", "alpha", "--slots", "own", "--upload-limit", "500k", "-o", "json")
    known = msgspec.json.decode(ran.out, type=NodeResource)
    assert (known.total_slots, known.download_limit, known.upload_limit) == (2, 5_000_000, 500_000)
    assert api.node.node_actions.find("alpha").limits.slots is None
    api.requests.clear()
    for wrong in ([], ["--slots", "many"], ["--slots", "-1"], ["--download-limit", "fast"]):
        ran = await run("node", "set", "alpha", *wrong)
        assert (ran.code, ran.out) == (2, "")
    assert api.requests == []


async def test_problem_of_a_node_is_shown_once(site: ServedSite, run: Run) -> None:
    await add_troubled(site, "gamma", "The disk is full.")
    assert (await run("status")).out.count("The disk is full.") == 1


# -- settings


async def test_settings_are_shown(site: ServedSite, run: Run) -> None:
    settings = ClusterSettings(origin_limits={"a.example": 4, "b.example": 0}, min_free=1_000_000_000)
    await site.commit(UpdateSettings(settings))
    ran = await run("settings")
    assert (ran.code, ran.err) == (0, "")
    shown = dict(line.split()[:2] for line in ran.out.splitlines()[1:])
    assert shown.keys() == {*SETTINGS, "origin_limits.a.example", "origin_limits.b.example"} - {"origin_limits"}
    expected = {
        "strategy": "least_loaded",
        "speed_limit": "0",
        "min_free": "1",
        "max_retry_delay": "5",
        "slots": "2",
    }
    assert expected.items() <= shown.items()
    assert shown["origin_limits.a.example"] == "4"
    assert (await run("settings", "strategy")).out == "least_loaded\n"
    assert (await run("settings", "min_free")).out == "1000000000\n"
    assert (await run("settings", "origin_limits")).out == "a.example=4\nb.example=0\n"
    assert [(await run("settings", key)).out for key in ("max_retry_delay", "slots")] == ["300\n", "2\n"]
    known = await run("settings", "-o", "json")
    assert msgspec.json.decode(known.out, type=ClusterSettings) == settings
    assert json.loads((await run("settings", "min_free", "-o", "json")).out) == {"min_free": 1_000_000_000}
    changed = await run("settings", "slots=8")
    assert [line.split()[:2] for line in changed.out.splitlines()[1:]] == [["slots", "8"]]
    assert (await run("settings", "colour")).code == 2
    listed = (await run("settings")).out
    assert all(name in listed for name in (*Strategy, *SETTINGS))


async def test_settings_are_changed(site: ServedSite, run: Run) -> None:
    async def change(*arguments: str, **changes: Any) -> Ran:
        """Run `settings`, and check that it makes these changes and no others."""
        expected = msgspec.structs.replace(site.leader().replica.state.settings, **changes)
        ran = await run("settings", *arguments)
        assert (ran.code, ran.err, site.leader().replica.state.settings) == (0, "", expected)
        return ran

    pairs = ["strategy=tags", "min_free=2GB", "origin_limits.a.example:81=4"]
    ran = await change(*pairs, strategy=Strategy.TAGS, min_free=2 * 10**9, origin_limits={"a.example:81": 4})
    assert "tags" in ran.out and "2 GB" in ran.out
    pairs = ["origin_limits.a.example:81=", "origin_connections=9"]
    ran = await change(*pairs, "-o", "json", origin_limits={}, origin_connections=9)
    assert msgspec.json.decode(ran.out, type=ClusterSettings) == site.leader().replica.state.settings
    pairs = ["node_timeout=1m30s", "slots=8", "retry_delay=0.5", "max_attempts=9"]
    ran = await change(*pairs, node_timeout=90.0, slots=8, retry_delay=0.5, max_attempts=9)
    shown = {line.split()[0]: line for line in ran.out.splitlines()}
    assert "90 s" in shown["node_timeout"] and "0.5 s" in shown["retry_delay"]
    ran = await change("node_timeout=", "slots=", node_timeout=None, slots=None)
    assert ran.out.count("not set for the cluster") == 2
    for text, shown_as in (("off", "off"), ("on", "on"), ("False", "off"), ("true", "on"), ("off", "off"), ("", "on")):
        await change(f"relay={text}", relay=shown_as == "on")
        assert (await run("settings", "relay")).out == f"{shown_as}\n"


@pytest.mark.parametrize(
    "pair",
    [
        "colour=red",
        "min_free=much",
        "origin_connections=-1",
        "origin_limits=3",
        "origin_limits.a=x",
        "node_timeout=soon",
        "slots=many",
        "relay=maybe",
    ],
)
async def test_invalid_setting_is_wrong_usage(api: ServedApi, run: Run, pair: str) -> None:
    ran = await run("settings", pair)
    assert (ran.code, ran.out, api.requests) == (2, "", [])


async def test_setting_of_a_node_says_where_to_set_it(run: Run) -> None:
    ran = await run("settings", "dir=/srv")
    assert ran.code == 2 and "ariacluster service install" in ran.err


# -- the cluster as a whole

ATTIC = OtherClusterResource(id="3f5512ba", members=3, nodes=["attic", "loft", "shed"])
BARN = OtherClusterResource(id="3f99", members=1, nodes=["barn"])
OWN = WELCOME.cluster_id
MOVES = {"join": ["join"], "recover": ["cluster", "recover"]}


def cluster_id(api: ServedApi) -> str:
    return api.node.cluster_status.cluster().id


@pytest.fixture
async def others(site: ServedSite, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[dict[str, ServedSite]]:
    """Two other clusters on the network, by id. Only those passed to `discover` are known to `alpha`."""
    monkeypatch.setenv("ARIACLUSTER_TOKEN", site.nodes["alpha"].services.owner_token)
    async with served_site(*ATTIC.nodes, cluster_id=ATTIC.id) as attic, served_site("barn", cluster_id=BARN.id) as barn:
        others = {ATTIC.id: attic, BARN.id: barn}
        site.locality.is_one_user = attic.locality.is_one_user = True  # so `alpha` needs no code to join
        site.peers.nodes |= attic.peers.nodes | barn.peers.nodes
        attic.peers.nodes = barn.peers.nodes = site.peers.nodes
        moving = asyncio.create_task(move_between_clusters(site, others))
        yield others
        moving.cancel()
        await asyncio.gather(moving, return_exceptions=True)


async def move_between_clusters(site: ServedSite, others: dict[str, ServedSite]) -> None:
    """Take `alpha` to the next cluster after a merge or a recovery, as `Node` does."""
    node = site.nodes["alpha"]
    while True:
        into = await node.cluster_merge.wait_for_merge()
        await site.stop_services("alpha")
        node.replica.detach()
        await node.consensus.stop()
        await node.cluster_merge.switch_to(into)
        log = others[into.cluster_id].consensus if into.cluster_id in others else FakeCluster()
        node.consensus = FakeConsensus(node.replica, cluster=log, me=node.me.id)
        await node.join_log()
        await node.local_node.register()
        await node.cluster_merge.import_state()
        site.start_services("alpha", [node.status_reporter.run])


async def discover(api: ServedApi, *clusters: OtherClusterResource) -> None:
    await api.node.discovered.exchange_nodes(f"{name}:8000" for cluster in clusters for name in cluster.nodes)


@pytest.mark.usefixtures("others")
async def test_status_shows_the_id_and_other_clusters(site: ServedSite, api: ServedApi, run: Run) -> None:
    await site.add("beta")
    await discover(api, ATTIC, BARN)
    ran = await run("status")
    assert (ran.code, ran.err) == (0, "")
    for fact in (f"id {OWN}", "2 nodes", "★ alpha", "attic, loft", "barn"):
        assert fact in ran.out


async def test_status_shows_missing_nodes(site: ServedSite, run: Run) -> None:
    await lose_majority(site)
    shown = (await run("status")).out
    assert "alpha works on its own" in shown and "beta and gamma" in shown


@pytest.mark.usefixtures("others")
async def test_status_json_has_the_cluster(site: ServedSite, api: ServedApi, run: Run) -> None:
    await lose_majority(site)
    site.consensus.heal(site.nodes["beta"].me.id)
    await discover(api, ATTIC)
    known = msgspec.json.decode((await run("status", "-o", "json")).out, type=StatusDocument).cluster
    assert known == api.node.cluster_status.cluster() and known.leader
    assert (known.id, known.others, [node.name for node in known.missing]) == (OWN, [ATTIC], ["gamma"])


@pytest.mark.usefixtures("others")
async def test_join_moves_the_smaller_cluster(site: ServedSite, api: ServedApi, run: Run) -> None:
    await site.add("beta")
    await discover(api, BARN)
    ran = await run("join")
    assert ran.code == 1 and re.search(r"Run this on barn:\n  ariacluster join alpha:8000/[0-9a-f]{24}\n\Z", ran.out)
    await discover(api, ATTIC)
    assert "Choose one of" in (await run("join")).err
    assert (await run("join", "ftp://x")).code == 2
    assert cluster_id(api) == OWN


@pytest.mark.usefixtures("others")
@pytest.mark.parametrize("kind", ["table", "json"])
async def test_recover_starts_a_new_cluster(site: ServedSite, api: ServedApi, run: Run, kind: str) -> None:
    await lose_majority(site)
    ran = await run("cluster", "recover", "--yes", "-o", kind)
    assert (ran.code, ran.err) == (0, "")
    assert cluster_id(api) != OWN and cluster_id(api) in ran.out and "beta" not in ran.out
    assert api.requests == ["GET /cluster/recover", "POST /cluster/recover"]
    if kind == "json":
        assert msgspec.json.decode(ran.out, type=ClusterResource).id == cluster_id(api)


@pytest.mark.usefixtures("others")
@pytest.mark.parametrize("command", ["cluster recover", "node rm gamma"])
@pytest.mark.parametrize(
    ("options", "typed", "is_kept"),
    [("--yes", "", True), ("--yes --end-tokens", "", False), ("", "y\nn\n", True), ("", "y\ny\n", False)],
)
async def test_recovery_lists_the_tokens_and_offers_to_end_them(
    site: ServedSite, run: Run, monkeypatch: pytest.MonkeyPatch, command: str, options: str, typed: str, is_kept: bool
) -> None:
    await run("token", "create", "sonarr")
    await lose_majority(site)
    monkeypatch.setattr(sys, "stdin", io.StringIO(typed))
    monkeypatch.setattr("ariacluster.cli.prompt.is_terminal", lambda _: True)
    ran = await run(*command.split(), *options.split())
    assert ran.code == 0 and "sonarr" in ran.err
    assert ("sonarr" in (await run("token", "list")).out) is is_kept


@pytest.mark.parametrize("kind", ["table", "json"])
@pytest.mark.parametrize("action", ["join", "recover"])
@pytest.mark.usefixtures("others")
async def test_confirmation_without_terminal_requires_yes(
    site: ServedSite, api: ServedApi, run: Run, action: str, kind: str
) -> None:
    await (discover(api, ATTIC) if action == "join" else lose_majority(site))
    ran = await run(*MOVES[action], "-o", kind)
    assert (ran.code, ran.out) == (1, "")
    assert ("joins that of attic, loft and shed" if action == "join" else "A new cluster starts") in ran.err
    if kind == "json":
        assert msgspec.json.decode(ran.err.splitlines()[-1], type=Problem).field == "--yes"
    else:
        assert ran.err.endswith("`--yes`.\n")
    assert cluster_id(api) == OWN


@pytest.mark.parametrize("answer", [True, False])
@pytest.mark.parametrize("action", ["join", "recover"])
@pytest.mark.usefixtures("others")
async def test_join_and_recover_ask_for_confirmation(
    site: ServedSite, api: ServedApi, run: Run, monkeypatch: pytest.MonkeyPatch, action: str, answer: bool
) -> None:
    wanted: list[str] = []

    def confirm(question: str) -> bool:
        assert cluster_id(api) == OWN
        wanted.append(question)
        return answer

    monkeypatch.setattr("ariacluster.cli.prompt.confirm", confirm)
    monkeypatch.setattr(sys.stdin, "isatty", lambda: True)
    await (discover(api, ATTIC) if action == "join" else lose_majority(site))
    ran = await run(*MOVES[action])
    assert wanted == ["Join that cluster?" if action == "join" else "Recover the cluster?"]
    assert ran.code == (0 if answer else 1)
    assert (cluster_id(api) != OWN) is answer
    assert (cluster_id(api) == ATTIC.id) is (answer and action == "join")
    assert bool(ran.out) is answer


# -- lists and stories


async def test_ls_shows_progress_and_reasons(site: ServedSite, run: Run) -> None:
    ids = await site.put(*["pending"] * 4)
    await site.complete(ids[0], 787_000_000)
    await site.download(ids[1], 500_000_000, 1_000_000_000, speed=31_200_000)
    await site.fail(ids[2], "The server says 404.")
    ran = await run("ls")
    assert ran.out == (await run("tasks")).out
    title, *rows = ran.out.splitlines()
    assert title.split() == ["ID", "STATUS", "NAME", "DONE", "SIZE", "SPEED", "NODE", "CHANGED", "REASON"]
    assert [row.split()[0] for row in rows] == ids
    assert "✓ completed" in rows[0] and "787 MB" in rows[0]
    assert "━━━━━─────   50%  1.00 GB  31.2 MB/s  alpha" in rows[1]
    assert "✗ failed" in rows[2] and "The server says 404." in rows[2]
    assert "Waiting to be assigned to a node." in rows[3]


async def test_empty_task_list_shows_how_to_add_one(run: Run) -> None:
    ran = await run("ls")
    assert (ran.code, ran.out) == (0, "") and "ariacluster add" in ran.err
    assert (await run("ls", "-o", "json")) == Ran(0, "[]\n", "")


@pytest.mark.medium
async def test_ls_shows_at_most_limit_tasks(site: ServedSite, run: Run) -> None:
    await site.put(*["pending"] * 1205)
    ran = await run("ls")
    assert len(ran.out.splitlines()) == 101 and "100 of 1,205 downloads" in ran.err
    assert len((await run("ls", "-n", "3")).out.splitlines()) == 4
    assert len(json.loads((await run("ls", "--all", "-o", "json")).out)) == 1205
    assert len(json.loads((await run("ls", "--limit", "1100", "-o", "json")).out)) == 1100
    lines = (await run("ls", "--all", "-o", "ndjson")).out.splitlines()
    assert [msgspec.json.decode(line, type=TaskResource) for line in lines] == site.tasks()


async def test_ls_filters_by_state(site: ServedSite, run: Run) -> None:
    await site.put("pending", "completed", "failed", "paused")

    async def listed(*arguments: str) -> list[str]:
        found = json.loads((await run("ls", "-o", "json", *arguments)).out)
        return [task["status"] for task in found]

    assert await listed("--status", "failed,completed") == ["completed", "failed"]
    assert await listed("--status", "unfinished") == ["pending", "paused"]
    assert await listed("--status", "paused", "--status", "failed") == ["failed", "paused"]
    wrong = await run("ls", "--status", "broken")
    assert wrong.code == 2 and "unfinished" in wrong.err


async def test_show_prints_all_details_of_a_task(site: ServedSite, run: Run) -> None:
    beta = (await site.add("beta")).me.id
    await site.update("alpha", own_tags={"disk": "big"})
    await site.update("beta", download_folder="/srv")
    spec = {"urls": ("http://a/x", "http://b/x"), "options": {"split": "4"}, "tags": {"disk": "big"}}
    [one] = await site.put("pending", **spec, node="alpha", priority=Priority.HIGH)
    await site.commit(
        Assign(one, 1, beta, ""),
        Fail(one, 1, FailureKind.NODE, 9, "The disk was full.", 0.0),
        Assign(one, 2, site.leader().me.id, "the fewest downloads"),
    )
    ran = await run("show", "00000001")
    for words in (
        "reason         the fewest downloads",
        "attempt 1 on beta  The disk was full. (error code 9)  just now",
        "mirrors        http://b/x",
        "disk=big",
        "split=4",
        "download on    alpha",
        "priority       high",
    ):
        assert words in ran.out
    [two] = await site.put("pending")
    await site.publish(two, {"isos/x.iso": b"x"}, node="beta")
    assert "isos/x.iso" in (await run("show", "00000002")).out
    await site.stop("beta")
    shown = await run("show", "00000002")
    assert "beta:/srv/isos/x.iso (offline)" in shown.out
    assert "files          The files are on beta, which" in shown.out
    shown = await run("-o", "json", "show", "00000002")
    assert msgspec.json.decode(shown.out, type=TaskResource) == site.tasks()[1]
    assert (await run("show", "ffff")).code == 1


@pytest.mark.parametrize("folder", [r"C:\Users\me\Downloads", r"\\nas\share"])
async def test_path_on_a_windows_node_is_shown_as_windows_writes_it(site: ServedSite, run: Run, folder: str) -> None:
    await site.update("alpha", download_folder=folder)
    [one] = await site.put("pending")
    await site.publish(one, {"isos/a.iso": b"a"})
    assert rf"alpha:{folder}\isos\a.iso" in (await run("show", "00000001")).out


async def test_completed_task_shows_where_its_files_are(site: ServedSite, run: Run) -> None:
    await site.update("alpha", download_folder="/srv/downloads")
    gone = await site.add("gone")
    one, two, three = await site.put("pending", "pending", "pending")
    await site.publish(one, {"isos/a b.iso": b"a"})
    await site.publish(two, {"isos/c.iso": b"c", "isos/d.iso": b"d"})
    await site.complete(three, 5, "isos/a b.iso", node="gone")
    await site.commit(Unregister(gone.me.id))
    story = (await run("show", "00000001")).out
    assert "saved at       alpha:/srv/downloads/isos/a b.iso\n" in story and "Files" not in story
    assert "Files" in (await run("show", "00000002")).out
    unknown = (await run("show", "00000003")).out
    assert "saved at" not in unknown and "isos/a b.iso" in unknown, "its node was removed"
    watched = (await run("watch", "00000001")).out
    assert watched.endswith("  alpha:/srv/downloads/isos/a b.iso\n")


async def test_actions_continue_after_an_error(site: ServedSite, run: Run) -> None:
    await site.put("pending", "pending", "completed")
    ran = await run("pause", "00000001", "00000003", "00000002")
    assert ran.code == 1
    assert [line.split()[1] for line in ran.out.splitlines()] == ["paused", "paused"]
    assert ran.err == "error: 00000003: file-3.bin is completed; pause requires pending, queued or downloading.\n"
    assert (await run("resume", "00000001")).code == 0
    assert (await run("cancel", "00000001")).code == 0
    retried = await run("retry", "00000001", "-o", "json")
    assert [task.status for task in msgspec.json.decode(retried.out, type=list[TaskResource])] == ["pending"]
    removed = await run("rm", "00000001")
    assert (removed.code, removed.out) == (0, "Removed file-1.bin from the list.\n")
    assert len(site.tasks()) == 2


async def test_move_assigns_tasks_to_the_node(site: ServedSite, run: Run) -> None:
    await site.add("nas")
    await site.add("pi")
    await site.put("downloading", "paused")
    ran = await run("move", "00000001", "00000002", "--to", "nas")
    assert ran.code == 1
    assert "◎ queued" in ran.out and "on nas" in ran.out
    assert ran.err == "error: 00000002: The download is paused. Resume it before you move it.\n"
    ran = await run("move", "00000001", "--to", "pi", "-o", "json")
    assert [task.node_name for task in msgspec.json.decode(ran.out, type=list[TaskResource])] == ["pi"]
    assert (await run("move", "00000001")).code == 2


async def test_relink_replaces_a_rejected_link(site: ServedSite, run: Run) -> None:
    await add_offline(site, "beta")
    one, _ = await site.put("downloading", "failed")
    await site.commit(Move(one, 2, site.nodes["beta"].me.id, "", transfer=True))
    await site.commit(Fail(one, 2, FailureKind.LINK, 3, "The server refuses this link.", 0.0))
    listed = (await run("ls")).out
    assert listed.count("needs a new link") == 1 and "needs a new link: The server refuses this link." in listed
    story = (await run("show", "00000001")).out
    assert f"what to do     add a new link: ariacluster relink {one} URL" in story
    assert "partial file   alpha" in story
    ran = await run("relink", "00000001", "http://new/1", "http://new/2", "--header", "Accept: a/b")
    assert (ran.code, ran.err) == (0, "")
    assert site.leader().task(one).spec == TaskSpec(urls=("http://new/1", "http://new/2"), headers=("Accept: a/b",))
    assert (await run("relink", "00000001", "http://new/3")).code == 0
    assert site.leader().task(one).spec == TaskSpec(urls=("http://new/3",), headers=("Accept: a/b",))
    assert (await run("relink", "00000001")).code == 2


# -- add


async def test_not_before_delays_a_download(site: ServedSite, run: Run) -> None:
    assert (await run("add", "http://a/x", "--not-before", "2h")).code == 0
    [made] = site.tasks()
    assert made.not_before is not None
    assert abs((made.not_before - datetime.now(UTC)).total_seconds() - 7200) < 60
    story = (await run("show", made.id)).out
    assert "start after" in story and "(in " in story
    assert (await run("add", "http://a/x", "--not-before", "soon")).code == 2


async def test_invalid_url_does_not_stop_the_others(site: ServedSite, run: Run) -> None:
    ran = await run("add", "http://o/one.iso", "gopher://o/x", "http://o/two.iso", "--dir", "isos", "--tag", "disk=big")
    assert ran.code == 1
    assert [(task.name, task.dir, task.tags) for task in site.tasks()] == [
        ("one.iso", "isos", {"disk": "big"}),
        ("two.iso", "isos", {"disk": "big"}),
    ]
    first, second = ran.out.splitlines()
    assert "one.iso" in first and site.tasks()[0].id in first and "No node has the tag disk=big." in first
    assert "two.iso" in second
    assert ran.err.splitlines() == [
        "error: gopher://o/x: This URL has the scheme 'gopher'; Aria Cluster downloads http, https, ftp, sftp, magnet, hf, s3.",
    ]


async def test_add_prints_tasks_as_json(site: ServedSite, run: Run) -> None:
    ran = await run("create", "http://o/1", "gopher://x", "http://o/2", "-o", "json")
    assert msgspec.json.decode(ran.out, type=list[TaskResource]) == site.tasks()
    assert msgspec.json.decode(ran.err, type=Problem).field == "url"
    assert json.loads(ran.err)["url"] == "gopher://x"
    lines = (await run("add", "http://o/3", "http://o/4", "-o", "ndjson")).out.splitlines()
    assert [json.loads(line)["url"] for line in lines] == ["http://o/3", "http://o/4"]


async def test_add_sends_all_options(site: ServedSite, run: Run) -> None:
    checksum = "md5=" + "0" * 32
    arguments = ["--mirror", "http://b/x", "--out", "y.iso", "--checksum", checksum, "--priority", "High"]
    more = ["--node", "alpha", "--option", "split=4", "--header", "X: 1", "--prefer-tag", "a=b"]
    assert (await run("add", "http://a/x", *arguments, *more)).code == 0
    (made,) = site.tasks()
    assert (made.urls, made.out, made.checksum) == (["http://a/x", "http://b/x"], "y.iso", checksum)
    assert (made.priority, made.node, made.options) == ("high", "alpha", {"split": "4"})


async def test_input_file_adds_a_task_per_line(site: ServedSite, run: Run, tmp_path: Path) -> None:
    listed = tmp_path / "list.txt"
    listed.write_text("# two\nhttp://o/1\n\nhttp://o/2\thttp://p/2\n  out=two\n  dir=deep\n")
    assert (await run("add", "-i", str(listed), "http://o/0", "--dir", "top")).code == 0
    assert [(len(task.urls), task.name, task.dir) for task in site.tasks()] == [
        (1, "0", "top"),
        (1, "1", "top"),
        (2, "two", "deep"),
    ]
    listed.write_text("")
    assert (await run("add", "-i", str(listed))).code == 0


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (["add"], "URL"),
        (["add", "http://a", "http://b", "--out", "x"], "--out"),
        (["add", "http://a", "http://b", "--mirror", "http://c"], "--mirror"),
        (["add", "http://a", "--tag", "x"], "KEY=VALUE"),
        (["add", "http://a", "--tag", ""], "KEY=VALUE"),
        (["settings", "speed_limit=0.1"], "less than one byte"),
        (["add", "-i", "/nowhere/at/all"], "Can't read"),
        (["status", "--frob"], "--frob"),
        (["statu"], "status"),
        (["pause"], "NAME"),
        (["--url", "ftp://x", "status"], "--url"),
        (["status", "-o", "yaml"], "yaml"),
    ],
)
async def test_wrong_usage_has_its_own_exit_code(run: Run, arguments: list[str], words: str) -> None:
    ran = await run(*arguments)
    assert ran.code == 2
    assert words in ran.err
    assert ran.out == ""


async def test_argument_that_is_not_utf8_is_rejected(run: Run) -> None:
    for kind in ("table", "json"):
        ran = await run("add", "http://o/\udcff", "-o", kind)
        assert ran.code == 1
        assert "UTF-8" in ran.err and "mistake" not in ran.err


# -- errors


async def test_unreachable_node_has_its_own_exit_code(run: Run) -> None:
    for arguments in (["--url", "127.0.0.1:1", "status"], ["add", "http://a", "http://b", "--url", "127.0.0.1:1"]):
        ran = await run(*arguments)
        assert ran.code == 3
        assert ran.err.startswith("error: ") and "ariacluster up" in ran.err
    assert "At least 0 of 2 downloads were added. Run the same command again" in ran.err
    ran = await run("status", "--url", "127.0.0.1:1", "-o", "json")
    assert (ran.code, ran.out) == (3, "")
    assert msgspec.json.decode(ran.err, type=Problem).code == "not_reached"


async def test_missing_leader_has_its_own_exit_code(api: ServedApi, run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(NodeClient.__init__.__kwdefaults__ or {}, "deadline", 0.2)
    api.faults = [NoLeader("The cluster has no leader.")] * 1000
    assert (await run("add", "http://a")).code == 4
    assert (await run("ls")).code == 4
    api.faults = [Overloaded("Too much to do.")] * 1000
    assert (await run("add", "http://a")).code == 1


async def test_unexpected_error_shows_traceback_only_with_debug(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    def broken(*_: object) -> None:
        raise KeyError("where\x1b[2J")

    monkeypatch.setattr("ariacluster.cli.commands.status.overview", broken)
    ran = await run("status")
    assert ran.code == 1
    assert len(ran.err.splitlines()) == 1 and "KeyError" in ran.err and "report" in ran.err and "\x1b" not in ran.err
    ran = await run("--debug", "status")
    assert "Traceback" in ran.err and "\x1b" not in ran.err


# -- around the verbs


async def test_global_options_work_in_any_position(site: ServedSite, api: ServedApi, run: Run) -> None:
    await site.put("pending")
    wanted = (await run("ls", "-o", "json")).out
    assert json.loads(wanted)
    for arguments in (
        ["-o", "json", "ls"],
        ["-o", "table", "tasks", "-o", "json"],
    ):
        assert (await run(*arguments)).out == wanted
    assert (await run("--url", "127.0.0.1:1", "ls", "--url", api.url, "-o", "json")).out == wanted


async def test_version_is_shown(run: Run) -> None:
    ran = await run("--version")
    assert ran.code == 0 and ran.out.startswith("ariacluster ")


@pytest.mark.parametrize(
    "arguments",
    [["ls"], ["show", "00000001"], ["status"], ["node", "status"], ["pause", "00000001"]],
)
@pytest.mark.parametrize("kind", ["table", "json", "ndjson"])
async def test_untrusted_names_cannot_control_the_terminal(
    site: ServedSite, api: ServedApi, run: Run, arguments: list[str], kind: str
) -> None:
    await site.stop_services("alpha")  # its worker would refuse the task
    await site.update("alpha", name=HOSTILE, own_tags={HOSTILE: "x"})
    site.report_from("alpha", problem=HOSTILE)
    api.node.local_node.cluster_name = HOSTILE
    [one] = await site.put("pending", out=HOSTILE, tags={HOSTILE: HOSTILE})
    await site.commit(Assign(one, 1, api.node.me.id, HOSTILE))
    ran = await run(*arguments, "-o", kind)
    assert ran.code == 0
    assert "[red]" in ran.out
    for char in "\x1b\x07\x9b\u202e":
        assert char not in ran.out + ran.err
