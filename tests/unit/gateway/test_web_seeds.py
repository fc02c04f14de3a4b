"""The requests to web seeds and trackers."""

from pathlib import Path

import pytest

from ariacluster_node.gateway.aria2_responses import GatewayDownload
from ariacluster_node.gateway.connections import OriginNetwork
from ariacluster_node.gateway.errors import GatewayError
from ariacluster_node.gateway.remote_file import ByteRange
from tests.support.servers.scripted import Response, scripted
from tests.unit.gateway.test_origin_session import session


@pytest.mark.parametrize(("delay", "requests"), [("600", 1), ("0", 2)])
async def test_web_seed_is_not_asked_before_its_delay(
    network: OriginNetwork, tmp_path: Path, delay: str, requests: int
) -> None:
    async with scripted(lambda _: Response(503, {"Retry-After": delay})) as server:
        download = GatewayDownload(session(network, server.url), tmp_path, lambda: None)
        download.add_link(f"{server.url}/")
        for name in ("/a", "/b"):
            with pytest.raises(GatewayError):
                await download.answer(0, name, ByteRange())
    assert len(server.requests) == requests
