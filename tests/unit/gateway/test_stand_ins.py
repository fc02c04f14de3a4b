"""Pages, messages and pointers in place of a file are told from those that a user wants, on any host."""

from typing import Any

import pytest

from ariacluster.domain.listing import Entry
from ariacluster_node.gateway.connections import OriginNetwork
from ariacluster_node.gateway.content.stand_ins import find_failed_script, find_note, find_stand_in, is_pointer
from ariacluster_node.gateway.error_pages import Obstacle, is_page
from ariacluster_node.gateway.errors import GatewayError
from tests.support.servers.scripted import Response, scripted
from tests.unit.gateway.test_login_pages import ARTICLE, PASSWORD, page
from tests.unit.gateway.test_small_files import open_client

MESSAGE, SHARE, POINTER = Obstacle.MESSAGE, Obstacle.SHARE_PAGE, Obstacle.POINTER

SITE = "https://example.pt"
SCRIPT = '<script src="/app.js"></script>'
VIDEO = '<meta property="og:type" content="video.other"><meta property="og:video:url" content="/embed">'
LFS = b"version https://git-lfs.github.com/spec/v1\noid sha256:%b\nsize 12345678\n" % (b"4d" * 32)


@pytest.mark.parametrize(
    ("path", "source", "expected"),
    [
        ("/download?id=1&confirm=t", page("Google Drive - Quota exceeded"), MESSAGE),
        ("/download?id=1", page("할당량 초과", ARTICLE), MESSAGE),
        ("/uc?export=download&id=1", page("Acme", ARTICLE), MESSAGE),
        ("/api/download/models/297334", page("Acme", ARTICLE), MESSAGE),
        ("/s/abc/report.html?dl=1", page("Acme", ARTICLE), MESSAGE),
        ("/get.php?f=model.zip", page("Acme", "Kontingent aufgebraucht"), MESSAGE),
        ("/x7Kq2", page("Acme", "You have reached your daily download limit."), MESSAGE),
        ("/v/1", page("File not found | Acme", ARTICLE), MESSAGE),
        ("/v/2", page("Sorry, this link has expired", ARTICLE), MESSAGE),
        ("/get.php?f=model.zip", page("Acme", ARTICLE), MESSAGE),
        ("/export?format=csv", page("Acme", ARTICLE), MESSAGE),
        ("/records/7/files/model.zip/content", page("Acme", ARTICLE), MESSAGE),
        ("/download?id=1xHTMLq9", page("Acme", ARTICLE), MESSAGE),
        ("/uc?id=1AbCdEfGhIjKlMnOpQrStUv", page("割り当て超過", "ダウンロードできません。"), MESSAGE),
        ("/c/titanic/data", page("Titanic", SCRIPT), SHARE),
        ("/t/1", page("Transfer", f"<noscript>{ARTICLE}</noscript>Loading…{SCRIPT}"), SHARE),
        ("/open?id=1", page("report.pdf - Drive", "Sign in"), SHARE),
        ("/u/1", page("model.zip (2 GB)", f'{ARTICLE}<a href="/x">Download</a>'), SHARE),
        ("/file/1/model.zip.html", page("Download model.zip"), SHARE),
        (
            "/p/latest",
            page("Thanks", f'<meta http-equiv="refresh" content="5; url=//dl.example/a.iso">{ARTICLE}'),
            SHARE,
        ),
        ("/watch?v=1", page("A film", VIDEO + ARTICLE), Obstacle.STREAM),
        ("/data.txt", page("Quota exceeded"), MESSAGE),
        ("/about", page("About us", "Short."), None),
        ("/report?id=5", page("Report", f"All is well.{SCRIPT}"), None),
        ("/", page("App", SCRIPT), None),
        ("/files/app.html", page("App", SCRIPT), None),
        ("/downloads/release/python-3120/", page("Python 3.12", ARTICLE), None),
        ("/download?os=linux", page("Get it", ARTICLE), None),
        ("/blog/7", page("How we fixed a quota exceeded error in production", ARTICLE), None),
        ("/errors/quota-exceeded", page("Quota exceeded", ARTICLE), None),
        ("/blog/8", page("Inside setup.exe", ARTICLE), None),
        ("/news/9", page("News - Example.pt", "Short."), None),
        ("/document/d/1AbC/export?format=html", page("Notes", ARTICLE), None),
        ("/sharing/economics", page("Economics", ARTICLE), None),
        ("/a/b/issues/123", page("Module not found · Issue #123", ARTICLE), None),
        ("/title/tt0049223/", page("Forbidden Planet (1956)", ARTICLE), None),
        ("/a/b/issues/124", page("Crash when reading data.csv", f'{ARTICLE}<a href="/x">Download</a>'), None),
        ("/downloads", page("Downloads", '<a href="a.zip">a.zip</a>'), None),
        ("/s/sports", page("Sports", ARTICLE), None),
    ],
    ids=lambda value: str(value)[:40],
)
def test_page_is_judged_by_its_link_and_its_content(path: str, source: str, expected: Obstacle | None) -> None:
    assert find_stand_in(SITE + path, SITE + path, source) is expected


@pytest.mark.parametrize(
    "path",
    [
        "/file/d/1Ab-C/view?usp=sharing",
        "/document/d/1AbC/edit",
        "/:u:/g/abc",
        "/index.php/s/AbCdEfGhIjKlMn0",
        "/sharing/AbCd12345",
        "/f/0123456789abcdef0123/",
        "/a/b/blob/main/Makefile",
    ],
)
def test_viewer_is_told_by_its_link_or_its_redirect(path: str) -> None:
    for link in (SITE + path, "https://short.example/x"):
        assert find_stand_in(link, SITE + path, page("Viewer", ARTICLE)) is SHARE


@pytest.mark.parametrize(
    ("name", "text", "expected"),
    [
        ("table.csv", LFS, True),
        ("scan.nii.gz", b"../../.git/annex/objects/Xk/9F/MD5E-s5--0.nii.gz", True),
        ("scan.nii.gz", b"/annex/objects/MD5E-s5--0.nii.gz\n", True),
        ("pointer_events.csv", LFS, True),
        ("model.pointer", LFS, False),
        ("spec.md", b"A pointer looks like this:\n" + LFS, False),
    ],
)
def test_pointer_is_wanted_only_under_a_fitting_name(name: str, text: bytes, expected: bool) -> None:
    assert is_pointer(name, len(text), text) is expected


@pytest.mark.parametrize(
    ("path", "text", "expected"),
    [
        ("/a.zip", b"outs:\n- md5: %b\n  size: 5\n" % (b"4d" * 16), POINTER),
        ("/a.zip.dvc", b"outs:\n- md5: %b\n  size: 5\n" % (b"4d" * 16), None),
        ("/a.zip", b"../v2/a.zip", POINTER),
        ("/a.zip", b"a-1.2.zip", POINTER),
        ("/a.zip", b"https://cdn.example/7\n", POINTER),
        ("/a.zip", b"Bandwidth limit exceeded", MESSAGE),
        ("/download?id=1", b'{"error": {"code": 7}}', MESSAGE),
        ("/files/7", b"Too many requests", MESSAGE),
        ("/table.csv", b'{"error": 7}', MESSAGE),
        ("/table.csv", b"<Error><Code>AccessDenied</Code></Error>", MESSAGE),
        ("/table.csv", b"Rate limit exceeded, try again later.\n", MESSAGE),
        ("/scan.nc", b"Quota exceeded", MESSAGE),
        ("/data.json", b'{"error": "Quota exceeded"}', MESSAGE),
        ("/api/items", b'{"message": "API rate limit exceeded"}', MESSAGE),
        ("/data.json", b'{"state": "expired"}', None),
        ("/table.csv", b"id,state\n1,not found\n", None),
        ("/table.csv", b"first name,expired\n", None),
        ("/files/error.txt", b"Not found", None),
        ("/latest", b"https://cdn.example/7\n", None),
        ("/a.bin", b"Hello", None),
        ("/a.zip", b"No such file", MESSAGE),
        ("/files/install", b'#!/bin/sh\necho "git not found"', None),
    ],
)
def test_short_text_is_judged_by_what_the_link_promises(path: str, text: bytes, expected: Obstacle | None) -> None:
    assert find_note(SITE + path, path.partition("?")[0].rpartition("/")[2], len(text), text) is expected


@pytest.mark.parametrize(("name", "expected"), [("a.zip", MESSAGE), ("a.pth", None), ("a.csv", None)])
def test_text_in_any_language_is_no_archive(name: str, expected: Obstacle | None) -> None:
    text = "ダウンロード制限".encode()
    assert find_note(f"{SITE}/{name}", name, len(text), text, "text/plain") is expected


@pytest.mark.parametrize("text", ["Datei wurde gelöscht".encode("latin-1"), b"Traceback\n" * 200], ids=len)
def test_text_of_any_length_and_charset_is_no_archive(text) -> None:
    assert find_note(f"{SITE}/a.zip", "a.zip", len(text), text[:1024], "text/plain") is MESSAGE


@pytest.mark.parametrize(
    ("path", "media_type", "body", "expected"),
    [
        ("/table.csv", "text/html", b"", Obstacle.EMPTY),
        ("/download?id=7", "text/html", b"", Obstacle.EMPTY),
        ("/a.bin", "text/plain", b"", Obstacle.EMPTY),
        ("/a.zip", "application/zip", b"\n", Obstacle.EMPTY),
        ("/a.pth", "application/json", b'{"code":4031}', MESSAGE),
        ("/download?id=7", "application/json", b'{"success":false}', MESSAGE),
        ("/download.php?id=7", "text/html", b"Invalid file id.", MESSAGE),
        ("/table.csv", "text/html", b"Database connection failed", MESSAGE),
        ("/table.csv", "text/csv", b"", None),
        ("/table.csv", "text/html", b"name,size", None),
        ("/ping", "text/html", b"", None),
        ("/api/items/7", "application/json", b'{"id":7}', None),
    ],
)
def test_answer_of_a_script_is_judged_by_its_form(path, media_type, body, expected) -> None:
    assert find_failed_script(SITE + path, path.partition("?")[0].rpartition("/")[2], body, media_type) is expected


def test_page_is_no_table_whatever_its_server_says() -> None:
    assert is_page("table.csv", "text/csv", 64, b"<!DOCTYPE html>", is_named=True)


@pytest.mark.parametrize(
    ("path", "body", "fields", "reason"),
    [
        ("/get.php?id=1", page("Quota exceeded").encode(), {}, "web_page.*Quota exceeded"),
        ("/get.php?id=1", page("Acme", PASSWORD).encode(), {}, "login_page"),
        ("/model.zip", b"Quota exceeded", {}, "web_page"),
        ("/download?id=1", b" <h1>Quota exceeded</h1>", {}, "web_page"),
        ("/model.zip", LFS, {}, "pointer"),
        ("/model.zip", LFS, {"size": len(LFS)}, "pointer"),
    ],
    ids=["quota", "login", "message", "page labeled as text", "pointer", "listed pointer"],
)
async def test_small_file_of_a_folder_is_judged_alike(
    network: OriginNetwork, path: str, body: bytes, fields: dict[str, Any], reason: str
) -> None:
    async def fetch(**options: str) -> bytes:
        async with open_client(network, server.url, options=options).connection() as connection:
            file = await connection.fetch(Entry(path=path[1:].partition("?")[0], url=server.url + path, **fields))
        return file.data if file else b""

    headers = {"Content-Type": "text/html" if body.startswith(b"<") else "text/plain"}
    async with scripted(lambda _: Response(200, headers, body)) as server:
        with pytest.raises(GatewayError, match=reason):
            await fetch()
        assert await fetch(**{"keep-page": "true"}) == body


async def fetch_link(network: OriginNetwork, name: str, response: Response):
    async with scripted(lambda _: response) as server, open_client(network, server.url).connection() as connection:
        return await connection.fetch(Entry(path=name, url=f"{server.url}/{name}"))


@pytest.mark.parametrize("body", [page("Quota exceeded", ARTICLE).encode(), b'{"error":"bad token"}'])
async def test_link_of_a_named_list_is_judged_like_a_single_one(network: OriginNetwork, body: bytes) -> None:
    with pytest.raises(GatewayError, match="web_page"):
        await fetch_link(network, "model.zip", Response(200, {"Content-Type": "application/octet-stream"}, body))


async def test_stored_text_may_have_the_words_of_an_error(network: OriginNetwork) -> None:
    body = b'{"error":"Page not found","ok":"OK"}'
    headers = {"Content-Type": "application/json", "Last-Modified": "Tue, 15 Nov 1994 12:45:26 GMT"}
    assert (await fetch_link(network, "en.json", Response(200, headers, body))).data == body
