"""Torrents and Metalinks as aria2 clients see them in each state, and clearing the list of results."""

import asyncio
import base64
import xmlrpc.client
from collections.abc import AsyncIterator
from typing import Any

import pytest

from ariacluster.domain.task import Copy, FailureKind, FileEntry, Result
from ariacluster.domain.task_spec import TaskSpec
from ariacluster.messages import message
from ariacluster_node.extras.aria2_rpc.gids import paired_gid
from ariacluster_node.peers.status_report import Progress, StatusReport
from ariacluster_node.state import commands as c
from ariacluster_node.tasks import document_replication
from tests.support.fakes.site import FakeSite
from tests.support.servers.torrent import bencode
from tests.support.waiting import guard, until
from tests.unit.extras.aria2_rpc.test_methods import RpcClient, served

T, C, NODE = "1234567800000001", "12345678fffffffe", "m" * 8
MAGNET = f"magnet:?xt=urn:btih:{'a' * 40}&dn=Name&tr=http%3A%2F%2Ft%2Fannounce%3Fpasskey%3Dsecret123"
NAMES = [f"{number:03}.mkv" for number in range(130, 0, -1)]
METALINK = base64.b64encode(
    b'<metalink xmlns="urn:ietf:params:xml:ns:metalink"><file name="z"><url>http://a/z</url><url>http://me:pw@b/z</url></file>'
    b'<file name="a"><url>http://a/a</url></file></metalink>'
).decode()
PADDED = {"b": 3, ".pad/1": 1, "a": 6, "c": 2}


@pytest.fixture
async def site() -> FakeSite:
    site = await FakeSite.with_nodes("mn")
    site.report_from("m", "n")
    return site


@pytest.fixture
async def rpc(site: FakeSite) -> AsyncIterator[RpcClient]:
    async with served(site) as client:
        yield client


async def follow(site: FakeSite, lengths: dict[str, int]) -> None:
    """Let the link of T lead to a torrent with these files."""
    size = sum(lengths.values())
    files: Any = [{"length": length, "path": path.split("/")} for path, length in lengths.items()]
    data = bencode({"info": {"name": "Pack", "piece length": 4, "pieces": b"x" * 20 * -(-size // 4), "files": files}})
    document = await site.nodes["m"].documents.add("torrent", base64.b64encode(data).decode(), {})
    await site.commit(
        c.Assign(T, 1, NODE, ""), c.Start(T, 1), c.RecordDocument(T, 1, document, FileEntry("Name", 9), size)
    )


def complete(lengths: dict[str, int], folder: str = "Pack") -> c.Complete:
    listed = sorted(lengths)[:100]
    files = tuple(FileEntry(f"Pack/{name}", lengths[name]) for name in listed)
    result = Result(total_bytes=sum(lengths.values()), file_count=len(lengths), files=files)
    copy = Copy(folder=NODE, paths={number: f"{folder}/{name}" for number, name in enumerate(listed, 1)})
    return c.Complete(T, 1, result, copy=copy)


async def test_magnet_link_is_followed_by_its_content(site: FakeSite, rpc: RpcClient) -> None:
    await rpc.call("addUri", [MAGNET], {"gid": T})
    before = await rpc.call("tellStatus", T)
    assert (before["files"][0]["path"], before["infoHash"]) == ("[METADATA]Name", "a" * 40)
    assert "info" not in before["bittorrent"] and "secret123" not in str(before)
    assert await rpc.call("tellStatus", C) == f"GID {C} is not found"

    await follow(site, PADDED)
    first, [second] = await rpc.call("tellStatus", T), await rpc.call("tellActive")
    assert (first["status"], first["followedBy"], first["errorCode"]) == ("complete", [C], "0")
    assert [file["path"] for file in first["files"]] == ["[METADATA]Name"]
    assert (second["gid"], second["following"], second["bittorrent"]["mode"]) == (C, T, "multi")
    assert [(await rpc.call("tellStatus", prefix))["gid"] for prefix in (C[:8], C[:9])] == [T, C]
    assert await rpc.call("addUri", ["http://a/b"], {"gid": C}) == "No URI to download."
    assert [await rpc.call(method, T) for method in ("pause", "remove", "removeDownloadResult")] == [
        f"GID#{T} cannot be paused now", f"Active Download not found for GID#{T}", "OK",
    ]  # fmt: skip
    assert [await rpc.call(method, C) for method in ("remove", "removeDownloadResult")] == [C, "OK"]
    assert await rpc.call("tellStatus", paired_gid(C)) == f"GID {T} is not found"


@pytest.mark.parametrize(
    ("checked", "keys"), [(None, {}), (0, {"verifyIntegrityPending": "true"}), (3, {"verifiedLength": "3"})]
)
async def test_keys_of_a_check_exist_only_while_it_waits_or_runs(
    site: FakeSite, rpc: RpcClient, checked: int | None, keys: dict[str, str]
) -> None:
    await rpc.call("addUri", [MAGNET], {"gid": T})
    await follow(site, {"a": 4})
    for node in site.nodes.values():
        node.node_status.update(StatusReport(node=NODE, tasks={T: Progress(attempt=1, total=4, checked=checked)}))
    found = await rpc.call("tellStatus", C, ["status", "verifiedLength", "verifyIntegrityPending"])
    assert found == {"status": "active", **keys}


async def test_seeding_torrent_is_active_and_completes_afterwards(site: FakeSite, rpc: RpcClient) -> None:
    async with rpc.session.ws_connect(f"{rpc.url}/jsonrpc") as socket:
        await rpc.call("addUri", [MAGNET], {"gid": T, "seed-ratio": "1.0"})
        await follow(site, {"a": 4})
        await site.commit(complete({"a": 4}))
        await rpc.call("purgeDownloadResult")
        assert await rpc.call("tellActive", ["seeder", "errorCode"]) == [{"seeder": "true"}]
        stat = await rpc.call("getGlobalStat")
        assert (stat["numActive"], stat["numStopped"], await rpc.gids("tellStopped", 0, 9)) == ("1", "0", "")
        await site.commit(c.StopSeeding(T))
        messages = [await socket.receive_json(timeout=guard()) for _ in range(5)]
    assert [(message["method"][8:], message["params"][0]["gid"]) for message in messages] == [
        ("DownloadStart", T), ("DownloadComplete", T), ("DownloadStart", C), ("BtDownloadComplete", C), ("DownloadComplete", C),
    ]  # fmt: skip


async def test_completed_torrent_lists_all_files_as_published(site: FakeSite, rpc: RpcClient) -> None:
    await rpc.call("addUri", [MAGNET], {"gid": T})
    await follow(site, dict.fromkeys(NAMES, 1))
    assert len(await rpc.call("getFiles", C)) == len(NAMES)
    await site.commit(complete(dict.fromkeys(NAMES, 1), "Pack.1"))
    assert [file["path"] for file in await rpc.call("getFiles", C)] == [f"/downloads/Pack.1/{name}" for name in NAMES]
    live = await site.nodes["n"].services.live_details.fetch(T, forwarded=False)
    assert [file.path for file in live.files] == [f"Pack.1/{name}" for name in NAMES]


@pytest.mark.parametrize(("link", "path"), [("http://a/b", ""), (MAGNET.replace("Name", "/../b"), "[METADATA]-..-b")])
async def test_result_without_files_names_no_file(site: FakeSite, rpc: RpcClient, link: str, path: str) -> None:
    await rpc.call("addUri", [link], {"gid": T})
    await site.commit(c.Assign(T, 1, NODE, ""), c.Complete(T, 1, Result(total_bytes=9, file_count=0, files=())))
    assert [file["path"] for file in await rpc.call("getFiles", T)] == [path]


async def test_selection_and_padding_keep_the_indexes(site: FakeSite, rpc: RpcClient) -> None:
    await rpc.call("addUri", [MAGNET], {"gid": T, "select-file": "2-3"})
    await follow(site, PADDED)
    node = site.nodes["m"]
    contents = await node.contents.read(node.task(T))
    assert contents and list(contents.completed(node.task(T), "a0")) == [3, 1, 2, 2]
    await site.commit(complete({"a": 6}, "Pack.1"))
    assert [(one["index"], one["path"], one["selected"]) for one in await rpc.call("getFiles", C)] == [
        (str(number), f"/downloads/Pack.1/{name}", str(name == "a").lower()) for number, name in enumerate(PADDED, 1)
    ]


async def test_folder_stands_for_files_that_cannot_be_listed(site: FakeSite, rpc: RpcClient) -> None:
    await rpc.call("addUri", [MAGNET], {"gid": T})
    await site.commit(c.Assign(T, 1, NODE, ""), complete(dict.fromkeys(NAMES, 1)))
    assert [file["path"] for file in await rpc.call("getFiles", T)] == ["/downloads/Pack"]


@pytest.mark.parametrize(
    ("options", "most", "expected"),
    [
        ({}, 3, [("a", "1", "1"), ("b", "2", "2"), ("c", "3", "3")]),
        ({"metalink-os": "x", "select-file": "2"}, 3, [("c", "3", "2")]),
        ({"metalink-os": "z"}, 3, []),
        ({}, 2, [("a and 2 more", "6", None)]),
    ],
)
async def test_metalink_has_a_gid_for_each_file(
    rpc: RpcClient, monkeypatch: pytest.MonkeyPatch, options: dict[str, str], most: int, expected: list[object]
) -> None:
    monkeypatch.setattr(document_replication, "MAX_PARTS", most)
    files = "".join(
        f'<file name="{name}"><size>{size}</size><os>{system}</os><url>http://a/{name}</url></file>'
        for name, size, system in (("a", 1, "x"), ("b", 2, "y"), ("c", 3, "x"))
    )
    document = f'<metalink xmlns="urn:ietf:params:xml:ns:metalink">{files}</metalink>'
    found = []
    for gid in await rpc.call("addMetalink", base64.b64encode(document.encode()).decode(), options):
        if most > 2:
            assert await rpc.call("changeOption", gid, {"select-file": "1"}) == "OK"
        [file], own = await rpc.call("getFiles", gid), await rpc.call("getOption", gid)
        found.append((file["path"].removeprefix("/downloads/"), file["length"], own.get("select-file")))
    assert found == expected


@pytest.mark.parametrize("call", [("removeDownloadResult", T), ("purgeDownloadResult",)])
async def test_cleared_task_stays_until_its_share_link_ends(
    site: FakeSite, rpc: RpcClient, call: tuple[str, ...]
) -> None:
    node = site.nodes["m"]
    await site.commit(c.Submit(T, TaskSpec(urls=("http://a/b",))), c.Assign(T, 1, NODE, ""), complete({"a": 1}))
    token, _ = await node.share_links.create(node.task(T), 1, 60)
    scheduler = asyncio.create_task(node.copy_leader_loop.run())
    try:
        assert await rpc.call(*call) == "OK"
        assert await rpc.call("tellStatus", T) == f"GID {T} is not found"
        assert (await rpc.gids("tellStopped", 0, 9), (await rpc.call("getGlobalStat"))["numStopped"]) == ("", "0")
        assert node.share_links.resolve(token).task.id == T
        await node.share_links.revoke(node.task(T))
        await until(lambda: T not in node.replica.state.tasks)
    finally:
        scheduler.cancel()
        await asyncio.wait([scheduler])


async def test_cleared_task_keeps_its_copies(site: FakeSite, rpc: RpcClient) -> None:
    await site.commit(
        c.Submit(T, TaskSpec(urls=("http://a/b",), copies=2)), c.Assign(T, 1, NODE, ""), complete({"a": 1})
    )
    await rpc.call("purgeDownloadResult")
    assert site.nodes["m"].task(T).hidden


@pytest.mark.parametrize(("secret", "status"), [("", 400), ("hidden", 200)])
async def test_any_host_name_works_only_with_a_secret(site: FakeSite, secret: str, status: int) -> None:
    async with served(site, secret=secret) as rpc:
        call = {"id": 1, "method": "aria2.tellActive", "params": ["token:hidden"]}
        assert (await rpc.post(call, Host="aria2.example.org:6800"))[0] == status
        async with rpc.session.get(f"{rpc.url}/tasks", headers={"Host": "aria2.example.org"}) as response:
            assert response.status == 403


async def test_selection_may_end_after_the_last_file(site: FakeSite, rpc: RpcClient) -> None:
    assert len(await rpc.call("addMetalink", METALINK, {"select-file": "2-9"})) == 1
    await rpc.call("addUri", [MAGNET], {"gid": T})
    await follow(site, PADDED)
    assert await rpc.call("changeOption", C, {"select-file": "3-9"}) == "OK"
    assert await rpc.call("changeOption", C, {"select-file": "5-9"}) != "OK"
    assert site.nodes["m"].task(T).size == 8


async def test_metalink_file_shows_its_mirrors_without_secrets(rpc: RpcClient) -> None:
    first, _ = await rpc.call("addMetalink", METALINK)
    assert (await rpc.call("getFiles", first))[0]["uris"] == [{"status": "waiting", "uri": "http://a/z"}]


async def test_paused_link_to_a_metalink_offers_its_files(
    site: FakeSite, rpc: RpcClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    await rpc.call("addUri", ["http://a/x.meta4"], {"gid": T, "pause-metadata": "true"})
    document = await site.nodes["m"].documents.add("metalink", METALINK, {})
    await site.commit(c.Assign(T, 1, NODE, ""), c.RecordDocument(T, 1, document, FileEntry("x.meta4", 9)))
    assert [file["path"] for file in await rpc.call("getFiles", T)] == ["/downloads/z", "/downloads/a"]
    monkeypatch.setattr("ariacluster_node.extras.aria2_rpc.bounded_response.MAX_DETAILED_BYTES", 1)
    assert [len(status["files"]) for status in await rpc.call("tellWaiting", 0, 9)] == [1]


async def test_folder_in_out_does_not_apply_to_a_linked_torrent(site: FakeSite, rpc: RpcClient) -> None:
    await rpc.call("addUri", ["http://a/get"], {"gid": T, "dir": "tv", "out": "t/x.torrent"})
    await follow(site, {"a": 4})
    assert site.nodes["m"].task(T).spec.dir == "tv"
    assert await rpc.call("changeOption", C, {"dir": "films"}) == "OK"
    assert site.nodes["m"].task(T).spec.dir == "films"


async def test_limit_can_change_during_delivery(site: FakeSite, rpc: RpcClient) -> None:
    await site.commit(c.Submit(T, TaskSpec(urls=(MAGNET,), deliver_to="n" * 8)))
    await follow(site, {"a": 4})
    await site.commit(complete({"a": 4}))
    assert await rpc.call("changeOption", C, {"max-download-limit": "1M"}) == "OK"
    assert await rpc.call("changeOption", C, {"seed-ratio": "2"}) == "OK"
    assert site.nodes["m"].replica.state.tasks[T].seeder == NODE
    assert await rpc.call("changeOption", C, {"select-file": "2"}) != "OK"


async def test_error_13_has_the_path_that_is_taken(site: FakeSite, rpc: RpcClient) -> None:
    await rpc.call("addUri", ["http://a/get"], {"gid": T})
    reason = message("storage.name_taken", path="f.iso")
    await site.commit(c.Assign(T, 1, NODE, ""), c.Fail(T, 1, FailureKind.NODE, 13, reason, 0, permanent=True))
    assert (await rpc.call("getFiles", T))[0]["path"] == "/downloads/f.iso"


@pytest.mark.parametrize(
    "limit", ["extras.aria2_rpc.bounded_response.MAX_DETAILED_BYTES", "tasks.contained_files.MAX_PATHS_CHARS"]
)
async def test_huge_torrent_is_listed_as_its_folder(
    site: FakeSite, rpc: RpcClient, monkeypatch: pytest.MonkeyPatch, limit: str
) -> None:
    monkeypatch.setattr(f"ariacluster_node.{limit}", 1_000)
    await rpc.call("addUri", [MAGNET], {"gid": T})
    await follow(site, dict.fromkeys(NAMES, 1))
    [status] = await rpc.call("tellActive")
    assert [(file["path"], file["length"]) for file in status["files"]] == [("/downloads/Pack", "130")]


async def upload(rpc: RpcClient, name: str, fields: dict[str, Any]) -> None:
    files: Any = [{"length": 1, "path": [path]} for path in "ab"]
    data = bencode({"info": {"name": name, "piece length": 4, "pieces": b"x" * 20, "files": files}, **fields})
    await rpc.call("addTorrent", base64.b64encode(data).decode())


@pytest.mark.parametrize(
    "fields",
    [{"creation date": 1_700_000_000_000}, {"comment": "a\x01\uffff"}, {"announce": "udp://a/" + "<" * 200_000}],
)
async def test_odd_torrent_leaves_the_xml_list_readable(rpc: RpcClient, fields: dict[str, Any]) -> None:
    await upload(rpc, "Pack", fields)
    async with rpc.session.post(f"{rpc.url}/rpc", data=xmlrpc.client.dumps((0, 9), "aria2.tellWaiting")) as response:
        listed: Any = xmlrpc.client.loads(await response.text())[0][0]
    assert [status["bittorrent"]["announceList"] for status in listed] == [[]]


async def test_torrents_beyond_the_cache_are_listed_as_folders(rpc: RpcClient, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ariacluster_node.extras.aria2_rpc.tell_status.MAX_CACHED_BYTES", 1)
    for name in "AB":
        await upload(rpc, name, {})
    paths = [file["path"] for status in await rpc.call("tellWaiting", 0, 9) for file in status["files"]]
    assert paths == ["/downloads/A/a", "/downloads/A/b", "/downloads/B"]
