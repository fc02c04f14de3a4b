"""A client for small files with scripted results."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from ariacluster.domain.listing import Entry
from ariacluster_node.gateway.errors import GatewayError
from ariacluster_node.gateway.interface import MAX_SMALL_BYTES, ClientRequest, SmallFile, SmallFileClient
from ariacluster_node.gateway.small_files import FIRST_CONNECTIONS


class FakeSmallFiles:
    """`open` implements `SmallFileClients`. A link that is not in `files` is left to the downloader."""

    def __init__(self, files: dict[str, bytes | GatewayError] | None = None) -> None:
        self.files = {} if files is None else files
        self.requested: list[str] = []
        """The links of all requests, in order."""
        self.may_answer = asyncio.Event()
        """Clear it to hold the requests."""
        self.may_answer.set()

    def open(self, request: ClientRequest) -> SmallFileClient:
        return _Client(self, request)


class _Client:
    def __init__(self, server: FakeSmallFiles, request: ClientRequest) -> None:
        self._server, self._request = server, request
        self._connections = asyncio.Semaphore(FIRST_CONNECTIONS)

    @asynccontextmanager
    async def connection(self) -> AsyncIterator[_Client]:
        async with self._connections:
            yield self

    async def fetch(self, entry: Entry) -> SmallFile | None:
        if entry.url not in self._server.files or (entry.size or 0) > MAX_SMALL_BYTES:
            return None
        self._server.requested.append(entry.url)
        await self._server.may_answer.wait()
        await asyncio.sleep(0)
        answer = self._server.files[entry.url]
        if isinstance(answer, GatewayError):
            raise answer.with_traceback(None)
        if len(answer) > MAX_SMALL_BYTES:
            return None
        self._request.on_received(len(answer), False)
        return SmallFile(answer)
