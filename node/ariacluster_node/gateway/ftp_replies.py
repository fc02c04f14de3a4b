"""Read the replies of FTP servers (RFC 959, section 4.2), and say what a refusal means."""

import asyncio
import contextlib
import re
from datetime import UTC, datetime
from email.utils import format_datetime
from typing import NamedTuple

from ariacluster.domain import error_codes
from ariacluster.messages import message
from ariacluster_node.gateway.errors import GatewayError

MAX_REPLY_BYTES = 64 * 1024
"""The longest reply of an FTP server that is accepted, as in aria2."""

MAX_TEXT_CHARS = 200

_PORT = re.compile(rb"\|{3}([0-9]{1,5})\||(?:[0-9]{1,3}, ?){4}([0-9]{1,3}), ?([0-9]{1,3})")

# "Too many connections" and "TLS required" are recognized by their text, because many servers give them the code of a wrong
# password.
_BUSY = re.compile(r"too many|\bmax(?:imum)?\b|\blimit|again later|\bbusy\b", re.IGNORECASE)
_TLS = re.compile(r"\b(?:TLS|SSL|FTPE?S|AUTH|encrypt\w*|secure|clear ?text)\b", re.IGNORECASE)
_DEMAND = re.compile(r"\b(?:require[ds]|must)\b", re.IGNORECASE)


class FtpReply(NamedTuple):
    """One reply of an FTP server: its three-digit code, and the raw bytes of all its lines."""

    code: int
    data: bytes

    @property
    def port(self) -> int:
        """The port in a reply to PASV or EPSV (RFC 2428), or 0."""
        found = _PORT.search(self.data) if self.code in (227, 229) else None
        port = int(found[1] or 256 * int(found[2]) + int(found[3])) if found else 0
        return port if port <= 65_535 else 0

    @property
    def size(self) -> int:
        """The file size in a reply to SIZE (RFC 3659, section 4), or 0."""
        found = re.match(rb"213 +([0-9]{1,19})\s", self.data)
        return int(found[1]) if found else 0

    @property
    def http_date(self) -> str:
        """The modification time in a reply to MDTM (RFC 3659, section 3) as an HTTP date, or empty."""
        with contextlib.suppress(ValueError):
            if found := re.match(rb"213 +([0-9]{14})", self.data):
                time = datetime.strptime(found[1].decode(), "%Y%m%d%H%M%S").replace(tzinfo=UTC)
                return format_datetime(time, usegmt=True)
        return ""


async def read_reply(reader: asyncio.StreamReader) -> FtpReply:
    """Read the next reply. Raises `OSError`, `EOFError`, or `ValueError` if it is malformed."""
    data = bytearray()
    while len(data) <= MAX_REPLY_BYTES:
        line = await reader.readline()
        if not line.endswith(b"\n"):
            raise EOFError
        data += line
        code = int(data[:3])
        if line[:3] == data[:3] and line[3:4] != b"-":
            return FtpReply(code, bytes(data))
    raise ValueError


def error_of(
    reply: FtpReply, verb: bytes, argument: bytes, host: str, *, has_served: bool = False
) -> GatewayError | None:
    """Return the error in the reply to an FTP command; None if aria2 can go on. For the server's greeting, `verb` is empty.

    `has_served` says that the login has worked before, so a refused login only means one connection too many.
    """
    is_success = reply.code < 400 and reply.code != 332  # 332 asks for an account, which aria2 can't give.
    # aria2 can go on if SIZE, MDTM or REST fails, but not after reply 421, with which the server ends the connection.
    is_optional = verb in (b"SIZE", b"MDTM", b"REST") and reply.code not in (332, 421)
    if is_success or is_optional:
        return None
    lines = re.sub(rb"(?m)^[0-9]{3}[ -]", b"", reply.data)
    # The reply may repeat the command's argument: a password, or a file name with a word such as "busy" that would mislead.
    words = _masked(lines, argument) if argument else lines
    meaning = words.decode(errors="replace")
    is_login = verb in (b"", b"USER", b"PASS")
    if is_login and (has_served or _BUSY.search(meaning)):
        code, reason = error_codes.OVERLOADED, "failure.ftp_busy"
    elif reply.code in (522, 534) or (_TLS.search(meaning) and (is_login or _DEMAND.search(meaning))):
        code, reason = error_codes.NEEDS_FTPS, "failure.ftps"
    elif reply.code == 421 or (is_login and reply.code // 100 == 4):
        code, reason = error_codes.OVERLOADED, "failure.ftp_busy"
    elif verb and reply.code in (332, 530, 532):
        code, reason = error_codes.LOGIN_FAILED, "failure.ftp_login"
    elif verb in (b"CWD", b"RETR") and reply.code == 550:
        code, reason = error_codes.NOT_FOUND, "failure.ftp_file"
    else:
        code, reason = error_codes.FTP_REFUSED, "failure.ftp_passive" if verb == b"PASV" else "failure.ftp"
    text = " ".join((words if verb == b"PASS" else lines).decode(errors="replace").split())
    text = "".join(filter(str.isprintable, text[:MAX_TEXT_CHARS]))
    return GatewayError(code, message("failure.ftp_reply", host=host, reply=f"{reply.code} {text}", error=reason))


def _masked(text: bytes, phrase: bytes) -> bytes:
    """Replace the phrase by asterisks, unless it is only part of a word."""
    text, phrase = (re.sub(rb"\w+", b"\0\\g<0>\0", part) for part in (text, phrase))
    return text.replace(phrase, b"***").replace(b"\0", b"")
