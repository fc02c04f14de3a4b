"""Record the fixtures of this version with a real node that has a password: `python -m tests.contract.formats.record`

`--again` replaces those of a version that has not been released yet; see `frozen.py`.
`node.tar.gz` has its data folder and its download folder. The keys and passwords in it protect nothing else.
"""

import asyncio
import json
import shutil
import sys
import tarfile
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from ariacluster import __version__
from ariacluster_node.system import disk_reserve
from tests.contract.formats import schemas
from tests.contract.formats.frozen import FIXTURES, released_versions
from tests.integration.files.steps import ask, completed, task_when
from tests.support import locked
from tests.support.nodes import Node
from tests.support.servers.origin import Origin

ORIGIN_PORT = 19_473
"""Fixed, because the recorded links have it."""

CONTENT = bytes(range(251)) * 20_000
"""Compresses well, and has a prime period, so that a misplaced piece shows."""

FILES = {"partial.bin": CONTENT, "large.bin": CONTENT, "grüße.txt": b"hello", "folder/a": b"a", "folder/b": b"b"}

WITH_FREQUENT_SNAPSHOTS = """
from ariacluster_node.raft import compaction
compaction.COMPACT_BYTES = 1
from ariacluster_node.main import main
main()
"""


@asynccontextmanager
async def serving_files(port: int = ORIGIN_PORT) -> AsyncIterator[Origin]:
    """Run the server of the recorded links."""
    origin = Origin()
    await origin.open(port)
    for name, content in FILES.items():
        origin.put(f"/{name}", content)
    for folder in ("folder", "unfinished"):
        page = f'<title>Index of /{folder}/</title><a href="a">a</a><a href="b">b</a>'
        origin.put(f"/{folder}/", page.encode(), "text/html")
    origin.put("/unfinished/a", b"a")
    try:
        yield origin
    finally:
        await origin.shut()


@asynccontextmanager
async def running(node: Node, **env: str) -> AsyncIterator[None]:
    """Run the node alone, and send its token with all requests."""
    with locked.logged_in():
        await node.start("--no-mdns", env=env)
        try:
            await node.ready(timeout=90)
            yield
        finally:
            await node.stop()


async def _add_tasks(node: Node, origin: Origin, folder: str) -> None:
    """Leave a task in each state that lasts, a completed and a failed group, and a removed task."""

    async def add(url: str, **fields: Any) -> Any:
        return await ask(node, "POST", "/tasks", {"url": url, "dir": folder, "force": True, **fields})

    await completed(node, await add(origin.url("/large.bin"), checksum=f"sha-256={origin.sha256('/large.bin')}"))
    await completed(node, await add(origin.url("/grüße.txt"), deliver_to=node.name))
    group = await ask(node, "POST", "/groups", {"url": origin.url("/folder/"), "defaults": {"dir": folder}})
    await completed(node, group["task"])
    defaults = {"dir": folder, "max_attempts": 1}
    group = await ask(node, "POST", "/groups", {"url": origin.url("/unfinished/"), "defaults": defaults})
    await task_when(node, group["task"], lambda task: task["status"] == "failed", "one of its files fails")
    await task_when(
        node, await add(origin.url("/missing"), max_attempts=1), lambda t: t["status"] == "failed", "it fails"
    )
    waiting = await add(origin.url("/waiting"), tags={"disk": "ssd"})
    await ask(node, "PATCH", f"/tasks/{waiting['id']}", {"priority": "high"})
    await ask(node, "POST", f"/tasks/{(await add(origin.url('/canceled'), paused=True))['id']}/cancel")
    await ask(node, "DELETE", f"/tasks/{(await add(origin.url('/removed'), paused=True))['id']}")
    partial = await add(origin.url("/partial.bin", login=1), headers=["X-Token: secret"], options={"split": "1"})
    await task_when(node, partial, lambda task: task["completed_bytes"] > 2**20, "it has a piece")
    await ask(node, "POST", f"/tasks/{partial['id']}/pause")


async def record(work: Path, target: Path) -> None:
    node = Node("nas", work, "fixture")
    usual, node.program = node.program, (sys.executable, "-c", WITH_FREQUENT_SNAPSHOTS)
    async with serving_files() as origin:
        origin.throttle("/partial.bin", 200_000)
        async with running(node, **locked.SETTINGS):
            token = (await ask(node, "POST", "/tokens", {"name": "client", "scope": "admin"}))["token"]
            await ask(node, "PATCH", "/settings", {"slots": 3})
            await _add_tasks(node, origin, "snapshot")
        node.program = usual
        async with running(node):
            await ask(node, "PATCH", "/settings", {"origin_limits": {"example.com": 2}})
            await _add_tasks(node, origin, "log")
        async with running(node):  # again, so that the responses have only what the disk has
            [latest] = await ask(node, "GET", "/history?limit=1")
            paths = ["/tasks", "/settings", f"/history?before={latest['seq'] + 1}"]
            groups = [task for task in await ask(node, "GET", "/tasks") if task["group"]]
            paths += [f"/tasks/{group['id']}/files" for group in groups]
            responses = {path: await ask(node, "GET", path) for path in paths}
    assert any(node.data.rglob("snapshot-*"))
    shutil.rmtree(node.data / disk_reserve.FOLDER)  # It has only random bytes, and a node writes it again.
    target.mkdir(exist_ok=True)
    with tarfile.open(target / "node.tar.gz", "w:gz") as archive:
        for folder in (node.data, node.downloads):
            archive.add(folder, folder.relative_to(work))
    for name, value in ("api", {"token": token, "responses": responses}), ("schemas", schemas.current()):
        (target / f"{name}.json").write_text(json.dumps(value).replace(str(work), "$WORK") + "\n")


def check_version(version: str, arguments: list[str]) -> None:
    """Exit unless the fixtures of this version may be written."""
    if version in released_versions():
        sys.exit(f"Version {version} is released, so its fixtures must stay. Raise the version first.")
    if (FIXTURES / version).exists() and arguments != ["--again"]:
        sys.exit(f"{FIXTURES / version} exists. Use --again to replace it.")


if __name__ == "__main__":
    check_version(__version__, sys.argv[1:])
    with tempfile.TemporaryDirectory() as folder:
        asyncio.run(record(Path(folder), FIXTURES / __version__))
