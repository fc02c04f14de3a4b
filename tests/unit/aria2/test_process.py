"""The real aria2c process: isolation, restarts and cleanup, and how it runs jobs."""

import asyncio
import os
import signal
import socket
import subprocess
import sys
import textwrap
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import IO, Any

import msgspec
import psutil
import pytest
from msgspec.structs import replace

from ariacluster.domain.error_codes import DISK_FULL
from ariacluster.domain.errors import InvalidInput, StartFailed, Unavailable
from ariacluster.messages import to_text
from ariacluster_node.aria2 import process as process_module
from ariacluster_node.aria2.binary import locate
from ariacluster_node.aria2.command_line import Aria2Flags
from ariacluster_node.aria2.document_file import file_of
from ariacluster_node.aria2.downloader import Aria2Downloader
from ariacluster_node.aria2.interface import Aria2Limits, Download, Job
from ariacluster_node.aria2.process import SupervisorTimings
from ariacluster_node.aria2.status import list_entries
from ariacluster_node.gateway.connections import OriginNetwork
from ariacluster_node.gateway.resolver import Resolver
from ariacluster_node.storage.partial_downloads import BACKUP_PREFIX, read_lengths, restore_control_files
from tests.integration.files.steps import mounted
from tests.support.aria2_programs import INSTALLED, PACKAGED, SYSTEM_PATH
from tests.support.servers import torrent
from tests.support.servers.origin import Origin, serving
from tests.support.single_calls import add, add_torrent, remove
from tests.support.waiting import until

pytestmark = [pytest.mark.integration, pytest.mark.medium]

A, B = "00000000000000aa", "00000000000000bb"
PIECE = 1 << 18
QUICK = SupervisorTimings(check_interval=0.1, first_delay=0.05, idle_timeout=600)
"""With the real `hang_timeout`, because a busy disk can block aria2c for seconds."""


@asynccontextmanager
async def running(
    data: Path, path: str, timings: SupervisorTimings = QUICK, **limits: Any
) -> AsyncIterator[Aria2Downloader]:
    data.mkdir(exist_ok=True)
    program = await locate(environ={"PATH": path})
    settings = Aria2Flags(dht=False, lpd=False, **limits)
    network = OriginNetwork(Resolver().addresses, allow_local=True)
    downloader = Aria2Downloader(data, network, flags=settings, aria2c=program.path, timings=timings)
    await downloader.start()
    try:
        yield downloader
    finally:
        await downloader.stop()
        await network.close()


@pytest.fixture(params=[*INSTALLED, PACKAGED])
def path(request: pytest.FixtureRequest) -> str:
    """The PATH that selects an aria2c binary."""
    return SYSTEM_PATH if request.param == "installed" else ""


@pytest.fixture
async def downloader(path: str, tmp_path: Path) -> AsyncIterator[Aria2Downloader]:
    async with running(tmp_path / "data", path) as downloader:
        yield downloader


@pytest.fixture
async def origin() -> AsyncIterator[Origin]:
    async with serving() as origin:
        yield origin


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    """A staging folder."""
    made = tmp_path / "staging"
    made.mkdir()
    return made


async def ended(downloader: Aria2Downloader, gid: str) -> Download:
    """Return the download once it has completed or failed."""

    async def look() -> Download | None:
        download = (await downloader.poll()).get(gid)
        return download if download is not None and download.status in ("complete", "error", "removed") else None

    found = await until(look, f"{gid} has ended", timeout=30)
    assert found is not None
    return found


def alive(pid: int) -> bool:
    try:
        return psutil.Process(pid).status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False


# --- the process -------------------------------------------------------------------------------------------------


async def test_aria2c_only_runs_while_it_has_downloads(tmp_path: Path, origin: Origin, folder: Path) -> None:
    async with running(tmp_path / "data", "", SupervisorTimings(idle_timeout=0)) as downloader:
        first = psutil.Process(downloader.pid)
        assert await downloader.poll() == {}
        await until(lambda: not first.is_running(), "the idle aria2c ends")
        await downloader.set_limits(Aria2Limits(slots=1))
        for gid in (A, B):
            await add(downloader, Job(gid=gid, urls=(origin.url(f"/bytes/1000/{gid}"),), folder=folder))
            assert (await ended(downloader, gid)).status == "complete"
            await remove(downloader, gid)
            assert await downloader.poll() == {}  # the next download arrives while aria2c stops
        assert downloader.exit_count == 0


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
async def test_kill_does_not_count_as_crash(tmp_path: Path, origin: Origin, folder: Path, number: int) -> None:
    async with running(tmp_path / "data", "", SupervisorTimings(check_interval=30, first_delay=30)) as downloader:
        await add(downloader, Job(gid=A, urls=(origin.url("/bytes/100000000/a", rate=1_000),), folder=folder))
        psutil.Process(downloader.pid).send_signal(number)
        await until(lambda: downloader.exit_count, "aria2c has ended", timeout=30)
        assert downloader.crash_count == 0


async def test_rpc_secret_is_not_exposed(downloader: Aria2Downloader, tmp_path: Path) -> None:
    assert downloader.pid
    assert not [word for word in psutil.Process(downloader.pid).cmdline() if "secret=" in word]
    assert not list((tmp_path / "data").glob("*secret*"))


def test_secret_file_is_private(tmp_path: Path) -> None:
    (tmp_path / "old").write_text("")
    (tmp_path / "old").chmod(0o666)
    process_module._write_private(tmp_path / "old", "x")
    assert (tmp_path / "old").stat().st_mode & 0o777 == 0o600


async def test_aria2c_listens_on_loopback_only(downloader: Aria2Downloader) -> None:
    listening = [c.laddr.ip for c in psutil.Process(downloader.pid).net_connections() if c.status == "LISTEN"]
    assert listening and set(listening) <= {"127.0.0.1", "::1"}


async def test_ctrl_c_does_not_reach_aria2c(downloader: Aria2Downloader) -> None:
    assert downloader.pid and os.getpgid(downloader.pid) != os.getpgid(0)


async def test_stopping_leaves_nothing(path: str, tmp_path: Path) -> None:
    async with running(tmp_path / "data", path) as downloader:
        pid = downloader.pid
        assert pid and alive(pid)
    assert not psutil.pid_exists(pid)


async def test_killed_aria2c_is_replaced(downloader: Aria2Downloader) -> None:
    first = downloader.pid
    assert first
    os.kill(first, signal.SIGKILL)
    second = await until(lambda: downloader.pid not in (None, first) and downloader.pid, "a new aria2c")
    assert not psutil.pid_exists(first) and psutil.pid_exists(second)
    assert await downloader.poll() == {}


async def test_hung_aria2c_is_killed_and_replaced(path: str, tmp_path: Path) -> None:
    async with running(tmp_path / "data", path, replace(QUICK, hang_timeout=1.0)) as downloader:
        first = downloader.pid
        assert first
        os.kill(first, signal.SIGSTOP)
        await until(lambda: downloader.pid not in (None, first), "a new aria2c", timeout=15)
        assert not psutil.pid_exists(first)


async def test_two_instances_run_on_one_machine(path: str, tmp_path: Path, origin: Origin) -> None:
    async with AsyncExitStack() as stack:
        both = [await stack.enter_async_context(running(tmp_path / name, path)) for name in ("1", "2")]
        for number, downloader in enumerate(both):
            staging = tmp_path / f"staging{number}"
            staging.mkdir()
            await add(downloader, Job(gid=A, urls=(origin.url(f"/bytes/100000/{number}"),), folder=staging))
        assert [(await ended(downloader, A)).status for downloader in both] == ["complete", "complete"]
        assert [os.listdir(tmp_path / f"staging{number}") for number in (0, 1)] == [["0"], ["1"]]


async def test_port_taken_during_startup_is_replaced(
    path: str, downloader: Aria2Downloader, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """First by an unrelated server, then by another aria2 with a different secret."""
    others = [c.laddr.port for c in psutil.Process(downloader.pid).net_connections() if c.status == "LISTEN"]
    with socket.create_server(("127.0.0.1", 0)) as silent:
        ports = [others[0], silent.getsockname()[1]]
        free = process_module._free_port
        monkeypatch.setattr(process_module, "_free_port", lambda: ports.pop() if ports else free())
        monkeypatch.setattr(process_module, "_START_TIMEOUT_S", 2.0)
        async with running(tmp_path / "second", path) as second:
            assert not ports
            assert await second.poll() == {} and second.pid != downloader.pid


async def test_start_fails_without_a_free_port(
    path: str, downloader: Aria2Downloader, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    taken = next(c.laddr.port for c in psutil.Process(downloader.pid).net_connections() if c.status == "LISTEN")
    monkeypatch.setattr(process_module, "_free_port", lambda: taken)
    earlier = psutil.Process().children()  # Other tests have run in this process, too.
    with pytest.raises(StartFailed, match="does not start"):
        async with running(tmp_path / "second", path):
            pass
    assert not [child for child in psutil.Process().children() if child not in earlier and alive(child.pid)]


async def test_missing_data_folder(path: str, tmp_path: Path) -> None:
    program = await locate(environ={"PATH": path})
    downloader = Aria2Downloader(tmp_path / "nothing", OriginNetwork(Resolver().addresses), aria2c=program.path)
    with pytest.raises(StartFailed, match="cannot write to its data folder"):
        await downloader.start()
    with pytest.raises(Unavailable):
        await downloader.poll()
    await downloader.stop()


OWNER = """
import asyncio, sys
from pathlib import Path
from ariacluster_node.aria2.downloader import Aria2Downloader
from ariacluster_node.gateway.connections import OriginNetwork
from ariacluster_node.gateway.resolver import Resolver
from ariacluster_node.aria2.command_line import Aria2Flags

async def main():
    downloader = Aria2Downloader(
        Path(sys.argv[1]), OriginNetwork(Resolver().addresses, allow_local=True),
        flags=Aria2Flags(dht=False, lpd=False), aria2c=Path(sys.argv[2]),
    )
    await downloader.start()
    print("pid", downloader.pid, flush=True)
    await asyncio.Event().wait()

asyncio.run(main())
"""


def _read_pid(lines: IO[str]) -> int:
    for line in lines:
        if line.startswith("pid "):
            return int(line.split()[1])
    raise AssertionError("The process ended before it printed its pid.")


@asynccontextmanager
async def owner(data: Path, path: str) -> AsyncIterator[tuple[subprocess.Popen[str], int]]:
    """Run a downloader in a subprocess, and yield it with the pid of its aria2c. The caller must end the process."""
    data.mkdir()
    program = await locate(environ={"PATH": path})
    command = [sys.executable, "-c", textwrap.dedent(OWNER), str(data), str(program.path)]
    process = await asyncio.to_thread(lambda: subprocess.Popen(command, stdout=subprocess.PIPE, text=True))
    assert process.stdout
    try:
        yield process, await asyncio.to_thread(_read_pid, process.stdout)
    finally:
        process.kill()
        process.stdout.close()
        await asyncio.to_thread(process.wait)


async def test_killed_node_leaves_no_aria2c(path: str, tmp_path: Path) -> None:
    async with owner(tmp_path / "data", path) as (process, aria2):
        assert alive(aria2)
        process.kill()
        await asyncio.to_thread(process.wait)
        await until(lambda: not alive(aria2), "aria2c has exited")


async def test_new_node_stops_an_orphaned_aria2c(path: str, tmp_path: Path) -> None:
    """The dead node stays a zombie, so aria2's own watchdog would wait forever."""
    async with owner(tmp_path / "data", path) as (process, aria2):
        process.kill()
        await until(lambda: psutil.Process(process.pid).status() == psutil.STATUS_ZOMBIE, "the node is dead")
        assert alive(aria2)
        async with running(tmp_path / "data", path) as downloader:
            assert not alive(aria2)
            assert await downloader.poll() == {}


async def test_new_node_leaves_aria2c_of_a_running_node_alone(path: str, tmp_path: Path) -> None:
    async with owner(tmp_path / "data", path) as (_, aria2), running(tmp_path / "data", path):
        assert alive(aria2)


# --- jobs --------------------------------------------------------------------------------------------------------


async def test_headers_options_and_name_reach_the_server_and_the_disk(
    downloader: Aria2Downloader, origin: Origin, folder: Path
) -> None:
    job = Job(
        gid=A,
        urls=(origin.url("/bytes/1000/x"),),
        folder=folder,
        out="mine.bin",
        options={"header": "X-One: 1", "user-agent": "me"},
        headers=("X-Two: 2", "Cookie: a=b; c=d"),
    )
    await add(downloader, job)
    assert (await ended(downloader, A)).status == "complete"
    sent = origin.seen["/bytes/1000/x"][-1]
    assert [sent[name] for name in ("X-One", "X-Two", "Cookie", "User-Agent")] == ["1", "2", "a=b; c=d", "me"]
    assert (folder / "mine.bin").read_bytes() == origin.body("/bytes/1000/x")


async def test_checksum_is_verified(downloader: Aria2Downloader, origin: Origin, folder: Path) -> None:
    url = origin.url("/bytes/1000/x")
    right, wrong = f"sha-256={origin.sha256(url)}", f"sha-256={'0' * 64}"
    await add(downloader, Job(gid=A, urls=(url,), folder=folder, checksum=right))
    assert (await ended(downloader, A)).status == "complete"
    await add(downloader, Job(gid=B, urls=(url,), folder=folder, out="other", checksum=wrong))
    assert ((await ended(downloader, B)).status, (await ended(downloader, B)).error_code) == ("error", 32)


async def test_empty_file_completes(downloader: Aria2Downloader, origin: Origin, folder: Path) -> None:
    await add(downloader, Job(gid=A, urls=(origin.url("/bytes/0/empty"),), folder=folder))
    assert (await ended(downloader, A)).status == "complete"
    assert (folder / "empty").stat().st_size == 0


def metalink(origin: Origin, *files: tuple[str, str]) -> str:
    """The URL of a Metalink v4 document of files by name and URL."""
    entries = "".join(f"<file name='{name}'><url>{url.replace('&', '&amp;')}</url></file>" for name, url in files)
    text = f"<?xml version='1.0'?><metalink xmlns='urn:ietf:params:xml:ns:metalink'>{entries}</metalink>"
    return origin.put("/list.meta4", text.encode(), "application/metalink4+xml")


async def test_metalink_is_one_download_of_all_its_files(
    downloader: Aria2Downloader, origin: Origin, folder: Path
) -> None:
    url = metalink(
        origin, ("a.bin", origin.url("/bytes/400000/a")), ("b.bin", origin.url("/bytes/600000/b", rate=300_000))
    )
    await add(downloader, Job(gid=A, urls=(url,), folder=folder))
    seen = {}

    async def whole() -> bool:
        polled = await downloader.poll()
        assert set(polled) == {A}
        seen[polled[A].status] = polled[A]
        return polled[A].status == "complete"

    await until(whole, "all files are there")
    assert set(seen) <= {"waiting", "active", "complete"}
    assert (seen["complete"].completed, seen["complete"].total) == (1_000_000, 1_000_000)
    assert {file.name: file.read_bytes() for file in folder.iterdir()} == {
        "a.bin": origin.body("/bytes/400000/a"),
        "b.bin": origin.body("/bytes/600000/b"),
    }


async def test_removing_a_download_removes_its_children(path: str, tmp_path: Path, origin: Origin) -> None:
    slow = [(f"{n}.bin", origin.url(f"/bytes/9000000/{n}", rate=10_000)) for n in range(4)]
    folder = tmp_path / "staging"
    folder.mkdir()
    async with running(tmp_path / "data", path, slots=2) as downloader:
        await add(downloader, Job(gid=A, urls=(metalink(origin, *slow),), folder=folder))

        async def begun() -> bool:
            return (await downloader.poll())[A].total >= 18_000_000

        await until(begun, "two files are under way")
        await remove(downloader, A)
        assert await downloader.poll() == {}
        assert await list_entries(downloader._supervisor.rpc) == []
        origin.throttle("/bytes/9000000/0", None)
        for partial_file in folder.glob("0.bin*"):  # its version is recorded only for the Metalink
            partial_file.unlink()
        await add(downloader, Job(gid=A, urls=(origin.url("/bytes/9000000/0"),), folder=folder, out="0.bin"))
        assert (await ended(downloader, A)).total == 9_000_000


@pytest.mark.parametrize(
    ("name", "body", "code", "reason"),
    [
        ("/x.torrent", b"garbage", 25, "not a valid bencoded document"),
        ("/x.torrent", b"d4:infod12:meta versioni2eee", 25, "version 2 torrents"),
        ("/x.meta4", b"garbage", 20, "not valid XML"),
        ("/x.meta4", b"<metalink xmlns='urn:ietf:params:xml:ns:metalink'/>", 20, "contains no files"),
    ],
)
async def test_document_without_files_is_an_error(
    downloader: Aria2Downloader, origin: Origin, folder: Path, name: str, body: bytes, code: int, reason: str
) -> None:
    await add(downloader, Job(gid=A, urls=(origin.put(name, body),), folder=folder))
    failed = await ended(downloader, A)
    assert (failed.status, failed.error_code) == ("error", code)
    assert reason in to_text(failed.error_message)


async def test_download_stays_complete_after_its_files_are_moved(
    downloader: Aria2Downloader, origin: Origin, folder: Path, tmp_path: Path
) -> None:
    await add(downloader, Job(gid=A, urls=(origin.url("/bytes/1000/x"),), folder=folder))
    assert (await ended(downloader, A)).status == "complete"
    (folder / "x").rename(tmp_path / "x")
    folder.rmdir()
    assert (await downloader.poll())[A].status == "complete"


async def test_download_ends_at_the_first_write_that_fails(
    downloader: Aria2Downloader, origin: Origin, tmp_path: Path
) -> None:
    """If aria2 went on, its control file would list bytes that the disk doesn't have."""
    async with mounted(tmp_path / "disk", "-t", "tmpfs", "-o", "size=16k", "tmpfs") as disk:
        await add(downloader, Job(gid=A, urls=(origin.url("/bytes/9000000/x", link=20_000),), folder=disk))
        assert (await ended(downloader, A)).error_code == DISK_FULL
        await remove(downloader, A)


async def test_control_file_of_running_download_is_backed_up(
    downloader: Aria2Downloader, origin: Origin, folder: Path
) -> None:
    await add(downloader, Job(gid=A, urls=(origin.url("/bytes/9000000/x", link=20_000),), folder=folder))

    async def has_backup() -> bool:
        await downloader.poll()
        return any(name.startswith(BACKUP_PREFIX) for name in os.listdir(folder))

    await until(has_backup, "there is a backup")
    await remove(downloader, A)
    (folder / "x.aria2").write_bytes(b"")
    restore_control_files(folder)
    assert read_lengths((folder / "x.aria2").read_bytes()).total == 9_000_000


async def test_torrent_and_magnet(downloader: Aria2Downloader, folder: Path, tmp_path: Path) -> None:
    content = tmp_path / "content" / "payload"
    content.mkdir(parents=True)
    (content / "one").write_bytes(os.urandom(300_000))
    (content / "two").write_bytes(os.urandom(700_000))
    other = tmp_path / "other"
    other.mkdir()
    async with torrent.swarm(content, tmp_path / "swarm") as swarm:
        for gid, url, place in ((A, swarm.url, folder), (B, swarm.torrent.magnet, other)):
            await add_torrent(downloader, Job(gid=gid, urls=(url,), folder=place))
            done = await ended(downloader, gid)
            assert (done.status, done.total, done.completed) == ("complete", 1_000_000, 1_000_000)
            assert os.listdir(place) == ["payload"]
            assert (place / "payload" / "two").read_bytes() == (content / "two").read_bytes()
            assert set(await downloader.poll()) == {gid}
            await remove(downloader, gid)
            assert await list_entries(downloader._supervisor.rpc) == []


@pytest.mark.parametrize("how", ["upload", "url", "magnet"])
async def test_hybrid_torrent_leaves_no_padding(
    downloader: Aria2Downloader, folder: Path, tmp_path: Path, how: str
) -> None:
    content = tmp_path / "content" / "payload"
    (content / "deep").mkdir(parents=True)
    made = {"a": os.urandom(PIECE + 100), "b": os.urandom(1000), "deep/c": os.urandom(2 * PIECE), "d": b"end"}
    for name, body in made.items():
        (content / name).write_bytes(body)
    async with torrent.swarm(content, tmp_path / "swarm", hybrid=True) as swarm:
        document = file_of("torrent", swarm.torrent.data, {}) if how == "upload" else None
        urls = {"upload": (), "url": (swarm.url,), "magnet": (swarm.torrent.magnet,)}[how]
        slow = {"max-download-limit": "500K"}
        await add_torrent(downloader, Job(gid=A, urls=urls, folder=folder, document=document, options=slow))

        async def files() -> list[str]:
            detail = await downloader.detail(A)
            return [file.path for file in detail.files if file.path.startswith("payload/")] if detail else []

        listed = await until(files, "it runs")
        done = await ended(downloader, A)
        total = sum(map(len, made.values()))
        assert (done.status, done.total, done.completed) == ("complete", total, total)
    assert sorted(listed) == sorted(f"payload/{name}" for name in made)
    assert {file.name.removeprefix("payload/"): (folder / file.path).read_bytes() for file in done.files} == made


async def test_uploaded_metalink_is_one_download(path: str, tmp_path: Path, origin: Origin, folder: Path) -> None:
    """aria2 gives its files GIDs of their own."""
    slow = [(f"{n}.bin", origin.url(f"/bytes/900000/{n}", rate=100_000)) for n in range(3)]
    metalink(origin, *slow)
    document = file_of("metalink", origin.body("/list.meta4"), {})
    job = Job(gid=A, urls=(), folder=folder, document=document)
    async with running(tmp_path / "data", path, slots=2) as downloader:
        await add(downloader, job)

        async def begun() -> bool:
            polled = await downloader.poll()
            assert set(polled) == {A}
            return polled[A].total == 1_800_000

        await until(begun, "two files are under way")
        detail = await downloader.detail(A)
        assert detail and detail.files
        await remove(downloader, A)
        assert await list_entries(downloader._supervisor.rpc) == []
        for n in range(3):
            origin.throttle(f"/bytes/900000/{n}", None)
        await add(downloader, job)
        done = await ended(downloader, A)
        assert (done.status, done.total) == ("complete", 2_700_000)
        assert (folder / "2.bin").read_bytes() == origin.body("/bytes/900000/2")
        sifted = msgspec.structs.replace(job, options={"select-file": "4"})
        assert isinstance((await downloader.add_all([sifted]))[0], InvalidInput)


@pytest.mark.parametrize(
    ("wanted", "total", "files"),
    [("2,9", 2 * PIECE, ["b"]), ("1,3", 7 * PIECE + 100, ["a", "c"])],
)
async def test_aria2_counts_the_pieces_of_selected_files(
    downloader: Aria2Downloader, folder: Path, tmp_path: Path, wanted: str, total: int, files: list[str]
) -> None:
    """`b` spans two pieces, which it shares with `a` and `c`. Indexes that don't exist are ignored."""
    content = tmp_path / "content" / "payload"
    content.mkdir(parents=True)
    for name, size in (("a", 3 * PIECE - 100), ("b", PIECE), ("c", 3 * PIECE + 200)):
        (content / name).write_bytes(os.urandom(size))
    async with torrent.swarm(content, tmp_path / "swarm") as swarm:
        job = Job(gid=A, urls=(swarm.torrent.magnet,), folder=folder, options={"select-file": wanted})
        await add_torrent(downloader, job)
        done = await ended(downloader, A)
        assert (done.status, done.total, done.completed) == ("complete", total, total)
        assert [file.name.removeprefix("payload/") for file in done.files] == files


@pytest.mark.parametrize("how", ["url", "magnet", "metalink"])
async def test_empty_selection_is_an_error(
    downloader: Aria2Downloader, origin: Origin, folder: Path, tmp_path: Path, how: str
) -> None:
    content = tmp_path / "content" / "payload"
    content.mkdir(parents=True)
    (content / "a").write_bytes(b"1")
    (content / "b").write_bytes(b"2")
    async with torrent.swarm(content, tmp_path / "swarm") as swarm:
        links = {
            "url": swarm.url,
            "magnet": swarm.torrent.magnet,
            "metalink": metalink(origin, ("a.bin", origin.url("/bytes/4000/a"))),
        }
        job = Job(gid=A, urls=(links[how],), folder=folder, options={"select-file": "3-4"})
        failed = await add_torrent(downloader, job) or await ended(downloader, A)
    assert (failed.status, failed.error_code) == ("error", 28)
    assert to_text(failed.error_message) == "File 3-4 is selected, but the download has no file with that number."
