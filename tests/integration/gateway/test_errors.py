"""Errors name what failed, and nothing shows the addresses that aria2 gets from the gateway."""

import hashlib
import json
import re
import ssl
from base64 import b64encode
from pathlib import Path

import pytest

from tests.integration.gateway.downloading import (
    LARGE,
    MARKS,
    SMALL,
    Task,
    add,
    check_all,
    first_error,
    messages,
    small_file,
    wait_for,
)
from tests.support import ports
from tests.support.nodes import Node
from tests.support.servers.certificates import own_certificate
from tests.support.servers.scripted import Request, Response, file, redirect, scripted
from tests.support.servers.torrent import Bencodable, bencode

pytestmark = MARKS


@pytest.mark.parametrize("is_redirected", [False, True], ids=["link", "after a redirect"])
async def test_error_names_the_cause_and_the_host(
    node: Node, tls: ssl.SSLContext, tmp_path: Path, is_redirected: bool
) -> None:
    async def check(case: tuple[str, ...]) -> None:
        url, *words = case
        async with scripted(lambda _: redirect(f"{url}/f.bin?token=secret")) as server:
            error = await first_error(node, f"{server.url if is_redirected else url}/f.bin")
        host = url.split("/")[2].partition(":")[0]
        assert all(word in error for word in words), error
        assert host in error or not is_redirected, error
        assert "aria2" not in error, error
        assert "secret" not in error, error

    async def check_status(status: int) -> None:
        async with scripted(lambda _: Response(status), "127.0.0.2") as server:
            await check((server.url, str(status)))

    async with (
        scripted(small_file, "127.0.0.2", own_certificate(tmp_path / "other.pem")) as unknown,
        scripted(small_file, "127.0.0.2", tls) as misnamed,
        scripted(lambda _: Response(head=b"SSH-2.0-OpenSSH\r\n\r\n"), "127.0.0.2") as no_http,
    ):
        cases = {
            "lookup": (f"http://nowhere-{is_redirected:d}.test", "resolved", "DNS"),
            "connection": (f"http://127.0.0.2:{ports.free_port()}", "reached"),
            "unknown certificate": (unknown.url, "certificate", "--ca-certificate"),
            "certificate of another host": (misnamed.url, "certificate", "127.0.0.2"),
            "no HTTP": (no_http.url, "response"),
        }
        await check_all(check, cases)
    await check_all(check_status, {str(status): status for status in (400, 401, 403, 404, 410, 429, 451, 500, 503)})


async def test_waiting_task_names_the_host_that_cannot_be_reached(node: Node) -> None:
    dead = f"127.0.0.2:{ports.free_port()}"
    async with scripted(lambda _: redirect(f"http://{dead}/f.bin")) as server:
        behind_redirect = await add(node, f"{server.url}/f.bin")
        behind_proxy = await add(node, "http://files.test/f.bin", options={"all-proxy": dead})
        for task_id in (behind_redirect, behind_proxy):
            task = await wait_for(node, task_id, lambda task: task["reason_code"] == "waiting.no_connection")
            await node.call("DELETE", f"/tasks/{task_id}")
            assert dead in task["reason"]


@pytest.mark.parametrize("location", ["/f.bin", "file:///etc/passwd", "http://[", "http://127.0.0.1:99999/", ""])
async def test_redirect_that_leads_nowhere_fails(node: Node, location: str) -> None:
    async with scripted(lambda _: redirect(location)) as server:
        error = await first_error(node, f"{server.url}/f.bin")
    assert "redirect" in error or "302" in error
    assert len(server.requests) < 50


def metalink(url: str, size: int) -> str:
    entry = f'<file name="f.bin"><size>{size}</size><url>{url}</url></file>'
    return f'<?xml version="1.0"?><metalink xmlns="urn:ietf:params:xml:ns:metalink">{entry}</metalink>'


def torrent(web_seed: str) -> bytes:
    pieces = b"".join(hashlib.sha1(LARGE[at : at + 2**20]).digest() for at in range(0, len(LARGE), 2**20))
    info: Bencodable = {"name": "f.bin", "length": len(LARGE), "piece length": 2**20, "pieces": pieces}
    return bencode({"info": info, "url-list": [web_seed]})


async def test_only_real_links_are_shown(node: Node) -> None:
    def script(request: Request) -> Response:
        match request.path:
            case "/f.meta4":
                document = metalink(f"{server.url}/linked/f.bin", len(LARGE)).encode()
                return Response(200, {"Content-Type": "application/metalink4+xml"}, document)
            case "/missing":
                return Response(404)
            case "/cut":
                return Response(body=SMALL, cut=100)
            case "/wrong-range":
                return Response(206, {"Content-Range": "bytes 5-9/100"}, b"12345")
            case "/small" | "/":
                return small_file(request)
        response = file(request, LARGE)
        response.rate = 50_000
        return response

    async def shown(task: Task) -> str:
        paths = [f"/tasks/{task['id']}{path}" for path in ("", "/live", "/files")]
        answers = [await node.get(path) for path in paths]
        for method in ("tellStatus", "getUris", "getFiles", "getServers", "getOption"):
            call = {"jsonrpc": "2.0", "id": 1, "method": f"aria2.{method}", "params": [task["aria2_gid"]]}
            answers.append(await node.post("/jsonrpc", call))
        return json.dumps(answers)

    async with scripted(script) as server:
        running = [
            await add(node, f"{server.url}/f.bin"),
            await add(node, urls=[f"{server.url}/{mirror}/f.bin" for mirror in "ab"]),
            await add(node, f"{server.url}/f.meta4"),
            await add(node, metalink=b64encode(metalink(f"{server.url}/m/f.bin", len(LARGE)).encode()).decode()),
            await add(node, torrent=b64encode(torrent(f"{server.url}/seed/f.bin")).decode()),
        ]
        ending = [
            await add(node, server.url + path, max_attempts=1) for path in ("/", "/missing", "/cut", "/wrong-range")
        ]
        for document in (metalink(f"{server.url}/small", 5), metalink(f"{server.url}/missing", 5)):
            ending.append(await add(node, metalink=b64encode(document.encode()).decode(), max_attempts=1))
        texts = []
        for task_id in running:
            task = await wait_for(node, task_id, lambda task: task["download_speed"] and task["total_bytes"] > 10_000)
            texts.append(await shown(task))
            servers = (await node.get(f"/tasks/{task_id}/live"))[1]["servers"]
            assert servers, task
            assert all(entry["uri"].startswith(f"{server.url}/") for entry in servers), servers
        texts += [await shown(await wait_for(node, task_id, messages)) for task_id in ending]
    texts += [json.dumps(await node.get(path)) for path in ("/tasks", "/history", "/nodes", "/status")]
    texts += [await node.process.text(), *map(str, server.requests), *map(str, node.downloads.rglob("*"))]
    assert not [line for text in texts for line in text.splitlines() if re.search(r"\w\.invalid\b", line)]
