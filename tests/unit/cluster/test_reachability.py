"""The status and the nodes' pages when members reach each other in unusual ways, or not at all."""

from itertools import combinations

import pytest
from msgspec.structs import replace

from ariacluster.messages import to_text
from ariacluster_node.cluster.status.reachability import ANNOUNCEMENT_LINGERS_S, MAX_LISTED_PATHS
from ariacluster_node.peers.network_paths import Endpoint, MissingPath, Route
from ariacluster_node.peers.path_advice import describe_missing_path
from ariacluster_node.peers.status_report import StatusReport
from ariacluster_node.state.commands import MarkLost, Register
from ariacluster_ui.presenters import cluster as presenter
from tests.support.fakes.site import FakeSite, SiteNode

NAS = Endpoint("1", "nas", "10.0.0.1", 8000, 8001)
DESK = Endpoint("2", "desk", "10.0.0.2", 8000, 8001)
UFW = "sudo ufw allow 8000,8001/tcp"
FIREWALLD = "sudo firewall-cmd --permanent --add-port=8000/tcp --add-port=8001/tcp && sudo firewall-cmd --reload"
POWERSHELL = (
    "New-NetFirewallRule -DisplayName 'Aria Cluster' -Protocol TCP -LocalPort 8000,8001 -Profile Private,Domain"
)


def block(site: FakeSite, *pairs: str, away: str = "") -> None:
    """Tell all nodes that these pairs, such as `ab`, have no path."""

    def end(name: str) -> Endpoint:
        member = site.nodes[name].me
        return Endpoint(member.id, name, member.address, 8000, 8001, is_private=name == away)

    ends = (sorted(map(end, pair)) for pair in pairs)
    paths = tuple(sorted(MissingPath((first, second)) for first, second in ends))
    for node in site.nodes.values():
        node.node_status.missing_paths = paths


def codes(node: SiteNode) -> list[str]:
    return node.cluster_status.status().problem_codes


def shown(node: SiteNode) -> list[str]:
    return [one.shown_status for one in node.cluster_status.nodes()]


def ways(node: SiteNode, name: str) -> list[tuple[str, str, bool]]:
    routes = node.cluster_status.node(name).reached_by
    return [("".join(one.name for one in route.nodes), route.network, route.call_back) for route in routes]


def report_no_link(node: SiteNode, other: SiteNode) -> None:
    node.node_status.update(StatusReport(node=node.me.id, routes={other.me.id: None}))


@pytest.mark.parametrize("language", ["en", "de"])
@pytest.mark.parametrize(
    ("path", "parts"),
    [
        (MissingPath((NAS, DESK)), ["nas (10.0.0.1)", "desk (10.0.0.2)", f"`{UFW}`", f"`{FIREWALLD}`", "VPN"]),
        (MissingPath((NAS, DESK), is_raft_only=True), ["`sudo ufw allow 8001/tcp`"]),
        (MissingPath((NAS, replace(DESK, port=8010, raft_port=8011))), [UFW, "sudo ufw allow 8010,8011/tcp"]),
        (MissingPath((NAS, replace(DESK, firewall="windows"))), [UFW, f"`{POWERSHELL}`"]),
        (MissingPath((NAS, replace(DESK, firewall="macos"))), [UFW, "> Firewall >", "`ariacluster doctor`"]),
        (MissingPath((replace(NAS, firewall="windows"), replace(DESK, firewall="windows"))), [POWERSHELL]),
    ],
)
def test_advice_names_machines_ports_and_commands(path: MissingPath, parts: list[str], language: str) -> None:
    text = to_text(describe_missing_path(path), language)
    assert [part for part in parts if text.count(part) != 1] == []


@pytest.mark.parametrize("machine", ["server", "desktop"])
async def test_node_without_path_to_the_leader_is_not_taken_for_dead(machine: str) -> None:
    site = FakeSite()
    leader, observer, cut_off = await site.up("abc")
    await site.commit(Register(replace(cut_off.me, machine=machine)), MarkLost(cut_off.me.id, 1))
    await site.commit(MarkLost(leader.me.id, 1), MarkLost(observer.me.id, 1))  # Only then is a removal suggested.
    site.consensus.cut(cut_off.me.id)
    for node in (leader, observer):
        node.node_status.update(StatusReport(node=leader.me.id))
        node.node_status.update(StatusReport(node=observer.me.id))
    report_no_link(cut_off, leader)
    assert codes(cut_off) == ["cluster.recover_hint"]

    cut_off.node_status.leader_of_others = leader.me.id
    assert codes(cut_off) == ["cluster.standalone"], "even before the path is confirmed as missing"
    block(site, "ac")
    assert codes(leader) == codes(observer) == ["path.missing"]
    assert shown(leader) == shown(observer) == ["online", "online", "unreachable"]
    assert shown(cut_off) == ["unreachable", "online", "online"]
    status = cut_off.cluster_status.status()
    assert status.problems[1:] == leader.cluster_status.status().problems
    assert "cluster.unreached" in cut_off.replica.needs_cluster()
    assert "cluster.unreached" in cut_off.replica.quorum_lost()
    banner = presenter.problems(status, {})[0]
    assert (banner["tone"], banner["commands"]) == ("warn", [UFW, FIREWALLD])


async def test_many_missing_paths_are_counted_and_that_to_the_leader_is_named() -> None:
    site = FakeSite()
    leader, *_ = await site.up("eabcd")
    site.report_from(*"abcde")
    block(site, *map("".join, combinations("abcd", 2)), "de")
    status = leader.cluster_status.status()
    assert status.problem_codes == ["path.missing"] * MAX_LISTED_PATHS + ["path.more"]
    assert "On d or e" in status.problems[0]
    assert status.problem_values[-1] == {"n": 7 - MAX_LISTED_PATHS}


async def test_missing_path_of_an_away_laptop_is_only_on_its_page() -> None:
    site = FakeSite()
    leader, *_ = await site.up("abc")
    site.report_from(*"abc")
    block(site, "bc", away="c")
    assert codes(leader) == []
    assert ("b", "none", False) in ways(leader, "c")


async def announce(node: SiteNode) -> None:
    assert node.discovery
    await node.discovery.update(node.local_node.announcement())


async def test_two_nodes_that_only_hear_each_other_suspect_their_firewalls() -> None:
    site = FakeSite(multicast=True)
    one, two = await site.up("ab")
    await site.commit(MarkLost(two.me.id, 1))  # Only then is a removal suggested.
    site.consensus.cut(two.me.id)
    for node, other in ((one, two), (two, one)):
        await announce(node)
        report_no_link(node, other)
    assert one.discovered.nodes() and two.discovered.nodes()
    site.clock.advance(ANNOUNCEMENT_LINGERS_S - 1)
    assert codes(one) == ["cluster.recover_hint"], "the announcement may be that of a dead node"
    site.clock.advance(2)
    assert codes(one) == codes(two) == ["cluster.standalone", "path.suspected"]
    assert one.cluster_status.status().problems[1] == two.cluster_status.status().problems[1]
    assert not one.node_status.view(two.me.id).is_unreachable, "decisions don't see the guess"

    site.fake_multicast.mute(two.me.id)
    assert codes(one) == ["cluster.recover_hint"]
    site.fake_multicast.unmute(two.me.id)
    assert codes(one) == ["cluster.recover_hint"], "a node that has just started needs a moment to connect"


async def test_nodes_are_grouped_by_their_route() -> None:
    site = FakeSite()
    leader, *_ = await site.up("abcdefgh")
    site.report_from(*"abcdefg")
    call_back = Route(leader.me.address, is_call_back=True)
    for name, route in {"b": call_back, "c": call_back, "d": Route("100.64.0.1", is_tunnel=True), "e": None}.items():
        leader.node_status.update(StatusReport(node=site.nodes[name].me.id, routes={leader.me.id: route}))
    assert ways(leader, "a") == [("bc", "lan", True), ("d", "vpn", False), ("fg", "lan", False)]
    assert ways(leader, "b") == [("", "lan", False)], "many nodes with the usual route are not named"
    assert ways(leader, "h") == [], "it is offline"


async def test_missing_path_between_an_away_laptop_and_the_leader_is_a_problem() -> None:
    site = FakeSite()
    leader, observer, laptop = await site.up("abc")
    site.report_from(*"abc")
    site.consensus.cut(laptop.me.id)
    laptop.node_status.leader_of_others = leader.me.id
    block(site, "ac", away="c")
    assert all("path.away" in codes(node) for node in (leader, observer, laptop))


async def test_banner_offers_the_command_for_the_firewall_of_each_member() -> None:
    site = FakeSite(multicast=True)
    one, two = await site.up("ab")
    await site.commit(Register(replace(two.me, firewall="windows", port=8000, raft_address="10.0.0.2:8001")))
    site.consensus.cut(two.me.id)
    await announce(one)
    await announce(two)
    report_no_link(one, two)
    assert one.discovered.nodes()
    site.clock.advance(ANNOUNCEMENT_LINGERS_S + 1)
    problems = presenter.summary(one.cluster_status.status(), {})["problems"]
    commands = [command for problem in problems for command in problem.get("commands", [])]
    assert POWERSHELL in commands and any(command.startswith("sudo ufw") for command in commands)
