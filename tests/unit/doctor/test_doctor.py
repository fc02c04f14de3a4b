"""`ariacluster doctor`: the findings for made-up facts, and the output."""

import asyncio
import ipaddress
import os
import socket
import sys
import time
from pathlib import Path
from typing import Any

import msgspec
import pytest
from zeroconf import DNSOutgoing, ServiceInfo

from ariacluster import __version__
from ariacluster.cli.main import main
from ariacluster.domain.settings import MIN_FREE
from ariacluster.node_settings import Settings
from ariacluster.protocol.cluster_resources import NamedId
from ariacluster_node.cluster.data_folder import DataFolder
from ariacluster_node.cluster.mdns.address_choice import Interface
from ariacluster_node.cluster.mdns.records import SERVICE, entry_name, host, to_txt
from ariacluster_node.doctor import __main__, multicast, other_nodes, runner, this_machine
from ariacluster_node.doctor.finding import Finding, has_problem, join_names, ok
from ariacluster_node.doctor.multicast import Announcement, MulticastResult, SendResult, parse_announcements
from ariacluster_node.doctor.other_nodes import (
    REFUSED,
    ClusterFields,
    KnownNode,
    NodeResponse,
    ProbeResult,
    StatusFields,
    measure_clock_offset,
)
from ariacluster_node.doctor.this_machine import Aria2, DataFolderInfo, DownloadFolder, Folder, Lock, Port
from ariacluster_node.peers.node_info import Membership, NodeInfo
from ariacluster_node.storage.staging import LocalDownloadStorage

GB = 1_000_000_000
ME, NAS, ATTIC = "a" * 16, "b" * 16, "c" * 16
FOLDER = Path("/srv/data")
MEMBERSHIP = Membership(
    cluster_id="1834def5",
    cluster_name="home",
    key="aa",
    peers={NAS: "10.0.0.2:8001"},
    api_addresses={NAS: "10.0.0.2:8000"},
)


def assert_finding(findings: list[Finding], state: str, *texts: str) -> None:
    """Assert that exactly one finding is not ok, that it has this state and some advice, and that it contains all texts."""
    [finding] = [finding for finding in findings if finding.state != "ok"]
    assert finding.state == state and finding.advice, finding
    for text in texts:
        assert text in f"{finding.message} {finding.advice}", finding


# -- settings


def test_invalid_settings_are_a_problem_and_other_checks_continue() -> None:
    settings, finding = runner.load_settings({"port": 9100}, None, {"ARIACLUSTER_PROT": "1"})
    assert settings.port == 9100
    assert_finding([finding], "problem", "ARIACLUSTER_PROT", "Did you mean 'port'?")
    settings, finding = runner.load_settings({"port": -1}, None, {})
    assert settings.port >= 8000, "the node would use the next free port"
    assert_finding([finding], "problem", "port")


def test_settings_finding_names_the_sources(tmp_path: Path) -> None:
    file = tmp_path / "node.toml"
    file.write_text('cluster = "lab"\n')
    settings, finding = runner.load_settings({"port": 9100}, file, {"ARIACLUSTER_SLOTS": "3", "ARIACLUSTER_URL": "x"})
    assert (settings.cluster, settings.slots, finding.state) == ("lab", 3, "ok")
    for text in (str(file), "(ARIACLUSTER_SLOTS)", "the command line"):
        assert text in finding.message


# -- folders


def data_folder(folder: dict[str, Any] | None = None, **fields: Any) -> DataFolderInfo:
    default = Folder(path=FOLDER, exists=True, free=9 * GB)
    return DataFolderInfo(folder=msgspec.structs.replace(default, **folder or {}), **fields)


@pytest.mark.parametrize(
    ("data", "state", "texts"),
    [
        (data_folder({"writable": False}), "problem", ["can't write to", "--data"]),
        (data_folder({"writable": False, "exists": False}), "problem", ["can't create"]),
        (data_folder({"is_folder": False}), "problem", ["not a folder"]),
        (data_folder({"error": "Permission denied"}), "problem", ["Permission denied", "the user that runs the node"]),
        (data_folder(damage="The log is missing."), "problem", ["The log is missing."]),
        (data_folder(membership=MEMBERSHIP), "problem", ["'home'", "--cluster home"]),
        (data_folder({"free": MIN_FREE - 1}), "warning", ["1.00 GB free"]),
    ],
)
def test_unusable_data_folder_is_reported(data: DataFolderInfo, state: str, texts: list[str]) -> None:
    assert_finding(this_machine.evaluate_data(data, "default"), state, *texts)


def test_data_folder_in_use_names_the_process_and_hides_the_key() -> None:
    [finding] = this_machine.evaluate_data(data_folder(membership=MEMBERSHIP, lock=Lock(4711)), "home")
    assert finding.state == "ok" and "'home'" in finding.message and "pid 4711" in finding.message
    assert "aa" not in finding.message.replace("data", "")


async def test_inspecting_a_data_folder_creates_nothing(tmp_path: Path) -> None:
    data = await this_machine.inspect_data(tmp_path / "none" / "data")
    assert not data.folder.exists and data.folder.writable and data.lock is None
    (tmp_path / "data").mkdir()
    data = await this_machine.inspect_data(tmp_path / "data")
    assert data.folder.exists and data.node_id == ""
    assert sorted(tmp_path.rglob("*")) == [tmp_path / "data"]


async def test_inspecting_a_locked_data_folder_keeps_the_lock(tmp_path: Path) -> None:
    state = DataFolder(tmp_path)
    await state.lock()
    node_id = (await state.identity()).node_id
    await state.save_membership(MEMBERSHIP)
    data = await this_machine.inspect_data(tmp_path)
    assert (data.lock, data.node_id, data.membership) == (Lock(os.getpid()), node_id, MEMBERSHIP)
    assert (await this_machine.inspect_data(tmp_path)).lock == Lock(os.getpid())
    await state.unlock()
    assert (await this_machine.inspect_data(tmp_path)).lock is None
    await state.record_log(MEMBERSHIP.cluster_id)
    assert "log of this node" in (await this_machine.inspect_data(tmp_path)).damage


@pytest.mark.parametrize(
    ("free", "same_disk", "state", "texts"),
    [
        (MIN_FREE - 1, True, "problem", ["gets no downloads", "--dir"]),
        (MIN_FREE, True, "warning", ["1.00 GB free"]),
        (9 * GB, False, "problem", ["another disk"]),
    ],
)
def test_unusable_download_folder_is_reported(free: int, same_disk: bool, state: str, texts: list[str]) -> None:
    downloads = DownloadFolder(folder=Folder(path=FOLDER, exists=True, free=free), same_disk=same_disk)
    assert_finding(this_machine.evaluate_downloads(downloads, ""), state, *texts)


async def test_download_folder_is_inspected_before_it_exists(tmp_path: Path) -> None:
    downloads = await this_machine.inspect_downloads(tmp_path / "new", tmp_path / "data")
    assert not downloads.folder.exists and downloads.folder.free > 0 and downloads.same_disk
    assert [finding.state for finding in this_machine.evaluate_downloads(downloads, "")] != ["problem"]
    (tmp_path / ".ariacluster").symlink_to("/")
    assert not (await this_machine.inspect_downloads(tmp_path, tmp_path / "data")).same_disk
    (tmp_path / "file").write_text("")
    assert not (await this_machine.inspect_downloads(tmp_path / "file" / "below", tmp_path / "data")).folder.is_folder


async def test_download_folder_on_an_unmounted_disk_is_a_problem(tmp_path: Path) -> None:
    root, data = tmp_path / "downloads", tmp_path / "data"
    data.mkdir()
    assert await LocalDownloadStorage(root, "a" * 16, data).problem() == ""
    assert not (await this_machine.inspect_downloads(root, data)).replaced
    root.rename(tmp_path / "away")
    downloads = await this_machine.inspect_downloads(root, data)
    assert_finding(this_machine.evaluate_downloads(downloads, ""), "problem", str(root), "download-folder.json")
    assert not root.exists()


async def test_abandoned_partial_downloads_are_reported(tmp_path: Path) -> None:
    """Only if all downloads of a node are old, and never those of this node."""
    for node, task, days in [("a", "1", 40), ("a", "2", 31), ("b", "1", 40), ("b", "2", 1), ("c", "1", 40)]:
        data = tmp_path / ".ariacluster" / (node * 16) / (task * 16) / "data"
        data.mkdir(parents=True)
        changed = time.time() - days * 86400
        os.utime(data, (changed, changed))
    downloads = await this_machine.inspect_downloads(tmp_path, tmp_path / "data")
    folder = msgspec.structs.replace(downloads.folder, free=9 * GB)
    findings = this_machine.evaluate_downloads(msgspec.structs.replace(downloads, folder=folder), "c" * 16)
    assert_finding(findings[1:], "warning", "a" * 16, "Delete this folder")


# -- aria2c

FEATURES = ("Async DNS", "BitTorrent", "HTTPS", "Metalink")


def test_features_are_parsed_from_the_version_output() -> None:
    output = "aria2 version 1.37.0\nEnabled Features: Async DNS, BitTorrent, HTTPS, Metalink\nHash: x"
    assert this_machine.parse_features(output) == FEATURES


def test_aria2c_with_all_features_is_ok() -> None:
    assert this_machine.evaluate_aria2(Aria2(version="1.37.0", features=FEATURES))[0].state == "ok"


@pytest.mark.parametrize(
    ("aria2", "state", "texts"),
    [
        (Aria2(version="1.36.0", features=("HTTPS", "Metalink")), "warning", ["BitTorrent", "magnet links"]),
        (Aria2(version="1.36.0", features=FEATURES, version_problem="It is old."), "warning", ["It is old.", "1.37"]),
        (Aria2(error="No aria2c found."), "problem", ["No aria2c found.", "--aria2c"]),
    ],
)
def test_unsuitable_aria2c_is_reported(aria2: Aria2, state: str, texts: list[str]) -> None:
    assert_finding(this_machine.evaluate_aria2(aria2), state, *texts)


async def test_version_of_a_configured_aria2c_is_checked(tmp_path: Path) -> None:
    program = tmp_path / "aria2c"
    program.write_text("#!/bin/sh\necho aria2 version 1.20\n")
    program.chmod(0o755)
    assert_finding(this_machine.evaluate_aria2(await this_machine.inspect_aria2(program)), "problem", str(program))


# -- ports

API = Port(number=8000, purpose="API", option="--port")
RAFT = Port(number=8001, purpose="other nodes", option="--peer-port")


def in_use(port: Port, pid: int | None = None, program: str = "") -> Port:
    return msgspec.structs.replace(port, in_use=True, pid=pid, program=program)


def test_free_ports_are_ok() -> None:
    assert [finding.state for finding in this_machine.evaluate_ports([API, RAFT], data_folder(), None)] == ["ok", "ok"]


@pytest.mark.parametrize("pid", [7, None])
def test_ports_of_the_running_node_are_ok(pid: int | None) -> None:
    findings = this_machine.evaluate_ports(
        [in_use(API, pid), in_use(RAFT, pid)], data_folder(lock=Lock(7), node_id=ME), ME
    )
    assert [finding.state for finding in findings] == ["ok", "ok"], findings
    assert "used by the running node" in findings[1].message


def test_port_used_by_another_program_is_a_problem() -> None:
    nginx = [in_use(API, 99, "nginx"), RAFT]
    assert_finding(
        this_machine.evaluate_ports(nginx, data_folder(), None), "problem", "8000", "nginx (pid 99)", "--port"
    )
    unknown = [API, in_use(RAFT)]
    assert_finding(
        this_machine.evaluate_ports(unknown, data_folder(), None), "problem", "8001", "another program", "--peer-port"
    )


def test_ports_used_by_another_node_on_this_machine_are_a_warning() -> None:
    findings = this_machine.evaluate_ports([in_use(API, 7), in_use(RAFT, 7)], data_folder(), NAS)
    assert [finding.state for finding in findings] == ["warning", "warning"]
    assert "another data folder" in findings[0].message


def test_running_node_that_does_not_answer_is_a_warning() -> None:
    data = data_folder(lock=Lock(7), node_id=ME)
    assert_finding(this_machine.evaluate_ports([API, RAFT], data, None), "warning", "pid 7", "--port")


def test_running_node_with_a_copy_of_the_data_folder_is_a_problem() -> None:
    findings = this_machine.evaluate_ports([in_use(API), in_use(RAFT)], data_folder(node_id=ME), ME)
    assert_finding(findings, "problem", "One is a copy")


async def test_inspecting_ports_finds_the_listener(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        number = server.getsockname()[1]
        [api, _] = await this_machine.inspect_ports(Settings(bind="127.0.0.1", port=number, peer_port=1))
    assert api.in_use and api.pid == os.getpid() and api.program


async def test_address_of_another_machine_is_a_problem() -> None:
    [api, _] = await this_machine.inspect_ports(Settings(bind="192.0.2.77", port=8000))
    assert not api.in_use and "192.0.2.77" in api.error
    assert_finding(this_machine.evaluate_ports([api, RAFT], data_folder(), None), "problem", "--bind")


# -- multicast

INTERFACES = [Interface("eth0", 2, ipaddress.ip_interface("10.0.0.1/24"), "10.0.0.1")]
ETHERNET = SendResult(name="eth0", address="10.0.0.1", looped_back=True)
VPN = SendResult(name="wg0", address="10.9.0.1")


def node_info(
    node: str = NAS, name: str = "nas", cluster: str = "home", address: str = "10.0.0.2", **more: Any
) -> NodeInfo:
    return NodeInfo(node_id=node, node_name=name, cluster_name=cluster, address=address, port=8000, version="1", **more)


def announce(node: NodeInfo, round: int = 0, unicast: bool = False, *addresses: str) -> Announcement:
    return Announcement(node=node, addresses=frozenset(addresses or (node.address,)), round=round, unicast=unicast)


@pytest.mark.parametrize(
    ("sent", "state", "texts"),
    [
        ([ETHERNET, VPN], "warning", ["wg0", "--join"]),
        ([VPN], "problem", ["wg0", "did not come back", "5353"]),
        ([msgspec.structs.replace(VPN, error="No such device")], "problem", ["No such device"]),
        ([], "problem", ["does not work"]),
    ],
)
def test_interface_without_multicast_is_reported(sent: list[SendResult], state: str, texts: list[str]) -> None:
    assert_finding(multicast.evaluate_interfaces(MulticastResult(sent=sent)), state, *texts)


def test_interface_without_ipv6_multicast_is_ok() -> None:
    sent = [ETHERNET, SendResult(name="eth0", address="fd00::1")]
    assert [finding.state for finding in multicast.evaluate_interfaces(MulticastResult(sent=sent))] == ["ok"]


def test_no_discovered_node_is_a_warning() -> None:
    """A unicast answer does not count: nodes discover each other by multicast only."""
    result = MulticastResult(
        sent=[ETHERNET], announcements=[announce(node_info(ME, "me")), announce(node_info(), 0, True)]
    )
    findings = multicast.evaluate_discovery(result, "home", ME)
    assert_finding(findings, "warning", "Found no other node", "5353", "ariacluster join HOST")


def test_discovery_is_not_reported_if_multicast_does_not_work() -> None:
    result = MulticastResult(announcements=[announce(node_info(ME, "me"))])
    assert multicast.evaluate_discovery(result, "home", ME) == []


def test_nodes_of_other_clusters_only_are_a_warning() -> None:
    result = MulticastResult(announcements=[announce(node_info())])
    assert_finding(multicast.evaluate_discovery(result, "lab", ME), "warning", "cluster 'home'", "--cluster")


def test_discovered_nodes_are_listed_without_this_one() -> None:
    result = MulticastResult(announcements=[announce(node_info(ME, "me")), announce(node_info())])
    [finding] = multicast.evaluate_discovery(result, "home", ME)
    assert (finding.state, finding.message) == ("ok", "Found nodes of the cluster 'home': nas.")


@pytest.mark.parametrize(
    ("announcements", "state", "text"),
    [
        ([announce(node_info()), announce(node_info(), 0, True)], "ok", "in both directions"),
        ([announce(node_info()), announce(node_info(), 1)], "ok", "in both directions"),  # firewall drops unicast
        ([announce(node_info(), 0, True)], "warning", "Multicast from nas does not reach this machine"),
        ([announce(node_info())], "warning", "Multicast from this machine does not reach nas"),
        ([], "warning", "in neither direction"),
    ],
)
def test_multicast_is_checked_in_both_directions(announcements: list[Announcement], state: str, text: str) -> None:
    result = MulticastResult(sent=[ETHERNET], announcements=announcements, own_interfaces=INTERFACES)
    [finding] = multicast.evaluate_directions(result, [(NAS, "nas", "10.0.0.2")])
    assert finding.state == state and text in finding.message
    assert state == "ok" or "5353" in finding.advice


def test_multicast_directions_skip_nodes_behind_a_router() -> None:
    result = MulticastResult(sent=[ETHERNET], own_interfaces=INTERFACES)
    assert multicast.evaluate_directions(result, [(ATTIC, "attic", "10.7.7.7")]) == []


def test_two_nodes_with_the_same_id_are_a_problem() -> None:
    two = [announce(node_info()), announce(node_info(address="10.0.0.3"))]
    findings = multicast.evaluate_ids(two, ME, [], True)
    assert_finding(findings, "problem", NAS, "10.0.0.2:8000 and 10.0.0.3:8000", "empty data folder")
    same_machine = [announce(node_info()), announce(msgspec.structs.replace(node_info(), port=8010))]
    assert_finding(multicast.evaluate_ids(same_machine, ME, [], True), "problem", NAS)


def test_node_with_the_id_of_this_data_folder_is_a_problem() -> None:
    findings = multicast.evaluate_ids([announce(node_info(ME, "me"))], ME, ["10.0.0.1"], False)
    assert_finding(findings, "problem", "10.0.0.2:8000", "data folder")


def test_node_with_two_announcements_has_a_unique_id() -> None:
    twice = [announce(node_info(), 0, False, "10.0.0.2", "fd00::2"), announce(node_info(), 1, True, "10.0.0.2")]
    assert multicast.evaluate_ids(twice, ME, [], True) == []
    assert multicast.evaluate_ids([announce(node_info(ME, address="10.0.0.1"))], ME, ["10.0.0.1"], False) == []


def test_announcements_are_parsed_from_packets() -> None:
    node = node_info(cluster_id="1834")
    info = ServiceInfo(
        SERVICE, entry_name(NAS), port=8000, properties=to_txt(node), server=host(NAS), parsed_addresses=["10.0.0.2"]
    )

    def packet(ttl: int | None = None) -> bytes:
        out = DNSOutgoing(0x8400)
        for record in (info.dns_pointer(ttl), info.dns_service(ttl), info.dns_text(ttl), *info.dns_addresses(ttl)):
            out.add_answer_at_time(record, 0)
        return out.packets()[0]

    def parse(data: bytes, own_interfaces: list[Interface] = INTERFACES) -> list[Announcement]:
        return parse_announcements(data, "10.0.0.2", None, own_interfaces, 1, True)

    assert parse(packet()) == [announce(node, 1, True)]
    assert parse(packet(0)) == [], "a goodbye"
    assert parse(b"\x84" * 40) == parse(b"") == []
    loopback = [Interface("lo", 1, ipaddress.ip_interface("127.0.0.1/8"), "127.0.0.1")]
    assert parse(packet(), loopback) == [], "not reachable"


# -- other nodes


def known_node(online: bool = True) -> KnownNode:
    return KnownNode(
        id=NAS, name="nas", api_address="10.0.0.2:8000", raft_address="10.0.0.2:8001", expected_online=online
    )


def node_response() -> NodeResponse:
    return NodeResponse(status=StatusFields(node=NamedId(NAS, "nas"), cluster=ClusterFields(), version=__version__))


def test_known_nodes_are_merged_from_all_sources() -> None:
    known = other_nodes.known_nodes(ME, [node_info()], MEMBERSHIP, ["10.0.0.2:8000", "vpn:8000"])
    assert [(node.name, node.api_address, node.raft_address, node.expected_online) for node in known] == [
        ("nas", "10.0.0.2:8000", "10.0.0.2:8001", True),
        ("vpn:8000", "vpn:8000", None, True),
    ]
    [saved] = other_nodes.known_nodes(ME, [], MEMBERSHIP, [])
    assert (saved.api_address, saved.expected_online) == ("10.0.0.2:8000", False)


@pytest.mark.parametrize(
    ("online", "api_error", "state", "texts"),
    [
        (True, "does not answer in time", "problem", ["nas at 10.0.0.2:8000 does not answer in time", "8000,8001/tcp"]),
        (False, "does not answer in time", "warning", ["machine is on"]),
        (False, REFUSED, "warning", ["Start it", "node rm"]),
    ],
)
def test_unreachable_node_is_reported(online: bool, api_error: str, state: str, texts: list[str]) -> None:
    probe = ProbeResult(node=known_node(online), api_error=api_error)
    assert_finding(other_nodes.evaluate_reachability([probe]), state, *texts)


def test_unreachable_consensus_port_is_a_problem() -> None:
    probe = ProbeResult(node=known_node(), response=node_response(), raft_error=REFUSED)
    assert_finding(other_nodes.evaluate_reachability([probe]), "problem", "10.0.0.2:8001 refuses", "TCP port 8001")


def test_reachable_nodes_are_listed() -> None:
    [finding] = other_nodes.evaluate_reachability([ProbeResult(node=known_node(), response=node_response())])
    assert (finding.state, finding.message) == ("ok", "Reached: nas.")


def test_different_versions_are_a_warning() -> None:
    findings = other_nodes.evaluate_versions({"nas": "0.0.1", "attic": __version__}, None)
    assert_finding(findings, "warning", "nas 0.0.1", "Update the older")
    assert_finding(
        other_nodes.evaluate_versions({"nas": "0.0.1"}, "0.0.1"), "warning", "is installed", "Restart the node"
    )
    assert other_nodes.evaluate_versions({"nas": __version__}, __version__)[0].state == "ok"


@pytest.mark.parametrize(
    ("offsets", "text"),
    [
        ({"nas": 5.0}, "The clock of nas is 5.0 s ahead of that of this machine"),
        ({"nas": -5.0, "attic": 0.1}, "The clock of nas is 5.0 s behind that of this machine"),
        ({"nas": 5.0, "attic": 5.2}, "The clock of this machine is 5.1 s behind those of nas and attic"),
        ({"nas": -3600.0, "attic": -3600.4, "shed": 0.0}, "The clock of this machine is 3600.0 s ahead of"),
    ],
)
def test_wrong_clock_is_a_warning(offsets: dict[str, float], text: str) -> None:
    assert_finding(other_nodes.evaluate_clocks(offsets), "warning", text, "set-ntp")


def test_small_clock_offsets_are_ok() -> None:
    assert [finding.state for finding in other_nodes.evaluate_clocks({"nas": 1.4, "attic": -0.5})] == ["ok"]
    assert other_nodes.evaluate_clocks({}) == []


def test_clock_offset_is_measured_from_the_date_header() -> None:
    assert measure_clock_offset("Thu, 01 Jan 1970 00:01:45 GMT", 100.4, 100.6) == pytest.approx(5.0)
    assert measure_clock_offset("", 0, 0) is None
    assert measure_clock_offset("soon", 0, 0) is None


# -- the cluster


def status(problems: list[str] | None = None, **fields: Any) -> StatusFields:
    healthy: dict[str, Any] = {
        "id": "1834",
        "name": "home",
        "leader": NamedId(NAS, "nas"),
        "members": 3,
        "has_quorum": True,
    }
    return StatusFields(node=NamedId(ME, "me"), cluster=ClusterFields(**(healthy | fields)), problems=problems or [])


def test_healthy_cluster_is_ok() -> None:
    [finding] = other_nodes.evaluate_cluster(status())
    assert (finding.state, finding.message) == ("ok", "'home' works, with 3 nodes.")


@pytest.mark.parametrize(
    ("fields", "state", "texts"),
    [
        ({"leader": None}, "problem", ["takes no changes"]),
        ({"id": ""}, "warning", ["no cluster yet"]),
    ],
)
def test_unhealthy_cluster_is_reported(fields: dict[str, Any], state: str, texts: list[str]) -> None:
    assert_finding(other_nodes.evaluate_cluster(status(**fields)), state, *texts)


def test_problems_reported_by_the_node_are_listed() -> None:
    findings = other_nodes.evaluate_cluster(status(["No quorum.", "Another cluster."], has_quorum=False))
    assert [(finding.state, finding.message) for finding in findings] == [
        ("warning", "No quorum."),
        ("warning", "Another cluster."),
    ]
    findings = other_nodes.evaluate_cluster(status(["Another cluster."]))
    assert [finding.state for finding in findings] == ["ok", "warning"]


# -- output

OK = Finding("aria2c", "ok", "Fine.")
WARNING = Finding("clocks", "warning", "")
PROBLEM = Finding("ports", "problem", "Port 8000 is used by \x1b[31mnginx.", "Choose another with --port.")


def test_findings_are_formatted_without_control_characters() -> None:
    assert [line.plain for line in __main__.format_finding(PROBLEM, 60)] == [
        "✗ ports       Port 8000 is used by \\x1b[31mnginx.",
        "              → Choose another with --port.",
    ]
    assert [line.plain for line in __main__.format_finding(OK, 60)] == ["✓ aria2c      Fine."]


def test_summary_counts_problems_and_warnings() -> None:
    assert __main__.summarize([PROBLEM, PROBLEM, WARNING]).plain == "2 problems and 1 warning."
    assert __main__.summarize([OK]).plain == "No problems found."


def test_only_problems_fail_the_command() -> None:
    assert has_problem([OK, PROBLEM]) and not has_problem([OK, WARNING, Finding("y", "skipped", "")])


def test_names_are_joined_without_duplicates() -> None:
    assert join_names(["a", "b", "a", "c"]) == "a, b and c"


async def test_failing_or_hanging_check_does_not_stop_the_others(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    async def fail(*_: object) -> Any:
        raise RuntimeError("boom")

    async def hang(*_: object) -> Any:
        await asyncio.Event().wait()

    monkeypatch.setattr(this_machine, "inspect_aria2", fail)
    monkeypatch.setattr(this_machine, "inspect_downloads", hang)
    monkeypatch.setattr(runner, "CHECK_TIMEOUT_S", 0.2)
    doctor = runner.Doctor({"bind": "127.0.0.1", "port": 1, "mdns": False, "data": str(tmp_path / "data")}, None)
    findings = {finding.check: finding async for finding in doctor.findings()}
    assert doctor.timed_out
    assert "boom" in findings["aria2c"].message and "did not end" in findings["downloads"].message
    assert findings["data folder"].state == "ok" and findings["multicast"].state == "skipped"


# -- the command


@pytest.mark.parametrize(
    ("arguments", "passed"),
    [
        (["doctor", "--help"], ["--help"]),
        (["doctor", "--port", "9", "-o", "json"], ["--port", "9", "-o", "json"]),
        (["-o", "ndjson", "doctor", "--", "-x"], ["-o", "ndjson", "--", "-x"]),
    ],
)
def test_doctor_command_passes_all_arguments(
    arguments: list[str], passed: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    executed: list[str] = []

    def execv(program: str, command: list[str]) -> None:
        executed[:] = [program, *command, os.environ["ARIACLUSTER_PROG"]]
        raise KeyboardInterrupt  # a real execv does not return

    monkeypatch.setenv("ARIACLUSTER_PROG", "")
    monkeypatch.setattr(os, "execv", execv)
    main(arguments)
    python = [sys.executable, sys.executable, "-P", "-m", "ariacluster_node.doctor"]
    assert executed == [*python, *passed, "ariacluster doctor"]


def test_doctor_command_without_an_installed_node_prints_an_error(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("importlib.util.find_spec", lambda name: None)
    assert main(["doctor"]) == 1
    assert capsys.readouterr().err.startswith("error: The node program is not installed")


def test_laptop_away_from_home_is_healthy() -> None:
    cluster = other_nodes.ClusterFields(id="a", private=True, standalone=True)
    status = other_nodes.StatusFields(node=NamedId("b", "laptop"), cluster=cluster, problems=["It is away."])
    assert other_nodes.evaluate_cluster(status) == [ok(other_nodes.CLUSTER, "It is away.")]
