"""An aria2c or a cluster, as a program sees it: ports, a secret and a folder."""

import itertools
import xmlrpc.client
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from tests.support.waiting import guard, until

Status = dict[str, Any]

SECRET = "q7Lw2Zr9xKm4TfB8yHn1"
TOKEN = f"token:{SECRET}"

also_with_shared_folder = pytest.mark.parametrize("setup", ["aria2c", "delivery", "shared_folder"], indirect=True)


class Server:
    """Sends each call to the next port, like a load balancer. An error in the answer fails the test."""

    def __init__(self, session: aiohttp.ClientSession, ports: Sequence[int], root: Path, subfolder: str) -> None:
        self._session = session
        self.ports = itertools.cycle(ports)
        self.root = root
        """The download folder on the program's machine."""
        self.folder = root / subfolder
        """A folder for this test, which doesn't exist yet."""

    async def call(self, method: str, *parameters: Any) -> Any:
        url = f"http://127.0.0.1:{next(self.ports)}/jsonrpc"
        async with self._session.post(url, json=json_request(method, *parameters)) as response:
            answer = await response.json(content_type=None)
        assert "result" in answer, (method, answer)
        return answer["result"]

    async def call_xml(self, method: str, *parameters: Any) -> Any:
        """Call over XML-RPC, from another container that knows the server as `aria2`."""
        port = next(self.ports)
        body = xmlrpc.client.dumps((TOKEN, *parameters), f"aria2.{method}")
        headers = {"Host": f"aria2:{port}", "Content-Type": "text/xml"}
        async with self._session.post(f"http://127.0.0.1:{port}/rpc", data=body, headers=headers) as response:
            assert response.status == 200, await response.text()
            return xmlrpc.client.loads(await response.text())[0][0]

    @asynccontextmanager
    async def connect(self, origin: str | None = None) -> AsyncIterator[Socket]:
        async with self._session.ws_connect(f"ws://127.0.0.1:{next(self.ports)}/jsonrpc", origin=origin) as connection:
            yield Socket(connection)

    async def status_when(self, gid: str, condition: Callable[[Status], object]) -> Status:
        status: Status = await poll(lambda: self.call("tellStatus", gid), condition)
        return status

    async def result(self, gid: str) -> Status:
        """Return the first status in which the download has stopped."""
        return await self.status_when(gid, has_stopped)

    async def local_path(self, reported: str) -> Path:
        """Translate a path below the default `dir`, as a remote path mapping does."""
        return self.root / Path(reported).relative_to((await self.call("getGlobalOption"))["dir"])


class Socket:
    """A WebSocket with one call at a time, which keeps the notifications in their order."""

    def __init__(self, connection: aiohttp.ClientWebSocketResponse[Any]) -> None:
        self._connection = connection
        self._events: list[tuple[str, str]] = []

    async def call(self, method: str, *parameters: Any) -> Any:
        await self._connection.send_json(json_request(method, *parameters))
        while "id" not in (answer := await self._receive()):
            pass
        assert "result" in answer, (method, answer)
        return answer["result"]

    async def next_event(self) -> tuple[str, str]:
        """Return the name and GID of the next notification."""
        while not self._events:
            await self._receive()
        return self._events.pop(0)

    async def _receive(self) -> Any:
        message = await self._connection.receive_json(timeout=guard())
        if "method" in message:
            self._events.append((message["method"].removeprefix("aria2."), message["params"][0]["gid"]))
        return message


def json_request(method: str, *parameters: Any) -> dict[str, Any]:
    return {"jsonrpc": "2.0", "id": 0, "method": f"aria2.{method}", "params": [TOKEN, *parameters]}


def has_stopped(status: Status) -> bool:
    return status["status"] in ("complete", "error", "removed")


def has_all_bytes(status: Status) -> bool:
    """Return whether Sonarr and Cloudreve take a torrent as downloaded."""
    is_full = status["completedLength"] == status["totalLength"]
    return bool(status["status"] == "complete" or (status["status"] == "active" and is_full))


async def poll[T](ask: Callable[[], Awaitable[T]], condition: Callable[[T], object]) -> T:
    """Return the first answer that meets the condition. A timeout shows the last one."""
    last: list[T] = []

    async def is_met() -> object:
        last[:] = [await ask()]
        return condition(last[0])

    try:
        await until(is_met, "the expected answer")
    except TimeoutError as error:
        raise AssertionError(f"{error}; the last one: {last[0]}") from None
    return last[0]
