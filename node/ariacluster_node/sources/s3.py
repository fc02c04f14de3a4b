"""List a prefix of a public S3 bucket, on any endpoint (`ListObjectsV2`)."""

from contextlib import closing, suppress
from typing import NamedTuple
from urllib.parse import quote, unquote, unquote_plus, urlencode

from ariacluster.domain.errors import ListingFailed, NotAFolder
from ariacluster.domain.file_names import split_extension
from ariacluster.domain.listing import Entry
from ariacluster.domain.url_parser import fields, split
from ariacluster_node.gateway.errors import GatewayError
from ariacluster_node.sources.http_folders import origin_of
from ariacluster_node.sources.interface import Listing
from ariacluster_node.sources.page_requests import LimitReached, Page
from ariacluster_node.sources.paths import last_name
from ariacluster_node.sources.walk import Walk
from ariacluster_node.sources.xml_records import has_root, read_records, to_size

_ROOT = "ListBucketResult"
_RESULT_FIELDS = ("Name", "IsTruncated", "NextContinuationToken")


class Bucket(NamedTuple):
    """An S3 bucket, and the prefix in it that a link stands for."""

    url: str
    """The bucket's URL, with a trailing slash."""
    prefix: str
    """The prefix with a trailing slash; empty for the whole bucket."""
    first: Page
    """The first page of the prefix's index."""


async def find_bucket(walk: Walk) -> Bucket:
    """Return the bucket of the link, which is either its host or its first folder. Raises `GatewayError` and `NotAFolder`."""
    link, errors = split(walk.link), []
    path = link.path.strip("/")
    name, _, rest = path.partition("/")
    # The bucket is either the host (virtual-hosted style) or the first name in the path (path style).
    candidates = [("/", path), (f"/{name}/", rest)] if name else [("/", "")]
    for root, folder in candidates:
        folder = unquote(folder, errors="surrogateescape") or "".join(fields(link.query, "prefix")).rstrip("/")
        url, prefix = origin_of(walk, walk.link) + root, folder and f"{folder}/"
        try:
            if (page := await _fetch(walk, url, prefix, {"list-type": "2"})).body:
                return Bucket(url, prefix, page)
        except GatewayError as error:
            errors.append(error)
    raise errors[0] if errors else NotAFolder("listing.no_folder")


async def _fetch(walk: Walk, url: str, prefix: str, position: dict[str, str]) -> Page:
    # The keys are requested URL-encoded, because XML can't express every character of a key.
    query = urlencode({**position, "prefix": prefix, "encoding-type": "url"}, quote_via=quote, errors="surrogateescape")
    return await walk.pages.fetch(f"{url}?{query}", wants=lambda response: has_root(response.head, _ROOT))


async def list_s3(walk: Walk, bucket: Bucket | None = None) -> Listing:
    """List the objects below the prefix in the link. Unless its `bucket` is given, the link may also name one object."""
    try:
        found = bucket or await find_bucket(walk)
    except GatewayError as error:
        # Many buckets with public objects can't be listed, so the link may be that of one object.
        if error.status == 403 and (single := await _as_object(walk)):
            return single
        raise
    name = await _add_objects(walk, *found)
    if not (bucket or walk.file_count) and (single := await _as_object(walk)):
        return single
    return await walk.listing("s3", name)


async def _as_object(walk: Walk) -> Listing | None:
    url, name = walk.link.removesuffix("/"), last_name(walk.link)
    with suppress(GatewayError), closing(await walk.session.get(url, {}, method="HEAD")) as response:
        if name and (size := response.extent.size):
            walk.add(Entry(path=name, url=url, size=size, version=response.headers.get("ETag", "").strip('"')))
            return await walk.listing("s3", split_extension(name)[0])
    return None


async def _add_objects(walk: Walk, url: str, prefix: str, first: Page) -> str:
    """Add the objects on all pages, and return the name of their folder."""
    result, last_key = await _add_page(walk, url, prefix, first)
    name = (prefix[:-1] or result.get("Name", "")).rpartition("/")[2]
    while result.get("IsTruncated") == "true":
        token = result.get("NextContinuationToken")
        # Some servers only know version 1 of ListObjects, which has no token and continues after the last key.
        position = {"list-type": "2", "continuation-token": token} if token else {"marker": last_key}
        walk.turn_page(token or last_key)
        try:
            result, last_key = await _add_page(walk, url, prefix, await _fetch(walk, url, prefix, position))
        except LimitReached:
            raise
        except (GatewayError, ListingFailed) as error:
            walk.skip("", error.message)
            break
    return name


async def _add_page(walk: Walk, url: str, prefix: str, page: Page) -> tuple[dict[str, str], str]:
    """Add the objects on a page, and close it. Return the fields of the result, and its last key."""
    result, key = {}, ""
    with page:
        # Whether the keys are URL-encoded is looked up in advance, because `EncodingType` may come after the keys.
        is_encoded = b"EncodingType>url<" in page.body
        async for element, texts in read_records(page.body, _ROOT):
            # `CommonPrefixes` was not asked for. So a cache has ignored the query, and the files in subfolders would be
            # missing.
            if element == "CommonPrefixes":
                raise ListingFailed("listing.malformed")
            if element in _RESULT_FIELDS:
                result[element] = texts[""].strip()
            elif element == "Contents":
                key = texts.get("Key", "")
                key = unquote_plus(key, errors="surrogateescape") if is_encoded else key
                _add_object(walk, url, prefix, key, texts)
    return result, key


def _add_object(walk: Walk, url: str, prefix: str, key: str, texts: dict[str, str]) -> None:
    if not key.startswith(prefix):
        walk.skip(f"../{key}", "listing.outside")
    elif not key.endswith("/"):  # A key with a trailing slash stands for a folder.
        # The ETag is no checksum: that of an encrypted object only looks like its MD5.
        version = texts.get("ETag", "").strip('"') or texts.get("LastModified", "")
        link = url + quote(key, errors="surrogateescape")
        walk.add(Entry(path=key.removeprefix(prefix), url=link, size=to_size(texts.get("Size", "")), version=version))
