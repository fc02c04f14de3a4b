"""The disk with the download folder is unmounted, or the folder removed, while a node uses it."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.support import nodes, processes
from tests.support.nodes import Node
from tests.support.servers import origin
from tests.support.servers.origin import Origin, serving
from tests.support.waiting import until

pytestmark = pytest.mark.integration

SIZE = 16_000_000
RATE = 1_000_000
"""File size in bytes, and bytes per second."""

PATH = f"/bytes/{SIZE}/large.bin"


class Disk:
    """A disk in its own mount namespace, mounted at `place`."""

    def __init__(self, work: Path, namespace: str) -> None:
        self.place = work / "mnt"
        self._disk = work / "disk"
        self.inside = ("nsenter", f"--mount={namespace}")
        """Command prefix that runs a program in the namespace."""

    async def run(self, *command: str | Path) -> str:
        """Run a program in the namespace and return its output. Raise AssertionError if it fails."""
        process = await asyncio.create_subprocess_exec(
            *self.inside, *command, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.STDOUT
        )
        text, _ = await process.communicate()
        assert process.returncode == 0, text.decode()
        return text.decode()

    async def make(self) -> None:
        await self.run("mount", "-t", "tmpfs", "tmpfs", self._disk)

    async def mount(self) -> None:
        await self.run("mount", "--bind", self._disk, self.place)

    async def pull(self) -> None:
        """Unmount lazily, like unplugging the disk: open files stay open."""
        await self.run("umount", "--lazy", self.place)


@asynccontextmanager
async def mounted(work: Path) -> AsyncIterator[Disk]:
    """A mounted disk. Skips the test if mounting is not possible."""
    for name in ("mnt", "disk"):
        (work / name).mkdir()
    holder = await processes.start(
        ["unshare", "--mount", "--propagation", "private", "sh", "-c", "echo in; exec sleep 1000"],
        work / "logs",
        name="namespace",
    )
    try:
        try:
            await holder.wait_for_text("in")
        except AssertionError as error:
            pytest.skip(f"no mount namespace can be made here: {error}")
        disk = Disk(work, f"/proc/{holder.pid}/ns/mnt")
        await disk.make()
        await disk.mount()
        yield disk
    finally:
        await holder.stop()


async def problem(node: Node) -> str:
    """Return the folder problem that the node reports in `status` and in the node list."""

    async def answer() -> str:
        _, status = await node.get("/status")
        _, [listed] = await node.get("/nodes")
        found = [text for text in status["problems"] if listed["problem"] and listed["problem"] in text]
        return listed["problem"] if found else ""

    return await until(answer, "the node says that it has a problem")


async def under_way(node: Node, web: Origin) -> str:
    """Return the id of a partly downloaded task."""
    _, task = await node.post("/tasks", {"url": web.url(PATH, rate=RATE), "options": {"split": "1"}})

    async def has_a_part() -> bool:
        return bool((await node.get(f"/tasks/{task['id']}"))[1]["completed_bytes"] > SIZE // 5)

    await until(has_a_part, "a part of the file is there")
    return str(task["id"])


async def completed(node: Node, task_id: str) -> dict[str, Any]:
    [task] = await nodes.Cluster([node]).finished([task_id])
    assert (task["status"], task["attempt"], task["failures"]) == ("completed", 1, [])
    return task


async def test_node_waits_for_an_unmounted_disk(tmp_path: Path) -> None:
    async with mounted(tmp_path) as disk, origin.serving() as web:
        node = Node("alone", tmp_path, "lost-folder")
        node.program = (*disk.inside, *node.program)
        node.downloads = disk.place / "downloads"
        try:
            await node.start("--no-mdns")
            await node.ready()
            task_id = await under_way(node, web)
            await disk.pull()
            text = await problem(node)
            assert f"{node.downloads} is not the folder it was. Is its disk mounted?" in text
            aria2 = await node.aria2c()
            await until(
                lambda: not [file for file in aria2.open_files() if "large.bin" in file.path],
                "aria2 has closed the file",
            )
            served = web.served[PATH]
            _, later = await node.post("/tasks", {"url": web.url("/bytes/1000/later.bin")})

            await node.stop()
            await node.start("--no-mdns")
            await node.ready()
            assert "Is its disk mounted?" in await problem(node), "it starts, and waits"
            assert await disk.run("find", disk.place, "-mindepth", "1") == "", "nothing was written to the other disk"
            assert web.served[PATH] == served

            await disk.mount()
            await completed(node, task_id)
            await completed(node, later["id"])
            assert web.served[PATH] < SIZE + 4 * RATE, "the download resumed"
            [digest, _] = (await disk.run("sha256sum", node.downloads / "large.bin")).split()
            assert digest == web.sha256(PATH)
        finally:
            await node.stop()


async def test_changed_download_folder_names_the_partial_files_left_behind(tmp_path: Path) -> None:
    async with serving() as origin, nodes.cluster(tmp_path, 1) as cluster:
        [node] = cluster.nodes
        await node.post("/tasks", {"url": origin.url("/bytes/9000000/film.mkv", rate=50_000)})
        [partial] = await until(lambda: list(node.downloads.glob(".ariacluster/*/*/data/film.mkv")), "it runs")
        await node.stop()
        node.downloads = tmp_path / "new"
        await node.start("--no-mdns")
        await node.process.wait_for_text(str(partial.parents[2]))
        assert partial.exists()


WITH_SMALL_FILES = """
import resource, signal
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGXFSZ])
resource.setrlimit(resource.RLIMIT_FSIZE, (20_000_000, 20_000_000))
"""


async def test_file_too_large_for_the_file_system_fails_with_advice(tmp_path: Path) -> None:
    """A limit on the size of files gives the same error as FAT32, if its signal is blocked."""
    limited = nodes.patched(WITH_SMALL_FILES)
    async with serving() as origin, nodes.cluster(tmp_path, 1, programs=[limited]) as cluster:
        _, added = await cluster.nodes[0].post("/tasks", {"url": origin.url("/bytes/40000000/film.mkv")})
        [task] = await cluster.finished([added["id"]])
        assert task["attempt"] == 2, "one retry, which another node could have taken"
        assert "FAT32" in task["error_message"]
