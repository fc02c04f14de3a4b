"""Contract of `PeerClient` for the files of completed tasks: the fake, and HTTP."""

import hashlib
from collections.abc import AsyncIterator
from typing import NamedTuple

import pytest

from ariacluster.domain.errors import AriaClusterError, Conflict, InvalidInput, NotFound, NotReady
from ariacluster.domain.task import FileEntry, Result
from ariacluster_node.cluster.peer_client import FileRange, HttpPeerClient, PeerClient
from ariacluster_node.state.commands import Assign, Complete, Start, Submit
from tests.support.fakes.site import SPEC, WELCOME, FakeSite
from tests.support.servers.serving import port_of, served

A = "a" * 16
FILES = {"film": b"0123456789", "edited": b"first"}


class Peer(NamedTuple):
    client: PeerClient
    address: str


@pytest.fixture(params=["fake", "http"])
async def peer(request: pytest.FixtureRequest) -> AsyncIterator[Peer]:
    """A node that has published `FILES`. The user has edited the second one since."""
    site = FakeSite()
    [node] = await site.up("a")
    node.publish(A, FILES)
    (node.download_folder / "edited").write_bytes(b"first!")
    result = Result(total_bytes=15, file_count=2, files=tuple(FileEntry(path, len(FILES[path])) for path in FILES))
    await site.commit(Submit(A, SPEC), Assign(A, 1, node.me.id, ""), Start(A, 1), Complete(A, 1, result))
    if request.param == "fake":
        yield Peer(site.peers, node.api_address)
        return
    async with served(node.create_app()) as runner:
        client = HttpPeerClient()
        client.key = bytes.fromhex(WELCOME.key)
        await client.start()
        yield Peer(client, f"127.0.0.1:{port_of(runner)}")
        await client.stop()


async def test_files_are_listed_with_their_numbers(peer: Peer) -> None:
    listing = await peer.client.fetch_files(peer.address, A)
    assert [(file.index, file.path, file.length) for file in listing.files] == [(1, "film", 10), (2, "edited", 5)]


async def test_unknown_task_has_no_list(peer: Peer) -> None:
    with pytest.raises(NotFound):
        await peer.client.fetch_files(peer.address, "b" * 16)


async def test_range_is_read_and_hashed(peer: Peer) -> None:
    part = FileRange(A, 1, 3, 4)
    assert await peer.client.read_file(peer.address, part) == b"3456"
    assert await peer.client.file_digest(peer.address, part) == hashlib.sha256(b"3456").hexdigest()


@pytest.mark.parametrize(
    ("part", "error"),
    [
        pytest.param(FileRange(A, 1, 8, 3), InvalidInput, id="beyond the end"),
        pytest.param(FileRange(A, 1, 0, 0), InvalidInput, id="empty"),
        pytest.param(FileRange(A, 2, 0, 1), Conflict, id="changed file"),
        pytest.param(FileRange(A, 3, 0, 1), NotFound, id="unknown file"),
        pytest.param(FileRange("b" * 16, 1, 0, 1), NotReady, id="unknown task"),
    ],
)
async def test_unusable_range_is_refused(peer: Peer, part: FileRange, error: type[AriaClusterError]) -> None:
    for call in (peer.client.read_file, peer.client.file_digest):
        with pytest.raises(error):
            await call(peer.address, part)
