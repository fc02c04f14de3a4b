"""Cookies go back as they were set, and only where a browser would send them."""

import pytest
from yarl import URL

from ariacluster_node.gateway.auth.cookies import MAX_COOKIES, Cookies

NOW = 1_800_000_000


@pytest.mark.parametrize(
    ("fields", "url", "pairs"),
    [
        (["a=1"], "https://www.site.co.uk/my%20dir/g", ["a=1"]),
        (["a=1"], "https://www.site.co.uk/other", []),
        (["a=1; Path=/"], "https://sub.www.site.co.uk/", []),
        (["a=1; Path=/; Secure"], "http://www.site.co.uk/", []),
        (["a=1; Path=/; Domain=.Site.co.uk"], "https://cdn.site.co.uk/", ["a=1"]),
        (["a=1; Path=/; Domain=uk"], "https://other.uk/", []),
        (["a=1"], "https://www.site.co.uk/my%20directory", []),
        (
            ['a=1; Path="/"; Domain=; Max-Age=3600.0; Expires=Sat, 01 Mai 2099 00:00:00 GMT'],
            "https://www.site.co.uk/",
            ["a=1"],
        ),
        (["a=1", "a=deleted; expires=Thu, 01-Jan-1970 00:00:00 GMT"], "https://www.site.co.uk/my%20dir/g", []),
        (["a=1; Path=/; Domain=other.test"], "https://other.test/", []),
        (["a=1; Path=/", "a=2; Path=/; Domain=site.co.uk"], "https://www.site.co.uk/", ["a=1", "a=2"]),
        (["a=1; Path=/", "a=; Path=/; Max-Age=0"], "https://www.site.co.uk/", []),
        (['a="x|y"; Version=1; Path=/'], "https://www.site.co.uk/", ['a="x|y"']),
    ],
)
def test_cookie_returns_to_its_own_hosts_and_paths(fields: list[str], url: str, pairs: list[str]) -> None:
    cookies = Cookies()
    cookies.store(URL("https://www.site.co.uk/my%20dir/f"), fields, NOW)
    assert sorted(cookies.pairs_for(URL(url), NOW)) == pairs


def test_number_of_cookies_is_limited() -> None:
    cookies, url = Cookies(), URL("http://nas/")
    cookies.store(url, (f"a{number}=1; Domain=nas" for number in range(2 * MAX_COOKIES)), NOW)
    assert len(cookies.pairs_for(url, NOW)) == MAX_COOKIES
