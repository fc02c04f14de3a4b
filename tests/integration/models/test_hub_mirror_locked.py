"""In a locked cluster, the client's token is one of the cluster, and the hub's token is a setting."""

import asyncio
import secrets
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import pytest
import pytest_asyncio

from tests.integration.files.steps import SHARED_NODES
from tests.integration.models.hub_mirror_steps import (
    GGUF,
    MB,
    WEIGHTS,
    add_model,
    assert_sent_once,
    bearer,
    blob_of,
    configure,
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
from tests.support import locked, nodes
from tests.support.folders import content_of, files_in
from tests.support.nodes import Cluster
from tests.support.servers.hub import TOKEN
from tests.support.waiting import until

pytestmark = [*SHARED_NODES, pytest.mark.own_access]

HUB_TOKEN = TOKEN.removeprefix("Bearer ")


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Cluster]:
    async with AsyncExitStack() as stack:
        with locked.logged_in():
            made = await stack.enter_async_context(
                nodes.cluster(tmp_path_factory.mktemp("locked"), env=locked.SETTINGS)
            )
            await made.use_token()
        yield made


async def new_token(cluster: Cluster) -> str:
    """Return a token without `admin`, once all nodes accept it."""
    node = cluster.nodes[0]
    body = {"name": secrets.token_hex(4), "scope": "downloads"}
    token = str((await node.call("POST", "/tokens", body, bearer(node.token)))[1]["token"])

    async def is_accepted() -> bool:
        answers = [await other.call("GET", "/access", None, bearer(token)) for other in cluster.nodes]
        return all(access.get("scope") == "downloads" for _, access in answers)

    await until(is_accepted, "all nodes accept the token")
    return token


async def test_clients_use_a_token_of_the_cluster_which_the_hub_never_sees(cluster: Cluster, tmp_path: Path) -> None:
    token = await new_token(cluster)
    first, second, third = (new_client(node, tmp_path, token) for node in cluster.nodes)
    async with upstream(cluster, model := new_model()) as served:
        *snapshots, weights = await asyncio.gather(
            first.download(served.repository),
            second.snapshot_download(served.repository),
            third.hf_hub_download(served.repository, WEIGHTS),
        )
    assert [files_in(snapshot) == model for snapshot in snapshots] == [True, True]
    assert content_of(weights) == model[WEIGHTS]
    assert_sent_once(served, model)
    assert token not in str([served.site.requests, served.cdn.requests])


@pytest.mark.parametrize("headers", [{}, bearer(HUB_TOKEN)], ids=["no token", "token of the hub"])
async def test_stranger_gets_nothing(cluster: Cluster, headers: dict[str, str]) -> None:
    node = cluster.nodes[1]
    async with upstream(cluster, new_model(20_000)) as served:
        assert (await request(node, resolve(served, WEIGHTS), headers=bearer(node.token))).status == 200
        paths = [resolve(served, WEIGHTS), resolve(served, "config.json")]
        paths += [f"api/models/{served.repository}{view}" for view in ("", "/revision/main", "/tree/main")]
        replies = [await request(node, path, method, headers) for path in paths for method in ("HEAD", "GET")]
        ollama = await registry(node, f"{served.repository}/manifests/latest", headers=headers)
    assert {reply.status for reply in replies} == {401}
    assert (ollama.status, b"public_mirror=on" in ollama.body) == (403, True)
    assert list(served.sent) == [WEIGHTS]


async def test_stored_token_opens_a_gated_model_and_stays_secret(cluster: Cluster) -> None:
    node, user = cluster.nodes[2], bearer(await new_token(cluster))
    async with upstream(cluster, model := new_model()) as served:
        served.is_gated = True
        assert (await request(node, resolve(served, WEIGHTS), headers=user)).error[1] == "GatedRepo"
        assert (await node.call("PATCH", "/settings", {"hf_token": HUB_TOKEN}, user))[0] == 403
        await configure(cluster, hf_token=HUB_TOKEN)
        try:
            look = await request(node, resolve(served, WEIGHTS), headers=user | {"Range": "bytes=0-99"})
            assert (look.body, served.sent[WEIGHTS]) == (model[WEIGHTS][:100], 100)
            assert (await request(node, resolve(served, WEIGHTS), headers=user)).body == model[WEIGHTS]
            shown = [await node.call("GET", path, None, user) for path in ("/settings", "/tasks", "/history")]
        finally:
            await configure(cluster, hf_token="")
    assert HUB_TOKEN not in str(shown)
    assert {sent.headers.get("Authorization") for sent in served.cdn.requests} == {None}
    assert not any(HUB_TOKEN.encode() in content for content in files_in(node.data).values())


@asynccontextmanager
async def public_mirror(cluster: Cluster) -> AsyncIterator[None]:
    """Open the mirror for public models, in a cluster that has the hub's token."""
    await configure(cluster, hf_token=HUB_TOKEN, public_mirror=True)
    try:
        yield
    finally:
        await configure(cluster, hf_token="", public_mirror=False)


async def test_stored_token_tells_nothing_about_its_account(cluster: Cluster) -> None:
    node = cluster.nodes[0]
    async with upstream(cluster, {"a": b"a"}) as served, public_mirror(cluster):
        served.is_private, api = True, f"api/models/{served.repository}"
        paths = ["api/whoami-v2", "api/models?author=org", f"{api}/user-access-request/pending"]
        replies = [await request(node, path, headers=bearer(node.token)) for path in paths]
        assert ([reply.status for reply in replies], tokens_sent(served)) == ([401, 200, 401], set())
        assert (await request(node, f"{api}/commits/main", headers=bearer(node.token))).status == 200


async def test_public_mirror_serves_public_models_until_the_hub_calls_them_gated(cluster: Cluster) -> None:
    first, second, third = cluster.nodes
    async with (
        upstream(cluster, model := {GGUF: new_bytes(20_000), "a": new_bytes(9)}) as served,
        public_mirror(cluster),
    ):
        blobs = await pull(first, served)
        assert (await request(first, resolve(served, "a"), headers=bearer("hf_other"))).body == model["a"]
        with locked.logged_in():
            await settled(cluster)
        assert not tokens_sent(served)
        served.is_offline = True
        assert await pull(second, served) == blobs
        assert (await request(second, resolve(served, "a"))).body == model["a"]
        served.is_offline, served.is_gated = False, True
        assert (await request(third, resolve(served, "a"), headers=bearer(HUB_TOKEN))).status == 401
        served.is_offline = True
        assert (await request(first, resolve(served, "a"))).status == 503
        assert (await request(first, resolve(served, "a"), headers=bearer(first.token))).body == model["a"]


async def test_public_name_leads_to_no_private_model(cluster: Cluster) -> None:
    node = cluster.nodes[1]
    async with upstream(cluster, public := {"a": new_bytes(9)}) as served, public_mirror(cluster):
        private = served.add("org/private", model := {GGUF: new_bytes(20_000)})
        private.is_private = True
        assert (await request(node, resolve(private, GGUF), headers=bearer(node.token))).body == model[GGUF]
        with locked.logged_in():
            await add_model(cluster, served)
        assert (await request(node, resolve(served, "a"))).body == public["a"]

        async def is_recorded() -> bool:
            with locked.logged_in():
                return len(await settled(cluster)) == 3

        await until(is_recorded, "the cluster remembers that the added model is public")
        for served.is_offline in (False, True):
            assert (await request(node, resolve(served, "a"))).body == public["a"]
            for revision in ("main", private.sha()):
                assert (await request(node, resolve(served, GGUF, revision))).status in (404, 503)
            assert (await request(node, f"api/models/{served.repository}/tree/{private.sha()}")).status in (404, 503)
            assert (await registry(node, blob_of(served, model[GGUF]))).status == 404
        served.is_offline = False
        assert (await request(node, resolve(private, GGUF))).status == 401
        assert (await registry(node, blob_of(private, model[GGUF]))).status == 403


async def test_model_that_was_fetched_as_gated_is_no_longer_public(cluster: Cluster) -> None:
    node = cluster.nodes[0]
    async with upstream(cluster, model := new_model(20_000)) as served, public_mirror(cluster):
        served.former_name = "org/former"
        for name in (served.repository, served.former_name):
            assert (await request(node, f"{name}/resolve/main/config.json")).status == 200
        served.is_gated = True
        assert (await request(node, resolve(served, WEIGHTS), headers=bearer(node.token))).body == model[WEIGHTS]
        with locked.logged_in():
            await settled(cluster)
        served.is_offline = True
        for name in (served.repository, served.former_name):
            assert (await request(node, f"{name}/resolve/main/{WEIGHTS}")).status == 503


@pytest.mark.slow
async def test_callers_without_a_token_leave_a_slot_to_users(cluster: Cluster) -> None:
    node, weights = cluster.nodes[0], [new_bytes(MB) for _ in range(3)]
    async with upstream(cluster, {}) as served, public_mirror(cluster), AsyncExitStack() as stack:
        responses = []
        for number, content in enumerate(weights):
            other = served.add(f"org/other-{number}", {WEIGHTS: content})
            stack.enter_context(other.holding(MB // 2))
            responses.append(await stack.enter_async_context(opened(node, resolve(other, WEIGHTS))))
        with locked.logged_in():
            assert len(await tasks(node)) == 2
        assert await responses[2].content.readexactly(100) == weights[2][:100]
