"""The servers and process helpers of the integration tests, checked with plain aria2c and HTTP clients."""

import asyncio
import os
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import AsyncIterator
from pathlib import Path

import aiohttp
import psutil
import pytest

from tests.support import ports, processes
from tests.support.servers import ftp, nginx, torrent, tree
from tests.support.waiting import until

pytestmark = pytest.mark.integration

_CHECKOUT = Path(__file__).parents[3]  # lets a subprocess import `tests`


@pytest.fixture(scope="module")
def content(tmp_path_factory: pytest.TempPathFactory) -> tree.Tree:
    """Some files up to 6 MB."""
    return tree.make_tree(
        tmp_path_factory.mktemp("content"), tree.plan_sizes(6, total=12 * tree.MB, largest=6 * tree.MB)
    )


@pytest.fixture
async def web(content: tree.Tree, tmp_path: Path) -> AsyncIterator[nginx.Nginx]:
    """nginx that serves `content`."""
    async with nginx.origin(content.folder, tmp_path / "nginx") as server:
        yield server


async def download(folder: Path, *words: str | Path) -> int:
    """Run a plain aria2c that downloads into `folder`, and return its exit code."""
    alone = [*torrent.ALONE, f"--listen-port={ports.free_port()}", f"--stop-with-process={os.getpid()}"]
    quick = ["--max-tries=1", "--bt-tracker-interval=1", "--seed-time=0", "--file-allocation=none"]
    args = [await asyncio.to_thread(torrent.find_aria2c), "--no-conf", *alone, *quick, f"--dir={folder}", *words]
    async with processes.running(args, folder.parent / f"{folder.name}-logs") as client:
        return await client.wait()


async def sha256(path: Path) -> str:
    """Hash the file in a thread."""
    return await asyncio.to_thread(tree.sha256, path)


async def lives(pid: int) -> bool:
    """Return whether the process exists and is not a zombie."""
    return await status(pid) not in ("", psutil.STATUS_ZOMBIE)


async def status(pid: int) -> str:
    """Return psutil's status, or an empty string if the process does not exist."""
    try:
        return str(await asyncio.to_thread(lambda: psutil.Process(pid).status()))
    except psutil.NoSuchProcess:
        return ""


# --- ports


def test_port_block_is_free_and_allocated_once() -> None:
    first, second = ports.free_ports(3), ports.free_ports(2)
    block = {first, first + 1, first + 2, second, second + 1}
    assert len(block) == 5
    for port in block:
        with socket.create_server(("127.0.0.1", port)):
            pass


@pytest.mark.parametrize("address", ["127.0.0.1", "0.0.0.0"])
def test_port_block_skips_a_used_port(address: str) -> None:
    before = ports.free_port()
    with socket.create_server((address, before + 2)):
        first = ports.free_ports(2)
    assert first not in (before + 1, before + 2)


def test_run_with_another_temporary_folder_cannot_take_our_ports(tmp_path: Path) -> None:
    """Otherwise a test asks the server of another test, and gets, for example, a 500 from `/readyz`."""
    our_stripe = (ports.free_port() - ports._FIRST) // ports._STRIPE
    ask = f"from tests.support import ports; ports.random.sample = lambda *_: [{our_stripe}]; ports.free_port()"
    env = os.environ | {"TMPDIR": str(tmp_path)}
    other = subprocess.run([sys.executable, "-c", ask], cwd=_CHECKOUT, env=env, capture_output=True, text=True)
    assert "hold all port stripes" in other.stderr


def test_two_runs_have_no_port_in_common() -> None:
    ask = "from tests.support.ports import free_port; print(*(free_port() for _ in range(100)))"
    other = subprocess.run([sys.executable, "-c", ask], cwd=_CHECKOUT, capture_output=True, text=True, check=True)
    assert not {int(port) for port in other.stdout.split()} & {ports.free_port() for _ in range(100)}


# --- processes


async def test_fork_that_fails_to_start_is_an_error(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """If its exit code were taken for its pid, stopping it would send signals to process 1."""
    monkeypatch.setenv("TEST_FORK", "1")
    with pytest.raises(RuntimeError, match="could not start"):
        await processes.start(["json"], tmp_path, cwd=tmp_path / "missing", preload=processes.Preload(("json.tool",)))


_PARENT = """
import os, subprocess, sys, time
child = subprocess.Popen([sys.executable, "-c", "import time; print('child', flush=True); time.sleep(60)"],
                         start_new_session=True)
print("started", child.pid, flush=True)
time.sleep(60)
"""


async def test_stop_ends_a_paused_program_and_the_child_that_left_its_group(tmp_path: Path) -> None:
    parent = await processes.start([sys.executable, "-c", _PARENT], tmp_path, name="parent")
    text = await parent.wait_for_text("child\n")
    child = int(text.split("started ")[1].split()[0])
    assert {member.pid for member in await parent.family()} == {parent.pid, child}

    async def stands_still() -> bool:
        return await status(parent.pid) == psutil.STATUS_STOPPED

    async def goes_on() -> bool:
        return not await stands_still()

    parent.pause()
    await until(stands_still, "it is paused")
    parent.resume()
    await until(goes_on, "it continues")
    parent.pause()
    assert await parent.stop() == -signal.SIGTERM
    assert not await lives(child)


async def test_children_survive_kill_until_stop(tmp_path: Path) -> None:
    async with processes.running([sys.executable, "-c", _PARENT], tmp_path) as parent:
        text = await parent.wait_for_text("child\n")
        child = int(text.split("started ")[1].split()[0])
        parent.kill()
        assert await parent.wait() == -signal.SIGKILL
        assert await lives(child)
    assert not await lives(child)


async def test_signal_reaches_the_whole_process_tree(tmp_path: Path) -> None:
    async with processes.running([sys.executable, "-c", _PARENT], tmp_path) as parent:
        text = await parent.wait_for_text("child\n")
        child = int(text.split("started ")[1].split()[0])
        await parent.signal_family(signal.SIGKILL)
        assert await parent.wait() == -signal.SIGKILL

        async def gone() -> bool:
            return not await lives(child)

        await until(gone, "the child dies with it")


async def test_early_exit_fails_the_wait_at_once_with_the_last_output(tmp_path: Path) -> None:
    async with processes.running([sys.executable, "-c", "print('last words')"], tmp_path) as process:
        with pytest.raises(AssertionError, match=r"(?s)exited with 0 before.*last words"):
            await process.wait_for_text("ready")


async def test_each_start_has_its_own_log_and_environment(tmp_path: Path) -> None:
    print_word = [sys.executable, "-c", "import os; print(os.environ['WORD'])"]
    runs = []
    for word in ("one", "two"):
        async with processes.running(print_word, tmp_path, name="teller", env={"WORD": word}) as process:
            await process.wait()
            runs.append(process)
    assert [await run.text() for run in runs] == ["one\n", "two\n"]


async def test_killed_test_run_leaves_no_process(tmp_path: Path) -> None:
    script = f"""
import asyncio, os, pathlib, signal, sys
from tests.support.processes import start
process = asyncio.run(start([sys.executable, "-c", "import time; time.sleep(60)"], pathlib.Path({str(tmp_path)!r})))
print("started", process.pid, flush=True)
os.kill(os.getpid(), signal.SIGKILL)
"""
    # Not through `processes`, whose cleanup would hide a broken guard.
    run = await asyncio.to_thread(
        subprocess.run, [sys.executable, "-c", script], cwd=_CHECKOUT, capture_output=True, text=True, check=False
    )
    assert run.returncode == -signal.SIGKILL, run.stderr
    pid = int(run.stdout.split()[1])

    async def gone() -> bool:
        return not await lives(pid)

    await until(gone, "it ends")


# --- tree


def test_sizes_reach_from_smallest_to_largest_within_the_total() -> None:
    sizes = tree.plan_sizes(60)
    assert [sizes[0], sizes[-1], len(sizes)] == [200 * tree.MB, tree.KB, 60]
    assert 400 * tree.MB < sum(sizes) <= 600 * tree.MB
    assert sizes[1] <= 50 * tree.MB
    assert 240 * tree.MB < sum(tree.plan_sizes(300, total=250 * tree.MB)) <= 250 * tree.MB
    assert sizes == tree.plan_sizes(60) != tree.plan_sizes(60, seed=2)


def test_content_depends_on_the_seed_and_never_repeats(tmp_path: Path) -> None:
    sizes = [3 * tree.MB, 2 * tree.MB]
    one, same, other = (
        tree.make_tree(tmp_path / name, sizes, seed=seed) for name, seed in (("a", 1), ("b", 1), ("c", 2))
    )
    assert one.files == same.files
    assert not {file.sha256 for file in one.files} & {file.sha256 for file in other.files}
    assert [(file.size, file.sha256) for file in one.files] == [
        (one.path(file).stat().st_size, tree.sha256(one.path(file))) for file in one.files
    ]
    content = [one.path(file).read_bytes() for file in one.files]
    blocks = [data[start : start + 4096] for data in content for start in range(0, len(data), 4096)]
    assert len(set(blocks)) == len(blocks)


def test_cached_tree_is_rebuilt_only_if_damaged(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    made = tree.make_cached_tree(5, total=3 * tree.MB)
    smallest = made.path(made.files[-1])
    created_at = smallest.stat().st_mtime_ns
    assert tree.make_cached_tree(5, total=3 * tree.MB) == made
    assert smallest.stat().st_mtime_ns == created_at
    smallest.unlink()
    assert tree.make_cached_tree(5, total=3 * tree.MB) == made
    assert tree.sha256(smallest) == made.files[-1].sha256
    assert made.total <= 3 * tree.MB
    assert made.near(tree.KB) == made.files[-1]


# --- nginx


async def test_nginx_counts_range_bytes_and_can_disable_ranges(web: nginx.Nginx, content: tree.Tree) -> None:
    file = content.files[0]
    data = await asyncio.to_thread(content.path(file).read_bytes)
    async with aiohttp.ClientSession(headers={"Range": "bytes=5000-5999"}) as client:
        async with client.get(web.url(file.name)) as part:
            assert (part.status, await part.read()) == (206, data[5000:6000])
        async with client.get(web.url(file.name, "noranges")) as whole:
            assert (whole.status, await whole.read()) == (200, data)

    async def counts() -> bool:
        return [await web.bytes_sent(f"/{place}/{file.name}") for place in ("files", "noranges")] == [1000, file.size]

    await until(counts, "both are counted exactly")
    assert [(hit.status, hit.range) for hit in await web.hits(f"/files/{file.name}")] == [(206, "bytes=5000-5999")]


# --- FTP


async def test_ftp_serves_and_counts(content: tree.Tree, tmp_path: Path) -> None:
    file = content.files[1]
    async with ftp.origin(content.folder, tmp_path / "ftp") as server:
        assert await download(tmp_path / "got", "--split=1", server.url(file.name)) == 0
        assert await sha256(tmp_path / "got" / file.name) == file.sha256

        async def counted() -> bool:
            return await server.bytes_sent(file.name) == file.size

        await until(counted, "the FTP server has counted all")
        assert await server.bytes_sent(content.files[2].name) == 0


# --- BitTorrent


def test_bencode_sorts_and_nests() -> None:
    assert torrent.bencode({"b": [1, -2, "ü"], "a": {"": b"\xff"}}) == b"d1:ad0:1:\xffe1:bli1ei-2e2:\xc3\xbcee"


async def test_file_downloads_by_torrent_and_by_magnet(content: tree.Tree, tmp_path: Path) -> None:
    file = content.files[0]
    async with torrent.swarm(content.path(file), tmp_path / "seed") as swarm:
        assert swarm.torrent.total == file.size
        by_url, by_magnet = tmp_path / "url", tmp_path / "magnet"
        codes = await asyncio.gather(download(by_url, swarm.url), download(by_magnet, swarm.torrent.magnet))
        assert set(codes) == {0}
        assert {await sha256(folder / file.name) for folder in (by_url, by_magnet)} == {file.sha256}
        assert {announce.infohash for announce in swarm.tracker.announces} == {swarm.torrent.infohash}
        listeners = [
            connection.laddr.ip
            for connection in await asyncio.to_thread(lambda: psutil.Process(swarm.seeder.pid).net_connections())
            if connection.status == psutil.CONN_LISTEN
        ]
        assert set(listeners) == {"127.0.0.1"}
