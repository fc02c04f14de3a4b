"""Secrets of tasks must not reach logs, files, command lines, other servers or other downloads."""

import asyncio
import json
from pathlib import Path
from typing import Any

import psutil
import pytest

from tests.support import nodes
from tests.support.folders import files_in
from tests.support.nodes import Cluster
from tests.support.servers import origin
from tests.support.waiting import until

pytestmark = pytest.mark.integration

BEARER, COOKIE, IN_URL, AS_OPTION, FTP = (f"{word}-5ec4e7" for word in ("bearer", "cookie", "url", "option", "ftp"))
SECRETS = (BEARER, COOKIE, IN_URL, AS_OPTION, FTP)
HEADERS = [f"Authorization: Bearer {BEARER}", f"Cookie: sid={COOKIE}; theme=dark"]


async def submit(cluster: Cluster, **body: Any) -> str:
    status, task = await cluster.nodes[0].post("/tasks", body)
    assert status == 201, task
    return str(task["id"])


async def command_lines(cluster: Cluster) -> str:
    """Return the command lines of the node and its children."""
    family = await cluster.nodes[0].process.family()
    assert any("aria2c" in process.name() for process in family)
    read = [Path(f"/proc/{process.pid}/cmdline").read_bytes() for process in family]
    return b"\n".join(read).replace(b"\0", b" ").decode()


@pytest.mark.parametrize("form", ["text", "json"])
async def test_secrets_are_not_in_logs_files_or_command_lines(form: str, tmp_path: Path) -> None:
    settings = {"ARIACLUSTER_LOG_LEVEL": "debug", "ARIACLUSTER_LOG_FORMAT": form}
    async with origin.serving() as site, nodes.cluster(tmp_path, 1, programs=[nodes.UNFORKED], env=settings) as cluster:
        [node] = cluster.nodes
        port = site.url("").rpartition(":")[2]
        slow = await submit(cluster, url=site.url("/bytes/3000000/slow", rate=600_000), headers=HEADERS)
        login = await submit(cluster, url=f"http://ada:{IN_URL}@127.0.0.1:{port}/bytes/1000/login")
        # Each has a server of its own: others would wait until the first is back.
        failing: list[dict[str, Any]] = [
            {"url": site.url("/bytes/1000/gone", fail=404), "headers": HEADERS},
            {"url": site.url("/bytes/1000/shut", fail=403), "headers": HEADERS},
            {"url": f"http://ada:{IN_URL}@127.0.0.1:9/refused", "max_attempts": 1},
            {"url": f"http://ada:{IN_URL}@no-such-host.invalid/file", "max_attempts": 1},
            {"url": f"ftp://ada:{IN_URL}@127.0.0.1:10/file", "max_attempts": 1},
            {"url": "ftp://127.0.0.1:11/x", "options": {"ftp-user": "ada", "ftp-passwd": FTP}, "max_attempts": 1},
        ]
        options = {"http-user": "ada", "http-passwd": AS_OPTION}
        wanted = await submit(cluster, url=site.url("/bytes/1000/asked", fail=401), options=options, max_attempts=1)
        ids = [await submit(cluster, **body) for body in failing]
        known = await command_lines(cluster)
        engine = await cluster.nodes[0].aria2c()
        await asyncio.to_thread(_end, engine)  # the new aria2c gets the secrets again
        status, problem = await node.post(
            "/tasks", {"url": f"http://ada:{IN_URL}@x/y", "headers": [*HEADERS, "broken"]}
        )
        assert status == 400, problem
        done = await cluster.finished([slow, login])
        assert [task["status"] for task in done] == ["completed", "completed"]
        known += await command_lines(cluster)
        await until(lambda: _each_failed_once(cluster, [*ids, wanted]), "each of them fails once")
        assert site.seen["/bytes/3000000/slow"][-1]["Authorization"] == f"Bearer {BEARER}", "they were used"
        assert COOKIE in site.seen["/bytes/3000000/slow"][-1]["Cookie"]
        assert await node.stop() == 0
        text = await node.process.text()
        kept = b"".join((await asyncio.to_thread(files_in, node.data)).values())
    assert len(kept) > 1000 and b"sid=" not in kept
    for secret in SECRETS:
        assert secret.encode() not in kept, "they are encrypted on disk"
        assert secret not in known, [line for line in known.splitlines() if secret in line]
        assert secret not in text, [line for line in text.splitlines() if secret in line]
    assert "aria2 exited" in text and "attempt failed" in text
    if form == "json":
        lines = [json.loads(line) for line in text.splitlines()]
        assert all(line["on"] == node.name for line in lines), "and every line is JSON that says who wrote it"


async def _each_failed_once(cluster: Cluster, ids: list[str]) -> bool:
    return all(task["failures"] for task in await cluster.tasks(ids))


def _end(process: psutil.Process) -> None:
    process.kill()


async def test_login_is_not_sent_to_other_servers(tmp_path: Path) -> None:
    async with origin.serving() as site, origin.serving() as storage, nodes.cluster(tmp_path, 1) as cluster:
        [node] = cluster.nodes
        url = site.url("/bytes/3000000/model.bin", redirect=storage.url("/bytes/3000000/9e3510c2"))
        headers = ["Authorization: Bearer secret", "Cookie: session=secret", "Accept-Language: de"]
        status, task = await node.post("/tasks", {"url": url, "headers": headers})
        assert status == 201, task
        [done] = await cluster.finished([task["id"]])
        assert (done["status"], done["name"]) == ("completed", "model.bin"), done
        [seen, *_] = storage.seen["/bytes/3000000/9e3510c2"]
        assert seen["Accept-Language"] == "de"
        assert not {"Authorization", "Cookie"} & set(seen), seen


async def test_cookies_of_one_download_do_not_reach_others(tmp_path: Path) -> None:
    async with origin.serving() as site, nodes.cluster(tmp_path, 1, slots=1) as cluster:
        first, *others = [site.url(f"/bytes/100/{number}", cookies=1) for number in range(20)]
        [done] = await cluster.finished([await submit(cluster, url=first)])
        knocking = [site.url(f"/bytes/100/knock{number}", knock=1) for number in range(2)]
        ids = [await submit(cluster, url=url) for url in (*others, *knocking)]
        tasks = [done, *await cluster.finished(ids)]
        assert {task["status"] for task in tasks} == {"completed"}, tasks
        sent = [seen.get("Cookie", "") for number in range(20) for seen in site.seen[f"/bytes/100/{number}"]]
        assert set(sent) == {""}, sent
