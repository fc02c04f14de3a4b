"""List the index pages of web servers: HTML, or the JSON of Caddy and nginx."""

import asyncio
import html
import re
from collections.abc import AsyncIterator
from contextlib import suppress
from urllib.parse import quote, urljoin

import msgspec

from ariacluster.domain.errors import ListingFailed
from ariacluster.domain.file_names import DEFAULT_NAME
from ariacluster.domain.listing import Entry
from ariacluster.domain.task import FailureKind
from ariacluster.domain.url_parser import split
from ariacluster.messages import message
from ariacluster.protocol.allowed_networks import is_local, is_own_name
from ariacluster_node.gateway import error_pages
from ariacluster_node.gateway.errors import GatewayError
from ariacluster_node.gateway.response_headers import media_type_of
from ariacluster_node.gateway.session import Response, name_of_server
from ariacluster_node.gateway.versions import version_of
from ariacluster_node.sources.http_folders import FolderLinks, add_folders, child_at, link_at
from ariacluster_node.sources.interface import Listing
from ariacluster_node.sources.paths import check_length, last_name, shown
from ariacluster_node.sources.walk import (
    CONNECTIONS,
    Child,
    FolderLimit,
    Page,
    Walk,
    check_count,
    check_pages,
    valid_size,
)
from ariacluster_node.state.retry import LOCAL_SERVER
from ariacluster_node.system.concurrency import in_turns, run_all

ACCEPT = {"Accept": "text/html, application/json;q=0.9, */*;q=0.1"}
"""Caddy sends JSON, with exact sizes and dates, if it is mentioned at all."""

SIZES_TIMEOUT_S = 30.0
"""Time for asking for the sizes that the pages lack. The others stay unknown until their download."""

CADDY_FILE_LIMIT = 10_000
"""By default, Caddy ends a listing here, and doesn't say whether the folder has more entries."""

# Each match takes bounded time. `html.parser` takes quadratic time for some pages, and several times as long for all.
_TOKEN = re.compile(
    rb"""<(?:(?P<anchor>a)|link)\s(?P<attributes>(?:
            [^<>=]{1,16384}+ | =\s{0,99}+(?:"[^"]{0,16384}+"|'[^']{0,16384}+'|(?!["'])[^\s<>]{0,16384}+)
        ){1,48}+)>
        (?:[^<]{0,1024}+</a>\ {1,99}+\d\d-\w{3}-\d{4}\ \d\d:\d\d\ {1,99}+(?P<size>\d{1,18})\r?\n)?  # nginx
    | (?P<skipped><!--(?!-?>)|<script\b) | .[^<]{0,65536}+""",
    re.IGNORECASE | re.VERBOSE | re.DOTALL,
)
_HREF = re.compile(rb"""(?:^|\s)href\s*+=\s*+(?:"([^"]*+)"|'([^']*+)'|(\S++))""", re.IGNORECASE)
_REL_NEXT = re.compile(rb"""(?:^|\s)rel\s*+=\s*+(?:["'][\w ]{0,99}?)?\bnext\b""", re.IGNORECASE)
_PAGING = re.compile(r"(?<=[?&])(?:(?:page|offset|start|limit)=\d++|(?:cursor|marker)=[^&]*+)(?:&|$)")
"""A field of a query that selects a part of a listing."""
_ENTITY = re.compile(r"&#?\w{1,32};")
"""In an attribute, `&copy` without a semicolon is no entity."""


class _JsonEntry(msgspec.Struct, gc=False):
    """Caddy has `url`, `is_dir` and `mod_time`; nginx has `type` and `mtime`."""

    name: str
    size: int | None = None
    url: str = ""
    is_dir: bool = False
    is_symlink: bool = False
    mod_time: str = ""
    type: str = ""
    mtime: str = ""


def is_index(page: Page) -> bool:
    """Return whether a page clearly is the index of a folder."""
    return error_pages.is_index(media_type_of(page.headers), page.body)


async def fetch_index(walk: Walk, url: str) -> Page:
    """Request a folder's page. The body is empty if the response is a file."""

    def wants(response: Response) -> bool:
        media_type = media_type_of(response.headers)
        return (
            media_type in error_pages.HTML
            or _is_empty(response.head)
            or error_pages.is_index(media_type, response.head)
        )

    return await walk.fetch(url, ACCEPT, wants=wants)


def _is_empty(body: bytes) -> bool:
    return b"".join(body[:100].split()) in (b"[]", b"null")


async def list_index(walk: Walk, first: Page | None = None) -> Listing:
    """List a folder by its index pages. `first`: its own page, if that is known."""
    whole = _PAGING.sub("", walk.link.partition("#")[0]).rstrip("?&")
    first = first if first and whole == walk.link else await fetch_index(walk, whole)
    is_generated = is_index(first)
    if not is_generated and last_name(first.url) != last_name(walk.link):  # such as a login page
        raise ListingFailed("listing.failed", error=message("listing.redirected", host=name_of_server(first.url)))

    async def parse(page: Page) -> list[Child]:
        children: dict[tuple[str, bool], Child] = {}
        folder, known, unread, limit = page.url, set[str](), list[str](), FolderLimit()
        while True:
            if not page.body or (is_generated and not is_index(page) and not _is_empty(page.body)):
                raise ListingFailed("listing.hidden")
            async for found in _in_page(page, folder):
                if isinstance(found, Child):
                    if (key := (found.name, found.is_folder)) not in children:  # an icon may have the same link
                        limit.count(found.url)
                    children[key] = found
                elif (url := _further_page(walk, page, found)) not in known:
                    limit.count(url)
                    known.add(url)
                    check_pages(len(known), len(children))
                    unread.append(url)
            if not unread:
                return list(children.values())
            page = await fetch_index(walk, url := unread.pop())
            if last_name(page.url) != last_name(url):
                raise ListingFailed("listing.redirected", host=name_of_server(page.url))

    await add_folders(walk, first, lambda url: fetch_index(walk, url), parse)
    await _add_sizes(walk)
    return walk.listing("index")


def _further_page(walk: Walk, page: Page, href: str) -> str:
    try:
        url = urljoin(page.url, href)
    except ValueError:
        raise ListingFailed("listing.malformed") from None
    if name_of_server(url) != name_of_server(page.url):
        raise ListingFailed("listing.redirected", host=shown(name_of_server(url)))
    return link_at(walk, page.url, f"{split(url).path}?{split(url).query}".removesuffix("?"))


async def _in_page(page: Page, folder: str) -> AsyncIterator[Child | str]:
    """Yield the children of a folder that are on one of its pages, and the links to its other pages."""
    if page.next_link:
        yield page.next_link
    if not _is_empty(page.body):
        is_html = media_type_of(page.headers) in error_pages.HTML
        async for found in _in_html(page, folder) if is_html else _in_json(page):
            yield found


async def _in_html(page: Page, folder: str) -> AsyncIterator[Child | str]:
    has_length = "Content-Length" in page.headers or "Transfer-Encoding" in page.headers
    if not has_length and b"<html" in page.body[:1024].lower() and b"</html" not in page.body[-65536:].lower():
        raise ListingFailed("listing.malformed")  # nothing else tells a broken connection from the end
    links, skip_to = FolderLinks(folder, page.url), b""
    async for token in in_turns(_TOKEN.finditer(page.body)):
        if skip_to:
            skip_to = b"" if skip_to in token[0].lower() else skip_to
        elif token["skipped"]:
            skip_to = b"-->" if token[0] == b"<!--" else b"</script"
        elif token["attributes"] and (found := _HREF.search(token["attributes"])):
            href = b"".join(found.groups(b"")).strip().decode(errors="surrogateescape")
            href = _ENTITY.sub(lambda entity: html.unescape(entity[0]), href)
            size = int(token["size"]) if token["size"] else None
            if token["anchor"] and (target := _target_of(page, links, href, size)):
                yield target
            if _REL_NEXT.search(token["attributes"]) and _may_continue(links, href):
                yield href


def _may_continue(links: FolderLinks, href: str) -> bool:
    """Return whether a link with `rel="next"` can be a page of this folder, unlike a disabled button or the next chapter."""
    link = split(href)
    is_other_folder = link.path.endswith("/") and not link.query and links.below(link.path) is None
    return not (is_other_folder or href.rstrip(";") in ("javascript:", "javascript:void(0)"))


def _target_of(page: Page, links: FolderLinks, href: str, size: int | None) -> Child | str | None:
    """Return the child that a link leads to, or the link if it leads to another page. None if it sorts, or leads elsewhere."""
    link = split(href)
    is_same_server = name_of_server(href) == name_of_server(page.url) if link.host else not link.scheme
    if is_same_server and (names := links.below(link.path) if link.path else []) is not None:
        if (not names or names[0].startswith("index.")) and _PAGING.search(f"?{link.query}"):
            return href
        is_child = names and names[1:] in ([], [DEFAULT_NAME])
        return child_at(names[0], len(names) > 1 or link.path.endswith("/"), size) if is_child else None
    *folders, name = link.path.split("/")
    if name in ("", "..", DEFAULT_NAME):
        return None
    # No page needs such a link to a file for navigation. The walk refuses its name, unless the user excludes it.
    is_attack = ".." in folders if is_same_server else is_own_name(link.host) or is_local(link.host)
    return child_at(link.host + link.path) if is_attack else None


async def _in_json(page: Page) -> AsyncIterator[Child]:
    check_count(page.body.count(b"{") // 2)  # before they fill the memory; a name may have a brace, too
    try:
        entries = msgspec.json.decode(page.body, type=list[_JsonEntry])
    except (ValueError, msgspec.DecodeError, RecursionError):
        raise ListingFailed("listing.malformed") from None
    if len(entries) == CADDY_FILE_LIMIT and entries[0].url:
        raise ListingFailed("listing.cut_off", most=CADDY_FILE_LIMIT)
    async for entry in in_turns(entries):
        check_length(max(entry.name, entry.url, key=len))
        segment = entry.url.removeprefix("./").removesuffix("/") or quote(entry.name, safe="")
        child = child_at(segment, entry.is_dir or entry.type == "directory")
        # Caddy describes a symbolic link, not its target.
        yield child if entry.is_symlink else child._replace(size=entry.size, version=entry.mod_time or entry.mtime)


async def _add_sizes(walk: Walk) -> None:
    left = iter(walk.entries)

    async def work() -> None:
        async for _, entry in in_turns(left):
            if entry.size is None:
                try:
                    walk.entries.update(await _with_size(walk, entry))
                except GatewayError as error:  # its download will show any other error
                    if error.code == LOCAL_SERVER:
                        raise ListingFailed("listing.subfolder", path=shown(entry.path), error=error.message) from None
                    if error.kind is FailureKind.THROTTLED or error.status in (405, 501):
                        return

    with suppress(TimeoutError):
        async with asyncio.timeout(SIZES_TIMEOUT_S):
            await run_all(*(work() for _ in range(CONNECTIONS)))


async def _with_size(walk: Walk, entry: Entry) -> Entry:
    response = await walk.session.get(entry.url, {}, method="HEAD")
    response.close()
    size = valid_size(response.extent.size)
    found = version_of(response.headers, size, "", walk.session.clock.now())
    is_static = found.last_modified and not response.redirects
    may_be_login = found.media_type in error_pages.HTML and not (is_static and error_pages.names_page(entry.path))
    # A script may answer HEAD with the length 0, or with that of a login page.
    if found.encoding or may_be_login or not (is_static or size):
        return entry
    # A download records the ETag, which tells more than the date.
    return msgspec.structs.replace(entry, size=size, version="" if found.strong_etag else found.last_modified)
