from collections.abc import AsyncIterator

import pytest

from ariacluster_node.gateway.connections import OriginNetwork
from ariacluster_node.gateway.resolver import Resolver


@pytest.fixture
async def network() -> AsyncIterator[OriginNetwork]:
    network = OriginNetwork(Resolver().addresses, allow_local=True)
    yield network
    await network.close()
