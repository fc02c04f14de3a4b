"""Describe a commit as the hub's API does, for the time when the hub doesn't answer.

Only the fields that clients need for downloading are there. Source: https://huggingface.co/docs/hub/api.
"""

from collections.abc import Iterator
from itertools import accumulate
from typing import Any
from urllib.parse import parse_qs

import msgspec

from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.listing import Entry
from ariacluster_node.extras.hub_mirror.known_models import Commit
from ariacluster_node.groups.model_commits import oid_of
from ariacluster_node.system.concurrency import in_turns

Json = dict[str, Any]

_UNKNOWN_DATE = "1970-01-01T00:00:00.000Z"
"""Stands for the date of a file's last change, which is not stored. DuckDB fails without one."""


class _PathsRequest(msgspec.Struct):
    paths: list[str] | str = ""


def refs_of(commit: Commit) -> Json:
    """Return the branches and tags of a repository whose main branch is at this commit."""
    main = {"name": "main", "ref": "refs/heads/main", "targetCommit": commit.repository.revision}
    return {"branches": [main], "tags": [], "converts": []}


async def info_of(commit: Commit) -> Json:
    """Return the description of a repository at this commit, with its files as `siblings`."""
    siblings = []
    async for path, entry in in_turns(commit.files.items()):
        sibling: Json = {"rfilename": path, "blobId": entry.version, "size": entry.size}
        if lfs := _lfs(entry):
            sibling["lfs"] = lfs | {"sha256": lfs["oid"]}
        siblings.append(sibling)
    # Older clients fail without these fields, which only the hub knows.
    required = {"private": False, "downloads": 0, "likes": 0, "tags": []}
    return required | {"id": commit.repository.id, "sha": commit.repository.revision, "siblings": siblings}


async def tree_of(commit: Commit, folder: str, *, is_recursive: bool) -> list[Json]:
    """Return the files and folders in a folder of a commit, all in one page."""
    prefix, items = folder and f"{folder}/", []
    async for item in in_turns(_items(commit)):
        if item["path"].startswith(prefix) and (is_recursive or "/" not in item["path"].removeprefix(prefix)):
            items.append(item)
    return items


async def paths_info_of(commit: Commit, body: bytes, *, is_json: bool) -> list[Json]:
    """Return the files and folders that the body of a request names, as JSON or as a form. Raises `InvalidInput`."""
    if is_json:
        try:
            paths = msgspec.json.decode(body, type=_PathsRequest).paths
        except msgspec.MsgspecError, UnicodeError, RecursionError:
            raise InvalidInput("input.expected", expected='{"paths": […]}', field="paths") from None
    else:
        paths = parse_qs(body.decode(errors="replace")).get("paths", [])
    wanted = {paths} if isinstance(paths, str) else set(paths)
    return [item async for item in in_turns(_items(commit)) if item["path"] in wanted]


def pointer_of(entry: Entry) -> bytes:
    """Return the text that Git has in place of a file in Git LFS, which is one with a SHA-256; empty for other files."""
    if not (entry.checksum or "").startswith("sha-256="):
        return b""
    return f"version https://git-lfs.github.com/spec/v1\noid sha256:{oid_of(entry)}\nsize {entry.size}\n".encode()


def _items(commit: Commit) -> Iterator[Json]:
    folders: set[str] = set()
    last_commit = {"id": commit.repository.revision, "title": "", "date": _UNKNOWN_DATE}
    for path, entry in commit.files.items():
        for folder in accumulate(path.split("/")[:-1], "{}/{}".format):
            if folder not in folders:
                folders.add(folder)
                yield {"type": "directory", "path": folder, "oid": "", "size": 0, "lastCommit": last_commit}
        item = {"type": "file", "path": path, "oid": entry.version, "size": entry.size, "lastCommit": last_commit}
        yield item | {"lfs": lfs} if (lfs := _lfs(entry)) else item


def _lfs(entry: Entry) -> Json | None:
    """Return the hub's `lfs` object for a file in Git LFS; None for other files."""
    pointer = pointer_of(entry)
    return {"oid": oid_of(entry), "size": entry.size, "pointerSize": len(pointer)} if pointer else None
