"""A real SFTP server on loopback: asyncssh, in a process of its own because it reads the disk on its event loop."""

import re
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import NamedTuple

from tests.support import ports, processes

_SERVER = """
import asyncio, hashlib, sys
import asyncssh

class Server(asyncssh.SSHServer):
    password_auth_supported = public_key_auth_supported = validate_public_key = lambda *_: True

    def validate_password(self, user, password):
        return (user, password) == ("ada", "right")

class Files(asyncssh.SFTPServer):
    def stat(self, path):
        if path.endswith(b"closed/."):
            raise asyncssh.SFTPPermissionDenied("Permission denied")
        return super().stat(path)

    async def scandir(self, path):
        while b"endless" in path:
            yield asyncssh.SFTPName(b"x" * 1000, b"x", asyncssh.SFTPAttrs(permissions=0o100644))
        async for name in super().scandir(path):
            yield name

async def main(port, folder):
    keys = [asyncssh.generate_private_key(kind) for kind in ("ssh-ed25519", "ecdsa-sha2-nistp256")]
    files = lambda channel: Files(channel, chroot=folder.encode())
    await asyncssh.listen("127.0.0.1", int(port), server_factory=Server, server_host_keys=keys, sftp_factory=files)
    print(f"sha-1={hashlib.sha1(keys[1].public_data).hexdigest()} ready", flush=True)
    await asyncio.Event().wait()

asyncio.run(main(*sys.argv[1:]))
"""


class Sftp(NamedTuple):
    """`host_key`: the value of `ssh-host-key-md`."""

    port: int
    host_key: str


@asynccontextmanager
async def origin(served: Path, work: Path) -> AsyncIterator[Sftp]:
    """Serve a folder to `ada:right`, and to anybody with any key. The listing of a folder named `endless` never ends, and
    one named `closed` can't be entered."""
    port = ports.free_port()
    async with processes.running([sys.executable, "-c", _SERVER, str(port), served], work, name="sftp") as process:
        await process.wait_for_text(" ready")
        yield Sftp(port, re.findall(r"sha-1=\w+", await process.text())[0])
