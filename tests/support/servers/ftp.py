"""A real FTP server as the origin of downloads: pyftpdlib, read-only, on loopback."""

import asyncio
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

    def respond(self, resp, *args, **kwargs):
        answer = super().respond
        if not resp.startswith("226"):
            return answer(resp, *args, **kwargs)
        self.ioloop.call_later(0.3, lambda: None if self._closed else answer(resp, *args, **kwargs))

port, folder = sys.argv[1:]
Handler.authorizer.add_anonymous(folder)
Handler.authorizer.add_user("ada", "right", folder)
Handler.auth_failed_timeout = 0
config_logging()
FTPServer(("127.0.0.1", int(port)), Handler).serve_forever()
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
async def origin(served: Path, work: Path) -> AsyncIterator[Ftp]:
    """Serve the folder `served` with pyftpdlib, logging to `work`. Skips the test if it is not installed."""
    if importlib.util.find_spec("pyftpdlib") is None:
        pytest.skip("no pyftpdlib: pip install pyftpdlib")
    port = ports.free_port()
    # Use a subprocess without warnings: pyftpdlib imports the deprecated asyncore, and warnings fail tests.
    args = [sys.executable, "-W", "ignore", "-c", _SERVER, str(port), str(served)]
    async with processes.running(args, work, name="ftp") as process:
        await process.wait_for_text(">>> starting FTP server")
        yield Ftp(served, port, process)
