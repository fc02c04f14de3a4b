"""A relay for a group asks only the server of that group."""

import asyncio
from collections.abc import AsyncIterator

import msgspec
import pytest
from msgspec.structs import replace

from ariacluster.domain.errors import Conflict, InvalidInput, NotReady
from ariacluster.domain.listing import StoredListing
from ariacluster.domain.task_spec import GroupSpec, TaskSpec
from ariacluster.protocol.requests import NodePatch
from ariacluster_node.gateway.connections import OriginNetwork
from ariacluster_node.gateway.interface import SmallFile
from ariacluster_node.gateway.relay import FileRequest, RelayRequest
from ariacluster_node.gateway.resolver import Resolver
from ariacluster_node.gateway.versions import Version
from ariacluster_node.state.commands import Assign, Register, Submit, Withdraw
from ariacluster_node.worker.relays import RelayServer, Write
from tests.support.fakes.site import FakeSite, turns
from tests.support.servers.scripted import Server, file, redirect, scripted

TASK = "0123456789abcdef"
BODY = bytes(range(256))
VERSION = Version(size=len(BODY), etag='"1"', media_type="application/octet-stream")
GROUP = GroupSpec(source="index", listing=StoredListing(pages=("0" * 64,), file_count=1))


class Cluster:
    """The node `m` runs a task, and `n` has another uplink."""

    def __init__(self, network: OriginNetwork) -> None:
        self._network, self.site = network, FakeSite()

    async def run(self, spec: TaskSpec) -> None:
        self.owner, self.relay = nodes = await self.site.up("mn")
        members = [replace(node.me, own_tags={"uplink": node.me.name}) for node in nodes]
        members[0].own_tags.update(spec.tags)
        await self.site.commit(*map(Register, members), Submit(TASK, spec), Assign(TASK, 1, self.owner.me.id, ""))
        self.site.report_from("m", "n")
        node = self.relay
        self._server = RelayServer(
            node.replica, node.node_status, self._network, node.credentials, node.usage, node.clock, members[1]
        )

    async def ask(self, request: FileRequest | RelayRequest) -> bytes:
        blocks: list[bytes] = []

        async def write(block: bytes) -> None:
            blocks.append(block)

        async def begin(_length: int) -> Write:
            return write

        await self._server.serve(self.owner.me.id, TASK, msgspec.json.encode(request), begin)
        return b"".join(blocks)


@pytest.fixture
async def cluster() -> AsyncIterator[Cluster]:
    network = OriginNetwork(Resolver().addresses, allow_local=True)
    yield Cluster(network)
    await network.close()


@pytest.fixture
async def server() -> AsyncIterator[Server]:
    async with scripted(lambda request: file(request, BODY)) as server:
        yield server


def folder_at(server: Server) -> TaskSpec:
    return TaskSpec(urls=(f"{server.url}/folder/",), out="folder", headers=("Authorization: Bearer x",), group=GROUP)


def whole(link: str, size: int = len(BODY)) -> FileRequest:
    return FileRequest(link, "a.bin", size, None)


async def test_relay_sends_small_files_and_ranges_of_a_group_and_counts_them(cluster: Cluster, server: Server) -> None:
    await cluster.run(folder_at(server))
    link = f"{server.url}/folder/a.bin"
    assert msgspec.msgpack.decode(await cluster.ask(whole(link)), type=SmallFile) == SmallFile(BODY, 'etag:"1"')
    assert await cluster.ask(RelayRequest(link, VERSION, 10, 20)) == BODY[10:20]
    assert [request.headers["Authorization"] for request in server.requests] == ["Bearer x"] * 2
    await cluster.relay.usage.record()
    assert cluster.relay.usage.statistics().days[0].nodes == {"n": len(BODY) + 10}


async def test_relay_refuses_other_servers_and_sends_them_no_secrets(cluster: Cluster, server: Server) -> None:
    async with scripted(lambda _: redirect(server.url)) as own:
        await cluster.run(folder_at(own))
        for request in (whole(server.url), RelayRequest(server.url, VERSION, 10, 20)):
            with pytest.raises(InvalidInput):
                await cluster.ask(request)
        assert not server.requests
        await cluster.ask(whole(own.url))
    assert ["Authorization" in request.headers for request in server.requests] == [False]


async def test_relay_of_a_single_download_refuses_other_links(cluster: Cluster, server: Server) -> None:
    await cluster.run(TaskSpec(urls=(f"{server.url}/a.bin",)))
    for request in (whole(f"{server.url}/a.bin"), RelayRequest(f"{server.url}/b.bin", VERSION, 10, 20)):
        with pytest.raises(InvalidInput):
            await cluster.ask(request)
    assert not server.requests


async def test_relay_needs_the_required_tags_as_the_cluster_has_them_now(cluster: Cluster, server: Server) -> None:
    await cluster.run(replace(folder_at(server), tags={"vpn": "yes"}))
    request = whole(f"{server.url}/folder/a.bin")
    with pytest.raises(NotReady):
        await cluster.ask(request)
    await cluster.relay.node_actions.set_limits("n", NodePatch(tags={"vpn": "yes"}))
    assert await cluster.ask(request)


async def test_relay_that_has_not_heard_of_the_assignment_catches_up(cluster: Cluster, server: Server) -> None:
    await cluster.run(folder_at(server))
    log, owner = cluster.site.consensus, cluster.owner
    await cluster.site.commit(Withdraw(TASK, 1, ""))
    log.stuck.add(cluster.relay.me.id)
    await owner.replica.change(Assign(TASK, 2, owner.me.id, ""))
    asking = asyncio.create_task(cluster.ask(whole(f"{server.url}/folder/a.bin")))
    await turns()
    log.stuck.clear()
    log.heal(cluster.relay.me.id)
    assert await asking


async def test_named_list_has_no_relays(cluster: Cluster, server: Server) -> None:
    await cluster.run(TaskSpec(urls=(), out="list", group=replace(GROUP, source="")))
    with pytest.raises(NotReady):
        await cluster.ask(whole(server.url))


async def test_relay_reports_other_content_as_a_conflict(cluster: Cluster, server: Server) -> None:
    await cluster.run(folder_at(server))
    with pytest.raises(Conflict):
        await cluster.ask(whole(server.url, size=5))
