"""In a locked cluster, the client's token is one of the cluster, and the hub's token is a setting."""

import asyncio
import secrets
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from pathlib import Path

import pytest
import pytest_asyncio

from tests.integration.files.steps import SHARED_NODES
from tests.integration.models.hub_mirror_steps import (
    WEIGHTS,
    assert_sent_once,
    bearer,
    configure,
    new_client,
    new_model,
    request,
    resolve,
    upstream,
)
from tests.support import locked, nodes
from tests.support.folders import content_of, files_in
from tests.support.nodes import Cluster
from tests.support.processes import until
from tests.support.servers.hub import TOKEN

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
    assert {reply.status for reply in replies} == {401}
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
