"""A real FTP server as the origin of downloads: pyftpdlib, read-only, on loopback. And a scripted one for faults."""

import asyncio
import contextlib
import importlib.util
import re
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from urllib.parse import quote

import pytest

from tests.support import ports, processes

LOGIN = "ada:right"
"""The one user besides `anonymous`."""

_SENT = re.compile(r"RETR (?P<path>.+) completed=(?P<completed>[01]) bytes=(?P<bytes>\d+) ")

# Delay the 226 (done) reply. If aria2c reads it together with the 125 (starting), it misses it and waits for its 60 s
# timeout. Without the delay, that happened to every third small file.
_SERVER = """
import sys
from pyftpdlib.authorizers import DummyAuthorizer
from pyftpdlib.handlers import FTPHandler
from pyftpdlib.log import config_logging
from pyftpdlib.servers import FTPServer

class Handler(FTPHandler):
    authorizer = DummyAuthorizer()
    has_sent_file = False

    def ftp_RETR(self, file):
        self.has_sent_file = True
        return super().ftp_RETR(file)

    def push(self, text):
        super().push(text.encode(errors="replace").decode())

    def respond(self, resp, *args, **kwargs):
        answer = super().respond
        if not (resp.startswith("226") and self.has_sent_file):
            return answer(resp, *args, **kwargs)
        self.ioloop.call_later(0.3, lambda: None if self._closed else answer(resp, *args, **kwargs))

host, port, folder, *unknown = sys.argv[1:]
Handler.proto_cmds = {name: rules for name, rules in Handler.proto_cmds.items() if name not in unknown}
Handler.encoding, Handler.unicode_errors = "utf8", "surrogateescape"
Handler.masquerade_address = "192.0.2.1"  # as behind NAT
Handler.authorizer.add_anonymous(folder)
Handler.authorizer.add_user("ada", "right", folder)
Handler.auth_failed_timeout = 0
config_logging()
FTPServer((host, int(port)), Handler).serve_forever()
"""


class Ftp:
    """One server on one port. Made by `origin`."""

    def __init__(self, served: Path, port: int, process: processes.Process) -> None:
        self.served = served
        self.port = port
        self.process = process

    def url(self, name: str) -> str:
        """Return the URL of `name` in the served folder."""
        return f"ftp://127.0.0.1:{self.port}/{quote(name)}"

    async def bytes_sent(self, name: str) -> int:
        """Return the bytes sent in finished or aborted transfers of `name`. The log lags, so wait with `until`."""
        path = str(await asyncio.to_thread(self.served.resolve) / name)
        sent = _SENT.finditer(await self.process.text())
        return sum(int(match["bytes"]) for match in sent if match["path"] == path)


@asynccontextmanager
async def origin(
    served: Path, work: Path, *, host: str = "127.0.0.1", unknown_commands: tuple[str, ...] = ()
) -> AsyncIterator[Ftp]:
    """Serve the folder `served` with pyftpdlib, logging to `work`. Skips the test if it is not installed."""
    if importlib.util.find_spec("pyftpdlib") is None:
        pytest.skip("no pyftpdlib: pip install pyftpdlib")
    port = ports.free_port()
    # Use a subprocess without warnings: pyftpdlib imports the deprecated asyncore, and warnings fail tests.
    args = [sys.executable, "-W", "ignore", "-c", _SERVER, host, str(port), str(served), *unknown_commands]
    async with processes.running(args, work, name="ftp") as process:
        await process.wait_for_text(">>> starting FTP server")
        yield Ftp(served, port, process)


class Scripted:
    """Serves `body` at every path. Made by `scripted`.

    `replies`: replace the usual ones, by command; the greeting has none. `replacement`: the next transfer breaks off at half,
    and then this is the body. `stalls`: the next transfer stays silent at half, until the client hangs up. `offsets`: where
    each transfer began. `max_clients`: further logins are refused.
    """

    def __init__(self, body: bytes) -> None:
        self.url = ""
        self.body, self.year = body, 2020
        self.replies: dict[str, str] = {}
        self.replacement: bytes | None = None
        self.stalls = False
        self.offsets: list[int] = []
        self.max_clients = 100
        self.handlers: set[asyncio.Task[None]] = set()
        self._clients: set[asyncio.StreamWriter] = set()

    def replace(self, body: bytes) -> None:
        self.body, self.year = body, self.year + 1

    def accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.handlers.add(asyncio.create_task(self._serve(reader, writer)))

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        accepted: asyncio.Queue[tuple[asyncio.StreamReader, asyncio.StreamWriter]] = asyncio.Queue()
        has_ended = False

        def accept_data(client: asyncio.StreamReader, data: asyncio.StreamWriter) -> None:
            if has_ended:  # asyncio reports a connection a few steps after it has accepted it.
                data.close()
            else:
                accepted.put_nowait((client, data))

        passive = await asyncio.start_server(accept_data, "127.0.0.1", 0)
        high, low = divmod(passive.sockets[0].getsockname()[1], 256)
        verb, offset = "", 0
        with contextlib.closing(passive), contextlib.closing(writer), contextlib.suppress(OSError):
            try:
                while True:
                    if verb == "PASS" and len(self._clients) < self.max_clients:
                        self._clients.add(writer)
                    usual = {
                        "": "220-Welcome\r\n230 files\r\n220 Ready", "USER": "331 Password", "TYPE": "200 OK", "PWD": '257 "/"',
                        "PASS": "230 OK" if writer in self._clients else "530 No", "CWD": "250 OK", "REST": "350 OK",
                        "SIZE": f"213 {len(self.body)}", "MDTM": f"213 {self.year}0101000000", "RETR": "150 OK",
                        "PASV": f"227 Passive (10,0,0,1,{high},{low})",
                    }  # fmt: skip
                    reply = (usual | self.replies).get(verb, "500 Unknown")
                    writer.write(f"{reply}\r\n".encode())
                    if reply.startswith("150"):
                        has_failed = await self._send(*await accepted.get(), offset)
                        writer.write(b"451 Read error\r\n" if has_failed else b"226 Done\r\n")
                    if not (line := await reader.readline()):
                        return
                    verb, _, argument = line.decode().strip().partition(" ")
                    offset = int(argument) if verb == "REST" else offset
            finally:
                has_ended = True
                self._clients.discard(writer)
                while not accepted.empty():
                    accepted.get_nowait()[1].close()

    async def _send(self, client: asyncio.StreamReader, data: asyncio.StreamWriter, offset: int) -> bool:
        """Return whether the transfer has broken off."""
        self.offsets.append(offset)
        body, replacement, self.replacement = self.body, self.replacement, None
        stalls, self.stalls = self.stalls, False
        is_cut = stalls or replacement is not None
        data.write(body[offset : len(body) // 2 if is_cut else None])
        if replacement:
            self.replace(replacement)
        try:
            with contextlib.closing(data):
                if stalls:
                    await client.read()
            await data.wait_closed()
        finally:
            if data.transport.get_write_buffer_size():
                data.transport.abort()
        return is_cut


@asynccontextmanager
async def scripted(body: bytes) -> AsyncIterator[Scripted]:
    """Run an FTP server on this event loop."""
    served = Scripted(body)
    with contextlib.closing(await asyncio.start_server(served.accept, "127.0.0.1", 0)) as server:
        served.url = f"ftp://127.0.0.1:{server.sockets[0].getsockname()[1]}/pub/a%20b/{id(served)}%C3%A9.bin"
        try:
            yield served
        finally:
            for handler in served.handlers:
                handler.cancel()
            await asyncio.gather(*served.handlers, return_exceptions=True)
