"""Limits of aria2's RPC: wrong secrets, and the budget of a request."""

import socket

import pytest

from ariacluster.protocol.allowed_networks import Admission, listens_on_loopback
from ariacluster.protocol.quotas import client_of
from ariacluster_node.api import client_limits
from ariacluster_node.aria2_rpc import bounded_response, secret
from ariacluster_node.aria2_rpc.errors import TOO_LARGE, RpcError
from tests.support.fakes.site import FakeSite, site_with_tasks
from tests.unit.aria2_rpc.test_methods import served


def accepts(known: secret.Secret, given: str, address: str, now: float = 0.0) -> bool:
    try:
        known.check(given, client_of(address), now)
    except RpcError:
        return False
    return True


def test_ipv6_network_is_refused_for_a_minute() -> None:
    known = secret.Secret("right")
    for number in range(secret.MAX_WRONG):
        assert accepts(known, "right", "fd00::1"), "and it resets nothing"
        assert not accepts(known, "wrong", f"fd00::{number + 2}")
    assert not accepts(known, "right", "fd00::1", 59)
    assert accepts(known, "right", "fd00:0:0:1::1", 59)
    assert accepts(known, "right", "fd00::1", 60)


def test_missing_secret_is_no_guess() -> None:
    known = secret.Secret("right")
    assert not any(accepts(known, "", "10.0.0.1") for _ in range(20))
    assert accepts(known, "right", "10.0.0.1")


def test_many_addresses_share_a_limit_that_spares_known_clients() -> None:
    known = secret.Secret("right")
    assert accepts(known, "right", "10.0.0.1")
    assert not any(accepts(known, "wrong", f"10.0.1.{number}") for number in range(secret.MAX_ALL_WRONG))
    assert not accepts(known, "right", "10.0.2.1")
    assert accepts(known, "right", "10.0.0.1")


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
