"""The formats of FTP listings, and servers that fail or lie."""

import asyncio

import pytest

from ariacluster.domain.errors import ListingFailed
from ariacluster.domain.task_spec import GroupSpec, TaskSpec
from ariacluster_node.gateway.connections import OriginNetwork
from ariacluster_node.gateway.resolver import Resolver
from ariacluster_node.sources import walk
from ariacluster_node.sources.ftp import Line, parse_list, parse_mlsd
from ariacluster_node.sources.interface import Listing
from ariacluster_node.sources.lister import SourceLister
from ariacluster_node.system.clock import SystemClock
from tests.support.servers import ftp

FILE = b"type=file;size=1; a\r\n"


async def list_link(link: str, *, allow_local: bool = True) -> Listing:
    lister = SourceLister(OriginNetwork(Resolver().addresses, allow_local=allow_local), SystemClock())
    return await lister.list_files(TaskSpec(urls=(link,), group=GroupSpec()))


async def gap_in(link: str) -> str:
    """Return why a listing with one file may lack others."""
    found = await list_link(link)
    [skipped] = found.entries.skipped()
    assert found.file_count == 1 and skipped.is_blocking
    return skipped.reason


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        (b"-rw-r--r--    1 0        0              12 Jan 05  2020  a b ", Line(b" a b ", "file", 12)),
        (b"-rw-r--r--+ 1 me Domain Users 7 Dec  5 10:00 1 Jan 1 2020 x", Line(b"1 Jan 1 2020 x", "file", 7)),
        (b"drwxr-sr-t 2 ftp 4096 2020-01-05 10:00 d", Line(b"d", "folder", 4096)),
        (b"-rw-r--r-- 1 10 20 30 5 Mai 2020 f", Line(b"f", "file", 30)),
        (b"lrwxrwxrwx 1 0 0 3 Jan 05 10:00 new -> ../v2", Line(b"new", "link")),
        (b"crw-rw-rw- 1 0 0 1,   5 Jan 05 10:00 zero", Line(b"zero", "other", 5)),
        (b"01-05-20  10:00AM       <DIR>          My Files", Line(b"My Files", "folder")),
        (b"01-05-2020  22:00             1,234 1 a.txt", Line(b"1 a.txt", "file", 1234)),
    ],
)
def test_list_formats(line: bytes, expected: Line) -> None:
    assert parse_list(line) == expected


def test_mlsd_types() -> None:
    lines = (b"Type=cdir; /pub", b"type=OS.unix=slink:/x; a", b"type=OS.unix=symlink; a", b"Type=DIR;sizd=4; a")
    assert [parse_mlsd(line).kind for line in lines] == ["other", "link", "link", "folder"]
    assert parse_mlsd(b"type=OS.unix=slink:/my files;size=9; a; b").name == b"a; b"


@pytest.mark.parametrize(
    ("body", "code"),
    [
        (b"type=file; ../a\r\n", "listing.outside"),
        (b"type=file; a\rDELE b\r\n", "listing.ftp_line"),
        (b"\r\n" * 200, "listing.too_many"),
        (b"x" * 100_000, "listing.failed"),
    ],
    ids=["outside", "command", "endless", "long line"],
)
async def test_hostile_listing_fails(body: bytes, code: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(walk, "MAX_ENTRIES", 100)
    async with ftp.scripted(body) as server:
        server.replies["MLSD"] = "150 OK"
        with pytest.raises(ListingFailed) as raised:
            await list_link(server.url)
    assert code in raised.value.message


async def test_unknown_line_is_skipped() -> None:
    async with ftp.scripted(FILE + b"rest of a name\r\n") as server:
        server.replies["MLSD"] = "150 OK"
        assert "listing.ftp_line" in await gap_in(server.url + "/")


async def test_listing_that_breaks_off_is_incomplete() -> None:
    async with ftp.scripted(FILE * 2) as server:
        server.replies["MLSD"], server.replacement = "150 OK", FILE
        assert "451" in await gap_in(server.url)


async def test_refused_subfolder_is_not_taken_for_an_empty_one(monkeypatch: pytest.MonkeyPatch) -> None:
    async with ftp.scripted(FILE + b"type=dir; private\r\n") as server:
        send, server.replies = server._send, {"MLSD": "150 OK", "LIST": "150 OK"}

        async def send_then_refuse(client: asyncio.StreamReader, data: asyncio.StreamWriter, offset: int) -> bool:
            await send(client, data, offset)
            server.body, server.replies["MLSD"] = b"", "550 Permission denied"  # as ProFTPD does
            return False

        monkeypatch.setattr(server, "_send", send_then_refuse)
        assert "Permission denied" in await gap_in(server.url + "/")


@pytest.mark.parametrize("reply", ["550 Permission denied", "421 Closing the connection"])
async def test_each_refused_subfolder_is_named(monkeypatch: pytest.MonkeyPatch, reply: str) -> None:
    async with ftp.scripted(FILE + b"type=dir; x\r\ntype=dir; y\r\ntype=dir; z\r\n") as server:
        send, server.replies = server._send, {"MLSD": "150 OK"}

        async def send_then_refuse(client: asyncio.StreamReader, data: asyncio.StreamWriter, offset: int) -> bool:
            await send(client, data, offset)
            server.replies["CWD"] = reply
            return False

        monkeypatch.setattr(server, "_send", send_then_refuse)
        found = await list_link(server.url + "/")
    assert (found.file_count, [entry.path for entry in found.entries.skipped()]) == (1, ["x", "y", "z"])


async def test_link_cannot_add_a_command() -> None:
    async with ftp.scripted(FILE) as server:
        with pytest.raises(ListingFailed, match="line breaks"):
            await list_link(f"{server.url}%0D%0ADELE%20a/")


@pytest.mark.parametrize("scheme", ["ftp", "sftp"])
async def test_own_machine_gets_no_connection(scheme: str) -> None:
    async with ftp.scripted(FILE) as server:
        with pytest.raises(ListingFailed) as raised:
            await list_link(server.url.replace("ftp", scheme), allow_local=False)
        assert "failure.local_server" in raised.value.message and not server.handlers


async def test_other_protocol_fails_an_sftp_listing() -> None:
    async with ftp.scripted(FILE) as server:
        server.replies[""] = "SSH-1.0-old"
        with pytest.raises(ListingFailed):
            await list_link(f"s{server.url}")
