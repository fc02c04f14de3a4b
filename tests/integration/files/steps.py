"""What a user does with tasks, nodes and disks."""

import asyncio
import mmap
import os
import secrets
from base64 import b64encode
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import aiohttp
import pytest

from tests.support.folders import files_in
from tests.support.nodes import Cluster, Node
from tests.support.servers.origin import Origin
from tests.support.waiting import until

SHARED_NODES = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="module")]
"""The marks of a module that uses the fixtures of this folder."""


SMALL, LARGE = 100_000, 9_000_000
"""File sizes in bytes. A small download is hashed when it is published; a large one afterwards, in several blocks."""


async def ask(node: Node, method: str, path: str, body: Any = None) -> Any:
    """Return the answer to a request that must succeed."""
    status, answer = await node.call(method, path, body)
    assert status < 300, (status, answer)
    return answer


async def add(node: Node, url: str, /, **fields: Any) -> Any:
    """Add a download that runs on this node."""
    return await ask(node, "POST", "/tasks", {"url": url, "node": node.name, **fields})


async def add_metalink(node: Node, web: Origin, files: Mapping[str, bytes], /, **fields: Any) -> Any:
    """Add a download of these files, by path, that runs on this node."""
    entries = "".join(
        f'<file name="{path}"><url>{web.put(f"/{secrets.token_hex(8)}", content)}</url></file>'
        for path, content in files.items()
    )
    document = f'<metalink xmlns="urn:ietf:params:xml:ns:metalink">{entries}</metalink>'.encode()
    return await ask(node, "POST", "/tasks", {"metalink": b64encode(document).decode(), "node": node.name, **fields})


async def download(node: Node, url: str, /, **fields: Any) -> Any:
    """Download on this node, and return the completed task."""
    return await completed(node, await add(node, url, **fields))


async def task_when(node: Node, task: Any, condition: Callable[[Any], object], what: str) -> Any:
    """Return the task, as this node shows it, once the condition holds."""
    found: Any = None

    async def holds() -> bool:
        nonlocal found
        status, found = await node.get(f"/tasks/{task['id']}")
        return status == 200 and bool(condition(found))

    try:
        await until(holds, what)
    except TimeoutError as error:
        raise AssertionError(f"{error}: {found}") from None
    return found


async def completed(node: Node, task: Any) -> Any:
    return await task_when(node, task, lambda found: found["status"] == "completed", "the task is completed")


def holders(task: Any) -> set[str]:
    """Return the names of the nodes where the task's files can be read."""
    return {place["node"]["name"] for place in task["locations"] if place["online"]}


async def stored_on(task: Any, *nodes: Node) -> Any:
    """Return the task once its files can be read on exactly these nodes."""
    names = {node.name for node in nodes}
    return await task_when(nodes[0], task, lambda found: holders(found) == names, f"the files are on {sorted(names)}")


async def copy(task: Any, source: Node, target: Node) -> None:
    """Copy the files from the only node that has them, and wait until they are there."""
    await ask(source, "POST", f"/tasks/{task['id']}/copy", {"node": target.name})
    await stored_on(task, source, target)
    await stored_on(task, target, source)


async def verify(node: Node, task: Any) -> Any:
    """Return the task once all its copies are checked."""
    await ask(node, "POST", f"/tasks/{task['id']}/verify")

    def is_checked(found: Any) -> bool:
        return not any(place["verifying"] for place in (*found["locations"], *found["damaged"]))

    return await task_when(node, task, is_checked, "all copies are checked")


async def share(node: Node, task: Any, file: int = 1) -> str:
    """Return the path of a share link. File 0 is the archive."""
    link = await ask(node, "POST", f"/tasks/{task['id']}/share", {"file": file})
    return urlsplit(str(link["url"])).path


async def delete(node: Node, task: Any) -> None:
    await ask(node, "DELETE", f"/tasks/{task['id']}?data=true")


async def gone(*paths: Path) -> None:
    await until(lambda: not any(map(os.path.lexists, paths)), f"{paths} are deleted")


async def catch_up(node: Node, web: Origin) -> None:
    """Download a file and delete it. By then the node has done what it was told before, so a file that is there stays."""
    task = await download(node, web.url(f"/bytes/1/{secrets.token_hex(8)}"))
    await delete(node, task)
    await gone(node.downloads / task["name"])


async def restart(cluster: Cluster, *nodes: Node) -> None:
    """Start stopped nodes, and wait until the cluster has them back."""
    for node in nodes:
        await node.start("--no-mdns")
    await cluster.whole()


@asynccontextmanager
async def stopped(cluster: Cluster, node: Node) -> AsyncIterator[None]:
    await node.stop()
    try:
        yield
    finally:
        await restart(cluster, node)


@asynccontextmanager
async def drained(node: Node) -> AsyncIterator[None]:
    await ask(node, "POST", f"/nodes/{node.name}/drain", {})
    try:
        yield
    finally:
        await ask(node, "POST", f"/nodes/{node.name}/undrain", {})


@asynccontextmanager
async def guest(cluster: Cluster, downloads: Path | None = None) -> AsyncIterator[Node]:
    """Let a further node join, and remove it at the end. `downloads`: its download folder, if not a new one."""
    host = cluster.nodes[0]
    node = Node(f"guest-{secrets.token_hex(2)}", host.data.parents[1], host.cluster)
    node.downloads = downloads or node.downloads
    await node.start("--no-mdns", "--join", host.address)
    try:
        await node.ready()
        yield node
    finally:
        await node.stop()
        await host.call("DELETE", f"/nodes/{node.name}?force=true")


async def read(node: Node, path: str, **headers: str) -> tuple[int, bytes]:
    """Return the status and body of a GET."""
    async with (
        aiohttp.ClientSession() as session,
        session.get(f"http://{node.address}{path}", headers=headers) as response,
    ):
        return response.status, await response.read()


def user_files(folder: Path) -> dict[str, bytes]:
    """Return the files below a folder by relative path, without those of the program."""
    return {path: content for path, content in files_in(folder).items() if ".ariacluster" not in path}


def edit(path: Path, *, keep_time: bool = False) -> bytes:
    """Change some bytes in place, and return the new content. `keep_time`: restore the time, as tag editors can."""
    before = path.stat()
    with path.open("r+b") as file:
        file.seek(before.st_size // 2)
        file.write(b"edit")
    later_ns = 0 if keep_time else 10 * 10**9
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns + later_ns))
    return path.read_bytes()


async def rot(node: Node, task: Any, path: Path, *, standalone: bool = False) -> bytes:
    """Change a bit of the task's file without a trace, like a faulty disk. Return the new content."""
    # Only the first write to a mapped page changes the file's times.
    with open(path, "r+b") as file, mmap.mmap(file.fileno(), 0) as mapped:  # noqa: ASYNC230
        before = os.fstat(file.fileno())
        while True:
            mapped[-1] = mapped[-1]
            os.utime(file.fileno(), ns=(before.st_atime_ns, before.st_mtime_ns))
            if standalone:  # a verification needs the cluster, but a read renews the fingerprint, too
                assert await read(node, f"/tasks/{task['id']}/files/1") == (200, mapped[:])
            else:
                assert not (await verify(node, task))["damaged"]
            mapped[-1] ^= 1
            if os.fstat(file.fileno()).st_mtime_ns == before.st_mtime_ns:
                return mapped[:]
            # The kernel has written the page to the disk meanwhile, so this write has left a trace. Undo it, and try again.
            mapped[-1] ^= 1


async def run(*command: str | Path) -> str:
    """Run a program. Return its output if it fails, otherwise an empty string."""
    try:
        process = await asyncio.create_subprocess_exec(
            *command, stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.STDOUT
        )
    except FileNotFoundError as error:
        return str(error)
    output, _ = await process.communicate()
    return (output.decode() or f"exit code {process.returncode}") if process.returncode else ""


@asynccontextmanager
async def mounted(place: Path, *arguments: str | Path) -> AsyncIterator[Path]:
    """Run `mount ARGUMENTS PLACE`, and unmount at the end. Skip the test if that is not possible.

    By default it mounts an empty tmpfs, which hides a folder as if its disk were unmounted.
    """
    await asyncio.to_thread(place.mkdir, parents=True, exist_ok=True)
    if problem := await run("mount", *(arguments or ("-t", "tmpfs", "tmpfs")), place):
        pytest.skip(f"nothing can be mounted here: {problem}")
    try:
        yield place
    finally:
        assert not await run("umount", "--lazy", place)


def small_disk(place: Path, megabytes: int) -> AbstractAsyncContextManager[Path]:
    return mounted(place, "-t", "tmpfs", "-o", f"size={megabytes}m", "tmpfs")
