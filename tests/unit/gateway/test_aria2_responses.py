"""Readers that hardly read, and files that are too large, delay nothing else."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import aclosing, closing, nullcontext
from pathlib import Path

import pytest

from ariacluster_node.gateway.aria2_responses import GatewayDownload
from ariacluster_node.gateway.connections import OriginNetwork
from ariacluster_node.gateway.content.file_spec import FileSpec
from ariacluster_node.gateway.errors import GatewayError
from ariacluster_node.gateway.origin_session import OriginSession
from ariacluster_node.gateway.reader_priority import PRIORITY_S, Stream
from ariacluster_node.gateway.remote_file import ByteRange
from ariacluster_node.system.concurrency import Throttle
from tests.support.fakes.clock import FakeClock
from tests.support.servers.scripted import file, listening, scripted
from tests.support.waiting import until

SIZE = 8_000_000


@pytest.fixture
async def download(network: OriginNetwork, tmp_path: Path) -> AsyncIterator[GatewayDownload]:
    async with scripted(lambda request: file(request, bytes(SIZE))) as server:
        links = [f"{server.url}/f.bin"]
        made = GatewayDownload(OriginSession(network, FakeClock(), links, (), {}, ()), tmp_path, lambda: None)
        made.add_file(links, FileSpec())
        made.reader_priority.speed = made.reader_priority.size = SIZE
        with closing(await made.answer(0, "", ByteRange())):
            yield made


async def test_reader_that_is_served_at_once_delays_no_connection(download: GatewayDownload) -> None:
    assert [block async for block in download.read("f.bin", SIZE - 1, SIZE)] == [b"\0"]
    async with asyncio.timeout(0.8 * PRIORITY_S):
        await download.reader_priority.pace(Stream("f.bin", 0, 0, 0), 1)


async def test_stalled_readers_lose_their_connections(download: GatewayDownload) -> None:
    async with aclosing(download.read("f.bin", 1, SIZE)) as one, aclosing(download.read("f.bin", 1, SIZE)) as other:
        assert await anext(one) and await anext(other)
        assert not download.reader_priority.allows_extra_connection
        await until(lambda: download.reader_priority.allows_extra_connection, "another reader may ask", timeout=10)


async def test_huge_file_does_not_reach_aria2(download: GatewayDownload, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ariacluster_node.gateway.remote_file.MAX_SIZE", SIZE - 1)
    with pytest.raises(GatewayError, match="too_large"):
        await download.answer(0, "", ByteRange())


@pytest.mark.parametrize(
    "reason", ["", "checksum", "mirror", "dry run", "digest", "speed limit", "partial file", "incomplete", "stalled"]
)
async def test_small_file_gets_a_length_only_for_a_reason(network: OriginNetwork, tmp_path: Path, reason: str) -> None:
    size, has_replied = 6_000 if reason in ("incomplete", "stalled") else 4_000, asyncio.Event()
    download: GatewayDownload

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        digest = b"Digest: SHA=%b=\r\n" % (b"A" * 27) if reason == "digest" else b""
        writer.write(b'HTTP/1.1 200 OK\r\nETag: "1"\r\n%bContent-Length: %d\r\n\r\n%b' % (digest, size, bytes(2_000)))
        await until(lambda: download.files[0].validator, "the gateway to check the first bytes")
        writer.write(bytes(2_000))
        if reason == "stalled":
            await has_replied.wait()
            writer.write(bytes(2_000))

    async with listening(serve) as address:
        links, throttle = [f"http://{address}/f.bin"], Throttle(lambda: 100_000 if reason == "speed limit" else 0)
        links += [f"http://{address}/mirror.bin"] if reason == "mirror" else []
        session = OriginSession(network, FakeClock(), links, (), {"dry-run": "true"} if reason == "dry run" else {}, ())
        download = GatewayDownload(session, tmp_path, lambda: None, [throttle])
        download.record.partial_files = {"other.bin"} if reason == "partial file" else set()
        download.add_file(links, FileSpec(has_checksum=reason == "checksum"))
        with closing(await download.answer(0, "", ByteRange())) as reply:
            assert (reply.length, download.files[0].omitted_length) == ((size, 0) if reason else (None, size))
            has_replied.set()
            received = b""
            with pytest.raises(GatewayError) if reason == "incomplete" else nullcontext():
                async for block in reply.blocks:
                    received += block
            assert len(received) == (4_000 if reason == "incomplete" else size)
