"""The doctor at nodes that refuse it."""

from pathlib import Path

import pytest

from ariacluster.client import saved_logins
from ariacluster.client.client import NodeClient
from ariacluster.client.saved_logins import SavedLogin
from ariacluster_node.doctor.other_nodes import KnownNode, NodeApi, evaluate_cluster, evaluate_reachability, probe_nodes
from tests.support.fakes.served_site import ServedApi
from tests.support.locked import PASSWORD

pytestmark = pytest.mark.own_access


@pytest.fixture
async def address(api: ServedApi, client: NodeClient, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    """The address of a node with a password, which therefore trusts no local user."""
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    owner = client.with_token(api.node.services.owner_token)
    await owner.lock(PASSWORD, (await owner.lock_plan()).confirm)
    return f"127.0.0.1:{api.port}"


async def test_node_that_refuses_counts_as_reached(address: str) -> None:
    async with NodeApi() as api:
        [probe] = await probe_nodes(api, [KnownNode(id="", name=address, api_address=address)])
    assert [(finding.state, finding.message) for finding in evaluate_reachability([probe])] == [
        ("ok", "Reached: alpha.")
    ]
    assert probe.response and probe.response.status.version and probe.response.clock_offset is not None
    [finding] = evaluate_cluster(probe.response.status)
    assert finding.state == "warning" and "`ariacluster status`" in finding.advice


async def test_saved_session_goes_only_to_the_node_of_this_machine(address: str, client: NodeClient) -> None:
    saved_logins.save(SavedLogin(url=client.url, session=(await client.login(PASSWORD)).session))
    async with NodeApi(address) as here, NodeApi("127.0.0.1:1") as elsewhere:
        assert not (await here.status(address)).status.locked_out
        assert (await elsewhere.status(address)).status.locked_out
