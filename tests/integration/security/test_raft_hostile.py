"""Raft executes nothing from the network or the disk, and garbage only closes its connection.

The tests give a node malicious pickles. An audit hook in the node (see `tests.support.raft.node`) records any execution.
"""

import asyncio
import base64
import itertools
import os
import pickle
import re
import socket
import ssl
import struct
import time
import zlib
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager, suppress
from datetime import UTC, datetime
from pathlib import Path

import msgspec
import psutil
import pytest
from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding

from ariacluster.domain.errors import StartFailed
from ariacluster_node.peers.mutual_tls import Identity, PeerTls, create_identity
from ariacluster_node.raft import pysyncobj_patch
from ariacluster_node.raft.consensus import PySyncObjConsensus
from ariacluster_node.raft.store.disk import Disk
from ariacluster_node.raft.store.snapshots import SnapshotMeta, Snapshots
from ariacluster_node.raft.store.wal import Wal
from ariacluster_node.raft.thread import RaftConfig
from ariacluster_node.raft.transport import messages
from ariacluster_node.raft.transport.connection import Hello
from ariacluster_node.raft.transport.connection_pool import MAX_UNAUTHENTICATED
from tests.support import processes
from tests.support.fakes.site import identity_of
from tests.support.ports import free_ports
from tests.support.raft.certificates import certificates_of, tls_of
from tests.support.raft.ledger import Ledger
from tests.support.raft.node import Line, NoResponse, Refused, Setup
from tests.support.waiting import guard, until

CLOSED_WITHIN_S = 10.0
"""A handshake has 3 s."""

TLS_ALERT = rb"(?s)\x15\x03.\x00\x02\x02."

GARBAGE_PER_S = 200
GARBAGE_S = 3.0

pytestmark = pytest.mark.integration


class Bomb:
    """Runs a command when it is unpickled."""

    def __init__(self, marker: Path) -> None:
        self._command = f"touch '{marker}'"

    def __reduce__(self) -> tuple[Callable[[str], int], tuple[str]]:
        return os.system, (self._command,)


class Watched:
    """A node that records the code that it executes."""

    def __init__(self, folder: Path, me: str = "a", *, addresses: dict[str, str] | None = None) -> None:
        ports = free_ports(2)
        self.marker = folder / "boom"
        self.bomb = pickle.dumps(Bomb(self.marker), protocol=2)
        self.setup = Setup(
            identity=identity_of(me),
            members=certificates_of(["a", "b", "c", "mallory"]),
            port=ports,
            control=ports + 1,
            folder=str(folder / me),
            addresses=addresses or {},
            bootstrap=me == "a",
            audit=str(folder / f"{me}.audit"),
        )
        self.raft = Path(self.setup.folder, "raft")
        self.line = Line(self.setup.control)
        self.process: processes.Process

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.setup.port}"

    def started(self) -> AbstractAsyncContextManager[processes.Process]:
        preload = processes.Preload((Setup.__module__,))
        return processes.running(self.setup.command(), Path(self.setup.folder), name=self.setup.me, preload=preload)

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        async with self.started() as process:
            self.process = process
            try:
                await process.wait_until(self._is_ready, "it is ready")
                yield
            finally:
                self.line.close()

    async def _is_ready(self) -> bool:
        with suppress(NoResponse):
            return bool((await self.line.ask("status"))["ready"])
        return False

    async def refuses_to_start(self) -> str:
        """Start the node and return its error message."""
        async with self.started() as process:
            code = await process.wait()
            text = await process.text()
        assert code == 1, text
        assert "Traceback" not in text, text
        return text.strip().split("\n")[-1]

    def captured(self) -> list[str]:
        """Return the audit events so far."""
        lines = Path(self.setup.audit or "").read_text().splitlines()
        assert lines[0] == "watching"
        return [line for line in lines if line != "watching"]

    async def propose(self, command: str) -> None:
        """Retry until the command is accepted."""
        await with_retries(lambda: self.line.ask("propose", command, 5.0))

    async def is_healthy(self, number: int = 1) -> None:
        """Assert that the same process still works and has executed nothing."""
        await self.propose(f"well.{number}")
        assert (await self.line.ask("status"))["pid"] == self.process.pid
        assert self.captured() == []
        assert not self.marker.exists()


@pytest.fixture
async def node(tmp_path: Path) -> AsyncIterator[Watched]:
    watched = Watched(tmp_path)
    async with watched.running():
        yield watched


Ends = tuple[asyncio.StreamReader, asyncio.StreamWriter]


async def is_closed(ends: Ends) -> bytes:
    """Return the data received until the connection closes. Raises TimeoutError if it stays open."""
    reader, writer = ends
    try:
        async with asyncio.timeout(guard(CLOSED_WITHIN_S)):
            return await reader.read()
    except ConnectionError:
        return b""
    finally:
        writer.transport.abort()


async def send_raw(node: Watched, data: bytes) -> Ends:
    ends = await asyncio.open_connection("127.0.0.1", node.setup.port)
    ends[1].write(data)
    return ends


def framed(content: bytes) -> bytes:
    return struct.pack(">I", len(content)) + content


def pysyncobj_message(message: object) -> bytes:
    """Encode a message like `TcpConnection.send` of PySyncObj."""
    data = zlib.compress(pickle.dumps(message, 2), 3)
    return struct.pack("i", len(data)) + data


def presenting(identity: Identity | None) -> ssl.SSLContext:
    """Return a client context that presents this certificate and accepts any server."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT) if identity is None else PeerTls(identity).client_context
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    return context


def client_hello() -> bytes:
    """Return the first message of a TLS handshake."""
    outgoing = ssl.MemoryBIO()
    with suppress(ssl.SSLWantReadError):
        presenting(None).wrap_bio(ssl.MemoryBIO(), outgoing, server_hostname="node.example").do_handshake()
    return outgoing.read()


def signed_by(issuer: str, subject: str) -> Identity:
    """Return the identity of `subject` with a certificate from `issuer` that may sign further ones."""
    identity = identity_of(subject)
    builder = x509.CertificateBuilder(
        issuer_name=x509.Name.from_rfc4514_string(f"CN={issuer}"),
        subject_name=x509.Name.from_rfc4514_string(f"CN={subject}"),
        public_key=identity.load_key().public_key(),
        serial_number=2,
        not_valid_before=datetime(2000, 1, 1, tzinfo=UTC),
        not_valid_after=datetime(9999, 1, 1, tzinfo=UTC),
    ).add_extension(x509.BasicConstraints(ca=True, path_length=None), critical=True)
    certificate = builder.sign(identity_of(issuer).load_key(), SHA256())
    return msgspec.structs.replace(identity, certificate=certificate.public_bytes(Encoding.DER))


async def is_greeted(node: Watched, context: ssl.SSLContext, hello: bytes | None = None) -> bool:
    """Send a hello, by default a valid one. Return whether the node answers, rather than closing the connection."""
    try:
        rogue = await Rogue.greets(node.setup.port, context, hello or hello_of(node.setup.cluster_id))
    except ssl.SSLError, ConnectionError, asyncio.IncompleteReadError:
        return False
    rogue.ends[1].transport.abort()
    return True


def hello_of(cluster_id: str) -> bytes:
    return msgspec.msgpack.encode(Hello(1, cluster_id, 0))


class Rogue:
    """A malicious member."""

    def __init__(self, ends: Ends) -> None:
        self.ends = ends

    @classmethod
    async def joins(cls, node: Watched, me: str = "mallory") -> Rogue:
        return await cls.dials(node.setup.port, node.setup.cluster_id, identity_of(me))

    @classmethod
    async def dials(cls, port: int, cluster_id: str, identity: Identity) -> Rogue:
        return await cls.greets(port, presenting(identity), hello_of(cluster_id))

    @classmethod
    async def greets(cls, port: int, context: ssl.SSLContext, hello: bytes) -> Rogue:
        rogue = cls(await asyncio.open_connection("127.0.0.1", port, ssl=context))
        try:
            rogue.send(hello)
            await cls._frame(rogue.ends)
        except BaseException:
            rogue.ends[1].transport.abort()
            raise
        rogue.send(b"")
        return rogue

    def send(self, frame: bytes) -> None:
        self.ends[1].write(framed(frame))

    async def reads(self) -> None:
        """Ask for the read index and wait for it. Raises `IncompleteReadError` or `OSError` if the node disconnects."""
        self.send(messages.encode([messages.ReadIndexRequest(7)]))
        while not any(isinstance(message, messages.ReadIndexReply) for message in await self.hears()):
            continue

    async def hears(self) -> list[messages.Message]:
        """Return the next messages, or raise TimeoutError."""
        async with asyncio.timeout(guard(CLOSED_WITHIN_S)):
            while not (frame := await self._frame(self.ends)):
                continue
        return messages.decode(frame)

    @staticmethod
    async def _frame(ends: Ends) -> bytes:
        async with asyncio.timeout(guard(CLOSED_WITHIN_S)):
            (size,) = struct.unpack(">I", await ends[0].readexactly(4))
            return await ends[0].readexactly(size)


async def test_audit_hook_detects_unpickling(node: Watched) -> None:
    """The other tests rely on this."""
    await node.line.ask("unpickle", base64.b64encode(pickle.dumps(Path)).decode(), False)
    assert any(line.startswith("pickle.find_class") for line in node.captured())
    await node.line.ask("unpickle", base64.b64encode(node.bomb).decode(), False)
    assert any(line.startswith("os.system") for line in node.captured())
    assert node.marker.exists()


async def test_pysyncobj_unpickles_nothing(node: Watched) -> None:
    with pytest.raises(Refused, match="pickle is disabled"):
        await node.line.ask("unpickle", base64.b64encode(node.bomb).decode(), True)
    await node.is_healthy()


async def test_unauthenticated_data_is_not_decoded(node: Watched) -> None:
    text = [
        node.bomb,
        framed(node.bomb),
        struct.pack("<I", len(node.bomb)) + node.bomb,
        *(pysyncobj_message(m) for m in (Bomb(node.marker), b"status", "readonly", "127.0.0.1:1")),
        *(pysyncobj_message(m) for m in (["status"], ["add", "127.0.0.1:1"], ["remove", node.address])),
        *(pysyncobj_message(m) for m in (["transfer"], ["set_version", 1])),
        framed(hello_of(node.setup.cluster_id)),
        framed(bytes(32) + node.bomb),
        struct.pack(">I", 100_000_000) + node.bomb,
        struct.pack(">I", 200) + node.bomb[:10],
        b"\x00",
        b"GET / HTTP/1.1\r\nHost: a\r\n\r\n",
        b"",
        os.urandom(100_000),
    ]
    answers = await asyncio.gather(*[is_closed(await send_raw(node, data)) for data in text])
    assert all(re.fullmatch(TLS_ALERT, answer) for answer in answers if answer), "strangers get at most an alert"
    await node.is_healthy()


async def test_only_members_of_this_cluster_are_greeted(node: Watched) -> None:
    authority = signed_by("mallory", "mallory")
    await node.line.ask("trust", node.setup.members | {"mallory": authority.certificate})
    outdated = presenting(authority)
    outdated.minimum_version = outdated.maximum_version = ssl.TLSVersion.TLSv1_2
    for case, context in {
        "no certificate": presenting(None),
        "a stranger": presenting(identity_of("stranger")),
        "a stranger with a member's id": presenting(create_identity("b")),
        "a stranger, signed by a member": presenting(signed_by("mallory", "stranger")),
        "a member's id, signed by another member": presenting(signed_by("mallory", "b")),
        "a copy of the node itself": presenting(identity_of("a")),
        "TLS 1.2": outdated,
    }.items():
        assert not await is_greeted(node, context), case
    assert not await is_greeted(node, presenting(authority), hello_of("another cluster"))
    assert await is_greeted(node, presenting(authority))
    await node.is_healthy()


async def test_removed_member_is_out_although_it_names_another_id(node: Watched) -> None:
    honest, context = await Rogue.joins(node, "b"), presenting(identity_of("mallory"))
    lie = msgspec.msgpack.encode({"version": 1, "cluster_id": node.setup.cluster_id, "port": 0, "node": "b"})
    liar = await Rogue.greets(node.setup.port, context, lie)
    spare = Rogue(await asyncio.open_connection("127.0.0.1", node.setup.port, ssl=context))
    await liar.reads()
    await node.line.ask("trust", certificates_of("ab"))
    await honest.reads()  # a second connection of b would have replaced this one
    with pytest.raises((asyncio.IncompleteReadError, ConnectionError)):
        await liar.reads()
    spare.send(lie)
    assert await is_closed(spare.ends) == b""
    assert not await is_greeted(node, context)
    for rogue in (honest, liar):
        rogue.ends[1].transport.abort()


async def test_unfinished_tls_handshakes_are_limited_in_number_and_time(node: Watched) -> None:
    process = psutil.Process(node.process.pid)
    before = process.num_fds()
    hello = client_hello().replace(b"example", b"ex\xffmple")  # Python can't decode this server name
    stalled = [await send_raw(node, hello) for _ in range(MAX_UNAUTHENTICATED + 40)]
    assert await is_greeted(node, presenting(identity_of("b")))
    assert process.num_fds() <= before + MAX_UNAUTHENTICATED
    await asyncio.gather(*map(is_closed, stalled))
    assert "Traceback" not in await node.process.text()


async def test_invalid_message_closes_only_its_connection(node: Watched) -> None:
    encode = msgspec.msgpack.encode
    assert not await is_greeted(node, presenting(identity_of("mallory")), node.bomb[:150]), "a hello is no pickle"
    for number, frame in enumerate(
        (
            node.bomb,
            encode(node.bomb),
            encode([node.bomb]),
            encode({"type": "append_entries"}),
            encode([[99, 1, 2]]),
            encode([[1, -1, 0, 0, 0, 0.0, []]]),
            encode([[8, 1, bytes(messages.MAX_COMMAND_BYTES + 1)]]),
            b"\x91" * 100_000,
            b"\xdd\xff\xff\xff\xff",
            b"\xc1",
        ),
        start=1,
    ):
        rogue = await Rogue.joins(node)
        rogue.send(frame)
        await is_closed(rogue.ends)
        await node.is_healthy(number)
    rogue = await Rogue.joins(node)
    rogue.ends[1].write(struct.pack(">I", 100_000_000) + bytes(10_000))
    await is_closed(rogue.ends)
    await node.is_healthy(1000)


async def test_pysyncobj_commands_from_a_member_are_refused(node: Watched) -> None:
    """PySyncObj pickles its commands for code versions and membership."""
    rogue = await Rogue.joins(node)
    for kind in (1, 2, 3, 4, 0x80):
        rogue.send(messages.encode([messages.ForwardProposal(kind, bytes([kind]) + node.bomb)]))
        while not (known := [m for m in await rogue.hears() if isinstance(m, messages.ForwardProposalReply)]):
            continue
        assert (known[0].request, known[0].index) == (kind, 0) and known[0].error
    rogue.ends[1].transport.abort()
    await node.is_healthy()


async def test_pickle_in_a_payload_is_not_loaded(node: Watched) -> None:
    rogue = await Rogue.joins(node)
    rogue.send(messages.encode([messages.ForwardProposal(1, b"\x00" + node.bomb)]))
    while not (known := [m for m in await rogue.hears() if isinstance(m, messages.ForwardProposalReply)]):
        continue
    assert known[0].index
    rogue.ends[1].transport.abort()
    await node.is_healthy()


@pytest.mark.parametrize("kind", [0, 2, 3, 4, 0x80])
async def test_false_leader_cannot_execute_code(node: Watched, kind: int) -> None:
    """Like any leader, it can write to the log, but nothing more."""
    await node.propose("c.1")
    status = await node.line.ask("status")
    last, term, rogue = status["applied"], status["term"], await Rogue.joins(node)
    entry = (bytes([kind]) + node.bomb, last + 1, 1000)
    rogue.send(messages.encode([messages.AppendEntries(1000, last, term, last + 1, 0.0, [entry])]))
    if kind != 2:
        while not [m for m in await rogue.hears() if isinstance(m, messages.AppendEntriesReply) and m.index > last]:
            continue
    rogue.send(messages.encode([messages.InstallSnapshot(1000, last + 10, 1000, len(node.bomb), 0, node.bomb, 1.0)]))
    while not [m for m in await rogue.hears() if isinstance(m, messages.InstallSnapshotReply) and m.offset == 0]:
        continue
    rogue.ends[1].transport.abort()
    await node.is_healthy()


async def test_impossible_values_do_not_stop_the_consensus(tmp_path: Path) -> None:
    """Send impossible terms, indexes, sizes and times, then restart the node."""
    node = Watched(tmp_path)
    most = 2**64 - 1
    async with node.running():
        await node.propose("c.1")
        for number in (most, 2**63, 2**62, 2**53, 2**31):
            status = await node.line.ask("status")
            last, term = status["applied"], status["term"]
            entry = (b"\0x", last + 1, number)
            lies = [
                [1, number, last, term, last, 0.0, []],
                [1, term, last, term, last, 0.0, []],
                [1, term + 1, last, term, number, 0.0, [entry]],
                [1, term + 1, last, term, last, 0.0, [(b"\0x", number, term)]],
                [1, term + 1, 0, 0, last, 0.0, [(b"\0x", 1, term + 1), (b"\0x", 2, term + 1), (b"\0x", 3, term + 1)]],
                [1, term + 1, number, number, last, 0.0, []],
                [2, number, False, 0, 0.0],
                [2, term, True, number, 0.0],
                [2, term, True, 1, float("inf")],
                [3, term + 1, number, term, 10, 0, b"x", 0.0],
                [3, term + 1, last + 9, number, number, 0, b"x", 0.0],
                [3, number, 1, 1, 1, 0, b"x", 0.0],
                [4, term, last, number, 0.0],
                [5, number, number, number, False, True],
                [5, number, number, number, True, False],
                [6, number, False, False],
                [6, number, True, False],
                [7, number],
                [8, number, b"\0x"],
                [9, number, number, number, number],
                [10, number],
                [11, number, number],
            ]
            for lie in lies:
                rogue = await Rogue.joins(node)
                rogue.send(msgspec.msgpack.encode([lie]))
                rogue.send(msgspec.msgpack.encode([[10, 7]]))
                with suppress(asyncio.IncompleteReadError, ConnectionError):  # it may be disconnected
                    while not [m for m in await rogue.hears() if isinstance(m, messages.ReadIndexReply)]:
                        continue
                rogue.ends[1].transport.abort()
                assert node.process.running, lie
            await node.propose(f"well.{number}")
    async with node.running():
        await node.propose("well.again")
        assert (await node.line.ask("status"))["term"] < 2**62


# -- on disk ---------------------------------------------------------------------------------------------------------


async def stopped_with_two_segments(tmp_path: Path) -> tuple[Watched, list[Path]]:
    """Return a stopped node that has committed commands in two runs."""
    node = Watched(tmp_path)
    for start in range(2):
        async with node.running():
            for number in range(20):
                await node.propose(f"c.{start * 20 + number + 1}")
    segments = sorted(node.raft.glob("log-*"))
    assert len(segments) >= 2
    return node, segments


async def refuses(node: Watched, path: Path) -> None:
    sentence = await node.refuses_to_start()
    assert str(path) in sentence and sentence.endswith("."), sentence
    assert node.captured() == []
    assert not node.marker.exists()


async def test_pickle_instead_of_or_inside_a_segment_is_refused(tmp_path: Path) -> None:
    node, segments = await stopped_with_two_segments(tmp_path)
    for path in segments:
        good = path.read_bytes()
        path.write_bytes(node.bomb)
        await refuses(node, path)
        path.write_bytes(good)
    path = segments[0]
    good = path.read_bytes()
    middle = len(good) // 2
    for rest in (good[middle + len(node.bomb) :], good[middle:]):
        path.write_bytes(good[:middle] + node.bomb + rest)
        await refuses(node, path)
    path.write_bytes(good)
    async with node.running():
        await node.is_healthy()


async def test_pickle_inside_a_snapshot_is_refused(tmp_path: Path) -> None:
    node = Watched(tmp_path)
    node.setup = msgspec.structs.replace(node.setup, compact_entries=10)
    async with node.running():
        for number in range(30):
            await node.propose(f"c.{number + 1}")

        def is_made() -> list[Path]:
            return list(node.raft.glob("snapshot-" + "[0-9]" * 12))

        await node.process.wait_until(is_made, "a snapshot is made")
    path = max(is_made())  # none that is still being written
    good = path.read_bytes()
    for bad in (node.bomb, good[:60] + node.bomb + good[60 + len(node.bomb) :], good + node.bomb):
        path.write_bytes(bad)
        await refuses(node, path)
    path.write_bytes(good)
    async with node.running():
        await node.is_healthy(1)


@pytest.mark.parametrize("kind", [0, 1, 2, 3, 0x80])
async def test_valid_log_of_pickles_executes_nothing(tmp_path: Path, kind: int) -> None:
    """An attacker with disk access can forge the format. Unknown kinds of entries are skipped or refused."""
    node = Watched(tmp_path)
    node.raft.mkdir(parents=True)
    wal = Wal(Disk(node.raft), base=None, entropy=os.urandom)
    wal.add(b"\x01", 1, 0)
    wal.add(b"\x02" + msgspec.msgpack.encode(["a"]), 2, 0)
    wal.add(bytes([kind]) + node.bomb, 3, 0)
    wal.setRaftCommitIndex(3)
    wal.onOneSecondTimer()
    wal.sync()
    wal._destroy()
    await starts_or_refuses(node)


async def test_valid_snapshot_of_pickles_executes_nothing(tmp_path: Path) -> None:
    node = Watched(tmp_path)
    node.raft.mkdir(parents=True)
    disk = Disk(node.raft)
    meta = SnapshotMeta(index=2, term=0, voters=("a",), config_index=2)
    for _ in Snapshots(disk).write(meta, [node.bomb, node.bomb]):
        pass
    wal = Wal(disk, base=None, entropy=os.urandom)
    wal.add(b"\x01", 1, 0)
    wal.add(b"\x02" + msgspec.msgpack.encode(["a"]), 2, 0)
    wal.sync()
    wal._destroy()
    await starts_or_refuses(node)


async def starts_or_refuses(node: Watched) -> None:
    """Wait until the node works or has exited with an error message. It must execute nothing."""
    async with node.started() as process:

        async def is_decided() -> bool:
            with suppress(NoResponse):
                return bool((await node.line.ask("status"))["ready"])
            return not process.running

        await until(is_decided, "it starts or refuses")
        text = await process.text()
        if process.running:
            await node.propose("well.1")
        else:
            assert process.returncode == 1, text
            assert text.strip().endswith("."), text
        node.line.close()
    assert node.captured() == []
    assert not node.marker.exists()


# -- another library, and a flood ------------------------------------------------------------------------------------


async def test_other_pysyncobj_version_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pysyncobj_patch, "VERSION", "0.3.14")
    listen = socket.create_server(("127.0.0.1", 0))
    config = RaftConfig(
        me="a",
        listen=listen,
        cluster_id="c" * 16,
        tls=tls_of("a", "a"),
        addresses={},
        bootstrap=True,
        folder=tmp_path / "raft",
    )
    consensus = PySyncObjConsensus(Ledger(), config)
    try:
        with pytest.raises(StartFailed, match=r"0\.3\.17 is needed, and 0\.3\.14 is installed.*pip install"):
            await consensus.start()
        assert not (tmp_path / "raft").exists(), "it looked at nothing"
    finally:
        await consensus.stop()
        listen.close()


@pytest.mark.serial
async def test_cluster_commits_during_a_flood_of_garbage(tmp_path: Path) -> None:
    async with AsyncExitStack() as stack:
        nodes = [Watched(tmp_path, "a")]
        await stack.enter_async_context(nodes[0].running())
        for name in "bc":
            node = Watched(tmp_path, name, addresses={"a": nodes[0].address})
            await stack.enter_async_context(node.running())
            await with_retries(lambda me=name: nodes[0].line.ask("change", "add_voter", me, 2.0))
            nodes.append(node)
        files_before = [psutil.Process(node.process.pid).num_fds() for node in nodes]
        committed: list[float] = []

        async def commit() -> None:
            while True:
                await nodes[len(committed) % 3].propose(f"flood.{len(committed) + 1}")
                committed.append(time.monotonic())

        committing = asyncio.create_task(commit())
        start = time.monotonic()
        sent = await flood(nodes)
        end = time.monotonic()
        committing.cancel()
        with suppress(asyncio.CancelledError):
            await committing
        assert sent > GARBAGE_PER_S * GARBAGE_S / 2, "there was no flood"
        during = [start, *(moment for moment in committed if start < moment < end), end]
        pauses = [after - before for before, after in itertools.pairwise(during)]
        assert len(during) > 50 and max(pauses) < 2.0, (len(during), max(pauses))
        for node, before in zip(nodes, files_before, strict=True):
            await node.is_healthy(ord(node.setup.me))

            def is_calm(pid: int = node.process.pid, before: int = before) -> bool:
                return psutil.Process(pid).num_fds() <= before + 5

            await until(is_calm, "the garbage's files are closed")


async def flood(nodes: list[Watched]) -> int:
    """Open many connections that send garbage or nothing. Return their number."""
    loop = asyncio.get_running_loop()
    held: deque[socket.socket] = deque()
    hello = client_hello()
    start, sent = time.monotonic(), 0
    try:
        while (passed := time.monotonic() - start) < GARBAGE_S:
            if sent >= passed * GARBAGE_PER_S:
                await asyncio.sleep(0.005)
                continue
            held.append(socket.socket())
            held[-1].setblocking(False)
            with suppress(ConnectionError):
                await loop.sock_connect(held[-1], ("127.0.0.1", nodes[sent % len(nodes)].setup.port))
                await loop.sock_sendall(held[-1], (os.urandom(1000), hello, nodes[0].bomb, b"")[sent % 4])
            sent += 1
            if len(held) > 400:
                held.popleft().close()
    finally:
        for sock in held:
            sock.close()
    return sent


async def with_retries(ask: Callable[[], Awaitable[None]]) -> None:
    async def is_accepted() -> bool:
        with suppress(Refused):
            await ask()
            return True
        return False

    await until(is_accepted, "the node accepts the request")
