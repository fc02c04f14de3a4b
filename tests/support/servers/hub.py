"""An imitation of Hugging Face for programs that read: its API, a CDN with signed links, and its registry for Ollama."""

import asyncio
import hashlib
import json
import re
import secrets
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Any, NamedTuple
from urllib.parse import parse_qs, quote, unquote, urlencode

from tests.support.servers import hub_registry
from tests.support.servers.hub_commits import Commit
from tests.support.servers.scripted import Request, Response, Server, file, redirect, scripted

TOKEN = "Bearer hf_secret"
"""Belongs to the account `owner`, which owns all repositories."""
OTHER_TOKEN = "Bearer hf_other"
"""Belongs to the account `other`, which may not read a gated or private repository."""
XET_CREDENTIAL = "xet_credential"

_ACCOUNTS = {TOKEN: "owner", OTHER_TOKEN: "other"}
_RESOLVE = re.compile(r"/.+?/resolve/[^/]+/(.*)")
_GATED_KINDS = {"resolve", "resolve-cache", "raw", "auth-check", "commits", "paths-info", "xet-read-token"}
"""Everybody may ask the other questions about a gated repository."""
_BURST_S = 0.05
"""The link catches up on so much lost time, because `asyncio.sleep` always takes a little longer than it should."""


class _Route(NamedTuple):
    kind: str
    """The part after the name of the repository, such as `tree`."""
    revision: str
    """In the registry, it is a tag or a digest."""
    path: str


class _SignedLink(NamedTuple):
    path: str
    body: bytes
    range: str | None
    """The only range for which it works."""


class Hub:
    """A repository, made by `hub` or `add`. Files of at least `MIN_LFS_BYTES` are large: they come from the CDN."""

    site: Server
    cdn: Server

    def __init__(self, repository: str) -> None:
        self.repository = repository
        """`[datasets/]ORG/NAME`."""
        self.former_name = ""
        """Requests for this repository are redirected, as after a renaming."""
        self.is_gated = False
        """Files need `TOKEN`."""
        self.is_private = False
        """Without `TOKEN`, the repository seems not to exist."""
        self.has_resolve_cache = False
        """Small files are redirected to `/api/resolve-cache`, as on the real hub."""
        self.page_entries = 3
        self.page_delay_s = 0.0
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
        self._commits: dict[str, Commit] = {}
        self._branches: dict[str, Commit] = {}
        self._tags: dict[str, Commit] = {}
        self._repositories = [self]
        """All that are on this server."""
        self._signed: dict[str, _SignedLink] = {}
        self._hold: tuple[int, asyncio.Event] | None = None
        self._link_free_at = 0.0

    def commit(self, files: dict[str, bytes], branch: str = "main") -> str:
        """Give the branch exactly these files, and return the id of the commit."""
        sha = hashlib.sha1(f"{self.repository} {len(self._commits)}".encode()).hexdigest()
        self._commits[sha] = self._branches[branch] = Commit(sha, files, self._branches.get(branch))
        return sha

    def tag(self, name: str, branch: str = "main") -> None:
        self._tags[name] = self._branches[branch]

    def sha(self, revision: str = "main") -> str:
        return self._revisions[revision].sha

    def add(self, repository: str, files: dict[str, bytes]) -> Hub:
        """Serve a further repository. It has its own attributes, but only those of the first take the server offline."""
        added = Hub(repository)
        added.commit(files)
        added.site, added.cdn = self.site, self.cdn
        self._repositories.append(added)
        return added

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
        routes = (_RESOLVE.fullmatch(request.path) for request in self.site.requests)
        return sorted(unquote(route[1]) for route in routes if route)

    def answer(self, request: Request) -> Response:
        if self.is_offline or self.is_silent:
            return self._no_answer()
        # An endpoint that ends with a slash gives paths that begin with two.
        path = "/" + request.target.partition("?")[0].lstrip("/")
        if path == "/api/whoami-v2":
            return _whoami(request)
        if path == "/api/models":
            return _json(
                [other._info(other._branches["main"]) for other in self._repositories if other._is_listed(request)]
            )
        for other in self._repositories:
            if route := _route(path, other.repository):
                return other._answer_route(request, route)
            if other.former_name and _route(path, other.former_name):
                old, new = (name.removeprefix("datasets/") for name in (other.former_name, other.repository))
                return _relative_redirect(request.target.replace(f"/{old}", f"/{new}", 1))
        return _no_repository(request)

    def deliver(self, request: Request) -> Response:
        if self.is_offline or self.is_silent:
            return self._no_answer()
        for other in self._repositories:
            if link := other._signed.get(request.query["Signature"]):
                return other._deliver_link(request, link)
        return Response(403)

    @property
    def _revisions(self) -> dict[str, Commit]:
        return self._commits | self._tags | self._branches

    def _no_answer(self) -> Response:
        return Response(head=b"\r\n", cut_when=asyncio.Event() if self.is_silent else None)

    def _is_listed(self, request: Request) -> bool:
        author = self.repository.partition("/")[0]
        if author == "datasets" or (self.is_private and not _is_owner(request)):
            return False
        return request.query.get("author", author) == author

    def _answer_route(self, request: Request, route: _Route) -> Response:
        if route.kind in ("manifests", "blobs"):
            return self._registry(request, route)
        if refusal := self._refusal(request, route.kind):
            return refusal
        if route.kind == "user-access-request":
            return _access_requests(request)
        if not (commit := self._revisions.get(route.revision)):
            return _error(404, "RevisionNotFound", "Invalid rev id")
        answers: dict[str, Callable[[], Response]] = {
            "revision": lambda: _json(self._info(commit)),
            "auth-check": lambda: Response(200, body=b"OK"),
            "refs": self._refs,
            "commits": lambda: self._page(request, commit.history(), dict),
            "tree": lambda: self._tree(request, commit, route.path),
            "paths-info": lambda: self._paths_info(request, commit),
            "xet-read-token": self._xet_token,
            "resolve": lambda: self._file(request, commit, route),
            "resolve-cache": lambda: self._file(request, commit, route),
            "raw": lambda: self._file(request, commit, route),
        }
        methods = ["POST"] if route.kind == "paths-info" else ["GET", "HEAD"]
        if route.kind not in answers or request.method not in methods:
            return _json({"error": "Sorry, we can't find the page you are looking for."}, 404)
        return answers[route.kind]()

    def _refusal(self, request: Request, kind: str) -> Response | None:
        if self.is_private and not _is_owner(request):
            return _no_repository(request)
        if kind in self.limited:
            self.limited.remove(kind)
            return Response(429, {"RateLimit": '"api";r=0;t=1'})
        if self.is_gated and kind in _GATED_KINDS and not _is_owner(request):
            status = 403 if "Authorization" in request.headers else 401
            return _error(status, "GatedRepo", "Access to this model is restricted.")
        return None

    def _info(self, commit: Commit) -> dict[str, Any]:
        return {
            "id": self.repository.removeprefix("datasets/"),
            "sha": commit.sha,
            "lastModified": commit.summary["date"],
            "private": self.is_private,
            "downloads": 0,
            "likes": 0,
            "tags": [],
            "gated": self.is_gated and "manual",
            "siblings": [{"rfilename": path} for path in sorted(commit.files)],
        }

    def _refs(self) -> Response:
        def described(refs: dict[str, Commit], prefix: str) -> list[dict[str, str]]:
            return [{"name": name, "ref": prefix + name, "targetCommit": commit.sha} for name, commit in refs.items()]

        branches, tags = described(self._branches, "refs/heads/"), described(self._tags, "refs/tags/")
        return _json({"branches": branches, "tags": tags, "converts": []})

    def _xet_token(self) -> Response:
        response = _json({"casUrl": self.cdn.url, "accessToken": XET_CREDENTIAL, "exp": 2**32})
        response.headers |= {"X-Xet-Cas-Url": self.cdn.url, "X-Xet-Access-Token": XET_CREDENTIAL}
        return response

    def _tree(self, request: Request, commit: Commit, folder: str) -> Response:
        paths = commit.listing(folder.rstrip("/"), _is_true(request.query.get("recursive")))
        if not paths:
            return _error(404, "EntryNotFound", "Entry not found")
        return self._page(request, paths, lambda path: self._item(commit, path, _is_true(request.query.get("expand"))))

    def _page(self, request: Request, entries: list[Any], describe: Callable[[Any], dict[str, Any]]) -> Response:
        start = int(request.query.get("cursor", 0))
        stop = start + self.page_entries
        response = _json([describe(entry) for entry in entries[start:stop]])
        response.delay_s = self.page_delay_s
        if stop < len(entries):
            path, query = request.target.partition("?")[0], urlencode({**request.query, "cursor": stop})
            response.headers["Link"] = f'<http://{request.headers["Host"]}{path}?{query}>; rel="next"'
        return response

    def _paths_info(self, request: Request, commit: Commit) -> Response:
        if request.headers.get("Content-Type", "").startswith("application/json"):
            fields = json.loads(request.body)
            paths, expand = fields["paths"], fields.get("expand")
        else:
            form = parse_qs(request.body.decode())
            paths, expand = form.get("paths", []), form.get("expand", [""])[0]
        return _json([self._item(commit, path, _is_true(expand)) for path in paths if path in commit.items])

    def _item(self, commit: Commit, path: str, is_expanded: bool = False) -> dict[str, Any]:
        item = dict(commit.items[path])
        if self.has_xet and "lfs" in item:
            item["xetHash"] = item["lfs"]["oid"][::-1]
        if is_expanded:
            item["lastCommit"] = commit.summary
        return item

    def _file(self, request: Request, commit: Commit, route: _Route) -> Response:
        if route.path in self.replies:
            return self._metered(route.path, self.replies[route.path])
        if route.path in commit.files:
            response = self._existing_file(request, commit, route)
        else:
            response = _error(404, "EntryNotFound", "Entry not found")
        response.headers["X-Repo-Commit"] = commit.sha
        return response

    def _existing_file(self, request: Request, commit: Commit, route: _Route) -> Response:
        item = self._item(commit, route.path)
        etag = f'"{item["oid"]}"'
        if route.kind == "resolve" and "lfs" in item:
            return self._redirect_to_cdn(request, commit, item)
        if route.kind == "resolve" and self.has_resolve_cache:
            cached = f"/api/resolve-cache/{_api_name(self.repository)}/{commit.sha}/{quote(route.path)}"
            response = _relative_redirect(f"{cached}?{urlencode({'etag': etag})}")
            response.headers["X-Linked-Etag"] = etag
            return response
        response = file(request, commit.in_git(route.path), {"ETag": etag})
        return response if "lfs" in item else self._metered(route.path, response)

    def _redirect_to_cdn(self, request: Request, commit: Commit, item: dict[str, Any]) -> Response:
        body = commit.files[item["path"]]
        response = redirect(self._sign(_SignedLink(item["path"], body, request.headers.get("Range"))))
        response.headers |= {"X-Linked-Etag": f'"{item["lfs"]["oid"]}"', "X-Linked-Size": str(len(body))}
        if "xetHash" in item:
            token_url = f"{self.site.url}/api/{_api_name(self.repository)}/xet-read-token/{commit.sha}"
            response.headers |= {"X-Xet-Hash": item["xetHash"], "Link": f'<{token_url}>; rel="xet-auth"'}
        return response

    def _registry(self, request: Request, route: _Route) -> Response:
        if (self.is_gated or self.is_private) and not _is_owner(request):
            return _json({"error": "Invalid username or password."}, 401)
        commit = self._branches["main"]
        if route.kind == "manifests":
            if not (path := hub_registry.gguf_with_tag(commit, route.revision)):
                return _json({"error": "The specified tag is not available in the repository."}, 400)
            response = _json(hub_registry.manifest(commit, path))
            response.headers["Content-Type"] = hub_registry.MANIFEST_TYPE
            return response
        if not (blob := hub_registry.blobs(commit).get(route.revision)):
            return _json({"error": "Blob not found"}, 404)
        name, body = blob
        if request.method == "HEAD":
            return Response(200, body=body)
        return redirect(self._sign(_SignedLink(name, body, None)), 307)

    def _sign(self, link: _SignedLink) -> str:
        signature = secrets.token_hex(8)
        self._signed[signature] = link
        return f"{self.cdn.url}/blob?Signature={signature}"

    def _deliver_link(self, request: Request, link: _SignedLink) -> Response:
        if link.range not in (None, request.headers.get("Range")):
            return Response(403)
        response = self._metered(link.path, file(request, link.body))
        if self.cuts and request.method == "GET":
            response.cut = self.cuts.pop()
            self._signed.clear()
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


def _api_name(repository: str) -> str:
    return repository if repository.startswith("datasets/") else f"models/{repository}"


def _route(path: str, repository: str) -> _Route | None:
    """Return the request that a path makes of this repository, if it makes one."""
    api_name = _api_name(repository)
    if path == f"/api/{api_name}":
        return _Route("revision", "main", "")
    path = path.replace(f"/api/resolve-cache/{api_name}/", f"/{repository}/resolve-cache/", 1)
    for prefix in f"/api/{api_name}/", f"/{repository}/", f"/v2/{repository}/":
        if path.startswith(prefix):
            kind, _, rest = path.removeprefix(prefix).partition("/")
            revision, _, inner_path = rest.partition("/")
            return _Route(kind, unquote(revision) or "main", unquote(inner_path))
    return None


def _is_owner(request: Request) -> bool:
    return request.headers.get("Authorization") == TOKEN


def _is_true(value: object) -> bool:
    return str(value).lower() in ("true", "1")


def _whoami(request: Request) -> Response:
    if not (name := _ACCOUNTS.get(request.headers.get("Authorization", ""))):
        return _json({"error": "Invalid username or password."}, 401)
    auth = {"type": "access_token", "accessToken": {"displayName": "laptop", "role": "read"}}
    return _json({"type": "user", "name": name, "email": f"{name}@example.com", "orgs": [], "auth": auth})


def _access_requests(request: Request) -> Response:
    if not _is_owner(request):
        return _json(
            {"error": "You have no access to these requests."}, 403 if "Authorization" in request.headers else 401
        )
    user = {"user": "other", "fullname": "Other", "email": "other@example.com"}
    return _json([{"user": user, "status": "pending", "timestamp": "2026-01-02T03:04:05.000Z"}])


def _no_repository(request: Request) -> Response:
    # The hub doesn't tell strangers whether a private repository exists.
    if "Authorization" in request.headers:
        return _error(404, "RepoNotFound", "Repository not found")
    return Response(401, {"X-Error-Message": "Invalid username or password."})


def _relative_redirect(target: str) -> Response:
    return Response(307, {"Location": target}, f"Temporary Redirect. Redirecting to {target}".encode())


def _json(value: object, status: int = 200) -> Response:
    return Response(status, {"Content-Type": "application/json"}, json.dumps(value).encode())


def _error(status: int, code: str, message: str) -> Response:
    return Response(status, {"X-Error-Code": code, "X-Error-Message": message})


@asynccontextmanager
async def hub(repository: str, files: dict[str, bytes], kind: type[Hub] = Hub) -> AsyncIterator[Hub]:
    """Serve a repository that has these files in `main`."""
    made = kind(repository)
    made.commit(files)
    async with scripted(made.answer) as made.site, scripted(made.deliver, "127.0.0.2") as made.cdn:
        yield made
