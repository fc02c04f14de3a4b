"""Find out which kind of source a link leads to, and list it."""

import asyncio
import importlib
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, closing, suppress
from functools import partial

from msgspec.structs import replace

from ariacluster.domain.causes import Cause, causes_in, lacks_login
from ariacluster.domain.errors import ListingFailed, NotAFolder
from ariacluster.domain.task import FailureKind
from ariacluster.domain.task_spec import TaskSpec
from ariacluster.domain.url_parser import is_torrent_link, split
from ariacluster.protocol.groups import LISTING_TIMEOUT_S
from ariacluster_node.gateway.connections import OriginNetwork
from ariacluster_node.gateway.error_pages import HTML
from ariacluster_node.gateway.errors import GatewayError
from ariacluster_node.gateway.origin_probe import refuse_torrent
from ariacluster_node.gateway.origin_session import OriginSession
from ariacluster_node.gateway.response_headers import media_type_of
from ariacluster_node.sources.ftp import list_ftp
from ariacluster_node.sources.hugging_face import list_hugging_face
from ariacluster_node.sources.index_fetching import ACCEPT, fetch_index, is_index
from ariacluster_node.sources.index_pages import list_index
from ariacluster_node.sources.interface import Lister, Listing
from ariacluster_node.sources.page_budget import PageBudget
from ariacluster_node.sources.page_requests import PageRequests
from ariacluster_node.sources.s3 import find_bucket, list_s3
from ariacluster_node.sources.walk import Walk
from ariacluster_node.sources.webdav import fetch_properties, list_share, list_webdav, share_address
from ariacluster_node.system.clock import Clock

Source = Callable[[Walk], Awaitable[Listing]]

DETECT_TIMEOUT_S = 10.0
"""The time for finding out whether a link is a folder. It is short, because the user may just want a file, which is added only
afterwards."""


async def _list_sftp(walk: Walk) -> Listing:
    source: Source = (await asyncio.to_thread(importlib.import_module, "ariacluster_node.sources.sftp")).list_sftp
    return await source(walk)


_SOURCES: dict[str, Source] = {
    "huggingface": list_hugging_face,
    "index": list_index,
    "s3": list_s3,
    "ftp": list_ftp,
    "sftp": _list_sftp,
    "webdav": list_webdav,
    "nextcloud": list_share,
}
"""The function that lists each kind of source, by `GroupSpec.source` or else by the scheme of the link."""

_FOLDER_TYPES = HTML | {"application/json", "application/xml", "text/xml", "httpd/unix-directory"}


class SourceLister(Lister):
    """The `Lister` for all kinds of sources: index pages, WebDAV, Nextcloud, S3, FTP, SFTP and Hugging Face."""

    def __init__(self, network: OriginNetwork, clock: Clock) -> None:
        self._network = network
        self._clock = clock
        self._budget = PageBudget()

    async def list_files(self, spec: TaskSpec, *, local_servers: tuple[str, ...] = (), detect: bool = False) -> Listing:
        session = OriginSession.of(self._network, self._clock, spec, local_servers)
        session.cookies = self._network.group_cookies.renew(spec)
        walk = Walk(spec, session, PageRequests(session, self._budget))
        scheme = split(walk.link).scheme
        source = _SOURCES.get(spec.group.source if spec.group and spec.group.source else scheme)
        if source is None and scheme not in ("http", "https"):
            raise NotAFolder("listing.no_folder")
        try:
            with closing(walk.pages), ExitStack() as on_error:
                # If the listing fails, close its table of entries, which the error's traceback would otherwise keep on
                # the disk.
                on_error.callback(lambda: walk.entries.close())
                async with asyncio.timeout(LISTING_TIMEOUT_S):
                    source = source or await _find_source(walk, detect=detect)
                    listing = await _list_logged_in(source, walk)
                on_error.pop_all()
                return listing
        except GatewayError as error:
            raise ListingFailed("listing.failed", error=error.message) from None
        except TimeoutError:
            raise ListingFailed("listing.slow", minutes=round(LISTING_TIMEOUT_S / 60)) from None

    async def read_page(self, spec: TaskSpec, method: str, *, local_servers: tuple[str, ...] = ()) -> bytes:
        session = OriginSession.of(self._network, self._clock, spec, local_servers)
        try:
            with (
                closing(PageRequests(session, self._budget)) as pages,
                await pages.fetch(spec.urls[0], method=method) as page,
            ):
                return page.body
        except GatewayError as error:
            raise ListingFailed("listing.failed", error=error.message) from None


async def _list_logged_in(source: Source, walk: Walk) -> Listing:
    """List a source, and report if its server refuses a remembered login. Over HTTP, the session adds that login itself."""
    session = walk.session
    if not session.speaks_http(walk.link) and (login := session.login_for(walk.link)):
        await session.take_turn(login)
        walk.spec = replace(walk.spec, options=walk.spec.options | login.ftp_options)
    try:
        listing = await source(walk)
    except (GatewayError, ListingFailed) as error:
        causes = causes_in(error.message)
        if session.sent_login and Cause.LOGIN_NEEDED in causes and Cause.REDIRECT_FAILED not in causes:
            raise session.refuse_login(session.sent_login, walk.link) from None
        raise
    finally:
        session.end_trial()
    # The source has skipped the subfolders that it couldn't read.
    if session.withheld:
        raise session.withheld
    return listing


async def _find_source(walk: Walk, *, detect: bool) -> Source:
    """Return the function that lists the link. A redirect to a torrent isn't followed: this node may not be allowed there."""
    session, check_redirect = walk.session, walk.session.check_redirect
    if not is_torrent_link(walk.link):
        session.check_redirect = refuse_torrent
    source = await (_detect(walk) if detect else _recognize(walk))
    session.check_redirect = check_redirect  # A torrent in a folder is a mere file.
    return source


async def _recognize(walk: Walk) -> Source:
    """Return the function that lists a link which the user means as a folder. As a last resort, any page with links will do."""
    # WebDAV comes first: such servers often have index pages, too, but those lack sizes and hidden files.
    if source := await _as_share(walk) or await _as_webdav(walk):
        return source
    try:
        page = await fetch_index(walk, walk.link)
    except GatewayError as error:
        if _may_be_prefix(error) and (source := await _as_s3(walk)):
            return source
        raise
    if is_index(page):
        return partial(list_index, first=page)
    is_file = not page.body
    page.close()
    if source := await _as_s3(walk):
        return source
    if is_file:
        raise NotAFolder("listing.no_folder")
    return list_index


async def _detect(walk: Walk) -> Source:
    """Return the function that lists a link if it clearly is a folder, or raise `NotAFolder`.

    A link that seems to be a file gets no GET, because it may work only once. If the link ends in `/` and its server wants a
    login, raise that error: the link is probably a folder, and a download that was added as a file can't become one.
    """
    try:
        async with asyncio.timeout(DETECT_TIMEOUT_S):
            if source := await _as_clear_folder(walk):
                return source
    except TimeoutError:
        pass
    except GatewayError as error:
        if lacks_login(error.message) and split(walk.link).path.endswith("/"):
            raise
    raise NotAFolder("listing.no_folder")


async def _as_clear_folder(walk: Walk) -> Source | None:
    if source := await _as_share(walk):
        return source
    if share_address(walk) and not split(walk.link).path.endswith("/"):
        # A link that only looks like a Nextcloud share gets no further request, because it may work just once.
        return None
    try:
        response = await walk.session.get(walk.link, ACCEPT, method="HEAD")
    except GatewayError as error:
        if _may_be_prefix(error):
            return await _as_webdav(walk) or await _as_s3(walk)
        if error.status in (405, 501):
            return await _as_webdav(walk)
        raise
    response.close()
    is_page = media_type_of(response.headers) in _FOLDER_TYPES
    if "Content-Disposition" in response.headers or (response.extent.size and not is_page):
        return None
    if source := await _as_webdav(walk):
        return source
    if is_page:
        if is_index(page := await fetch_index(walk, walk.link)):
            return partial(list_index, first=page)
        page.close()
    return await _as_s3(walk) if is_page or "x-amz-request-id" in response.headers else None


def _may_be_prefix(error: GatewayError) -> bool:
    """Return whether this error may come from an S3 prefix, whose link names an object that doesn't exist."""
    return error.status in (400, 403, 404)


async def _as_webdav(walk: Walk) -> Source | None:
    try:
        page = await fetch_properties(walk, walk.link)
    except GatewayError as error:
        # A "busy" status alone doesn't prove WebDAV, because a proxy may give it for any method that it doesn't know.
        if error.kind is FailureKind.THROTTLED and await _announces_webdav(walk):
            raise
        return None
    return partial(list_webdav, first=page) if page.body else None


async def _as_share(walk: Walk) -> Source | None:
    if url := share_address(walk):
        try:
            page = await fetch_properties(walk, url)
        except GatewayError as error:
            # Status 401 means that the link is a share that needs a password, so the user must see this error.
            if error.status == 401:
                raise
        else:
            return partial(list_share, first=page) if page.body else None
    return None


async def _announces_webdav(walk: Walk) -> bool:
    with suppress(GatewayError), closing(await walk.session.get(walk.link, {}, method="OPTIONS")) as response:
        # A WebDAV server announces itself with this header (RFC 4918, section 10.1).
        return "DAV" in response.headers
    return False


async def _as_s3(walk: Walk) -> Source | None:
    with suppress(GatewayError, NotAFolder):
        return partial(list_s3, bucket=await find_bucket(walk))
    return None
