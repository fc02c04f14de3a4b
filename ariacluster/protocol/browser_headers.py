"""Headers that tell a browser how to treat a response, the same for the API and the web app.

The process that answers the browser sets them itself. Another node supplies bytes, length, range and validators, and at most
suggests a file name.
"""

import hmac
import re
from collections.abc import Mapping
from pathlib import PurePosixPath
from urllib.parse import quote

from ariacluster.domain.errors import NotFound, Unavailable
from ariacluster.domain.file_names import exported_name, name_from_header
from ariacluster.protocol.routes import MODIFIED

_BASE_POLICY = "default-src 'none'; frame-ancestors 'none'; base-uri 'none'; form-action 'none'"

PROXY_SECRET_HEADER = b"x-ariacluster-proxy-secret"
"""The header with which a node shows its web app that it has forwarded a request, if others can reach the web app, too."""

PROXY_CHALLENGE_HEADER = b"x-ariacluster-proxy-challenge"
"""The header with which a node first asks for a `proxy_proof`. The web app returns that in the same header."""

SECURITY_HEADERS = {
    "X-Content-Type-Options": "nosniff",
    "X-Frame-Options": "DENY",
    "Content-Security-Policy": _BASE_POLICY,
    "Referrer-Policy": "no-referrer",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Cache-Control": "no-store",
}
"""The headers that every response gets, unless its handler sets its own values."""

PLAYER_POLICY = f"{_BASE_POLICY}; img-src 'self'; media-src 'self'; object-src 'self'; style-src 'unsafe-inline'"
"""The Content-Security-Policy of a file that the browser shows or plays itself."""

PLAYABLE_TYPES = {
    "aac": "audio/aac", "flac": "audio/flac", "m4a": "audio/mp4", "m4b": "audio/mp4", "mka": "audio/x-matroska",
    "mp3": "audio/mpeg", "oga": "audio/ogg", "ogg": "audio/ogg", "opus": "audio/ogg", "wav": "audio/wav", "weba": "audio/webm",
    "3gp": "video/3gpp", "avi": "video/x-msvideo", "m4v": "video/mp4", "mkv": "video/x-matroska", "mov": "video/quicktime",
    "mp4": "video/mp4", "mpeg": "video/mpeg", "mpg": "video/mpeg", "ogv": "video/ogg", "webm": "video/webm",
    "avif": "image/avif", "bmp": "image/bmp", "gif": "image/gif", "heic": "image/heic", "jpeg": "image/jpeg",
    "jpg": "image/jpeg", "png": "image/png", "tif": "image/tiff", "tiff": "image/tiff", "webp": "image/webp",
    "pdf": "application/pdf", "srt": "text/plain", "txt": "text/plain",
}  # fmt: skip
"""The media types that a browser may show, by file extension.

Others, such as HTML and SVG, could run scripts with access to the cluster. Python's own table is not used, because it differs
between versions.
"""

_TYPES = PLAYABLE_TYPES | {"zip": "application/zip"}

FILE_STATUSES = (200, 206, 304, 416)
"""The HTTP statuses that a response to a request for a file may have, apart from errors."""

_REQUEST_HEADERS = ("Range", "If-Range", "If-None-Match")

_FORWARDED_HEADERS = {
    "Accept-Ranges": re.compile("bytes"),
    "Content-Length": re.compile("[0-9]{1,19}"),
    "Content-Range": re.compile(r"bytes (\*|[0-9]{1,19}-[0-9]{1,19})/[0-9]{1,19}"),
    "ETag": re.compile('"[!#-~]{1,200}"'),
    "Last-Modified": re.compile("[A-Za-z0-9,: ]{25} GMT"),
    MODIFIED: re.compile("-?[0-9]{1,19}"),
}
"""The headers of another node's response that are passed on to the client, each with its valid form."""


def proxy_proof(secret: bytes, challenge: bytes) -> bytes:
    """Return the answer to a node's challenge, which shows that the web app knows the secret without revealing it."""
    return hmac.new(secret, challenge, "sha256").hexdigest().encode()


def file_headers(name: str, *, inline: bool) -> dict[str, str]:
    """Return the HTTP headers for sending a file of this name.

    With `inline`, the browser may show it if its type is harmless.
    """
    name = exported_name(name)
    extension = PurePosixPath(name).suffix[1:].lower()
    media_type = _TYPES.get(extension, "application/octet-stream")
    inline = inline and extension in PLAYABLE_TYPES
    plain = re.sub(r"[^ -~]|[%;]", "_", name)
    # A name that is not plain ASCII is also sent percent-encoded as `filename*` (RFC 6266).
    extended = "" if plain == name else f"; filename*=UTF-8''{quote(name, safe='')}"
    return {
        "Content-Type": f"{media_type}; charset=utf-8" if media_type == "text/plain" else media_type,
        "Content-Disposition": f'{"inline" if inline else "attachment"}; filename="{plain}"{extended}',
        "Content-Security-Policy": PLAYER_POLICY if inline else _BASE_POLICY,
        "Cache-Control": "private, no-cache",
    }


def forwarded_request_headers(headers: Mapping[str, str]) -> dict[str, str]:
    """Return the headers of a request for a file that the next node needs, as printable ASCII."""
    return {name: re.sub("[^!-~]", " ", headers[name]).strip() for name in _REQUEST_HEADERS if name in headers}


def forwarded_file_headers(status: int, headers: Mapping[str, str], name: str = "", *, inline: bool) -> dict[str, str]:
    """Return the headers for a file that another node sends. Without a `name`, use the one that it suggests.

    Raises `Unavailable` if the response is not a file, for example a redirect.
    """
    if status not in FILE_STATUSES:
        raise Unavailable("client.status", status=status)
    theirs = {key.title(): value for key, value in headers.items()}
    name = name or name_from_header(theirs.get("Content-Disposition", "")[:2048].encode(errors="replace"))
    kept = {
        key: value for key, form in _FORWARDED_HEADERS.items() if form.fullmatch(value := theirs.get(key.title(), ""))
    }
    return kept | file_headers(name or "download", inline=inline)


def full_task_id(text: str) -> str:
    """Return the task id from a file's URL in lower case. Raises `NotFound` unless the id is complete.

    Prefixes of ids are refused here, because a foreign website could find files by trying all short ones.
    """
    if not re.fullmatch("[0-9a-fA-F]{16}", text):
        raise NotFound("request.full_id", field="id")
    return text.lower()
