"""Contract of `Downloader`: the fake, and real aria2c binaries."""

import asyncio
import hashlib
import os
import signal
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Any, Protocol

import msgspec
import pytest

from ariacluster.domain.errors import InvalidInput, Unavailable
from ariacluster.messages import to_text
from ariacluster_node.aria2.bittorrent_gate import BitTorrentGate
from ariacluster_node.aria2.command_line import Aria2Flags
from ariacluster_node.aria2.control_backups import BackupTimer
from ariacluster_node.aria2.downloader import Aria2Downloader
from ariacluster_node.aria2.interface import Aria2Limits, Download, Downloader, Job
from ariacluster_node.aria2.process import SupervisorTimings
from ariacluster_node.gateway.connections import OriginNetwork
from ariacluster_node.gateway.resolver import Resolver
from ariacluster_node.storage.staging import LocalDownloadStorage
from ariacluster_node.storage.transfer import Transfer
from tests.support.aria2_programs import INSTALLED, NEXT, PACKAGED, program
from tests.support.control_file import BLOCK
from tests.support.fakes.downloader import FakeDownloader
from tests.support.servers.origin import Origin, serving
from tests.support.servers.torrent import make_torrent, tracker
from tests.support.single_calls import add, add_torrent, remove
from tests.support.waiting import until

A, B, C = "00000000000000aa", "00000000000000bb", "00000000000000cc"
NODE = "00000000000000ee"
SIZE = 300_000

BINARIES = (*INSTALLED, PACKAGED, NEXT)


class Bench(Protocol):
    """A running downloader with two slots, sample jobs, and a way to kill it."""

    @property
    def downloader(self) -> Downloader: ...

    def quick(self, gid: str) -> Job:
        """A download of SIZE bytes that finishes at once."""

    def endless(self, gid: str) -> Job:
        """A download that is active for longer than any test."""

    def missing(self, gid: str) -> Job:
        """A download that gets a 404."""

    def refused(self, gid: str) -> Job:
        """A job that aria2 refuses."""

    def die(self) -> None:
        """Crash aria2c."""

    def recover(self) -> None:
        """Restart the fake. The real downloader restarts by itself."""


class FakeBench:
    def __init__(self) -> None:
        self.downloader = FakeDownloader(slots=2)
        self.downloader.on_add = self._act

    def quick(self, gid: str) -> Job:
        return _job(gid, "http://origin/quick")

    def endless(self, gid: str) -> Job:
        return _job(gid, "http://origin/endless")

    def missing(self, gid: str) -> Job:
        return _job(gid, "http://origin/missing")

    def refused(self, gid: str) -> Job:
        self.downloader.refusal = "No URI to download."
        return _job(gid, "http://origin/refused")

    def die(self) -> None:
        self.downloader.crash()

    def recover(self) -> None:
        self.downloader.restart()

    def _act(self, job: Job) -> None:
        match job.urls[0].rpartition("/")[2]:
            case "quick":
                self.downloader.complete(job.gid, SIZE)
            case "missing":
                self.downloader.fail(job.gid, 3, "origin answered with an error (HTTP 404).")


class RealBench:
    def __init__(self, downloader: Aria2Downloader, origin: Origin, staging: Path) -> None:
        self.downloader = downloader
        self._origin = origin
        self._staging = staging

    def quick(self, gid: str) -> Job:
        return self._job(gid, self._origin.url(f"/bytes/{SIZE}/{gid}"))

    def endless(self, gid: str) -> Job:
        return self._job(gid, self._origin.url(f"/bytes/100000000/{gid}", rate=50_000))

    def missing(self, gid: str) -> Job:
        return self._job(gid, self._origin.url("/nothing"))

    def refused(self, gid: str) -> Job:
        return self._job(gid, "magnet:?xt=urn:btih:zz")

    def die(self) -> None:
        assert self.downloader.pid
        os.kill(self.downloader.pid, signal.SIGUSR1)  # fatal, but leaves no core file

    def recover(self) -> None:
        pass

    def _job(self, gid: str, url: str) -> Job:
        folder = self._staging / gid
        folder.mkdir(exist_ok=True)
        return _job(gid, url, folder)


def _job(gid: str, url: str, folder: Path = Path("/staging")) -> Job:
    return Job(gid=gid, urls=(url,), folder=folder)


@asynccontextmanager
async def _real(aria2: str, tmp_path: Path, gate: BitTorrentGate | None = None) -> AsyncIterator[RealBench]:
    data, staging = tmp_path / "data", tmp_path / "staging"
    data.mkdir()
    staging.mkdir()
    network = OriginNetwork(Resolver().addresses, allow_local=True)
    downloader = Aria2Downloader(
        data,
        network,
        flags=Aria2Flags(slots=2, dht=False, lpd=False),
        aria2c=await program(aria2),
        timings=SupervisorTimings(check_interval=0.2, first_delay=0.1),
        gate=gate,
    )
    async with serving() as origin:
        await downloader.start()
        try:
            yield RealBench(downloader, origin, staging)
        finally:
            await downloader.stop()
            await network.close()


@pytest.fixture(params=["fake", *BINARIES])
async def bench(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Bench]:
    if request.param == "fake":
        fake = FakeBench()
        await fake.downloader.start()
        yield fake
        await fake.downloader.stop()
    else:
        async with _real(request.param, tmp_path) as real:
            yield real


async def seen(downloader: Downloader, gid: str, good: Callable[[Download], bool], what: str) -> Download:
    """Return the download once it satisfies `good`."""

    async def look() -> Download | None:
        download = (await downloader.poll()).get(gid)
        return download if download is not None and good(download) else None

    found = await until(look, f"{gid} is {what}")
    assert found is not None
    return found


async def in_status(downloader: Downloader, gid: str, status: str) -> Download:
    return await seen(downloader, gid, lambda download: download.status == status, status)


async def test_version_is_reported(bench: Bench) -> None:
    assert [part.isdigit() for part in bench.downloader.version.split(".")] == [True] * 3


async def test_download_completes(bench: Bench) -> None:
    await add(bench.downloader, bench.quick(A))
    done = await in_status(bench.downloader, A, "complete")
    assert (done.total, done.completed, done.error_code) == (SIZE, SIZE, 0)


async def test_download_is_active_until_it_is_removed(bench: Bench) -> None:
    await add(bench.downloader, bench.endless(A))
    await in_status(bench.downloader, A, "active")
    await remove(bench.downloader, A)
    assert A not in await bench.downloader.poll()


async def test_downloads_beyond_the_slots_wait(bench: Bench) -> None:
    for gid in (A, B, C):
        await add(bench.downloader, bench.endless(gid))
    await in_status(bench.downloader, B, "active")
    assert (await bench.downloader.poll())[C].status == "waiting"
    await remove(bench.downloader, A)
    await in_status(bench.downloader, C, "active")
    await remove(bench.downloader, C)
    assert set(await bench.downloader.poll()) == {B}


async def test_reorder_moves_only_waiting_downloads(bench: Bench) -> None:
    urgent = "00000000000000dd"
    for gid in (A, B, C, urgent):
        await add(bench.downloader, bench.endless(gid))
    await in_status(bench.downloader, B, "active")
    await bench.downloader.reorder([urgent, B, C])
    await remove(bench.downloader, A)
    await in_status(bench.downloader, urgent, "active")
    assert await active(bench) == {B, urgent}


async def test_waiting_download_can_be_removed(bench: Bench) -> None:
    for gid in (A, B, C):
        await add(bench.downloader, bench.endless(gid))
    await remove(bench.downloader, C)
    assert set(await bench.downloader.poll()) == {A, B}


async def test_removing_an_unknown_download_does_nothing(bench: Bench) -> None:
    await add(bench.downloader, bench.endless(A))
    await remove(bench.downloader, B)
    assert set(await bench.downloader.poll()) == {A}


async def test_missing_file_fails_with_code_and_message(bench: Bench) -> None:
    await add(bench.downloader, bench.missing(A))
    failed = await in_status(bench.downloader, A, "error")
    assert failed.error_code == 3
    assert "answered with an error (HTTP 404)" in to_text(failed.error_message)


async def test_gid_can_be_reused(bench: Bench) -> None:
    await add(bench.downloader, bench.missing(A))
    await in_status(bench.downloader, A, "error")
    await add(bench.downloader, bench.quick(A))
    again = await in_status(bench.downloader, A, "complete")
    assert (again.error_code, again.error_message) == (0, "")
    await add(bench.downloader, bench.endless(A))
    await in_status(bench.downloader, A, "active")
    await add(bench.downloader, bench.endless(A))
    assert set(await bench.downloader.poll()) == {A}


async def test_invalid_job_is_refused(bench: Bench) -> None:
    with pytest.raises(InvalidInput, match=r"No URI to download|Unrecognized URI"):
        await add(bench.downloader, bench.refused(A))
    assert await bench.downloader.poll() == {}


async def test_callback_runs_when_a_download_starts_and_ends(bench: Bench) -> None:
    calls: list[None] = []
    bench.downloader.on_change(lambda: calls.append(None))
    await add(bench.downloader, bench.endless(A))
    await until(lambda: calls, "the start event")
    calls.clear()
    await add(bench.downloader, bench.quick(B))
    await until(lambda: len(calls) >= 2, "the start and completion events")
    calls.clear()
    await add(bench.downloader, bench.missing(C))
    await until(lambda: len(calls) >= 2, "the start and error events")


async def test_aria2c_restarts_empty_after_a_crash(bench: Bench) -> None:
    await add(bench.downloader, bench.endless(A))
    calls: list[None] = []

    async def unavailable() -> bool:
        try:
            await bench.downloader.poll()
        except Unavailable:
            return True
        return False

    async def available() -> bool:
        return not await unavailable()

    await in_status(bench.downloader, A, "active")
    bench.die()
    await until(unavailable, "aria2c is down")
    with pytest.raises(Unavailable):
        await add(bench.downloader, bench.quick(B))
    with pytest.raises(Unavailable):
        await remove(bench.downloader, A)
    bench.downloader.on_change(lambda: calls.append(None))
    bench.recover()
    await until(available, "aria2c is up again")
    await until(lambda: calls, "the restart event")
    assert await bench.downloader.poll() == {}
    # The GID is free again. The job gets another folder, because the old one may hold a part of the endless download.
    await add(bench.downloader, msgspec.structs.replace(bench.quick(B), gid=A))
    await in_status(bench.downloader, A, "complete")


async def test_running_download_has_a_speed(bench: Bench) -> None:
    await add(bench.downloader, bench.endless(A))
    if isinstance(bench, FakeBench):
        bench.downloader.progress(A, 1000, 100_000_000, speed=50_000)

    async def some() -> bool:
        return (await bench.downloader.poll())[A].speed > 0

    await until(some, "bytes flow")


async def test_stop_is_idempotent_and_later_calls_fail(bench: Bench) -> None:
    await bench.downloader.stop()
    await bench.downloader.stop()
    with pytest.raises(Unavailable):
        await bench.downloader.poll()


async def came_back(bench: Bench) -> None:
    """Kill aria2c and wait for its restart."""
    crash_count = bench.downloader.crash_count

    async def available() -> bool:
        try:
            await bench.downloader.poll()
        except Unavailable:
            return False
        return bench.downloader.crash_count > crash_count

    bench.die()
    bench.recover()
    await until(available, "aria2c is up again")


async def test_crashes_are_counted(bench: Bench) -> None:
    assert bench.downloader.crash_count == 0
    await came_back(bench)
    assert bench.downloader.crash_count == 1
    await came_back(bench)
    assert bench.downloader.crash_count == 2


async def test_stop_is_not_counted_as_a_crash(bench: Bench) -> None:
    await bench.downloader.stop()
    assert bench.downloader.crash_count == 0


async def active(bench: Bench) -> set[str]:
    return {gid for gid, download in (await bench.downloader.poll()).items() if download.status == "active"}


async def test_slots_change_at_runtime(bench: Bench) -> None:
    for gid in (A, B, C):
        await add(bench.downloader, bench.endless(gid))

    async def as_many(slots: int) -> bool:
        return len(await active(bench)) == slots

    await until(lambda: as_many(2), "two are active")
    await bench.downloader.set_limits(Aria2Limits(slots=3))
    await until(lambda: as_many(3), "three are active")
    await bench.downloader.set_limits(Aria2Limits(slots=1))
    if bench.downloader.version.startswith("2."):  # aria2-next lets the surplus downloads wait.
        await until(lambda: as_many(1), "one is active")
    else:
        assert len(await active(bench)) == 3, "running downloads continue"
    assert await bench.downloader.remove_all([A, B]) == [None] * 2
    await in_status(bench.downloader, C, "active")
    await add(bench.downloader, bench.endless(A))
    assert await active(bench) == {C}


async def test_limits_survive_a_restart(bench: Bench) -> None:
    await bench.downloader.set_limits(Aria2Limits(slots=1))
    await came_back(bench)
    await add(bench.downloader, bench.endless(A))
    await add(bench.downloader, bench.endless(B))
    await in_status(bench.downloader, A, "active")
    assert await active(bench) == {A}


async def test_limits_set_while_aria2c_is_down_are_kept(bench: Bench) -> None:
    async def refused() -> bool:
        try:
            await bench.downloader.set_limits(Aria2Limits(slots=1))
        except Unavailable:
            return True
        return False

    bench.die()
    await until(refused, "it is down")
    bench.recover()

    async def available() -> bool:
        with suppress(Unavailable):
            await add(bench.downloader, bench.endless(A))
            return True
        return False

    await until(available, "it is up again")
    await add(bench.downloader, bench.endless(B))
    await in_status(bench.downloader, A, "active")
    assert await active(bench) == {A}


@pytest.fixture
def storages(tmp_path: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[LocalDownloadStorage]]:
    made = [LocalDownloadStorage(tmp_path / name, NODE, tmp_path_factory.mktemp("data")) for name in ("here", "there")]
    yield made
    for storage in made:
        storage.close()


def inverted(data: bytes) -> bytes:
    return data.translate(bytes(reversed(range(256))))


async def resume_and_count_kept_bytes(downloader: Downloader, job: Job, origin: Origin, path: str) -> int:
    """Complete a partial download of `path`, check its content, and return how many of its bytes were kept.

    This inverts the partial file first, so that the result shows which blocks were kept. The origin's own count would
    include the socket buffers of connections that aria2 closes early, which can hold megabytes.
    """
    assert job.out
    file = job.folder / job.out
    file.write_bytes(inverted(file.read_bytes()))
    origin.throttle(path, None)
    await add(downloader, job)
    await in_status(downloader, job.gid, "complete")

    assert os.listdir(job.folder) == [job.out]
    content, body = file.read_bytes(), origin.body(path)
    assert len(content) == len(body)
    kept = 0
    for start in range(0, len(body), BLOCK):
        block, expected = content[start : start + BLOCK], body[start : start + BLOCK]
        if block == inverted(expected):
            kept += len(block)
        else:
            assert block == expected, f"wrong bytes at {start}"
    return kept


@pytest.mark.integration
@pytest.mark.parametrize("aria2", BINARIES)
@pytest.mark.parametrize("killed", [False, True])
async def test_partial_download_resumes_on_another_downloader(
    aria2: str, tmp_path: Path, storages: list[LocalDownloadStorage], killed: bool
) -> None:
    """The second downloader keeps all bytes of the first. A kill can lose those that aria2 has not saved yet."""
    size = 24 << 20
    here, there = storages
    async with _real(aria2, tmp_path) as real, serving() as origin:
        path = f"/bytes/{size}/big.bin"
        url = origin.url(path, rate=1 << 20)
        await add(
            real.downloader, Job(gid=A, urls=(url,), folder=await here.open(A, discard_existing=True), out="mine.bin")
        )
        half = await seen(real.downloader, A, lambda download: download.completed > size // 3, "a third there")
        if killed:
            await came_back(real)
        else:
            await remove(real.downloader, A)
        source = await here.partial_source(A)
        assert source
        partial = await Transfer(source, await there.begin_receiving(A)).run()
        assert killed or half.completed <= partial.length
        await there.finish_receiving(A, partial)
        folder = await there.open(A, discard_existing=False)
        job = Job(gid=A, urls=(url,), folder=folder, out="mine.bin")
        kept = await resume_and_count_kept_bytes(real.downloader, job, origin, path)
        assert killed or kept >= half.completed


@pytest.mark.integration
@pytest.mark.parametrize("aria2", BINARIES)
@pytest.mark.parametrize("connections", [1, 3])
async def test_connection_limit_is_respected(aria2: str, tmp_path: Path, connections: int) -> None:
    async with _real(aria2, tmp_path) as real:
        job = msgspec.structs.replace(
            real.endless(A), connections=connections, options={"max-connection-per-server": "5"}
        )
        await add(real.downloader, job)
        most = 0

        def busy(download: Download) -> bool:
            nonlocal most
            most = max(most, download.connections)
            return most >= connections and download.completed > 100_000

        await seen(real.downloader, A, busy, "well under way")
        assert most == connections


@pytest.mark.integration
@pytest.mark.parametrize("aria2", BINARIES)
@pytest.mark.parametrize(
    ("server", "fields", "connections"),
    [
        ({}, {}, 8),
        ({}, {"connections": 3}, 3),
        ({"etag": ""}, {}, 1),
        ({"etag": ""}, {"checksum": f"md5={'0' * 32}"}, 8),
        ({"etag": ""}, {"options": {"split": "5"}}, 5),
        ({"token": "9f86d081884c7d659a2feaa0"}, {}, 1),
    ],
)
async def test_download_gets_more_connections_only_if_that_is_safe(
    aria2: str, tmp_path: Path, server: dict[str, str], fields: dict[str, Any], connections: int
) -> None:
    """Each request outlasts the test, so a restart of the first connection would show as one more."""
    path = "/bytes/1000000000/x"
    async with _real(aria2, tmp_path) as real, serving() as origin:
        urls = (origin.url(path, rate=50_000, **server),)
        await add(real.downloader, Job(gid=A, urls=urls, folder=tmp_path / "staging" / A, **fields))
        before = await seen(real.downloader, A, lambda download: download.connections >= connections, "connected")
        await seen(real.downloader, A, lambda now: now.completed > before.completed + 50_000 * connections, "under way")
        assert origin.requests[path] == connections


@pytest.mark.integration
@pytest.mark.parametrize("aria2", BINARIES)
async def test_one_connection_fills_the_gaps_that_several_have_left(aria2: str, tmp_path: Path) -> None:
    path = "/bytes/20000000/x"
    async with _real(aria2, tmp_path) as real, serving() as origin:
        job = Job(gid=A, urls=(origin.url(path, rate=50_000),), folder=tmp_path / "staging" / A)
        job.folder.mkdir()
        await add(real.downloader, job)
        await seen(real.downloader, A, lambda now: now.connections == 8 and now.completed > 500_000, "under way")
        await add(real.downloader, msgspec.structs.replace(job, urls=(origin.url(path, etag=""),)))
        # With its small send buffer, the origin waits for delayed ACKs and sends only 2 MB/s on one connection.
        await seen(real.downloader, A, lambda now: now.completed > 10_000_000, "half done")
        await in_status(real.downloader, A, "complete")
        assert hashlib.sha256((job.folder / "x").read_bytes()).hexdigest() == origin.sha256(path)


@pytest.mark.integration
@pytest.mark.parametrize("aria2", BINARIES)
async def test_connection_limit_applies_per_mirror(aria2: str, tmp_path: Path) -> None:
    """Each request outlasts the test, so the number of requests is the number of connections."""
    path = "/bytes/100000000/x"
    async with _real(aria2, tmp_path) as real, serving() as origin:
        url = origin.url(path, rate=50_000)
        folder = tmp_path / "staging" / A
        folder.mkdir()
        urls = (url, url.replace("127.0.0.1", "localhost"))
        await add(real.downloader, Job(gid=A, urls=urls, folder=folder, connections=2))
        await seen(real.downloader, A, lambda download: download.completed > 400_000, "well under way")
        hosts = Counter(headers["Host"].partition(":")[0] for headers in origin.seen[path])
        assert hosts == {"127.0.0.1": 2, "localhost": 2}


@pytest.mark.integration
@pytest.mark.parametrize("aria2", BINARIES)
async def test_total_speed_is_limited(aria2: str, tmp_path: Path) -> None:
    """The limit also holds after a restart. The reported speed is an average over the last seconds."""
    limit = 200_000
    async with _real(aria2, tmp_path) as real, serving() as origin:
        path = f"/bytes/{SIZE}/x"
        for gid, restart in ((A, False), (B, True)):
            await real.downloader.set_limits(Aria2Limits(slots=2, download_limit=limit))
            if restart:
                await came_back(real)
            folder = tmp_path / gid
            folder.mkdir()
            since = asyncio.get_running_loop().time()
            await add(real.downloader, Job(gid=gid, urls=(origin.url(path),), folder=folder))
            await in_status(real.downloader, gid, "complete")
            assert asyncio.get_running_loop().time() - since > 0.5 * SIZE / limit


@pytest.mark.integration
@pytest.mark.parametrize("aria2", BINARIES)
async def test_removed_download_resumes_when_added_again(aria2: str, tmp_path: Path) -> None:
    size = 24 << 20
    async with _real(aria2, tmp_path) as real, serving() as origin:
        path = f"/bytes/{size}/big.bin"
        folder = tmp_path / "staging" / A
        folder.mkdir()
        job = Job(gid=A, urls=(origin.url(path, rate=1 << 20),), folder=folder, out="mine.bin")
        await add(real.downloader, job)
        half = await seen(real.downloader, A, lambda download: download.completed > size // 3, "a third there")
        await remove(real.downloader, A)
        assert (folder / "mine.bin.aria2").exists()
        assert await resume_and_count_kept_bytes(real.downloader, job, origin, path) >= half.completed


@pytest.mark.integration
@pytest.mark.parametrize("aria2", BINARIES)
async def test_control_file_outlasts_the_program(aria2: str, tmp_path: Path) -> None:
    async with _real(aria2, tmp_path) as real:
        await add(real.downloader, job := real.endless(A))
        await seen(real.downloader, A, lambda download: download.completed > 0, "under way")
    assert (job.folder / f"{A}.aria2").exists()


@pytest.mark.integration
@pytest.mark.parametrize("aria2", BINARIES)
async def test_data_without_a_control_file_is_not_trusted(aria2: str, tmp_path: Path) -> None:
    size = 3_000_000
    async with _real(aria2, tmp_path) as real, serving() as origin:
        folder = tmp_path / "staging" / A
        folder.mkdir()
        (folder / "mine.bin").write_bytes(bytes(size // 2))
        url = origin.url(f"/bytes/{size}/x")
        await add(real.downloader, Job(gid=A, urls=(url,), folder=folder, out="mine.bin"))
        await in_status(real.downloader, A, "complete")
        assert (folder / "mine.bin").read_bytes() == origin.body(url)
        assert os.listdir(folder) == ["mine.bin"]


async def test_batch_add_and_remove(bench: Bench) -> None:
    assert await bench.downloader.add_all([bench.endless(A), bench.endless(B), bench.endless(C)]) == [None] * 3
    await in_status(bench.downloader, B, "active")
    assert await bench.downloader.remove_all([A, "00000000000000dd", B, C]) == [None] * 4
    assert await bench.downloader.poll() == {}
    assert await bench.downloader.add_all([]) == await bench.downloader.remove_all([]) == []


async def test_batch_replaces_finished_downloads(bench: Bench) -> None:
    for _ in range(2):
        assert await bench.downloader.add_all([bench.quick(A), bench.missing(B)]) == [None] * 2
        await in_status(bench.downloader, A, "complete")
        await in_status(bench.downloader, B, "error")
    assert await bench.downloader.remove_all([A, B]) == [None] * 2
    assert await bench.downloader.poll() == {}


async def test_batch_refuses_jobs_individually(bench: Bench) -> None:
    await add(bench.downloader, bench.endless(A))
    [error] = await bench.downloader.add_all([bench.refused(B)])
    assert isinstance(error, InvalidInput)
    assert set(await bench.downloader.poll()) == {A}


async def test_restarted_aria2c_accepts_a_batch_and_has_no_old_downloads(bench: Bench) -> None:
    await bench.downloader.add_all([bench.endless(A), bench.endless(B)])
    bench.die()
    bench.recover()

    async def takes() -> bool:
        return await bench.downloader.add_all([bench.endless(B)]) == [None]

    await until(takes, "another one takes it")
    assert set(await bench.downloader.poll()) == {B}


@pytest.mark.parametrize("aria2", BINARIES)
@pytest.mark.parametrize("keeps_permission", [True, False])
async def test_removed_torrent_signs_off_only_while_the_node_may_use_bittorrent(
    aria2: str, keeps_permission: bool, tmp_path: Path
) -> None:
    """No poll comes between the loss of the permission and the removal, as when a setting changes during the worker's round."""
    is_allowed = True
    (film := tmp_path / "film").write_bytes(bytes(SIZE))
    async with tracker() as tracking, _real(aria2, tmp_path, BitTorrentGate(lambda _: is_allowed)) as real:
        link = tracking.publish(make_torrent(film, tracking.announce))
        await add_torrent(real.downloader, _job(A, link, tmp_path / "staging"))
        # aria2 signs off only at a tracker whose answer it has read, which the second announce shows.
        await until(lambda: len(tracking.announces) > 1, "aria2 has announced twice")
        is_allowed = keeps_permission
        await remove(real.downloader, A)
        assert await real.downloader.poll() == {}
    assert any(announce.event == "stopped" for announce in tracking.announces) == keeps_permission


@asynccontextmanager
async def _with_torrent(aria2: str, tmp_path: Path) -> AsyncIterator[tuple[RealBench, Callable[[], None]]]:
    """Yield a downloader that runs the torrent A, and a function that takes away its permission for BitTorrent."""
    is_forbidden = asyncio.Event()
    (film := tmp_path / "film").write_bytes(bytes(SIZE))
    async with (
        tracker() as tracking,
        _real(aria2, tmp_path, BitTorrentGate(lambda _: not is_forbidden.is_set())) as real,
    ):
        link = tracking.publish(make_torrent(film, tracking.announce))
        await add_torrent(real.downloader, _job(A, link, tmp_path / "staging"))
        yield real, is_forbidden.set


@pytest.mark.parametrize("aria2", BINARIES)
async def test_job_that_is_added_while_forbidden_torrents_end_is_downloaded(aria2: str, tmp_path: Path) -> None:
    async with _with_torrent(aria2, tmp_path) as (real, forbid):
        downloader = real.downloader
        forbid()
        await asyncio.gather(downloader.poll(), add(downloader, real.quick(B)), remove(downloader, A))

        async def has_ended() -> bool:
            return (await downloader.poll())[B].status not in ("active", "waiting")

        await until(has_ended, "the download has ended")
        assert (await downloader.poll())[B].status == "complete"


@pytest.mark.parametrize("aria2", BINARIES)
async def test_unchecked_download_is_not_complete_if_aria2c_ends_during_the_poll(
    aria2: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with _with_torrent(aria2, tmp_path) as (real, forbid):
        downloader = real.downloader
        await add(downloader, msgspec.structs.replace(real.quick(B), checksum="sha-256=" + "0" * 64))

        async def has_ended() -> bool:
            return (await downloader.poll())[B].status == "error"

        await until(has_ended, "the checksum has failed")

        async def wait_for_slow_disk(*_: object) -> None:
            forbid()
            await remove(downloader, A)

        monkeypatch.setattr(BackupTimer, "back_up_if_due", wait_for_slow_disk)
        with pytest.raises(Unavailable):
            await downloader.poll()
