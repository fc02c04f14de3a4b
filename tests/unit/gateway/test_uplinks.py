"""A part has the right bytes whatever its relay gets from the server."""

import asyncio
import random
from collections.abc import AsyncIterator, Sequence
from contextlib import ExitStack, asynccontextmanager, closing
from dataclasses import replace
from pathlib import Path

import pytest

from ariacluster.domain.errors import Conflict
from ariacluster_node.aria2.download_options import Aria2Job
from ariacluster_node.aria2.gateway_jobs import addresses_to_split
from ariacluster_node.aria2.interface import Download
from ariacluster_node.gateway.aria2_responses import GatewayDownload
from ariacluster_node.gateway.connections import OriginNetwork
from ariacluster_node.gateway.content.file_spec import FileSpec
from ariacluster_node.gateway.errors import GatewayError
from ariacluster_node.gateway.origin_session import OriginSession
from ariacluster_node.gateway.relay import FileRequest, RelayRequest, open_range
from ariacluster_node.gateway.remote_file import ByteRange
from ariacluster_node.gateway.uplinks import DIRECT, Body, Part, UplinkShare
from tests.support.fakes.clock import FakeClock
from tests.support.servers.scripted import Request, Response, Script, file, redirect, scripted
from tests.support.waiting import guard, until

SIZE, START = 6_000_000, 2_000_000
DATA, OTHER = (random.Random(seed).randbytes(SIZE) for seed in (1, 2))
SAME_HEAD = DATA[:START] + OTHER[START:]


class LocalRelay:
    """Makes the requests of a relay, with a header in place of its address."""

    def __init__(self, network: OriginNetwork) -> None:
        self._network = network

    def available(self, task_ids: Sequence[str]) -> dict[str, list[str]]:
        return {task_id: ["relay"] for task_id in task_ids}

    async def open(self, node: str, task_id: str, request: RelayRequest | FileRequest) -> Body:
        assert isinstance(request, RelayRequest)
        try:
            return await open_range(
                OriginSession(self._network, FakeClock(), [request.link], ["Via: 1"], {}, ()), request
            )
        except GatewayError as error:
            raise Conflict(error.message) from None


async def relayed_bytes(network: OriginNetwork, folder: Path, for_relay: Script) -> int:
    """Read and check the third of three connections, which goes to the relay."""
    async with scripted(lambda one: for_relay(one) if "Via" in one.headers else file(one, DATA)) as server:
        links = [f"{server.url}/f.bin"]
        download = GatewayDownload(OriginSession(network, FakeClock(), links, (), {}, ()), folder, lambda: None)
        download.uplinks.balancer.relays = LocalRelay(network)
        download.add_file(links, FileSpec())
        with (
            closing(await download.answer(0, "", ByteRange())),
            closing(await download.answer(0, "", ByteRange(START // 2, START))),
            closing(await download.answer(0, "", ByteRange(START))) as reply,
        ):
            is_right = b"".join([block async for block in reply.blocks]) == DATA[START:]
        assert is_right
        assert any("Via" in request.headers for request in server.requests)
        assert (download.change, download.error) == (None, None)
        assert not download.uplinks.balancer.load.total()
        return download.uplinks.relayed_bytes


async def test_relay_brings_its_part(network: OriginNetwork, tmp_path: Path) -> None:
    assert await relayed_bytes(network, tmp_path, lambda request: file(request, DATA)) == SIZE - START


UNUSABLE: dict[str, Script] = {
    "another address": lambda request: Response(403),
    "another ETag": lambda request: file(request, SAME_HEAD, {"ETag": '"2"'}),
    "a weak ETag": lambda request: file(request, SAME_HEAD, {"ETag": 'W/"1"'}),
    "no ETag": lambda request: file(request, SAME_HEAD, {}),
    "another size": lambda request: file(request, SAME_HEAD + b"x"),
    "other first bytes": lambda request: file(request, OTHER),
    "an encoding": lambda request: file(request, SAME_HEAD, {"ETag": '"1"', "Content-Encoding": "br"}),
    "no ranges": lambda request: Response(200, {"ETag": '"1"', "Content-Type": "application/octet-stream"}, DATA),
}


@pytest.mark.parametrize("case", UNUSABLE)
async def test_relay_without_the_same_file_brings_nothing(network: OriginNetwork, tmp_path: Path, case: str) -> None:
    assert await relayed_bytes(network, tmp_path, UNUSABLE[case]) == 0


async def test_relay_stops_when_its_version_changes(network: OriginNetwork, tmp_path: Path) -> None:
    def for_relay(request: Request) -> Response:
        is_early = request.headers["Range"].startswith(("bytes=0-", f"bytes={START}-"))
        if is_early:  # the server shortens the range, so the relay has to ask again
            request.headers["Range"] = request.headers["Range"].replace(str(SIZE - 1), str(2 * START))
        return file(request, DATA) if is_early else file(request, OTHER, {"ETag": '"2"'})

    assert 0 < await relayed_bytes(network, tmp_path, for_relay) < SIZE - START


async def test_stalled_relay_loses_its_part(
    network: OriginNetwork, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def for_relay(request: Request) -> Response:
        response = file(request, DATA)
        return replace(response, cut=5000, cut_when=asyncio.Event()) if len(response.body) > 5000 else response

    monkeypatch.setattr("ariacluster_node.gateway.uplinks.PATIENCE_S", 1.0)
    async with asyncio.timeout(guard(20)):
        assert 0 < await relayed_bytes(network, tmp_path, for_relay) < SIZE - START


@asynccontextmanager
async def connected(
    network: OriginNetwork, folder: Path, script: Script, count: int, headers: Sequence[str] = ()
) -> AsyncIterator[list[Part]]:
    """Yield the parts of `count` connections. The third is the relay's first, and the last has nearly the whole file."""
    async with scripted(script) as server:
        links = [f"{server.url}/f.bin"]
        download = GatewayDownload(OriginSession(network, FakeClock(), links, headers, {}, ()), folder, lambda: None)
        download.uplinks.balancer.relays = LocalRelay(network)
        download.add_file(links, FileSpec())
        with ExitStack() as replies:
            for number in range(count):
                replies.enter_context(closing(await download.answer(0, "", ByteRange(number * 1000))))
            yield download.uplinks.parts


@pytest.mark.parametrize(
    ("count", "node"), [(3, "relay"), (3, DIRECT), (2, "relay")], ids=["stays", "returns", "leaves"]
)
async def test_running_part_survives_expiry_of_its_link(
    network: OriginNetwork, tmp_path: Path, count: int, node: str
) -> None:
    has_expired = False
    async with connected(
        network, tmp_path, lambda one: Response(410) if has_expired else file(one, DATA), count
    ) as parts:
        start, blocks = parts[-1].position, parts[-1].blocks()
        first, has_expired = await anext(blocks), True
        parts[-1].move(node)
        is_right = first + b"".join([block async for block in blocks]) == DATA[start:]
        assert is_right


async def test_download_with_entered_cookie_has_no_relay(network: OriginNetwork, tmp_path: Path) -> None:
    async with connected(network, tmp_path, lambda one: file(one, DATA), 3, ["Cookie: session=1"]) as parts:
        assert parts[-1].choices == [DIRECT]


async def test_slow_relay_keeps_one_connection(network: OriginNetwork, tmp_path: Path) -> None:
    async with connected(network, tmp_path, lambda one: file(one, DATA), 6) as parts:
        shares = parts[0].uplinks.shares
        for node, downloaded in ((DIRECT, 10_000), ("relay", 1000)):
            shares[node].downloaded = downloaded
            shares[node].measure(1.0)
        await until(lambda: shares["relay"].parts == 1, "the others have moved")


def test_bytes_of_a_late_measurement_count() -> None:
    share = UplinkShare()
    share.parts = 1
    for passed_s in [0.25] * 20 + [2.5]:
        share.downloaded += int(1_000_000 * passed_s)
        share.measure(passed_s)
    assert share.speed == pytest.approx(1_000_000, rel=0.3)


def test_short_silence_does_not_make_fast_uplink_look_slowest() -> None:
    share = UplinkShare()
    share.parts = 1
    for speed in [10_000_000] * 50 + [0] * 25:
        share.downloaded += speed // 10
        share.measure(0.1)
    assert share.speed > 500_000
    share.measure(5.0)
    assert share.speed < 50_000


async def test_idle_node_takes_part_of_silent_relay(network: OriginNetwork, tmp_path: Path) -> None:
    async with connected(network, tmp_path, lambda one: file(one, DATA), 3) as parts:
        parts[0].uplinks.shares[DIRECT].downloaded = SIZE
        parts[0].uplinks.balancer.load.update({DIRECT: -2})  # as if its own parts had ended
        await until(lambda: parts[-1].node == DIRECT, "the part has moved")


@pytest.mark.parametrize("token", ["first", "own"])
async def test_relay_follows_redirect_only_to_signed_address_of_its_own(
    network: OriginNetwork, tmp_path: Path, token: str
) -> None:
    used = set()

    def script(request: Request) -> Response:
        if not request.query:
            return redirect(f"/f.bin?token={token if 'Via' in request.headers else 'first'}")
        if "Via" in request.headers:
            used.add(request.query["token"])
        return file(request, DATA)

    async with connected(network, tmp_path, script, 3) as parts:
        assert await anext(parts[-1].blocks())
        assert used == {token} - {"first"}


async def test_part_leaves_stalled_relay_without_waiting_for_it(
    network: OriginNetwork, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def script(request: Request) -> Response:
        response = file(request, DATA)
        stalls = "Via" in request.headers and len(response.body) > 5000
        return replace(response, cut=1, cut_when=asyncio.Event()) if stalls else response

    monkeypatch.setattr("ariacluster_node.gateway.uplinks.PATIENCE_S", 60.0)
    async with connected(network, tmp_path, script, 3) as parts, asyncio.timeout(guard()):
        start, blocks = parts[-1].position, parts[-1].blocks()
        first = await anext(blocks)
        parts[-1].uplinks.balancer.relays = None
        asyncio.get_running_loop().call_later(0.1, parts[-1].move, DIRECT)
        is_right = first + b"".join([block async for block in blocks]) == DATA[start:]
        assert is_right


async def test_relay_gets_the_time_that_a_slow_server_needs(
    network: OriginNetwork, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def script(request: Request) -> Response:
        await asyncio.sleep(0.6)
        return file(request, DATA)

    monkeypatch.setattr("ariacluster_node.gateway.uplinks.PATIENCE_S", 1.0)
    async with connected(network, tmp_path, script, 3) as parts:
        assert len(await anext(parts[-1].blocks())) == parts[-1].uplinks.relayed_bytes


async def test_relay_helps_again_as_soon_as_its_own_work_ends(network: OriginNetwork, tmp_path: Path) -> None:
    async with connected(network, tmp_path, lambda one: file(one, DATA), 3) as parts:
        uplinks = parts[-1].uplinks
        uplinks.records["relay", parts[-1].mirror.link].not_before = asyncio.get_running_loop().time() + 300
        uplinks.balancer.relays = None
        await until(lambda: not uplinks.relays, "the relay is busy")
        uplinks.balancer.relays = LocalRelay(network)
        await until(lambda: "relay" in parts[-1].choices, "the relay may be asked")


async def test_server_that_delays_ranges_does_not_hold_up_other_links(network: OriginNetwork, tmp_path: Path) -> None:
    asked, may_answer = asyncio.Event(), asyncio.Event()

    async def script(request: Request) -> Response:
        if request.path == "/slow" and "Range" in request.headers:
            asked.set()
            await may_answer.wait()
        return file(request, DATA)

    async with scripted(script) as server, asyncio.timeout(guard()), asyncio.TaskGroup() as group:
        links = [f"{server.url}/slow", f"{server.url}/fast"]
        download = GatewayDownload(OriginSession(network, FakeClock(), links, (), {}, ()), tmp_path, lambda: None)
        download.uplinks.balancer.relays = LocalRelay(network)
        download.add_file(links, FileSpec())
        for number in range(2):
            (await download.answer(number, "", ByteRange())).close()
        slow = group.create_task(download.answer(0, "", ByteRange(START)))
        await asked.wait()
        (await download.answer(1, "", ByteRange(2 * START))).close()
        may_answer.set()
        (await slow).close()


async def test_first_mirror_does_not_get_all_connections_for_relays(network: OriginNetwork, tmp_path: Path) -> None:
    async with scripted(lambda one: file(one, DATA)) as server:
        links = (f"{server.url}/one", f"{server.url}/other")
        download = GatewayDownload(OriginSession(network, FakeClock(), links, (), {}, ()), tmp_path, lambda: None)
        download.uplinks.balancer.relays = LocalRelay(network)
        job, status = Aria2Job(gid="1", urls=links, folder=tmp_path), Download(gid="1", status="active", total=SIZE)
        for number, expected in enumerate([[], download.add_file(links, FileSpec())]):
            with closing(await download.answer(number, "", ByteRange())):
                assert addresses_to_split(job, status, download) == set(expected)
