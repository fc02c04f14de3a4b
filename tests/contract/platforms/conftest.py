"""A web server and a single node. Outside Linux, `--confcutdir` keeps the fixtures of the other tests away."""

import asyncio
import threading
from collections.abc import Iterator

import pytest

from tests.contract.platforms.nodes import Node, cluster
from tests.support.servers.origin import Origin


@pytest.fixture(scope="module")
def origin() -> Iterator[Origin]:
    """The test web server. It runs in a thread, so that tests may block."""
    loop, server = asyncio.SelectorEventLoop(), Origin()
    loop.run_until_complete(server.open())
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    yield server
    loop.call_soon_threadsafe(loop.stop)
    thread.join()
    loop.run_until_complete(server.shut())
    loop.close()


@pytest.fixture(scope="module")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Node]:
    """A cluster of one node, which the tests of a module share."""
    with cluster(tmp_path_factory.mktemp("node"), 1) as [only]:
        yield only
