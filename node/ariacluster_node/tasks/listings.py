"""Store and read the listings of groups. Each page of a listing is compressed, and replicated as a document."""

import asyncio
import zlib
from collections.abc import AsyncIterator, Sequence

import msgspec
from msgspec.structs import replace

from ariacluster.credential_detection import is_trusted, with_links, with_login
from ariacluster.domain.errors import InvalidInput, Unavailable
from ariacluster.domain.listing import PAGE_ENTRIES, Entry, StoredListing, numbers_of_page
from ariacluster.domain.task_spec import Listed, TaskSpec
from ariacluster.domain.url_parser import server_of, split
from ariacluster_node.system.concurrency import finish_in_thread
from ariacluster_node.tasks.document_replication import Documents

MAX_PAGE_BYTES = 64 << 20
"""Maximum size of one page of a listing after decompression. A usual page has 2 MB."""

_decode = msgspec.msgpack.Decoder(list[Entry]).decode


class Listings:
    """Stores and reads the pages of the groups' listings, which name the files of each group."""

    def __init__(self, documents: Documents) -> None:
        self._documents = documents

    async def store_page(self, entries: Sequence[Entry]) -> str:
        """Store a page on a majority of the voters, and return its digest. Raises `NoQuorum` and `InvalidInput`."""
        return await self._documents.store(await finish_in_thread(_compress, entries))

    async def is_available(self, listing: StoredListing) -> bool:
        """Fetch the pages that are missing on this node, and return whether it has all of them now."""
        try:
            for digest in listing.pages:
                await self._documents.ensure_local(digest)
        except Unavailable:
            return False
        return True

    async def fetch_page(self, digest: str, timeout: float) -> None:
        """Fetch a page if this node lacks it. Raises `Unavailable`, or `TimeoutError` after `timeout` seconds."""
        async with asyncio.timeout(timeout):
            await self._documents.ensure_local(digest)

    async def page(self, listing: StoredListing, index: int) -> dict[int, Entry]:
        """Return the entries of a page by file number, including dropped entries. The first page has the index 0.

        Raises `Unavailable` if no node can send the page now, and `InvalidInput` if the stored data is not a valid page.
        """
        return dict(zip(numbers_of_page(index), await self.read_page(listing.pages[index]), strict=False))

    async def read_page(self, digest: str) -> list[Entry]:
        """Return the entries that `store_page` has stored under this digest. Raises the same errors as `page`."""
        return await finish_in_thread(_decompress, await self._documents.data_of(digest))

    async def pages(self, listing: StoredListing) -> AsyncIterator[dict[int, Entry]]:
        """Yield the entries of each page of the listing, by file number."""
        for index in range(len(listing.pages)):
            yield await self.page(listing, index)


def file_spec(group: TaskSpec, entry: Entry) -> TaskSpec:
    """Return the spec for downloading one file of a group, not yet validated. The secrets of `group` must be decrypted."""
    if group.urls:
        login = split(group.urls[0]).login
        is_for_server = login and is_trusted(entry.url, group.urls)
        spec = with_links(group, [with_login(entry.url, login) if login and is_for_server else entry.url])
        # Like a redirect, an index may lead to any server, and must not choose which remembered login is sent.
        if spec.may_use_logins and server_of(entry.url) != server_of(group.urls[0]):
            spec = replace(spec, may_use_logins=False)
    else:
        headers, options = group.headers or entry.headers, entry.options | group.options
        spec = replace(group, urls=(entry.url, *entry.mirrors), headers=headers, options=options)
    folder, _, name = f"{group.path}/{entry.path}".rpartition("/")
    listed = Listed(size=entry.size, version=entry.version)
    return replace(spec, dir=folder, out=name, checksum=entry.checksum, group=None, listed=listed)


def _compress(entries: Sequence[Entry]) -> bytes:
    data = msgspec.msgpack.encode(entries)
    if len(data) > MAX_PAGE_BYTES:
        raise InvalidInput("listing.too_large")
    return zlib.compress(data)


def _decompress(data: bytes) -> list[Entry]:
    try:
        entries = _decode(zlib.decompressobj().decompress(data, MAX_PAGE_BYTES))
    except (zlib.error, ValueError, msgspec.MsgspecError) as error:
        raise InvalidInput("peer.not_decodable") from error
    return entries[:PAGE_ENTRIES]
