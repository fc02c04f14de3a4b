"""The network interfaces and routers of the machine that runs the test."""

import ipaddress
import re
import socket

import psutil
import pytest

from ariacluster.host import networks
from ariacluster.host.networks import Adapter


@pytest.fixture
def outward() -> Adapter:
    """The adapter that has the default route."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as probe:
        if probe.connect_ex(("203.0.113.1", 9)):  # This only looks up the route.
            pytest.skip("this machine has no default route")
        source = probe.getsockname()[0]
    if networks.is_tunnel_address(source):
        pytest.skip("a VPN has the default route")
    (adapter,) = [one for one in networks.adapters() if source in {str(own.ip) for own in one.addresses}]
    return adapter


def test_loopback_is_neither_a_lan_nor_a_tunnel() -> None:
    (loopback,) = [one for one in networks.adapters() if "127.0.0.1/8" in map(str, one.addresses)]
    assert loopback.number in dict(socket.if_nameindex())
    assert not (loopback.is_lan or networks.is_tunnel_address("127.0.0.1"))
    assert networks.routers([loopback]) == {}


def test_addresses_are_those_that_psutil_knows(outward: Adapter) -> None:
    known = {own.address for own in psutil.net_if_addrs()[outward.name] if own.family == socket.AF_INET}
    assert {str(own.ip) for own in outward.addresses if own.version == 4} == known


def test_default_route_leads_to_a_router_on_a_lan(outward: Adapter) -> None:
    assert outward.is_lan
    assert re.fullmatch(r"([0-9a-f]{2}(:[0-9a-f]{2}){5})?", networks.routers([outward])[outward.name])


def test_default_gateway_is_known(outward: Adapter) -> None:
    gateways = set(map(ipaddress.ip_address, networks.default_gateways()))
    assert gateways
    assert gateways.isdisjoint(own.ip for own in outward.addresses)


def test_router_that_cannot_be_read_is_unknown_and_not_missing(monkeypatch: pytest.MonkeyPatch) -> None:
    def unreadable(_adapters: object) -> None:
        raise PermissionError

    monkeypatch.setattr(networks, "routes", unreadable)
    card, bridge = Adapter("card", 1, (), is_lan=True), Adapter("bridge", 2, (), is_lan=True, is_bridged=True)
    assert networks.routers([card, bridge]) == {"card": ""}
    assert networks.default_gateways() == set()


def test_system_understands_the_scope_of_an_adapter() -> None:
    for adapter in networks.adapters():
        host = f"fe80::1%{networks.scope_of(adapter.name, adapter.number)}"
        (*_, address), *_ = socket.getaddrinfo(host, 9, socket.AF_INET6, flags=socket.AI_NUMERICHOST)
        assert address[-1] == adapter.number
