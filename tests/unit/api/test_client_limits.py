"""Per-client and total quotas."""

import pytest

from ariacluster.protocol.address_quotas import Quota, client_of, oldest_of_greediest


@pytest.mark.parametrize(
    ("address", "client"),
    [
        ("192.168.1.5", "192.168.1.5"),
        ("::ffff:192.168.1.5", "192.168.1.5"),
        ("fd00:1:2:3:a:b:c:d", "fd00:1:2:3::/64"),
        ("fe80::1%eth0", "fe80::/64"),
        ("127.0.0.1", "127.0.0.1"),
        ("::ffff:127.0.0.1", "127.0.0.1"),
        ("::1", "::/64"),
        ("", ""),
        (None, ""),
    ],
)
def test_addresses_of_one_machine_count_as_one_client(address: str | None, client: str) -> None:
    assert client_of(address) == client


def test_quota_applies_per_client_and_in_total() -> None:
    quota = Quota(10, total=25)
    assert [quota.take("a", 5), quota.take("a", 5), quota.take("a")] == [True, True, False]
    assert quota.take("b", 10)
    assert not quota.take("", 5), "the total counts for programs on this machine, too"
    quota.release("a", 11)
    assert quota.take("a", 4)


def test_ipv6_neighbor_has_room_but_more_addresses_give_little() -> None:
    quota = Quota(10)
    assert [quota.take("fd00::1", 10), quota.take("fd00::2", 5), quota.take("fd00::3")] == [True, True, False]
    assert quota.take("fd00:1::1", 10)


def test_greediest_host_loses_its_oldest_item() -> None:
    assert oldest_of_greediest({1: "10.0.0.1", 2: "10.0.0.2", 3: "10.0.0.2"}) == 2
    assert oldest_of_greediest({1: "10.0.0.1", 2: "fd00::1", 3: "fd00::2", 4: "fd00::2"}) == 3
