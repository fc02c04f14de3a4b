"""Cookies go back as they were set, and only where a browser would send them."""

import pytest

from ariacluster_node.gateway.cookies import Cookies


@pytest.mark.parametrize(
    ("fields", "url", "pairs"),
    [
        (["a=1"], "https://www.site.co.uk/my%20dir/g", ["a=1"]),
        (["a=1"], "https://www.site.co.uk/other", []),
        (["a=1; Path=/"], "https://sub.www.site.co.uk/", []),
        (["a=1; Path=/; Secure"], "http://www.site.co.uk/", []),
        (["a=1; Path=/; Domain=.Site.co.uk"], "https://cdn.site.co.uk/", ["a=1"]),
        (["a=1; Path=/; Domain=co.uk"], "https://other.co.uk/", []),
        (["a=1; Path=/; Domain=other.test"], "https://other.test/", []),
        (["a=1; Path=/", "a=2; Path=/; Domain=site.co.uk"], "https://www.site.co.uk/", ["a=1", "a=2"]),
        (["a=1; Path=/", "a=; Path=/; Max-Age=0"], "https://www.site.co.uk/", []),
        (['a="x|y"; Version=1; Path=/'], "https://www.site.co.uk/", ['a="x|y"']),
    ],
)
def test_cookie_returns_to_its_own_hosts_and_paths(fields: list[str], url: str, pairs: list[str]) -> None:
    cookies = Cookies()
    for field in fields:
        cookies.store("https://www.site.co.uk/my%20dir/f", [field])
    assert sorted(cookies.pairs_for(url)) == pairs
