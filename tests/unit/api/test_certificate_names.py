"""The host that links use with a certificate."""

import pytest

from ariacluster_node.api.server.certificate_names import host_for_links


@pytest.mark.parametrize(
    ("names", "preferred", "host"),
    [
        (["localhost", "nas.example.org", "192.168.1.5"], [], "nas.example.org"),
        (["a.example.org", "b.example.org"], ["alias", "B.example.org"], "b.example.org"),
        (["*.example.org", "example.org"], ["a.b.example.org", "nas.example.org"], "nas.example.org"),
        (["nas.example.org", "localhost"], ["127.0.0.1", "localhost"], "localhost"),
        (["*.example.org", "127.0.0.1"], [], None),
    ],
)
def test_links_use_a_host_that_the_certificate_is_valid_for(
    names: list[str], preferred: list[str], host: str | None
) -> None:
    assert host_for_links(names, preferred) == host
