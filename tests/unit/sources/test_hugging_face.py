"""Links to Hugging Face, and hubs that answer oddly."""

import json
from typing import Any

import pytest

from ariacluster.domain import folder_links
from ariacluster.domain.errors import InvalidInput, ListingFailed
from ariacluster.domain.hub_links import DEFAULT_HUB, HubFolder, parse_address, quantization_of
from ariacluster.domain.listing import Entry
from ariacluster.domain.task import Task
from ariacluster.domain.task_spec import GroupSpec, Listed, TaskSpec
from ariacluster.domain.task_validation import validate_task
from ariacluster_node.gateway.connections import OriginNetwork
from ariacluster_node.gateway.errors import status_error
from ariacluster_node.gateway.resolver import Resolver
from ariacluster_node.sources.lister import SourceLister
from ariacluster_node.system.clock import SystemClock
from ariacluster_node.worker.groups.group_origin import with_advice
from tests.support.servers.scripted import Request, Response, Script, scripted

SHA = "a" * 40
MIRROR = "https://mirror.example/api/hub"


def page(path: str, following: str = "", **fields: Any) -> Response:
    headers = {"Link": f'<{following}>; rel="next"'} if following else {}
    return Response(200, headers, json.dumps([{"type": "file", "path": path, **fields}]).encode())


async def listed(tree: Script) -> list[Entry]:
    """List a model on a mirror whose address has a path."""

    def answer(request: Request) -> Any:
        if request.path == "/hub/api/models/o/m/revision/main":
            return Response(body=json.dumps({"sha": SHA}).encode())
        assert request.path == f"/hub/api/models/o/m/tree/{SHA}"
        return tree(request)

    network = OriginNetwork(Resolver().addresses)
    async with scripted(answer) as server:
        link, source = folder_links.resolve("hf://o/m", f"{server.url}/hub")
        spec, lister = TaskSpec(urls=(link,), group=GroupSpec(source=source)), SourceLister(network, SystemClock())
        try:
            listing = await lister.list_files(spec, local_servers=(server.address,))
            return [entry for _, entry in listing.entries]
        finally:
            await network.close()


@pytest.mark.parametrize(
    ("link", "path"),
    [
        ("hf://o/m", "o/m/tree/main"),
        ("hf://gpt2", "models/gpt2/tree/main"),
        ("hf://datasets/squad@v1/a", "datasets/squad/tree/v1/a"),
        ("HF://models/o/m/", "o/m/tree/main"),
        ("hf://o/m@a%2Fb/x y/", "o/m/tree/a%2Fb/x%20y"),
        ("hf://datasets/o/m@refs/convert/parquet/en", "datasets/o/m/tree/refs%2Fconvert%2Fparquet/en"),
        ("http://hf.co/o/m?library=x#top", "o/m/tree/main"),
        ("https://huggingface.co/datasets/o/m/tree/v1/x%20y", "datasets/o/m/tree/v1/x%20y"),
        ("huggingface.co/o/m", "o/m/tree/main"),
        ("HF.co/spaces/o/m/", "spaces/o/m/tree/main"),
        ("huggingface://o/m", "o/m/tree/main"),
        ("https://huggingface.co/o/m.git", "o/m/tree/main"),
        ("git@hf.co:datasets/o/m.git", "datasets/o/m/tree/main"),
        ("ssh://git@hf.co/o/m", "o/m/tree/main"),
        (f"https://huggingface.co/o/m/commit/{SHA}#d2h-1", f"o/m/tree/{SHA}"),
        ("https://huggingface.co/o/m/tree/refs%2Fpr%2F1", "o/m/tree/refs%2Fpr%2F1"),
        ("https://huggingface.co/gpt2/tree/main", "models/gpt2/tree/main"),
        ("hf://o/m/Q8_0/m-00002-of-00003.gguf", "o/m/tree/main/Q8_0/m-00001-of-00003.gguf"),
        ("hf://o/m/m.gguf.part12of13", "o/m/tree/main/m.gguf.part01of13"),
        ("hf://o/m/m-00002-of-00003.safetensors", "o/m/tree/main/m-00001-of-00003.safetensors"),
        ("hf://o/m/train-00002-of-00003.parquet", "o/m/tree/main/train-00002-of-00003.parquet"),
        ("hf://hf.co/o/m", "o/m/tree/main"),
        ("hf://huggingface.co/datasets/o/m", "datasets/o/m/tree/main"),
        ("https://huggingface.co/datasets/o/m/viewer", "datasets/o/m/tree/main"),
        ("https://huggingface.co/datasets/o/m/viewer/default/train?row=1", "datasets/o/m/tree/main"),
        ("hf://o/m/a:b", "o/m/tree/main/a%3Ab"),
    ],
)
def test_all_forms_of_a_link_lead_to_one_address(link: str, path: str) -> None:
    assert folder_links.is_folder(link)
    assert folder_links.resolve(link, "") == (f"https://huggingface.co/{path}", "huggingface")
    for form in (link, f"{MIRROR}/{path}"):
        assert folder_links.resolve(form, f"{MIRROR}/") == (f"{MIRROR}/{path}", "huggingface")


@pytest.mark.parametrize("root", ["https://huggingface.co", "http://www.hf.co", "hf.co", MIRROR, MIRROR[8:]])
@pytest.mark.parametrize(
    ("rest", "short"),
    [
        ("o/m/blob/main/a/b%20c.bin", "o/m/a/b c.bin"),
        ("o/m/resolve/main/a/b.bin?download=true", "o/m/a/b.bin"),
        ("o/m/raw/v1/a.json#L3", "o/m@v1/a.json"),
        ("o/m/resolve/refs/pr/1/a", "o/m@refs/pr/1/a"),
        ("o/m?show_file_info=Q8%2Fm.gguf", "o/m/Q8/m.gguf"),
        ("o/m/tree/v1/Q8?show_file_info=Q8/m.gguf", "o/m@v1/Q8/m.gguf"),
        ("datasets/o/m/blob/main/a.csv", "datasets/o/m/a.csv"),
        ("spaces/o/m/resolve/main/app.py", "spaces/o/m/app.py"),
        ("gpt2", "gpt2"),
        ("datasets/squad", "datasets/squad"),
        ("gpt2/resolve/main/a", "gpt2@main/a"),
    ],
)
def test_link_of_the_site_leads_to_the_address_of_the_short_link(root: str, rest: str, short: str) -> None:
    assert folder_links.resolve(f"{root}/{rest}", MIRROR) == folder_links.resolve(f"hf://{short}", MIRROR)


@pytest.mark.parametrize("link", ["hf://o/m:Q4_K", "hf://o/m@main:Q4_K", "hf.co/o/m:Q4_K", f"{MIRROR}/o/m:Q4_K"])
def test_quantization_is_no_part_of_the_address(link: str) -> None:
    assert quantization_of(link, MIRROR) == "Q4_K"
    assert folder_links.resolve(link, MIRROR)[0] == f"{MIRROR}/o/m/tree/main"


@pytest.mark.parametrize(
    ("link", "stored"),
    [
        ("https://huggingface.co/o/m/blob/main/a%20b", "https://huggingface.co/o/m/resolve/main/a%20b"),
        ("hf.co/datasets/o/m/resolve/v1/a", "https://hf.co/datasets/o/m/resolve/v1/a"),
        ("https://hf.co/o/m/resolve/main/a?download=true", "https://hf.co/o/m/resolve/main/a?download=true"),
        ("https://git.example/o/m/blob/main/a", "https://git.example/o/m/blob/main/a"),
    ],
)
def test_ordinary_download_gets_the_file_instead_of_its_page(link: str, stored: str) -> None:
    assert validate_task(urls=[link]).urls == (stored,)


@pytest.mark.parametrize(
    ("text", "advice"),
    [
        ("org/name", "`hf://org/name`"),
        ("org/name-3.1:Q4_K_M", "`hf://org/name-3.1:Q4_K_M`"),
        ("datasets/org/name", "`hf://datasets/org/name`"),
        ("v1.2/file", "magnet, hf, s3"),
        ("hf://org/name", "POST /groups"),
        ("s3://bucket/key", "POST /groups"),
    ],
)
def test_name_that_is_no_link_of_a_file_gets_advice(text: str, advice: str) -> None:
    with pytest.raises(InvalidInput) as raised:
        validate_task(urls=[text])
    assert advice in raised.value.detail


def test_model_without_an_organization_is_told_from_the_path_of_a_mirror() -> None:
    address, _ = folder_links.resolve("hf://gpt2", MIRROR)
    assert parse_address(address)[:3] == (MIRROR, "models", "gpt2")


@pytest.mark.parametrize("hub", [DEFAULT_HUB, MIRROR])
@pytest.mark.parametrize("kind", ["models", "datasets"])
@pytest.mark.parametrize("name", ["o/m", "gpt2", "o/tree", "o/resolve"])
def test_addresses_are_read_as_they_were_written(hub: str, kind: str, name: str) -> None:
    file = HubFolder(hub, kind, name, SHA, "tree/resolve/a b#.bin")
    assert parse_address(file.link("tree"), hub) == file
    assert parse_address(file.link("resolve"), hub) == file


@pytest.mark.parametrize("rest", ["/o/m/resolve/main/a.bin", "/docs/hub", "/datasets/o", ".example/o/m", "@a.b/o/m"])
def test_other_links_are_no_repositories(rest: str) -> None:
    assert not folder_links.is_folder(f"https://huggingface.co{rest}")


@pytest.mark.parametrize(
    ("link", "hub"),
    [
        ("hf://", ""),
        ("hf://o/a b", ""),
        ("hf://o/m/%2E%2E", ""),
        ("hf://o/m@..", ""),
        ("hf://o/m", "a.b"),
        ("hf://o/m", "https://u:p@a.b"),
    ],
)
def test_invalid_link_or_hub_is_refused(link: str, hub: str) -> None:
    with pytest.raises(InvalidInput):
        folder_links.resolve(link, hub)


async def test_next_page_is_requested_from_the_mirror() -> None:
    entries = await listed(lambda request: page("b") if "c" in request.query else page("a", "http://127.0.0.1:1/?c=1"))
    assert [entry.path for entry in entries] == ["a", "b"]


async def test_masked_hash_is_no_checksum() -> None:
    [entry] = await listed(lambda _: page("a", oid=SHA, size=130, lfs={"oid": "*" * 64, "size": 7}))
    assert (entry.checksum, entry.size, entry.version) == (None, 7, SHA)


@pytest.mark.parametrize(
    ("second", "code"),
    [
        (page("../b"), "outside"),
        (page("b", "?c=1"), "endless"),
        (Response(404), "failed"),
        (Response(body=b"<html>"), "malformed"),
        (Response(body=b'[{"x":' + b"[" * 100_000), "malformed"),
    ],
)
async def test_bad_page_fails_the_whole_listing(second: Response, code: str) -> None:
    with pytest.raises(ListingFailed) as raised:
        await listed(lambda request: second if "c" in request.query else page("a", "?c=1"))
    assert raised.value.message.startswith(f"listing.{code}")


@pytest.mark.parametrize("file", [Listed(), Listed(size=2**30)])
def test_checksum_of_git_is_accepted_for_a_listed_file_of_any_size(file: Listed) -> None:
    checksum = f"git-sha-1={SHA}"
    assert validate_task(urls=["https://a.example/b"], checksum=checksum, listed=file).checksum == checksum


@pytest.mark.parametrize(("size", "code"), [(10**9, "failure.status"), (400 * 10**9, "failure.hub_size")])
def test_status_400_is_explained_only_for_a_huge_file(size: int, code: str) -> None:
    group = Task(id="1", seq=1, spec=TaskSpec(urls=(), group=GroupSpec()), created_at=0, updated_at=0)
    error = status_error(400, "cdn.example", 0)
    assert with_advice(group, Entry(path="a", url="", size=size), error.code, error.message).startswith(code)
