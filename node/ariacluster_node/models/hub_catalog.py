"""Find the commit and the files of a repository's revision: ask the hub, or use the cluster's groups if it doesn't answer."""

import asyncio
import contextvars
from collections.abc import Callable, Coroutine
from contextlib import closing, suppress
from typing import Any

import msgspec

from ariacluster.domain.causes import Cause, causes_in
from ariacluster.domain.errors import ListingFailed, Overloaded
from ariacluster.domain.hub_links import SOURCE, HubFolder
from ariacluster.domain.listing import Entry
from ariacluster.domain.task_spec import GroupSpec, TaskSpec
from ariacluster_node.groups.hub_choice import HubChoice
from ariacluster_node.models.known_models import Commit, KnownModels, by_path
from ariacluster_node.sources.hugging_face import commit_in
from ariacluster_node.sources.interface import Lister
from ariacluster_node.system.clock import Clock
from ariacluster_node.tasks.localhost_permits import LocalhostPermits

MAX_FILES = 100_000
"""The most files in one commit, and in all cached commits together.

Each file takes 600 bytes of memory. Few repositories have more files than this.
"""

MAX_LOOKUPS = 64
"""The most lookups that the node runs at the hub at a time."""

HUB_WAIT_S = 3.0
"""Seconds to wait for the hub before the node answers with a commit that the cluster has."""

ABSENT_HUB_WAIT_S = 0.25
"""Replaces `HUB_WAIT_S` once the hub has failed to answer, because a program asks for many files in a row."""

_OPTIONS = {"connect-timeout": "8", "timeout": "8"}
"""The timeouts (seconds) of requests to the hub. Clients give up after 10 s, and should get the error before that."""


class HubCatalog:
    """Resolves a repository's branch, tag or commit id to its list of files, and caches the results.

    `localhost_permits` is None if links to this machine need no permission. The methods raise `ListingFailed`.
    """

    def __init__(
        self,
        hub_choice: HubChoice,
        lister: Lister,
        known: KnownModels,
        localhost_permits: LocalhostPermits | None,
        clock: Clock,
    ) -> None:
        self._hub_choice = hub_choice
        self._lister = lister
        self._known = known
        self._clock = clock
        self._localhost_permits = localhost_permits
        self._commits: dict[HubFolder, Commit] = {}
        """The cached commits by their `repository`, the oldest first."""
        self._lookups: dict[tuple[str, HubFolder], asyncio.Task[Commit]] = {}
        self._is_hub_absent = False

    @property
    def hub(self) -> str:
        """The address of the hub."""
        return self._hub_choice.address()

    async def run(self) -> None:
        """Wait until cancelled, and then cancel the running lookups.

        A lookup outlives the request that has started it, because a client that gives up soon asks again.
        """
        try:
            await asyncio.Event().wait()
        finally:
            for lookup in self._lookups.values():
                lookup.cancel()

    async def commit_of(self, name: HubFolder, *, needs_file: bool = False) -> Commit:
        """Return the commit that the revision of `name` stands for at the hub, or the cluster's best one if the hub fails.

        With `needs_file`, the caller only wants the file at the path of `name`, so the commit's list of files may be
        incomplete.
        """
        repository = name._replace(path="")
        if commit := self._commits.get(repository):
            return commit
        lookup = self._shared("revision", repository, self._resolve)
        await asyncio.wait([lookup], timeout=ABSENT_HUB_WAIT_S if self._is_hub_absent else HUB_WAIT_S)
        self._is_hub_absent |= not lookup.done()
        if not lookup.done() or lookup.exception():
            commits = await self._known.commits_of(name)
            known = next((commit for commit in commits if commit.is_whole), None)
            if needs_file:
                known = await self._commit_for_file(commits, known, name.path)
            if known:
                return known
        await asyncio.wait([lookup])
        return lookup.result()

    async def _commit_for_file(self, commits: list[Commit], latest: Commit | None, path: str) -> Commit | None:
        """Choose the commit for serving the file at `path` without the hub: the first of `commits` whose file is at home.

        The search stops at `latest`, the best completely known commit, if the repository has no such file there.
        """
        for commit in commits:
            file = commit.files.get(path)
            if file and await self._known.at_home(commit.repository, [file]):
                return commit
            if commit is latest and file is None:
                return commit
        return None

    async def check_access(self, commit: Commit, file: Entry) -> None:
        """Raise the hub's refusal if the repository is gated and the node may not download this file.

        A successful listing proves nothing, because anybody may list a gated repository.
        """
        if commit.info and commit.info.get("gated"):
            try:
                await self._request(file.url, "HEAD")
            except ListingFailed as error:
                if Cause.REPOSITORY_GATED in causes_in(error.message):
                    raise

    async def _local_servers(self, spec: TaskSpec) -> tuple[str, ...]:
        """Return the hub's server if it runs on this machine. Requests to it are allowed, because an owner has chosen it."""
        return await self._localhost_permits.own_servers(spec) if self._localhost_permits else ()

    def _shared(
        self, step: str, repository: HubFolder, look_up: Callable[[HubFolder], Coroutine[Any, Any, Commit]]
    ) -> asyncio.Task[Commit]:
        """Return the running lookup for this step and repository, or start one, so that concurrent requests share it."""
        key = step, repository

        def forget(lookup: asyncio.Task[Commit]) -> None:
            del self._lookups[key]
            with suppress(asyncio.CancelledError):
                lookup.exception()  # If no request waits any more, asyncio would log the error as unretrieved.

        if key not in self._lookups:
            if len(self._lookups) >= MAX_LOOKUPS:
                raise Overloaded("request.many_requests")
            self._lookups[key] = asyncio.create_task(look_up(repository), context=contextvars.Context())
            self._lookups[key].add_done_callback(forget)
        return self._lookups[key]

    async def _resolve(self, repository: HubFolder) -> Commit:
        """Ask the hub for the commit of a revision, list its files unless they are cached, and cache the result."""
        body = await self._request(repository.api_link("revision"))
        self._is_hub_absent = False
        pinned = repository._replace(revision=commit_in(body))
        commit = self._commits.get(pinned) or await asyncio.shield(self._shared("tree", pinned, self._list))
        # Clients resolve a branch once and then ask for the files by commit, so their later requests don't name it.
        refs = self._commits.pop(pinned, commit).refs
        if not pinned.revision.startswith(repository.revision):
            refs = {**refs, repository.revision: self._clock.now()}
        self._commits[pinned] = commit = commit._replace(info=msgspec.json.decode(body), refs=refs)
        while sum(len(kept.files) for kept in self._commits.values()) > MAX_FILES:
            del self._commits[next(iter(self._commits))]
        return commit

    async def _list(self, pinned: HubFolder) -> Commit:
        spec = self._spec(pinned.link("tree"), GroupSpec(source=SOURCE, is_for_hub_mirror=True))
        listing = await self._lister.list_files(spec, local_servers=await self._local_servers(spec))
        with closing(listing.entries):
            if listing.file_count > MAX_FILES:
                raise ListingFailed("hub_mirror.too_many_files", most=MAX_FILES)
            files = await by_path((entry for _, entry in listing.entries), pinned.hub)
        if listing.revision != pinned.revision or any(entry.size is None for entry in files.values()):
            raise ListingFailed("listing.malformed")
        return Commit(pinned, files)

    async def _request(self, url: str, method: str = "GET") -> bytes:
        spec = self._spec(url)
        return await self._lister.read_page(spec, method, local_servers=await self._local_servers(spec))

    def _spec(self, url: str, group: GroupSpec | None = None) -> TaskSpec:
        return TaskSpec(urls=(url,), headers=self._hub_choice.hub_mirror_headers(), options=_OPTIONS, group=group)
