"""The replies of FTP servers, in the words of vsftpd, ProFTPD, Pure-FTPd, FileZilla and IIS."""

import asyncio

import pytest

from ariacluster.domain.error_codes import FTP_REFUSED, LOGIN_FAILED, NEEDS_FTPS, NOT_FOUND, OVERLOADED
from ariacluster_node.gateway.ftp_replies import FtpReply, error_of, read_reply


def reply_of(text: str) -> FtpReply:
    return FtpReply(int(text[:3]), f"{text}\r\n".encode())


@pytest.mark.parametrize(
    ("command", "text", "code"),
    [
        ("", "421 There are too many connections from your internet address.", OVERLOADED),
        ("PASS x", "530 Sorry, the maximum number of clients (2) from your host are already connected.", OVERLOADED),
        ("SIZE a", "421 Service not available, closing control connection.", OVERLOADED),
        ("USER ada", "530 Non-anonymous sessions must use encryption.", NEEDS_FTPS),
        ("USER ada", "421-Sorry, cleartext sessions are not accepted.\r\n421 Please reconnect using TLS.", NEEDS_FTPS),
        ("USER ada", "503 Use AUTH first.", NEEDS_FTPS),
        ("USER ada", "534 Policy requires SSL.", NEEDS_FTPS),
        ("PASV", "550 SSL/TLS required on the data channel.", NEEDS_FTPS),
        ("RETR a", "522 Data connections must be encrypted.", NEEDS_FTPS),
        ("PASS x", "530 Login authentication failed", LOGIN_FAILED),
        ("USER max", "530 User max cannot log in.", LOGIN_FAILED),
        ("RETR ssl-required.txt", "550 ssl-required.txt: No such file or directory", NOT_FOUND),
        ("CWD a", "550 /pub/ssl/a: No such file or directory", NOT_FOUND),
        ("RETR a", "425 Failed to establish connection.", FTP_REFUSED),
        ("MDTM a", "500 Unknown command.", None),
    ],
)
def test_refusal_is_understood(command: str, text: str, code: int | None) -> None:
    verb, _, argument = command.encode().partition(b" ")
    error = error_of(reply_of(text), verb, argument, "host")
    assert (error and error.code) == code


def test_login_that_has_worked_is_not_blamed() -> None:
    error = error_of(reply_of("530 No"), b"PASS", b"x", "host", has_served=True)
    assert error and error.code == OVERLOADED


def test_password_is_not_repeated() -> None:
    error = error_of(reply_of("500 'PASS s3cret': not understood"), b"PASS", b"s3cret", "host")
    assert error and "s3cret" not in error.message


@pytest.mark.parametrize(
    ("text", "port"),
    [("227 (1,2,3,4,1,2).", 258), ("227 =1,2,3,4,1,2", 258), ("229 (|||9|)", 9), ("229 (|||99999|)", 0)],
)
def test_passive_port_is_read(text: str, port: int) -> None:
    assert reply_of(text).port == port


@pytest.mark.parametrize("data", [b"SSH-2.0\r\n", b"220-\r\n" * 20_000, b"220-cut\r\n"], ids=["ssh", "endless", "cut"])
async def test_malformed_reply_is_an_error(data: bytes) -> None:
    reader = asyncio.StreamReader()
    reader.feed_data(data)
    reader.feed_eof()
    with pytest.raises((ValueError, EOFError)):
        await read_reply(reader)
