"""A browser extension hands over a download with the cookies, referer and file name that the browser would have used."""

import pytest

from tests.integration.clients.contents import downloaded
from tests.integration.clients.rpc_server import Server
from tests.support.servers.origin import Origin

pytestmark = pytest.mark.integration

EXTENSION = "chrome-extension://abcdefghijklmnopabcdefghijklmnop"


async def hand_over(server: Server, link: str, options: dict[str, object]) -> tuple[str, bytes]:
    """Return the name and content of the file that the extension announces to its user."""
    async with server.connect(EXTENSION) as socket:
        gid = await socket.call("addUri", [link], options)
        assert await socket.next_event() == ("onDownloadStart", gid)
        assert await socket.next_event() == ("onDownloadComplete", gid)
        [file] = (await socket.call("tellStatus", gid, ["dir", "files", "bittorrent"]))["files"]
        path = await server.local_path(file["path"])
        return path.name, path.read_bytes()


async def test_site_gets_the_referer_and_9_kb_of_cookies(server: Server, web: Origin) -> None:
    link, page = web.url("/bytes/70000/attachment"), web.url("/inbox", session="42")
    headers = {"Cookie": "; ".join(f"c{n}={'x' * 1000}" for n in range(9)), "User-Agent": "Mozilla/5.0 (X11; Linux)"}
    lines = [*(f"{name}: {value}" for name, value in headers.items()), "Connection: keep-alive"]

    saved = await hand_over(server, link, {"header": lines, "referer": page, "out": "Übersicht (1).pdf"})

    assert saved == ("Übersicht (1).pdf", web.body(link))
    sent = {(seen["Cookie"], seen["User-Agent"], seen["Referer"]) for seen in web.seen["/bytes/70000/attachment"]}
    assert sent == {(*headers.values(), page)}


async def test_title_of_a_page_is_accepted_as_file_name(server: Server, web: Origin) -> None:
    name, content = await hand_over(server, web.put("/watch", b"video"), {"out": "Talk: why?.mp4"})

    assert (name[:4], name[-4:], content) == ("Talk", ".mp4", b"video")


async def test_empty_values_leave_the_name_to_the_site(server: Server, web: Origin) -> None:
    link = web.url("/bytes/100/get", disposition="setup.exe")

    saved = await hand_over(server, link, {"header": ["Cookie: "], "referer": "", "out": ""})

    assert saved == ("setup.exe", web.body(link))


async def test_content_of_a_metalink_keeps_its_own_name(server: Server, web: Origin) -> None:
    file = f'<file name="disk.iso"><url>{web.put("/disk", b"image")}</url></file>'
    document = f'<metalink xmlns="urn:ietf:params:xml:ns:metalink">{file}</metalink>'
    link = web.put("/mirrors", document.encode(), "application/metalink4+xml")

    first = await server.result(await server.call("addUri", [link], {"dir": str(server.folder), "out": "disk.meta4"}))
    for gid in first.get("followedBy", ()):
        await server.result(gid)

    assert downloaded(server.folder)["disk.iso"] == b"image"
