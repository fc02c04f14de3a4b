"""Check the other nodes: whether their ports answer, their versions and clocks agree, and the cluster reports problems."""

import asyncio
import contextlib
import errno
import shlex
import time
from collections.abc import Iterable, Mapping
from datetime import UTC
from email.utils import parsedate_to_datetime
from itertools import zip_longest
from statistics import median

import aiohttp
import msgspec

from ariacluster import __version__
from ariacluster.client import local_nodes, saved_logins
from ariacluster.client.address import bearer_header
from ariacluster.connection_errors import describe_failure
from ariacluster.domain.causes import Cause, cause_of
from ariacluster.domain.errors import Unauthorized, Unavailable
from ariacluster.domain.member import is_address, is_name, is_word
from ariacluster.messages import to_text
from ariacluster.protocol import routes
from ariacluster.protocol.cluster_resources import NamedId, RouteResource
from ariacluster.protocol.lock import AccessResource
from ariacluster_node.doctor.finding import Finding, has_problem, join_names, ok, problem, warning
from ariacluster_node.doctor.own_firewall import NO_ROUTE, advice_for
from ariacluster_node.peers.node_info import Membership, NodeInfo
from ariacluster_node.peers.path_advice import UNKNOWN_FIREWALL, firewall_advice

TIMEOUT_S = 2.0
"""Time limit for reaching another node. A LAN answers in milliseconds, and a lost SYN is sent again after one second."""

REFUSED = "refuses the connection"
"""The error text for a machine that answers, but has nothing listening on the port."""

NOT_A_NODE = "is not an Aria Cluster node, or runs an incompatible version"

_MAX_RESPONSE_BYTES = 4 * 1024 * 1024

_DATE_RESOLUTION_S = 1.0
"""The precision of the Date header, which has whole seconds only (RFC 9110 section 5.6.7)."""


class ClusterFields(msgspec.Struct, frozen=True, kw_only=True):
    """The fields of the API's `ClusterResource` that the doctor reads from a node's response."""

    id: str = ""
    name: str = ""
    leader: NamedId | None = None
    members: int = 0
    has_quorum: bool = False
    standalone: bool = False
    private: bool = False


class StatusFields(msgspec.Struct, frozen=True, kw_only=True):
    """The fields of the API's `StatusResource` that the doctor reads from a node's response."""

    node: NamedId
    cluster: ClusterFields
    version: str = ""
    problems: list[str] = []
    problem_codes: list[str] = []
    locked_out: bool = False
    """True if the node has refused its status for lack of a token. Only the facts from `GET /access` are known then."""
    has_password: bool = False
    """Whether the cluster has a password. It is known only if the node has refused its status."""


class MemberFields(msgspec.Struct, frozen=True, kw_only=True):
    """The fields of the API's `NodeResource` that the doctor reads from a node's response."""

    id: str
    name: str
    port: int
    ui_port: int = 0
    version: str = ""
    offline_reason: str = ""
    away: bool = False
    reached_by: list[RouteResource] = []


class NodeResponse(msgspec.Struct, frozen=True, kw_only=True):
    """A node's answer to `GET /status`, with the difference between its clock and this machine's."""

    status: StatusFields
    clock_offset: float | None = None
    """Seconds that the node's clock is ahead of ours, or None if unknown. Accurate to about 0.5 s."""


class _LockedOut(Unavailable):
    """A node has refused a request because the doctor has no valid token for it."""


class NodeApi:
    """HTTP client for several nodes. Errors are `Unavailable`, with a detail that continues the sentence "NAME …"."""

    def __init__(self, own_address: str = "") -> None:
        self._own_address = own_address
        """The `host:port` of the node on this machine, which may be another user's."""

    async def __aenter__(self) -> NodeApi:
        self._session = aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(TIMEOUT_S))
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._session.close()

    async def status(self, api_address: str) -> NodeResponse:
        """Ask the node at `host:port` for its status. If it refuses, return the little that it tells everybody."""
        before = time.time()
        try:
            body, date = await self._get(api_address, routes.STATUS)
            status = _decode(body, StatusFields)
        except _LockedOut:
            body, date = await self._get(api_address, routes.ACCESS)
            access = _decode(body, AccessResource)
            cluster = ClusterFields(id=access.cluster_id, name=access.cluster_name)
            status = StatusFields(
                node=access.node, cluster=cluster, version=access.version, locked_out=True, has_password=access.locked
            )
        # Anybody can announce an address and answer there, and the findings quote these two.
        if not (is_name(status.node.name) and is_word(status.version)):
            raise Unavailable(NOT_A_NODE)
        clock_offset = measure_clock_offset(date, before, time.time())
        return NodeResponse(status=status, clock_offset=clock_offset)

    async def members(self, api_address: str) -> list[MemberFields]:
        """Return the members of the cluster that the node at `host:port` knows; none if it refuses."""
        try:
            body, _ = await self._get(api_address, routes.NODES)
        except _LockedOut:
            return []
        return _decode(body, list[MemberFields])

    async def _get(self, api_address: str, path: str) -> tuple[bytes, str]:
        """Send a GET to a node, and return the body and the Date header.

        Only nodes on this machine get the owner token or a saved session, because anybody can announce an address.
        """
        url, token = await asyncio.to_thread(local_nodes.owner_access, f"http://{api_address}")
        if not token and api_address == self._own_address:
            token = await asyncio.to_thread(saved_logins.session_for, url)
        try:
            async with self._session.get(url + path, headers=bearer_header(token), allow_redirects=False) as response:
                body = b""
                while chunk := await response.content.read(_MAX_RESPONSE_BYTES - len(body)):
                    body += chunk
                if response.status != 200:
                    refusal = _LockedOut if response.status == Unauthorized.status else Unavailable
                    raise refusal(f"answers with HTTP status {response.status}")
                return body, response.headers.get("Date", "")
        except (aiohttp.ClientError, TimeoutError, OSError, ValueError) as error:
            raise Unavailable(describe_error(error)) from None


def _decode[T](body: bytes, type: type[T]) -> T:
    try:
        return msgspec.json.decode(body, type=type)
    except msgspec.MsgspecError, ValueError:
        raise Unavailable(NOT_A_NODE) from None


async def check_connection(address: str) -> str:
    """Connect to `host:port`. Return an empty string, or an error that continues the sentence "NAME …"."""
    host, _, port = address.rpartition(":")
    try:
        async with asyncio.timeout(TIMEOUT_S):
            _, writer = await asyncio.open_connection(host.strip("[]"), int(port))
    except (TimeoutError, OSError, ValueError) as error:
        return describe_error(error)
    writer.close()
    with contextlib.suppress(OSError, TimeoutError):
        async with asyncio.timeout(TIMEOUT_S):
            await writer.wait_closed()
    return ""


def describe_error(error: Exception) -> str:
    """Return why a node can't be reached. The text continues the sentence "NAME …"."""
    cause = error.os_error if isinstance(error, aiohttp.ClientConnectorError) else error
    if isinstance(cause, TimeoutError):
        return "does not answer in time"
    if isinstance(cause, ConnectionRefusedError):
        return REFUSED
    if isinstance(cause, OSError) and cause.errno == errno.EHOSTUNREACH:
        return f"can't be reached ({NO_ROUTE})"  # asyncio replaces the system's text with "Connect call failed".
    return f"can't be reached ({to_text(describe_failure(error))})"


def measure_clock_offset(date: str, before: float, after: float) -> float | None:
    """Return how many seconds another node's clock is ahead of ours, or None if `date` is invalid.

    `date` is the Date header of its response, `before` and `after` our time at the request and the response.
    """
    try:
        parsed = parsedate_to_datetime(date)
    except ValueError:
        return None
    # The header is cut to whole seconds, so the expected time is half a second later.
    remote = (parsed if parsed.tzinfo else parsed.replace(tzinfo=UTC)).timestamp() + _DATE_RESOLUTION_S / 2
    return remote - (before + after) / 2


CHECK = "nodes"
VERSIONS = "versions"
CLOCKS = "clocks"
CLUSTER = "cluster"

MAX_CLOCK_OFFSET_S = 2.0
"""Clocks that differ by more get a warning. This is well above the error of the measurement, which is about 0.5 s."""

MAX_PROBES = 100


class KnownNode(msgspec.Struct, frozen=True, kw_only=True):
    """Another node whose ports the doctor will probe."""

    id: str
    """Empty if only the address is known."""
    name: str
    api_address: str
    raft_address: str | None = None
    """`host:port`, or None if unknown."""
    expected_online: bool = False
    """Whether the node should answer: it has just announced itself, or the user named it."""
    firewall: str = UNKNOWN_FIREWALL
    """The node's `Member.firewall`, which decides the commands in the advice."""


class ProbeResult(msgspec.Struct, frozen=True, kw_only=True):
    """The outcome of connecting to another node's API port and Raft port."""

    node: KnownNode
    response: NodeResponse | None = None
    api_error: str = ""
    """Why the API port can't be reached, as the rest of the sentence "NAME …"; empty if it can."""
    raft_error: str = ""
    """Why the Raft port can't be reached, in the same form."""

    @property
    def name(self) -> str:
        """The name that the node has given in its response, or else the one that was known before."""
        return self.response.status.node.name if self.response else self.node.name


def known_nodes(
    own_id: str,
    discovered: Iterable[NodeInfo],
    membership: Membership | None,
    join: Iterable[str],
) -> list[KnownNode]:
    """Return the nodes to probe, each once.

    They come from these sources, the most reliable first: mDNS, the data folder, and `--join`.
    """
    raft_addresses, api_addresses = (membership.peers, membership.api_addresses) if membership else ({}, {})
    nodes: dict[str, KnownNode] = {}
    for node in discovered:
        nodes[node.node_id] = KnownNode(
            id=node.node_id,
            name=node.node_name,
            api_address=node.api_address,
            raft_address=node.raft_address or raft_addresses.get(node.node_id),
            expected_online=True,
            firewall=node.firewall,
        )
    for node_id, api_address in api_addresses.items():
        known = KnownNode(
            id=node_id, name=api_address, api_address=api_address, raft_address=raft_addresses.get(node_id)
        )
        nodes.setdefault(node_id, known)
    nodes = {node_id: node for node_id, node in nodes.items() if node_id != own_id and is_address(node.api_address)}
    known_addresses = {node.api_address for node in nodes.values()}
    joined = [
        KnownNode(id="", name=api_address, api_address=api_address, expected_online=True)
        for api_address in join
        if api_address not in known_addresses
    ]
    return [*sorted(nodes.values(), key=lambda node: (node.name, node.id)), *joined][:MAX_PROBES]


async def probe_nodes(api: NodeApi, nodes: Iterable[KnownNode]) -> list[ProbeResult]:
    """Connect to the API port and the Raft port of all nodes at once."""

    async def probe_api(node: KnownNode) -> ProbeResult:
        try:
            return ProbeResult(node=node, response=await api.status(node.api_address))
        except Unavailable as error:
            return ProbeResult(node=node, api_error=error.detail)

    async def probe(node: KnownNode) -> ProbeResult:
        if not node.raft_address:
            return await probe_api(node)
        result, raft_error = await asyncio.gather(probe_api(node), check_connection(node.raft_address))
        return msgspec.structs.replace(result, raft_error=raft_error)

    return list(await asyncio.gather(*(probe(node) for node in nodes)))


def evaluate_reachability(probes: Iterable[ProbeResult]) -> list[Finding]:
    """Report the nodes that were reached, and give advice for each port that did not answer."""
    findings, reached = [], []
    for probe in probes:
        node = probe.node
        if probe.api_error:
            report = problem if node.expected_online else warning
            address = "" if node.name == node.api_address else f" at {node.api_address}"
            advice = advice_for(probe.api_error, _reachability_advice(probe))
            findings.append(report(CHECK, f"{node.name}{address} {probe.api_error}.", advice))
        elif probe.raft_error:
            port = (node.raft_address or "").rpartition(":")[2]
            findings.append(
                problem(
                    CHECK,
                    f"The API of {probe.name} answers, but its port for other nodes at {node.raft_address} {probe.raft_error}.",
                    to_text(firewall_advice(probe.name, [int(port)], node.firewall)),
                )
            )
        else:
            reached.append(probe.name)
    if reached:
        findings.insert(0, ok(CHECK, f"Reached: {join_names(reached)}."))
    return findings


def _reachability_advice(probe: ProbeResult) -> str:
    port = probe.node.api_address.rpartition(":")[2]
    command = f"ariacluster node rm {shlex.quote(probe.node.name)}"
    remove = "" if probe.node.expected_online else f" If it is gone for good, run `{command}`."
    if probe.api_error == REFUSED:
        return f"No node listens on port {port} there. Start it, or check its log.{remove}"
    if probe.node.expected_online:
        addresses = filter(None, (probe.node.api_address, probe.node.raft_address))
        ports = [int(address.rpartition(":")[2]) for address in addresses]
        return to_text(firewall_advice(probe.name, ports, probe.node.firewall))
    return f"Check that the machine is on and that its firewall allows TCP port {port}.{remove}"


def evaluate_versions(versions: Mapping[str, str], running_version: str | None) -> list[Finding]:
    """Warn if the nodes run different versions, or if this machine's node runs another one than is installed.

    `versions` has those of the other nodes by name. `running_version` is None if no node runs on this machine.
    """
    findings = []
    if running_version is not None and running_version != __version__:
        findings.append(
            warning(
                VERSIONS,
                f"The running node has version {running_version}, but version {__version__} is installed.",
                "Restart the node to use the installed version.",
            )
        )
    own_version = running_version or __version__
    different: dict[str, list[str]] = {}
    for name, version in versions.items():
        if version and version != own_version:
            different.setdefault(version, []).append(name)
    if different:
        others = "; ".join(f"{join_names(names)} {version}" for version, names in sorted(different.items()))
        findings.append(
            warning(
                VERSIONS,
                f"The nodes run different versions: this machine {own_version}; {others}.",
                "Update the older ones when it suits you, one after another.",
            )
        )
    elif versions:
        findings.append(ok(VERSIONS, f"All nodes run version {own_version}."))
    return findings


def evaluate_clocks(offsets: Mapping[str, float]) -> list[Finding]:
    """Warn about clocks that differ. If most other nodes agree with each other, blame this machine's clock.

    `offsets` has the seconds that each node's clock is ahead of ours, by name.
    """
    wrong = {name: offset for name, offset in offsets.items() if abs(offset) > MAX_CLOCK_OFFSET_S}
    if not wrong:
        return [ok(CLOCKS, f"The clocks agree within {MAX_CLOCK_OFFSET_S:g} seconds.")] if offsets else []
    consequence = "Times and retries will be wrong, and certificates may be refused."
    advice = "Turn on time synchronization on {}, in its settings for date and time. On Linux: timedatectl set-ntp true"
    middle = median(offsets.values())
    agreeing = [name for name, offset in offsets.items() if abs(offset - middle) <= MAX_CLOCK_OFFSET_S]
    if len(agreeing) > 1 and len(agreeing) * 2 > len(offsets) and abs(middle) > MAX_CLOCK_OFFSET_S:
        return [
            warning(
                CLOCKS,
                f"The clock of this machine is {_format_offset(-middle)} those of {join_names(agreeing)}. {consequence}",
                advice.format("this machine"),
            )
        ]
    return [
        warning(
            CLOCKS,
            f"The clock of {name} is {_format_offset(offset)} that of this machine. {consequence}",
            advice.format("the machine with the wrong time"),
        )
        for name, offset in wrong.items()
    ]


def _format_offset(seconds: float) -> str:
    return f"{abs(seconds):.1f} s {'ahead of' if seconds > 0 else 'behind'}"


def evaluate_cluster(status: StatusFields) -> list[Finding]:
    """Report the cluster's state and the problems that the node itself reports, the worst first."""
    cluster = status.cluster
    if status.locked_out:
        advice = (
            "Run this command as the user who runs the node, or with sudo for the system service. Or log in first with "
            "`ariacluster status`, which shows a code."
        )
        return [warning(CLUSTER, f"You have no access to {status.node.name}, so its cluster was not checked.", advice)]
    if not cluster.id:
        return [
            warning(
                CLUSTER,
                f"{status.node.name} belongs to no cluster yet.",
                status.problems[0] if status.problems else "Run this command again in a few seconds.",
            )
        ]
    reported = [
        Finding(CLUSTER, "problem" if cause_of(code) is Cause.NO_PATH else "warning", text)
        for text, code in zip_longest(status.problems, status.problem_codes, fillvalue="")
    ]
    if cluster.private and reported:
        # The first problem only says that this laptop is away from home, which is no fault.
        return [ok(CLUSTER, reported[0].message), *reported[1:]]
    if (cluster.standalone or not cluster.has_quorum) and reported:
        # The first problem already says that the node works on its own, and names the missing voters.
        return reported
    if has_problem(reported):
        return reported
    members = f"{cluster.members} node{'' if cluster.members == 1 else 's'}"
    if cluster.leader is None:
        finding = problem(
            CLUSTER, "The cluster takes no changes right now.", "Run this command again in a few seconds."
        )
    else:
        finding = ok(CLUSTER, f"{cluster.name!r} works, with {members}.")
    return [finding, *reported]
