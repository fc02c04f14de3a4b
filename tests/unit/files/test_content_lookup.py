"""Content is found by its checksum, and a task waits for another download of it only while that helps."""

import asyncio
import hashlib
from contextlib import aclosing, nullcontext
from typing import Any

import pytest

from ariacluster.domain.errors import Conflict
from ariacluster.domain.task import Task, name_of
from ariacluster.domain.task_spec import TaskSpec
from ariacluster.messages import to_text
from ariacluster_node.files import content_lookup
from ariacluster_node.files.content_lookup import GONE_S, STUCK_S, Holder, Turn
from ariacluster_node.files.link_check import LinkCheck
from ariacluster_node.gateway.origin_probe import Probe
from ariacluster_node.state.commands import Assign, Remove, Submit
from ariacluster_node.storage.interface import Arriving, ContentAnswer, ManifestFile
from ariacluster_node.storage.manifests import Manifest
from ariacluster_node.worker import worker
from tests.support.fakes.site import SPEC, FakeSite, SiteNode, working
from tests.support.waiting import until

OLD, NEW = "a" * 16, "b" * 16
CONTENT = bytes(range(100))
CHECKSUM = f"sha-256={hashlib.sha256(CONTENT).hexdigest()}"


async def site_with_file(content: bytes = CONTENT, *, is_public: bool = False) -> FakeSite:
    """Return a site whose node `m` has the file of the listed task `OLD`, which claims to have `CHECKSUM`."""
    site = FakeSite()
    holder, _ = await site.up("mn")
    await site.commit(Submit(OLD, SPEC))
    await holder.publish(OLD, {"other": b""})
    (path := holder.download_folder / "file").write_bytes(content)
    modified = path.stat().st_mtime_ns
    row = ManifestFile(
        name="file", path="file", size=len(content), modified=modified, claim=1, checksum=CHECKSUM, is_public=is_public
    )
    manifest = Manifest(id="c" * 16, task=OLD, files=(row,))
    await holder.adapters.stored_files.from_manifests(lambda manifests: manifests.save([manifest]))
    return site


async def holders(node: SiteNode) -> list[Holder]:
    return (await node.content_lookup.find([CHECKSUM])).holders.get(CHECKSUM, [])


async def read(node: SiteNode, holder: Holder, span: range) -> bytes:
    async with aclosing(node.content_lookup.read(holder, span)) as pieces:
        return b"".join([piece async for piece in pieces])


@pytest.mark.parametrize("is_public", [False, True])
async def test_removed_download_is_offered_only_if_it_is_public(is_public: bool) -> None:
    site = await site_with_file(is_public=is_public)
    [holder] = await holders(site.nodes["n"])
    assert await read(site.nodes["n"], holder, range(10, 20)) == CONTENT[10:20]
    await site.commit(Remove(OLD))
    assert bool(await holders(site.nodes["n"])) == is_public


async def test_file_is_found_and_read_although_its_download_is_removed_meanwhile(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    site = await site_with_file(is_public=True)
    files = site.nodes["m"].adapters.stored_files
    run_query = files.from_manifests

    async def remove_after(query: Any) -> Any:
        result = await run_query(query)
        await run_query(lambda manifests: manifests.forget(["c" * 16], retire=[OLD]))
        return result

    monkeypatch.setattr(files, "from_manifests", remove_after)
    [holder] = await holders(site.nodes["n"])
    assert await read(site.nodes["n"], holder, range(100)) == CONTENT


@pytest.mark.parametrize("span", [range(100), range(10, 20)])
async def test_file_that_only_claims_its_checksum_is_refused_and_no_longer_offered(span: range) -> None:
    node = (await site_with_file(CONTENT[::-1])).nodes["n"]
    [holder] = await holders(node)
    with pytest.raises(Conflict):
        await read(node, holder, span)
    assert not await holders(node)


@pytest.mark.parametrize("is_intact", [False, True])
async def test_single_download_uses_its_server_only_if_the_file_at_home_is_wrong(
    monkeypatch: pytest.MonkeyPatch, is_intact: bool
) -> None:
    monkeypatch.setattr(worker, "POLL_INTERVAL_S", 0.005)
    site = await site_with_file(CONTENT if is_intact else CONTENT[::-1])
    node = site.nodes["n"]
    await site.commit(
        Submit(NEW, TaskSpec(urls=("http://other/new",), checksum=CHECKSUM)), Assign(NEW, 1, node.me.id, "")
    )
    async with working(node):
        await until(lambda: node.status_of(NEW)() == "completed" or bool(node.downloader.added))
    assert node.storage.published == ({"new": CONTENT} if is_intact else {})


SAME, LARGER = Probe(size=len(CONTENT), name="file"), Probe(size=len(CONTENT) + 1, name="new")


@pytest.mark.parametrize(
    ("links", "answer", "outcome"),
    [
        ("http://other/file", Probe(size=len(CONTENT), name="file", checksum=CHECKSUM), "copied"),
        ("http://other/file", SAME, "noted"),
        ("http://other/new", Probe(size=len(CONTENT), name="new", checksum=CHECKSUM), "noted"),
        ("http://other/file", None, "noted"),
        ("http://other/new", Probe(size=7, is_page=True), "noted"),
        ("http://other/file", Probe(is_missing=True), "noted"),
        ("http://other/new", Probe(is_missing=True), "downloaded"),
        ("ftp://other/file", None, "downloaded"),
        ("http://other/file ftp://mirror/file", None, "downloaded"),
        ("http://other/new", LARGER, "failed"),
        ("http://other/file", Probe(size=len(CONTENT), checksum=f"sha-256={'0' * 64}"), "failed"),
        ("http://other/new http://mirror/new", LARGER, "downloaded"),
    ],
)
async def test_servers_answer_decides_about_the_file_at_home(
    monkeypatch: pytest.MonkeyPatch, links: str, answer: Probe | None, outcome: str
) -> None:
    monkeypatch.setattr(worker, "POLL_INTERVAL_S", 0.005)
    site = await site_with_file()
    node = site.nodes["n"]
    node.origin_probe.otherwise = answer
    await site.commit(
        Submit(NEW, TaskSpec(urls=tuple(links.split()), checksum=CHECKSUM)), Assign(NEW, 1, node.me.id, "")
    )
    async with working(node):
        await until(lambda: node.status_of(NEW)() in ("completed", "failed") or bool(node.downloader.added))
    task = node.task(NEW)
    notes = [to_text(note) for note in task.result.home_notes] if task.result else None
    assert bool(node.downloader.added) == (outcome == "downloaded")
    assert notes == {"copied": [], "noted": [f"{name_of(task)} is from file on m"]}.get(outcome)
    assert ("that of file on m" in to_text(task.reason)) == (outcome == "failed")


async def test_file_that_only_claims_its_checksum_contradicts_no_server() -> None:
    node = (await site_with_file(CONTENT[::-1])).nodes["n"]
    node.origin_probe.otherwise = LARGER
    choice = await LinkCheck(node.content_lookup, node.origin_probe, ()).choose(SPEC, await holders(node))
    assert not choice.holders


async def test_hanging_node_delays_only_the_first_search(monkeypatch: pytest.MonkeyPatch) -> None:
    site, asked, released = await site_with_file(), [], asyncio.Event()

    async def hang(*request: object) -> ContentAnswer:
        asked.append(request)
        await released.wait()
        return ContentAnswer()

    monkeypatch.setattr(content_lookup, "MIN_WAIT_S", 0.05)
    monkeypatch.setattr(site.peers, "fetch_content", hang)
    for digit in "12":
        await site.nodes["n"].content_lookup.find([f"sha-256={digit * 64}"])
    released.set()
    await asyncio.sleep(0)
    assert len(asked) == 1


@pytest.mark.parametrize("content", [CONTENT, b"private"], ids=["right", "wrong"])
async def test_users_file_is_sent_only_for_its_checksum(content: bytes) -> None:
    site = FakeSite()
    holder, asker = await site.up("mn")
    holder.download_folder.mkdir()
    (holder.download_folder / "own").write_bytes(content)
    [found] = (await asker.content_lookup.find([CHECKSUM], paths={CHECKSUM: "own"})).holders[CHECKSUM]
    with nullcontext() if content == CONTENT else pytest.raises(Conflict):
        assert await asker.content_lookup.source(found).read(1, 0, len(content)) == content


def other(seq: int = 1, progress: int = 0, *, uses_origin: bool = False, servers: str = "ab") -> list[Arriving]:
    return [Arriving(CHECKSUM, OLD, seq, uses_origin, tuple(servers), progress)]


@pytest.mark.parametrize(
    ("searches", "waits"),
    [
        ({0: []}, False),
        ({0: other(seq=1)}, True),
        ({0: other(seq=9)}, False),
        ({0: other(uses_origin=True, servers="c")}, False),
        ({0: other(uses_origin=True, servers="a")}, False),
        ({0: other(uses_origin=True, servers="abc")}, True),
        ({0: other(seq=9, uses_origin=True)}, True),
        ({0: other(), STUCK_S: other(progress=1)}, True),
        ({0: other(), STUCK_S: other()}, False),
        ({0: other(), 1: []}, True),
        ({0: other(), 1: [], 1 + GONE_S: []}, False),
    ],
)
def test_task_waits_only_for_a_download_that_is_ahead_and_gets_on(
    monkeypatch: pytest.MonkeyPatch, searches: dict[float, list[Arriving]], waits: bool
) -> None:
    turn = Turn(Task(id=NEW, spec=SPEC, seq=5, created_at=0, updated_at=0), servers="ab")
    for now, arriving in searches.items():
        monkeypatch.setattr(content_lookup, "loop_time", lambda now=now: now)
        must_wait = turn.must_wait(arriving)
    assert must_wait == waits


async def test_reader_without_a_task_waits_for_any_download_from_its_server() -> None:
    assert Turn(None, servers="a").must_wait(other(seq=9))
    assert not Turn(None, servers="c").must_wait(other(seq=9))
