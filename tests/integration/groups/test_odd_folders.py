"""Folders on sites of many kinds, compared with wget, and folders of which a part can't be read."""

import asyncio
import re
import shlex
import time
from collections.abc import AsyncIterator
from dataclasses import replace
from itertools import count
from pathlib import Path
from typing import Any

import pytest
import pytest_asyncio

from tests.support import nodes
from tests.support.cli import ariacluster
from tests.support.folders import files_in
from tests.support.nodes import Cluster
from tests.support.servers import index_sites
from tests.support.servers.folder_servers import find_program
from tests.support.servers.index_sites import FILES, SITES, page, path_of
from tests.support.servers.scripted import Request, Response, file, scripted
from tests.support.waiting import until

pytestmark = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="module")]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Cluster]:
    async with nodes.cluster(tmp_path_factory.mktemp("odd"), 1) as made:
        # A rate limit ends an attempt after a few files, and each further attempt waits for this delay.
        await made.nodes[0].call("PATCH", "/settings", {"retry_delay": 1})
        yield made


async def ended(cluster: Cluster, path: str, request: dict[str, Any]) -> tuple[dict[str, Any], dict[str, Any]]:
    """Add or sync a group. Return it once it has ended, and the changes."""
    status, result = await cluster.nodes[0].post(path, request)
    assert status == 200, result
    [group] = await cluster.finished([result["task"]["id"]])
    return group, result["changes"]


async def contents_by_wget(url: str, folder: Path) -> set[bytes]:
    """Return the contents of the files that wget gets. It names them after their links, and saves the pages, too."""
    options = ["--recursive", "--no-parent", "--ignore-case", "--quiet", "--no-proxy", "--no-config"]
    wget = await asyncio.create_subprocess_exec(find_program("wget"), *options, url, cwd=folder)
    await wget.wait()
    return {content for content in files_in(folder).values() if not content.startswith(b"<html>")}


@pytest.mark.slow
@pytest.mark.parametrize("kind", SITES)
async def test_site_gives_the_files_that_wget_gets(cluster: Cluster, tmp_path: Path, kind: str) -> None:
    async with scripted(SITES[kind]) as server:
        url = f"{server.url}/pub/"
        group, changes = await ended(cluster, "/groups", {"url": url, "name": kind})
        assert (group["status"], changes["skipped"]["entries"]) == ("completed", [])
        ours = files_in(cluster.nodes[0].downloads / kind)
        assert ours == FILES
        assert await contents_by_wget(url, tmp_path) == set(ours.values())


async def test_printed_command_completes_the_folder_and_a_later_sync_heals_it(cluster: Cluster) -> None:
    refused = {"sub", "it's [odd]"}

    def serve(request: Request) -> Response:
        if path_of(request) in refused:
            return Response(403)
        return index_sites.plain(request) if path_of(request) else page("a.bin", "sub/", "it's%20%5Bodd%5D/")

    node = cluster.nodes[0]
    async with scripted(serve) as server:
        added = await ariacluster("add", "-r", f"{server.url}/pub/", "--out", "gaps", "--watch", url=node.address)
        assert added.code == 1 and "Skipped sub: " in added.err and "Skipped it's [odd]: " in added.err, added
        assert list(files_in(node.downloads / "gaps")) == ["a.bin"]

        command = re.findall("`ariacluster (.*?)`", added.out + added.err)[-1]
        accepted = await ariacluster(*shlex.split(command), "--watch", url=node.address)
        assert accepted.code == 0, accepted

        refused.remove("sub")
        group, _ = await ended(cluster, "/groups/gaps/sync", {})
        skipped = group["group"]["skipped"]
        assert (group["status"], skipped["count"], skipped["blocking_count"]) == ("completed", 1, 0)
        assert len(files_in(node.downloads / "gaps")) == 3


async def test_sync_keeps_the_files_of_a_subfolder_that_it_cannot_read(cluster: Cluster) -> None:
    refused = set[str]()
    async with scripted(lambda one: Response(404) if path_of(one) in refused else index_sites.plain(one)) as server:
        await ended(cluster, "/groups", {"url": f"{server.url}/pub/", "name": "kept"})
        refused.add("sub")
        group, changes = await ended(cluster, "/groups/kept/sync", {})
        assert (group["status"], group["group"]["files_by_status"]) == ("failed", {"completed": len(FILES)})
        assert changes["gone"]["count"] == changes["dropped"]["count"] == 0
        refused.clear()
        group, changes = await ended(cluster, "/groups/kept/sync", {})
        assert (group["status"], changes["new"]["count"]) == ("completed", 0)


async def test_many_skipped_entries_are_counted_and_accepted_at_once(cluster: Cluster) -> None:
    top = page("a.bin", *(f"closed-{number}/" for number in range(200)))
    async with scripted(lambda one: index_sites.plain(one) if path_of(one) else top) as server:
        request = {"url": f"{server.url}/pub/", "name": "many"}
        _, narrow = await cluster.nodes[0].post("/groups/preview", request | {"include": ["a.*"]})
        assert narrow["changes"]["skipped"]["count"] == 0
        group, changes = await ended(cluster, "/groups", request | {"exclude": ["*/.*", ".*"]})
        skipped = group["group"]["skipped"]
        assert (group["status"], skipped["blocking_count"], len(changes["skipped"]["entries"])) == ("failed", 200, 200)
        assert len(skipped["entries"]) < 30
        group, _ = await ended(cluster, "/groups/many/sync", {"exclude": skipped["accept_with"]})
        assert group["status"] == "completed"


async def test_new_keys_are_used_but_are_no_change(cluster: Cluster) -> None:
    numbers, keys = count(), [""]

    def serve(request: Request) -> Response:
        if not path_of(request):
            keys[0] = f"Secret{next(numbers)}"
            return page(f"a.bin?k={keys[0]}")
        return file(request, b"a") if request.query.get("k") == keys[0] else Response(403)

    async with scripted(serve) as server:
        request = {"url": f"{server.url}/pub/", "name": "expiring", "defaults": {"paused": True}}
        _, added = await cluster.nodes[0].post("/groups", request)
        await cluster.nodes[0].post("/groups/expiring/sync", {})
        await cluster.nodes[0].post(f"/tasks/{added['task']['id']}/resume")
        [group] = await cluster.finished([added["task"]["id"]])
        assert group["status"] == "completed"
        again, changes = await ended(cluster, "/groups/expiring/sync", {})
    assert (changes["unchanged_count"], again["attempt"]) == (1, group["attempt"])
    assert "Secret" not in str(again) + await cluster.nodes[0].process.text()


async def test_listing_and_files_log_in_once(cluster: Cluster) -> None:
    def serve(request: Request) -> Response:
        if "session=1" not in request.cookies:
            return index_sites.behind_login(request)
        if not path_of(request):
            return page("large.bin", *(f"{number}.bin" for number in range(23)))
        return file(request, bytes(5_000_000 if "large" in request.path else 1))

    async with scripted(serve) as server:
        group, _ = await ended(cluster, "/groups", {"url": f"{server.url}/pub/", "name": "login"})
    assert group["status"] == "completed"
    assert sum(request.path == "/pub/login" for request in server.requests) == 1


async def test_file_under_way_does_not_inflate_the_estimated_size(cluster: Cluster) -> None:
    def serve(request: Request) -> Response:
        if not path_of(request):
            return page("small.bin", "large.bin")
        if request.method == "HEAD":  # Without an answer, the listing has no sizes.
            return Response(405)
        if "small" in request.path:
            return file(request, b"a")
        return replace(file(request, bytes(8_000_000)), cut=3_000_000, cut_when=asyncio.Event())

    async def group_under_way() -> dict[str, Any] | None:
        [group] = await cluster.tasks([group_id])
        has_small_file = group["group"]["files_by_status"].get("completed") == 1
        return group if has_small_file and group["completed_bytes"] > 2_000_000 else None

    async with scripted(serve) as server:
        request = {"url": f"{server.url}/pub/", "name": "estimate", "defaults": {"options": {"split": "1"}}}
        status, added = await cluster.nodes[0].post("/groups", request)
        assert status == 200, added
        group_id = added["task"]["id"]
        group = await until(group_under_way, "one file has arrived, and the other has begun")
        await cluster.nodes[0].call("DELETE", f"/tasks/{group_id}")
    assert group and group["group"]["unsized_count"] == 2
    assert group["total_bytes"] == group["completed_bytes"]


@pytest.mark.slow
@pytest.mark.parametrize("status", [429, 503])
async def test_listing_slows_down_for_a_rate_limit(cluster: Cluster, status: int) -> None:
    answered: list[float] = []

    def serve(request: Request) -> Response:
        if sum(at > time.monotonic() - 1 for at in answered) >= 5:
            return Response(status)
        answered.append(time.monotonic())
        if request.path.endswith(".bin"):
            return file(request, b"a")
        return page("a.bin") if path_of(request) else page(*(f"{number}/" for number in range(30)))

    async with scripted(serve) as server:
        node, name = cluster.nodes[0], f"limit-{status}"
        added = await ariacluster("add", "-r", f"{server.url}/pub/", "--out", name, "--watch", url=node.address)
    assert added.code == 0, added
    assert len(files_in(node.downloads / name)) == 30
