"""An aria2 that downloads pieces in any order and resumes from control files, behind the gateway's real `RemoteFile`."""

import asyncio
import os
import struct
import zlib
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from itertools import takewhile
from pathlib import Path
from typing import Any, cast

from ariacluster.domain.error_codes import IO_ERROR
from ariacluster.domain.errors import Unavailable
from ariacluster.host.files import sync_path
from ariacluster_node.aria2.interface import Detail, DetailFile, Job
from ariacluster_node.gateway.content.announcements import Announced
from ariacluster_node.gateway.content.file_spec import FileSpec
from ariacluster_node.gateway.content.response import Response
from ariacluster_node.gateway.errors import GatewayError
from ariacluster_node.gateway.origin_session import OriginSession
from ariacluster_node.gateway.remote_file import ByteRange, RemoteFile
from ariacluster_node.gateway.response_headers import Extent
from ariacluster_node.gateway.version_record import VersionRecord
from ariacluster_node.storage.interface import StagedFile
from ariacluster_node.storage.partial_downloads import SUFFIX
from tests.simulations.files.cluster import Clock, Cluster
from tests.simulations.files.loop import Process
from tests.simulations.files.origin import Origin
from tests.support.control_file import control_file
from tests.support.fakes.downloader import FakeDownloader

PIECE_BYTES = 8

PIECE_S = 0.4
"""The mean time for a piece."""

_CONTROL_HEAD = struct.Struct(">10xIQ8xI")
"""The start of a control file without an info hash: the length of a piece, of the file, and of the bitfield."""


class _Response(Response):
    """A response whose body has arrived at once. Its first bytes are not hashed, so that only the ETag shows a change."""

    def __init__(self, url: str, content: bytes, headers: Mapping[str, str]) -> None:
        etag = f'"{zlib.crc32(content)}"'
        is_partial = "Range" in headers and headers.get("If-Range", etag) == etag
        start = int(headers["Range"].removeprefix("bytes=").partition("-")[0]) if is_partial else 0
        self.content = content
        """The whole file, in the version of this response."""
        self.url, self.targets, self.redirects = url, (), 0
        self.status, self.headers = 206 if is_partial else 200, cast(Any, {"ETag": etag})
        self.extent = self._part = Extent(start, len(content) - start, len(content))
        self.head = self._first = b""
        self.by_redirects = Announced()
        self.is_decoded = self.is_closed = False

    async def read_head(self, *, coding: str = "") -> None:
        self.head = self.content

    def close(self) -> None:
        self.is_closed = True


class _Session(OriginSession):
    """Sends a job's requests to the simulated origin."""

    def __init__(self, origin: Origin, job: Job) -> None:
        self.folder_link = job.folder_spec.urls[0] if job.folder_spec else ""
        self._origin = origin
        self.links, self.options, self.clock = job.urls, job.options, Clock()

    def speaks_http(self, url: str) -> bool:
        return True

    async def get(self, link: str, headers: Mapping[str, str], *_route: Any, **_options: Any) -> Response:
        await asyncio.sleep(0.01)
        if isinstance(answer := self._origin.answer(link), GatewayError):
            raise answer
        return _Response(link, answer, headers)


@dataclass
class _Partial:
    """A partial file, with the numbers of its complete pieces. The methods are blocking."""

    remote: RemoteFile
    path: Path
    size: int
    pieces: set[int] = field(default_factory=set)

    @property
    def count(self) -> int:
        return -(-self.size // PIECE_BYTES)

    @property
    def completed(self) -> int:
        return sum(min(PIECE_BYTES, self.size - piece * PIECE_BYTES) for piece in self.pieces)

    @property
    def _control(self) -> Path:
        return self.path.with_name(self.path.name + SUFFIX)

    def resume(self) -> None:
        """Believe the control file. Without one, begin with an empty file."""
        if not (self._control.exists() and self.path.exists() and self.path.stat().st_size):
            self.path.write_bytes(b"")
            self.save()
            return
        control = self._control.read_bytes()
        assert _CONTROL_HEAD.unpack_from(control)[:2] == (PIECE_BYTES, self.size)
        bits = control[_CONTROL_HEAD.size :]
        self.pieces = {piece for piece in range(self.count) if bits[piece // 8] & 128 >> piece % 8}

    def write(self, piece: int, content: bytes) -> None:
        with self.path.open("r+b") as file:
            start = file.seek(piece * PIECE_BYTES)
            file.write(content[start : start + PIECE_BYTES])
        self.pieces.add(piece)

    def save(self) -> None:
        sync_path(self.path)
        new = self._control.with_name(f"{self._control.name}__temp")
        new.write_bytes(control_file(self.size, piece=PIECE_BYTES, have=tuple(self.pieces)))
        sync_path(new)
        os.replace(new, self._control)

    def finish(self) -> None:
        sync_path(self.path)
        self._control.unlink()


class Aria2(FakeDownloader):
    """Verifies no checksum, because that would hide a mixed file from the judge."""

    def __init__(self, cluster: Cluster, process: Process) -> None:
        super().__init__()
        self._rng, self._origin = cluster.rng, cluster.origin
        self._partials: dict[str, _Partial] = {}
        self._runs: dict[str, asyncio.Task[None]] = {}
        self._process = process
        self.on_add = self._start

    async def detail(self, gid: str) -> Detail | None:
        await asyncio.sleep(self._rng.uniform(0, 0.01))
        if (partial := self._partials.get(gid)) is None:
            return None
        name, generation = partial.remote.name, partial.remote.generation(PIECE_BYTES)
        file = DetailFile(name, name, partial.size, partial.completed, True, generation=generation)
        field_bytes = -(-partial.count // 8)
        bits = sum(1 << (8 * field_bytes - 1 - piece) for piece in partial.pieces).to_bytes(field_bytes)
        return Detail(
            files=(file,),
            piece_length=PIECE_BYTES,
            piece_count=partial.count,
            pieces=bits.hex(),
            content_id=partial.remote.content_id,
        )

    async def _remove(self, gid: str) -> None:
        self._stop(gid)
        await super()._remove(gid)

    def _start(self, job: Job) -> None:
        self._stop(job.gid)
        self._runs[job.gid] = self._process.spawn(self._run(job))

    def _stop(self, gid: str) -> None:
        self._partials.pop(gid, None)
        if run := self._runs.pop(gid, None):
            run.cancel()

    async def _run(self, job: Job) -> None:
        try:
            await self._download(job)
        except GatewayError as error:
            self.refuse(job.gid, error)
        except (OSError, Unavailable) as error:
            self.fail(job.gid, IO_ERROR, str(error))
        del self._runs[job.gid]
        self._partials.pop(job.gid, None)

    async def _download(self, job: Job) -> None:
        async def on_disk(work: Callable[..., object], *arguments: Any) -> None:
            """Unlike a thread, aria2 writes nothing more once its download is removed."""
            await asyncio.to_thread(lambda: self.jobs.get(job.gid) is job and work(*arguments))

        await on_disk((record := VersionRecord(job.folder)).load)
        spec = FileSpec(job.out or "", job.size, has_checksum=job.checksum is not None, listed=job.listed)
        remote = RemoteFile(_Session(self._origin, job), record, job.urls, spec)

        async def request(start: int) -> bytes:
            return cast(_Response, await remote.open(remote.mirrors[0], ByteRange(start))).content

        size = len(await request(0))
        partial = _Partial(remote, job.folder / remote.name, size)
        await on_disk(partial.resume)
        self._partials[job.gid] = partial
        while missing := sorted(set(range(partial.count)) - partial.pieces):
            # A connection brings a few pieces in a row, in the version that the server had when it was opened.
            first = self._rng.choice(missing)
            content = await request(first * PIECE_BYTES)
            for piece in takewhile(missing.__contains__, range(first, first + self._rng.randint(1, 4))):
                self.progress(job.gid, partial.completed, size)
                await asyncio.sleep(self._rng.uniform(0, 2 * PIECE_S))
                await on_disk(partial.write, piece, content)
                self._origin.sent_bytes += min(PIECE_BYTES, size - piece * PIECE_BYTES)
            if self._rng.random() < 0.5:
                await on_disk(partial.save)
        await on_disk(partial.finish)
        self._set(
            job.gid,
            files=(StagedFile(remote.name, remote.name, content_id=remote.content_id),),
            validator=remote.validator,
        )
        self.complete(job.gid, size)
