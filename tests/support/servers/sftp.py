"""A real SFTP server on loopback: asyncssh, in a process of its own because it reads the disk on its event loop."""

import asyncio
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
    public_key_auth_supported = validate_public_key = lambda *_: True

    def begin_auth(self, user):
        self.user = user
        return True

    def password_auth_supported(self):
        return self.user != "keys-only"

    def validate_password(self, user, password):
        print("got a password", flush=True)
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

async def main(port, control_port, folder):
    keys = [asyncssh.generate_private_key(kind) for kind in ("ssh-ed25519", "ecdsa-sha2-nistp256")]
    files = lambda channel: Files(channel, chroot=folder.encode())
    server = await asyncssh.listen("127.0.0.1", int(port), server_factory=Server, server_host_keys=keys, sftp_factory=files)
    orders = asyncio.Queue()
    await asyncio.start_server(lambda *streams: orders.put_nowait(streams), "127.0.0.1", int(control_port))
    print(f"sha-1={hashlib.sha1(keys[1].public_data).hexdigest()} ready", flush=True)
    while True:
        reader, writer = await orders.get()
        order = await reader.readline()
        keys = keys[:1] if order.strip() == b"drop" else [asyncssh.generate_private_key(key.get_algorithm()) for key in keys]
        server.update(server_host_keys=keys)
        writer.write(keys[-1].get_fingerprint().encode())
        writer.close()

asyncio.run(main(*sys.argv[1:]))
"""


class Sftp(NamedTuple):
    """`host_key`: the value of `ssh-host-key-md`."""

    port: int
    host_key: str
    control_port: int
    process: processes.Process

    async def change_keys(self, order: str = "replace") -> str:
        """Give the server new keys, or `drop` its ECDSA key. Return the fingerprint of the key that aria2 prefers now."""
        reader, writer = await asyncio.open_connection("127.0.0.1", self.control_port)
        writer.write(f"{order}\n".encode())
        fingerprint = await reader.read()
        writer.close()
        await writer.wait_closed()
        return fingerprint.decode()

    async def password_count(self) -> int:
        return (await self.process.text()).count("got a password")


@asynccontextmanager
async def origin(served: Path, work: Path) -> AsyncIterator[Sftp]:
    """Serve a folder to `ada:right`, and to anybody with any key. The listing of a folder named `endless` never ends, and
    one named `closed` can't be entered. The user `keys-only` can't log in with a password."""
    port = ports.free_port()
    control_port = ports.free_port()
    command = [sys.executable, "-c", _SERVER, str(port), str(control_port), str(served)]
    async with processes.running(command, work, name="sftp") as process:
        await process.wait_for_text(" ready")
        yield Sftp(port, re.findall(r"sha-1=\w+", await process.text())[0], control_port, process)
