"""Nodes that the tests of a module share. Mark the module with `steps.SHARED_NODES`."""

from collections.abc import AsyncIterator

import pytest
import pytest_asyncio

from tests.support import nodes
from tests.support.servers import origin


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cluster(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[nodes.Cluster]:
    """Three nodes with their own download folders, and quick retries.

    Each test uses its own file names, and undoes what it does to nodes and settings.
    """
    async with nodes.cluster(tmp_path_factory.mktemp("nodes"), 3) as made:
        status, answer = await made.nodes[0].call("PATCH", "/settings", {"retry_delay": 0.2, "max_retry_delay": 1})
        assert status == 200, answer
        yield made


@pytest_asyncio.fixture(loop_scope="module")
async def web() -> AsyncIterator[origin.Origin]:
    async with origin.serving() as server:
        yield server
