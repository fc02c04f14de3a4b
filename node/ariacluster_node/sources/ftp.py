"""List FTP folders with MLSD (RFC 3659, section 7), or else with LIST in the format of Unix or Windows.

No library does this here. `ftplib` blocks, and reads no LIST. Clients such as aioftp open their own connections, which would
bypass the gateway's address check and its proxies.
"""

import asyncio
import re
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Literal, NamedTuple
from urllib.parse import unquote_to_bytes

from ariacluster.domain.errors import ListingFailed, NotAFolder
from ariacluster.domain.url_parser import split
from ariacluster_node.gateway.connections import Route
from ariacluster_node.gateway.errors import LIBRARY_ERRORS, translate
from ariacluster_node.gateway.ftp_replies import FtpReply, error_of, read_reply
from ariacluster_node.gateway.origin_session import name_of_server
from ariacluster_node.sources.file_servers import child_of, folder_link, login_of
from ariacluster_node.sources.folder_tree import Child, Folder, add_tree
from ariacluster_node.sources.interface import Listing
from ariacluster_node.sources.paths import shown
from ariacluster_node.sources.walk import Walk, check_count
from ariacluster_node.system.concurrency import in_turns

MAX_INTERIM_REPLIES = 10

PIPELINED_COMMANDS = 32
"""The number of MDTM commands that are sent before their replies are read. LIST has no exact dates, and a round trip for each
file would take minutes."""

_UNIX = re.compile(
    rb"(?P<type>[-a-zD])[-a-zA-Z]{9}\S? .{0,200}?(?<= )(?P<size>\d{1,19}) +"
    rb"(?:[^\d ]{3,12} +\d\d?|\d\d? [^\d ]{3,12}|\d{4}-\d\d-\d\d) +(?:\d\d?:\d\d(?::\d\d)?|\d{4}) (?P<name>.+)"
)
_WINDOWS = re.compile(
    rb"[-/\d]{8,10} +\d\d?:\d\d(?: ?[AP]M)? +(?:(?P<type><\w+>) ++|(?P<size>[\d,]{1,25}) )(?P<name>.+)"
)
_TOTAL = re.compile(rb"(?:[^\s=]+ [\d.,]+[KMGT]?)?")
_OWN_FOLDER = re.compile(rb"\A(?:\S*;)?type=[cp]dir;", re.IGNORECASE)
"""Matches the lines in which MLSD lists the folder itself and its parent."""
_LINE_BREAK = re.compile(rb"[\r\n\0]")

Kind = Literal["file", "folder", "link", "other"]

_KINDS: dict[bytes, Kind] = {b"file": "file", b"-": "file", b"dir": "folder", b"d": "folder", b"<DIR>": "folder"}


class Line(NamedTuple):
    """One parsed line of an FTP server's index of a folder."""

    name: bytes
    kind: Kind
    size: int | None = None
    modified: str = ""
    """The modification time as the server gives it; empty unless it is exact."""


def parse_mlsd(line: bytes) -> Line:
    """Parse a line of the reply to MLSD. Raises `ListingFailed` if it is malformed."""
    # Some servers break the RFC with a space inside the facts, in the target of a symbolic link.
    text, _, name = line.partition(b"; " if b"; " in line else b" ")
    facts = dict(fact.partition(b"=")[::2] for fact in text.lower().split(b";"))
    if not name or not (kind := facts.get(b"type")):
        raise _unreadable(line)
    size = int(facts[b"size"]) if re.fullmatch(rb"\d{1,19}", facts.get(b"size", b"")) else None
    modified = facts.get(b"modify", b"").decode(errors="replace")
    return Line(name, _KINDS.get(kind, "link" if b"link" in kind else "other"), size, modified)


def parse_list(line: bytes) -> Line:
    """Parse a line of the reply to LIST, in the format of Unix or Windows. Raises `ListingFailed` if it has neither."""
    if (found := _UNIX.fullmatch(line) or _WINDOWS.fullmatch(line)) is None:
        raise _unreadable(line)
    if found["type"] in (b"l", b"<JUNCTION>", b"<SYMLINK>", b"<SYMLINKD>"):
        return Line(found["name"].partition(b" -> ")[0], "link")
    size = int(b"0" + found["size"].replace(b",", b"")) if found["size"] else None
    return Line(found["name"], _KINDS.get(found["type"] or b"-", "other"), size)


def _unreadable(line: bytes) -> ListingFailed:
    return ListingFailed("listing.ftp_line", line=shown(line.decode(errors="replace")))


async def list_ftp(walk: Walk) -> Listing:
    """List an FTP folder with its subfolders. This uses one connection, because many servers allow only a few."""
    session, target = walk.session, split(walk.link)
    route = await session.network.route(target, session.options, session.local_servers)
    async with AsyncExitStack() as connection:

        async def log_in() -> _Client:
            client = _Client(walk, route, *await connection.enter_async_context(_connect(walk, route, target.port)))
            await client.log_in()
            return client

        client = await log_in()

        async def read(folder: Folder) -> None:
            nonlocal client
            try:
                if client.is_out_of_step:
                    await connection.aclose()
                    client = await log_in()
                await client.read_folder(folder)
            except LIBRARY_ERRORS as error:
                raise translate(error, name_of_server(walk.link), route.proxy) from None

        if not target.path.endswith("/") and await client.is_file(walk.link):
            raise NotAFolder("listing.no_folder")
        await add_tree(walk, folder_link(walk), read, workers=1)
    return await walk.listing("ftp")


@asynccontextmanager
async def _connect(
    walk: Walk, route: Route, port: int
) -> AsyncIterator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
    session, target = walk.session, split(walk.link)._replace(port=port)
    reader, writer = await session.network.open_stream(route, target, session.connect_timeout, session.timeout)
    try:
        yield reader, writer
    except LIBRARY_ERRORS as error:
        raise translate(error, name_of_server(walk.link), route.proxy) from None
    finally:
        writer.transport.abort()


class _Client:
    """An FTP control connection for listing folders.

    Like aria2, it doesn't ask for UTF-8, because the server must spell the names in the same way for both.
    """

    def __init__(self, walk: Walk, route: Route, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._walk, self._reader, self._writer = walk, reader, writer
        self._route = route.to_peer_of(writer)
        self._home = b""
        self._commands = [b"MLSD", b"LIST -a", b"LIST"]
        """The commands for an index that are left to try. Most servers need `-a` to show hidden files, but others look for a
        file of that name."""
        self.is_out_of_step = False
        """Whether a command was interrupted, so that its reply could be taken for that of the next command."""

    async def log_in(self) -> None:
        user, password = login_of(self._walk)
        self._check(await self._final_reply(), b"")
        if (await self._require(b"USER", user)).code != 230:
            await self._require(b"PASS", password)
        await self._require(b"TYPE", b"I")  # Servers answer SIZE only in binary mode.
        home = re.search(rb'"((?:[^"]|"")*)"', (await self._require(b"PWD")).data)
        self._home = home[1].replace(b'""', b'"').rstrip(b"/") if home else b""

    def _path_of(self, url: str) -> bytes:
        """Return the absolute path on the server that a link stands for.

        A link's path begins at the home folder, or with `%2F` at the root (RFC 1738, section 3.2.2).
        """
        path = unquote_to_bytes(split(url).path.strip("/"))
        return b"/" + path.lstrip(b"/") if path.startswith(b"/") else self._home + b"/" + path

    async def is_file(self, url: str) -> bool:
        path = self._path_of(url)
        return (await self._ask(b"CWD", path)).code >= 300 and (await self._ask(b"SIZE", path)).code != 550

    async def read_folder(self, folder: Folder) -> None:
        self.is_out_of_step = True
        # Change to the folder first, because LIST could mistake a path for options or a pattern.
        reply = await self._ask(b"CWD", path := self._path_of(folder.url))
        self.is_out_of_step = reply.code < 500
        self._check(reply, b"CWD", path)
        while not await self._transfer(self._commands[0], folder) and self._commands[1:]:
            del self._commands[0]
        # The command that has worked for the first folder is used for all.
        # If ProFTPD refuses MLSD for a later one, LIST would show that as empty.
        del self._commands[1:]
        async for child in in_turns(folder.children()):
            if child.is_unsure:
                folder.correct(child, await self._follow(child))
        undated: list[Child] = []
        async for child in in_turns(folder.children()):
            if not (child.is_folder or child.version):
                undated.append(child)
            if len(undated) == PIPELINED_COMMANDS:
                await self._add_dates(folder, undated)
                undated.clear()
        await self._add_dates(folder, undated)
        self.is_out_of_step = False

    async def _follow(self, link: Child) -> Child | None:
        """Return the file or folder that a symbolic link leads to. A broken link is reported as skipped, and gives None."""
        path = self._path_of(link.url)
        if (await self._ask(b"CWD", path)).code < 300:
            return Child(link.name, f"{link.url}/", is_folder=True)
        if (reply := await self._ask(b"SIZE", path)).code == 550:
            self._walk.skip(link.name, "listing.no_file", may_hide_files=False)
            return None
        return Child(link.name, link.url, size=reply.size if reply.code == 213 else None)

    async def _add_dates(self, folder: Folder, files: list[Child]) -> None:
        for file in files:
            await self._send(b"MDTM", self._path_of(file.url))
        for file in files:
            folder.correct(file, file._replace(version=(await self._reply()).http_date))

    async def _transfer(self, command: bytes, folder: Folder) -> bool:
        """List the current folder with `command`, add its entries to `folder`, and return whether there were any lines.

        Also return False if the server refuses the command and another one is left to try.
        """
        self.is_out_of_step = True
        passive = await self._ask(b"PASV")
        if not (port := passive.port or (await self._ask(b"EPSV")).port):
            self._check(passive, b"PASV")
            raise ListingFailed("listing.malformed")
        has_lines, line_count = False, 0
        # Only the port of the passive reply is used, because its IP address could be that of any machine.
        async with _connect(self._walk, self._route, port) as (reader, _):
            reply = await self._ask(command)
            if reply.code >= 450 and self._commands[1:]:
                return False
            # A further reply may still be due, unless the server has refused the command with code 450 or above.
            self.is_out_of_step = reply.code < 450
            self._check(reply, command)
            async for _turn in in_turns(iter(reader.at_eof, True)):
                async with asyncio.timeout(self._walk.session.timeout):
                    line = (await reader.readline()).removesuffix(b"\n").removesuffix(b"\r")
                line_count += 1
                check_count(line_count)
                self._walk.pages.count_received(len(line))
                if line and (has_lines or not _TOTAL.fullmatch(line)):
                    has_lines = True
                    self._add_line(folder, line, parse_mlsd if command == b"MLSD" else parse_list)
        # Only the last reply tells whether the index is whole. vsftpd confirms even a folder that it can't read.
        if reply.code < 200:
            reply = await self._final_reply()
        self._check(reply._replace(code=550) if b"failed to open directory" in reply.data else reply, command)
        if b"truncated" in reply.data:  # Pure-FTPd ends an index after 10,000 files.
            folder.skip_rest(_unreadable(reply.data.strip()).message)
        return has_lines

    def _add_line(self, folder: Folder, line: bytes, parse: Callable[[bytes], Line]) -> None:
        try:
            entry = parse(line)
        except ListingFailed as error:
            folder.skip_rest(error.message)
            return
        child = child_of(folder, entry.name, entry.kind == "folder", entry.size, entry.modified)
        if entry.name in (b".", b"..") or _OWN_FOLDER.search(line):
            return
        # A name with a line break is skipped, because aria2 would send the rest of it as an FTP command.
        if _LINE_BREAK.search(entry.name):
            folder.skip_rest(_unreadable(line).message)
        elif entry.kind == "other":
            self._walk.skip(folder.path_of(child.name), "listing.no_file", may_hide_files=False)
        else:
            folder.add(child._replace(is_unsure=entry.kind == "link"))

    async def _require(self, verb: bytes, argument: bytes | None = None) -> FtpReply:
        self._check(reply := await self._ask(verb, argument), verb, argument or b"")
        return reply

    def _check(self, reply: FtpReply, verb: bytes, argument: bytes = b"") -> None:
        if error := error_of(reply, verb, argument, name_of_server(self._walk.link)):
            raise error

    async def _ask(self, verb: bytes, argument: bytes | None = None) -> FtpReply:
        await self._send(verb, argument)
        return await self._reply()

    async def _send(self, verb: bytes, argument: bytes | None) -> None:
        if argument and _LINE_BREAK.search(argument):
            raise ListingFailed("listing.ftp_line_break")
        self._writer.write((verb if argument is None else verb + b" " + argument) + b"\r\n")
        async with asyncio.timeout(self._walk.session.timeout):
            await self._writer.drain()

    async def _reply(self) -> FtpReply:
        async with asyncio.timeout(self._walk.session.timeout):
            return await read_reply(self._reader)

    async def _final_reply(self) -> FtpReply:
        for _ in range(MAX_INTERIM_REPLIES):
            if (reply := await self._reply()).code >= 200:
                return reply
        raise ListingFailed("listing.malformed")
