import contextlib
import socket
from ipaddress import ip_interface
from types import SimpleNamespace

import psutil
import pytest

from ariacluster.domain.member import MAX_ADDRESSES
from ariacluster_node.cluster.mdns import address_choice
from ariacluster_node.cluster.mdns.address_choice import Interface, OwnAddresses


async def test_lan_comes_first_and_neither_bridges_nor_ipv6_push_a_tunnel_out(monkeypatch: pytest.MonkeyPatch) -> None:
    machine = {
        "lo": ["127.0.0.1"],
        "wg0": ["10.64.0.2"],
        **{f"br-{number:012x}": [f"172.20.{number}.1"] for number in range(30)},
        "eth0": ["192.168.1.5", "fe80::5", *(f"2001:db8::{number}" for number in range(1, 9))],
        "ztabcdef": ["10.147.17.2"],
        "eth0:1": ["192.168.2.5"],
    }
    listed = {name: [SimpleNamespace(family=socket.AF_INET, address=ip) for ip in ips] for name, ips in machine.items()}
    for name in ("eth0", "ztabcdef"):
        listed[name].append(SimpleNamespace(family=psutil.AF_LINK, address="02:00:00:00:00:01"))
    interfaces = [Interface(name, 1, ip_interface(ip), ip) for name, ips in machine.items() for ip in ips]
    monkeypatch.setattr(psutil, "net_if_addrs", lambda: listed)
    monkeypatch.setattr(address_choice, "list_interfaces", lambda: interfaces)
    monkeypatch.setattr(address_choice, "local_address", lambda _: "10.64.0.2")
    with contextlib.closing(OwnAddresses("::")) as own:
        addresses = await own.read()
    assert addresses[:3] == ("192.168.1.5", "192.168.2.5", "2001:db8::1")
    assert addresses[MAX_ADDRESSES - 2 :] == ("10.64.0.2", "10.147.17.2")
