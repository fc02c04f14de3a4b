"""Node identity when hosts change their address, lose their disk, or are cloned.

The tests share a cluster of three voters and a spare host for clones.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from typing import Any

import pytest
import pytest_asyncio

from ariacluster.protocol.routes import DEFAULT_PORT, DEFAULT_UI_PORT
from tests.integration.security.test_raft_hostile import client_hello
from tests.support.peer_http import client_context
from tests.support.waiting import guard, until

from . import available
from .downloads import all_completed
from .host import Host
from .lab import Lab

pytestmark = [
    pytest.mark.integration,
    pytest.mark.asyncio(loop_scope="module"),
    available.needed,
]

MEMBERS = 3
FOUND_S = 20.0
"""A node must announce its new address, and not wait for the next periodic query of the others."""

SIZE = 1_500_000
RATE = 500_000
"""File size in bytes, and bytes per second."""


@dataclass
class Trio:
    """The three hosts by current role, and the spare host."""

    leader: Host
    follower: Host
    third: Host
    spare: Host


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def lan() -> AsyncIterator[Lab]:
    async with Lab(hosts=MEMBERS + 1) as lab:
        yield lab


@asynccontextmanager
async def voting(lab: Lab) -> AsyncIterator[Trio]:
    """Restore a cluster of exactly three voters."""
    try:
        *three, spare = await lab.look()
        if spare.facts.running:
            await spare.stop()
        await asyncio.gather(*(host.start() for host in three if not host.facts.running))
        await lab.alive()
        await lab.all_report(lambda cluster: cluster["voters"] == MEMBERS, "all three vote")
        await lab.one_cluster(members=MEMBERS)
        leader = lab.host((await three[0].status())["cluster"]["leader"]["name"])
        follower, third = (host for host in three if host is not leader)
        yield Trio(leader, follower, third, spare)
    except BaseException:
        await lab.show_logs()
        raise


async def nodes(host: Host) -> dict[str, Any]:
    """Return this node's list of nodes, by id."""
    return {node["id"]: node for node in await host.get("/nodes")}


async def id_of(host: Host) -> str:
    return str((await host.status())["node"]["id"])


async def downloads(lab: Lab, host: Host, name: str, *, wanted: Host) -> None:
    """Check that this host downloads a task submitted through `wanted`."""
    origin = await lab.origin()
    url = origin.url(f"/bytes/100000/{name}")
    task = await wanted.post("/tasks", {"url": url, "out": name, "node": await id_of(host)})
    await all_completed(lab, wanted, [task["id"]])
    assert (host.downloads / name).read_bytes() == origin.body(url)


async def move(lab: Lab, host: Host, address: str) -> None:
    """Give the host another IPv4 address."""
    await host.readdress(address)
    await lab.look()
    assert host.address == address


async def known_at_its_address(lab: Lab, *moved: Host) -> None:
    """Wait until all running nodes show these hosts online at their current address, with unchanged members."""
    running = await lab.running()
    ids = {host.name: await id_of(host) for host in moved}
    last: dict[str, dict[str, Any]] = {}

    async def known() -> bool:
        for host in running:
            last[host.name] = {i: (n["name"], n["address"], n["status"]) for i, n in (await nodes(host)).items()}
        expected = {ids[host.name]: (host.name, host.address, "online") for host in moved}
        return all(len(reported) == MEMBERS and expected.items() <= reported.items() for reported in last.values())

    try:
        await until(known, timeout=FOUND_S)
    except TimeoutError:
        raise AssertionError(f"not all nodes show {moved} at the new address and {MEMBERS} members: {last}") from None


async def test_members_keep_their_identity_when_addresses_change(lan: Lab) -> None:
    """A follower moves, then the leader, then one node while another is off, then all while all are off."""
    lab = lan
    async with voting(lab) as now:
        await move(lab, now.follower, "10.77.0.101")
        await known_at_its_address(lab, now.follower)
        await downloads(lab, now.follower, "a-follower-moved", wanted=now.third)

        await move(lab, now.leader, "10.77.0.102")
        await known_at_its_address(lab, now.leader)
        await downloads(lab, now.leader, "the-leader-moved", wanted=now.follower)

        # A node that was off and gets no multicast learns the new address from the third node.
        await now.third.stop()
        await move(lab, now.leader, "10.77.0.103")
        await known_at_its_address(lab, now.leader)
        await now.third.start("--no-mdns")
        await lab.alive()
        await lab.one_cluster(members=MEMBERS)
        await known_at_its_address(lab, *lab.hosts[:MEMBERS])
        await downloads(lab, now.third, "found-through-the-other", wanted=now.leader)

        # As when a router reassigns all addresses overnight.
        await now.third.stop()
        for number, host in enumerate(lab.hosts[:MEMBERS], 110):
            await move(lab, host, f"10.77.0.{number}")
        await now.third.start()
        await lab.alive()
        await lab.one_cluster(members=MEMBERS)
        await known_at_its_address(lab, *lab.hosts[:MEMBERS])
        await downloads(lab, now.third, "all-moved", wanted=now.leader)


async def test_wiped_host_is_a_new_node(lan: Lab) -> None:
    """The old node has crashed, so it stays an offline voter. Once it is removed, the new one is promoted."""
    lab = lan
    async with voting(lab) as now:
        wiped, three = now.follower, lab.hosts[:MEMBERS]
        before = await id_of(wiped)
        await wiped.kill()
        await wiped.wipe()
        await wiped.start()
        await lab.alive()
        await now.leader.allow(wiped)
        await lab.one_cluster(members=MEMBERS + 1)
        after = await id_of(wiped)
        assert after != before

        async def both_listed() -> bool:
            known = [await nodes(host) for host in three]
            return all(
                len(t) == MEMBERS + 1
                and (t[before]["status"], t[before]["name"]) == ("offline", wiped.name)
                and (t[after]["status"], t[after]["name"]) == ("online", wiped.name)
                for t in known
            )

        await until(both_listed, "the old one is offline, the new one online")
        cluster = (await now.third.status())["cluster"]
        assert cluster["has_quorum"]
        assert [node["id"] for node in cluster["missing"]] == [before]
        assert (await nodes(now.third))[after]["role"] == "learner"
        await downloads(lab, wiped, "under-a-new-id", wanted=now.leader)
        await downloads(lab, now.third, "asked-by-the-new", wanted=wiped)

        await wiped.request("DELETE", f"/nodes/{before}")

        async def new_one_votes() -> bool:
            known = [await nodes(host) for host in three]
            return all(len(t) == MEMBERS and t[after]["role"] == "voter" for t in known)

        await until(new_one_votes, "the new one votes")


async def test_only_the_first_of_a_node_and_its_clone_runs(lan: Lab) -> None:
    """In either order. The second one exits with the reason, and the cluster is unaffected."""
    lab = lan
    async with voting(lab) as now:
        copied, elsewhere = now.follower, now.spare
        node, term = await id_of(copied), (await now.leader.status())["cluster"]["term"]

        await lab.clone(copied, elsewhere)
        await elsewhere.start()
        await refused(elsewhere, node, copied)
        await lab.one_cluster(members=MEMBERS)
        assert (await now.leader.status())["cluster"]["term"] == term
        await known_at_its_address(lab, copied)
        await downloads(lab, copied, "the-original", wanted=now.third)

        await copied.stop()
        await lab.clone(copied, elsewhere)
        await elsewhere.start()
        await lab.alive()
        await lab.one_cluster(members=MEMBERS)
        assert await id_of(elsewhere) == node
        await known_at_its_address(lab, elsewhere)
        await copied.start()
        await refused(copied, node, elsewhere)
        await lab.one_cluster(members=MEMBERS)
        assert (await now.leader.status())["cluster"]["term"] == term
        await known_at_its_address(lab, elsewhere)
        await downloads(lab, elsewhere, "the-copy", wanted=now.third)

        await elsewhere.stop()  # switch back, because its log is the current one
        await lab.clone(elsewhere, copied)


async def refused(host: Host, node: str, other: Host) -> None:
    """Check that the node exits and names the `other` host with its id, and the likely cause."""
    assert await host.ended() == 1
    text = (await host.log_text()).splitlines()[-1]
    # The other nodes know that host by its IPv4 or its IPv6 address, whichever has answered them first.
    addresses = (other.api, f"[{other.facts.ula}]:{other.api.rpartition(':')[2]}")
    assert any(
        text.startswith(f"error: This node ({node}) is already running as {other.name} at {at}.") for at in addresses
    ), text
    assert "data folder copied" in text


async def test_open_node_answers_only_its_own_network() -> None:
    """API, Raft and web app are tried from a routed public address."""
    public, uplink = "203.0.113.9", "dev eth0"
    async with Lab(hosts=2) as lab:
        node, outsider = lab.hosts

        async def routed() -> None:
            for host, words in (
                (outsider, f"addr add {public}/32 {uplink}"),
                (node, f"route add {public}/32 {uplink}"),
            ):
                ran = await host.exec("ip", *words.split())
                assert ran.code == 0, ran.output

        async def text(port: int, request: bytes, source: str, **tls: Any) -> bytes:
            """Read from the port until it closes, or for one second."""
            sock = await outsider.socket("tcp")
            sock.bind((source, 0))
            loop = asyncio.get_running_loop()
            answer = b""
            with sock, contextlib.suppress(ConnectionError, TimeoutError):
                async with asyncio.timeout(guard(5)):
                    await loop.sock_connect(sock, (node.address, port))
                    reader, writer = await asyncio.open_connection(sock=sock.dup(), **tls)
                    with contextlib.closing(writer):
                        writer.write(request)
                        while more := await reader.read(65536):
                            answer += more
            return answer

        def ask(path: str, method: str = "GET", body: bytes = b"", forwarded: str = "") -> bytes:
            head = f"{method} {path} HTTP/1.1\r\nHost: {node.address}\r\nConnection: close\r\n{forwarded}"
            return f"{head}Content-Type: application/json\r\nContent-Length: {len(body)}\r\n\r\n".encode() + body

        request_join = ask("/peers/join", "POST", b"{}")
        await routed()
        await node.start("--no-mdns", "--ui")

        async def serves() -> bool:
            return all(
                [b" 200 " in (await text(port, ask(path), outsider.address))[:15] for port, path in api_addresses]
            )

        api_addresses = ((DEFAULT_PORT, "/readyz"), (DEFAULT_UI_PORT, "/healthz"))
        await until(serves, "API and web app answer the LAN")
        lies = "X-Forwarded-For: 127.0.0.1\r\nForwarded: for=127.0.0.1\r\nX-Real-IP: 127.0.0.1\r\n"
        for port, request in (
            (DEFAULT_PORT, request_join),
            (DEFAULT_PORT, ask("/status", forwarded=lies)),
            (DEFAULT_PORT, ask("/livez")),
            (DEFAULT_UI_PORT, ask("/", forwarded=lies)),
            (DEFAULT_UI_PORT, ask("/healthz")),
            (DEFAULT_UI_PORT, ask("/_nicegui_ws/socket.io/?EIO=4&transport=polling")),
        ):
            answer = await text(port, request, public)
            assert b" 403 " in answer[:15], answer
            assert b"--allow-network" in answer
        assert b"--allow-network" in await text(
            DEFAULT_PORT, request_join, public, ssl=client_context(), server_hostname=""
        )
        handshake = client_hello()
        assert await text(DEFAULT_PORT + 1, handshake, outsider.address)
        assert await text(DEFAULT_PORT + 1, handshake, public) == b""
        assert (await node.log_text()).count('event="request refused"') == 1, "logging is rate-limited"

        await node.stop()
        await node.start("--no-mdns", "--allow-network", "203.0.113.0/24")
        await lab.alive([node])
        assert b" 200 " in (await text(DEFAULT_PORT, ask("/livez"), public))[:15]


@pytest.mark.slow
async def test_download_resumes_soon_after_an_address_change(lan: Lab) -> None:
    """Connections from the old address hang without an error. The partial data is kept."""
    lab = lan
    origin = await lab.origin()
    async with voting(lab) as now:
        path = f"/bytes/{SIZE}/moving"
        url = origin.url(path, rate=RATE)
        node, options = await id_of(now.follower), {"split": "1"}
        body = {"url": url, "out": "moving", "node": node, "options": options}
        task = (await now.follower.post("/tasks", body))["id"]

        async def has_reached(status: str) -> bool:
            known = await now.follower.get(f"/tasks/{task}")
            return bool(known["status"] == status and known["completed_bytes"] > 0)

        await until(lambda: has_reached("downloading"), "it runs")
        await move(lab, now.follower, "10.77.0.120")
        try:
            await until(lambda: has_reached("completed"), "it is completed")
        finally:
            origin.abort_connections()
        assert (now.follower.downloads / "moving").read_bytes() == origin.body(path)
        assert (await now.follower.get(f"/tasks/{task}"))["attempt"] == 1
        assert origin.served[path] < 1.5 * SIZE, "most bytes were fetched once"


async def test_node_uses_next_free_ports_and_is_found_there() -> None:
    async with Lab(hosts=1) as lab:
        [host] = lab.hosts
        busy = [await host.socket() for _ in range(2)]
        try:
            for taken, port in zip(busy, (DEFAULT_PORT, DEFAULT_UI_PORT), strict=True):
                taken.bind(("0.0.0.0", port))
                taken.listen()
            await host.start("--no-mdns", "--ui")

            async def found() -> bool:
                ran = await host.cli("status")
                return ran.code == 0 and host.name in ran.output

            await until(found, "the command line finds the node")
            assert f":{DEFAULT_PORT + 10}" in await host.log_text()
        finally:
            for taken in busy:
                taken.close()
