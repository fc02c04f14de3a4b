"""Read and write consistency of the API, and member removal, on fakes."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any, NamedTuple

import aiohttp
import pytest
from msgspec.structs import replace

from ariacluster.domain.errors import UnknownOutcome
from ariacluster.domain.member import NodeLimits
from ariacluster.domain.settings import ClusterSettings, Strategy
from ariacluster.protocol.routes import STALE
from ariacluster_node.lock import wake_check
from ariacluster_node.peers.status_report import StatusReport
from ariacluster_node.state import replica as replica_module
from ariacluster_node.state.commands import Admit, Command, SetNodeLimits, Submit, UpdateSettings
from ariacluster_node.system.lifecycle import background_tasks
from ariacluster_node.worker import status_reporting
from tests.support.fakes.site import SPEC, FakeSite, SiteNode, turns
from tests.support.joining import member_named
from tests.support.servers import serving
from tests.unit.extras.aria2_rpc.test_methods import served as served_rpc

A = "a" * 16


class Answer(NamedTuple):
    status: int
    body: Any
    stale: str | None


class ApiClient:
    """One node's API on a loopback port."""

    def __init__(self, session: aiohttp.ClientSession, port: int) -> None:
        self._session = session
        self._url = f"http://127.0.0.1:{port}"

    async def __call__(self, method: str, path: str, body: Any = None) -> Answer:
        async with self._session.request(method, self._url + path, json=body) as response:
            return Answer(response.status, await response.json(content_type=None), response.headers.get(STALE))


@asynccontextmanager
async def served(node: SiteNode) -> AsyncIterator[ApiClient]:
    async with serving.served(node.create_app()) as runner, aiohttp.ClientSession() as session:
        yield ApiClient(session, serving.port_of(runner))


@pytest.fixture
async def site(monkeypatch: pytest.MonkeyPatch) -> FakeSite:
    monkeypatch.setattr(replica_module.Replica.sync, "__kwdefaults__", {"timeout": 0.05})
    monkeypatch.setattr(status_reporting, "REFRESH_TIMEOUT_S", 0.05)
    site = await FakeSite.with_nodes("mn")
    await site.commit(Submit(A, SPEC))
    return site


READS = ["/status", "/tasks", f"/tasks/{A}", "/nodes", "/workers", "/nodes/n", "/settings", "/history"]


@pytest.mark.parametrize("path", READS)
async def test_read_reports_whether_it_may_be_stale(site: FakeSite, path: str) -> None:
    node = site.nodes["n"]
    async with served(node) as ask:
        assert (await ask("GET", path))[::2] == (200, "false")
        site.consensus.cut(node.me.id)
        assert (await ask("GET", path))[::2] == (200, "true"), "it still returns its local state"


@pytest.mark.parametrize("path", READS)
async def test_read_waits_for_acknowledged_writes(site: FakeSite, path: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(replica_module.Replica.try_sync, "__kwdefaults__", {"timeout": 0.05})
    monkeypatch.setattr(wake_check, "MAX_WAIT_S", 0)  # a node that has just started would catch up once more
    node, wanted = site.nodes["n"], []
    barrier = node.consensus.barrier

    async def counted(*, timeout: float) -> None:
        wanted.append(timeout)
        await barrier(timeout=timeout)

    async def nobody(*, timeout: float) -> None:
        wanted.append(timeout)
        raise UnknownOutcome("")

    async with served(node) as ask:
        monkeypatch.setattr(node.consensus, "barrier", counted)
        assert (await ask("GET", path))[::2] == (200, "false")
        assert wanted == [0.05]
        assert (await ask("GET", f"{path}?fresh=false"))[::2] == (200, "false")
        assert len(wanted) == 1, "waiting is optional"
        monkeypatch.setattr(node.consensus, "barrier", nobody)
        assert (await ask("GET", path))[::2] == (200, "true"), "no leader confirmed the read in time"
        assert len(wanted) == 2


@pytest.mark.parametrize("path", READS)
async def test_read_can_request_the_latest_state(site: FakeSite, path: str) -> None:
    node = site.nodes["n"]
    async with served(node) as ask:
        assert (await ask("GET", f"{path}?fresh=true"))[::2] == (200, "false")
        site.consensus.depose()
        refused = await ask("GET", f"{path}?fresh=true")
        assert (refused.status, refused.body["code"]) == (503, "no_leader")
        site.consensus.cut(node.me.id)
        refused = await ask("GET", f"{path}?fresh=true")
        assert (refused.status, refused.body["code"]) == (503, "no_quorum")
        assert (await ask("GET", f"{path}?fresh=false")).status == 200
        refused = await ask("GET", f"{path}?fresh=yes")
        assert (refused.status, refused.body["field"]) == (400, "fresh")


B = "b" * 16
Z = Admit(replace(member_named("z"), address="127.0.0.1", raft_address="127.0.0.1:8001"), knows_secret=True)

LATE: list[tuple[Command, str, str, Any]] = [
    (Submit(B, SPEC), "PATCH", f"/tasks/{B}", {"priority": "high"}),
    (Submit(B, SPEC), "POST", f"/tasks/{B}/pause", None),
    (Submit(B, SPEC), "POST", f"/tasks/{B}/move", {"node": "m"}),
    (Submit(B, SPEC), "POST", f"/tasks/{B}/relink", {"url": "http://origin/other.bin"}),
    (Submit(B, SPEC), "DELETE", f"/tasks/{B}", None),
    (Z, "PATCH", "/nodes/z", {"slots": 2}),
    (Z, "POST", "/nodes/z/drain", None),
    (Z, "POST", "/nodes/z/undrain", None),
    (Z, "DELETE", "/nodes/z", None),
]


@pytest.fixture
async def behind(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> SiteNode:
    """A node that receives new commits only when it syncs."""
    node = site.nodes["n"]
    barrier = node.consensus.barrier

    async def wanted(*, timeout: float) -> None:
        site.consensus.stuck.discard(node.me.id)
        site.consensus.heal(node.me.id)
        await barrier(timeout=timeout)

    monkeypatch.setattr(node.consensus, "barrier", wanted)
    site.report_from("m", "n")
    site.consensus.stuck.add(node.me.id)
    return node


@pytest.mark.parametrize(
    ("before", "method", "path", "body"), LATE, ids=lambda value: value if isinstance(value, str) else ""
)
async def test_write_sees_earlier_writes_on_any_node(
    site: FakeSite, behind: SiteNode, before: Command, method: str, path: str, body: Any
) -> None:
    await site.leader().replica.propose([before])
    async with served(behind) as ask:
        answer = await ask(method, path, body)
        assert answer.status == 200, answer.body


async def test_partial_update_keeps_acknowledged_fields(site: FakeSite, behind: SiteNode) -> None:
    m = site.nodes["m"]
    async with served(behind) as ask:
        await m.replica.propose([UpdateSettings(ClusterSettings(strategy=Strategy.RANDOM))])
        assert (await ask("PATCH", "/settings", {"max_attempts": 7})).body["strategy"] == "random"
        site.consensus.stuck.add(behind.me.id)
        await m.replica.propose([SetNodeLimits(m.me.id, NodeLimits(slots=3))])
        assert (await ask("PATCH", "/nodes/m", {"download_limit": 1_000_000})).status == 200
    assert m.replica.state.members[m.me.id].limits == NodeLimits(slots=3, download_limit=1_000_000)


async def test_aria2_read_includes_the_write_that_another_node_has_just_confirmed(
    site: FakeSite, behind: SiteNode
) -> None:
    async with served_rpc(site, "n") as rpc:
        for count in range(1, 4):
            site.consensus.stuck.add(behind.me.id)
            await site.nodes["m"].replica.change(Submit(str(count) * 16, SPEC))
            assert (await rpc.call("getGlobalStat"))["numWaiting"] == str(len(site.nodes["m"].replica.state.tasks))


async def test_roles_are_reported_by_id(site: FakeSite) -> None:
    learner = SiteNode(site, "z")
    await site.commit(Admit(learner.me, knows_secret=True))
    await learner.join_log()
    await learner.local_node.register()
    await site.settled()
    async with served(site.nodes["n"]) as ask:
        roles = {node["name"]: node["role"] for node in (await ask("GET", "/nodes")).body}
        assert roles == {"m": "leader", "n": "voter", "z": "learner"}
        cluster = (await ask("GET", "/status")).body["cluster"]
        assert (cluster["leader"]["name"], cluster["voters"], cluster["members"]) == ("m", 2, 3)


async def test_member_can_be_removed_through_any_node(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(status_reporting, "REPORT_INTERVAL_S", 60.0)
    monkeypatch.setattr(status_reporting, "REFRESH_TIMEOUT_S", 5.0)
    leader, follower = site.nodes["m"], site.nodes["n"]
    async with served(follower) as ask, background_tasks(follower.status_reporter.run()):
        assert (await ask("DELETE", "/nodes/x")).body["code"] == "not_found"
        await turns()  # an overview that is still in flight would look fresh
        site.clock.advance(status_reporting.MAX_AGE_S)
        leader.node_status.update(StatusReport(node=leader.me.id))
        refused = await ask("DELETE", "/nodes/m")
        assert (refused.status, refused.body["code"]) == (409, "conflict")
        refused = await ask("DELETE", "/nodes/m?force=perhaps")
        assert (refused.status, refused.body["field"]) == (400, "force")
        assert leader.me.id in follower.replica.state.members
        async with site.changing_voters():
            done = await ask("DELETE", "/nodes/m?force=true")
        assert done.status == 200
        assert f"Removed {leader.me.name} " in done.body["message"]
        assert list(follower.replica.state.members) == [follower.me.id]
        assert (await ask("DELETE", "/workers/n?force=true")).body["code"] == "conflict"


async def test_revision_grows_with_every_change(site: FakeSite) -> None:
    async with served(site.nodes["n"]) as ask:
        before = (await ask("GET", "/status")).body["revision"]
        assert (await ask("GET", "/status")).body["revision"] == before
        await site.commit(Submit("b" * 16, SPEC))
        assert (await ask("GET", "/status")).body["revision"] > before


@pytest.mark.parametrize("path", [f"/tasks/{'f' * 16}", "/nodes/new"])
async def test_only_a_current_node_answers_404(site: FakeSite, path: str) -> None:
    node = site.nodes["n"]
    async with served(node) as ask:
        assert (await ask("GET", path)).status == 404
        node.replica.import_done = False
        assert (await ask("GET", path)).status == 503
        node.replica.import_done = True
        site.consensus.cut(node.me.id)
        assert (await ask("GET", path)).status == 503
