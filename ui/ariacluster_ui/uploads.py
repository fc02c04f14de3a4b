"""Torrent and Metalink files that were dropped on a page. They are kept until the user submits the dialog."""

import asyncio
import base64
import secrets
import time
from collections import Counter
from typing import NamedTuple

from ariacluster.domain.errors import InvalidInput, PayloadTooLarge
from ariacluster.domain.metalink import read_metalink
from ariacluster.domain.task_spec import MAX_DOCUMENT
from ariacluster.domain.torrent import read_torrent
from ariacluster.protocol.address_quotas import ConcurrencyLimit, oldest_of_greediest
from ariacluster_ui import visitor_limits
from ariacluster_ui.i18n import t

MAX_AGE_S = 1800.0

MAX_SELECTABLE_FILES = 10_000
"""Files that are listed in the dialog. The list stays in memory with the upload."""

MAX_UPLOADS = 2000
"""Limit for all visitors together. Small files take more memory than their bytes."""

MAX_TOTAL_BYTES = 64 * 1024 * 1024
"""Limit for all files together. Above it, the oldest file of the visitor with the most bytes is dropped."""


class Upload(NamedTuple):
    """`kind`: `torrent` or `metalink`; `size`: bytes to download; `expires`: on the monotonic clock. `files`: number (as in
    `select-file`), path and bytes of each file of a torrent that the user can choose."""

    kind: str
    name: str
    size: int
    data: bytes
    expires: float
    files: tuple[tuple[int, str, int], ...] = ()
    visitor: str = ""


class Uploads:
    """Files by token. Only the page that uploaded a file knows its token."""

    def __init__(self) -> None:
        self._uploads: dict[str, Upload] = {}
        self._parser_limit = ConcurrencyLimit(1)

    async def add(self, data: bytes) -> tuple[str, Upload]:
        """Return the token and what the file contains. Raises `PayloadTooLarge` or `InvalidInput`."""
        if len(data) > MAX_DOCUMENT:
            raise too_large()
        async with self._parser_limit.slot_for(visitor_limits.visitor.get()):
            upload = await asyncio.to_thread(_parse, data)
        token = secrets.token_hex(16)
        upload = self._uploads[token] = upload._replace(visitor=visitor_limits.visitor.get())
        self._drop_old()
        return token, upload

    def get(self, token: str) -> Upload:
        """Raises `InvalidInput` if it has expired."""
        upload = self._uploads.get(token)
        if upload is None:
            raise InvalidInput("upload.expired", field="files")
        return upload

    def discard(self, token: str) -> None:
        self._uploads.pop(token, None)

    def _drop_old(self) -> None:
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
    return PayloadTooLarge("upload.too_large", n=MAX_DOCUMENT // 2**20)


def to_base64(data: bytes) -> str:
    return base64.b64encode(data).decode()


def _parse(data: bytes) -> Upload:
    expires = time.monotonic() + MAX_AGE_S
    if data[:1] == b"d":
        torrent = read_torrent(data)
        files = [(i, one.path, one.length) for i, one in enumerate(torrent.files, 1) if not one.padding]
        selectable = tuple(files) if 1 < len(files) <= MAX_SELECTABLE_FILES else ()
        return Upload("torrent", torrent.name, torrent.size, data, expires, selectable)
    if not data.lstrip(b"\xef\xbb\xbf\xff\xfe\0 \t\r\n").startswith(b"<"):
        raise InvalidInput("upload.unknown_type", field="files")
    metalink = read_metalink(data)
    name, others = metalink.files[0].name, len(metalink.files) - 1
    return Upload("metalink", f"{name} + {t('more', n=others)}" if others else name, metalink.size, data, expires)
