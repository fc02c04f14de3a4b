"""The client addresses that a node accepts."""

import socket
from ipaddress import ip_network
from types import SimpleNamespace

import psutil
import pytest

from ariacluster.domain.errors import InvalidInput
from ariacluster.messages import to_text
from ariacluster.protocol.allowed_networks import LOG_EVERY_S, REFRESH_INTERVAL_S, Admission, is_local, on_link


class Machine:
    def __init__(self) -> None:
        self.networks = ["198.51.100.0/24", "2001:db8:1::/64"]
        self.now = 0.0
        self.admission = Admission(
            ["203.0.113.0/25"], interfaces=lambda: map(ip_network, self.networks), clock=lambda: self.now
        )


@pytest.mark.parametrize(
    "address",
    [
        "127.0.0.1", "127.8.8.8", "::1", "10.1.2.3", "172.16.0.1", "172.31.255.255", "192.168.1.2", "169.254.3.4",
        "100.64.0.1", "100.127.255.255", "fd7a:115c:a1e0::1", "fe80::1", "fe80::1%eth0", "::ffff:192.168.1.2",
        "198.51.100.7", "::ffff:198.51.100.7", "2001:db8:1::7", "203.0.113.127",
    ],
)  # fmt: skip
def test_addresses_of_this_network_are_answered(address: str) -> None:
    assert not Machine().admission.refusal(address)


@pytest.mark.parametrize(
    "address",
    [
        "8.8.8.8", "::ffff:8.8.8.8", "172.15.255.255", "172.32.0.1", "192.167.1.1", "100.63.255.255", "100.128.0.1",
        "2001:db8:2::1", "2606:4700::1", "203.0.113.128", "0.0.0.0", "::", "::127.0.0.1", "evil.example",
        "127.0.0.1, 8.8.8.8", "",
    ],
)  # fmt: skip
def test_all_others_are_refused(address: str) -> None:
    assert "--allow-network" in to_text(Machine().admission.refusal(address))


def test_network_change_is_detected() -> None:
    machine = Machine()
    assert machine.admission.refusal("198.18.0.1")
    machine.networks = ["198.18.0.0/24"]
    machine.now += REFRESH_INTERVAL_S
    assert not machine.admission.refusal("198.18.0.1")
    assert machine.admission.refusal("198.51.100.7")


def test_refusal_logging_is_rate_limited() -> None:
    machine = Machine()
    assert [machine.admission.should_log() for _ in range(3)] == [True, False, False]
    machine.now += LOG_EVERY_S
    assert machine.admission.should_log()


def test_interfaces_of_this_machine_are_read() -> None:
    assert ip_network("127.0.0.0/8") in on_link()
    assert all(network.prefixlen for network in on_link())


def test_invalid_network_is_refused() -> None:
    with pytest.raises(InvalidInput, match=r"203\.0\.113\.0/24"):
        Admission(["example.org"])


@pytest.mark.parametrize(
    "address",
    ["127.0.0.1", "127.1", "0x7f000001", "2130706433", "0177.0.0.1", "0", "::", "[::1]", "::ffff:7f00:1", "fe80::1%lo"],
)
def test_every_spelling_of_a_local_address_is_local(address: str) -> None:
    assert is_local(address)


def test_new_address_of_an_interface_is_local_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    spellings = ("10.1.2.3", "::ffff:10.1.2.3", "10.66051", "2001:db8::7", "2001:DB8:0::0007")
    own: list[SimpleNamespace] = []
    monkeypatch.setattr(psutil, "net_if_addrs", lambda: {"eth0": own})
    assert not any(map(is_local, spellings))
    own.append(SimpleNamespace(family=socket.AF_INET, address="10.1.2.3"))
    own.append(SimpleNamespace(family=socket.AF_INET6, address="2001:db8::7"))
    assert all(map(is_local, spellings))
    assert not any(map(is_local, ("10.1.2.4", "example.org", "", "\0")))
