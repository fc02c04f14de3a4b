"""The node verifies checksums while real aria2c programs download. Wrong bytes never pass."""

import asyncio
import hashlib
import random
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from ariacluster.domain.error_codes import WRONG_CHECKSUM
from ariacluster.domain.task_spec import Listed
from ariacluster_node.aria2 import gateway_jobs
from ariacluster_node.aria2.command_line import Aria2Flags
from ariacluster_node.aria2.downloader import Aria2Downloader
from ariacluster_node.aria2.interface import Download, Job
from ariacluster_node.gateway.connections import OriginNetwork
from ariacluster_node.gateway.resolver import Resolver
from tests.contract.test_downloader import A, seen
from tests.support.aria2_programs import INSTALLED, NEXT, PACKAGED, program
from tests.support.servers import ftp, sftp
from tests.support.servers.origin import serving
from tests.support.servers.scripted import Request, Response, chunked, file, scripted
from tests.support.single_calls import add, remove

pytestmark = pytest.mark.integration

MIB = 1 << 20
RIGHT = random.Random(1).randbytes(4 * MIB)
CHECKSUM = f"sha-256={hashlib.sha256(RIGHT).hexdigest()}"
WRONG_START, WRONG_END = b"wrong" + RIGHT[5:], RIGHT[:-5] + b"wrong"


class Bench(NamedTuple):
    downloader: Aria2Downloader
    folder: Path

    async def start(self, url: str, checksum: str = CHECKSUM, **fields: Any) -> None:
        await add(self.downloader, Job(gid=A, urls=(url,), folder=self.folder, checksum=checksum, **fields))

    async def ended(self) -> Download:
        return await seen(self.downloader, A, lambda download: download.status in ("complete", "error"), "ended")

    async def hashed(self, length: int) -> None:
        """Wait until the node has hashed so many bytes."""
        checksums = self.downloader._running[A].checksums
        await seen(self.downloader, A, lambda _: checksums.checked >= length, "hashed so far")

    async def assert_judges(self, content: bytes) -> None:
        """Assert that the download ends with this content, and passes only if that is the right one."""
        download = await self.ended()
        has_content = (self.folder / "file").read_bytes() == content
        assert has_content
        expected = ("complete", 0, 1) if content == RIGHT else ("error", WRONG_CHECKSUM, 0)
        assert (download.status, download.error_code, len(download.files)) == expected


@pytest.fixture(
    params=[PACKAGED, *(pytest.param(*other.values, marks=pytest.mark.slow) for other in (*INSTALLED, NEXT))]
)
async def bench(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Bench]:
    (folder := tmp_path / "staging").mkdir()
    network = OriginNetwork(Resolver().addresses, allow_local=True)
    flags = Aria2Flags(dht=False, lpd=False)
    downloader = Aria2Downloader(tmp_path, network, flags=flags, aria2c=await program(request.param))
    await downloader.start()
    yield Bench(downloader, folder)
    await downloader.stop()
    await network.close()


class BreakingServer:
    """Sends half of `before` in its first response, and breaks off on `release`. Later responses have `after`."""

    def __init__(self, before: bytes, after: bytes, *, resumes: bool = True) -> None:
        self._before, self._after, self._resumes = before, after, resumes
        self.release = asyncio.Event()

    def __call__(self, request: Request) -> Response:
        if self.release.is_set():
            return file(request, self._after) if self._resumes else Response(200, {"ETag": '"1"'}, self._after)
        response = file(request, self._before)
        response.cut, response.cut_when = 2 * MIB, self.release
        return response


@pytest.mark.parametrize(
    ("before", "after", "content"),
    [(RIGHT, RIGHT, RIGHT), (RIGHT, WRONG_END, WRONG_END), (WRONG_START, WRONG_START, WRONG_START)],
    ids=["right", "mixed", "wrong start"],
)
async def test_file_is_hashed_while_it_arrives(bench: Bench, before: bytes, after: bytes, content: bytes) -> None:
    async with scripted(script := BreakingServer(before, after)) as server:
        await bench.start(f"{server.url}/file", options={"split": "1"})
        await bench.hashed(MIB)
        script.release.set()
        await bench.assert_judges(content)


async def test_aria2_does_not_write_hashed_bytes_again(bench: Bench) -> None:
    """If aria2 started over here, the hash would have the start of the right file, and the disk that of the wrong one."""
    async with scripted(script := BreakingServer(RIGHT, WRONG_START, resumes=False)) as server:
        await bench.start(f"{server.url}/file", options={"split": "1", "always-resume": "false"})
        await bench.hashed(MIB)
        script.release.set()
        assert (await bench.ended()).status == "error"
        assert (bench.folder / "file").read_bytes()[:5] == RIGHT[:5]


async def test_damage_during_a_pause_is_found(bench: Bench) -> None:
    async with scripted(script := BreakingServer(RIGHT, RIGHT)) as server:
        await bench.start(f"{server.url}/file", options={"split": "1"})
        await bench.hashed(MIB)
        await remove(bench.downloader, A)
        with (bench.folder / "file").open("r+b") as partial:
            partial.write(b"wrong")
        script.release.set()
        await bench.start(f"{server.url}/file")
        await bench.assert_judges(WRONG_START)


async def test_wrong_file_is_not_resumed(bench: Bench) -> None:
    served = WRONG_END
    async with scripted(lambda request: file(request, served)) as server:
        await bench.start(f"{server.url}/file")
        await bench.assert_judges(WRONG_END)
        served = RIGHT
        await bench.start(f"{server.url}/file")
        await bench.assert_judges(RIGHT)


async def test_long_check_is_reported_and_survives_a_pause(bench: Bench) -> None:
    served = RIGHT
    async with scripted(lambda request: file(request, served)) as server:
        url = f"{server.url}/file"
        async with bench.downloader._hashing_turn:
            await bench.start(url)
            checking = await seen(bench.downloader, A, lambda download: download.checked is not None, "checking")
            assert (checking.status, checking.completed, checking.files) == ("active", len(RIGHT), ())
            detail = await bench.downloader.detail(A)
            assert detail is not None and detail.pieces == "f0"
            await remove(bench.downloader, A)
        # The server would now send a wrong file, so the download passes only if it has kept its bytes.
        served = WRONG_END
        await bench.start(url)
        await bench.assert_judges(RIGHT)


@pytest.mark.parametrize("content", [RIGHT, WRONG_END], ids=["right", "wrong"])
async def test_file_of_unknown_size_is_checked_at_its_end(bench: Bench, content: bytes) -> None:
    async with scripted(lambda _: chunked(content)) as server:
        blob = hashlib.sha1(b"blob %d\0%b" % (len(RIGHT), RIGHT)).hexdigest()
        await bench.start(f"{server.url}/file", f"git-sha-1={blob}")
        await bench.assert_judges(content)


async def test_checksum_outranks_the_digest_of_the_server(bench: Bench) -> None:
    headers = {"ETag": '"1"', "Digest": f"SHA-256={'A' * 43}="}
    async with scripted(lambda request: file(request, RIGHT, headers)) as server:
        await bench.start(f"{server.url}/file")
        await bench.assert_judges(RIGHT)


@pytest.mark.parametrize("content", [RIGHT, WRONG_START], ids=["right", "wrong"])
@pytest.mark.parametrize("scheme", ["ftp", pytest.param("sftp", marks=pytest.mark.slow)])
async def test_file_from_ftp_is_checked(bench: Bench, tmp_path: Path, scheme: str, content: bytes) -> None:
    (served := tmp_path / "served").mkdir()
    (served / "file").write_bytes(content)
    async with (ftp if scheme == "ftp" else sftp).origin(served, tmp_path) as server:
        await bench.start(f"{scheme}://{ftp.LOGIN}@127.0.0.1:{server.port}/file")
        await bench.assert_judges(content)


@pytest.fixture
def small_parts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make a small file count as large, even if the machine is so busy that the server responds late."""
    monkeypatch.setattr(gateway_jobs, "MIN_PART_BYTES", MIB)
    monkeypatch.setattr(gateway_jobs, "HASH_SPEED", 1)


@pytest.mark.usefixtures("small_parts")
async def test_large_file_is_downloaded_in_order_with_all_connections(bench: Bench) -> None:
    path = f"/bytes/{256 * MIB}/file"
    async with serving() as origin:
        await bench.start(origin.url(path, rate=500_000))
        await seen(bench.downloader, A, lambda _: origin.requests[path] >= 8, "connected eight times")
        first, *others = (headers.get("Range", "") for headers in origin.seen[path][:8])
        starts = [int(wanted.removeprefix("bytes=").partition("-")[0]) for wanted in others]
        assert not first and max(starts) < 32 * MIB


@pytest.mark.usefixtures("small_parts")
@pytest.mark.parametrize(
    ("query", "listed", "selector"),
    [("", None, "inorder"), ("?Expires=1&Signature=a", None, "default"), ("?Signature=a", Listed(), "default")],
)
async def test_order_costs_no_further_request_and_spares_links_that_expire(
    bench: Bench, monkeypatch: pytest.MonkeyPatch, query: str, listed: Listed | None, selector: str
) -> None:
    monkeypatch.setattr(gateway_jobs, "PARTS_PER_CONNECTION", 1)
    async with scripted(lambda request: file(request, RIGHT)) as server:
        await bench.start(f"{server.url}/file{query}", options={"split": "1"}, listed=listed)
        await bench.assert_judges(RIGHT)
        assert len(server.requests) == 1
        options = await bench.downloader._supervisor.rpc.call("aria2.getOption", A)
        assert options["stream-piece-selector"] == selector
