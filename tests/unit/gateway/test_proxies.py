"""The choice of a proxy, by the rules of curl."""

import pytest

from ariacluster.domain.url_parser import split
from ariacluster_node.gateway.proxies import ProxySettings


def pairs(text: str) -> dict[str, str]:
    return dict(pair.split("=") for pair in text.split())


@pytest.mark.parametrize(
    ("scheme", "environment", "setting", "options", "host"),
    [
        ("http", "", "", "", None),
        ("http", "http_proxy=a https_proxy=b all_proxy=c", "", "", "a"),
        ("https", "http_proxy=a https_proxy=b all_proxy=c", "", "", "b"),
        ("ftp", "http_proxy=a https_proxy=b all_proxy=c", "", "", "c"),
        ("sftp", "ftp_proxy=a", "", "", "a"),
        ("https", "http_proxy=a", "", "", None),
        ("http", "HTTP_PROXY=a", "", "", None),
        ("https", "HTTPS_PROXY=a https_proxy=b", "", "", "b"),
        ("https", "HTTPS_PROXY=a https_proxy= all_proxy=b", "", "", "a"),
        ("http", "ALL_PROXY=a", "", "", "a"),
        ("http", "http_proxy=a", "b", "", "b"),
        ("http", "http_proxy=a", "b", "all-proxy=c", "c"),
        ("http", "", "", "all-proxy=c http-proxy=d https-proxy=e", "d"),
        ("http", "", "", "all-proxy=c http-proxy=", "c"),
        ("http", "http_proxy=a", "b", "all-proxy=", None),
        ("http", "NO_PROXY=*", "b", "", None),
        ("http", "no_proxy=*", "", "all-proxy=c", "c"),
        ("http", "no_proxy=*", "b", "no-proxy=other", "b"),
        ("http", "", "", "all-proxy=c no-proxy=one", None),
    ],
)
def test_most_specific_proxy_wins(scheme: str, environment: str, setting: str, options: str, host: str | None) -> None:
    proxy = ProxySettings(setting, pairs(environment)).choose(split(f"{scheme}://one/f"), pairs(options))
    assert (proxy.host if proxy else None) == host


@pytest.mark.parametrize(
    ("no_proxy", "server", "is_direct"),
    [
        ("one.example", "ONE.example.", True),
        ("ONE.example.", "www.one.example", True),
        (".one.example", "one.example", True),
        ("*.one.example", "www.one.example", True),
        ("one.example", "someone.example", False),
        ("a, b one.example,", "one.example", True),
        (",", "one.example", False),
        ("one.example:8080", "one.example:8080", True),
        ("one.example:8080", "one.example", False),
        ("192.0.2.1", "192.0.2.1", True),
        ("192.0.2.1", "192.0.2.10", False),
        ("2.1", "192.0.2.1", False),
        ("192.0.2.0/24", "192.0.2.9", True),
        ("192.0.2.0/24", "one.example", False),
        ("2001:db8::/32", "[2001:DB8::1]", True),
        ("[2001:db8::1]", "[2001:db8:0::1]", True),
    ],
)
def test_no_proxy(no_proxy: str, server: str, is_direct: bool) -> None:
    assert (ProxySettings("proxy", {"no_proxy": no_proxy}).choose(split(f"http://{server}/f"), {}) is None) is is_direct


@pytest.mark.parametrize(
    ("options", "parts"),
    [
        ("all-proxy=proxy:3128", ("http", "proxy", 3128, "", "")),
        ("all-proxy=https://me:p%40ss@proxy/", ("https", "proxy", 443, "me", "p@ss")),
        ("all-proxy=socks5h://[::1]", ("socks5h", "[::1]", 1080, "", "")),
        ("all-proxy=socks://a:b@proxy:1 all-proxy-user=c all-proxy-passwd=d", ("socks5", "proxy", 1, "c", "d")),
    ],
)
def test_address_of_a_proxy(options: str, parts: tuple[object, ...]) -> None:
    proxy = ProxySettings().choose(split("http://one/f"), pairs(options))
    assert proxy is not None and proxy[:5] == parts and not proxy.of_node
