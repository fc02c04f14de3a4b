"""List a WebDAV folder (RFC 4918)."""

from ariacluster.domain.errors import ListingFailed, NotAFolder
from ariacluster.domain.url_parser import split
from ariacluster_node.sources.http_folders import FolderLinks, add_folders, child_at
from ariacluster_node.sources.interface import Listing
from ariacluster_node.sources.walk import Child, FolderLimit, Page, Walk
from ariacluster_node.sources.xml_records import has_root, read_records, to_size

_ROOT, _PROPERTY = "multistatus", "propstat/prop/"
_COLLECTION = f"{_PROPERTY}resourcetype/collection"


async def fetch_properties(walk: Walk, url: str) -> Page:
    """Request the properties of a folder and its children. The body is empty if the response is not WebDAV."""
    # Most servers refuse a greater depth. A request without a body asks for all properties (section 9.1).
    return await walk.fetch(url, {"Depth": "1"}, "PROPFIND", wants=lambda response: has_root(response.head, _ROOT))


async def list_webdav(walk: Walk, first: Page | None = None) -> Listing:
    """List a folder. `first`: its own properties, if they are known."""
    first = first or await fetch_properties(walk, walk.link)
    await add_folders(walk, first, lambda url: fetch_properties(walk, url), _parse)
    return walk.listing("webdav")


async def _parse(page: Page) -> list[Child]:
    links, children, limit = FolderLinks(page.url), [], FolderLimit()
    async for element, fields in read_records(page.body, _ROOT):
        if element != "response":
            continue
        # Only the path counts: behind a reverse proxy, a server names its internal address.
        path = split(fields.get("href", "").strip()).path
        names = links.below(path)
        is_folder = _COLLECTION in fields or path.endswith("/")
        if names != []:
            size = to_size(fields.get(f"{_PROPERTY}getcontentlength", ""))
            # Apache marks an ETag as weak only while the file is new.
            version = fields.get(f"{_PROPERTY}getetag") or fields.get(f"{_PROPERTY}getlastmodified", "")
            segment = "/".join(names or ["..", path.strip("/")])  # the walk refuses all but a single name
            children.append(child_at(segment, is_folder, size, version.strip().removeprefix("W/")))
            limit.count(children[-1].url)
        elif " 200" not in fields.get("status", " 200"):  # such as 507 for a listing that the server has cut off
            raise ListingFailed("listing.malformed")
        elif _COLLECTION not in fields and " 200" not in fields.get("propstat/status", " 200"):
            raise ListingFailed("listing.malformed")  # the server refuses the folder, which would look empty
        elif not is_folder:
            raise NotAFolder("listing.no_folder")
    return children
