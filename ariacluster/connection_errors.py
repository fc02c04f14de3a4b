"""Say in a few words why a connection to a node has failed.

The texts of asyncio and aiohttp are for programmers: they have error numbers, URLs and objects such as an `SSLContext`.
"""

import socket
import ssl

from ariacluster.host import sockets


def describe_failure(error: BaseException) -> str:
    """Return the reason for a network error, as a message code or in the words of the operating system."""
    # aiohttp wraps the original error in an `OSError` with the same number, even if that number is one of TLS or DNS.
    cause = error.__cause__ if isinstance(error.__cause__, OSError) else error
    match cause:
        case socket.gaierror() | UnicodeError():
            return "client.unknown_host"
        case ssl.SSLError():
            return "client.tls"
        case TimeoutError():
            return "client.timed_out"
        case OSError(errno=int(number)) if number:
            words = sockets.describe(cause)
            return words[:1].lower() + words[1:]
        case ConnectionError() if not isinstance(cause, ConnectionRefusedError):
            return "client.closed"
        case OSError():  # If several addresses fail in different ways, their common error has no number.
            return "client.refused"
    return "client.no_valid_response"
