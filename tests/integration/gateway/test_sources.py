"""Mirrors, Metalinks and redirects that lead to another file, or to somebody else, than before."""

import asyncio
import base64
import gzip
import hashlib
from collections.abc import Awaitable, Callable
from dataclasses import replace

import aiohttp
import pytest

from ariacluster.domain.documents.metalink import V4
from tests.integration.gateway.downloading import (
    LARGE,
    MARKS,
    SMALL,
    add,
    assert_downloads,
    check_all,
    content,
    ended,
    first_error,
    messages,
    small_file,
    wait_for,
)
from tests.support.nodes import Node
from tests.support.servers import ftp
from tests.support.servers.salted_hub import salted
from tests.support.servers.scripted import Request, Response, chunked, file, redirect, scripted
from tests.support.waiting import until

pytestmark = MARKS

OLD = LARGE[:4_000_000]
NEW = OLD[:32_768] + LARGE[4_032_768:]
"""It begins like the old version, as disk images do."""

ONE_CONNECTION = {"split": "1"}

PART_BYTES = 1_500_000
"""More than one of aria2's pieces, and less than each range of a download with two connections."""


def metalink(url: str, more: str = "", *names: str) -> bytes:
    files = "".join(f'<file name="{name}">{more}<url>{url}</url></file>' for name in names or ["f.bin"])
    return f'<metalink xmlns="{V4}">{files}</metalink>'.encode()


def hashes_of(body: bytes, piece_bytes: int = 262_144) -> str:
    pieces = (hashlib.sha1(body[at : at + piece_bytes]).hexdigest() for at in range(0, len(body), piece_bytes))
    return (
        f'<size>{len(body)}</size><hash type="sha-256">{hashlib.sha256(body).hexdigest()}</hash>'
        f'<pieces length="{piece_bytes}" type="sha-1">{"".join(f"<hash>{one}</hash>" for one in pieces)}</pieces>'
    )


def unfinished(response: Response) -> Response:
    """Stay silent after a part of the body. With only a speed limit, a download may end before a busy node pauses it."""
    return replace(response, cut=PART_BYTES, cut_when=asyncio.Event())


async def wait_for_parts(node: Node, task_id: str, count: int = 1) -> None:
    """Wait until the task has so many parts of `unfinished` responses. aria2 counts only whole blocks."""
    await wait_for(node, task_id, lambda task: (task["completed_bytes"] or 0) > count * PART_BYTES - 100_000)


class Change:
    """A change on a server while a download is paused. No download completes before it."""

    is_made = False

    def file(self, request: Request, body: bytes, headers: dict[str, str] | None = None) -> Response:
        response = file(request, body, headers)
        return response if self.is_made else unfinished(response)

    async def make_during_pause(self, node: Node, task_id: str) -> bytes:
        """Return the content of the completed task."""
        await wait_for_parts(node, task_id)
        assert (await node.post(f"/tasks/{task_id}/pause"))[0] == 200
        self.is_made = True
        await node.post(f"/tasks/{task_id}/resume")
        return await content(node, await ended(node, task_id))


async def metalink_lists_the_next_version(
    node: Node, new: bytes = NEW, describe: Callable[[bytes], str] = lambda _: ""
) -> None:
    change = Change()

    def serve(request: Request) -> Response:
        number, body = (2, new) if change.is_made else (1, OLD)
        if request.path == "/f.meta4":
            return Response(200, {}, metalink(f"{server.url}/{number}/f.bin", describe(body)))
        return change.file(request, body, {"ETag": f'"{number}"'})

    async with scripted(serve) as server:
        task_id = await add(node, f"{server.url}/f.meta4", options=ONE_CONNECTION)
        is_new = await change.make_during_pause(node, task_id) == new
    assert is_new


async def link_redirects_to_the_next_version_on_ftp(node: Node) -> None:
    change = Change()
    async with ftp.scripted(OLD) as one, ftp.scripted(NEW) as two:
        one.stalls = True
        two.replies["MDTM"] = "213 20210101000000"
        old, new = (f"{server.url.partition('/pub')[0]}/f.bin" for server in (one, two))
        async with scripted(lambda _: redirect(new if change.is_made else old)) as server:
            task_id = await add(node, f"{server.url}/f.bin", options=ONE_CONNECTION)
            is_new = await change.make_during_pause(node, task_id) == NEW
    assert is_new


async def ftp_mirror_has_another_file(node: Node) -> None:
    async with ftp.scripted(OLD[::-1]) as other, scripted(lambda request: file(request, OLD)) as server:
        urls = [f"{server.url}/f.bin", f"{other.url.partition('/pub')[0]}/f.bin"]
        task = await ended(node, await add(node, urls=urls, options={"max-download-limit": "2M"}))
    is_one_file = await content(node, task) in (OLD, OLD[::-1])
    assert is_one_file


async def hash_has_another_spelling(node: Node) -> None:
    digest = f'<hash type="SHA512">{hashlib.sha512(b"another file").hexdigest()}</hash>'
    async with scripted(small_file) as server:
        document = base64.b64encode(metalink(f"{server.url}/f.bin", digest)).decode()
        assert "checksum" in (await ended(node, await add(node, metalink=document)))["error_message"]


async def metalink_lists_another_name(node: Node) -> None:
    change = Change()

    def serve(request: Request) -> Response:
        if request.path != "/f.meta4":
            return change.file(request, OLD)
        return Response(200, {}, metalink(f"{server.url}/f", "", "iso/new.bin" if change.is_made else "iso/old.bin"))

    async with scripted(serve) as server:
        task_id = await add(node, f"{server.url}/f.meta4", options=ONE_CONNECTION)
        await change.make_during_pause(node, task_id)
    assert [one["path"].rpartition("/")[2] for one in (await ended(node, task_id))["files"]] == ["new.bin"]


async def link_to_metalink_expires(node: Node, path: str) -> None:
    def serve(request: Request) -> Response:
        if request.path != path:
            return expiry.file(request, OLD)
        if expiry.is_made:
            return Response(200, {"Content-Type": "text/html"}, b"<html>Link expired")
        return Response(200, {"Content-Type": "application/metalink4+xml"}, metalink(f"{server.url}/f", "", "d/f.bin"))

    expiry = Change()
    async with scripted(serve) as server:
        task_id = await add(node, server.url + path, options=ONE_CONNECTION)
        is_whole = await expiry.make_during_pause(node, task_id) == OLD
    assert is_whole and len((await ended(node, task_id))["files"]) == 1


async def new_link_on_the_same_server_has_another_date(node: Node) -> None:
    def serve(request: Request) -> Response:
        body, day = (NEW, 2) if request.path == "/new" else (OLD, 1)
        response = file(request, body, {"ETag": f'"{day}"', "Last-Modified": f"Wed, 0{day} Jan 2025 00:00:00 GMT"})
        return unfinished(response) if body is OLD else response

    async with scripted(serve) as server:
        task_id = await add(node, f"{server.url}/old", options=ONE_CONNECTION)
        await wait_for_parts(node, task_id)
        assert (await node.post(f"/tasks/{task_id}/relink", {"url": f"{server.url}/new"}))[0] == 200
        is_new = await content(node, await ended(node, task_id)) == NEW
    assert is_new


async def length_comes_or_goes(node: Node, *, has_length_first: bool) -> None:
    """The first two responses break off."""

    def serve(request: Request) -> Response:
        if (number := len(server.requests)) > 2 or (number == 1) is has_length_first:
            response = file(request, OLD, {"ETag": '"1"'})
            response.cut = 1_500_000 if number <= 2 else response.cut
            return response
        part, head = OLD[:1_000_000], b'HTTP/1.1 200 OK\r\nETag: "1"\r\nConnection: close\r\n'
        if number == 1:
            return Response(head=head + b"Transfer-Encoding: chunked\r\n\r\n", body=b"%x\r\n%b\r\n" % (len(part), part))
        return Response(head=head + b"\r\n", body=part)

    async with scripted(serve) as server:
        await assert_downloads(node, f"{server.url}/f.bin", OLD)


async def file_is_deselected(node: Node) -> None:
    change = Change()
    async with scripted(lambda request: change.file(request, OLD)) as server:
        document = base64.b64encode(metalink(f"{server.url}/f", "", "d/a.bin", "d/b.bin")).decode()
        task_id = await add(node, metalink=document, options=ONE_CONNECTION)
        await wait_for_parts(node, task_id, 2)
        change.is_made = True
        await node.call("PATCH", f"/tasks/{task_id}", {"options": {"select-file": "1"}})
        assert [one["length"] for one in (await ended(node, task_id))["files"]] == [len(OLD)]


async def link_to_metalink_leads_to_the_file(node: Node) -> None:
    change = Change()

    def serve(request: Request) -> Response:
        if request.path == "/mirror":
            return Response(404) if change.is_made else change.file(request, OLD)
        if change.is_made:
            return file(request, NEW)
        return Response(200, {"Content-Type": "application/metalink4+xml"}, metalink(f"{server.url}/mirror"))

    async with scripted(serve) as server:
        task_id = await add(node, f"{server.url}/get", options=ONE_CONNECTION)
        is_new = await change.make_during_pause(node, task_id) == NEW
    assert is_new


async def first_bytes_come_after_another_range(node: Node) -> None:
    """The next version has the same size and date, as on another machine of the site, but other first bytes."""
    change, new = Change(), OLD[::-1]

    async def serve(request: Request) -> Response:
        await asyncio.sleep(0.2 if request.headers.get("Range", "bytes=0").startswith("bytes=0") else 0)
        number, body = (2, new) if change.is_made else (1, OLD)
        return change.file(request, body, {"ETag": f'"{number}"', "Last-Modified": "Wed, 01 Jan 2025 00:00:00 GMT"})

    async with scripted(serve) as server:
        document = base64.b64encode(metalink(f"{server.url}/f", f"<size>{len(OLD)}</size>")).decode()
        task_id = await add(node, metalink=document, options={"split": "2"})
        is_new = await change.make_during_pause(node, task_id) == new
    assert is_new


async def test_sources_with_other_files_are_never_mixed(node: Node) -> None:
    cases: dict[str, Callable[[Node], Awaitable[None]]] = {
        "next version": metalink_lists_the_next_version,
        "next size": lambda node: metalink_lists_the_next_version(
            node, NEW[:-5000], lambda body: f"<size>{len(body)}</size>"
        ),
        "next pieces": lambda node: metalink_lists_the_next_version(node, NEW, hashes_of),
        "deselected": file_is_deselected,
        "file instead": link_to_metalink_leads_to_the_file,
        "late first bytes": first_bytes_come_after_another_range,
        "redirect to FTP": link_redirects_to_the_next_version_on_ftp,
        "FTP mirror": ftp_mirror_has_another_file,
        "hash": hash_has_another_spelling,
        "other name": metalink_lists_another_name,
        "expired script": lambda node: link_to_metalink_expires(node, "/get"),
        "expired document": lambda node: link_to_metalink_expires(node, "/f.meta4"),
        "relink": new_link_on_the_same_server_has_another_date,
        "length comes": lambda node: length_comes_or_goes(node, has_length_first=False),
        "length goes": lambda node: length_comes_or_goes(node, has_length_first=True),
    }
    await check_all(lambda case: case(node), cases)


async def test_metalink_mirror_may_redirect_to_ftp_or_label_its_file_as_html(node: Node) -> None:
    async with (
        ftp.scripted(SMALL) as target,
        scripted(lambda _: redirect(target.url)) as redirecting,
        scripted(lambda _: Response(200, {"Content-Type": "text/html"}, b"1.4.2\n")) as script,
    ):
        for server, body in ((redirecting, SMALL), (script, b"1.4.2\n")):
            document = metalink(f"{server.url}/x", f"<size>{len(body)}</size>", "app.version")
            task = await ended(node, await add(node, metalink=base64.b64encode(document).decode()))
            assert await content(node, task) == body


async def test_metalink_works_with_servers_that_send_no_ranges(node: Node) -> None:
    async def download(response: Response) -> bytes | list[str]:
        async with scripted(lambda _: response) as server:
            document = base64.b64encode(metalink(f"{server.url}/f", f"<size>{len(OLD)}</size>")).decode()
            task = await wait_for(node, await add(node, metalink=document), lambda task: len(task["failures"]) > 1)
            await node.post(f"/tasks/{task['id']}/pause")
            return await content(node, task) if task["status"] == "completed" else messages(task)

    responses = Response(200, {}, OLD), chunked(OLD), chunked(OLD + b"more")
    plain, unsized, longer = await asyncio.gather(*map(download, responses))
    assert (plain == OLD, unsized == OLD, isinstance(longer, list)) == (True, True, True)


async def test_checksum_and_metalink_describe_the_decoded_file(node: Node) -> None:
    body = salted(SMALL)
    async with scripted(lambda _: chunked(gzip.compress(body), "Content-Encoding: gzip")) as server:
        url = f"{server.url}/f.bin"
        await assert_downloads(node, url, body, checksum=f"sha-256={hashlib.sha256(body).hexdigest()}")
        for more in ("", f"<size>{len(body)}</size>"):
            await assert_downloads(node, "", body, metalink=base64.b64encode(metalink(url, more)).decode())
        assert "checksum" in await first_error(node, url, checksum=f"sha-256={'0' * 64}")


async def test_page_in_place_of_a_further_part_costs_nothing(node: Node) -> None:
    def serve(request: Request) -> Response:
        if len(server.requests) > 1:
            return Response(200, {"Content-Type": "application/octet-stream"}, b"<html>Too many connections")
        response = file(request, OLD)
        response.rate = 2_000_000
        return response

    async with scripted(serve) as server:
        task = await assert_downloads(node, f"{server.url}/f.zip", OLD, options={"split": "2"})
    assert len(server.requests) > 1 and not task["failures"]


async def test_pause_works_with_a_server_that_allows_one_connection(node: Node) -> None:
    def serve(request: Request) -> Response:
        response = Response(403) if server.sending else file(request, OLD)
        response.rate = 2_000_000
        return response

    async with scripted(serve) as server:
        task_id = await add(node, f"{server.url}/f.bin", options=ONE_CONNECTION)
        await wait_for(node, task_id, lambda task: (task["completed_bytes"] or 0) > 1_100_000)
        await node.post(f"/tasks/{task_id}/pause")
        await until(lambda: not server.sending, "the server has noticed the pause")
        await node.post(f"/tasks/{task_id}/resume")
        is_whole = await content(node, await ended(node, task_id)) == OLD
    assert is_whole


async def test_link_that_leads_to_a_metalink_for_a_while_completes_with_one_version(node: Node) -> None:
    """Each stage is a file, and its description in a Metalink; None if the link serves it. Pauses separate the stages."""

    async def check(stages: list[tuple[bytes, str | None]]) -> None:
        def serve(request: Request) -> Response:
            body, description = stages[0]
            if description is not None and request.path == "/f.bin":
                document = metalink(f"{server.url}/mirror", description)
                return Response(200, {"Content-Type": "application/metalink4+xml"}, document)
            response = file(request, body, {"ETag": f'"{hashlib.sha256(body).hexdigest()}"'})
            return unfinished(response) if len(stages) > 1 else response

        async with scripted(serve) as server:
            task_id = await add(node, f"{server.url}/f.bin", options=ONE_CONNECTION)
            for number in range(1, len(stages)):
                await wait_for_parts(node, task_id, number)
                assert (await node.post(f"/tasks/{task_id}/pause"))[0] == 200
                await wait_for(node, task_id, lambda task: not task["connections"])
                stages = stages[1:]
                await node.post(f"/tasks/{task_id}/resume")
            is_last = await content(node, await ended(node, task_id)) == stages[0][0]
        assert is_last, "completed with two versions"

    old, new = OLD * 2, NEW * 2
    checksum = f'<size>{len(new)}</size><hash type="sha-256">{hashlib.sha256(new).hexdigest()}</hash>'
    cases: dict[str, list[tuple[bytes, str | None]]] = {
        "another size": [(OLD, None), (SMALL, f"<size>{len(SMALL)}</size>")],
        "the checksum goes away": [(old, None), (new, checksum), (old, None)],
    }
    await check_all(check, cases)


async def test_metalink_behind_a_metalink_resumes(node: Node) -> None:
    def serve(request: Request) -> Response:
        if listed := {"/outer.meta4": "inner.meta4", "/inner.meta4": "f.bin"}.get(request.path):
            return Response(200, {}, metalink(f"{server.url}/{listed}", "", listed))
        return change.file(request, OLD)

    change = Change()
    async with scripted(serve) as server:
        task_id = await add(node, f"{server.url}/outer.meta4", options=ONE_CONNECTION)
        is_whole = await change.make_during_pause(node, task_id) == OLD
    assert is_whole and "Range" in server.requests[-1].headers


async def test_reader_gets_no_second_version_that_only_the_checksum_will_reveal(node: Node) -> None:
    def serve(request: Request) -> Response:
        if is_replaced.is_set():
            response = file(request, salted(NEW), {"ETag": '"2"'})
            response.rate = 1_000_000
        else:
            response = file(request, salted(OLD))
            response.cut, response.cut_when = 1_500_000, is_replaced
        return response

    is_replaced, checksum = asyncio.Event(), f"sha-256={hashlib.sha256(salted(OLD)).hexdigest()}"
    async with scripted(serve) as server:
        task_id = await add(node, f"{server.url}/f.bin", options=ONE_CONNECTION, checksum=checksum)
        await wait_for(node, task_id, lambda task: task["completed_bytes"])
        url = f"http://{node.address}/tasks/{task_id}/files/1"
        async with aiohttp.request("GET", url, headers={"Range": "bytes=0-1999999"}) as response:
            await response.content.readexactly(1000)
            is_replaced.set()
            with pytest.raises(aiohttp.ClientPayloadError):
                await response.read()
        await node.call("DELETE", f"/tasks/{task_id}")


async def test_response_without_the_file_does_not_complete(node: Node) -> None:
    async def check(case: tuple[Response, str]) -> None:
        async with scripted(lambda _: case[0]) as server:
            assert case[1] in await first_error(node, f"{server.url}/export.zip")

    cases = {
        "accepted": (Response(202, {}, b'{"status": "processing"}'), "HTTP 202"),
        "no content": (Response(204), "HTTP 204"),
        "blank page": (Response(200, {"Content-Type": "text/html"}), "web page"),
        "long redirect": (redirect("/" + "a/" * 30_000, cookie="a=b; Path=/"), "can't be downloaded"),
        "undecodable login": (
            Response(head=b"HTTP/1.1 302 -\r\nContent-Length: 0\r\nLocation: ftp://caf\xe9:x@host/f\r\n\r\n"),
            "can't be downloaded",
        ),
    }
    await check_all(check, cases)


async def test_secrets_in_a_link_do_not_follow_its_redirect_to_another_mirror(node: Node) -> None:
    async with scripted(small_file, "127.0.0.2") as other, scripted(lambda _: redirect(f"{other.url}/x")) as own:
        urls = [f"http://ann:secret@{own.address}/f.bin?token=secret", f"{other.url}/f.bin"]
        options = {"split": "1", "uri-selector": "inorder", "referer": "*"}
        await assert_downloads(node, "", urls=urls, options=options)
    [request] = other.requests
    assert (request.path, request.headers.get("Authorization")) == ("/x", None)
    assert request.headers["Referer"] == f"{own.url}/f.bin"
