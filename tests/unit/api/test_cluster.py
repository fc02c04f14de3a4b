"""Cluster and peer endpoints of a node, on fakes."""

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from io import BytesIO
from typing import Any, NamedTuple

import aiohttp
import msgspec
import pytest
from aiohttp import web

from ariacluster.protocol.codes import join_key
from ariacluster.protocol.routes import OWNER_TOKEN
from ariacluster_node.cluster import merge_and_recovery as merge_module
from ariacluster_node.peers.node_info import NodeInfo
from ariacluster_node.state.commands import Invite, SetLock, Submit
from tests.support.fakes.consensus import FakeCluster, FakeConsensus
from tests.support.fakes.site import FIRST_LOCK, SPEC, WELCOME, FakeSite, SiteNode
from tests.support.waiting import guard, until

OTHER = "d" * 16
CODE = "0123456789abcdef01234567"


class Answer(NamedTuple):
    status: int
    body: Any


class ApiClient:
    """One node's API on a loopback port."""

    def __init__(self, session: aiohttp.ClientSession, port: int) -> None:
        self._session = session
        self._url = f"http://127.0.0.1:{port}"

    async def __call__(self, method: str, path: str, body: object = None, *, json: bool = True) -> Answer:
        data = BytesIO(msgspec.json.encode(body)) if body is not None else None
        headers = {"Content-Type": "application/json" if json else "text/plain"} if data else {}
        async with self._session.request(method, self._url + path, data=data, headers=headers) as response:
            return Answer(response.status, await response.json(content_type=None))

    async def refused(self, method: str, path: str, body: object = None) -> tuple[int, str | None, str]:
        """Return the status, field and detail of a problem document."""
        status, known = await self(method, path, body)
        return status, known.get("field"), known["detail"]


@asynccontextmanager
async def served(node: SiteNode, *, on: str = "127.0.0.1", as_owner: bool = True) -> AsyncIterator[ApiClient]:
    family = socket.AF_INET6 if ":" in on else socket.AF_INET
    taken = socket.create_server((on, 0), family=family, dualstack_ipv6=family is socket.AF_INET6)
    runner = web.AppRunner(node.create_app(), access_log=None)
    await runner.setup()
    try:
        await web.SockSite(runner, taken).start()
        headers = {OWNER_TOKEN: node.services.owner_token} if as_owner else {}
        async with aiohttp.ClientSession(headers=headers) as session:
            yield ApiClient(session, taken.getsockname()[1])
    finally:
        await runner.cleanup()


@pytest.fixture
async def site(monkeypatch: pytest.MonkeyPatch) -> FakeSite:
    monkeypatch.setattr(merge_module, "POLL_INTERVAL_S", 0.002)
    monkeypatch.setattr(merge_module, "MERGE_TIMEOUT_S", 0.05)
    site = FakeSite(multicast=True)
    for node in await site.up("mno"):
        assert node.discovery
        await node.discovery.start(node.local_node.announcement())
    await site.commit(Submit("a" * 16, SPEC))
    return site


async def another(site: FakeSite, name: str, cluster_id: str = OTHER) -> SiteNode:
    """Announce a node of another cluster."""
    node = SiteNode(site, name, membership=msgspec.structs.replace(WELCOME, cluster_id=cluster_id))
    node.consensus = FakeConsensus(node.replica, cluster=FakeCluster(), me=node.me.id, bootstrap=True)
    await node.consensus.start()
    node.replica.attach(node.consensus)
    await node.local_node.register()
    assert node.discovery
    await node.discovery.start(node.local_node.announcement())
    return node


async def test_get_cluster_returns_the_view_of_this_node(site: FakeSite) -> None:
    async with served(site.nodes["n"]) as ask:
        known = (await ask("GET", "/cluster")).body
        assert (known["id"], known["name"], known["mode"]) == (WELCOME.cluster_id, "default", "private")
        assert (known["voters"], known["members"], known["has_quorum"]) == (3, 3, True)
        assert known["leader"] == {"id": "m" * 8, "name": "m"}
        assert (known["missing"], known["others"]) == ([], [])
        other = await another(site, "z")
        await another(site, "y")
        site.consensus.cut("o" * 8)
        known = (await ask("GET", "/cluster")).body
        assert known["missing"] == [{"id": "o" * 8, "name": "o"}]
        assert known["others"] == [{"id": OTHER, "members": 2, "nodes": ["y", "z"]}]
        assert known["has_quorum"]
        site.consensus.cut("m" * 8)
        known = (await ask("GET", "/cluster")).body
        assert (known["leader"], known["has_quorum"], len(known["missing"])) == (None, False, 2)
        await other.discovery.update(msgspec.structs.replace(other.local_node.announcement(), members=2))
        status = (await ask("GET", "/status")).body
        assert status["cluster"] == known
        assert status["problems"][0].startswith("m and o are offline, so n works on its own")
        assert any("network: y and z" in problem for problem in status["problems"])


async def test_node_without_a_cluster_reports_that(site: FakeSite) -> None:
    fresh = SiteNode(site, "f", membership=None)
    async with served(fresh) as ask:
        known = await ask("GET", "/cluster")
        assert (known.status, known.body["id"], known.body["members"], known.body["has_quorum"]) == (200, "", 0, False)
        assert (await ask("GET", "/cluster/recover")).body["code"] == "not_ready"
        assert (await ask("POST", "/cluster/recover", {"confirm": ""})).body["code"] == "not_ready"
        assert (await ask("POST", "/cluster/merge", {})).body["code"] == "not_ready"


async def test_merge_starts_in_the_background(site: FakeSite) -> None:
    node = site.nodes["n"]
    wait_for_merge = asyncio.create_task(node.cluster_merge.wait_for_merge())
    other = await another(site, "z")
    await other.replica.change(SetLock(FIRST_LOCK, other.replica.committed.access_version))
    await other.replica.change(Invite(join_key(CODE), site.clock.now() + 60_000))
    async with served(node) as ask:
        refused = await ask("POST", "/cluster/merge", {"into": OTHER[:2]})
        assert (refused.status, refused.body["detail_code"]) == (409, "join.needs_code")
        slow = await ask("POST", "/cluster/merge", {"into": OTHER[:2], "code": CODE})
    assert (slow.status, slow.body["code"]) == (503, "not_ready")
    assert (await asyncio.wait_for(wait_for_merge, guard())).cluster_id == OTHER


async def test_impossible_merge_returns_the_reason(site: FakeSite) -> None:
    node = site.nodes["n"]
    wait_for_merge = asyncio.create_task(node.cluster_merge.wait_for_merge())
    async with served(node) as ask:
        none = await ask("POST", "/cluster/merge", {})
        assert (none.status, none.body["code"], none.body["field"]) == (404, "not_found", "into")
        await another(site, "z")
        await another(site, "y", "d" * 8)
        many = await ask("POST", "/cluster/merge", {"into": "d"})
        assert (many.status, many.body["code"], many.body["field"]) == (409, "conflict", "into")
        wrong = await ask("POST", "/cluster/merge", {"onto": OTHER})
        assert (wrong.status, wrong.body["field"]) == (400, "onto")
        wrong = await ask("POST", "/cluster/merge", {"into": 7})
        assert (wrong.status, wrong.body["field"]) == (400, "into")
        assert (await ask("POST", "/cluster/merge", {}, json=False)).status == 415, "a cross-site page cannot send that"
    assert node.replica.state.successor is None
    wait_for_merge.cancel()


async def test_recover_explains_itself_and_requires_confirmation(
    site: FakeSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = site.nodes["n"]
    done: list[str] = []

    async def recover(*_: object, **__: object) -> None:
        done.append("yes")

    monkeypatch.setattr(node.cluster_merge, "recover", recover)
    for name in "mo":
        site.consensus.cut(name * 8)
    async with served(node) as ask:
        plan = (await ask("GET", "/cluster/recover")).body
        assert plan["confirm"] == WELCOME.cluster_id
        assert [requested_by["name"] for requested_by in plan["missing"]] == ["m", "o"]
        assert "one download" in plan["consequences"][0] and "m and o" in plan["consequences"][1]
        for text, field in (({"confirm": "yes"}, "confirm"), ({"confirm": WELCOME.cluster_id, "now": True}, "now"),
                            ({}, "confirm"), ({"confirm": ""}, "confirm")):  # fmt: skip
            refused = await ask("POST", "/cluster/recover", text)
            assert (refused.status, refused.body["code"], refused.body.get("field")) == (400, "invalid_input", field)
        assert (await ask("POST", "/cluster/recover", plan, json=False)).status == 415
        assert done == []
        known = await ask("POST", "/cluster/recover", {"confirm": plan["confirm"]})
        assert (known.status, known.body["id"], done) == (200, WELCOME.cluster_id, ["yes"])


async def test_recover_is_refused_with_a_quorum(site: FakeSite) -> None:
    node = site.nodes["n"]
    wait_for_merge = asyncio.create_task(node.cluster_merge.wait_for_merge())
    await until(lambda: node.cluster_merge._target is not None)
    async with served(node) as ask:
        refused = await ask("POST", "/cluster/recover", {"confirm": WELCOME.cluster_id})
        assert (refused.status, refused.body["code"]) == (409, "conflict")
    wait_for_merge.cancel()


STRANGER = NodeInfo(node_id="x", node_name="x", cluster_name="default", address="203.0.113.9", port=8123, run_id="b")


@pytest.mark.parametrize("on", ["127.0.0.1", "::ffff:127.0.0.1"])
async def test_peer_address_comes_from_the_connection_not_the_request(site: FakeSite, on: str) -> None:
    if ":" in on and not socket.has_dualstack_ipv6():
        pytest.skip("no IPv6 here")
    node = site.nodes["n"]
    async with served(node, on=on) as ask:
        reported = await ask("POST", "/peers/nodes", STRANGER)
        again = await ask("POST", "/peers/nodes", STRANGER)
    assert [received.api_address for received in node.discovered.nodes() if received.node_id == "x"] == [
        "127.0.0.1:8123"
    ]
    assert node.discovered.addresses_of("x") == ["127.0.0.1:8123"]
    first, *known = msgspec.convert(reported.body, list[NodeInfo])
    assert first == node.local_node.announcement(), "itself first"
    assert {received.node_id for received in known} == {"m" * 8, "o" * 8}
    assert "x" in {received["node_id"] for received in again.body}, "then the nodes that it knows"
    assert WELCOME.key not in msgspec.json.encode(reported.body).decode()


async def test_peer_must_identify_itself(site: FakeSite) -> None:
    async with served(site.nodes["n"]) as ask:
        refused = await ask("POST", "/peers/nodes", {"node_id": "x"})
        assert (refused.status, refused.body["code"]) == (400, "invalid_input")
    assert site.nodes["n"].discovered.addresses_of("x") == []


@pytest.mark.parametrize("path", ["/cluster/join", "/cluster/merge"])
async def test_stranger_cannot_move_a_cluster_into_his(site: FakeSite, path: str) -> None:
    node = site.nodes["n"]
    await another(site, "z")
    site.locality.has_local_user = False
    async with served(node, as_owner=False) as ask:
        assert (await ask("POST", path, {})).status == 401
    assert node.replica.state.successor is None
