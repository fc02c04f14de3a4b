"""A standalone Raft node with a minimal state machine and a control port on loopback, and its client.

It writes its history (applied entries, restored snapshots, leases) unbuffered to a file, so that it survives `kill -9`.
`audit` names a second file, for code execution reported by Python's audit hooks.
"""

import asyncio
import base64
import contextlib
import importlib
import logging
import os
import pickle
import signal
import socket
import sys
import time
import traceback
import zlib
from collections.abc import AsyncIterator, Callable, Iterable, Iterator
from functools import partial
from pathlib import Path
from typing import Any
from unittest import mock

import msgspec
import pysyncobj.pickle
import structlog

from ariacluster.domain.errors import AriaClusterError
from ariacluster_node.peers.mutual_tls import Identity, PeerTls
from ariacluster_node.raft import thread
from ariacluster_node.raft.consensus import PySyncObjConsensus
from ariacluster_node.raft.core import Core
from ariacluster_node.raft.thread import RaftConfig

ROWS = 256
"""Rows in one chunk of a snapshot."""

LEASE_EVERY_S = 0.02
SETTLED_S = 0.05
"""Time for the event loop to catch up with the Raft thread."""

MAX_LINE_BYTES = 64 * 1024 * 1024

Row = tuple[int, str]
"""The index at which a command took effect, and its id."""

EXECUTING = (
    "compile",
    "ctypes.dlopen",
    "exec",
    "os.exec",
    "os.fork",
    "os.forkpty",
    "os.posix_spawn",
    "os.spawn",
    "os.startfile",
    "os.system",
    "pickle.find_class",
    "pty.spawn",
    "subprocess.Popen",
)

"""Audit events for compiling or executing code."""

LATE = ("concurrent.futures.thread", "cryptography.hazmat.backends.openssl.backend", "encodings.idna")
"""Lazy imports count as execution, so these are imported before auditing starts."""


class Setup(msgspec.Struct, frozen=True, kw_only=True):
    """The settings of one node. Most are fields of `RaftConfig`."""

    identity: Identity
    members: dict[str, bytes]
    """The pinned certificates, by node id."""
    port: int
    control: int
    """The control port on loopback."""
    folder: str
    addresses: dict[str, str] = {}
    bootstrap: bool = False
    cluster_id: str = "c" * 16
    compact_entries: int = 400
    keep_entries: int | None = None
    audit: str | None = None

    def command(self) -> list[str]:
        """Return the command line."""
        return [sys.executable, "-P", __file__, msgspec.json.encode(self).decode()]

    @property
    def me(self) -> str:
        return self.identity.node_id

    @property
    def history(self) -> Path:
        return Path(self.folder, "history")


class Refused(Exception):
    """The node returned an error of the class `name`."""

    def __init__(self, name: str, sentence: str) -> None:
        super().__init__(f"{name}: {sentence}")
        self.name = name


class NoResponse(Exception):
    """No response: the node is down, paused or too slow."""


class Line:
    """A control connection to one node, for one request at a time."""

    def __init__(self, control: int) -> None:
        self._control = control
        self._ends: tuple[asyncio.StreamReader, asyncio.StreamWriter] | None = None

    async def ask(self, what: str, *args: Any, within: float = 10.0) -> Any:
        """Send a request. Raise `Refused`, or `NoResponse` after `within` seconds, in which case it may still take effect."""
        try:
            async with asyncio.timeout(within):
                if self._ends is None:
                    self._ends = await asyncio.open_connection("127.0.0.1", self._control, limit=MAX_LINE_BYTES)
                reader, writer = self._ends
                writer.write(msgspec.json.encode((what, args)) + b"\n")
                answer = await reader.readline()
            if not answer.endswith(b"\n"):
                raise ConnectionResetError("the line was cut")
        except (OSError, TimeoutError) as error:
            self.close()
            raise NoResponse(f"{what}: {error!r}") from None
        except BaseException:
            self.close()  # or the next request would get this response
            raise
        name, value = msgspec.json.decode(answer)
        if name is not None:
            raise Refused(name, value)
        return value

    def close(self) -> None:
        if self._ends is not None:
            self._ends[1].transport.abort()
            self._ends = None


class Table:
    """Commands in the order of application. A command is `worker.number`; duplicates are ignored.

    `highest`: the last applied number of each worker.
    """

    def __init__(self, record: Callable[[str], None]) -> None:
        self.rows: list[Row] = []
        self.highest: dict[str, int] = {}
        self._ids: set[str] = set()
        self._last = 0
        self._crc = 0
        self._record = record

    def apply(self, index: int, payload: bytes) -> None:
        text = payload.decode() if payload.isascii() else payload.hex()
        self._last = index
        if text in self._ids:
            self._record(f"again {index} {text}")
            return
        self._record(f"applied {index} {text}")
        self._add((index, text))

    def supports(self, payload: bytes) -> bool:
        return True

    def snapshot(self) -> Callable[[], Iterable[bytes]]:
        last, rows = self._last, self.rows.copy()

        def chunks() -> Iterator[bytes]:
            yield msgspec.msgpack.encode((last, len(rows)))
            for start in range(0, len(rows), ROWS):
                yield msgspec.msgpack.encode(rows[start : start + ROWS])

        return chunks

    def load(self, chunks: Iterable[bytes]) -> Callable[[], None]:
        loaded = Table(self._record)
        try:
            head, *rest = chunks
            last, count = msgspec.msgpack.decode(head, type=tuple[int, int])
            for chunk in rest:
                for row in msgspec.msgpack.decode(chunk, type=list[Row]):
                    loaded._add(row)
        except msgspec.DecodeError as error:
            raise ValueError(f"The snapshot holds what is no table ({error}).") from None
        if len(loaded.rows) != count:
            raise ValueError("The snapshot is not whole.")
        loaded._last = last

        def put() -> None:
            vars(self).update(vars(loaded))
            self._record(f"loaded {last} {count} {self._crc}")

        return put

    def _add(self, row: Row) -> None:
        self.rows.append(row)
        self._ids.add(row[1])
        self._crc = chained(self._crc, row)
        worker, _, number = row[1].partition(".")
        if number.isdigit():
            self.highest[worker] = max(self.highest.get(worker, 0), int(number))


def chained(crc: int, row: Row) -> int:
    """Compute the chained digest of the rows, which ends each `loaded` line of the history."""
    return zlib.crc32(b"%d %s\n" % (row[0], row[1].encode()), crc)


def writer_to(path: Path) -> Callable[[str], None]:
    """Return a function that appends a line with one system call, so that it survives a kill."""
    file = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o600)

    def write(text: str) -> None:
        os.write(file, text.encode() + b"\n")

    return write


class Node:
    """Handles control requests."""

    def __init__(self, consensus: PySyncObjConsensus, table: Table, tls: PeerTls) -> None:
        self._tls = tls
        self._consensus = consensus
        self._table = table

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(OSError, asyncio.CancelledError):  # the latter when this process ends
            async for line in reader:
                what, args = msgspec.json.decode(line)
                answer: tuple[str | None, Any]
                try:
                    answer = None, await getattr(self, f"answer_{what}")(*args)
                except (AriaClusterError, pickle.UnpicklingError) as error:
                    answer = type(error).__name__, str(error)
                writer.write(msgspec.json.encode(answer) + b"\n")
        writer.close()

    async def answer_propose(self, command: str, timeout: float) -> None:
        await self._consensus.propose(command.encode(), timeout=timeout)

    async def answer_read(self, timeout: float) -> dict[str, int]:
        await self._consensus.barrier(timeout=timeout)
        return self._table.highest

    async def answer_status(self) -> dict[str, Any]:
        status = self._consensus.status()
        return {**msgspec.structs.asdict(status), "is_leader": status.is_leader, "pid": os.getpid()}

    async def answer_change(self, call: str, node: str, timeout: float) -> None:
        await getattr(self._consensus, call)(node, timeout=timeout)

    async def answer_transfer(self, timeout: float) -> None:
        await self._consensus.transfer(timeout=timeout)

    async def answer_trust(self, members: dict[str, str]) -> None:
        self._tls.trust(msgspec.convert(members, dict[str, bytes]))

    async def answer_table(self) -> list[Row]:
        return self._table.rows

    async def answer_unpickle(self, data: str, library: bool) -> None:
        """Unpickle with Python or with pysyncobj, which a real node must never do."""
        try:
            (pysyncobj.pickle if library else pickle).loads(base64.b64decode(data))
        except Exception as error:
            raise pickle.UnpicklingError(repr(error)) from None


async def note_leases(consensus: PySyncObjConsensus, record: Callable[[str], None]) -> None:
    """Log `lease FROM TO TERM`: the lease was held at some time in that interval, on a clock shared by all processes."""
    while True:
        before, start = consensus.status(), time.monotonic()
        held, end = consensus.holds_lease(), time.monotonic()
        if held:
            await asyncio.sleep(SETTLED_S)
            after = consensus.status()
            if before.is_leader and after.is_leader and before.term == after.term:
                record(f"lease {start:.6f} {end:.6f} {after.term}")
        await asyncio.sleep(LEASE_EVERY_S)


def watch(path: Path) -> None:
    """Record all code execution from now on, in all threads."""
    for name in LATE:
        importlib.import_module(name)
    traceback.format_exception(ValueError())  # the first traceback imports further modules in Python 3.15
    record = writer_to(path)
    record("watching")

    def on_audit_event(event: str, args: tuple[Any, ...]) -> None:
        # Logging a traceback parses its lines. Running them would raise an `exec` event.
        if event in EXECUTING and (event != "compile" or args[1] != "<unknown>"):
            record(f"{event} {args!r:.300}")

    sys.addaudithook(on_audit_event)


@contextlib.asynccontextmanager
async def running(setup: Setup, ended: asyncio.Future[str]) -> AsyncIterator[None]:
    """Run the node. `ended` receives the reason if Raft fails."""
    folder = Path(setup.folder)
    folder.mkdir(parents=True, exist_ok=True)
    record = writer_to(setup.history)
    table = Table(record)
    tls = PeerTls(setup.identity)
    tls.trust(setup.members)
    config = RaftConfig(
        me=setup.me,
        listen=socket.create_server(("127.0.0.1", setup.port)),
        cluster_id=setup.cluster_id,
        tls=tls,
        addresses=setup.addresses,
        bootstrap=setup.bootstrap,
        folder=folder / "raft",
        compact_entries=setup.compact_entries,
    )
    consensus = PySyncObjConsensus(
        table, config, on_failure=lambda reason: None if ended.done() else ended.set_result(reason)
    )
    if setup.audit:
        watch(Path(setup.audit))
    record(f"begun {os.getpid()}")
    await consensus.start()
    server = await asyncio.start_server(
        Node(consensus, table, tls).serve, "127.0.0.1", setup.control, limit=MAX_LINE_BYTES
    )
    leases = asyncio.create_task(note_leases(consensus, record))
    try:
        yield
    finally:
        leases.cancel()
        # asyncio prints a traceback if a server closes between accepting a connection and setting it up.
        asyncio.get_running_loop().remove_reader(server.sockets[0].fileno())
        await asyncio.sleep(0)
        server.close()
        await consensus.stop()
        record("stopped")


async def serve(setup: Setup) -> str | None:
    ended: asyncio.Future[str] = asyncio.get_running_loop().create_future()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, ended.set_result, "")
    if setup.keep_entries is not None:  # keep fewer entries, so that lagging nodes need a snapshot
        mock.patch.object(thread, "Core", partial(Core, keep_entries=setup.keep_entries)).start()
    try:
        async with running(setup, ended):
            return await ended or None
    except AriaClusterError as error:
        return str(error)


def main() -> str | None:
    structlog.configure(
        processors=[
            structlog.processors.add_log_level,
            structlog.processors.TimeStamper(fmt="%H:%M:%S.%f", utc=False),
            structlog.processors.format_exc_info,
            structlog.processors.KeyValueRenderer(key_order=["timestamp", "level", "event"]),
        ],
        wrapper_class=structlog.make_filtering_bound_logger(logging.DEBUG),
    )
    return asyncio.run(serve(msgspec.json.decode(sys.argv[-1], type=Setup)))


if __name__ == "__main__":
    sys.exit(main())
