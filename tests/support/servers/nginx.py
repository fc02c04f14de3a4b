"""nginx on loopback as the origin of downloads, with one location per server behavior."""

import asyncio
import os
import re
import shutil
import subprocess
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Literal
from urllib.parse import quote, unquote

import msgspec
import pytest

from tests.support import ports, processes
from tests.support.servers.certificates import own_certificate
from tests.support.waiting import guard

USER, PASSWORD = "ada", "lovelace"  # for /auth/
RETRY_AFTER_S = 1  # sent by /busy/
DEFAULT_SLOW = 500_000  # default bytes/s per connection at /slow/

Place = Literal["files", "noranges", "slow", "auth", "busy", "secret", "gone", "signed", "signed-always"]

_CONF = r"""
daemon off;
master_process off;
pid "{work}/nginx.pid";
error_log "{work}/error.log" info;
events {{ worker_connections 4096; }}
http {{
    client_body_temp_path "{work}/tmp-body";
    proxy_temp_path "{work}/tmp-proxy";
    fastcgi_temp_path "{work}/tmp-fastcgi";
    uwsgi_temp_path "{work}/tmp-uwsgi";
    scgi_temp_path "{work}/tmp-scgi";
    default_type application/octet-stream;
    sendfile on;
    # Unbuffered: a line is in the file as soon as its request has ended.
    log_format served "$status $body_bytes_sent $http_range|$request_uri";
    access_log "{work}/access.log" served;
    map $arg_rate $rate {{ default {slow}; "~^[0-9]+$" $arg_rate; }}
    # A signed address is valid only for the range that was asked for. /signed/ allows all ranges if there was none, as
    # Hugging Face does.
    map $http_range $signature {{ "" any; default $http_range; }}
    map "$arg_range|$http_range" $is_forged {{ "~^any\|" 0; "~^(.*)\|\1$" 0; default 1; }}
    server {{
        # A small send buffer: what a cut connection had not yet taken is hardly counted as sent.
        listen 127.0.0.1:{port} sndbuf=128k;
        {tls}
        location /files/ {{ alias "{served}/"; autoindex on; }}
        location /noranges/ {{ alias "{served}/"; max_ranges 0; }}
        location /slow/ {{ alias "{served}/"; limit_rate $rate; }}
        location /auth/ {{ alias "{served}/"; auth_basic "test"; auth_basic_user_file "{work}/passwords"; }}
        location /busy/ {{ add_header Retry-After {retry_after} always; return 503; }}
        location /secret/ {{ return 403; }}
        location /gone/ {{ return 410; }}
        location ~ ^/signed/(?<file>.*) {{
            return 302 $scheme://127.0.0.1:$server_port/cdn/$file?rate=$rate&range=$signature;
        }}
        location ~ ^/signed-always/(?<file>.*) {{
            return 302 $scheme://127.0.0.1:$server_port/cdn/$file?rate=$rate&range=$http_range;
        }}
        location /cdn/ {{ alias "{served}/"; limit_rate $rate; if ($is_forged) {{ return 403; }} }}
    }}
}}
"""
_TLS = """
        listen 127.0.0.1:{port} ssl;
        ssl_protocols TLSv1.2 TLSv1.3;
        ssl_certificate "{work}/server.pem";
        ssl_certificate_key "{work}/server.key";
"""
_LINE = re.compile(r"(?P<status>\d{3}) (?P<sent>\d+) (?P<range>[^|]*)\|(?P<target>.*)")


class Hit(msgspec.Struct, frozen=True):
    """A finished request: unquoted `path` without query, `sent` body bytes, and the `range` header or "-"."""

    path: str
    status: int
    sent: int
    range: str


class Nginx:
    """One server, created by `origin`. Use `stop` and `start` to simulate an outage.

    With `tls`, its links are HTTPS links to localhost, and clients must trust the file `certificate`.
    """

    def __init__(self, served: Path, work: Path, *, tls: bool = False) -> None:
        self.port = ports.free_port()
        self.certificate = work / "server.pem"
        self._tls_port = ports.free_port() if tls else None
        self.served = served
        self._work = work
        self._process: processes.Process | None = None

    @property
    def process(self) -> processes.Process:
        """The server process. Pause it to simulate a hang."""
        assert self._process is not None, "the origin is stopped: call start first"
        return self._process

    def url(self, name: str, place: Place = "files", *, rate: int | None = None) -> str:
        """Return the URL of `name` in the served folder. `rate` is in bytes/s per connection, for /slow/ and signed links."""
        assert rate is None or place in ("slow", "signed", "signed-always"), f"/{place}/ has no rate"
        server = f"https://localhost:{self._tls_port}" if self._tls_port else f"http://127.0.0.1:{self.port}"
        return f"{server}/{place}/{quote(name)}" + (f"?rate={rate}" if rate is not None else "")

    async def start(self) -> None:
        """Start the server and wait until it responds."""
        program = await asyncio.to_thread(find_program)
        await asyncio.to_thread(self._write_conf)
        self._process = await processes.start(
            [program, "-e", self._work / "error.log", "-p", self._work, "-c", self._work / "nginx.conf"],
            self._work,
            name="nginx",
        )
        await self._process.wait_until(lambda: ports.listens(self.port), "nginx answers")

    async def stop(self) -> None:
        """Stop the server and close all connections."""
        if self._process is not None:
            await self._process.stop()
            self._process = None

    async def hits(self, path: str | None = None) -> list[Hit]:
        """Return the finished requests in order, for all paths or for one such as "/files/NAME".

        A request is logged shortly after its last byte, so wait with `until`.
        """
        text = await asyncio.to_thread(self._log)
        return [hit for line in text.splitlines() if (hit := _hit(line)) and path in (None, hit.path)]

    async def bytes_sent(self, path: str) -> int:
        """Return the body bytes of all finished requests to "/files/NAME".

        An aborted request also counts the socket buffers: some 100 kB more than the client read.
        """
        return sum(hit.sent for hit in await self.hits(path))

    def _log(self) -> str:
        log = self._work / "access.log"
        return log.read_text() if log.exists() else ""

    def _write_conf(self) -> None:
        self._work.mkdir(parents=True, exist_ok=True)
        (self._work / "passwords").write_text(f"{USER}:{{PLAIN}}{PASSWORD}\n")
        if self._tls_port and not self.certificate.exists():
            own_certificate(self.certificate, "localhost")
        tls = _TLS.format(work=self._work, port=self._tls_port) if self._tls_port else ""
        (self._work / "nginx.conf").write_text(
            _CONF.format(
                work=self._work,
                served=self.served,
                port=self.port,
                slow=DEFAULT_SLOW,
                retry_after=RETRY_AFTER_S,
                tls=tls,
            )
        )


@asynccontextmanager
async def origin(served: Path, work: Path, *, tls: bool = False) -> AsyncIterator[Nginx]:
    """Serve the folder `served`, with configuration and logs in `work`. Skips the test if nginx is missing."""
    server = Nginx(served, work, tls=tls)
    try:
        await server.start()
        yield server
    finally:
        await server.stop()


def _hit(line: str) -> Hit | None:
    if match := _LINE.fullmatch(line):
        path = unquote(match["target"].partition("?")[0])
        return Hit(path, int(match["status"]), int(match["sent"]), match["range"])
    return None  # a line that is being written


def find_program() -> str:
    """Return the path of nginx, installing it if allowed. Otherwise skip the test."""
    search = os.pathsep.join([os.environ.get("PATH", ""), "/usr/sbin", "/usr/local/sbin"])
    if found := shutil.which("nginx", path=search):
        return found
    if os.geteuid() == 0 and (apt := shutil.which("apt-get")):
        # RUNLEVEL=1 keeps the package from starting a system-wide server on port 80.
        quiet = {**os.environ, "DEBIAN_FRONTEND": "noninteractive", "RUNLEVEL": "1"}
        for words in (["update"], ["install", "-y", "--no-install-recommends", "nginx-light"]):
            subprocess.run([apt, *words], env=quiet, capture_output=True, check=False, timeout=guard(100))
        if found := shutil.which("nginx", path=search):
            return found
    pytest.skip("no nginx on this machine: apt-get install nginx-light")
