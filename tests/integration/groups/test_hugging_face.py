"""Models and data sets, and the checks that all listed files pass."""

import gzip
import random
from collections.abc import AsyncIterator
from typing import Any
from urllib.parse import quote, unquote, urlencode

import pytest
import pytest_asyncio

from tests.support import nodes
from tests.support.nodes import Cluster, Node
from tests.support.servers.hub import TOKEN
from tests.support.servers.salted_hub import salted, salted_hub, unsalted_files_in
from tests.support.servers.scripted import Request, Response, Script, chunked, redirect, scripted

pytestmark = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="module")]

WEIGHTS = random.Random(1).randbytes(4_500_000)
"""Large enough to go through aria2c, which resumes it."""
TORRENT = b"d4:infod6:lengthi1e4:name1:a12:piece lengthi16384e6:pieces20:" + bytes(20) + b"ee"
PAGE = b"<html><title>Log in</title>" + b"<p>Please log in.</p>" * 100
HTML = {"Content-Type": "text/html"}
_FOUND = "<propstat><prop>%s</prop><status>HTTP/1.1 200 OK</status></propstat>"
MODEL = {"config.json": b"{}", ".empty": b"", "a.torrent": TORRENT, "Q4/é #?%41+.txt": b"odd", "Q4/a/m.gguf": WEIGHTS}


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Cluster]:
    async with nodes.cluster(tmp_path_factory.mktemp("hub"), 2) as made:
        await made.nodes[0].call("PATCH", "/settings", {"retry_delay": 0.05})
        yield made


@pytest.fixture
def node(cluster: Cluster) -> Node:
    return cluster.nodes[0]


async def add(node: Node, url: str, ends: str = "completed", **fields: Any) -> dict[str, Any]:
    """Add a group, and return it once it has ended."""
    _, result = await node.post("/groups", {"url": url, **fields})
    assert "task" in result, result
    [group] = await Cluster([node]).finished([result["task"]["id"]])
    assert group["status"] == ends, await errors(node, group)
    return dict(group)


async def errors(node: Node, group: dict[str, Any]) -> dict[str, str]:
    _, page = await node.get(f"/tasks/{group['id']}/files?status=failed")
    return {file["name"].removeprefix(f"{group['name']}/"): file["error"] for file in page["files"]}


def folder(files: dict[str, Response], sizes: dict[str, int]) -> Script:
    """Serve /d/ with WebDAV, whose listing may or may not have sizes."""
    lengths = {name: f"<getcontentlength>{size}</getcontentlength>" for name, size in sizes.items()}
    found = {"": "<resourcetype><collection/></resourcetype>"} | dict.fromkeys(files, "") | lengths
    rows = (f"<response><href>/d/{quote(name)}</href>{_FOUND % text}</response>" for name, text in found.items())
    listing = Response(207, body=f'<multistatus xmlns="DAV:">{"".join(rows)}</multistatus>'.encode())

    def answer(request: Request) -> Response:
        return (files | {"": listing}).get(unquote(request.path).removeprefix("/d/"), Response(200, HTML, PAGE))

    return answer


async def test_model_reaches_all_nodes_with_one_request_per_file(cluster: Cluster, node: Node) -> None:
    async with salted_hub("org/model", MODEL) as served:
        as_owner = {"Authorization": f"Bearer {node.token}"}
        assert (await node.call("PATCH", "/settings", {"hf_endpoint": f"{served.site.url}/"}, as_owner))[0] == 200
        await add(node, "hf://org/model", defaults={"deliver_to": "all"})
    assert [unsalted_files_in(one.downloads / "model") for one in cluster.nodes] == [MODEL, MODEL]
    assert served.resolved == sorted(MODEL)


async def test_new_commit_downloads_only_the_files_that_differ(node: Node) -> None:
    async with salted_hub("org/synced", MODEL) as served:
        first = await add(node, "hf://org/synced", hub=served.site.url)
        sha = served.commit(later := MODEL | {"config.json": b"[]", "new": b"new"})
        served.site.requests.clear()
        again = await add(node, "https://huggingface.co/org/synced", hub=served.site.url, replace=True)
    assert (again["id"], again["group"]["revision"], served.resolved) == (first["id"], sha, ["config.json", "new"])
    assert unsalted_files_in(node.downloads / "synced") == later


@pytest.mark.parametrize("replace", [False, True])
async def test_paused_model_takes_a_new_commit_only_on_request(node: Node, replace: bool) -> None:
    async with salted_hub(f"org/paused-{replace}", {}) as served:
        request, old = {"url": f"hf://org/paused-{replace}", "hub": served.site.url}, served.commit({"a": b"old"})
        await node.post("/groups", request | {"defaults": {"paused": True}})
        new = served.commit({"a": b"new"})
        group = (await node.post("/groups", request | {"replace": replace}))[1]["task"]
        assert (group["group"]["revision"], group["status"]) == (new if replace else old, "paused")
        await node.post(f"/tasks/{group['id']}/resume")
        await Cluster([node]).finished([group["id"]])
    assert unsalted_files_in(node.downloads / f"paused-{replace}") == {"a": b"new" if replace else b"old"}


async def test_link_selects_data_set_revision_and_path(node: Node) -> None:
    async with salted_hub("datasets/org/set", {"en/a.csv": b"main"}) as served:
        served.commit({"en/a.csv": b"a", "en/x/b.csv": b"b", "english": b"c"}, "refs/pr/1")
        await add(node, "hf://datasets/org/set@refs/pr/1/en", hub=served.site.url)
        await add(node, "hf://datasets/org/set/en/a.csv", hub=served.site.url)
    assert unsalted_files_in(node.downloads / "set-en") == {"a.csv": b"a", "x/b.csv": b"b"}
    assert unsalted_files_in(node.downloads / "set-en-a") == {"a.csv": b"main"}


async def test_quantizations_share_the_group_of_their_model(node: Node) -> None:
    wanted = {"m-Q4_K_M.gguf": b"4", "mmproj-F16.gguf": b"p"}
    parts = {"Q8_0/m-00001-of-00002.gguf": b"1", "Q8_0/m-00002-of-00002.gguf": b"2"}
    async with salted_hub("org/quants", wanted | parts | {"m-IQ4_K_M.gguf": b"i", "README.md": b"r"}) as served:
        served.is_gated, token = True, {"headers": [f"Authorization: {TOKEN}"]}
        first = await add(node, "hf.co/org/quants:q4_k_m", hub=served.site.url, defaults=token)
        assert unsalted_files_in(node.downloads / "quants") == wanted
        assert sum("/revision/" in request.path for request in served.site.requests) == 1
        second = await add(node, "hf://org/quants:Q8_0", hub=served.site.url)
        _, problem = await node.post("/groups/preview", {"url": "hf://org/quants:Q4_K", "hub": served.site.url})
    assert first["id"] == second["id"] and unsalted_files_in(node.downloads / "quants") == wanted | parts
    assert "IQ4_K_M, Q4_K_M, Q8_0" in problem["detail"]


async def test_any_part_of_a_split_file_brings_all_parts(node: Node) -> None:
    parts = {f"m-0000{number}-of-00003.gguf": b"%d" % number for number in (1, 2, 3)}
    files = {f"Q8/{name}": body for name, body in (parts | {"other-00001-of-00003.gguf": b"x"}).items()}
    async with salted_hub("org/split", files) as served:
        links = ["hf://org/split/Q8/m-00002-of-00003.gguf", "hf.co/org/split/blob/main/Q8/m-00003-of-00003.gguf"]
        assert len({(await add(node, link, hub=served.site.url))["id"] for link in links}) == 1
    assert unsalted_files_in(node.downloads / "split-Q8-m") == parts


async def test_any_shard_brings_all_shards_and_their_index(node: Node) -> None:
    wanted = {f"m-0000{number}-of-00002.safetensors": b"%d" % number for number in (1, 2)}
    wanted["m.safetensors.index.json"] = b"{}"
    async with salted_hub("org/shards", wanted | {"m-00001-of-00002.bin": b"x", "m.bin.index.json": b"x"}) as served:
        await add(node, "hf://org/shards/m-00002-of-00002.safetensors", hub=served.site.url)
        missing = {"url": "hf://org/shards/m-00001-of-00009.safetensors", "hub": served.site.url}
        _, problem = await node.post("/groups/preview", missing)
    assert unsalted_files_in(node.downloads / "shards-m") == wanted
    assert "no such file" in problem["detail"]


async def test_quantization_is_not_replaced_by_another_if_its_file_is_excluded(node: Node) -> None:
    async with salted_hub("org/picky", {"m-Q4_0.gguf": b"4", "m-UD-Q4_0.gguf": b"u", "mmproj.gguf": b"p"}) as served:
        group = await add(node, "hf://org/picky:Q4_0", hub=served.site.url)
        _, result = await node.post(f"/groups/{group['id']}/sync", {"exclude": ["m-Q4_0.gguf"]})
    assert result["changes"]["new"]["count"] == 0


async def test_models_of_one_name_land_side_by_side(node: Node) -> None:
    async with salted_hub("org/twin", {"a": b"main"}) as served, salted_hub("other/twin", {"a": b"other"}) as other:
        served.commit({"a": b"pr"}, "refs/pr/1")
        links = {"org/twin": served, "org/twin@refs/pr/1": served, "other/twin": other}
        first, again = [
            [(await add(node, f"hf://{link}", hub=server.site.url))["id"] for link, server in links.items()]
            for _ in range(2)
        ]
    found = [unsalted_files_in(node.downloads / name)["a"] for name in ("twin", "twin-refs-pr-1", "other-twin")]
    assert first == again and found == [b"main", b"pr", b"other"]


async def test_renamed_repository_gets_the_token_after_the_redirect(node: Node) -> None:
    def answer(request: Request) -> Response:
        if "/former/" in request.path:
            return redirect(f"{request.path.replace('/former/', '/org/renamed/')}?{urlencode(request.query)}")
        return served.answer(request)

    async with salted_hub("org/renamed", MODEL) as served, scripted(answer) as site:
        served.is_gated = True
        _, problem = await node.post("/groups", {"url": "hf://former", "hub": site.url})
        assert "Accept its terms" in problem["detail"]
        await add(node, "hf://former", hub=site.url, defaults={"headers": [f"Authorization: {TOKEN}"]})
    assert unsalted_files_in(node.downloads / "former") == MODEL


async def test_errors_of_the_hub_are_explained_beforehand(node: Node) -> None:
    cases = {"wrong": "Check its name", "m@v9": "no such branch", "m/Q5": "no such file", "m": "Accept its terms"}
    cases |= {"m/blob/main/config.json": "NAME@REVISION/PATH", "m/**/*.gguf": "--include", "d/x": "hf://datasets/"}
    async with salted_hub("org/m", MODEL) as served:
        served.is_gated = True
        for link, advice in cases.items():
            _, problem = await node.post("/groups", {"url": f"hf://org/{link}", "hub": served.site.url})
            assert problem["code"] == "listing_failed" and advice in problem["detail"]


async def test_token_goes_only_to_the_hub(node: Node) -> None:
    async with salted_hub("org/gated", MODEL) as served:
        served.is_gated = True
        group = await add(
            node, "hf://org/gated", hub=served.site.url, defaults={"headers": [f"Authorization: {TOKEN}"]}
        )
    assert {request.headers.get("Authorization") for request in served.cdn.requests} == {None}
    assert "hf_secret" not in repr([group, await node.get(f"/tasks/{group['id']}/files")])


async def test_rate_limits_and_expired_links_cost_no_bytes(node: Node) -> None:
    async with salted_hub("org/busy", {"m.gguf": WEIGHTS}) as served:
        served.limited, served.cuts = {"tree", "resolve"}, [1_100_000, 1_100_000]
        await add(node, "hf://org/busy", hub=served.site.url)
    assert unsalted_files_in(node.downloads / "busy") == {"m.gguf": WEIGHTS}
    assert not (served.limited or served.cuts)
    assert sum("Range" not in request.headers for request in served.cdn.requests) == 1


async def test_files_with_a_wrong_checksum_fail_until_the_hub_is_repaired(node: Node) -> None:
    async with salted_hub("org/damaged", MODEL) as served:
        served.replies = {
            "config.json": Response(body=salted(b"[]")),
            "Q4/a/m.gguf": Response(body=salted(WEIGHTS[::-1])),
        }
        failed = await errors(node, await add(node, "hf://org/damaged", "failed", hub=served.site.url))
        assert ["checksum" in text for text in failed.values()] == [True, True]
        assert served.replies.keys().isdisjoint(unsalted_files_in(node.downloads / "damaged"))
        served.replies = {}
        await add(node, "hf://org/damaged", hub=served.site.url, defaults={"priority": "high"})
    assert unsalted_files_in(node.downloads / "damaged") == MODEL


@pytest.mark.parametrize("has_sizes", [True, False])
async def test_listed_files_are_only_decoded(node: Node, has_sizes: bool) -> None:
    packed, encoded = gzip.compress(PAGE), {"Content-Encoding": "gzip"}
    files = {
        "a.torrent": Response(200, {"Content-Type": "application/x-bittorrent"}, TORRENT),
        "torrent": Response(body=TORRENT),
        "a.meta4": Response(200, {"Content-Type": "application/metalink4+xml"}, b"<metalink/>"),
        "page.zip": Response(body=PAGE),
        "page.html.en": Response(200, HTML, PAGE),
        "error.bin": Response(200, {"Content-Type": "application/json"}, b'{"error": 1}'),
        "a.tar.gz": Response(200, encoded, packed),
        "empty.zip": Response(),
        "a.aria2": Response(body=b"1"),
        "{a,b}[1-2]).": Response(200, {"Content-Disposition": "attachment; filename=other"}, b"2"),
    } | ({"stored.js": Response(200, encoded, packed), "page.bin": Response(200, HTML, PAGE)} if has_sizes else {})
    wanted = {name: bytes(one.body) for name, one in files.items()} | {"sent.css": PAGE, "chunked.txt": PAGE}
    files |= {"sent.css": Response(200, encoded, packed), "chunked.txt": chunked(PAGE)}
    async with scripted(folder(files, {name: len(body) for name, body in wanted.items() if has_sizes})) as server:
        options = {"parameterized-uri": "true"}
        await add(node, f"{server.url}/d/", name=f"exact-{has_sizes}", defaults={"options": options})
    decoded = {"stored.js": PAGE} if has_sizes else {}  # The listing has the size of its compressed form.
    assert unsalted_files_in(node.downloads / f"exact-{has_sizes}") == wanted | decoded
    assert len(server.requests) == 1 + len(files)


async def test_file_that_contradicts_its_listing_fails(node: Node) -> None:
    sizes = {"login.html": 5, "chunked.txt": 50_000, "emptied": 5, "filled": 0}
    files = {
        "login.html": redirect("/login"),
        "chunked.txt": chunked(PAGE),
        "emptied": Response(),
        "filled": Response(body=b"1"),
        "unsized.txt": redirect("/login"),
        "unsized.html": redirect("/login"),
        "subfolder": redirect("/d/subfolder/"),
        "generated": Response(200, HTML, PAGE),
        "tagged.csv": Response(200, HTML | {"ETag": 'W/"1"'}, PAGE),
    }
    async with scripted(folder(files, sizes)) as server:
        failed = await errors(node, group := await add(node, f"{server.url}/d/", "failed", name="wrong"))
    assert failed.keys() == files.keys() and not unsalted_files_in(node.downloads / "wrong")
    assert all(f"sync {group['id']}" in failed[name] for name in sizes)


async def test_refusals_during_the_download_are_explained(node: Node) -> None:
    async with salted_hub("org/revoked", {"a": b"a"}) as served:
        served.replies = {"a": Response(403, {"X-Error-Code": "GatedRepo"})}
        failed = await errors(node, await add(node, "hf://org/revoked", "failed", hub=served.site.url))
    assert "Accept its terms" in failed["a"]
