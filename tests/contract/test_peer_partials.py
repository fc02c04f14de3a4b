"""Contract of `PeerClient` for partial downloads: the fake on fake folders, and HTTP on real ones."""

import asyncio
import contextlib
import itertools
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path

import aiohttp
import pytest
from aiohttp import web

from ariacluster.domain.errors import Forbidden, InvalidInput, NotFound, NotReady, Unavailable
from ariacluster.protocol import routes
from ariacluster_node.cluster import peer_messages as protocol
from ariacluster_node.cluster.peer_client import HttpPeerClient, PeerClient
from ariacluster_node.cluster.peer_messages import peer_token
from ariacluster_node.state.commands import Assign, Move, Start, Submit
from ariacluster_node.storage.interface import DownloadStorage, Partial, PartialFile
from ariacluster_node.storage.staging import LocalDownloadStorage
from ariacluster_node.worker import handoff
from ariacluster_node.worker.handoff import HandoffSource, HandoffTarget
from tests.support.control_file import control_file
from tests.support.fakes.download_storage import FakeDownloadStorage
from tests.support.fakes.site import SPEC, WELCOME, FakeSite, until
from tests.support.servers.serving import port_of, served

A, NODE = "a" * 16, "00000000000000ee"
KEY = bytes.fromhex(WELCOME.key)
DATA = bytes(n % 251 for n in range(300_000))
CONTROL = control_file(len(DATA) * 2, piece=1 << 14, have=tuple(range(18)))


class Handoff:
    """Node `a` has a part of a task that was moved to `b` as attempt 2. `peers` is the client of `b`.

    `busy`: tasks that the aria2c of `a` still writes.
    """

    def __init__(self, site: FakeSite) -> None:
        self.site = site
        self.source, self.target = site.nodes["a"], site.nodes["b"]
        self.busy: set[str] = set()
        self.peers: PeerClient = site.peers
        self.api_address = self.source.api_address
        self.source_folders: DownloadStorage = self.source.storage
        self.target_folders: DownloadStorage = self.target.storage
        self.put: Callable[[str, bytes], None]
        self.stop_source: Callable[[], Awaitable[None]]
        self.damage_blocks: Callable[[], None]

    async def describe(self, attempt: int = 2, task_id: str = A) -> Partial:
        return await self.peers.describe_partial(self.api_address, task_id, attempt)

    async def read(self, file: PartialFile, offset: int, length: int) -> bytes:
        return await self.peers.read_partial(self.api_address, A, 2, file, offset, length)


async def connect_fakes(run: Handoff) -> None:
    run.source_folders = folders = FakeDownloadStorage()
    await folders.open(A, discard_existing=True)
    run.put = lambda path, data: folders.put(A, path, data)
    run.source.handoff_source = HandoffSource(run.source.replica, folders, run.busy.__contains__)
    peers = run.site.peers

    async def stop_source() -> None:
        peers.unreachable.add(run.api_address)

    def damage_blocks() -> None:
        peers.damage = lambda data: data[::-1]

    run.stop_source, run.damage_blocks = stop_source, damage_blocks


@contextlib.asynccontextmanager
async def connect_http(run: Handoff, folder: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[None]:
    run.source_folders = folders = LocalDownloadStorage(folder / "source", NODE)
    run.target_folders = LocalDownloadStorage(folder / "target", NODE)
    staging = await folders.open(A, discard_existing=True)

    def put(path: str, data: bytes) -> None:
        (staging / path).parent.mkdir(parents=True, exist_ok=True)
        (staging / path).write_bytes(data)

    counter = itertools.count()
    run.put = put
    # Sender and receiver never compute the same digest.
    run.damage_blocks = lambda: monkeypatch.setattr(protocol, "block_digest", lambda _: f"{next(counter):032x}")
    run.source.handoff_source = HandoffSource(run.source.replica, folders, run.busy.__contains__)
    async with served(run.source.create_app(), handler_cancellation=True) as runner:
        run.api_address = f"127.0.0.1:{port_of(runner)}"
        run.stop_source = runner.cleanup
        run.peers = peers = HttpPeerClient()
        peers.key = KEY
        await peers.start()
        try:
            yield
        finally:
            await peers.stop()


@pytest.fixture(params=["fake", "http"])
async def run(
    request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[Handoff]:
    site = FakeSite()
    source, target = await site.up("ab")
    await site.commit(
        Submit(A, SPEC), Assign(A, 1, source.me.id, ""), Start(A, 1), Move(A, 2, target.me.id, "", transfer=True)
    )
    run = Handoff(site)
    async with contextlib.AsyncExitStack() as stack:
        if request.param == "fake":
            await connect_fakes(run)
        else:
            await stack.enter_async_context(connect_http(run, tmp_path, monkeypatch))
        run.put("film.mkv", DATA)
        run.put("film.mkv.aria2", CONTROL)
        yield run


async def test_description_lists_files_and_sizes(run: Handoff) -> None:
    partial = await run.describe()
    assert partial == await run.source_folders.describe_partial(A)
    assert [(file.path, file.size) for file in partial.files] == [
        ("film.mkv", len(DATA)),
        ("film.mkv.aria2", len(CONTROL)),
    ]


async def test_blocks_arrive_unchanged(run: Handoff) -> None:
    film, control = (await run.describe()).files
    assert await run.read(film, 1000, 65_536) == DATA[1000 : 1000 + 65_536]
    assert await run.read(film, len(DATA) - 1, 1) == DATA[-1:]
    assert await run.read(control, 0, len(CONTROL)) == CONTROL


async def test_file_name_with_special_characters_can_be_read(run: Handoff) -> None:
    name = "ä b&c=d?e#f%20+/日本.bin"
    run.put(name, DATA)
    run.put(f"{name}.aria2", CONTROL)
    files = {file.path: file for file in (await run.describe()).files}
    assert await run.read(files[name], 7, 9) == DATA[7:16]


async def test_source_is_not_ready_while_aria2c_writes(run: Handoff) -> None:
    film = (await run.describe()).files[0]
    run.busy.add(A)
    with pytest.raises(NotReady):
        await run.describe()
    with pytest.raises(NotReady):
        await run.read(film, 0, 1)


async def test_source_is_not_ready_before_it_applies_the_attempt(run: Handoff) -> None:
    with pytest.raises(NotReady):
        await run.describe(attempt=3)
    with pytest.raises(NotReady):
        await run.describe(task_id="b" * 16, attempt=1)


async def test_superseded_attempt_finds_nothing(run: Handoff) -> None:
    film = (await run.describe()).files[0]
    await run.site.commit(Move(A, 3, run.source.me.id, "", transfer=True))
    with pytest.raises(NotFound):
        await run.read(film, 0, 1)
    with pytest.raises(NotFound):
        await run.describe()


async def test_block_outside_of_the_listed_files_is_refused(run: Handoff) -> None:
    film = (await run.describe()).files[0]
    with pytest.raises(InvalidInput):
        await run.read(film, len(DATA), 1)
    with pytest.raises(NotFound):
        await run.read(PartialFile("../secret", 9, ()), 0, 1)


async def test_damaged_block_raises_unavailable(run: Handoff) -> None:
    film = (await run.describe()).files[0]
    run.damage_blocks()
    with pytest.raises(Unavailable, match="damaged"):
        await run.read(film, 0, 1000)


async def test_stopped_source_raises_unavailable(run: Handoff) -> None:
    film = (await run.describe()).files[0]
    await run.stop_source()
    for request in (run.describe(), run.read(film, 0, 1)):
        with pytest.raises(Unavailable) as raised:
            await request
        assert raised.type is Unavailable, "a subclass would have another meaning"


async def handoff_target(run: Handoff, monkeypatch: pytest.MonkeyPatch) -> HandoffTarget:
    """The service that fetches partial downloads, with small blocks and short timeouts."""
    monkeypatch.setattr(handoff, "RETRY_DELAY_S", 0.005)
    monkeypatch.setattr(handoff, "STALL_TIMEOUT_S", 0.3)
    for block in ("FIRST_BLOCK", "MIN_BLOCK", "MAX_BLOCK"):
        monkeypatch.setattr(handoff, block, 50_000)
    monkeypatch.setattr(handoff._Transfer, "_api_address", lambda _: run.api_address)
    return HandoffTarget(run.target.replica, run.target_folders, run.peers)


async def test_transfer_copies_every_byte(run: Handoff, monkeypatch: pytest.MonkeyPatch) -> None:
    transfers = await handoff_target(run, monkeypatch)
    async with asyncio.TaskGroup() as group:
        transfers.attach(group, lambda: None)
        transfers.begin(run.target.task(A))
        await until(lambda: transfers.states()[A].ended)
    copied = await run.target_folders.describe_partial(A)
    assert copied == await run.source_folders.describe_partial(A)
    assert copied is not None
    for file in copied.files:
        original = await run.source_folders.read(A, file, 0, file.size)
        assert await run.target_folders.read(A, file, 0, file.size) == original
    assert transfers.states()[A].completed == len(DATA) + len(CONTROL)


async def test_source_lost_during_transfer_leaves_no_files(run: Handoff, monkeypatch: pytest.MonkeyPatch) -> None:
    transfers = await handoff_target(run, monkeypatch)
    write = run.target_folders.write
    written = 0

    async def write_then_stop_source(task_id: str, file: PartialFile, offset: int, data: bytes) -> None:
        nonlocal written
        await write(task_id, file, offset, data)
        written += len(data)
        if written - len(data) < 100_000 <= written:  # once, although blocks arrive in parallel
            await run.stop_source()

    monkeypatch.setattr(run.target_folders, "write", write_then_stop_source)
    async with asyncio.TaskGroup() as group:
        transfers.attach(group, lambda: None)
        transfers.begin(run.target.task(A))
        await until(lambda: transfers.states()[A].ended)
    assert 100_000 <= written < len(DATA)
    assert await run.target_folders.describe_partial(A) is None
    assert not [path for path in run.target_folders.root.rglob("*") if path.is_file()]
    assert transfers.states()[A].completed == 0


@pytest.mark.parametrize("run", ["http"], indirect=True)
async def test_client_without_the_cluster_key_is_refused(run: Handoff) -> None:
    film = (await run.describe()).files[0]
    assert isinstance(run.peers, HttpPeerClient)
    for key in (None, b"another"):
        run.peers.key = key
        with pytest.raises(Forbidden):
            await run.describe()
        with pytest.raises(Forbidden):
            await run.read(film, 0, 1)


@pytest.mark.parametrize("run", ["http"], indirect=True)
@pytest.mark.parametrize("query", ["", "attempt=x", "attempt=-2", "attempt=²", "attempt=2&path=film.mkv&offset=0"])
async def test_invalid_query_is_a_bad_request(run: Handoff, query: str) -> None:
    url = f"http://{run.api_address}{routes.PEER_PARTIAL_DATA.format(id=A)}?{query}"
    headers = {routes.PEER_KEY: peer_token(KEY, run.api_address)}
    async with aiohttp.ClientSession() as session, session.get(url, headers=headers) as response:
        assert response.status == 400


@pytest.mark.parametrize("run", ["http"], indirect=True)
async def test_truncated_block_raises_unavailable_at_once(run: Handoff, monkeypatch: pytest.MonkeyPatch) -> None:
    """The source stops in the middle of a block: its node was killed, or the reader is too slow."""
    film = (await run.describe()).files[0]

    async def time_out(response: web.StreamResponse, data: bytes) -> None:
        raise TimeoutError

    monkeypatch.setattr(web.StreamResponse, "write", time_out)
    async with asyncio.timeout(5):  # shorter than the client's own timeout
        with pytest.raises(Unavailable):
            await run.read(film, 0, 100_000)


@pytest.mark.parametrize("run", ["http"], indirect=True)
async def test_unreadable_answer_raises_unavailable(run: Handoff) -> None:
    async def nonsense(request: web.Request) -> web.Response:
        return web.Response(body=b"\xc1")

    app = web.Application()
    app.router.add_get("/{tail:.*}", nonsense)
    async with served(app) as runner:
        run.api_address = f"127.0.0.1:{port_of(runner)}"
        with pytest.raises(Unavailable):
            await run.describe()
        with pytest.raises(Unavailable, match="damaged"):
            await run.read(PartialFile("f", 1, ()), 0, 1)


@pytest.mark.parametrize("run", ["http"], indirect=True)
async def test_source_limits_blocks_in_memory(run: Handoff, monkeypatch: pytest.MonkeyPatch) -> None:
    film = (await run.describe()).files[0]
    write = web.StreamResponse.write
    current = most = 0

    async def count(response: web.StreamResponse, data: bytes) -> None:
        nonlocal current, most
        current += 1
        most = max(most, current)
        try:
            await asyncio.sleep(0.01)
            await write(response, data)
        finally:
            current -= 1

    monkeypatch.setattr(web.StreamResponse, "write", count)
    blocks = await asyncio.gather(*(run.read(film, n * 1000, 1000) for n in range(20)))
    assert b"".join(blocks) == DATA[:20_000]
    assert most == handoff.READERS
