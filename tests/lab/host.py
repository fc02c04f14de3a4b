"""Controls one host of a lab: its power, its network, and its node's API."""

import asyncio
import contextlib
import math
import signal
import socket
import sys
import tempfile
from collections.abc import AsyncIterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Literal, NamedTuple, Protocol

import aiohttp
import msgspec
from aiohttp import web

from ariacluster.protocol.routes import CLUSTER_ALLOW, CLUSTER_CONFIRM, DEFAULT_PORT, TOKENS
from tests.support.servers.origin import Origin
from tests.support.servers.serving import SocketRunner
from tests.support.waiting import guard

from .control import LabError
from .machine import NODE_MODULE

LIVEZ = "/livez"
_REQUEST_TIMEOUT_S = 15
_TAIL_BYTES = 3000


class Controller(Protocol):
    """The part of a lab that a host uses."""

    async def call(
        self, action: str, *, files: Sequence[int] = (), timeout: float | None = None, **words: object
    ) -> Any: ...
    async def take(self, action: str, **words: object) -> int: ...


class Ran(NamedTuple):
    """A finished command: its exit code and combined output."""

    code: int
    output: str


class Facts(msgspec.Struct, frozen=True):
    """The holder's view of a host. `pid`: the running node in our namespace, or 0. `code`: its last exit code."""

    name: str
    address: str | None
    ula: str | None
    files: Path
    running: bool
    paused: bool
    code: int | None
    pid: int = 0


class Refused(Exception):
    """The API answered with an error: `status`, and the problem document in `body`."""

    def __init__(self, what: str, status: int, body: Any) -> None:
        super().__init__(f"{what}: {status} {body}")
        self.status = status
        self.body = body


class Host:
    """A host. `facts` is refreshed by `Lab.look` and by every operation that changes it."""

    def __init__(self, control: Controller, facts: Facts) -> None:
        self._api_address = control
        self.facts = facts

    @property
    def name(self) -> str:
        """The host name, which is also the default node name."""
        return self.facts.name

    @property
    def address(self) -> str:
        """The IPv4 address, or else the unique local IPv6 address."""
        address = self.facts.address or self.facts.ula
        assert address, f"{self.name} has no address that is not link-local"
        return address

    @property
    def api(self) -> str:
        """HOST:PORT of its node, for `--join` and the like."""
        return f"{_bracketed(self.address)}:{DEFAULT_PORT}"

    @property
    def downloads(self) -> Path:
        """Its node's download folder, as this machine sees it."""
        return self.facts.files / "downloads"

    @property
    def data(self) -> Path:
        """Its node's data folder, as this machine sees it."""
        return self.facts.files / "data"

    @property
    def log(self) -> Path:
        """The log file of all runs of its node."""
        return self.facts.files / "log"

    def __repr__(self) -> str:
        return f"<{self.name} {self.facts.address or self.facts.ula}>"

    # -- power --------------------------------------------------------------------------------------------------

    async def start(self, *flags: str, module: str = NODE_MODULE, env: Mapping[str, str] | None = None) -> None:
        """Start this checkout's node like `ariacluster up FLAGS`. Doesn't wait for the API."""
        await self._api_address.call("start", host=self.name, module=module, flags=flags, environment=env or {})

    async def stop(self, timeout: float | None = None) -> int:
        """Send SIGTERM, resuming a paused node, and return the exit code: -9 if it had to be killed."""
        await self._api_address.call("signal", host=self.name, number=signal.SIGTERM)
        await self.resume()
        try:
            return int(await self._api_address.call("wait", host=self.name, timeout=timeout))
        except LabError:
            await self.kill()
            return -signal.SIGKILL

    async def kill(self) -> None:
        """Kill all processes, including aria2c. The kernel closes their connections.

        To simulate a power failure, call `Lab.cut` first.
        """
        await self._api_address.call("kill", host=self.name)

    async def pause(self) -> None:
        """Stop all processes with SIGSTOP. The kernel still accepts packets."""
        await self._api_address.call("pause", host=self.name)

    async def resume(self) -> None:
        """Continue after `pause`."""
        await self._api_address.call("resume", host=self.name)

    async def ended(self, timeout: float | None = None) -> int:
        """Wait for the node to exit and return its code. Raise LabError on timeout."""
        return int(await self._api_address.call("wait", host=self.name, timeout=timeout))

    async def wipe(self) -> None:
        """Stops the node, if it runs, and removes its data folder; downloads stay."""
        with contextlib.suppress(LabError):
            await self.stop()
        await self._api_address.call("wipe", host=self.name)

    async def exec(
        self, *command: str, files: Sequence[int] | None = None, env: Mapping[str, str] | None = None
    ) -> Ran:
        """Run a command on the host. If `files` gives its stdin, stdout and stderr, the returned output is empty."""
        if files is not None:
            code = await self._api_address.call(
                "exec", host=self.name, command=command, environment=env or {}, files=files, timeout=math.inf
            )
            return Ran(int(code), "")
        with tempfile.TemporaryFile() as nothing, tempfile.TemporaryFile() as output:
            ran = await self.exec(*command, files=[nothing.fileno(), output.fileno(), output.fileno()], env=env)
            output.seek(0)
            return Ran(ran.code, output.read().decode(errors="replace"))

    async def cli(self, *arguments: str) -> Ran:
        """Run a command of the CLI, with lines that are too long to be wrapped."""
        return await self.exec(sys.executable, "-m", "ariacluster", *arguments, env={"COLUMNS": "1000"})

    async def lock(self, password: str = "correct horse battery") -> str:
        """Lock the cluster with the CLI, and return its output."""
        (file := self.facts.files / "password").write_text(f"{password}\n")
        locked = await self.cli("cluster", "lock", "--yes", "--password-file", str(file))
        assert locked.code == 0, locked.output
        return locked.output

    async def allow(self, newcomer: Host) -> None:
        """Enter the code of another host's lone node, and return once that has joined."""
        await self.post(CLUSTER_ALLOW, {"code": (await newcomer.get(CLUSTER_ALLOW))["code"]})

    async def create_token(self, name: str = "tests") -> str:
        """Return a new admin token, for requests from other hosts."""
        return (await self.post(TOKENS, {"name": name, "scope": "admin"}))["token"]

    # -- network ------------------------------------------------------------------------------------------------

    async def shape(self, rate: str | Literal[0]) -> None:
        """Limit each direction to `rate` in tc syntax ("20mbit"). 0 removes the limit."""
        await self._api_address.call("shape", host=self.name, rate=str(rate))

    async def shape_uplink(self, origin: LanOrigin, rate: str) -> None:
        """Limit downloads from the origin to `rate`, and leave the LAN as fast as it is."""
        await self._api_address.call("shape_from", host=self.name, source=origin.host.address, rate=rate)

    async def link(self, up: bool) -> None:
        """Bring the interface up or down."""
        await self._api_address.call("link", host=self.name, up=up)

    async def readdress(self, address: str) -> None:
        """Change to another IPv4 or IPv6 address in the lab's subnet, as DHCP might."""
        await self._api_address.call("address", host=self.name, address=address)
        key = "ula" if ":" in address else "address"
        self.facts = msgspec.structs.replace(self.facts, **{key: address})

    async def socket(self, kind: Literal["tcp", "udp"] = "tcp", *, ipv6: bool = False) -> socket.socket:
        """Return a socket in the host's namespace. The caller closes it."""
        made = socket.socket(fileno=await self._api_address.take("socket", host=self.name, kind=kind, ipv6=ipv6))
        made.setblocking(False)
        return made

    # -- its node -----------------------------------------------------------------------------------------------

    async def get(self, path: str) -> Any:
        """Return the node's JSON response. Raise `Refused` for an API error, aiohttp.ClientError if unreachable."""
        return await self.request("GET", path)

    async def post(self, path: str, body: Any = None) -> Any:
        """Like `get`."""
        return await self.request("POST", path, body)

    async def request(self, method: str, path: str, body: Any = None) -> Any:
        """Like `get`. If the node asks whether all members are the user's, the answer is yes."""
        status, answer = await self.call(method, path, body)
        if status == 409 and answer["code"] == "unconfirmed_nodes":
            await self.confirm_nodes()
            status, answer = await self.call(method, path, body)
        if status >= 400:
            raise Refused(f"{method} {path} on {self.name}", status, answer)
        return answer

    async def confirm_nodes(self) -> None:
        """Answer that all members are the user's."""
        unconfirmed = (await self.get(CLUSTER_ALLOW))["unconfirmed"]
        await self.post(CLUSTER_CONFIRM, {"nodes": [node["id"] for node in unconfirmed]})

    async def call(
        self, method: str, path: str, body: Any = None, *, of: Host | None = None, tls: bool = False
    ) -> tuple[int, Any]:
        """Return the status and JSON of a request from this host to its own node, or to the node of the host `of`."""
        async with (
            self.session(of, tls=tls) as session,
            session.request(method, path, json=body) as response,
        ):
            return response.status, await response.json(content_type=None)

    @contextlib.asynccontextmanager
    async def session(self, of: Host | None = None, *, tls: bool = False) -> AsyncIterator[aiohttp.ClientSession]:
        """Open a session for one connection from this host to its own or another node's API. `tls`: as a node that joins."""
        where = of.address if of else "127.0.0.1"
        ready = [await self.socket("tcp", ipv6=":" in where)]

        def take_socket(_: object) -> socket.socket:
            if not ready:  # aiohttp repeats a GET whose connection has broken
                raise ConnectionResetError("the only connection of this session has ended")
            return ready.pop()

        connector = aiohttp.TCPConnector(socket_factory=take_socket, limit=1, ssl=False)
        try:
            async with aiohttp.ClientSession(
                f"{'https' if tls else 'http'}://{_bracketed(where)}:{DEFAULT_PORT}",
                connector=connector,
                headers=None if of else await self._as_owner(),
                timeout=aiohttp.ClientTimeout(guard(_REQUEST_TIMEOUT_S)),
            ) as session:
                yield session
        finally:
            for left in ready:
                left.close()

    async def _as_owner(self) -> dict[str, str]:
        """Return the headers with which this host uses its own node, even if that is locked."""
        try:
            return {
                "Authorization": f"Bearer {(await asyncio.to_thread((self.data / 'owner-token').read_text)).strip()}"
            }
        except FileNotFoundError:
            return {}

    async def alive(self) -> bool:
        """Return whether the node's API responds."""
        try:
            return (await self.call("GET", LIVEZ))[0] == 200
        except aiohttp.ClientError, TimeoutError, ValueError:
            return False

    async def status(self) -> Any:
        """`GET /status`; None while its node belongs to no cluster or does not answer."""
        try:
            status, body = await self.call("GET", "/status")
        except aiohttp.ClientError, TimeoutError, ValueError:
            return None
        return body if status == 200 else None

    async def log_text(self) -> str:
        """Return the whole log."""
        return await asyncio.to_thread(self.log.read_text, errors="replace") if self.log.exists() else ""

    async def log_tail(self) -> str:
        """Return the end of the log with a heading, for failure messages."""
        return f"--- {self.name} ---\n{(await self.log_text())[-_TAIL_BYTES:]}"


def _bracketed(address: str) -> str:
    return f"[{address}]" if ":" in address else address


_ORIGIN_PORT = 8800
_SEND_BUFFER = 32 * 1024  # buffered data of an aborted response counts as served


class LanOrigin(Origin):
    """The test web server on a host, made by `Lab.origin`. It runs in the test process; only its socket is on the host.

    `served` counts the body bytes by path; `url("/bytes/SIZE/NAME", rate=N)` and the like."""

    def __init__(self, host: Host, listener: socket.socket) -> None:
        super().__init__()
        self.host = host
        self._listener = listener

    def url(self, path: str, **options: int | float | str) -> str:
        """Return the URL for the other hosts."""
        address = f"[{self.host.address}]" if ":" in self.host.address else self.host.address
        return super().url(path, **options).replace("127.0.0.1", address, 1)

    def abort_connections(self) -> None:
        """Close all connections, including those with a dead peer, which would never drain."""
        if self._runner is not None and self._runner.server is not None:
            for connection in self._runner.server.connections:
                if connection.transport is not None:
                    connection.transport.abort()

    async def shut(self) -> None:
        self.abort_connections()
        await super().shut()

    async def open(self, port: int = 0) -> None:
        """Start listening. It can't be reopened after `shut`."""
        app = web.Application()
        app.router.add_get("/{path:.*}", self._answer)
        runner = SocketRunner(app, access_log=None, shutdown_timeout=0.1)
        self._listener.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, _SEND_BUFFER)
        self._listener.bind((self.host.address, port or _ORIGIN_PORT))
        self._port = self._listener.getsockname()[1]
        await runner.listen(self._listener)
        self._runner = runner
