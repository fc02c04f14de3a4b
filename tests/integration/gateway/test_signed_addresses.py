"""Links that redirect to signed addresses of a CDN, and servers that limit the rate of requests."""

import re
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from email.utils import formatdate
from typing import NamedTuple

from tests.integration.gateway.downloading import (
    LARGE,
    MARKS,
    add,
    assert_downloads,
    check_all,
    ended,
    messages,
    wait_for,
)
from tests.support.nodes import Node
from tests.support.servers.scripted import Request, Response, file, redirect, scripted

pytestmark = MARKS

TOKEN = {"Authorization": "Bearer secret"}


@dataclass
class Signature:
    range: str | None
    """The Range header of the request for the link."""
    number: int
    created: float = field(default_factory=time.monotonic)
    uses: int = 0


class Cdn(NamedTuple):
    accepts: Callable[[Signature, str | None], bool]
    """Whether the signature is valid for a request with this Range header."""
    refusal: int = 403


CDNS = {
    "signs the Range if there is one": Cdn(lambda signature, wanted: signature.range in (None, wanted)),
    "signs the Range or its absence": Cdn(lambda signature, wanted: signature.range == wanted),
    "expires": Cdn(lambda signature, _: time.monotonic() < signature.created + 1),
    "expires with 400": Cdn(lambda signature, _: time.monotonic() < signature.created + 1, 400),
    "works once": Cdn(lambda signature, _: signature.uses == 1, 410),
    "refuses the first address": Cdn(lambda signature, _: signature.number > 0),
}


async def test_signed_address_is_downloaded_with_several_connections(node: Node) -> None:
    """Each connection is slow, and the first one breaks."""

    async def check(case: Cdn) -> None:
        signatures: list[Signature] = []
        cuts = [1_200_000]

        def sign(request: Request) -> Response:
            if request.headers.get("Authorization") != TOKEN["Authorization"]:
                return Response(401)
            signatures.append(Signature(request.headers.get("Range"), len(signatures)))
            return redirect(f"{cdn.url}/blob?Signature={signatures[-1].number:040}")

        def deliver(request: Request) -> Response:
            signature = signatures[int(request.query["Signature"])]
            signature.uses += 1
            if "Authorization" in request.headers or not case.accepts(signature, request.headers.get("Range")):
                return Response(case.refusal)
            response = file(request, LARGE)
            response.rate, response.cut = 500_000, cuts.pop() if cuts else None
            return response

        async with scripted(deliver, "127.0.0.2") as cdn, scripted(sign) as hub:
            task = await assert_downloads(node, f"{hub.url}/model.bin", LARGE, headers=TOKEN)
        assert not messages(task)
        assert cdn.most_at_once >= 4
        assert len(cdn.requests) < 40

    await check_all(check, CDNS)


async def test_address_that_is_always_refused_ends_the_task(node: Node) -> None:
    async with (
        scripted(lambda _: Response(403), "127.0.0.2") as cdn,
        scripted(lambda _: redirect(f"{cdn.url}/blob?Signature=secret")) as hub,
    ):
        task = await ended(node, await add(node, f"{hub.url}/model.bin"))
    assert task["status"] == "failed"
    assert 1 < len(hub.requests) < 20
    assert "secret" not in task["error_message"]


async def test_rate_limit_headers_are_obeyed_like_retry_after(node: Node) -> None:
    async def check(limited: Response) -> None:
        async with scripted(lambda _: limited) as server:
            task = await wait_for(node, await add(node, f"{server.url}/f.bin"), messages)
        assert re.search(r"Next attempt in (9|10) min", task["reason"]), task["reason"]
        assert len(server.requests) == 1

    reset = int(time.time()) + 600
    cases = {
        "Retry-After": Response(429, {"Retry-After": "600"}),
        "Retry-After decides": Response(429, {"Retry-After": "600", "RateLimit": '"api";r=0;t=5'}),
        "structured": Response(429, {"RateLimit": '"api";r=0;t=600', "RateLimit-Policy": '"api";q=500;w=3000'}),
        "several policies": Response(429, {"RateLimit": '"second";r=5;t=1, "hour";r=0;t=600, "day";r=9;t=80000'}),
        "dictionary": Response(429, {"RateLimit": "limit=100, remaining=0, reset=600"}),
        "separate fields": Response(429, {"RateLimit-Remaining": "0", "RateLimit-Reset": "600"}),
        "overloaded": Response(503, {"ratelimit-reset": "600"}),
        "seconds": Response(429, {"X-RateLimit-Reset": "600"}),
        "Unix time": Response(429, {"X-RateLimit-Remaining": "0", "X-RateLimit-Reset": str(reset)}),
        "Unix time in ms": Response(429, {"X-RateLimit-Reset": f"{reset}000"}),
        "Unix time with a fraction": Response(429, {"X-Rate-Limit-Reset": f"{reset}.25"}),
        "HTTP date": Response(429, {"RateLimit-Reset": formatdate(reset, usegmt=True)}),
        "ISO 8601": Response(429, {"X-RateLimit-Reset": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(reset))}),
        "403 as on GitHub": Response(403, {"X-RateLimit-Remaining": "0", "X-RateLimit-Reset": str(reset)}),
    }
    await check_all(check, cases)


async def test_refusal_within_the_rate_limit_needs_a_new_link(node: Node) -> None:
    async with scripted(lambda _: Response(403, {"RateLimit": '"api";r=499;t=600'})) as server:
        task = await ended(node, await add(node, f"{server.url}/f.bin"))
    assert (task["status"], task["needs_link"]) == ("failed", True)


async def test_rate_limit_during_a_download_is_obeyed(node: Node) -> None:
    def script(request: Request) -> Response:
        if len(server.requests) > 1:
            return Response(429, {"RateLimit": '"api";r=0;t=600'})
        response = file(request, LARGE)
        response.cut = 1_200_000
        return response

    async with scripted(script) as server:
        task_id = await add(node, f"{server.url}/f.bin", options={"split": "1"})
        task = await wait_for(node, task_id, lambda task: re.search(r"Next attempt in (9|10) min", task["reason"]))
    assert (task["status"], len(server.requests)) == ("pending", 2)
