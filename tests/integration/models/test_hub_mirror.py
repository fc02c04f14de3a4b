"""Unchanged clients get models through any of three open nodes."""

import asyncio
import json
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, suppress
from pathlib import Path

import aiohttp
import pytest
import pytest_asyncio

from tests.integration.api.test_notification_targets import OK, Target
from tests.integration.files.steps import SHARED_NODES, add, ask, download, task_when, user_files
from tests.integration.models.hub_mirror_steps import (
    GGUF,
    LARGE,
    MB,
    WEIGHTS,
    add_model,
    assert_sent_once,
    bearer,
    blob_of,
    configure,
    endpoint,
    fetch,
    new_bytes,
    new_client,
    new_model,
    opened,
    pull,
    registry,
    request,
    resolve,
    settled,
    tasks,
    tokens_sent,
    upstream,
)
from tests.support import nodes
from tests.support.cli import ariacluster
from tests.support.folders import content_of, files_in
from tests.support.hub_client import ClientError
from tests.support.nodes import Cluster, Node
from tests.support.servers.hub import OTHER_TOKEN, TOKEN, Hub
from tests.support.servers.scripted import Response, file, scripted
from tests.support.waiting import until

pytestmark = [*SHARED_NODES, pytest.mark.own_access]

SLOTS = 2
ON_ARRIVAL = 'echo "$DOWNLOAD_NAME" >> "${DOWNLOAD_FILE_LIST%/*}/arrivals"'

CLIENT_PATIENCE_S = 10
"""The client gives up a request after so long without a byte."""


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Cluster]:
    work = tmp_path_factory.mktemp("mirror")
    async with nodes.cluster(work, slots=SLOTS, arguments=["--on-arrival", ON_ARRIVAL]) as made:
        await configure(made, retry_delay=0.05)
        yield made


async def test_four_clients_at_once_cost_one_download(cluster: Cluster, tmp_path: Path) -> None:
    model = new_model(10 * MB)
    clients = [new_client(node, tmp_path, "hf_of_the_user") for node in (*cluster.nodes, cluster.nodes[0])]
    async with upstream(cluster, model) as served:
        served.rate = 4 * MB
        *snapshots, weights = await asyncio.gather(
            clients[0].download(served.repository),
            clients[1].snapshot_download(served.repository),
            clients[2].download(served.repository),
            clients[3].hf_hub_download(served.repository, WEIGHTS),
        )
        assert len(await settled(cluster)) == 1
    assert [files_in(snapshot) == model for snapshot in snapshots] == [True] * 3
    assert content_of(weights) == model[WEIGHTS]
    assert {snapshot.name for snapshot in (*snapshots, weights.parent)} == {served.sha()}
    assert_sent_once(served, model)
    assert not any("Authorization" in sent.headers for sent in served.site.requests if "/resolve/" in sent.path)


@pytest.mark.slow
async def test_client_gets_a_data_set_at_a_revision(cluster: Cluster, tmp_path: Path) -> None:
    data = {"train/a.csv": new_bytes(20_000), "test/a.csv": new_bytes(10)}
    async with upstream(cluster, {"old": b"old"}, "datasets/") as served:
        served.commit(data, "refs/pr/1")
        name, client = served.repository.removeprefix("datasets/"), new_client(cluster.nodes[1], tmp_path)
        snapshot = await client.download(name, "--repo-type=dataset", "--revision=refs/pr/1", "--include=train/*")
    assert files_in(snapshot) == {"train/a.csv": data["train/a.csv"]}
    assert list(served.sent) == ["train/a.csv"]


async def test_every_node_sends_a_file_while_it_arrives(cluster: Cluster) -> None:
    weights = new_bytes(12 * MB)
    async with upstream(cluster, {WEIGHTS: weights}) as served, AsyncExitStack() as stack:
        with served.holding(8 * MB):
            path = resolve(served, WEIGHTS)
            responses = [await stack.enter_async_context(opened(node, path)) for node in cluster.nodes]
            beginnings = [await response.content.readexactly(2 * MB) for response in responses]
            # A client that has lost its connection asks for the rest.
            resumed = await stack.enter_async_context(opened(cluster.nodes[1], path, headers={"Range": "bytes=1000-"}))
        for beginning, response in zip(beginnings, responses, strict=True):
            assert beginning + await response.content.read() == weights
        assert (resumed.status, await resumed.read()) == (206, weights[1000:])


async def read_range(node: Node, served: Hub, span: str, path: str = WEIGHTS) -> bytes:
    reply = await request(node, resolve(served, path), headers={"Range": f"bytes={span}"})
    assert reply.status == 206, reply
    return reply.body


async def test_looks_download_nothing_until_they_exceed_a_twentieth(cluster: Cluster) -> None:
    node, weights = cluster.nodes[1], new_bytes(LARGE)
    async with upstream(cluster, {WEIGHTS: weights}) as served:
        assert await read_range(node, served, "0-99999") == weights[:100_000]
        assert await read_range(node, served, "-100000") == weights[-100_000:]
        browser = await request(
            node, resolve(served, WEIGHTS), headers={"Range": "bytes=0-9", "User-Agent": "Mozilla/5.0 Gecko/20100101"}
        )
        assert (browser.status, served.sent[WEIGHTS], await tasks(node)) == (403, 200_000, [])
        assert await read_range(node, served, "100000-199999") == weights[100_000:200_000]
        assert len(await settled(cluster)) == 1
        served.sent.clear()
        assert await read_range(cluster.nodes[2], served, "0-9") == weights[:10]
    assert not served.sent


async def test_ranges_ahead_of_the_download_wait_but_the_end_answers(cluster: Cluster) -> None:
    part = 2 * MB
    weights = new_bytes(8 * part)
    async with upstream(cluster, {WEIGHTS: weights}) as served:
        served.rate = 10 * MB
        spans = [f"{start}-{start + part - 1}" for start in range(0, len(weights), part)]
        reads = asyncio.gather(*(read_range(node, served, span) for node in cluster.nodes for span in spans))
        await until(lambda: served.sent[WEIGHTS], "the download has begun")
        # This is more than a twentieth.
        assert await read_range(cluster.nodes[0], served, "-900000") == weights[-900_000:]
        assert served.sent[WEIGHTS] < len(weights)
        assert b"".join(await reads) == 3 * weights
    assert served.sent[WEIGHTS] < 1.1 * len(weights)


@pytest.mark.slow
async def test_client_far_ahead_of_the_download_gets_a_byte_in_time(cluster: Cluster) -> None:
    async with upstream(cluster, model := new_model(20 * MB)) as served:
        served.rate = MB // 2
        async with (
            asyncio.timeout(2 * CLIENT_PATIENCE_S),
            opened(cluster.nodes[0], resolve(served, WEIGHTS), headers={"Range": f"bytes={15 * MB}-"}) as response,
        ):
            first = await response.content.readexactly(1)
            served.rate = 0
            assert first + await response.content.read() == model[WEIGHTS][15 * MB :]
    assert_sent_once(served, {WEIGHTS: model[WEIGHTS]})


@pytest.mark.parametrize("size", [LARGE, pytest.param(2 * MB, marks=pytest.mark.slow)])
async def test_request_starts_a_queued_file_of_a_users_download(cluster: Cluster, size: int) -> None:
    """The download takes four large or eight small files at a time."""
    shards = {f"{number}.bin": new_bytes(size) for number in range(5 if size == LARGE else 9)}
    last = max(shards)
    async with upstream(cluster, shards) as served:
        with served.holding(3 * size // 4):
            # A second connection would ask for bytes that the hub has already put into the socket of the first.
            model = {"url": f"hf://{served.repository}", "defaults": {"options": {"split": "1"}}}
            await ask(cluster.nodes[0], "POST", "/groups", model)
            fetching = asyncio.create_task(fetch(cluster.nodes[1], served, last))
            await until(lambda: served.sent[last] > MB, "the file has started")
        assert await fetching == shards[last]
        assert len(await settled(cluster)) == 1
    assert served.sent.total() < 1.1 * size * len(shards)


async def test_damaged_file_never_reaches_a_client_whole(cluster: Cluster) -> None:
    """Clients check only the size of a file, and then keep it for good."""
    model = new_model()
    async with upstream(cluster, model) as served:
        for path in ("config.json", WEIGHTS):
            served.replies = {path: Response(body=model[path][::-1])}
            with suppress(aiohttp.ClientPayloadError):
                assert (await request(cluster.nodes[1], resolve(served, path))).status >= 400


async def test_mirror_answers_with_its_last_commit_without_the_internet(cluster: Cluster, tmp_path: Path) -> None:
    first, second, third = cluster.nodes
    async with upstream(cluster, new_model(20_000)) as served:
        await fetch(first, served, "config.json")
        await settled(cluster)
        latest = served.commit(model := new_model(20_000))
        # The commit is named, because a node may remember for a while where a branch was.
        await new_client(first, tmp_path).snapshot_download(served.repository, revision=latest)
        assert await fetch(second, served, "config.json") == model["config.json"]
        await settled(cluster)
        served.is_offline = True
        snapshot = await new_client(third, tmp_path).snapshot_download(served.repository)
    assert (snapshot.name, files_in(snapshot)) == (latest, model)


async def test_file_that_was_never_fetched_is_not_called_missing_without_the_internet(cluster: Cluster) -> None:
    """A client would remember `EntryNotFound` for good."""
    async with upstream(cluster, model := new_model(20_000)) as served:
        await fetch(cluster.nodes[0], served, "config.json")
        await settled(cluster)
        served.is_offline = True
        tree = await request(cluster.nodes[2], f"api/models/{served.repository}/tree/{served.sha()}?recursive=true")
        head = await request(cluster.nodes[2], resolve(served, WEIGHTS), "HEAD")
        unknown = await request(cluster.nodes[2], "api/models/org/other")
    assert {item["path"] for item in json.loads(tree.body) if item["type"] == "file"} == model.keys()
    assert head.status != 404 and unknown.status >= 500


@pytest.mark.slow
async def test_mirror_answers_in_time_if_the_hub_is_silent(cluster: Cluster) -> None:
    async with upstream(cluster, model := new_model(20_000)) as served:
        await fetch(cluster.nodes[0], served, WEIGHTS)
        await settled(cluster)
        served.is_silent = True
        async with asyncio.timeout(CLIENT_PATIENCE_S):
            assert await fetch(cluster.nodes[2], served, WEIGHTS) == model[WEIGHTS]


async def test_file_of_an_earlier_commit_is_not_fetched_again(cluster: Cluster) -> None:
    async with upstream(cluster, model := new_model()) as served:
        await asyncio.gather(*(fetch(cluster.nodes[0], served, path) for path in (WEIGHTS, "tokenizer.json")))
        await settled(cluster)
        served.sent.clear()
        later = served.commit(model | {"config.json": b"[]"})
        for node in cluster.nodes:
            for path in (WEIGHTS, "tokenizer.json"):
                assert await fetch(node, served, path, later) == model[path]
    assert not served.sent


async def test_download_of_a_user_is_used_but_never_changed(cluster: Cluster) -> None:
    async with upstream(cluster, model := new_model()) as served:
        own = await add_model(cluster, served, include=[WEIGHTS, "config.json"])
        folder = Path(own["locations"][0]["path"])
        before = user_files(folder)
        served.sent.clear()
        for node in cluster.nodes:
            assert await fetch(node, served, WEIGHTS) == model[WEIGHTS]
        assert not served.sent
        assert await fetch(cluster.nodes[1], served, "tokenizer.json") == model["tokenizer.json"]
        later = served.commit(model | {"config.json": b"[]"})
        assert await fetch(cluster.nodes[2], served, "config.json", later) == b"[]"
        [after] = [task for task in await settled(cluster) if task["id"] == own["id"]]
        assert (after["group"], after["updated_at"]) == (own["group"], own["updated_at"])
        assert user_files(folder) == before


async def test_questions_download_nothing(cluster: Cluster) -> None:
    node = cluster.nodes[1]
    async with upstream(cluster, model := new_model()) as served:
        served.page_entries, served.has_resolve_cache = 100, True
        info = json.loads((await request(node, f"api/models/{served.repository}")).body)
        tree = json.loads((await request(node, f"api/models/{served.repository}/tree/main?recursive=true")).body)
        items = {item["path"]: item for item in tree}
        for path, oid in ((WEIGHTS, items[WEIGHTS]["lfs"]["oid"]), ("config.json", items["config.json"]["oid"])):
            headers = (await request(node, resolve(served, path), "HEAD")).headers
            assert (headers["ETag"], headers["X-Repo-Commit"]) == (f'"{oid}"', served.sha())
            assert int(headers["Content-Length"]) == len(model[path])
        assert not await tasks(node)
    # Clients before version 2 take the files from `siblings`.
    assert (info["sha"], {sibling["rfilename"] for sibling in info["siblings"]}) == (served.sha(), set(model))
    assert not served.sent


@pytest.mark.parametrize(
    "headers",
    [
        pytest.param({"Sec-Fetch-Mode": "no-cors", "Sec-Fetch-Site": "cross-site"}, id="image"),
        pytest.param({"Origin": "https://example.org"}, id="script"),
        # A browser sends no `Sec-Fetch-` headers to a LAN address over plain HTTP, and a page can turn off `Referer`.
        pytest.param({"Accept": "image/avif,image/webp,*/*"}, id="image over plain HTTP"),
    ],
)
async def test_browser_downloads_nothing(cluster: Cluster, headers: dict[str, str]) -> None:
    browser = {"User-Agent": "Mozilla/5.0 (X11; Linux x86_64; rv:140.0) Gecko/20100101 Firefox/140.0"}
    async with upstream(cluster, new_model(20_000)) as served:
        reply = await request(cluster.nodes[0], resolve(served, WEIGHTS), headers=browser | headers)
        assert reply.status >= 400 and not await tasks(cluster.nodes[0])
    assert not served.sent


async def test_mirrored_file_causes_no_notification_and_no_command(cluster: Cluster) -> None:
    async with (
        upstream(cluster, new_model(20_000)) as served,
        scripted(lambda sent: file(sent, b"data")) as web,
        Target([OK]).serving() as target,
    ):
        await configure(cluster, notify=f"http://{target.address}/")
        try:
            await fetch(cluster.nodes[0], served, WEIGHTS)
            [mirrored] = await settled(cluster)
            # Notifications and commands keep their order, so those of a later download come last.
            keeper = cluster.node(mirrored["locations"][0]["node"]["name"])
            await download(keeper, f"{web.url}/later")
            arrivals = keeper.data / "arrivals"
            await until(lambda: b"later" in (content_of(arrivals) or b""), "the command has run")
            await until(lambda: "later" in str(target.requests), "the notification is sent")
        finally:
            await configure(cluster, notify="")
    name = served.repository.removeprefix("org/")
    assert name not in str(target.requests) and name not in str(content_of(arrivals))


async def test_client_raises_its_usual_errors(cluster: Cluster, tmp_path: Path) -> None:
    client = new_client(cluster.nodes[1], tmp_path, OTHER_TOKEN.removeprefix("Bearer "))
    async with upstream(cluster, new_model(20_000)) as served:
        name = served.repository
        unknown = await client.calls(
            ("snapshot_download", ["org/unknown"], {}),
            ("hf_hub_download", ["org/unknown", WEIGHTS], {}),
            ("snapshot_download", [name], {"revision": "v9"}),
            ("hf_hub_download", [name, WEIGHTS], {"revision": "v9"}),
            ("hf_hub_download", [name, "unknown.bin"], {}),
            ("hf_hub_download", [name, "pooling"], {}),
        )
        assert not await tasks(cluster.nodes[1])
    async with upstream(cluster, new_model(20_000)) as served:
        served.is_gated = True
        gated = await client.calls(
            ("snapshot_download", [served.repository], {}), ("hf_hub_download", [served.repository, WEIGHTS], {})
        )
    kinds = [result.kind if isinstance(result, ClientError) else result for result in (*unknown, *gated)]
    expected = ["RepositoryNotFoundError", "RevisionNotFoundError", "RemoteEntryNotFoundError", "GatedRepoError"]
    assert kinds == [kind for kind in expected for _ in range(2)]


async def test_gated_model_is_served_once_a_user_has_added_it(cluster: Cluster, tmp_path: Path) -> None:
    async with upstream(cluster, model := new_model(20_000)) as served:
        served.is_gated = True
        await add_model(cluster, served, hub=served.site.url, defaults={"headers": [f"Authorization: {TOKEN}"]})
        assert files_in(await new_client(cluster.nodes[2], tmp_path).snapshot_download(served.repository)) == model


async def test_path_leaves_neither_the_model_nor_the_hub(cluster: Cluster) -> None:
    node = cluster.nodes[0]
    async with upstream(cluster, new_model(20_000)) as served, scripted(lambda _: Response(body=b"{}")) as other:
        await fetch(node, served, "config.json")
        [before] = await settled(cluster)
        escapes = ["../" * depth + "data/owner-token" for depth in range(1, 6)]
        escapes += [escape.replace("../", step) for escape in escapes for step in ("..%2F", "%2e%2e/", "..%5C")]
        paths = [resolve(served, path) for path in (*escapes, "/etc/passwd", "%2Fetc%2Fpasswd", "a%00", "%FF")]
        paths += [resolve(served, "config.json", revision) for revision in ("..", "%2e%2e", "..%2F..%2F..%2Fsecret")]
        paths += [f"{start}{other.address}/a/resolve/main/b" for start in ("/", "@", "http://", "http:%2F%2F")]
        paths += ["api/models/../../secret", "api/models/%2e%2e/%2e%2e/tree/main", "../../resolve/main/a"]
        paths += [f"api/models/{served.repository}/tree/main/..%2F..%2F..%2Fsecret", "api/whoami-v2"]
        served.site.requests.clear()
        statuses = {path: (await request(node, path)).status for path in paths}
        assert {path: status for path, status in statuses.items() if not 400 <= status < 500} == {}
        assert [task["group"] for task in await tasks(node)] == [before["group"]]
    assert not other.requests
    assert [sent.path for sent in served.site.requests if f"/{served.repository}/" not in sent.path] == []


async def test_mirror_only_reads(cluster: Cluster) -> None:
    async with upstream(cluster, new_model(20_000)) as served:
        for method in ("POST", "PUT", "DELETE"):
            reply = await request(cluster.nodes[0], resolve(served, WEIGHTS), method, bearer("hf_of_the_user"))
            assert 400 <= reply.status < 500
    assert not served.site.requests


@pytest.mark.slow
async def test_many_large_files_all_start_at_once(cluster: Cluster) -> None:
    """Two clients ask for more files than one does. Each would give up a file that waits for the others."""
    shards = {f"{number}.bin": new_bytes(LARGE) for number in range(12)}
    async with upstream(cluster, shards) as served, AsyncExitStack() as stack:

        async def begin(number: int) -> tuple[aiohttp.ClientResponse, bytes]:
            node, path = cluster.nodes[number % 3], resolve(served, f"{number}.bin")
            response = await stack.enter_async_context(opened(node, path))
            assert response.status == 200, response.headers
            return response, await response.content.readexactly(1)

        with served.holding(LARGE - MB):
            begun = await asyncio.gather(*map(begin, range(len(shards))))
        assert [first + await response.content.read() for response, first in begun] == list(shards.values())


@pytest.mark.slow
async def test_client_gets_many_large_files_from_a_slow_hub(cluster: Cluster, tmp_path: Path) -> None:
    shards = {f"{number}.bin": new_bytes(LARGE) for number in range(20)}
    async with upstream(cluster, shards) as served:
        served.rate = 4 * MB
        ran = await (client := new_client(cluster.nodes[1], tmp_path)).hf("download", served.repository)
    assert ran.code == 0 and "Trying to resume" not in ran.err, ran.err
    [snapshot] = client.cache.glob("*/snapshots/*")
    assert files_in(snapshot) == shards
    assert_sent_once(served, shards)


@pytest.mark.slow
async def test_file_starts_or_is_refused_with_a_reason_while_all_slots_are_busy(cluster: Cluster) -> None:
    async with (
        upstream(cluster, model := new_model()) as served,
        scripted(lambda _: Response(body=bytes(MB), rate=1_000)) as web,
    ):
        for node in cluster.nodes * SLOTS:
            task = await add(node, f"{web.url}/{new_bytes(4).hex()}")
            await task_when(node, task, lambda found: found["status"] == "downloading", "the slot is taken")
        async with asyncio.timeout(CLIENT_PATIENCE_S):
            reply = await request(cluster.nodes[0], resolve(served, WEIGHTS))
    if reply.status == 200:
        assert reply.body == model[WEIGHTS]
    else:
        assert reply.status in (429, 503) and "slot" in reply.headers["X-Error-Message"]


async def test_add_ignores_an_endpoint_that_leads_to_the_cluster(cluster: Cluster) -> None:
    first, second, _ = cluster.nodes
    async with upstream(cluster, model := new_model(20_000)) as served:
        environ = {"HF_ENDPOINT": endpoint(second).replace("127.0.0.1", "localhost"), "HF_TOKEN": ""}
        ran = await ariacluster("add", f"hf://{served.repository}", url=first.address, environ=environ)
        assert ran.code == 0, ran.err
        [group] = await settled(cluster)
        assert (await ask(first, "GET", f"/tasks/{group['id']}"))["url"].startswith(served.site.url)
    assert_sent_once(served, model)


@pytest.mark.parametrize(
    ("read_before", "read_after", "is_later_chosen"),
    [
        (["README.md", WEIGHTS], ["README.md"], False),
        ([WEIGHTS], ["README.md"], False),
        ([WEIGHTS, "model.onnx"], [WEIGHTS], True),
    ],
)
async def test_without_the_internet_the_last_commit_with_weights_counts(
    cluster: Cluster, read_before: list[str], read_after: list[str], is_later_chosen: bool
) -> None:
    node, sizes = cluster.nodes[0], {"README.md": 100, WEIGHTS: 20_000, "model.onnx": 40_000}
    async with upstream(cluster, {}) as served:
        commits = []
        for paths in (read_before, read_after):
            commits.append(served.commit({path: new_bytes(size) for path, size in sizes.items()}))
            for path in paths:
                await fetch(node, served, path)
        await settled(cluster)
        served.is_offline = True
        info = await request(node, f"api/models/{served.repository}")
    assert json.loads(info.body)["sha"] == commits[is_later_chosen]


async def test_moved_download_keeps_its_files(cluster: Cluster) -> None:
    first, second, _ = cluster.nodes
    async with upstream(cluster, model := new_model(20_000)) as served:
        await fetch(first, served, WEIGHTS)
        [task] = await settled(cluster)
        await ask(first, "POST", f"/tasks/{task['id']}/move", {"node": second.name})
        await until(
            lambda: not list(first.downloads.glob(f"hf-mirror/**/{task['name']}/*/*")),
            "it has left",
        )
        await fetch(first, served, "config.json")
        assert await fetch(first, served, WEIGHTS) == model[WEIGHTS]
    assert_sent_once(served, {WEIGHTS: model[WEIGHTS]})


@pytest.mark.slow
async def test_failed_and_deleted_files_come_again_while_another_one_downloads(cluster: Cluster) -> None:
    node = cluster.nodes[0]
    async with upstream(cluster, model := new_model()) as served:
        await fetch(node, served, "config.json")
        with served.holding(3 * MB):
            async with opened(node, resolve(served, WEIGHTS)) as weights:
                [deleted] = node.downloads.glob(f"hf-mirror/**/{served.repository.split('/')[1]}@mirror/*/config.json")
                deleted.unlink()
                assert await fetch(node, served, "config.json") == model["config.json"]
                served.replies = {"tokenizer.json": Response(403)}
                assert (await request(node, resolve(served, "tokenizer.json"))).status == 503
                served.replies = {}
                assert await fetch(node, served, "tokenizer.json") == model["tokenizer.json"]
                assert weights.status == 200


async def test_resuming_client_does_not_restart_a_removed_download(cluster: Cluster) -> None:
    node = cluster.nodes[0]
    async with upstream(cluster, new_model()) as served:
        with served.holding(3 * MB):
            async with opened(node, resolve(served, WEIGHTS)) as weights:
                [task] = await tasks(node)
                await ask(node, "DELETE", f"/tasks/{task['id']}?data=true")
                with pytest.raises(aiohttp.ClientPayloadError):
                    await weights.read()
            resumed = await request(node, resolve(served, WEIGHTS), headers={"Range": "bytes=100-"})
        assert (resumed.status, await tasks(node)) == (503, [])


async def test_client_cannot_resume_after_wrong_bytes(cluster: Cluster) -> None:
    node = cluster.nodes[0]
    async with upstream(cluster, model := new_model()) as served, AsyncExitStack() as stack:
        served.replies = {WEIGHTS: Response(body=model[WEIGHTS][::-1])}
        served.rate = 4 * MB
        # On a busy machine, the download could otherwise fail before the mirror has begun its response.
        with served.holding(3 * MB):
            weights = await stack.enter_async_context(opened(node, resolve(served, WEIGHTS)))
            await weights.content.readexactly(100)
        with pytest.raises(aiohttp.ClientPayloadError):
            await weights.read()
        served.replies = {}
        [task] = await tasks(node)
        await task_when(node, task, lambda now: now["status"] in ("completed", "failed"), "ended")
        resumed = await request(node, resolve(served, WEIGHTS), headers={"Range": "bytes=100-"})
    assert (resumed.status, resumed.body == model[WEIGHTS]) == (200, True)


async def test_slow_client_cannot_resume_after_the_download_has_failed(cluster: Cluster) -> None:
    """The mirror has not read the whole file when it is deleted, so it can't see the wrong checksum itself."""
    node = cluster.nodes[0]
    async with upstream(cluster, model := new_model(10 * MB)) as served, AsyncExitStack() as stack:
        served.replies = {WEIGHTS: Response(body=model[WEIGHTS][::-1])}
        with served.holding(3 * MB):
            weights = await stack.enter_async_context(opened(node, resolve(served, WEIGHTS)))
            await weights.content.readexactly(100)
        [task] = await tasks(node)
        await task_when(node, task, lambda now: now["status"] == "failed", "failed")
        with pytest.raises(aiohttp.ClientPayloadError):
            await weights.read()
        served.replies = {}
        resumed = await request(node, resolve(served, WEIGHTS), headers={"Range": "bytes=100-"})
    assert (resumed.status, resumed.body == model[WEIGHTS]) == (200, True)


async def test_questions_get_the_answers_of_the_hub_without_xet(cluster: Cluster) -> None:
    node = cluster.nodes[1]
    async with upstream(cluster, new_model(20_000)) as served, aiohttp.ClientSession() as session:
        served.tag("v1")
        served.former_name, api = "org/former", f"api/models/{served.repository}"
        paths = [api, f"{api}/refs", f"{api}/commits/main", f"{api}/revision/v9", "api/models/org/former/refs"]
        paths += [f"{served.repository}/raw/main/{WEIGHTS}", "api/whoami-v2", "api/models?author=org"]
        for path in paths:
            async with session.get(f"{served.site.url}/{path}", headers={"Authorization": TOKEN}) as direct:
                reply, body = await request(node, path, headers={"Authorization": TOKEN}), await direct.read()
            decode = json.loads if direct.content_type == "application/json" else bytes
            assert (reply.status, decode(reply.body)) == (direct.status, decode(body)), path
        items, link = [], f"{endpoint(node)}/{api}/tree/main?recursive=true&expand=true"
        while link:
            assert link.startswith(endpoint(node))
            async with session.get(link) as page:
                items += await page.json()
                link = str(page.links["next"]["url"]) if page.links else ""
        assert len(items) == 6 and all("lastCommit" in item and "xetHash" not in item for item in items)
        assert (await request(node, f"{api}/xet-read-token/main")).status == 403
    assert not any("xet" in sent.path for sent in served.site.requests)


async def test_one_file_of_a_large_repository_costs_a_few_requests(cluster: Cluster) -> None:
    data = {f"{number}.txt": new_bytes(20) for number in range(1_500)}
    async with upstream(cluster, data, "datasets/") as served:
        assert await fetch(cluster.nodes[0], served, "7.txt") == data["7.txt"]
        await settled(cluster)
        assert len(served.site.requests) <= 4
        served.is_offline = True
        assert await fetch(cluster.nodes[1], served, "7.txt") == data["7.txt"]
        assert (await request(cluster.nodes[1], resolve(served, "8.txt"), "HEAD")).status == 503
        served.is_offline, served.page_entries, tree = False, 1_000, f"api/{served.repository}/tree/main"
        await request(cluster.nodes[0], tree)
        await fetch(cluster.nodes[0], served, "8.txt")
        served.is_offline = True

        async def is_listed() -> bool:
            return (await request(cluster.nodes[1], tree)).status == 200

        await until(is_listed, "the repository that a client has listed is recorded")


@pytest.mark.parametrize(("view", "is_renamed"), [("revision/main", False), ("refs", False), ("revision/main", True)])
async def test_branch_that_a_client_has_resolved_works_offline(cluster: Cluster, view: str, is_renamed: bool) -> None:
    async with upstream(cluster, model := new_model(20_000)) as served, aiohttp.ClientSession() as session:
        served.former_name = f"former-{new_bytes(4).hex()}"
        name = served.former_name if is_renamed else served.repository
        api = f"api/models/{name}"
        await request(cluster.nodes[0], f"{api}/{view}")
        await request(cluster.nodes[0], f"{name}/resolve/{served.sha()}/{WEIGHTS}")
        await settled(cluster)
        pointer = (await request(cluster.nodes[1], f"{name}/raw/main/{WEIGHTS}")).body
        served.is_offline = True
        assert (await request(cluster.nodes[1], f"{name}/resolve/main/{WEIGHTS}")).body == model[WEIGHTS]
        assert (await request(cluster.nodes[1], f"{name}/raw/main/{WEIGHTS}")).body == pointer
        async with session.post(
            f"{endpoint(cluster.nodes[1])}/{api}/paths-info/main", json={"paths": [WEIGHTS]}
        ) as found:
            assert [item["size"] for item in await found.json()] == [20_000]


@pytest.mark.parametrize("restriction", ["is_gated", "is_private"])
async def test_own_token_gets_a_model_that_nobody_else_gets(cluster: Cluster, restriction: str) -> None:
    node, owner = cluster.nodes[1], {"Authorization": TOKEN}
    async with upstream(cluster, model := new_model(20_000)) as served:
        setattr(served, restriction, True)
        for revision in ("main", served.sha()):
            path = resolve(served, WEIGHTS, revision)
            assert (await request(node, path, headers=owner)).body == model[WEIGHTS]
            for headers in ({}, {"Authorization": OTHER_TOKEN}):
                assert (await request(node, path, "HEAD", owner)).status == 200
                assert (await request(node, path, headers=headers)).status in (401, 403, 404)
        assert (await registry(node, blob_of(served, model[WEIGHTS]))).status in (403, 404)
        served.is_offline = True
        assert (await request(node, path)).status == 503
        assert not await tasks(node)
    assert not any("Authorization" in sent.headers for sent in served.cdn.requests)
    assert not any(b"hf_secret" in content for content in files_in(node.data).values())


async def test_own_token_helps_when_the_hub_limits_requests_without_one(cluster: Cluster) -> None:
    async with upstream(cluster, model := new_model(20_000)) as served:
        served.limited = {"resolve"}
        reply = await request(cluster.nodes[0], resolve(served, WEIGHTS), headers={"Authorization": TOKEN})
    assert reply.body == model[WEIGHTS]


async def test_token_that_is_not_of_the_hub_stays_at_home(cluster: Cluster) -> None:
    node = cluster.nodes[0]
    async with upstream(cluster, new_model(20_000)) as served:
        served.is_private = True
        for token in (node.token, cluster.nodes[1].token):
            for path in ("api/whoami-v2", f"api/models/{served.repository}", resolve(served, WEIGHTS)):
                assert (await request(node, path, headers=bearer(token))).status == 401
    assert not tokens_sent(served)


async def test_two_pulls_of_ollama_cost_one_download_and_a_third_needs_no_hub(cluster: Cluster) -> None:
    first, second, third = cluster.nodes
    async with upstream(cluster, model := {GGUF: new_bytes(LARGE)}) as served:
        blobs, same = await asyncio.gather(pull(first, served), pull(second, served))
        assert blobs == same and blobs[0] == await fetch(third, served, GGUF) == model[GGUF]
        assert len(await settled(cluster)) == 1
        served.is_offline = True
        assert await pull(third, served) == blobs
        assert (await registry(third, f"{served.repository}/manifests/Q8_0")).status == 503
    assert_sent_once(served, model)


async def test_ollama_gets_an_added_model_only_under_its_own_name(cluster: Cluster) -> None:
    node = cluster.nodes[1]
    async with upstream(cluster, model := {GGUF: new_bytes(20_000)}) as served:
        await add_model(cluster, served)
        assert (await registry(node, blob_of(served, model[GGUF]))).body == model[GGUF]
        assert (await pull(node, served))[0] == model[GGUF]
        assert (await registry(node, blob_of(served.add("org/other", {"a": b"a"}), model[GGUF]))).status == 404
        library = await registry(node, "library/llama3/manifests/latest")
        assert (library.status, f"{node.address}/ORG/NAME:Q4_K_M" in library.body.decode()) == (400, True)
    assert_sent_once(served, model)


async def test_blobs_that_the_first_ollama_had_are_there_offline(cluster: Cluster) -> None:
    async with upstream(cluster, model := {GGUF: new_bytes(20_000)}) as served:
        await pull(cluster.nodes[0], served.add("org/same-template", {GGUF: new_bytes(20_000)}))
        await registry(cluster.nodes[0], f"{served.repository}/manifests/Q4_K_M")
        [other] = await settled(cluster)
        await registry(cluster.nodes[0], blob_of(served, model[GGUF]))
        await settled(cluster)
        await ask(cluster.nodes[0], "DELETE", f"/tasks/{other['id']}?data=true")
        served.is_offline = True
        assert (await pull(cluster.nodes[1], served))[0] == model[GGUF]


@pytest.mark.slow
async def test_slow_listing_is_recorded_after_the_file(cluster: Cluster) -> None:
    async with upstream(cluster, new_model(20_000)) as served:
        served.page_delay_s = 1.5
        await fetch(cluster.nodes[0], served, WEIGHTS)
        await until(lambda: any("cursor" in sent.query for sent in served.site.requests), "the last page is asked for")
        served.is_offline = True

        async def is_listed() -> bool:
            return (await request(cluster.nodes[1], f"api/models/{served.repository}/tree/main")).status == 200

        await until(is_listed, "the tree is recorded")
