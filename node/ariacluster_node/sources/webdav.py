"""List a WebDAV folder (RFC 4918), or a public share of Nextcloud."""

from urllib.parse import quote

from ariacluster.domain.errors import ListingFailed, NotAFolder
from ariacluster.domain.folder_links import SHARE
from ariacluster.domain.url_parser import fields as query_fields
from ariacluster.domain.url_parser import split
from ariacluster_node.gateway.origin_session import name_of_server
from ariacluster_node.sources.folder_tree import Child, Folder, add_tree
from ariacluster_node.sources.http_folders import link_to, names_below, names_in, origin_of, resolve_path
from ariacluster_node.sources.interface import Listing
from ariacluster_node.sources.page_requests import Page
from ariacluster_node.sources.paths import folder_of
from ariacluster_node.sources.walk import Walk
from ariacluster_node.sources.xml_records import has_root, read_records, to_size

# Most servers refuse a depth above 1. Nextcloud answers for a share only if the request seems to come from JavaScript.
_HEADERS = {"Depth": "1", "X-Requested-With": "XMLHttpRequest"}

_ROOT, _PROPERTY = "multistatus", "propstat/prop/"
_COLLECTION = f"{_PROPERTY}resourcetype/collection"


async def fetch_properties(walk: Walk, url: str) -> Page:
    """Request the properties of a folder and its children. The body is empty if the response is not WebDAV."""
    # A request without a body asks for all properties (section 9.1).
    return await walk.pages.fetch(url, _HEADERS, "PROPFIND", wants=lambda response: has_root(response.head, _ROOT))


def share_address(walk: Walk) -> str:
    """Return the WebDAV URL for the link if it has the form of a Nextcloud share; else empty."""
    link = split(walk.link)
    if not (found := SHARE.fullmatch(link.path)):
        return ""
    subfolder = next(iter(query_fields(link.query, "dir") + query_fields(link.query, "path")), "")
    path = f"{found[1]}/public.php/dav/files/{found[2]}/{quote(subfolder.strip('/'))}"
    return origin_of(walk, walk.link) + folder_of(path)


async def list_share(walk: Walk, first: Page | None = None) -> Listing:
    """List a public Nextcloud share. `first` is the response to PROPFIND for it, if that was requested already."""
    url = share_address(walk)
    await _add_folders(walk, first or await fetch_properties(walk, url))
    return await walk.listing("nextcloud", "".join(names_in(split(url).path)[-1:]))


async def list_webdav(walk: Walk, first: Page | None = None) -> Listing:
    """List a WebDAV folder. `first` is the response to PROPFIND for it, if that was requested already."""
    await _add_folders(walk, first or await fetch_properties(walk, walk.link))
    return await walk.listing("webdav")


async def _add_folders(walk: Walk, first: Page) -> None:
    async def read(folder: Folder) -> None:
        page = await fetch_properties(walk, folder.url) if folder.path else first
        with page:
            if names_below(names_in(split(folder.url).path), names_in(split(page.url).path)) != []:
                raise ListingFailed("listing.redirected", host=name_of_server(page.url))
            await _add_children(folder, page, origin_of(walk, first.url))

    await add_tree(walk, first.url, read)


async def _add_children(folder: Folder, page: Page, origin: str) -> None:
    base = split(page.url).path
    place = names_in(base)
    async for element, fields in read_records(page.body, _ROOT):
        if element != "response":
            continue
        # The link's host is ignored: behind a reverse proxy, a server names its internal address.
        link = split(fields.get("href", "").strip())
        path = resolve_path(base, link.path)
        names = names_below(place, names_in(path))
        is_folder = _COLLECTION in fields or path.endswith("/")
        if names != []:
            size = to_size(fields.get(f"{_PROPERTY}getcontentlength", ""))
            # The `W/` of a weak ETag is dropped below, because Apache sends it only while the file is new.
            version = fields.get(f"{_PROPERTY}getetag") or fields.get(f"{_PROPERTY}getlastmodified", "")
            # An entry outside the folder gets a name with `..`, so that `Folder.add` reports it as skipped.
            name = "/".join(names or ["..", path.strip("/")])
            url = link_to(origin, f"{path.removesuffix('/')}/" if is_folder else path, link.query)
            folder.add(Child(name, url, is_folder, size, version.strip().removeprefix("W/")))
        elif " 200" not in fields.get("status", " 200"):  # A server sends 507 if it has cut the index off.
            folder.skip_rest("listing.malformed")
        elif _COLLECTION not in fields and " 200" not in fields.get("propstat/status", " 200"):
            # The server refuses to give the folder's properties. Report that, or the folder would look empty.
            folder.skip_rest("listing.malformed")
        elif not is_folder:
            raise NotAFolder("listing.no_folder")
