"""An imitation of Hugging Face with one repository: pages, gating, rate limits, and a CDN with signed links."""

import asyncio
import hashlib
import itertools
import json
import re
import time
from collections import Counter
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from pathlib import PurePosixPath
from typing import Any, NamedTuple
from urllib.parse import unquote, urlencode

from tests.support.servers.scripted import Request, Response, Server, file, redirect, scripted

TOKEN = "Bearer hf_secret"
PAGE_ENTRIES = 3
MIN_LFS_BYTES = 10_000

_ROUTE = re.compile(r"/(?:api/(?:models/)?)?(.+?)/(revision|tree|resolve)/([^/]+)/?(.*)")
_INFO = re.compile(r"/api/(?:models/)?(.+)")
_BURST_S = 0.05
"""The link catches up on so much lost time, because `asyncio.sleep` always takes a little longer than it should."""


class _Commit(NamedTuple):
    sha: str
    files: dict[str, bytes]
    items: dict[str, dict[str, Any]]
    """The entry of each file in the tree. It is made once, since hashing a large file takes long."""


class _SignedLink(NamedTuple):
    path: str
    body: bytes
    range: str | None
    """The only range for which it works."""


class Hub:
    """Made by `hub`. Files of at least `MIN_LFS_BYTES` are large: they come from the CDN."""

    site: Server
    cdn: Server

    def __init__(self, repository: str) -> None:
        self.repository = repository
        """`[datasets/]ORG/NAME`."""
        self.is_gated = False
        """Files need `TOKEN`."""
        self.has_xet = False
        """Large files have a Xet hash, as on the real hub. Xet itself is missing, so a client that sees the hash fails."""
        self.is_offline = False
        """Each request ends with a closed connection."""
        self.is_silent = False
        """Requests are never answered, as behind a router that has lost its connection."""
        self.limited: set[str] = set()
        """The next request of these kinds (`tree`, `resolve`) gets 429."""
        self.replies: dict[str, Response] = {}
        """Replace the files at these paths."""
        self.cuts: list[int] = []
        """The next bodies of the CDN break off after so many bytes, and all signed links expire."""
        self.rate = 0
        """Bytes per second for all files together; 0 for no limit."""
        self.sent: Counter[str] = Counter()
        """The bytes of each file that have been sent."""
        self._revisions: dict[str, _Commit] = {}
        self._signed: dict[str, _SignedLink] = {}
        self._signatures = itertools.count()
        self._hold: tuple[int, asyncio.Event] | None = None
        self._link_free_at = 0.0

    def commit(self, files: dict[str, bytes], branch: str = "main") -> str:
        """Give the branch exactly these files, and return the id of the commit."""
        sha = hashlib.sha1(b"%d" % len(self._revisions)).hexdigest()
        items = {path: _describe(path, body) for path, body in files.items()}
        self._revisions[sha] = self._revisions[branch] = _Commit(sha, files, items)
        return sha

    def sha(self, branch: str = "main") -> str:
        return self._revisions[branch].sha

    @contextmanager
    def holding(self, offset: int) -> Iterator[None]:
        """Send no byte of a file from this offset on, until the block ends. Up to 64 KiB before it are held, too."""
        released = asyncio.Event()
        self._hold = offset, released
        try:
            yield
        finally:
            self._hold = None
            released.set()

    @property
    def resolved(self) -> list[str]:
        """The path of each request for a file."""
        routes = (_ROUTE.fullmatch(request.path) for request in self.site.requests)
        return sorted(unquote(route[4]) for route in routes if route and route[2] == "resolve")

    def answer(self, request: Request) -> Response:
        if self.is_offline or self.is_silent:
            return self._no_answer()
        repository, kind, revision, path = _route(request)
        if repository != self.repository:
            # The hub doesn't tell strangers whether a private repository exists.
            if "Authorization" in request.headers:
                return _error(404, "RepoNotFound", "Repository not found")
            return Response(401, {"X-Error-Message": "Invalid username or password."})
        if kind in self.limited:
            self.limited.remove(kind)
            return Response(429, {"RateLimit": '"api";r=0;t=1'})
        if not (commit := self._revisions.get(revision)):
            return _error(404, "RevisionNotFound", "Invalid rev id")
        if kind == "revision":
            return self._info(commit)
        return self._tree(request, commit, path) if kind == "tree" else self._resolve(request, commit, path)

    def deliver(self, request: Request) -> Response:
        if self.is_offline or self.is_silent:
            return self._no_answer()
        link = self._signed.get(request.query["Signature"])
        if not link or link.range not in (None, request.headers.get("Range")):
            return Response(403)
        response = self._metered(link.path, file(request, link.body))
        if self.cuts:
            response.cut = self.cuts.pop()
            self._signed.clear()
        return response

    def _no_answer(self) -> Response:
        return Response(head=b"\r\n", cut_when=asyncio.Event() if self.is_silent else None)

    def _info(self, commit: _Commit) -> Response:
        info = {
            "id": self.repository.removeprefix("datasets/"),
            "sha": commit.sha,
            "private": False,
            "downloads": 0,
            "likes": 0,
            "tags": [],
            "gated": self.is_gated and "manual",
            "siblings": [{"rfilename": path} for path in sorted(commit.files)],
        }
        return Response(200, {"Content-Type": "application/json"}, json.dumps(info).encode())

    def _tree(self, request: Request, commit: _Commit, folder: str) -> Response:
        paths = sorted({part for path in map(PurePosixPath, commit.files) for part in (path, *path.parents)})
        depth = None if request.query.get("recursive", "").lower() in ("true", "1") else 1
        if not (inside := [str(path) for path in paths if PurePosixPath(folder) in path.parents[:depth]]):
            return _error(404, "EntryNotFound", "Entry not found")
        stop = (start := int(request.query.get("cursor", 0))) + PAGE_ENTRIES
        headers = {"Content-Type": "application/json"}
        if inside[stop:]:
            query = urlencode({**request.query, "cursor": stop})
            headers["Link"] = f'<http://{request.headers["Host"]}{request.path}?{query}>; rel="next"'
        return Response(200, headers, json.dumps([self._item(commit, path) for path in inside[start:stop]]).encode())

    def _item(self, commit: _Commit, path: str) -> dict[str, Any]:
        item = commit.items.get(path) or _describe(path, None)
        if self.has_xet and "lfs" in item:
            return item | {"xetHash": item["lfs"]["oid"][::-1]}
        return item

    def _resolve(self, request: Request, commit: _Commit, path: str) -> Response:
        if self.is_gated and (token := request.headers.get("Authorization")) != TOKEN:
            return _error(403 if token else 401, "GatedRepo", "Access to this model is restricted.")
        if path in self.replies:
            return self.replies[path]
        if path not in commit.files:
            response = _error(404, "EntryNotFound", "Entry not found")
        elif "lfs" in (item := self._item(commit, path)):
            response = self._redirect_to_cdn(request, item, commit.files[path])
        else:
            response = self._metered(path, file(request, commit.files[path], {"ETag": f'"{item["oid"]}"'}))
        response.headers["X-Repo-Commit"] = commit.sha
        return response

    def _redirect_to_cdn(self, request: Request, item: dict[str, Any], body: bytes) -> Response:
        signature = str(next(self._signatures))
        self._signed[signature] = _SignedLink(item["path"], body, request.headers.get("Range"))
        response = redirect(f"{self.cdn.url}/blob?Signature={signature}")
        response.headers |= {"X-Linked-Etag": f'"{item["lfs"]["oid"]}"', "X-Linked-Size": str(len(body))}
        if "xetHash" in item:
            response.headers["X-Xet-Hash"] = item["xetHash"]
            response.headers["Link"] = f'<{self.site.url}/api/xet-read-token>; rel="xet-auth"'
        return response

    def _metered(self, path: str, response: Response) -> Response:
        """Make the body count in `sent`, and obey `rate` and `holding`."""
        content_range = re.match(r"bytes (\d+)", response.headers.get("Content-Range", ""))
        first_byte = int(content_range[1]) if content_range else 0

        async def before_piece(offset: int, size: int) -> None:
            if self._hold and first_byte + offset + size > self._hold[0]:
                await self._hold[1].wait()
            if self.rate:
                now = time.monotonic()
                self._link_free_at = max(self._link_free_at, now - _BURST_S) + size / self.rate
                await asyncio.sleep(self._link_free_at - now)
            self.sent[path] += size

        response.before_piece = before_piece
        return response


def _route(request: Request) -> list[str]:
    """Return the repository, the kind of request, the revision and the path."""
    if route := _ROUTE.fullmatch(request.path):
        return [unquote(part) for part in route.groups()]
    info = _INFO.fullmatch(request.path)
    return [info[1] if info else "", "revision", "main", ""]


def _error(status: int, code: str, message: str) -> Response:
    return Response(status, {"X-Error-Code": code, "X-Error-Message": message})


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
