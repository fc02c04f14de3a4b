"""aria2 behind the gateway. Here 127.0.0.2 is the machine's own address, and 127.0.0.1 one in the network."""

import asyncio
import contextlib
import gzip
import hashlib
import random
import socket
import struct
from collections.abc import AsyncIterator
from html import escape
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import pytest
from aiohttp import web

from ariacluster.domain.documents.metalink import V4
from ariacluster.domain.error_codes import INTERCEPTED, LOCAL_SERVER, NO_CONNECTION, UNKNOWN_HOST
from ariacluster_node.aria2.command_line import Aria2Flags
from ariacluster_node.aria2.document_file import DocumentFile, file_of
from ariacluster_node.aria2.downloader import Aria2Downloader
from ariacluster_node.aria2.interface import Download, Job
from ariacluster_node.gateway import connections as network_module
from ariacluster_node.gateway import server as server_module
from ariacluster_node.gateway.connections import OriginNetwork
from tests.support import ports
from tests.support.aria2_programs import NEXT, PACKAGED, program
from tests.support.servers import ftp, serving
from tests.support.servers.origin import Origin, responding
from tests.support.servers.origin import serving as serving_origin
from tests.support.servers.torrent import Bencodable, bencode, make_hybrid
from tests.support.single_calls import add_torrent
from tests.support.waiting import until

pytestmark = pytest.mark.integration

NETWORK, LOCAL = "127.0.0.1", "127.0.0.2"
HOSTS = {"xn--bcher-kva.test": NETWORK, "cdn.test": NETWORK, "rebound.test": LOCAL, NETWORK: NETWORK, LOCAL: LOCAL}
GID = "00000000000000aa"
SECRETS: dict[str, Any] = {"header": "X-Token: secret", "http_user": "ada", "http_passwd": "secret"}


class Bench:
    """aria2c behind the gateway, an origin in the network, and a private service on the machine.

    `requests`: paths requested from the private service.
    """

    def __init__(
        self, downloader: Aria2Downloader, origin: Origin, folder: Path, private_port: int, requests: list[str]
    ) -> None:
        self.downloader, self.origin, self._folder = downloader, origin, folder
        self.private_port = private_port
        self.requests = requests

    @property
    def gateway_address(self) -> tuple[str, int]:
        assert self.downloader._gateway._server is not None
        host, port = self.downloader._gateway._server.listener.getsockname()
        return host, port

    async def download(self, *urls: str, document: DocumentFile | None = None, **options: str) -> Download:
        """Return the download when it has ended. Raises the error of aria2."""
        named = {name.replace("_", "-"): value for name, value in options.items()}
        job = Job(gid=GID, urls=urls, folder=self._folder, options=named, document=document)
        if plain := await add_torrent(self.downloader, job):
            return plain

        async def ended() -> Download | None:
            download = (await self.downloader.poll()).get(GID)
            return download if download and download.status in ("complete", "error") else None

        download = await until(ended, "the download has ended")
        assert download is not None
        return download


@pytest.fixture(params=[PACKAGED, NEXT])
async def bench(
    request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[Bench]:
    monkeypatch.setattr(network_module, "is_local", lambda address: address == LOCAL)

    async def look_up(host: str) -> list[str]:
        lookups.append(host)
        if host == "silent.test":
            await asyncio.Event().wait()
        if host == "changing.test":
            return [NETWORK if lookups.count(host) == 1 else LOCAL]
        if host not in HOSTS:
            raise OSError("unknown")
        return [HOSTS[host]]

    async def reveal(request: web.Request) -> web.Response:
        requests.append(request.path)
        return web.Response(text="secret")

    requests: list[str] = []
    lookups: list[str] = []
    private = web.Application()
    private.router.add_route("*", "/{path:.*}", reveal)
    for name in ("data", "files"):
        (tmp_path / name).mkdir()
    network = OriginNetwork(look_up)
    downloader = Aria2Downloader(
        tmp_path / "data", network, flags=Aria2Flags(dht=False, lpd=False), aria2c=await program(request.param)
    )
    async with serving.served(private, LOCAL) as runner, serving_origin() as origin:
        bench = Bench(downloader, origin, tmp_path / "files", serving.port_of(runner), requests)
        await downloader.start()
        try:
            yield bench
        finally:
            await downloader.stop()
            await network.close()


def metalink(*urls: str) -> DocumentFile:
    links = "".join(f"<url>{url}</url>" for url in urls)
    text = f'<metalink xmlns="{V4}"><file name="a"><size>6</size>{links}</file></metalink>'
    return file_of("metalink", text.encode(), {})


def got_secrets(origin: Origin) -> bool:
    return any("X-Token" in seen or "Authorization" in seen for requests in origin.seen.values() for seen in requests)


@pytest.mark.parametrize(("host", "code"), [(LOCAL, LOCAL_SERVER), ("rebound.test", INTERCEPTED)])
async def test_local_server_is_refused(bench: Bench, host: str, code: int) -> None:
    download = await bench.download(f"http://{host}:{bench.private_port}/key")
    assert (download.status, download.error_code, bench.requests) == ("error", code, [])


@pytest.mark.parametrize(("host", "code"), [(LOCAL, LOCAL_SERVER), ("rebound.test", INTERCEPTED)])
async def test_redirect_to_local_server_is_refused(bench: Bench, host: str, code: int) -> None:
    bench.origin.expire("/moved", to=f"http://{host}:{bench.private_port}/key")
    download = await bench.download(bench.origin.url("/moved"))
    assert (download.status, download.error_code, bench.requests) == ("error", code, [])


async def test_mirror_of_a_metalink_on_local_server_is_refused(bench: Bench) -> None:
    document = metalink(f"http://{LOCAL}:{bench.private_port}/key")
    download = await bench.download(document=document)
    assert (download.status, download.error_code, bench.requests) == ("error", LOCAL_SERVER, [])


@pytest.mark.parametrize(
    ("proxy", "code"),
    [("http://{0}:{1}", LOCAL_SERVER), ("{0}:{1}", LOCAL_SERVER), ("http://rebound.test:{1}", INTERCEPTED)],
)
async def test_local_proxy_is_refused(bench: Bench, proxy: str, code: int) -> None:
    download = await bench.download("http://cdn.test/", http_proxy=proxy.format(LOCAL, bench.private_port))
    assert (download.error_code, bench.requests) == (code, [])


async def test_proxy_options_open_no_way_around_the_gateway(bench: Bench) -> None:
    url, proxy = f"http://{LOCAL}:{bench.private_port}/key", bench.origin.url("")
    for options in ({"ftp_proxy": proxy}, {"all_proxy": proxy, "no_proxy": LOCAL}, {"all_proxy": proxy}):
        download = await bench.download(url, document=None, **options)
        assert (download.error_code, bench.requests) == (LOCAL_SERVER, []), options


async def test_all_connections_go_to_the_address_that_was_checked(bench: Bench) -> None:
    url = bench.origin.url("/bytes/6/a", redirect=f"http://changing.test:{bench.private_port}/key")
    download = await bench.download(url.replace(NETWORK, "changing.test"))
    assert (download.error_code, bench.requests) == (NO_CONNECTION, [])


async def test_failure_to_connect_keeps_its_cause(bench: Bench, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(network_module, "LOOKUP_TIMEOUT_S", 0.5)
    for host, code in {"unknown.test": UNKNOWN_HOST, "silent.test": UNKNOWN_HOST, "cdn.test": NO_CONNECTION}.items():
        assert (await bench.download(f"http://{host}:{ports.free_port()}/")).error_code == code, host


async def test_redirect_to_another_server_passes_through_the_gateway(bench: Bench, tmp_path: Path) -> None:
    path = "/bytes/20000000/file"
    port = bench.origin.url("").rpartition(":")[2]
    bench.origin.expire("/moved", to=f"http://cdn.test:{port}{path}")
    download = await bench.download(bench.origin.url("/moved"))
    assert (download.status, download.completed) == ("complete", 20_000_000)
    assert (tmp_path / "files" / download.files[0].path).read_bytes() == bench.origin.body(path)


async def test_gateway_serves_only_its_downloads(bench: Bench) -> None:
    await bench.download(bench.origin.url("/bytes/6/a"))
    reader, writer = await asyncio.open_connection(*bench.gateway_address)
    writer.write(f"CONNECT {urlsplit(bench.origin.url('')).netloc} HTTP/1.1\r\n\r\n".encode())
    assert await reader.read(1) == b""
    writer.close()


@pytest.mark.parametrize("scheme", ["uploaded", "behind a link"])
async def test_torrent_finds_its_tracker_and_web_seed_through_the_gateway(
    bench: Bench, tmp_path: Path, scheme: str
) -> None:
    """The web seed has no padding files."""
    port = urlsplit(bench.origin.url("")).port
    content = tmp_path / "content"
    content.mkdir()
    for name in ("a", "b"):
        (content / name).write_bytes(random.Random(name).randbytes(300_000))
        bench.origin.put(f"/content/{name}", (content / name).read_bytes())
    torrent = make_hybrid(content, f"http://cdn.test:{port}/announce", web_seed=f"http://cdn.test:{port}/")
    if scheme == "uploaded":
        download = await bench.download(document=file_of("torrent", torrent.data, {}))
    else:
        link = bench.origin.put("/get.php", gzip.compress(torrent.data), "application/x-bittorrent")
        download = await bench.download(f"{link}?login=1", **SECRETS)
        del bench.origin.seen["/get.php"]
        assert not got_secrets(bench.origin)
    assert download.status == "complete", download
    assert bench.origin.seen["/announce"], "the tracker was asked"
    assert (tmp_path / "files" / "content" / "b").read_bytes() == (content / "b").read_bytes()


async def test_ftp_passes_through_the_gateway(bench: Bench, tmp_path: Path) -> None:
    (tmp_path / "a").write_text("by FTP")
    async with ftp.origin(tmp_path, tmp_path / "ftp") as server:
        download = await bench.download(f"ftp://cdn.test:{server.port}/a", ftp_user="anonymous", ftp_passwd="secret")
    assert (download.status, download.completed) == ("complete", 6)


async def test_redirect_gets_no_secrets_even_over_an_open_connection(bench: Bench) -> None:
    """The link works only once, so nobody can ask in advance where it leads."""
    async with serving_origin() as storage:
        target = storage.url("/bytes/6/9e3510c2").replace(NETWORK, "cdn.test")
        await bench.download(target)
        download = await bench.download(bench.origin.url("/model.bin", login=1, quota=1, redirect=target), **SECRETS)
        assert (download.status, download.files[0].name, got_secrets(storage)) == ("complete", "model.bin", False)


async def test_redirect_back_to_the_first_server_has_the_secrets_again(bench: Bench) -> None:
    async with serving_origin() as other:
        detour = other.url("/check", redirect=bench.origin.url("/bytes/6/a", login=1))
        download = await bench.download(bench.origin.url("/start", redirect=detour), **SECRETS)
        assert (download.status, got_secrets(other)) == ("complete", False)


async def test_redirect_behind_a_proxy_gets_no_secrets(bench: Bench) -> None:
    proxy = bench.origin  # it answers for any host
    proxy.expire("/moved", to="http://other.example/bytes/6/a")
    address = proxy.url("").replace("//", "//u:p@")
    download = await bench.download("http://one.example/moved?login=1", all_proxy=address, **SECRETS)
    del proxy.seen["/moved"]
    assert (download.status, got_secrets(proxy)) == ("complete", False)
    assert proxy.seen["/bytes/6/a"][0]["Proxy-Authorization"] == "Basic dTpw"


async def test_secrets_for_a_metalink_reach_only_mirrors_on_its_server(bench: Bench) -> None:
    async with serving_origin() as other:
        for mirror in (other.url("/bytes/6/a"), bench.origin.url("/bytes/6/a", login=1)):
            link = bench.origin.put("/a.meta4", metalink(mirror).data)
            download = await bench.download(f"{link}?login=1", **SECRETS)
            assert (download.status, download.completed, got_secrets(other)) == ("complete", 6, False)


async def test_uploaded_metalink_gives_its_secrets_to_its_mirrors(bench: Bench) -> None:
    download = await bench.download(document=metalink(bench.origin.url("/bytes/6/a", login=1)), **SECRETS)
    assert download.status == "complete"


@pytest.mark.parametrize("is_uploaded", [True, False])
async def test_mirrors_with_a_login_redirect_without_secrets(bench: Bench, tmp_path: Path, is_uploaded: bool) -> None:
    """There are more files than slots and restarts, and one of them does not redirect."""
    async with serving_origin() as storage:
        paths = [f"/bytes/6/{number}" for number in range(25)]
        urls = [bench.origin.url(path, login=1, redirect=storage.url(path)) for path in paths[1:]]
        urls.insert(0, bench.origin.url(paths[0], login=1))
        files = "".join(f'<file name="{number}"><url>{escape(url)}</url></file>' for number, url in enumerate(urls))
        data = f'<metalink xmlns="{V4}">{files}</metalink>'.encode()
        if is_uploaded:
            download = await bench.download(document=file_of("metalink", data, {}), **SECRETS)
        else:
            download = await bench.download(f"{bench.origin.put('/a.meta4', data)}?login=1", **SECRETS)
        assert (download.status, got_secrets(storage)) == ("complete", False)
        saved = {f"/bytes/6/{path.name}": path.read_bytes() for path in (tmp_path / "files").iterdir()}
        assert saved == {path: storage.body(path) for path in paths}


@pytest.mark.parametrize("path", ["album", "album/song", "album(1)/song", "album/album/song", "bucket/song"])
async def test_web_seed_with_a_login_redirects_without_secrets(bench: Bench, tmp_path: Path, path: str) -> None:
    name, *parts = path.split("/")
    info: dict[str, Bencodable] = {"name": name, "piece length": 16384, "pieces": hashlib.sha1(b"song").digest()}
    info |= {"files": [{"length": 4, "path": [*parts]}]} if parts else {"length": 4}
    async with serving_origin() as storage:
        bench.origin.requires_login = True
        bench.origin.expire(f"/{path}", to=storage.put(f"/bucket/{path}", b"song"))
        document = file_of("torrent", bencode({"info": info, "url-list": bench.origin.url("/")}), {})
        await bench.download(document=document, **SECRETS)
        assert ((tmp_path / "files" / path).read_text(), got_secrets(storage)) == ("song", False)


async def test_server_that_rejects_an_empty_cookie_gets_none_of_other_downloads(bench: Bench) -> None:
    await bench.download(bench.origin.url("/bytes/6/first", cookies=1))
    assert (await bench.download(bench.origin.url("/bytes/6/a", strict=400))).status == "complete"
    assert [seen.get("Cookie") for seen in bench.origin.seen["/bytes/6/a"]] == [None]


async def test_redirect_to_a_query_keeps_the_file_name(bench: Bench, tmp_path: Path) -> None:
    bench.origin.put("/bytes/6/", b"index of the folder")
    download = await bench.download(bench.origin.url("/bytes/6/a", redirect="?step=2"))
    assert (download.completed, [path.name for path in (tmp_path / "files").iterdir()]) == (6, ["a"])


async def test_cookie_of_a_redirect_serves_only_the_download_that_needs_it(bench: Bench) -> None:
    await bench.download(bench.origin.url("/bytes/6/first", cookies=1))
    knock = bench.origin.url("/bytes/6/a", knock=1).replace(NETWORK, "cdn.test")
    assert (await bench.download(bench.origin.url("/start", redirect=knock, quota=1))).status == "complete"
    await bench.download(bench.origin.url("/bytes/6/last").replace(NETWORK, "cdn.test"))
    assert not bench.origin.seen["/bytes/6/last"][0].get("Cookie")


async def test_names_that_aria2_cannot_use_are_kept(bench: Bench, tmp_path: Path) -> None:
    url, long, cut = bench.origin.url, f"{'x' * 300}.zip", f"{'x' * 251}.zip"
    for link, name in (
        (url("/bytes/6/notes.aria2"), "notes.aria2"),
        (url("/bytes/6/get", disposition="notes.aria2"), "notes.aria2"),
        (url("/get", redirect=f"/bytes/6/{long}"), cut),
        (url("/bytes/6/get", disposition=long, chunked=1, ranges=0), cut),
    ):
        download = await bench.download(link)
        assert (download.status, download.files[0].name) == ("complete", name)
        assert not (tmp_path / "files" / "notes.aria2").exists()


async def test_link_that_ends_in_dots_gets_a_usable_name(bench: Bench, tmp_path: Path) -> None:
    async with responding("HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 4\r\n\r\nbody") as url:
        for link in (f"{url}/%2e%2e", f"{url}/%2E", bench.origin.url("/a.zip", redirect=f"{url}/%2e%2e")):
            assert (await bench.download(link)).status == "complete", link
    assert {path.name for path in (tmp_path / "files").iterdir()} == {"index.html", "a.zip"}


async def test_long_names_in_a_torrent_are_cut_and_stay_apart(bench: Bench, tmp_path: Path) -> None:
    names = [f"{'x' * 300}{number}.txt" for number in (1, 2)]
    for name in names:
        bench.origin.put(f"/album/{name}", b"song")
    files: list[Bencodable] = [{"length": 4, "path": [name]} for name in names]
    info: Bencodable = {
        "name": "album",
        "files": files,
        "piece length": 16384,
        "pieces": hashlib.sha1(b"songsong").digest(),
    }
    await bench.download(document=file_of("torrent", bencode({"info": info, "url-list": bench.origin.url("/")}), {}))
    assert [path.read_text() for path in (tmp_path / "files" / "album").glob("x*.txt")] == ["song", "song"]


async def test_reset_connection_does_not_complete_a_file_of_unknown_length(bench: Bench) -> None:
    async def break_off(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.0 200 OK\r\n\r\nthe first half")
        writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        writer.close()

    async with await asyncio.start_server(break_off, NETWORK, 0) as server:
        download = await bench.download(f"http://cdn.test:{server.sockets[0].getsockname()[1]}/a", max_tries="1")
    assert download.status == "error"


@pytest.mark.parametrize("is_uploaded", [True, False])
async def test_long_names_in_a_metalink_are_cut_and_stay_apart(bench: Bench, tmp_path: Path, is_uploaded: bool) -> None:
    url = bench.origin.put("/a song", b"song")
    files = "".join(f'<file name="{"文" * 100}\u3000{number}.txt"><url>{url}</url></file>' for number in (1, 2))
    data = f'<metalink xmlns="{V4}">{files}</metalink>'.encode()
    if is_uploaded:
        await bench.download(document=file_of("metalink", data, {}))
    else:
        await bench.download(bench.origin.put("/a.meta4", data))
    assert [(path.suffix, path.read_text()) for path in (tmp_path / "files").iterdir()] == 2 * [(".txt", "song")]


async def test_metalink_behind_a_link_is_refused_with_its_namespace(bench: Bench) -> None:
    download = await bench.download(bench.origin.put("/a.metalink", b'<metalink xmlns="https://www.metalinker.org/"/>'))
    assert "https://www.metalinker.org/" in download.error_message


async def test_unusual_headers_are_read_as_in_a_browser(bench: Bench) -> None:
    for head in (
        "200 OK\r\nno colon\r\n: no name\r\nContent-Disposition: attachment; filename=a b.zip",
        "200 OK\r\nContent-Disposition: attachment;\r\n filename=a b.zip\r\nContent-Disposition: inline",
        "103 Early Hints\r\n\r\nHTTP/1.1 200 OK\r\nContent-Disposition: attachment; filename=a b.zip",
    ):
        async with responding(f"HTTP/1.1 {head}\r\nContent-Length: 4\r\n\r\nbody") as url:
            download = await bench.download(url)
        assert (download.status, download.completed, download.files[0].name) == ("complete", 4, "a b.zip"), head


async def test_redirects_that_aria2_misreads_are_followed(bench: Bench) -> None:
    target = bench.origin.url("/bytes/6/a")
    for location in (target.replace("http", "HTTP"), target.replace(NETWORK, "bücher.test")):
        download = await bench.download(bench.origin.url("/get", redirect=location), max_tries="1")
        assert download.status == "complete", location


async def test_delay_that_a_busy_server_asks_for_is_reported(bench: Bench) -> None:
    async with responding("HTTP/1.1 429 Busy\r\nRetry-After: 7\r\nContent-Length: 0\r\n\r\n") as url:
        assert (await bench.download(url)).retry_after == 7_000


@pytest.mark.parametrize("request_line", ["", "CONNECT any.invalid:80 HTTP/1.1\r\n\r\n"])
async def test_other_program_has_only_a_share_of_the_connections(
    bench: Bench, monkeypatch: pytest.MonkeyPatch, request_line: str
) -> None:
    await bench.download(bench.origin.url("/bytes/1000/first"))
    monkeypatch.setattr(server_module, "MAX_IDLE", 20)
    async with contextlib.AsyncExitStack() as stack:
        readers = []
        for _ in range(50):
            reader, writer = await asyncio.open_connection(*bench.gateway_address)
            stack.callback(writer.close)
            readers.append(reader)
            if request_line:
                writer.write(request_line.encode())
                await reader.readuntil(b"\r\n\r\n")
        await until(lambda: sum(reader.at_eof() for reader in readers) == 30, "the oldest are closed")
        assert (await bench.download(bench.origin.url("/bytes/1000/a"))).status == "complete"
