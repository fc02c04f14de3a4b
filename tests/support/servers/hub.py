"""An imitation of Hugging Face with one repository: pages, gating, rate limits, and a CDN with signed links."""

import hashlib
import json
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import PurePosixPath
from typing import Any
from urllib.parse import unquote, urlencode

from tests.support.servers.scripted import Request, Response, Server, file, redirect, scripted

TOKEN = "Bearer hf_secret"
PAGE_ENTRIES = 3
MIN_LFS_BYTES = 10_000

_ROUTE = re.compile(r"/(?:api/(?:models/)?)?(.+?)/(revision|tree|resolve)/([^/]+)/?(.*)")


class Hub:
    """Made by `hub`. `repository`: `[datasets/]ORG/NAME`.

    `is_gated`: files need `TOKEN`. `limited`: the next request of these kinds (`tree`, `resolve`) gets 429. `replies`: replace
    the files at these paths. `cuts`: the next bodies of the CDN break off after so many bytes, and all signed links expire.
    """

    site: Server
    cdn: Server

    def __init__(self, repository: str) -> None:
        self.repository = repository
        self.is_gated = False
        self.limited: set[str] = set()
        self.replies: dict[str, Response] = {}
        self.cuts: list[int] = []
        self._revisions: dict[str, tuple[str, dict[str, bytes]]] = {}
        self._signed: dict[str, tuple[bytes, str | None]] = {}

    def commit(self, files: dict[str, bytes], branch: str = "main") -> str:
        """Give the branch exactly these files, and return the id of the commit."""
        sha = hashlib.sha1(b"%d" % len(self._revisions)).hexdigest()
        self._revisions[sha] = self._revisions[branch] = sha, files
        return sha

    @property
    def resolved(self) -> list[str]:
        """The path of each request for a file."""
        routes = (_ROUTE.fullmatch(request.path) for request in self.site.requests)
        return sorted(unquote(route[4]) for route in routes if route and route[2] == "resolve")

    def answer(self, request: Request) -> Response:
        if not (route := _ROUTE.fullmatch(request.path)) or route[1] != self.repository:
            return Response(401)
        _, kind, revision, path = map(unquote, route.groups())
        if kind in self.limited:
            self.limited.remove(kind)
            return Response(429, {"RateLimit": '"api";r=0;t=1'})
        if revision not in self._revisions:
            return Response(404, {"X-Error-Code": "RevisionNotFound"})
        sha, files = self._revisions[revision]
        if kind == "revision":
            return Response(body=json.dumps({"sha": sha, "gated": self.is_gated and "manual"}).encode())
        return _tree(request, files, path) if kind == "tree" else self._resolve(request, files[path], path)

    def _resolve(self, request: Request, body: bytes, path: str) -> Response:
        if self.is_gated and (token := request.headers.get("Authorization")) != TOKEN:
            return Response(403 if token else 401, {"X-Error-Code": "GatedRepo"})
        if path in self.replies or len(body) < MIN_LFS_BYTES:
            return self.replies.get(path) or file(request, body)
        signature = str(len(self.site.requests))
        self._signed[signature] = body, request.headers.get("Range")
        return redirect(f"{self.cdn.url}/blob?Signature={signature}")

    def deliver(self, request: Request) -> Response:
        body, signed_range = self._signed.get(request.query["Signature"], (b"", None))
        if not body or signed_range not in (None, request.headers.get("Range")):
            return Response(403)
        response = file(request, body)
        if self.cuts:
            response.cut = self.cuts.pop()
            self._signed.clear()
        return response


def _tree(request: Request, files: dict[str, bytes], folder: str) -> Response:
    paths = sorted({one for path in map(PurePosixPath, files) for one in (path, *path.parents)})
    depth = None if request.query.get("recursive", "").lower() == "true" else 1
    if not (inside := [str(path) for path in paths if PurePosixPath(folder) in path.parents[:depth]]):
        return Response(404, {"X-Error-Code": "EntryNotFound"})
    stop = (start := int(request.query.get("cursor", 0))) + PAGE_ENTRIES
    following = f"http://{request.headers['Host']}{request.path}?{urlencode({**request.query, 'cursor': stop})}"
    page = json.dumps([_describe(path, files.get(path)) for path in inside[start:stop]]).encode()
    return Response(200, {"Link": f'<{following}>; rel="next"'} if inside[stop:] else {}, page)


def _describe(path: str, body: bytes | None) -> dict[str, Any]:
    if body is None:
        return {"type": "directory", "path": path, "size": 0, "oid": "0" * 40}
    item: dict[str, Any] = {"type": "file", "path": path, "size": len(body)}
    if len(body) >= MIN_LFS_BYTES:
        item["lfs"] = {"oid": hashlib.sha256(body).hexdigest(), "size": len(body), "pointerSize": 130}
        body = repr(item["lfs"]).encode()  # Git has only a pointer
    return item | {"oid": hashlib.sha1(b"blob %d\0%b" % (len(body), body)).hexdigest()}


@asynccontextmanager
async def hub(repository: str, files: dict[str, bytes]) -> AsyncIterator[Hub]:
    """Serve a repository that has these files in `main`."""
    made = Hub(repository)
    made.commit(files)
    async with scripted(made.answer) as made.site, scripted(made.deliver, "127.0.0.2") as made.cdn:
        yield made
