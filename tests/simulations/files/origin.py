"""A server with folders whose files change, for the simulations of files and of homes."""

import hashlib
import random
import sys
import time
from collections.abc import Sequence
from functools import partial

import pytest

from ariacluster.domain.listing import Entry
from ariacluster.domain.task import Task
from ariacluster_node.gateway.errors import GatewayError, status_error
from ariacluster_node.storage.interface import RowsRequest
from ariacluster_node.tasks.listings import Listings
from ariacluster_node.worker.groups import group_origin
from tests.support.fakes.lister import FakeLister, FakeListing

MODEL, INDEX = "model", "index"
"""The links of a model name a commit and stay valid. Those of an index lead to the latest version, whatever was listed."""

SIZES = {"config": 20, "q4": 150, "empty": 0, "doc/1": 30, "doc/2": 64, "q8": 200, "q2": 70, "doc/0": 25}
"""In bytes by path. The last ones appear later."""

FIRST_FILES, MAX_SMALL_BYTES, PAGE_ENTRIES = 5, 64, 3

_LIMITS = {"PAGE_ENTRIES": PAGE_ENTRIES, "PART_FILES": 2, "MAX_BATCH_FILES": 2, "ROWS_PER_LINE": 2, "SYNC_THREADS": 1}


def link_of(name: str) -> str:
    return f"http://origin/{name}/"


class Origin:
    """Has two folders with the same paths, and remembers what it has served and what the nodes have made of it."""

    def __init__(self) -> None:
        self.lister = FakeLister()
        self.small_files: dict[str, bytes | GatewayError] = {}
        self.commit = 0
        self.versions: dict[str, int] = {}
        """By path, the commit that has changed each file last."""
        self.models: dict[str, dict[str, bytes]] = {}
        """The model's files by commit id, and then by a path like `model/config`."""
        self.sent_bytes = 0
        """The bytes of large files that have been sent. Only the rounds with followers count them."""
        self._appeared_at: dict[str, float] = {}
        """By path, when the source has last got a file that it didn't have."""
        self._rolled_back: set[tuple[str, int]] = set()
        """The paths and commits that have brought the content of the first commit back."""
        self._first_commits: dict[tuple[str, bytes], int] = {}
        self.bad: set[str] = set()
        """The paths that are listed, but not served."""
        self._links: dict[str, tuple[str, bytes]] = {}
        self._commits: dict[tuple[str, bytes], int] = {}
        self._pages: dict[str, Sequence[Entry]] = {}
        self.change(list(SIZES)[:FIRST_FILES])

    def simulate(self, patch: pytest.MonkeyPatch, rng: random.Random) -> None:
        """Make pages and parts so small that a few files fill several, and record the pages."""
        store_page = Listings.store_page

        async def record(listings: Listings, entries: Sequence[Entry]) -> str:
            digest = await store_page(listings, entries)
            self._pages[digest] = list(entries)
            return digest

        patch.setattr(Listings, "store_page", record)
        patch.setattr(group_origin, "random", rng)
        for name, module in list(sys.modules.items()):
            if name.startswith(("ariacluster_node.", "ariacluster.domain.listing")):
                for limit in _LIMITS.keys() & vars(module).keys():
                    patch.setattr(module, limit, _LIMITS[limit])
                if name.startswith(("ariacluster_node.files", "ariacluster_node.worker")):
                    # A page is the default of this field.
                    patch.setattr(module, "RowsRequest", partial(RowsRequest, count=PAGE_ENTRIES), raising=False)

    def change(self, paths: Sequence[str], gone: Sequence[str] = ()) -> None:
        """Make a commit that writes these files, and deletes those that are `gone`."""
        self.commit += 1
        self._appeared_at |= {path: time.time() for path in paths if path not in self.versions and self.commit > 1}
        self.versions = {path: at for path, at in self.versions.items() if path not in gone}
        self.versions |= dict.fromkeys(paths, self.commit)
        self._links = {url: file for url, file in self._links.items() if not url.startswith(link_of(INDEX))}
        for name in (MODEL, INDEX):
            entries = [self._publish(name, path) for path in sorted(self.versions)]
            revision = f"{self.commit:040}" if name == MODEL else ""
            self.lister.listings[link_of(name)] = FakeListing("http", name, entries, revision)
        self.set_bad(self.bad)

    def roll_back(self) -> None:
        """Make a commit with exactly the files of the first one."""
        paths = list(SIZES)[:FIRST_FILES]
        self._rolled_back |= {(path, self.commit + 1) for path in paths}
        self.change(paths, gone=list(SIZES)[FIRST_FILES:])

    def has_lacked(self, path: str, since: float) -> bool:
        """Return whether the source was without this file at any time after `since`, in seconds since the epoch."""
        return path not in self.versions or self._appeared_at.get(path, 0) > since

    def is_older(self, path: str, content: bytes, other: bytes) -> bool:
        """Return whether the source has had these bytes at the path only before the `other` ones."""
        return self.commit_of(path, content) < self._first_commits.get((path, other), 0)

    def set_bad(self, paths: set[str]) -> None:
        self.bad = paths
        self.small_files.clear()
        for url in self._links:
            if isinstance(answer := self.answer(url), GatewayError) or len(answer) <= MAX_SMALL_BYTES:
                self.small_files[url] = answer

    def answer(self, url: str) -> bytes | GatewayError:
        if url not in self._links or self._links[url][0] in self.bad:
            return status_error(404, "origin", 0)
        return self._links[url][1]

    @property
    def contents(self) -> set[bytes]:
        """The bytes that any file has ever had."""
        return {content for _, content in self._commits}

    def has_served(self, content: bytes) -> bool:
        """Return whether any file has ever had exactly these bytes."""
        return any(served == content for _, served in self._commits)

    def commit_of(self, path: str, content: bytes | None) -> int:
        """Return the latest commit that has written these bytes to a path like `model/config`; 0 if none has."""
        return self._commits.get((path, content), 0) if content is not None else 0

    def entries(self, group: Task) -> dict[str, Entry]:
        """Return the files that a group must have, by their paths in a download folder."""
        assert group.listing is not None
        entries = (entry for digest in group.listing.pages for entry in self._pages[digest])
        return {f"{group.spec.path}/{entry.path}": entry for entry in entries if not entry.is_dropped}

    def is_right(self, path: str, entry: Entry, content: bytes | None) -> bool:
        """Return whether the bytes are those of the entry. An index may have got newer ones since it was listed."""
        if entry.checksum:
            return content is not None and entry.checksum == f"sha-256={hashlib.sha256(content).hexdigest()}"
        # An entry has no version after a canceled replacement, when it stands for the file on the disk.
        return self.commit_of(path, content) >= int(entry.version or 1)

    def _publish(self, name: str, path: str) -> Entry:
        version, size = self.versions[path], SIZES[path]
        label = 1 if (path, version) in self._rolled_back else version
        content = "".join(f"{label}{name[0]}{path}{at}." for at in range(size)).encode()[:size]
        self._commits[f"{name}/{path}", content] = version
        self._first_commits.setdefault((f"{name}/{path}", content), version)
        url = f"{link_of(name)}{self.commit}/{path}" if name == MODEL else f"{link_of(name)}{path}"
        self._links[url] = path, content
        if name == MODEL:
            self.models.setdefault(f"{self.commit:040}", {})[f"{name}/{path}"] = content
            return Entry(path=path, url=url, size=size, checksum=f"sha-256={hashlib.sha256(content).hexdigest()}")
        return Entry(path=path, url=url, size=size, version=str(version))
