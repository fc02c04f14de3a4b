"""Limits of aria2's RPC: wrong secrets, and the budget of a request."""

import socket
from pathlib import Path

import pytest

from ariacluster.protocol.allowed_networks import Admission, listens_on_loopback
from ariacluster_node.api.server import client_limits
from ariacluster_node.cluster.data_folder import DataFolder
from ariacluster_node.extras.aria2_rpc import bounded_response, secret
from ariacluster_node.extras.aria2_rpc.errors import TOO_LARGE, RpcError
from ariacluster_node.lock.guess_limit import FREE_GUESSES, GuessLimit
from tests.support.fakes.clock import FakeClock
from tests.support.fakes.site import FakeSite, site_with_tasks
from tests.unit.extras.aria2_rpc.test_methods import served


@pytest.fixture
def known(tmp_path: Path) -> secret.Secret:
    return secret.Secret("right", GuessLimit("rpc", DataFolder(tmp_path), FakeClock()))


async def accepts(known: secret.Secret, given: str, address: str) -> bool:
    try:
        await known.check(given, address)
    except RpcError:
        return False
    return True


@pytest.mark.parametrize("given", ["", "outdated"])
async def test_client_that_polls_without_the_secret_keeps_nobody_out(known: secret.Secret, given: str) -> None:
    assert not any([await accepts(known, given, "10.0.0.1") for _ in range(20)])
    assert await accepts(known, "right", "10.0.0.1")


async def test_many_addresses_share_a_limit_that_spares_known_clients(known: secret.Secret) -> None:
    assert await accepts(known, "right", "10.0.0.1")
    assert not any([await accepts(known, f"guess {number}", f"10.0.1.{number}") for number in range(FREE_GUESSES)])
    assert not await accepts(known, "right", "10.0.2.1")
    assert await accepts(known, "right", "10.0.0.1")


def test_loopback_admits_only_itself_and_listed_networks() -> None:
    admission = Admission(["10.1.0.0/16"], loopback=True)
    addresses = ("127.0.0.2", "::1", "10.1.0.1", "10.2.0.1", "fe80::1")
    assert [not admission.refusal(address) for address in addresses] == [True, True, True, False, False]


def test_socket_on_all_addresses_is_not_on_loopback() -> None:
    with socket.socket() as unspecified, socket.create_server(("127.0.0.1", 0)) as loopback:
        assert (listens_on_loopback(unspecified), listens_on_loopback(loopback)) == (False, True)


@pytest.fixture
async def site() -> FakeSite:
    return await site_with_tasks(100)


async def test_single_call_stays_within_the_budget(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bounded_response, "MAX_BYTES", 10_000)
    async with served(site) as rpc:
        assert len(await rpc.call("tellWaiting", 0, 10)) == 10
        assert await rpc.call("tellWaiting", 0, 100) == TOO_LARGE
        assert await rpc.call("tellWaiting", 0, 100, ["unknown"]) == TOO_LARGE, "empty items take time, too"
        for request in ({"id": "x" * 20_000, "method": "aria2.getVersion"}, {"id": 1, "method": "x" * 20_000}):
            status, answer = await rpc.post(request)
            assert status == 400 and len(str(answer)) < 2_000


async def test_request_changes_all_tasks_only_a_few_times(site: FakeSite) -> None:
    async with served(site) as rpc:
        _, answers = await rpc.post([{"id": 1, "method": f"aria2.{name}All"} for name in ("pause", "unpause") * 5])
    assert ["result" in answer for answer in answers] == [True] * 4 + [False] * 6


async def test_responses_count_against_the_share_of_a_client(site: FakeSite, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client_limits, "MAX_CLIENT_BODY_BYTES", 10_000)
    async with served(site) as rpc, rpc.session.ws_connect(f"{rpc.url}/jsonrpc") as socket:
        for count, kind in ((15, "result"), (15, "result"), (100, "error"), (15, "result")):
            await socket.send_json({"id": 1, "method": "aria2.tellWaiting", "params": [0, count]})
            assert kind in await socket.receive_json()
