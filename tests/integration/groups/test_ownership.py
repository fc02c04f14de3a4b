"""The nodes update and delete the unchanged files that they wrote, whichever download that was."""

import pytest

from tests.integration.files.steps import ask, gone
from tests.support.nodes import Cluster
from tests.support.servers.hub import Hub

from .test_keepers import MODEL, add, cluster, model, stored

__all__ = ["cluster", "model"]

pytestmark = [pytest.mark.integration, pytest.mark.asyncio(loop_scope="module")]

EVERYWHERE = {"deliver_to": "all"}
LATER = MODEL | {"config.json": b'{"version": 2}'}


async def delete_everywhere(cluster: Cluster, model: Hub, group_id: str) -> None:
    await ask(cluster.nodes[0], "DELETE", f"/tasks/{group_id}?data=true")
    for node in cluster.nodes:
        await gone(node.downloads / model.repository.removeprefix("org/"))


async def test_files_are_replaced_and_deleted_after_the_list_was_tidied(cluster: Cluster, model: Hub) -> None:
    nas, laptop = cluster.nodes
    first = await add(nas, model, defaults=EVERYWHERE)
    await ask(nas, "DELETE", f"/tasks/{first['task']['id']}")
    model.commit(LATER)
    second = await add(nas, model, defaults=EVERYWHERE, replace=True)
    assert [stored(nas, model), stored(laptop, model)] == [LATER, LATER]
    await delete_everywhere(cluster, model, second["task"]["id"])
