"""Torrent and Metalink files that were dropped on a page. They are kept until the user submits the dialog."""

import asyncio
import base64
import secrets
import time
from collections import Counter
from typing import NamedTuple

from ariacluster.domain.documents.metalink import read_metalink
from ariacluster.domain.documents.torrent import read_torrent
from ariacluster.domain.errors import InvalidInput, PayloadTooLarge
from ariacluster.domain.task_spec import MAX_DOCUMENT
from ariacluster.protocol.address_quotas import ConcurrencyLimit, oldest_of_greediest
from ariacluster_ui import visitor_limits
from ariacluster_ui.i18n import t

MAX_AGE_S = 1800.0
"""How long an uploaded file is kept, unless it has to make room for newer ones."""

MAX_SELECTABLE_FILES = 10_000
"""The dialog offers a choice of files only for a torrent with at most this many, because the list stays in memory."""

MAX_UPLOADS = 2000
"""The most uploads that are kept for all visitors together. Small files take more memory than their bytes."""

MAX_TOTAL_BYTES = 64 * 1024 * 1024
"""The most bytes of uploads that are kept. Above it, the oldest file of the visitor with the most bytes is dropped."""


class Upload(NamedTuple):
    """An uploaded torrent or Metalink file, with the facts that the dialog for new downloads shows about it."""

    kind: str
    """Either `torrent` or `metalink`."""
    name: str
    size: int
    """The bytes that the download will have."""
    data: bytes
    """The content of the uploaded file itself."""
    expires: float
    """When the upload may be dropped, on the monotonic clock."""
    files: tuple[tuple[int, str, int], ...] = ()
    """The files of a torrent among which the user can choose: number (as in `select-file`), path and bytes of each."""
    visitor: str = ""
    """The IP address of the browser that has sent the file."""


class Uploads:
    """Keeps uploaded files in memory, each under a random token that only the uploading page knows."""

    def __init__(self) -> None:
        self._uploads: dict[str, Upload] = {}
        self._parser_limit = ConcurrencyLimit(1)

    async def add(self, data: bytes) -> tuple[str, Upload]:
        """Parse and keep an uploaded file, and return its token and contents. Raises `PayloadTooLarge` or `InvalidInput`."""
        if len(data) > MAX_DOCUMENT:
            raise too_large()
        async with self._parser_limit.slot_for(visitor_limits.visitor.get()):
            upload = await asyncio.to_thread(_parse, data)
        token = secrets.token_hex(16)
        upload = self._uploads[token] = upload._replace(visitor=visitor_limits.visitor.get())
        self._drop_old()
        return token, upload

    def get(self, token: str) -> Upload:
        """Return the upload with this token. Raises `InvalidInput` if it has expired or was dropped."""
        upload = self._uploads.get(token)
        if upload is None:
            raise InvalidInput("upload.expired", field="files")
        return upload

    def discard(self, token: str) -> None:
        """Forget an upload, if it is still there."""
        self._uploads.pop(token, None)

    def _drop_old(self) -> None:
        """Drop the expired uploads, and then others until their number and size are within the limits."""
        now = time.monotonic()
        self._uploads = {token: upload for token, upload in self._uploads.items() if upload.expires >= now}
        while len(self._uploads) > MAX_UPLOADS:
            del self._uploads[oldest_of_greediest({token: upload.visitor for token, upload in self._uploads.items()})]
        used: Counter[str] = Counter()
        for upload in self._uploads.values():
            used[upload.visitor] += len(upload.data)
        while used.total() > MAX_TOTAL_BYTES:
            [(greediest, _)] = used.most_common(1)
            oldest = next(token for token, upload in self._uploads.items() if upload.visitor == greediest)
            used[greediest] -= len(self._uploads.pop(oldest).data)


def too_large() -> PayloadTooLarge:
    """Return the error for an upload of more than `MAX_DOCUMENT` bytes."""
    return PayloadTooLarge("upload.too_large", n=MAX_DOCUMENT // 2**20)


def to_base64(data: bytes) -> str:
    """Encode a file in Base64, in which the API takes a torrent or Metalink."""
    return base64.b64encode(data).decode()


def _parse(data: bytes) -> Upload:
    """Read a file as a torrent or a Metalink, according to its first bytes. Raises `InvalidInput`."""
    expires = time.monotonic() + MAX_AGE_S
    if data[:1] == b"d":  # A torrent is a bencoded dictionary.
        torrent = read_torrent(data)
        files = [(number, file.path, file.length) for number, file in enumerate(torrent.files, 1) if not file.padding]
        selectable = tuple(files) if 1 < len(files) <= MAX_SELECTABLE_FILES else ()
        return Upload("torrent", torrent.name, torrent.size, data, expires, selectable)
    # A Metalink is XML, which may begin with a byte order mark and white space.
    if not data.lstrip(b"\xef\xbb\xbf\xff\xfe\0 \t\r\n").startswith(b"<"):
        raise InvalidInput("upload.unknown_type", field="files")
    metalink = read_metalink(data)
    name = metalink.files[0].name
    if len(metalink.files) > 1:
        name = f"{name} + {t('more', n=len(metalink.files) - 1)}"
    return Upload("metalink", name, metalink.size, data, expires)
