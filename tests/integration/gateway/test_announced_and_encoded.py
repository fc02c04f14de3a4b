"""Checksums that servers announce, content codings and Digest logins count for single files and for those of folders."""

import asyncio
import base64
import gzip
import hashlib
import random
from collections.abc import Callable
from compression import zstd
from functools import partial
from typing import Any

import brotli
import pytest

from tests.integration.files.steps import ask, completed, read
from tests.integration.gateway.downloading import LARGE, MARKS, SMALL, Task, add, check_all, content, ended, wait_for
from tests.integration.gateway.test_redirects import LOGIN, has_digest
from tests.support.folders import files_in
from tests.support.nodes import Node
from tests.support.servers import ftp
from tests.support.servers.scripted import Request, Response, chunked, file, scripted

pytestmark = [*MARKS, pytest.mark.slow]

BIG = LARGE[:4_500_000]
INDEX = Response(200, {"Content-Type": "text/html"}, b'<title>Index of /d</title><a href="f.csv">f.csv</a>')
METALINK = '<metalink xmlns="urn:ietf:params:xml:ns:metalink"><file name="a/f.csv"><url>{}</url></file></metalink>'


def digest_of(body: bytes) -> dict[str, str]:
    return {"Digest": f"SHA-256={base64.b64encode(hashlib.sha256(body).digest()).decode()}"}


def damaged(body: bytes) -> bytes:
    return body[:-9] + bytes(9)


async def download(node: Node, way: str, script: Callable[[Request], Response], **fields: Any) -> Task:
    """Download `/d/f.csv` by its link, with its folder, as part of a list or by a Metalink, and return the ended task."""

    def answer(request: Request) -> Response:
        if request.method == "PROPFIND":
            return Response(405)
        if request.path == "/m.meta4":
            return Response(body=METALINK.format(link).encode())
        return INDEX if request.path == "/d/" else script(request)

    async with scripted(answer) as server:
        link, folder = f"{server.url}/d/f.csv", random.randbytes(8).hex()
        if way in ("link", "metalink"):
            return await ended(node, await add(node, link if way == "link" else f"{server.url}/m.meta4", **fields))
        source = {"url": f"{server.url}/d/"} if way == "folder" else {"text": link}
        status, added = await node.post("/groups", source | {"name": folder, "defaults": {"dir": folder} | fields})
        assert status == 200, added
        return await ended(node, added["task"]["id"])


async def assert_saved(node: Node, task: Task, expected: bytes) -> None:
    assert task["status"] == "completed", task["error_message"]
    [path] = await asyncio.to_thread(lambda: list((node.downloads / task["dir"]).rglob("f.csv")))
    is_right = await asyncio.to_thread(path.read_bytes) == expected
    assert is_right, "completed with other content"


@pytest.mark.parametrize("is_damaged", [False, True])
async def test_checksum_of_a_redirect_counts(node: Node, is_damaged: bool) -> None:
    async def check(case: tuple[str, bytes, bool]) -> None:
        way, body, has_length = case
        sent = damaged(body) if is_damaged else body

        def script(request: Request) -> Response:
            if request.path == "/mirror":
                return file(request, sent) if has_length else chunked(sent)
            if request.path == "/nearby":
                return Response(302, {"Location": "/mirror"})
            return Response(302, {"Location": "/nearby"} | digest_of(body))

        task = await download(node, way, script)
        if is_damaged:
            assert task["status"] == "failed"
            assert "checksum" in task["error_message"]
            assert not files_in(node.downloads / task["dir"])
        else:
            await assert_saved(node, task, body)

    ways = ("link", "folder", "list", "metalink")
    cases = {f"{way}, {len(body)}": (way, body, True) for way in ways for body in (SMALL, BIG)}
    await check_all(check, cases | {"no length": ("link", BIG, False)})


async def test_checksum_of_a_redirect_to_ftp_counts(node: Node, tmp_path: Any) -> None:
    (served := tmp_path / "served").mkdir()
    (served / "f.csv").write_bytes(SMALL)
    async with ftp.origin(served, tmp_path) as mirror:
        target = {"Location": f"ftp://{ftp.LOGIN}@127.0.0.1:{mirror.port}/f.csv"}
        await assert_saved(
            node, await download(node, "link", lambda _: Response(302, target | digest_of(SMALL))), SMALL
        )
        task = await download(node, "link", lambda _: Response(302, target | digest_of(BIG)))
    assert task["status"] == "failed"


async def test_checksum_of_a_redirect_outlasts_a_pause(node: Node) -> None:
    def script(request: Request) -> Response:
        is_first = len(server.requests) <= 2
        if request.path == "/f.bin":
            return Response(302, {"Location": "/mirror"} | (digest_of(BIG) if is_first else {}))
        if is_first:
            return Response(200, {"ETag": '"1"'}, damaged(BIG), cut=2_500_000, cut_when=asyncio.Event())
        has_resumed.extend(request.headers.getall("Range", ()))
        return file(request, BIG if has_resumed and "Range" not in request.headers else damaged(BIG))

    has_resumed: list[str] = []
    async with scripted(script) as server:
        task_id = await add(node, f"{server.url}/f.bin", options={"split": "1"})
        await wait_for(node, task_id, lambda task: task["completed_bytes"] > 2_000_000)
        await node.post(f"/tasks/{task_id}/pause")
        await wait_for(node, task_id, lambda task: not task["connections"])
        await node.post(f"/tasks/{task_id}/resume")
        is_right = await content(node, await ended(node, task_id)) == BIG
    assert is_right and has_resumed


async def test_encoded_file_is_decoded_or_refused(node: Node) -> None:
    async def check(case: tuple[str, str, bytes]) -> None:
        way, coding, body = case
        encoded = encoders[coding](body)
        task = await download(node, way, lambda request: file(request, encoded, {"Content-Encoding": coding}))
        if coding == "compress":
            assert task["status"] == "failed"
            assert "compress" in task["error_message"]
        else:
            await assert_saved(node, task, body)

    encoders: dict[str, Callable[[bytes], bytes]] = {
        "zstd": zstd.compress,
        "gzip, br": lambda body: brotli.compress(gzip.compress(body, 1), quality=1),
        "compress": lambda body: b"\x1f\x9d" + body,
    }
    ways = [(way, body) for way in ("link", "list") for body in (SMALL, BIG)]
    await check_all(check, {f"{w}, {c}, {len(b)}": (w, c, b) for w, b in ways for c in encoders})


async def test_encoded_file_with_a_wrong_checksum_fails(node: Node) -> None:
    headers = {"Content-Encoding": "zstd"} | digest_of(zstd.compress(BIG))
    task = await download(node, "link", partial(file, body=zstd.compress(damaged(BIG)), headers=headers))
    assert task["status"] == "failed"
    assert "checksum" in task["error_message"]


async def test_server_with_digest_never_gets_the_password(node: Node) -> None:
    async def check(case: tuple[str, bytes]) -> None:
        way, body = case
        schemes = set()

        def script(request: Request) -> Response:
            schemes.add(request.headers.get("Authorization", "").partition(" ")[0])
            if not has_digest(request, "MD5", "n"):
                return Response(401, {"WWW-Authenticate": 'Digest realm="files", nonce="n", qop="auth"'})
            return file(request, body)

        await assert_saved(node, await download(node, way, script, options=LOGIN), body)
        assert schemes == {"", "Digest"}

    await check_all(check, {f"{way}, {len(body)}": (way, body) for way in ("link", "list") for body in (SMALL, BIG)})


@pytest.mark.parametrize("body", [SMALL, BIG, bytes(9_000_000)], ids=["small", "large", "small until decoded"])
async def test_object_that_a_bucket_stores_compressed_is_decoded_and_stays_in_sync(node: Node, body: bytes) -> None:
    stored, name = zstd.compress(body), random.randbytes(8).hex()
    contents = f"<Contents><Key>f.csv</Key><Size>{len(stored)}</Size><ETag>1</ETag></Contents>"
    listing = f"<ListBucketResult><Name>d</Name><IsTruncated>false</IsTruncated>{contents}</ListBucketResult>"

    def answer(request: Request) -> Response:
        if request.path.endswith("f.csv"):
            return file(request, stored, {"Content-Encoding": "zstd", "ETag": '"1"'})
        return Response(200, {"Content-Type": "application/xml"}, listing.encode())

    async with scripted(answer) as server:
        added = await ask(node, "POST", "/groups", {"url": f"{server.url}/", "name": name})
        assert (added["changes"]["new"]["total_bytes"], added["task"]["group"]["source"]) == (len(stored), "s3")
        task = await completed(node, added["task"])
        assert files_in(node.downloads / name) == {"f.csv": body}
        assert await read(node, f"/tasks/{task['id']}/files/1") == (200, body)
        [shown] = (await ask(node, "GET", f"/tasks/{task['id']}/files"))["files"]
        assert shown["length"] == len(body)
        changes = (await ask(node, "POST", f"/groups/{task['id']}/sync", {}))["changes"]
        assert (changes["changed"]["count"], changes["unchanged_count"]) == (0, 1)
