from collections.abc import AsyncIterator

import pytest

from ariacluster_node.gateway.network import Network
from ariacluster_node.gateway.resolver import Resolver


@pytest.fixture
async def network() -> AsyncIterator[Network]:
    network = Network(Resolver().addresses, allow_local=True)
    yield network
    await network.close()
