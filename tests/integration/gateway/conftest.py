import ssl
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
import pytest_asyncio

from tests.support import nodes
from tests.support.servers.certificates import own_certificate


@pytest.fixture(scope="module")
def certificate(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("tls") / "ca.pem"


@pytest.fixture(scope="module")
def tls(certificate: Path) -> ssl.SSLContext:
    """The context of a server that `node` trusts."""
    return own_certificate(certificate, "localhost", "files.test")


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def node(
    tmp_path_factory: pytest.TempPathFactory, certificate: Path, tls: ssl.SSLContext
) -> AsyncIterator[nodes.Node]:
    """A node that logs everything, and retries as soon as it may."""
    arguments = ["--ca-certificate", str(certificate), "--log-level", "debug"]
    async with nodes.cluster(tmp_path_factory.mktemp("node"), 1, slots=50, arguments=arguments) as cluster:
        assert (await cluster.nodes[0].call("PATCH", "/settings", {"retry_delay": 0}))[0] == 200
        yield cluster.nodes[0]
