"""Servers that drop connections, go offline or send the wrong content, on real nodes."""

import asyncio
from base64 import b64encode
from collections.abc import AsyncIterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import psutil
import pytest
import pytest_asyncio

from ariacluster_node.aria2.crash_isolation import ISOLATE_AFTER
from tests.integration.files.steps import small_disk, task_when
from tests.support import nodes, ports
from tests.support.cli import ariacluster
from tests.support.nodes import Node
from tests.support.servers.certificates import own_certificate
from tests.support.servers.origin import Origin, serving
from tests.support.waiting import until

pytestmark = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="module")]

METALINK = """<?xml version="1.0" encoding="UTF-8"?><metalink xmlns="urn:ietf:params:xml:ns:metalink">
<file name="disk.iso"><size>{size}</size><url>{url}</url></file></metalink>"""


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[nodes.Cluster]:
    """One node for the tests that change no setting and leave no task waiting."""
    async with nodes.cluster(tmp_path_factory.mktemp("unreliable"), 1) as made:
        yield made


async def submit(node: Node, url: str, **more: Any) -> str:
    status, task = await node.post("/tasks", {"url": url, **more})
    assert status == 201, task
    return str(task["id"])


async def wait_for_reason(node: Node, task: str, text: str) -> None:
    await task_when(node, {"id": task}, lambda found: text in str(found["reason"]), f"the reason has {text!r}")


async def test_truncated_transfers_fail_after_max_attempts(cluster: nodes.Cluster) -> None:
    async with serving() as origin:
        [node] = cluster.nodes
        short = origin.url("/bytes/200000/short.zip", cut=100_000, ranges=0)
        stale = origin.put(
            "/stale.meta4",
            METALINK.format(size=300_000, url=origin.url("/bytes/200000/disk.iso")).encode(),
            "application/metalink4+xml",
        )
        ids = [await submit(node, url, max_attempts=2) for url in (short, stale)]
        cut, other = await cluster.finished(ids)
        assert (cut["status"], other["status"]) == ("failed", "failed"), (cut, other)
        assert sum(origin.requests.values()) < 30
        assert "should have 300,000 bytes" in other["error_message"], other["error_message"]


@pytest.mark.slow
async def test_server_outage_fails_no_download(tmp_path: Path) -> None:
    """All three nodes lose the server, and continue when it is back."""
    async with serving() as origin, nodes.cluster(tmp_path, 3, slots=1) as cluster:
        node = cluster.nodes[0]
        paths = [f"/bytes/3000000/{number}.bin" for number in range(6)]
        ids = [await submit(node, origin.url(path, rate=30_000), max_attempts=1) for path in paths]

        async def some_run() -> bool:
            return sum(bool(task["completed_bytes"]) for task in await cluster.tasks(ids)) == 3

        await until(some_run, "each node downloads")
        await origin.shut()

        known: set[str] = set()

        async def all_wait_for_server() -> bool:
            """Collect the reasons over time: a task has another one while it is retried."""
            tasks = await cluster.tasks(ids)
            assert "failed" not in {task["status"] for task in tasks}
            known.update(task["id"] for task in tasks if "be reached" in task["reason"])
            return len(known) == len(ids)

        await until(all_wait_for_server, "all have said that they wait for the server")
        for path in paths:
            origin.throttle(path, None)
        await origin.open()
        done = await cluster.finished(ids)
        assert {task["status"] for task in done} == {"completed"}, [task["error_message"] for task in done]


async def test_node_without_network_leaves_the_downloads_to_others(tmp_path: Path) -> None:
    with_dead_proxy = nodes.patched(f"import os; os.environ['http_proxy'] = 'http://127.0.0.1:{ports.free_port()}'")
    async with serving() as origin, nodes.cluster(tmp_path, 2, programs=[None, with_dead_proxy]) as cluster:
        good = cluster.nodes[0]
        ids = [await submit(good, origin.url(f"/bytes/1000/{number}.bin"), max_attempts=1) for number in range(20)]
        done = await cluster.finished(ids)
        assert {(task["status"], task["node_name"]) for task in done} == {("completed", good.name)}


async def test_link_that_works_once_is_not_used_up(tmp_path: Path) -> None:
    async with serving() as origin, nodes.cluster(tmp_path, 2) as cluster:
        [done] = await cluster.finished([await submit(cluster.nodes[0], origin.url("/bytes/1000/a.zip", quota=1))])
        assert done["status"] == "completed", done


FILM = "/bytes/8000000/film.mkv"

RESUME_RATE = 2_000_000
"""Bytes per second. aria2 fills each gap with a request for the whole rest, and hangs up at the end of the gap. Without a
limit, the server would count the megabytes that it has written to the socket by then."""


async def partly_downloaded(node: Node, task: str) -> int:
    """Wait until a third of the film is downloaded. Return the bytes."""

    async def enough() -> int:
        there = (await node.get(f"/tasks/{task}"))[1]["completed_bytes"] or 0
        return there if there > 2_500_000 else 0

    return int(await until(enough, "a third of it is there"))


async def assert_resumes_after_relink(cluster: nodes.Cluster, origin: Origin, task: str) -> None:
    [failed] = await cluster.finished([task])
    assert (failed["status"], failed["needs_link"]) == ("failed", True), failed
    assert "web page instead of film.mkv" in failed["error_message"]
    new = "/bytes/8000000/new-link"
    origin.put(new, origin.body(FILM))
    status, known = await cluster.nodes[0].post(f"/tasks/{task}/relink", {"url": origin.url(new, rate=RESUME_RATE)})
    assert status == 200, known
    [done] = await cluster.finished([task])
    assert done["status"] == "completed", done
    assert await asyncio.to_thread(cluster.path(done).read_bytes) == origin.body(FILM)
    assert origin.served[new] < 6_500_000, "it was resumed"


@pytest.mark.slow
@pytest.mark.parametrize("to", [None, "/bytes/64/expired.txt"])
async def test_expired_link_keeps_the_bytes_of_a_paused_download(tmp_path: Path, to: str | None) -> None:
    async with serving() as origin, nodes.cluster(tmp_path, 1) as cluster:
        [node] = cluster.nodes
        task = await submit(node, origin.url(FILM, rate=200_000))
        await partly_downloaded(node, task)
        assert (await node.post(f"/tasks/{task}/pause"))[0] == 200
        origin.expire(FILM, to=to)
        assert (await node.post(f"/tasks/{task}/resume"))[0] == 200
        await assert_resumes_after_relink(cluster, origin, task)


async def test_expired_link_keeps_the_bytes_behind_a_proxy(tmp_path: Path) -> None:
    """The origin is the proxy, too: it answers for any host."""
    async with serving() as origin, nodes.cluster(tmp_path, 1, arguments=["--proxy", origin.url("")]) as cluster:
        [node] = cluster.nodes
        task = await submit(node, f"http://films.invalid{FILM}?rate=200000")
        await partly_downloaded(node, task)
        assert (await node.post(f"/tasks/{task}/pause"))[0] == 200
        origin.expire(FILM)
        assert (await node.post(f"/tasks/{task}/resume"))[0] == 200
        await assert_resumes_after_relink(cluster, origin, task)


async def test_link_that_expires_while_it_runs_keeps_the_bytes(cluster: nodes.Cluster) -> None:
    async with serving() as origin:
        [node] = cluster.nodes
        task = await submit(node, origin.url(FILM, rate=200_000))
        await partly_downloaded(node, task)
        origin.expire(FILM)
        await origin.shut()
        await origin.open()
        await assert_resumes_after_relink(cluster, origin, task)


@pytest.mark.parametrize(
    "text", [{"etag": "each", "modified": "Wed, 01 Jan 2025 00:00:00 GMT"}, {"etag": "", "modified": "now"}]
)
async def test_same_file_is_resumed_despite_changing_validators(cluster: nodes.Cluster, text: dict[str, str]) -> None:
    async with serving() as origin:
        [node] = cluster.nodes
        task = await submit(node, origin.url(FILM, rate=200_000, **text))
        await partly_downloaded(node, task)
        assert (await node.post(f"/tasks/{task}/pause"))[0] == 200
        origin.served.clear()
        origin.throttle(FILM, RESUME_RATE)
        assert (await node.post(f"/tasks/{task}/resume"))[0] == 200
        [done] = await cluster.finished([task])
        assert done["status"] == "completed", done
        assert origin.served[FILM] < 6_500_000, "it was resumed"


async def test_resuming_checks_the_file_although_head_is_refused(cluster: nodes.Cluster) -> None:
    """The server also needs the cookie of a redirect. An empty response keeps the bytes; a new file is not mixed with them."""
    async with serving() as origin:
        [node] = cluster.nodes
        new = origin.body(FILM)[::-1]
        task = await submit(node, origin.url(FILM, rate=600_000, head=400, knock=1), options={"split": "1"})
        await partly_downloaded(node, task)
        assert (await node.post(f"/tasks/{task}/pause"))[0] == 200
        origin.put(FILM, b"")
        assert (await node.post(f"/tasks/{task}/resume"))[0] == 200
        [failed] = await cluster.finished([task])
        assert failed["needs_link"], failed
        origin.put(FILM, new)
        origin.throttle(FILM, None)
        assert (await node.post(f"/tasks/{task}/retry"))[0] == 200
        [done] = await cluster.finished([task])
        assert await asyncio.to_thread(lambda: cluster.path(done).read_bytes() == new)


async def test_unknown_host_is_shown_as_the_reason(tmp_path: Path) -> None:
    async with nodes.cluster(tmp_path, 1) as cluster:
        [node] = cluster.nodes
        task = await submit(node, "http://no-such-host.invalid/x")
        await wait_for_reason(node, task, "Waiting: server not found. The name no-such-host.invalid")


async def test_metalink_waits_for_its_unreachable_mirror(tmp_path: Path) -> None:
    document = METALINK.format(size=5, url=f"http://127.0.0.1:{ports.free_port()}/disk.iso").encode()
    async with nodes.cluster(tmp_path, 1) as cluster:
        [node] = cluster.nodes
        _, task = await node.post("/tasks", {"metalink": b64encode(document).decode(), "max_attempts": 1})
        await wait_for_reason(node, task["id"], "Waiting: no connection.")


async def test_file_of_unknown_size_that_outgrows_the_disks_fails(tmp_path: Path) -> None:
    async with (
        small_disk(tmp_path / "node1/downloads", 24) as one,
        small_disk(tmp_path / "node2/downloads", 24) as two,
        serving() as origin,
        nodes.cluster(tmp_path, 2) as cluster,
    ):
        first = cluster.nodes[0]
        assert (await first.call("PATCH", "/settings", {"min_free": 6_000_000}))[0] == 200
        task = await submit(first, origin.url("/bytes/9000000000/endless.tar", chunked=1, ranges=0))
        [failed] = await cluster.finished([task])
        assert failed["status"] == "failed", failed
        assert "does not report the file's size" in failed["error_message"]
        assert origin.served["/bytes/9000000000/endless.tar"] < 40_000_000, "it was given up at the first full disk"

        async def empty() -> bool:
            return all(psutil.disk_usage(str(disk)).used < 1_000_000 for disk in (one, two))

        await until(empty, "its space is free again")
        good = await submit(first, origin.url("/bytes/1000/small.bin"))
        [done] = await cluster.finished([good])
        assert done["status"] == "completed", done


async def test_dead_magnets_and_trickling_servers_make_room(tmp_path: Path) -> None:
    async with serving() as origin, nodes.cluster(tmp_path, 1, slots=2) as cluster:
        [node] = cluster.nodes
        assert (await node.call("PATCH", "/settings", {"stall_timeout": 3}))[0] == 200
        dead = await submit(node, f"magnet:?xt=urn:btih:{40 * 'a'}&dn=nobody has this")
        slow = await submit(node, origin.url("/bytes/1000000/slow.bin", rate=50, ranges=0))
        await wait_for_reason(node, dead, "was chosen")
        ids = [await submit(node, origin.url(f"/bytes/1000/{number}.bin")) for number in range(3)]
        done = await cluster.finished(ids)
        assert {task["status"] for task in done} == {"completed"}, done
        left = await cluster.tasks([dead, slow])
        assert not {task["status"] for task in left} & {"failed", "completed"}, left
        assert [task["failures"] for task in left] == [[], []]


async def test_own_certificate_is_reported_at_once_and_accepted_if_the_node_knows_it(tmp_path: Path) -> None:
    tls = own_certificate(tmp_path / "ca.pem")
    async with serving(tls) as origin, nodes.cluster(tmp_path, 1) as cluster:
        [node] = cluster.nodes
        url = origin.url("/bytes/100000/disk.bin")
        ran = await ariacluster("add", "--watch", url, url=f"http://{node.address}")
        assert (ran.code, "certificate is not trusted" in ran.err) == (1, True), ran
        [waiting] = (await node.get("/tasks"))[1]
        assert (waiting["status"], waiting["attention"], origin.served.total()) == ("pending", "no_server", 0), waiting
        for flags in (["--ca-certificate", str(tmp_path / "ca.pem")], ["--no-check-certificate"]):
            await node.stop()
            await node.start("--no-mdns", *flags)
            await cluster.whole()
            done = await cluster.finished([waiting["id"], await submit(node, url + flags[0])])
            assert {task["status"] for task in done} == {"completed"}, done


async def test_https_link_to_a_server_without_tls_says_so(cluster: nodes.Cluster) -> None:
    async with serving() as origin:
        url = origin.url("/bytes/1000/disk.bin").replace("http:", "https:")
        node = cluster.nodes[0]
        task = await submit(node, url)
        await wait_for_reason(node, task, "TLS handshake with the server failed")
        await node.call("DELETE", f"/tasks/{task}")


async def test_only_mirror_with_the_right_file_is_found(tmp_path: Path) -> None:
    async with serving() as origin, nodes.cluster(tmp_path, 1) as cluster:
        [node] = cluster.nodes
        right = "/bytes/3000000/disk.iso"
        stale = [origin.put(f"/stale{number}/disk.iso", origin.body(f"/bytes/3000000/{number}")) for number in range(2)]
        assert (await node.call("PATCH", "/settings", {"retry_delay": 0}))[0] == 200
        body = {"urls": [*stale, origin.url(right)], "checksum": f"sha-256={origin.sha256(right)}"}
        status, task = await node.post("/tasks", body)
        assert status == 201, task
        [done] = await cluster.finished([task["id"]])
        assert done["status"] == "completed", done
        assert await asyncio.to_thread(cluster.path(done).read_bytes) == origin.body(right)


async def test_download_keeps_its_bytes_when_it_is_renamed_and_aria2_is_killed(cluster: nodes.Cluster) -> None:
    async with serving() as origin:
        [node] = cluster.nodes
        task = await submit(node, origin.url(FILM, rate=600_000), options={"split": "1"}, out="old.mkv", max_attempts=1)
        await partly_downloaded(node, task)
        origin.throttle(FILM, 1_000)
        assert (await node.call("PATCH", f"/tasks/{task}", {"out": "new.mkv"}))[0] == 200

        async def has_resumed(killed: psutil.Process) -> bool:
            """A request of the killed aria2c may still arrive, so a request alone doesn't show that a new one runs."""
            with suppress(ValueError):
                return await node.aria2c() != killed and any("Range" in seen for seen in origin.seen[FILM])
            return False

        for _ in range(ISOLATE_AFTER + 1):
            aria2c = await node.aria2c()
            aria2c.kill()
            origin.seen.clear()
            await until(partial(has_resumed, aria2c), "it is resumed")
        origin.throttle(FILM, None)
        [done] = await cluster.finished([task])
        assert (done["attempt"], done["failures"], [file["path"] for file in done["files"]]) == (1, [], ["new.mkv"])
        assert await asyncio.to_thread(cluster.path(done).read_bytes) == origin.body(FILM)
