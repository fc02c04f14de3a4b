"""JSON-RPC client for one aria2c, over a WebSocket. Source: aria2 manual, "RPC INTERFACE"."""

import asyncio
import binascii
import itertools
from collections.abc import AsyncIterator, Callable, Sequence
from typing import Any, Literal

import aiohttp
import msgspec
import structlog

from ariacluster.domain.errors import Unavailable
from ariacluster.domain.member import host_port
from ariacluster_node.system.concurrency import cancel_and_wait

log = structlog.get_logger()

CALL_TIMEOUT_S = 10.0
"""The timeout of a call. aria2 answers in milliseconds, so an aria2 that takes this long hangs."""

UPLOAD_TIMEOUT_S = 60.0
"""The timeout for sending a torrent or Metalink. aria2 takes a second or two for the largest, and more on a small machine."""

_CHUNK_BYTES = 3 * 64 * 1024
"""Bytes encoded at a time: a multiple of three, so that the base64 parts can be joined."""

_LOOPBACKS = ("127.0.0.1", "[::1]")

_CLOSE_TIMEOUT_S = 0.5
"""The timeout for closing the WebSocket. It is short, because a hanging aria2c never completes the closing handshake."""

DOWN = "engine.restarting"
"""The code of the error message for a call while aria2c is not running."""

type _Socket = "aiohttp.ClientWebSocketResponse[Literal[False]]"

OnEvent = Callable[[str, str], None]
"""Handles a notification of aria2. It gets the method, such as `aria2.onDownloadStart`, and the download's GID."""


class Refused(Exception):
    """aria2 responded with an error. `code` is nearly always 1, so only the message is useful."""

    def __init__(self, code: int, message: str) -> None:
        super().__init__(message)
        self.code = code
        self.message = message


class Call(msgspec.Struct, frozen=True):
    """One inner call of a multicall; the secret is added when it is sent."""

    method: str
    params: tuple[Any, ...] = ()


class _Error(msgspec.Struct):
    code: int
    message: str


class _Message(msgspec.Struct):
    """A message from aria2: either an answer, which has an id, or a notification, which has a method."""

    id: int | None = None
    result: Any = None
    error: _Error | None = None
    method: str = ""
    params: list[dict[str, str]] = []


class Rpc:
    """An open JSON-RPC connection to aria2c. It does not reconnect; the event `closed` is set when it ends."""

    def __init__(self, session: aiohttp.ClientSession, socket: _Socket, secret: str, on_event: OnEvent) -> None:
        self.closed = asyncio.Event()
        self._on_event = on_event
        self._session = session
        self._socket = socket
        self._token = f"token:{secret}"
        self._ids = itertools.count(1)
        self._pending: dict[int, asyncio.Future[Any]] = {}
        self._reader = asyncio.create_task(self._read())

    @classmethod
    async def open(cls, port: int, secret: str, on_event: OnEvent = lambda method, gid: None) -> Rpc:
        """Connect to aria2c at `port` on loopback, and authenticate. `on_event` gets aria2's notifications.

        Raises `Unavailable` if nothing listens yet, and `Refused` if the secret is rejected, which means that it is not our
        aria2c.
        """
        session = aiohttp.ClientSession()
        try:
            async with asyncio.timeout(CALL_TIMEOUT_S):
                socket = await _connect(session, port)
        except aiohttp.ClientError, OSError, TimeoutError:
            await session.close()
            raise Unavailable(DOWN) from None
        except BaseException:
            await session.close()
            raise
        rpc = cls(session, socket, secret, on_event)
        try:
            # Some builds send notifications only after the first authenticated call.
            await rpc.call("aria2.getVersion")
        except BaseException:
            await rpc.close()
            raise
        return rpc

    async def call(self, method: str, *params: Any, timeout: float = CALL_TIMEOUT_S) -> Any:
        """Call a method and return its result.

        Raises `Refused`, or `Unavailable` if the connection ends or `timeout` seconds pass.
        """
        return await self._send(method, [self._token, *params], timeout)

    async def multicall(self, calls: Sequence[Call]) -> list[Any]:
        """Run the calls atomically and return their results in order, with a `Refused` for each failed one."""
        inner = [{"methodName": call.method, "params": [self._token, *call.params]} for call in calls]
        answers = await self._send("system.multicall", [inner], CALL_TIMEOUT_S)
        return [
            answer[0] if isinstance(answer, list) else Refused(int(answer["code"]), answer["message"])
            for answer in answers
        ]

    async def upload(self, method: str, data: bytes, *params: Any) -> Any:
        """Call a method whose first parameter is a document. Return the result or a `Refused`.

        Uses HTTP and sends in chunks: encoding 15 MB for the WebSocket would block the event loop for half a second.
        """
        head = f'{{"jsonrpc":"2.0","id":0,"method":"{method}","params":["{self._token}","'.encode()
        tail = b'",' + msgspec.json.encode(params)[1:] + b"}"

        async def body() -> AsyncIterator[bytes]:
            yield head
            for begin in range(0, len(data), _CHUNK_BYTES):
                yield binascii.b2a_base64(data[begin : begin + _CHUNK_BYTES], newline=False)
            yield tail

        length = len(head) + (len(data) + 2) // 3 * 4 + len(tail)
        host, port, *_ = self._socket.get_extra_info("peername")
        timeout = aiohttp.ClientTimeout(total=UPLOAD_TIMEOUT_S)
        try:
            async with self._session.post(
                f"http://{host_port(host, port)}/jsonrpc",
                data=body(),
                headers={"Content-Length": str(length)},
                timeout=timeout,
            ) as response:
                answer = _decode(await response.read())
        except TimeoutError:
            raise Unavailable("engine.upload_timeout", seconds=f"{UPLOAD_TIMEOUT_S:g}") from None
        except aiohttp.ClientError, ConnectionError, msgspec.MsgspecError:
            raise Unavailable(DOWN) from None
        return Refused(answer.error.code, answer.error.message) if answer.error else answer.result

    async def close(self) -> None:
        """Close the connection; pending calls raise `Unavailable`. Idempotent."""
        await cancel_and_wait(self._reader)
        self._end()
        await self._socket.close()
        await self._session.close()

    async def _send(self, method: str, params: list[Any], timeout: float) -> Any:
        if self.closed.is_set():
            raise Unavailable(DOWN)
        request_id = next(self._ids)
        answer = self._pending[request_id] = asyncio.get_running_loop().create_future()
        request = {"jsonrpc": "2.0", "id": request_id, "method": method, "params": params}
        try:
            async with asyncio.timeout(timeout):
                await self._socket.send_str(msgspec.json.encode(request).decode())
                return await answer
        except TimeoutError:
            raise Unavailable("engine.timeout", seconds=f"{timeout:g}") from None
        except aiohttp.ClientError, ConnectionError:
            raise Unavailable(DOWN) from None
        finally:
            self._pending.pop(request_id, None)

    async def _read(self) -> None:
        try:
            async for frame in self._socket:
                if frame.type is aiohttp.WSMsgType.TEXT:
                    self._handle_message(_decode(frame.data))
        except (aiohttp.ClientError, ConnectionError, msgspec.MsgspecError) as error:
            log.warning("aria2 connection lost", error=type(error).__name__)
        finally:
            self._end()

    def _handle_message(self, message: _Message) -> None:
        if message.id is None:
            for event in message.params:
                self._on_event(message.method, event.get("gid", ""))
            return
        answer = self._pending.get(message.id)
        # Nobody waits for this answer if its caller has timed out.
        if answer is None or answer.done():
            return
        if message.error is not None:
            answer.set_exception(Refused(message.error.code, message.error.message))
        else:
            answer.set_result(message.result)

    def _end(self) -> None:
        self.closed.set()
        for answer in self._pending.values():
            if not answer.done():
                answer.set_exception(Unavailable(DOWN))


def _decode(data: bytes) -> _Message:
    """Decode a message. aria2 quotes headers and file names as they are, so it may not be valid UTF-8."""
    return msgspec.json.decode(data.decode(errors="replace"), type=_Message)


async def _connect(session: aiohttp.ClientSession, port: int) -> _Socket:
    """Open the WebSocket over IPv4, or else over IPv6.

    Some builds of aria2 listen only on [::1] if the machine has no other IPv4 address than loopback.
    """
    for host in _LOOPBACKS:
        try:
            return await session.ws_connect(
                f"ws://{host}:{port}/jsonrpc",
                decode_text=False,
                max_msg_size=0,  # our aria2c is trusted, and a list of 10,000 downloads has megabytes
                timeout=aiohttp.ClientWSTimeout(ws_close=_CLOSE_TIMEOUT_S),
            )
        except aiohttp.ClientError, OSError:
            if host == _LOOPBACKS[-1]:
                raise
    raise AssertionError  # there is at least one loopback
