"""A test web server with deterministic content, optional faults, and counters.

`/bytes/SIZE/NAME` serves SIZE bytes. Query options:

    rate=N          bytes per second and connection (`Origin.throttle` overrides it while it serves)
    link=N          bytes per second for all responses of the path together
    ranges=0        no Accept-Ranges, Range ignored
    fail=S&times=K  status S for the first K requests, for all without `times`
    delay=S         seconds before the response
    cut=N           close the connection after N bytes of each response
    disposition=F   Content-Disposition: attachment with that file name
    header=H        Content-Disposition: H as it is
    redirect=P      302 to the path P
    login=1         403 without the header X-Token
    cookies=1       each response sets one more cookie of 400 bytes; 400 for requests with more than 4 kB of them
    strict=S        status S for requests with an empty header
    parts=page      range requests get a web page, padded to the requested length
    parts=zeros     range requests get zeros, with the headers of the file
    parts=S         status S for range requests
    knock=1         without the cookie `knock`, a redirect that sets it
    quota=N         410 after N requests, including HEAD
    head=S          status S for HEAD requests
    chunked=1       no Content-Length; use it with ranges=0
    etag=each       another ETag in each response; `etag=` for none
    modified=T      Last-Modified: the date T, or `now`

Other paths serve the data from `put`, or 404. Counters and content depend only on the path, so the query can change between
two downloads of one file.
"""

import asyncio
import hashlib
import random
import re
import socket
import ssl
import zlib
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import asynccontextmanager, closing, suppress
from email.utils import formatdate
from itertools import count
from urllib.parse import quote, urlencode, urlsplit

from aiohttp import web

from tests.support.servers.serving import SocketRunner

# Prime, so that the content never repeats at a multiple of the piece size and a misplaced piece changes the hash.
_PERIOD = 1_048_583
_BLOCK = random.Random(2).randbytes(_PERIOD)
_TWICE = memoryview(_BLOCK + _BLOCK)

EXPIRED = "<!DOCTYPE html><html><body>This link has expired.</body></html>"

_CHUNK = 64 * 1024
_MAX_HEADER_BYTES = 64 * 1024  # browsers send more cookies than the 8 kB that aiohttp accepts by default
_TICK_S = 0.02  # the shortest pause between two slices of a throttled response
_LONGEST_PAUSE_S = 0.1  # each slice wakes the node and its aria2c, so a slow response has few of them

# Data in the send buffer of an aborted response is counted but never received, so keep the buffer small.
_SEND_BUFFER = 32 * 1024


def content(path: str, start: int, stop: int) -> Iterator[memoryview]:
    """The bytes [start, stop) of `/bytes/…`, in chunks."""
    shift = zlib.crc32(path.encode())
    while start < stop:
        at = (shift + start) % _PERIOD
        take = min(_CHUNK, stop - start)
        yield _TWICE[at : at + take]
        start += take


class Origin:
    """Created by `serving`. `served`, `requests` and `seen` (request headers) are keyed by path and may be cleared.

    HEAD requests are not counted.
    """

    def __init__(self, tls: ssl.SSLContext | None = None) -> None:
        self._tls = tls
        self.served: Counter[str] = Counter()
        """Body bytes written, by path."""
        self.served_to: defaultdict[str, Counter[str | None]] = defaultdict(Counter)
        """The same by path and by the client's address."""
        self.requests: Counter[str] = Counter()
        self.seen: defaultdict[str, list[Mapping[str, str]]] = defaultdict(list)
        self.requires_login = False
        """As `login=1`, for all paths."""
        self._port = 0
        self._documents: dict[str, tuple[bytes, str]] = {}
        self._replacements: dict[str, bytes] = {}
        self._expired: dict[str, str | None] = {}
        self._rates: dict[str, int | None] = {}
        self._link_free_at: defaultdict[str, float] = defaultdict(float)
        self._failed: Counter[str] = Counter()
        self._used: Counter[str] = Counter()
        self._etags = count()
        self._runner: web.AppRunner | None = None

    def url(self, path: str, **options: int | float | str) -> str:
        """Return the URL of `path`, with options from the module docstring as its query."""
        query = f"?{urlencode(options)}" if options else ""
        return f"http{'s' if self._tls else ''}://127.0.0.1:{self._port}{path}{query}"

    def put(self, path: str, body: bytes, content_type: str = "application/octet-stream") -> str:
        """Serve `body` at `path` and return its URL."""
        self._documents[path] = (body, content_type)
        return self.url(path)

    def put_folder(self, folder: str, files: Mapping[str, bytes]) -> str:
        """Serve the files below `folder`, which ends with a slash, with index pages. Return the folder's URL."""
        names = sorted({"".join(path.partition("/")[:2]) for path in files})
        for name in names:
            if name.endswith("/"):
                below = {path.removeprefix(name): body for path, body in files.items() if path.startswith(name)}
                self.put_folder(folder + name, below)
            else:
                self.put(folder + name, files[name])
        links = "".join(f'<a href="{quote(name)}">x</a>' for name in names)
        return self.put(folder, f"<title>Index of {folder}</title>{links}".encode(), "text/html")

    def replace_on_range_request(self, path: str, body: bytes) -> None:
        """Serve `body` at `path` from the next range request on."""
        self._replacements[path] = body

    def expire(self, path: str, *, to: str | None = None) -> None:
        """From now on a web page is served at `path`, with status 200; or a redirect to `to`."""
        self._expired[urlsplit(path).path] = to

    def throttle(self, path: str, rate: int | None) -> None:
        """Limit all responses, including running ones, to `rate` bytes per second per connection. None removes the limit."""
        self._rates[urlsplit(path).path] = rate

    def body(self, path: str) -> bytes:
        """Return the content at a path or URL."""
        path = urlsplit(path).path
        if path in self._documents:
            return self._documents[path][0]
        return b"".join(content(path, 0, _size(path)))

    def sha256(self, path: str) -> str:
        """Return the hex digest of the content at a path or URL. Takes about 0.5 s for 200 MB."""
        path = urlsplit(path).path
        digest = hashlib.sha256()
        chunks = [self._documents[path][0]] if path in self._documents else content(path, 0, _size(path))
        for chunk in chunks:
            digest.update(chunk)
        return digest.hexdigest()

    async def open(self, port: int = 0) -> None:
        """Listen on a free port, or after `shut` on the previous one."""
        app = web.Application()
        app.router.add_get("/{path:.*}", self._answer)
        runner = SocketRunner(app, access_log=None, shutdown_timeout=0.1, max_field_size=_MAX_HEADER_BYTES)
        listener = socket.socket()
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _SEND_BUFFER)
        listener.bind(("127.0.0.1", port or self._port))
        self._port = listener.getsockname()[1]
        await runner.listen(listener, self._tls)
        self._runner = runner

    async def shut(self) -> None:
        """Close all connections and refuse new ones. Idempotent."""
        if self._runner is not None:
            runner, self._runner = self._runner, None
            await runner.cleanup()

    def note(self, method: str, path: str, headers: Mapping[str, str]) -> None:
        """Record the start of a request, unless it is a HEAD."""
        if method != "HEAD":
            self.requests[path] += 1
            self.seen[path].append(headers)

    async def _answer(self, request: web.Request) -> web.StreamResponse:
        path, query = request.path, request.query
        self.note(request.method, path, request.headers)
        if path in self._replacements and "Range" in request.headers:
            self.put(path, self._replacements.pop(path))
        if "delay" in query:
            await asyncio.sleep(float(query["delay"]))
        if "head" in query and request.method == "HEAD":
            return web.Response(status=int(query["head"]))
        if (self.requires_login or "login" in query) and "X-Token" not in request.headers:
            return web.Response(status=403, text="log in")
        if quota := query.get("quota"):
            self._used[request.path_qs] += 1
            if self._used[request.path_qs] > int(quota):
                return web.Response(status=410, text="used")
        if "cookies" in query and len(request.headers.get("Cookie", "")) > 4096:
            return web.Response(status=400, text="Request Header Or Cookie Too Large")
        if "strict" in query and not all(request.headers.values()):
            return web.Response(status=int(query["strict"]), text="empty header")
        if "knock" in query and "knock" not in request.cookies:
            return web.Response(status=302, headers={"Location": request.path_qs, "Set-Cookie": "knock=1; Path=/"})
        if "redirect" in query:
            return web.Response(status=302, headers={"Location": query["redirect"]})
        if "fail" in query:
            self._failed[request.path_qs] += 1
            if self._failed[request.path_qs] <= int(query.get("times", 2**62)):
                return web.Response(status=int(query["fail"]), text="as asked")
        if path in self._expired:
            if to := self._expired[path]:
                return web.Response(status=302, headers={"Location": to})
            return web.Response(text=EXPIRED, content_type="text/html")
        try:
            size = len(self._documents[path][0]) if path in self._documents else _size(path)
        except ValueError:
            return web.Response(status=404, text="no such path")
        return await self._send(request, size)

    async def _send(self, request: web.Request, size: int) -> web.StreamResponse:
        path, query = request.path, request.query
        known = self._documents[path][0] if path in self._documents else path.encode()
        etag = f'"{zlib.crc32(known):08x}-{size}"'
        if "etag" in query:
            etag = f'"{next(self._etags)}"' if query["etag"] else ""
        response = web.StreamResponse(headers={"ETag": etag} if etag else {})
        if modified := query.get("modified"):
            response.headers["Last-Modified"] = formatdate(usegmt=True) if modified == "now" else modified
        start, stop = 0, size
        if query.get("ranges") != "0":
            response.headers["Accept-Ranges"] = "bytes"
            if request.headers.get("If-Range", etag) == etag and (wanted := _range(request, size)):
                start, stop = wanted
                if start >= size:
                    return web.Response(status=416, headers={"Content-Range": f"bytes */{size}"})
                response.set_status(206)
                response.headers["Content-Range"] = f"bytes {start}-{stop - 1}/{size}"
                if query.get("parts") == "page":
                    page = EXPIRED.ljust(stop - start)
                    return web.Response(status=206, headers=response.headers, text=page, content_type="text/html")
                if query.get("parts") == "zeros":
                    return web.Response(status=206, headers=response.headers, body=bytes(stop - start))
                if "parts" in query:
                    return web.Response(status=int(query["parts"]), text="one connection only")
        if "chunked" in query:
            response.enable_chunked_encoding()
        else:
            response.content_length = stop - start
        response.content_type = self._documents[path][1] if path in self._documents else "application/octet-stream"
        if "disposition" in query:
            response.headers["Content-Disposition"] = f'attachment; filename="{query["disposition"]}"'
        if "cookies" in query:
            response.headers["Set-Cookie"] = f"c{next(self._etags)}={'x' * 400}; Path=/"
        if "header" in query:
            response.headers["Content-Disposition"] = query["header"]
        with suppress(ConnectionError):  # the client has disconnected
            await response.prepare(request)
            if request.method != "HEAD":
                await self._write(request, response, start, stop)
        return response

    async def _write(self, request: web.Request, response: web.StreamResponse, start: int, stop: int) -> None:
        path, query = request.path, request.query
        cut = start + int(query["cut"]) if "cut" in query else stop
        while start < min(stop, cut):
            if path in self._documents and len(self._documents[path][0]) <= start:
                break  # `put` has replaced the file by a shorter one.
            rate = self._rates.get(path, int(query["rate"]) if "rate" in query else None)
            take = min(stop, cut) - start
            if rate is not None:
                take = min(take, max(1, int(rate * _LONGEST_PAUSE_S)), _CHUNK)
            if "link" in query:
                take, now = min(take, _CHUNK // 4), asyncio.get_running_loop().time()
                self._link_free_at[path] = max(self._link_free_at[path], now - _TICK_S) + take / int(query["link"])
                await asyncio.sleep(self._link_free_at[path] - now)
            for chunk in self._part(path, start, start + min(take, _CHUNK)):
                await response.write(chunk)
                self.served[path] += len(chunk)
                self.served_to[path][request.remote] += len(chunk)
                start += len(chunk)
            if rate is not None:
                await asyncio.sleep(max(_TICK_S, take / max(1, rate)))
        if start < stop and request.transport is not None:
            request.transport.abort()

    def _part(self, path: str, start: int, stop: int) -> Iterator[memoryview]:
        if path in self._documents:
            yield memoryview(self._documents[path][0])[start:stop]
        else:
            yield from content(path, start, stop)


@asynccontextmanager
async def serving(tls: ssl.SSLContext | None = None) -> AsyncIterator[Origin]:
    """An origin that listens on loopback until the block ends."""
    origin = Origin(tls)
    await origin.open()
    try:
        yield origin
    finally:
        await origin.shut()


@asynccontextmanager
async def responding(response: str) -> AsyncIterator[str]:
    """Yield the URL of a server that sends this text for every request, even if it is not valid HTTP."""

    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            await reader.readuntil(b"\r\n\r\n")
            writer.write(response.encode(errors="surrogateescape"))

    async with await asyncio.start_server(respond, "127.0.0.1", 0) as server:
        yield f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}/get"


def _size(path: str) -> int:
    found = re.fullmatch(r"/bytes/(\d+)/.+", path)
    if not found:
        raise ValueError(f"{path} is not /bytes/SIZE/NAME and was not put")
    return int(found[1])


def _range(request: web.Request, size: int) -> tuple[int, int] | None:
    """Return the requested range (RFC 9110, section 14) as [start, stop), or None if there isn't exactly one."""
    found = re.fullmatch(r"bytes=(\d*)-(\d*)", request.headers.get("Range", ""))
    if not found or not any(found.groups()):
        return None
    first, last = found.groups()
    if not first:
        return max(0, size - int(last)), size
    return int(first), min(size, int(last) + 1) if last else size
