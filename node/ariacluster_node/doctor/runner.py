"""Run all checks in order. An error or a timeout in one check becomes a finding; the others go on."""

import asyncio
import contextlib
import os
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from ariacluster import node_settings
from ariacluster.client import local_nodes
from ariacluster.domain.errors import AriaClusterError, StartFailed, Unavailable, summarize
from ariacluster.node_settings import ENVIRONMENT, NOT_SETTINGS, Settings
from ariacluster_node.doctor import links, multicast, other_nodes, own_firewall, this_machine
from ariacluster_node.doctor.finding import Finding, ok, problem, skipped, warning
from ariacluster_node.doctor.multicast import MulticastResult
from ariacluster_node.doctor.other_nodes import MemberFields, NodeApi, NodeResponse, ProbeResult
from ariacluster_node.doctor.this_machine import DataFolderInfo, Folder
from ariacluster_node.system import listening_sockets

SETTINGS = "settings"

CHECK_TIMEOUT_S = 4.0
"""Time limit of one check. Listening for multicast takes 3 s; the other nodes are asked after that."""


def load_settings(
    flags: Mapping[str, Any], file: Path | None, environment: Mapping[str, str] = os.environ
) -> tuple[Settings, Finding]:
    """Return the node's settings and a finding about them. If they are invalid, use the command line only, or the defaults."""
    if not (file or environment.get(f"{ENVIRONMENT}CONFIG")) and (running := _find_running(flags)):
        node, settings = running
        return settings, ok(SETTINGS, f"Checking {node.name}, which runs on this machine at {node.url}.")
    variables = [
        name
        for name in environment
        if name.startswith(ENVIRONMENT) and name.removeprefix(ENVIRONMENT) not in NOT_SETTINGS
    ]
    file = file or node_settings.default_file(environment)
    sources = []
    if file:
        sources.append(f"the settings file {file}")
    if variables:
        sources.append(f"the environment ({', '.join(sorted(variables))})")
    if any(value is not None for value in flags.values()):
        sources.append("the command line")
    try:
        settings = listening_sockets.choose_ports(node_settings.load(flags, environment, file))
    except StartFailed as error:
        advice = "Correct this first: the node does not start. The other checks use the defaults instead."
        try:
            fallback = listening_sockets.choose_ports(node_settings.load(flags, {}))
        except StartFailed:
            fallback = listening_sockets.choose_ports(Settings())
        return fallback, problem(SETTINGS, error.detail, advice)
    origin = f"Settings from {', '.join(sources)}" if sources else "All settings are defaults"
    text = (
        f"Cluster {settings.cluster!r}, API on port {settings.port}, downloads in {settings.download_folder}. {origin}."
    )
    return settings, ok(SETTINGS, text)


def _find_running(flags: Mapping[str, Any]) -> tuple[local_nodes.RunningNode, Settings] | None:
    """Return the first node on this machine that agrees with all given flags, and its settings."""
    given = {name: value for name, value in flags.items() if value is not None}
    for node in local_nodes.running():
        with contextlib.suppress(msgspec.ValidationError):  # A node of another version may have other settings.
            settings = msgspec.convert(node.settings, Settings)
            if msgspec.structs.replace(settings, **given).for_other_programs() == settings.for_other_programs():
                return node, settings
    return None


class _OwnNode(NamedTuple):
    """The node of this machine. `response` is None if it doesn't run."""

    api_address: str
    data: DataFolderInfo
    response: NodeResponse | None

    @property
    def running_id(self) -> str | None:
        return self.response.status.node.id if self.response else None

    @property
    def id(self) -> str:
        return self.running_id or self.data.node_id

    def may_advise_about(self, node_id: str) -> bool:
        """Return whether an announced node gets advice about firewalls. If the cluster has a password, only members do.

        Without one, the other node may be a new one of the user's, which a firewall keeps from joining.
        """
        membership = self.data.membership
        if membership and membership.access.lock and membership.access.lock.password_hash:
            return node_id in membership.access.certificates
        return not (self.response and self.response.status.has_password)


class Doctor:
    """Run all checks once, with the settings that these flags and this settings file give."""

    def __init__(self, flags: Mapping[str, Any], file: Path | None) -> None:
        self.settings, self._settings_finding = load_settings(flags, file)
        self.timed_out = False
        """Whether a check did not end in time. A thread may still hang in it."""
        self._failures: list[Finding] = []

    async def findings(self, on_progress: Callable[[str], None] = lambda step: None) -> AsyncIterator[Finding]:
        """Yield each finding as soon as it is known. `on_progress` gets the name of each step."""
        settings = self.settings
        yield self._settings_finding
        api_address = f"{listening_sockets.local_host(settings.bind)}:{settings.port}"
        async with NodeApi(api_address) as api:
            # All inspections start at once, because listening for multicast alone takes three seconds.
            own_response = self._start(this_machine.PORTS, _own_response(api, api_address), None)
            unknown = DataFolderInfo(folder=Folder(path=settings.data_folder))
            data_task = self._start(this_machine.DATA, this_machine.inspect_data(settings.data_folder), unknown)
            worker_task = asyncio.create_task(self._check_worker(data_task))
            ports_task = self._start(this_machine.PORTS, this_machine.inspect_ports(settings), [])
            multicast_task = asyncio.create_task(self._listen())
            firewall_task = asyncio.create_task(
                self._inspect(own_firewall.CHECK, own_firewall.check(settings), [], own_firewall.TIMEOUT_S)
            )

            on_progress("Checking this machine")
            data = await data_task
            if data.membership and settings.cluster in data.former_cluster_names:
                settings = self.settings = msgspec.structs.replace(settings, cluster=data.membership.cluster_name)
            for finding in self._evaluate(
                this_machine.DATA, lambda: this_machine.evaluate_data(data, settings.cluster)
            ):
                yield finding
            for finding in await worker_task:
                yield finding
            response, ports = await own_response, await ports_task
            own = _OwnNode(api_address, data, response)
            for finding in self._check_ports(own, ports):
                yield finding
            for finding in await firewall_task:
                yield finding

            if settings.mdns and not multicast_task.done():
                on_progress("Listening for other nodes")
            result = await multicast_task
            if response and response.status.cluster.private:
                members = await self._inspect(other_nodes.CHECK, api.members(api_address), [])
                linked = [member for member in members if links.route_from(own.id, member)]
                away = skipped(other_nodes.CHECK, "Skipped: this laptop is not on its home network.")
                for finding in links.evaluate_links(own.id, linked) or [away]:
                    yield finding
            else:
                for finding in self._evaluate(multicast.CHECK, lambda: _evaluate_multicast(result, settings, own)):
                    yield finding
                on_progress("Asking the other nodes")
                for finding in await self._check_nodes(api, own, result):
                    yield finding
        for finding in [*self._evaluate(other_nodes.CLUSTER, lambda: _evaluate_cluster(own)), *self._failures]:
            yield finding

    def _check_ports(self, own: _OwnNode, ports: list[this_machine.Port]) -> list[Finding]:
        if not ports:  # The inspection has failed, and has its own finding.
            return []
        return self._evaluate(this_machine.PORTS, lambda: this_machine.evaluate_ports(ports, own.data, own.running_id))

    async def _check_nodes(self, api: NodeApi, own: _OwnNode, result: MulticastResult) -> list[Finding]:
        """Show the links of the running node to its members, and probe the other nodes that are known."""
        announced = multicast.other_nodes(result.announcements, own.id)
        named = [node for node in announced if node.cluster_name == self.settings.cluster]
        discovered = [node for node in named if own.may_advise_about(node.node_id)]
        if own.response and (cluster_id := own.response.status.cluster.id):
            members = await self._inspect(other_nodes.CHECK, api.members(own.api_address), [])
            outsiders = [node for node in discovered if node.cluster_id != cluster_id]
            known = other_nodes.known_nodes(own.id, outsiders, None, [])
        else:
            members = []
            known = other_nodes.known_nodes(own.id, discovered, own.data.membership, list(self.settings.join_codes))
        probes = await self._inspect(other_nodes.CHECK, other_nodes.probe_nodes(api, known), [])
        return self._evaluate(other_nodes.CHECK, lambda: _evaluate_nodes(members, probes, result, own))

    async def _listen(self) -> MulticastResult:
        if not self.settings.mdns:
            return MulticastResult()
        return await self._inspect(multicast.CHECK, multicast.listen(self.settings.bind), MulticastResult())

    async def _check_worker(self, data_task: Awaitable[DataFolderInfo]) -> list[Finding]:
        """Check the download folder and aria2."""
        settings = self.settings
        downloads, aria2 = await asyncio.gather(
            self._inspect(
                this_machine.DOWNLOADS,
                this_machine.inspect_downloads(settings.download_folder, settings.data_folder),
                None,
            ),
            self._inspect(this_machine.ARIA2, this_machine.inspect_aria2(settings.aria2c_path), None),
        )
        findings: list[Finding] = []
        if downloads is not None:
            own_id = (await data_task).node_id
            findings += self._evaluate(
                this_machine.DOWNLOADS, lambda: this_machine.evaluate_downloads(downloads, own_id)
            )
        if cache := await self._inspect(
            this_machine.HF_CACHE, this_machine.inspect_hf_cache(settings.hf_cache_folder), None
        ):
            findings += self._evaluate(this_machine.HF_CACHE, lambda: this_machine.evaluate_hf_cache(cache))
        if aria2 is not None:
            findings += self._evaluate(this_machine.ARIA2, lambda: this_machine.evaluate_aria2(aria2))
        return findings

    def _start[T](self, check: str, inspection: Awaitable[T], default: T) -> asyncio.Task[T]:
        return asyncio.create_task(self._inspect(check, inspection, default))

    async def _inspect[T](self, check: str, inspection: Awaitable[T], default: T, timeout_s: float | None = None) -> T:
        """Await an inspection and return its facts. If it fails or takes too long, note a finding and return `default`."""
        timeout_s = timeout_s or CHECK_TIMEOUT_S
        try:
            async with asyncio.timeout(timeout_s):
                return await inspection
        except TimeoutError:
            self.timed_out = True
            self._failures.append(
                warning(
                    check,
                    f"This check did not end within {timeout_s:.0f} s.",
                    "Check whether a disk or a network share hangs.",
                )
            )
        except Exception as error:  # The other checks are still useful.
            self._failures.append(_failed(check, error))
        return default

    def _evaluate(self, check: str, evaluate: Callable[[], list[Finding]]) -> list[Finding]:
        try:
            return evaluate()
        except Exception as error:
            return [_failed(check, error)]


def _failed(check: str, error: Exception) -> Finding:
    reason = error.detail if isinstance(error, AriaClusterError) else summarize(error)
    return warning(check, f"This check failed ({reason}).", "Please report it. The other findings are valid.")


async def _own_response(api: NodeApi, api_address: str) -> NodeResponse | None:
    try:
        return await api.status(api_address)
    except Unavailable:
        return None


def _evaluate_multicast(result: MulticastResult, settings: Settings, own: _OwnNode) -> list[Finding]:
    if not settings.mdns:
        return [skipped(multicast.CHECK, "Skipped: mDNS is turned off. The node finds others only with --join.")]
    own_addresses = {str(interface.ip) for interface in result.own_interfaces}
    return [
        *multicast.evaluate_interfaces(result),
        *multicast.evaluate_discovery(result, settings.cluster, own.id),
        *multicast.evaluate_ids(result.announcements, own.id, own_addresses, own.response is not None),
    ]


def _evaluate_cluster(own: _OwnNode) -> list[Finding]:
    if own.response is None:
        return [skipped(other_nodes.CLUSTER, f"Skipped: no node answers at {own.api_address}.")]
    return other_nodes.evaluate_cluster(own.response.status)


def _evaluate_nodes(
    members: list[MemberFields], probes: list[ProbeResult], result: MulticastResult, own: _OwnNode
) -> list[Finding]:
    responses = {
        probe.name: probe.response for probe in probes if probe.response and probe.response.status.node.id != own.id
    }
    reached = [
        (probe.response.status.node.id, probe.name, probe.node.api_address.rpartition(":")[0].strip("[]"))
        for probe in probes
        if probe.response
    ]
    versions = {name: response.status.version for name, response in responses.items()}
    offsets = {name: response.clock_offset for name, response in responses.items() if response.clock_offset is not None}
    linked = [(member, route) for member in members if (route := links.route_from(own.id, member))]
    reached += [(member.id, member.name, route.address) for member, route in linked if route.network == "lan"]
    versions |= {member.name: member.version for member, _ in linked}
    return [
        *multicast.evaluate_directions(result, reached),
        *links.evaluate_links(own.id, members),
        *other_nodes.evaluate_reachability(probes),
        *other_nodes.evaluate_versions(versions, own.response.status.version if own.response else None),
        *(links.evaluate_member_clocks(own.response.status) if own.response and linked else []),
        *other_nodes.evaluate_clocks(offsets),
    ]
