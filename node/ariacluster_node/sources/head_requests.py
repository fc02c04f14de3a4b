"""Ask a web server with HEAD for what its index pages omit: whether a link is a folder, and the size of a file."""

import asyncio
from contextlib import closing, suppress

import msgspec

from ariacluster.domain.error_codes import BAD_RESPONSE
from ariacluster.domain.task import FailureKind
from ariacluster.domain.url_parser import split
from ariacluster_node.gateway import error_pages
from ariacluster_node.gateway.errors import GIVE_UP, GatewayError
from ariacluster_node.gateway.response_headers import media_type_of
from ariacluster_node.gateway.versions import version_of
from ariacluster_node.sources.folder_tree import Child
from ariacluster_node.sources.http_folders import without_session
from ariacluster_node.sources.index_fetching import fetch_index, is_index, is_static_page
from ariacluster_node.sources.page_requests import CONNECTIONS, Page
from ariacluster_node.sources.walk import Walk, valid_size
from ariacluster_node.system.concurrency import in_turns, run_all

SIZES_TIMEOUT_S = 30.0
"""The total time for asking for the file sizes that the pages lack. The remaining sizes stay unknown until the download."""


class UnmarkedFolder(Exception):
    """A link without a trailing slash has led to a folder, so the listing must start over and examine every link."""


async def fetch_head(walk: Walk, url: str) -> Page:
    """Return the headers for a URL as a page without a body: by HEAD, or by GET if the server can't answer HEAD."""
    try:
        return await walk.pages.fetch(url, method="HEAD")
    except GatewayError as error:
        # Small servers don't know HEAD, or answer it with a body, which breaks the response.
        if error.code != BAD_RESPONSE or error.kind is FailureKind.THROTTLED:
            raise
    return await walk.pages.fetch(url, wants=None)


async def query_matters(walk: Walk, url: str) -> bool:
    """Return whether a link such as `a.csv?year=2023` leads to another file than `a.csv`."""
    try:
        plain, variant = await fetch_head(walk, url.partition("?")[0]), await fetch_head(walk, url)
    except GatewayError:
        return False
    is_same = (plain.size, plain.headers.get("ETag")) == (variant.size, variant.headers.get("ETag"))
    return not (is_same or is_web_page(plain))


async def leads_to_folder(walk: Walk, child: Child, head: Page) -> bool:
    """Return whether a child's link leads to a folder, judging by `head`, the response to it. This may request the page."""
    if gains_slash(child, head):
        return True
    if not is_web_page(head) or (error_pages.names_page(child.name) and not child.is_nameless):
        return False
    if child.is_unsure:
        return True
    if child.variant or is_static_page(head) or head.is_redirected:
        return False
    # A folder's page at `/docs`, without a trailing slash, is recognized by its links, which must contain `docs/`.
    name = split(child.url).path.rpartition("/")[2].encode()
    with await fetch_index(walk, child.url) as page:
        return name + b"/" in page.body or (is_index(page) and b"/%b<" % name in page.body)


async def add_sizes(walk: Walk) -> None:
    """Ask the server for the file sizes that its pages lack, until it refuses or `SIZES_TIMEOUT_S` has passed.

    Raises `UnmarkedFolder` if a supposed file turns out to be a folder.
    """
    left = iter(walk.entries)

    async def work() -> None:
        async for _, entry in in_turns(left):
            if entry.size is not None:
                continue
            child = Child(entry.path, entry.url)
            try:
                head = await _head_for_size(walk, entry.url)
                if await leads_to_folder(walk, child, head):
                    raise UnmarkedFolder
            except GatewayError as error:
                # An error only leaves the size unknown, because the file's download will report it later.
                if error.kind is FailureKind.THROTTLED or error.status in (405, 501):
                    return
            else:
                child = with_size(walk, child, head)
                walk.entries.update(msgspec.structs.replace(entry, size=child.size, version=child.version))

    with suppress(TimeoutError):
        async with asyncio.timeout(SIZES_TIMEOUT_S):
            await run_all(*(work() for _ in range(CONNECTIONS)))


async def _head_for_size(walk: Walk, url: str) -> Page:
    """Send HEAD without any retry, because a listing can do without a file's size.

    Only a malformed response is followed by a GET, because it may be the redirect of a folder.
    """
    try:
        with closing(await walk.session.get(url, {}, method="HEAD")) as response:
            return Page(response, b"", lambda: None)
    except GatewayError as error:
        if error.code != BAD_RESPONSE or error.status != GIVE_UP:
            raise
    return await walk.pages.fetch(url, wants=None)


def with_size(walk: Walk, child: Child, head: Page) -> Child:
    """Return a child with the size and date from `head`, the response to its link, unless these may not be the file's own."""
    size = valid_size(head.size)
    found = version_of(head.headers, size, "", walk.session.clock.now())
    is_static = found.last_modified and not head.is_redirected
    may_be_login = found.media_type in error_pages.HTML and not (is_static and error_pages.names_page(child.name))
    # A script may answer HEAD with the length 0, or with that of a login page.
    if found.encoding or may_be_login or not (is_static or size):
        return child
    # With a strong ETag, the date is left out: the download records the ETag, which tells more.
    return child._replace(size=size, version="" if found.strong_etag else found.last_modified)


def is_web_page(head: Page) -> bool:
    """Return whether a response is HTML that is meant to be shown, and not to be saved as a file."""
    return media_type_of(head.headers) in error_pages.HTML and "Content-Disposition" not in head.headers


def gains_slash(child: Child, head: Page) -> bool:
    """Return whether the server has redirected a child's link to the same path with a slash, as it does for a folder."""
    asked, answered = without_session(split(child.url).path), without_session(split(head.url).path)
    return head.is_redirected and answered == f"{asked}/"
