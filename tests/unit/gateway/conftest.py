from collections.abc import AsyncIterator

import pytest

from ariacluster_node.gateway.connections import Network
from ariacluster_node.gateway.resolver import Resolver


@pytest.fixture
async def network() -> AsyncIterator[Network]:
    network = Network(Resolver().addresses, allow_local=True)
    yield network
    await network.close()
