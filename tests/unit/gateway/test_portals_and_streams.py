"""Captive portals and playlists are told from the pages and files that a user wants."""

import pytest

from ariacluster.domain import error_codes
from ariacluster_node.gateway.connections import OriginNetwork
from ariacluster_node.gateway.error_pages import is_playlist, is_portal
from ariacluster_node.gateway.errors import GatewayError
from tests.support.servers.scripted import Request, Response, redirect, scripted
from tests.unit.gateway.test_login_pages import ARTICLE, BUTTON, PASSWORD, page
from tests.unit.gateway.test_origin_session import fetch

SITE = "http://files.example"
HTML = {"Content-Type": "text/html"}
HLS = b"#EXTM3U\n#EXT-X-VERSION:3\n#EXTINF:4,\na.ts\n"
DASH = b'<?xml version="1.0"?>\n<!-- packaged -->\n<MPD type="static">'


@pytest.mark.parametrize(
    ("path", "address", "source", "expected"),
    [
        ("/a.iso", "", page("Hotel WiFi", ARTICLE), True),
        ("/a.iso", "", page("Welcome", "Accept the terms to use the internet." + BUTTON), True),
        ("/get?id=3", "", page("Gast-WLAN"), True),
        ("/folder/", "", page("Hotspot"), True),
        ("/a.iso", "http://10.0.0.1/", page("Welcome"), True),
        ("/get?id=3", "https://gate.example/", page("Welcome", PASSWORD), True),
        ("/a.html", "http://10.0.0.1/?to=http%3A%2F%2Ffiles.example", page("Welcome", ARTICLE), True),
        ("/get?id=3", "", '<html><script>window.location="http://10.0.0.1:1000/fgtauth?1";</script></html>', True),
        ("/a.iso", "", '<html><meta http-equiv="refresh" content="0; url=https://gate.example/"></html>', True),
        ("/a.iso", "", '<html><meta http-equiv="refresh" content="0; url=http://dl.files.example/a"></html>', False),
        ("/a.iso", "", '<html><meta http-equiv="refresh" content="0; url=/gone"></html>', False),
        ("/a.iso", "", '<html><meta http-equiv="refresh" content="0; url=http://[x:99999999/"></html>', True),
        ("/a.html", "", page("Bienvenue", PASSWORD), True),
        ("/folder/", "", page("Welcome", '<a href="terms.pdf">Terms</a> <a href="go">I agree</a>'), True),
        ("/folder/", "", page("Sign in", PASSWORD), False),
        ("/a.html", "", page("Contact", BUTTON), False),
        ("/a.iso", "", page("Link expired"), False),
        ("/a.iso", "", page("Not found", ARTICLE + "WiFi drivers"), False),
        ("/wifi.zip", "", page("wifi.zip is gone"), False),
        ("/a.iso", "https://www.files.example/login", page("Sign in", PASSWORD), False),
        ("/a.iso", "https://id.example/?SAMLRequest=1", page("Sign in", PASSWORD), False),
        ("/x7", "https://news.example/story", page("The best hotels", ARTICLE), True),
        ("/folder/", "", page("Index of /folder", "hotel.jpg"), False),
        ("/folder/", "http://mirror.example/folder/", page("Index of /folder", "a.iso"), False),
    ],
    ids=lambda value: str(value)[:30],
)
def test_page_is_suspect_for_its_words_or_its_site(path: str, address: str, source: str, expected: bool) -> None:
    assert is_portal(SITE + path, address or SITE + path, source.encode(), has_date=False) is expected


def test_stored_page_about_a_network_is_no_portal() -> None:
    assert not is_portal(f"{SITE}/a.html", f"{SITE}/a.html", page("Our WiFi").encode(), has_date=True)


@pytest.mark.parametrize("status", [200, 403, 511])
@pytest.mark.parametrize("path", ["/a.iso", "/redirected.iso"])
async def test_portal_counts_as_an_unreachable_server(network: OriginNetwork, status: int, path: str) -> None:
    portal = Response(status, HTML, page("Hotel WiFi").encode())
    async with scripted(lambda request: redirect("/a") if "redirected" in request.path else portal) as server:
        with pytest.raises(GatewayError) as caught:
            await fetch(network, server.url + path)
    assert caught.value.code == error_codes.INTERCEPTED


@pytest.mark.parametrize("home_status", [200, 404])
@pytest.mark.parametrize("path", ["/manual.html", "/gone.zip"])
async def test_page_is_no_portal_if_the_home_page_differs(network: OriginNetwork, home_status: int, path: str) -> None:
    source = page("Wireless setup").encode()
    async with scripted(lambda _: Response(200, HTML, source)) as other:
        answers = {
            "/": Response(home_status, HTML, page("Acme").encode()),
            "/manual.html": Response(200, HTML, source),
            "/gone.zip": redirect(f"{other.url}/gone"),
        }
        async with scripted(lambda request: answers[request.path]) as server:
            assert await fetch(network, server.url + path) == source


@pytest.mark.parametrize("status", [200, 403])
async def test_portal_that_redirects_every_request_is_told(network: OriginNetwork, status: int) -> None:
    def answer(request: Request) -> Response:
        return Response(status, HTML, page(f"Hotspot {request.query}").encode()) if request.query else Response(404)

    async with (
        scripted(answer) as portal,
        scripted(lambda request: redirect(f"{portal.url}/?for={request.path}")) as server,
    ):
        with pytest.raises(GatewayError) as caught:
            await fetch(network, f"{server.url}/a.iso")
    assert caught.value.code == error_codes.INTERCEPTED


async def test_terms_of_another_site_are_a_portal_unless_the_site_has_moved(network: OriginNetwork) -> None:
    async with scripted(lambda request: Response(200, HTML, page(f"Terms {request.path}").encode())) as other:
        async with scripted(lambda request: redirect(other.url + request.path)) as moved:
            assert await fetch(network, f"{moved.url}/p.html") == page("Terms /p.html").encode()
        async with scripted(lambda _: redirect(f"{other.url}/terms")) as intercepted:
            with pytest.raises(GatewayError) as caught:
                await fetch(network, f"{intercepted.url}/p.html")
    assert caught.value.code == error_codes.INTERCEPTED


async def test_last_page_of_a_portal_is_not_taken_for_the_file(network: OriginNetwork) -> None:
    pages = [Response(200, HTML, page("Hotel WiFi").encode())]
    async with scripted(lambda _: pages.pop() if pages else Response(200, {}, b"file")) as server:
        assert await fetch(network, f"{server.url}/get?id=1") == b"file"


@pytest.mark.parametrize(
    ("name", "head", "expected"),
    [
        ("a.mp4", HLS, True),
        ("a.ts", b"\xef\xbb\xbf" + HLS, True),
        ("a.m4a", DASH, True),
        ("manifest", DASH, True),
        ("play.php", HLS, True),
        ("a.mp3", b"#EXTM3U\nhttp://radio.example/\n", True),
        ("a.mp3", b"[playlist]\nFile1=http://radio.example/\n", True),
        ("Film S01.E02", HLS, True),
        ("links", b"http://radio.example/\n", False),
        ("stations.php", b"#EXTM3U\nhttp://radio.example/\n", False),
        ("a.m3u8", HLS, False),
        ("a.mpd", DASH, False),
        ("a.txt", HLS, False),
        ("a.mp4", b"\0\0\0 ftypisom#EXTM3U", False),
    ],
)
def test_playlist_is_wanted_only_under_a_fitting_name(name: str, head: bytes, expected: bool) -> None:
    assert is_playlist(name, head) is expected
