"""`scripts/demo` when something goes wrong. `.ci/run` and `lab/test_documentation.py` run it when all goes well."""

import os
import re
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from signal import SIGINT, SIGKILL, Signals

import pytest

from tests.support import ports, processes
from tests.support.commands import ROOT
from tests.support.processes import Process
from tests.support.servers.origin import serving
from tests.support.waiting import until

pytestmark = pytest.mark.integration

TIMEOUT_S = 150


def demo(folder: Path, *links: str) -> AbstractAsyncContextManager[Process]:
    """Start the demo, with settings in the environment that would break it if its nodes took them."""
    env = {"ARIACLUSTER_DRAINED": "true", "http_proxy": "http://127.0.0.1:1", "no_proxy": "", "TMPDIR": str(folder)}
    env["COLUMNS"] = ""  # Otherwise, long lines would be wrapped.
    return processes.running([ROOT / "scripts/demo", "--base", folder / "run", *links], folder / "logs", env=env)


async def test_demo_keeps_the_good_link_and_fails_for_the_dead_one(tmp_path: Path) -> None:
    async with serving() as origin:
        link = origin.url("/bytes/300000/good.iso")
        async with demo(tmp_path, link, f"http://127.0.0.1:{ports.free_port()}/dead.iso") as script:
            assert await script.wait(timeout=TIMEOUT_S) == 1, await script.text()
            assert not await script.family()
            output = await script.text()
        [path] = re.findall(r"✓ good.iso: 300 kB, (.+)", output)
        assert Path(path).read_bytes() == origin.body(link)
    assert "is the new leader" in output and "✗ dead.iso" in output


@pytest.mark.slow
async def test_demo_gives_up_on_a_download_that_gets_no_bytes_and_says_why(tmp_path: Path) -> None:
    async with serving() as origin, demo(tmp_path, origin.url("/bytes/10/busy.iso", fail=503)) as script:
        assert await script.wait(timeout=TIMEOUT_S) == 1
        assert re.search(r"✗ busy.iso: \S+ \S+", await script.text())


@pytest.mark.slow
async def test_demo_keeps_a_file_that_the_user_has_moved_and_does_not_claim_its_old_place(tmp_path: Path) -> None:
    async with serving() as origin:
        links = origin.url("/bytes/1000/quick.iso"), origin.url("/bytes/9000000/slow.iso", rate=500_000)
        async with demo(tmp_path, *links, "--option", "split=1") as script:
            target = re.findall(r"delivery to (\w+)", await script.wait_for_text("Killing", timeout=TIMEOUT_S))[0]
            [file] = tmp_path.glob(f"run/*/{target}/downloads/quick.iso")
            moved = file.rename(file.parents[2] / "mine.iso")
            assert await script.wait(timeout=TIMEOUT_S) == 1
            assert "✗ quick.iso" in await script.text() and "✓ slow.iso" in await script.text()
    assert moved.exists()


@pytest.mark.slow
async def test_demo_fails_if_a_file_differs_from_its_source(tmp_path: Path) -> None:
    async with demo(tmp_path) as script:
        output = await script.wait_for_text("Killing the leader", timeout=TIMEOUT_S)
        # A node that takes a download over would notice the change and start again, so the file must be on a survivor.
        [target] = re.findall(r"delivery to (\w+)", output)
        name = re.findall(rf"↓ (\S+) .* {target}\n", output)[0]
        [source] = tmp_path.glob(f"run/*/sources/{name}")
        before = source.stat()
        with source.open("r+b") as file:
            file.write(b"other bytes")
        os.utime(source, ns=(before.st_atime_ns, before.st_mtime_ns))  # The nodes must not notice the change.
        assert await script.wait(timeout=TIMEOUT_S) == 1
        assert re.findall(r"✗ (\S+): .* differs", await script.text()) == [name]


@pytest.mark.slow
@pytest.mark.parametrize(("moment", "number"), [("Starting", SIGINT), ("Killing", SIGINT), ("Adding", SIGKILL)])
async def test_interrupted_demo_leaves_no_process(tmp_path: Path, moment: str, number: Signals) -> None:
    async with demo(tmp_path) as script:
        await script.wait_for_text(moment, timeout=TIMEOUT_S)
        os.killpg(script.pid, number)  # as a terminal does
        exit_code = await script.wait(timeout=TIMEOUT_S)

        async def all_have_ended() -> bool:
            return not await script.family()

        if number is SIGKILL:
            await until(all_have_ended, "the nodes have noticed the demo's end")
        else:
            assert exit_code == 130 and await all_have_ended()
            assert "Traceback" not in await script.text()
            assert not list(tmp_path.glob("run/*"))
