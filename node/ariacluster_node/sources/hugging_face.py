"""List a model or data set on Hugging Face or a hub mirror. All files are those of one commit."""

import re
from collections.abc import AsyncIterator, Mapping
from pathlib import PurePosixPath
from typing import Annotated, Literal

import msgspec
from msgspec.structs import replace

from ariacluster.domain.causes import Cause, causes_in
from ariacluster.domain.checksums import GIT_BLOB
from ariacluster.domain.errors import ListingFailed
from ariacluster.domain.hub_links import SOURCE, HubFolder, parse_address, with_part
from ariacluster.domain.listing import PAGE_ENTRIES, Entry, SkippedEntry
from ariacluster.domain.url_parser import split
from ariacluster_node.gateway.errors import GatewayError, status_error
from ariacluster_node.gateway.origin_session import name_of_server
from ariacluster_node.sources.entry_table import EntryTable
from ariacluster_node.sources.interface import Listing
from ariacluster_node.sources.paths import clean_path, problem_of, shown
from ariacluster_node.sources.walk import Walk
from ariacluster_node.system.concurrency import in_turns

JSON_WEIGHT = 3
"""The bytes of memory that decoding a page of JSON takes for each of its bytes. A page is decoded in one step, and a hub
mirror may send 100,000 files at once."""

_EXTENSION = re.compile(r"(?<=[^.])(?:-\d{5}-of-\d{5,6}\.(?:gguf|safetensors|bin)|\.gguf\.part\d+of\d+|\.[^.]+)\Z")
"""Matches the extension and shard number of a file name. They are dropped to name the folder for a link to a single file."""

_SHARD = re.compile(r"(?:\.safetensors)?-\d{5}-of-\d{5,6}\.(safetensors|bin)\Z")


class Revision(msgspec.Struct):
    """The hub's description of a repository at a revision."""

    sha: Annotated[str, msgspec.Meta(pattern=r"\A[0-9a-f]{7,64}\Z")]
    gated: bool | str | None = None
    siblings: list[msgspec.Raw] = []
    """One item for each file."""


class _LargeFile(msgspec.Struct, gc=False):
    """The content of a file that is stored in Git LFS."""

    oid: str = ""
    """The SHA-256 of the content."""
    size: int | None = None


class _Item(msgspec.Struct, gc=False):
    """A file or folder in the hub's index of a repository."""

    type: Literal["file", "directory"]
    path: str
    oid: str = ""
    """The Git object id. For a file in Git LFS, it covers only the pointer to the content."""
    size: int | None = None
    lfs: _LargeFile | None = None


async def list_hugging_face(walk: Walk) -> Listing:
    """List the repository, or the folder or file in it that the link names."""
    folder = parse_address(walk.link)
    revision = await _find_revision(walk, folder)
    folder = folder._replace(revision=revision.sha)
    name = PurePosixPath(folder.id.rpartition("/")[2], folder.path)
    tree: list[Entry] = []
    try:
        async for item in _files_in(walk, folder, "recursive=true"):
            if item.path != folder.path:
                walk.add(entry := _entry(folder, item))
                if len(tree) <= PAGE_ENTRIES:
                    tree.append(entry)
    except GatewayError as error:
        if error.status != 404 or not folder.path or walk.file_count:
            raise
    if folder.path and not walk.file_count:
        await _add_file(walk, folder)
        name = name.with_name(_EXTENSION.sub("", name.name))
    # For the cluster's own hub mirror, a gated repository is listed even without access, because a node may have its files.
    if revision.gated and not (walk.spec.group and walk.spec.group.is_for_hub_mirror):
        await _check_access(walk)
    # A subfolder is named after its repository too, because `onnx` or `data` alone would be the same for many.
    listing = await walk.listing(SOURCE, "-".join(name.parts), revision.sha)
    return listing if folder.path or len(tree) > PAGE_ENTRIES else replace(listing, tree=tree)


async def listing_of_commit(folder: HubFolder, files: Mapping[str, Entry]) -> Listing | None:
    """Return what `list_hugging_face` finds for a link, given all `files` of its commit by path; None if it has no file."""
    name = PurePosixPath(folder.id.rpartition("/")[2], folder.path)
    prefix = folder.path and f"{folder.path}/"
    paths = [path for path in files if path.startswith(prefix)]
    if folder.path in files:
        name = name.with_name(_EXTENSION.sub("", name.name))
        prefix = folder.path[: folder.path.rfind("/") + 1]
        wanted = with_part(folder.path, "*"), _SHARD.sub(r".\1.index.json", folder.path)
        paths = [path async for path in in_turns(files) if with_part(path, "*") in wanted]
    if not paths:
        return None
    entries, tree = EntryTable(), []
    async for path in in_turns(paths):
        file, url = files[path], folder._replace(path=path).link("resolve")
        entry = replace(file, path=path.removeprefix(prefix), url=url, is_renamed=False)
        tree.append(entry)
        clean = clean_path(entry.path)
        if entries.add(replace(entry, path=clean, is_renamed=clean != entry.path)):
            entries.skip(SkippedEntry(shown(clean), "listing.collision", is_blocking=True))
    return Listing(
        source=SOURCE,
        name=clean_path("-".join(name.parts)),
        entries=entries,
        file_count=len(paths),
        revision=folder.revision,
        tree=[] if folder.path else tree,
    )


def revision_in(description: bytes) -> Revision:
    """Read the hub's description of a revision. Raises `ListingFailed`."""
    return _decode(description, Revision)


async def _find_revision(walk: Walk, folder: HubFolder) -> Revision:
    try:
        link = folder._replace(path="").api_link("revision")
        with await walk.pages.fetch(link, weight=JSON_WEIGHT) as page:
            return _decode(page.body, Revision)
    except GatewayError as error:
        # The hub doesn't reveal whether a private repository exists, so a wrong name gets 401, too.
        if causes_in(error.message) & {Cause.LOGIN_NEEDED, Cause.NOT_FOUND}:
            raise status_error(error.status, name_of_server(folder.hub), 0, "RepoNotFound") from None
        raise


async def _files_in(walk: Walk, folder: HubFolder, query: str) -> AsyncIterator[_Item]:
    while True:
        with await walk.pages.fetch(f"{folder.api_link('tree')}?{query}", weight=JSON_WEIGHT) as page:
            async for item in in_turns(_decode(page.body, list[_Item])):
                if item.type == "file":
                    yield item
        if not page.next_link:
            return
        # Only the query of the next page's link is used, because hub mirrors pass on links that lead to Hugging Face
        # itself.
        query = split(page.next_link).query
        walk.turn_page(query)


async def _add_file(walk: Walk, file: HubFolder) -> None:
    """Add the file that the link names.

    If it is one shard of a model, add all shards and their index, as loading needs them.
    """
    index_path, index = _SHARD.sub(r".\1.index.json", file.path), None
    parent = file._replace(path=file.path.rpartition("/")[0])
    async for item in _files_in(walk, parent, "recursive=false"):
        if with_part(item.path, "*") == with_part(file.path, "*"):
            walk.add(_entry(parent, item))
        elif item.path == index_path:
            index = item
    if not walk.file_count:
        raise ListingFailed("listing.failed", error="failure.hub_path")
    if index:
        walk.add(_entry(parent, index))


async def _check_access(walk: Walk) -> None:
    """Raise `GatewayError` if the token has no access to a gated repository, instead of letting each file fail later.

    This asks for the largest file, because anybody may list a gated repository and read its README.
    """
    largest: Entry | None = None
    async for _, entry in in_turns(walk.entries):
        if largest is None or (entry.size or 0) > (largest.size or 0):
            largest = entry
    if largest:
        try:
            await walk.pages.fetch(largest.url, method="HEAD")
        except GatewayError as error:
            # A refusal after a redirect may only mean that a signed link is not valid for HEAD. It counts if the hub says
            # "gated", because a renamed repository redirects, too.
            is_from_hub = not error.is_redirected or Cause.REPOSITORY_GATED in causes_in(error.message)
            if error.status in (401, 403) and is_from_hub:
                raise


def _entry(folder: HubFolder, item: _Item) -> Entry:
    prefix = folder.path and f"{folder.path}/"
    problem = problem_of(clean_path(item.path)) if item.path.startswith(prefix) else "listing.outside"
    if problem:
        # An invalid path fails the whole listing: Git has no such paths, so the other entries can't be trusted either.
        raise ListingFailed(problem)
    # Gated repositories may show asterisks in place of a hash.
    blob = item.oid if re.fullmatch(r"[0-9a-f]{40}", item.oid) else ""
    size, checksum = item.size, None
    if item.lfs:
        size = size if item.lfs.size is None else item.lfs.size
        checksum = f"sha-256={item.lfs.oid}" if re.fullmatch(r"[0-9a-f]{64}", item.lfs.oid) else None
    elif blob:
        checksum = f"{GIT_BLOB}={blob}"
    url = folder._replace(path=item.path).link("resolve")
    return Entry(path=item.path.removeprefix(prefix), url=url, size=size, checksum=checksum, version=blob)


def _decode[T](body: bytes, shape: type[T]) -> T:
    try:
        return msgspec.json.decode(body, type=shape)
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        raise ListingFailed("listing.malformed") from None
