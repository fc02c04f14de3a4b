"""The kind and code of an HTTP status, and of an error in a connection."""

import errno
import ssl

import aiohttp
import pytest

from ariacluster.domain import error_codes
from ariacluster.domain.task import FailureKind
from ariacluster.messages import to_text
from ariacluster_node.gateway.errors import GIVE_UP, TRY_AGAIN, status_error, translate, unreachable_error

ORIGIN, LINK = FailureKind.ORIGIN, FailureKind.LINK
THROTTLED, UNREACHABLE = FailureKind.THROTTLED, FailureKind.UNREACHABLE


@pytest.mark.parametrize(
    ("status", "code", "kind"),
    [
        (401, 24, LINK),
        (403, 22, LINK),
        (404, 3, LINK),
        (410, 22, LINK),
        (416, 8, ORIGIN),
        (418, 22, ORIGIN),
        (429, 22, THROTTLED),
        (500, 22, ORIGIN),
        (502, 29, THROTTLED),
        (503, 29, THROTTLED),
        (504, 29, THROTTLED),
        (522, 22, THROTTLED),
    ],
)
def test_status_has_aria2s_code_and_a_kind(status: int, code: int, kind: FailureKind) -> None:
    error = status_error(status, "one.example", 0)
    assert (error.code, error.kind, error.status) == (code, kind, status)
    assert kind is LINK or error_codes.MEANINGS[code].retryable
    assert "one.example" in to_text(error.message) and str(status) in to_text(error.message)


def test_403_with_a_delay_is_a_rate_limit() -> None:
    error = status_error(403, "one.example", 5_000)
    assert (error.kind, error.retry_after) == (THROTTLED, 5_000)


def test_status_that_is_no_error_does_not_reach_aria2() -> None:
    assert status_error(304, "one.example", 0).status == GIVE_UP


@pytest.mark.parametrize(
    ("error", "code", "kind", "status"),
    [
        (ssl.SSLError(), error_codes.TLS_MISMATCH, FailureKind.UNREACHABLE, GIVE_UP),
        (ssl.SSLCertVerificationError(), error_codes.UNTRUSTED_CERTIFICATE, FailureKind.UNREACHABLE, GIVE_UP),
        (ConnectionResetError(), error_codes.UNKNOWN_ERROR, ORIGIN, TRY_AGAIN),
        (aiohttp.ServerDisconnectedError("secret"), error_codes.UNKNOWN_ERROR, ORIGIN, TRY_AGAIN),
        (aiohttp.SocketTimeoutError("secret"), error_codes.TIMEOUT, ORIGIN, TRY_AGAIN),
        (aiohttp.InvalidURL("http://one.example/?secret"), error_codes.BAD_RESPONSE, ORIGIN, GIVE_UP),
    ],
    ids=lambda value: type(value).__name__ if isinstance(value, Exception) else None,
)
def test_connection_error_has_a_code_and_no_secret(error: Exception, code: int, kind: FailureKind, status: int) -> None:
    typed = translate(error, "one.example")
    assert (typed.code, typed.kind, typed.status) == (code, kind, status)
    assert "one.example" in to_text(typed.message) and "secret" not in typed.message


@pytest.mark.parametrize(
    "error", [OSError(errno.ECONNREFUSED, ""), OSError(errno.EHOSTUNREACH, ""), TimeoutError("secret")]
)
def test_server_without_a_connection_is_unreachable(error: Exception) -> None:
    typed = unreachable_error(error, "one.example", None)
    assert (typed.code, typed.kind, typed.status) == (error_codes.NO_CONNECTION, UNREACHABLE, GIVE_UP)
    assert "one.example" in to_text(typed.message) and "secret" not in typed.message
