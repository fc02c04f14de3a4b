"""Uploaded documents: parsing, replication to a majority, fetching on demand, and cleanup."""

import base64
import gzip
import hashlib

import pytest

from ariacluster.domain.errors import Duplicate, InvalidInput, NoQuorum, NotFound, PayloadTooLarge, Unavailable
from ariacluster.domain.task_spec import MAX_DOCUMENT, MAX_TEXT
from ariacluster.protocol.requests import RelinkRequest, TaskCreate, TaskPatch
from ariacluster_node.aria2.document_file import GZIP, file_of
from ariacluster_node.state.commands import Assign, MarkLost, Remove, Start
from ariacluster_node.system.lifecycle import background_tasks
from ariacluster_node.tasks import document_replication
from tests.support.fakes.site import FakeSite, SiteNode, working
from tests.support.servers.torrent import bencode
from tests.support.waiting import until

INFO = b"d6:lengthi7e4:name8:film.iso12:piece lengthi16384e6:pieces20:" + b"x" * 20 + b"e"
TORRENT = b"d4:info" + INFO + b"e"
HASH = hashlib.sha1(INFO).hexdigest()
SET = bencode(
    {
        "info": {
            "name": "set",
            "piece length": 16384,
            "pieces": b"x" * 20,
            "files": [{"length": n, "path": [str(n)]} for n in (1, 20, 300)],
        }
    }
)
METALINK = b"""<metalink xmlns="urn:ietf:params:xml:ns:metalink">
<file name="a.iso"><size>5</size><url>http://o/a</url></file>
<file name="b.iso"><size>6</size><url>http://o/b</url></file></metalink>"""


def upload(data: bytes = TORRENT, **fields: object) -> TaskCreate:
    return TaskCreate(torrent=base64.b64encode(data).decode(), **fields)


def digest(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()


def stored(node: SiteNode) -> list[str]:
    """Return the digests of the documents on the node's disk."""
    return [path.name for path in node.settings.data_folder.glob("documents/" + "?" * 64)]


@pytest.fixture
async def site() -> FakeSite:
    return await FakeSite.with_nodes("abc")


@pytest.fixture
def node(site: FakeSite) -> SiteNode:
    return site.nodes["b"]


async def test_torrent_is_identified_by_content(site: FakeSite, node: SiteNode) -> None:
    task = await node.submit(upload(dir="films"), "key")
    assert (task.name, task.document, task.info_hash, task.total_bytes) == ("film.iso", "torrent", HASH, 7)
    assert task.url == f"magnet:?xt=urn:btih:{HASH}&dn=film.iso"
    assert sum(digest(TORRENT) in stored(n) for n in site.nodes.values()) >= 2, "a majority has it"
    assert (await node.submit(upload(dir="films"), "key")).id == task.id
    with pytest.raises(Duplicate) as caught:
        await node.submit(TaskCreate(url=f"magnet:?xt=urn:btih:{HASH.upper()}"), None)
    assert caught.value.task == task.id


async def test_document_is_fetched_without_waiting_for_a_lost_node(site: FakeSite, node: SiteNode) -> None:
    await site.nodes["c"].documents.accept(digest(TORRENT), TORRENT)
    await node.replica.change(MarkLost(site.nodes["a"].me.id, since=1))
    assert await node.documents.data_of(digest(TORRENT)) == TORRENT
    assert ("fetch_document", site.nodes["a"].me.api_address) not in site.peers.calls


async def test_gzipped_torrent_is_unpacked(site: FakeSite, node: SiteNode) -> None:
    task = await node.submit(upload(gzip.compress(TORRENT)), None)
    assert (task.name, task.info_hash) == ("film.iso", HASH)
    assert digest(TORRENT) in stored(node)
    with pytest.raises(PayloadTooLarge):
        await node.submit(upload(gzip.compress(bytes(MAX_DOCUMENT + 1))), None)
    with pytest.raises(InvalidInput, match="damaged"):
        await node.submit(upload(GZIP + b"nonsense"), None)


async def test_metalink_is_one_task(node: SiteNode) -> None:
    create = TaskCreate(metalink=base64.b64encode(METALINK).decode())
    task = await node.submit(create, None)
    assert (task.name, task.document, task.total_bytes) == ("a.iso and 1 more", "metalink", 11)
    with pytest.raises(Duplicate):
        await node.submit(create, None)
    edited = await node.task_actions.edit(task.id, TaskPatch(dir="x", priority="high"))
    assert (edited.document, edited.dir, edited.name) == ("metalink", "x", task.name)
    with pytest.raises(InvalidInput):
        await node.task_actions.edit(task.id, TaskPatch(out="x"))
    relinked = await node.task_actions.relink(task.id, RelinkRequest(url="http://o/a"), by_admin=True)
    assert (relinked.document, relinked.name) == (None, "a")


async def test_size_counts_selected_files(site: FakeSite, node: SiteNode) -> None:
    task = await node.submit(upload(SET, options={"select-file": "3,1"}), None)
    me = node.me.id
    assert task.total_bytes == 301

    async def counted(wanted: str | None, **fields: object) -> int:
        patch = TaskPatch(options={"select-file": wanted}, **fields)
        return (await node.task_actions.edit(task.id, patch)).total_bytes

    await site.commit(Assign(task.id, 1, me, "why"), Start(task.id, 1, 16384))
    assert await counted("3,1", dir="x") == 16384, "the same files, so aria2's size still applies"
    assert await counted("1-2") == 21
    assert all(n.replica.state.tasks[task.id].size == 21 for n in site.nodes.values())
    assert node.replica.state.tasks[task.id].state == "pending"
    await site.commit(Assign(task.id, 2, me, "why"))
    assert node.replica.state.expected_bytes(me) == 21, "so much is kept free for it"
    assert node.replica.state.history.entries[-2].detail == "options"
    with pytest.raises(InvalidInput, match="from 1 to 3") as caught:
        await counted("4")
    assert caught.value.field == "options.select-file"
    assert await counted(None) == 321


async def test_selection_cannot_change_without_document(site: FakeSite, node: SiteNode) -> None:
    task = await node.submit(upload(SET), None)
    patch = TaskPatch(options={"select-file": "1"})
    for n in site.nodes.values():
        await n.document_folder.remove(digest(SET))
    with pytest.raises(Unavailable, match="Try again soon"):
        await node.task_actions.edit(task.id, patch)
    assert node.replica.state.tasks[task.id].spec.options == {}
    assert (await node.task_actions.edit(task.id, TaskPatch(priority="high"))).total_bytes == 321
    await site.nodes["a"].document_folder.put(digest(SET), SET)
    assert (await node.task_actions.edit(task.id, patch)).total_bytes == 1


@pytest.mark.parametrize(("known", "size"), [(5, 11), (16384, 16384)])
async def test_metalink_size_includes_waiting_files(site: FakeSite, node: SiteNode, known: int, size: int) -> None:
    task = await node.submit(TaskCreate(metalink=base64.b64encode(METALINK).decode()), None)
    node.downloader.on_add = lambda job: node.downloader.progress(job.gid, 0, known)
    async with working(node):
        await site.commit(Assign(task.id, 1, node.me.id, "why"))
        await until(lambda: node.replica.state.tasks[task.id].state == "downloading")
    assert node.replica.state.tasks[task.id].size == size


@pytest.mark.parametrize(
    ("options", "size"),
    [({"select-file": "2"}, 6), ({"metalink-language": "de"}, 11), ({"select-file": "1", "metalink-os": "x"}, 11)],
)
async def test_metalink_size_counts_selected_files(node: SiteNode, options: dict[str, str], size: int) -> None:
    create = TaskCreate(metalink=base64.b64encode(METALINK).decode(), options=options)
    assert (await node.submit(create, None)).total_bytes == size


@pytest.mark.parametrize(
    ("create", "field"),
    [
        (upload(b"d4:infode"), "torrent"),
        (TaskCreate(torrent="no base64"), "torrent"),
        (TaskCreate(metalink=base64.b64encode(b"<x/>").decode()), "metalink"),
        (upload(url="http://o/f"), "torrent"),
        (upload(out="x"), "out"),
        (upload(dir="../x"), "dir"),
        (upload(checksum="md5=" + "0" * 32), "checksum"),
        (upload(options={"select-file": "2"}), "options.select-file"),
        (upload(SET, options={"select-file": "2-4"}), "options.select-file"),
        (upload(SET, options={"select-file": "2-1"}), "options.select-file"),
    ],
)
async def test_invalid_document_is_refused_before_storing(
    site: FakeSite, node: SiteNode, create: TaskCreate, field: str
) -> None:
    with pytest.raises(InvalidInput) as caught:
        await node.submit(create, None)
    assert caught.value.field == field
    assert not any(stored(n) for n in site.nodes.values())


async def test_too_large_document_is_refused_before_unpacking(node: SiteNode) -> None:
    with pytest.raises(PayloadTooLarge, match="15,728,640 bytes") as caught:
        await node.submit(TaskCreate(metalink="!" * (MAX_TEXT + 1)), None)
    assert caught.value.field == "metalink"


async def test_document_needs_majority(site: FakeSite, node: SiteNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(document_replication, "REPLICATION_TIMEOUT_S", 1.0)
    site.peers.unreachable = {"a:8000", "c:8000"}
    with pytest.raises(NoQuorum, match=r"Nothing was submitted, because [ac] could not store"):
        await node.submit(upload(), None)
    assert node.replica.state.tasks == {}
    site.peers.unreachable = {"a:8000"}
    await node.submit(upload(), None)


async def test_missing_document_is_fetched_and_unused_one_deleted(
    site: FakeSite, node: SiteNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(document_replication, "CHECK_INTERVAL_S", 0.01)
    other = site.nodes["a"]
    blocker = other.settings.data_folder / "documents"
    blocker.touch()  # a file in place of the folder makes every write fail
    task = await node.submit(upload(), None)
    assert stored(other) == []
    async with background_tasks(*(n.documents.run() for n in site.nodes.values())):
        blocker.unlink()
        await until(lambda: digest(TORRENT) in stored(other))
        await site.commit(Remove(task.id))
        site.clock.advance(document_replication.KEEP_UNUSED_S - 1)
        await until(lambda: all(digest(TORRENT) in n.documents._unneeded_since for n in site.nodes.values()))
        assert all(stored(n) for n in site.nodes.values())
        site.clock.advance(document_replication.KEEP_UNUSED_S + 1)
        await until(lambda: not any(stored(n) for n in site.nodes.values()))


async def test_aria2_gets_document(site: FakeSite, node: SiteNode) -> None:
    task = await node.submit(upload(), None)
    await site.commit(Assign(task.id, 1, node.me.id, "why"))
    await node.document_folder.remove(digest(TORRENT))
    node.documents._local = None
    site.peers.unreachable = {"a:8000", "c:8000"}
    async with working(node):
        with pytest.raises(Unavailable):
            await node.documents.ensure_local(digest(TORRENT))
        await until(lambda: bool(node.task(task.id).failures))
        assert (node.task(task.id).failures[0].message, node.task(task.id).failed_attempts) == (
            "failure.no_document",
            0,
        )
        site.peers.unreachable = set()
        await site.commit(Assign(task.id, 2, node.me.id, "why"))
        await until(lambda: task.id in node.downloader.jobs)
    job = node.downloader.jobs[task.id]
    assert (job.urls, job.document) == ((), file_of("torrent", TORRENT, {}))
    assert await node.documents.read(digest(TORRENT)) == TORRENT
    with pytest.raises(NotFound):
        await node.documents.read("0" * 64)
