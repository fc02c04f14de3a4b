"""Answer the hub mirror's questions about a repository: ask the hub, or use a stored commit if it doesn't answer."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Hashable
from contextlib import closing, suppress
from dataclasses import dataclass
from typing import Any, NamedTuple

import msgspec

from ariacluster.domain.errors import AriaClusterError, ListingFailed, Overloaded
from ariacluster.domain.hub_links import SOURCE, HubFolder
from ariacluster.domain.listing import PAGE_ENTRIES, Entry
from ariacluster.domain.task_spec import GroupSpec, TaskSpec
from ariacluster_node.extras.hub_mirror.hub_client import USER, Answer, Caller, HubClient, HubRefusal, Question
from ariacluster_node.extras.hub_mirror.known_models import Commit, KnownModels
from ariacluster_node.groups.hub_access import OPTIONS
from ariacluster_node.groups.model_commits import by_path
from ariacluster_node.sources.hugging_face import revision_in
from ariacluster_node.sources.interface import Lister
from ariacluster_node.state.cluster_state import drop_oldest
from ariacluster_node.system.clock import Clock
from ariacluster_node.system.shared_calls import SharedCalls

MAX_FILES = 100_000
"""The most files in one tree, and in all cached trees together.

Each file takes 600 bytes of memory. Few repositories have more files than this.
"""

MAX_COMMITS = 10_000
"""The most commits and repositories of which the node caches something."""

MAX_LOOKUPS = 256
"""The most lookups that the node runs at the hub at a time. Half of them are reserved for users."""

FILES_PER_PAGE = 1_000
"""The hub lists so many files in one response."""


class FoundFile(NamedTuple):
    """The answer to a request for a file."""

    commit: Commit
    """The commit, which may list only that file. If it lacks the file, the repository does, too."""
    needs_own_token: bool = False
    """Whether the hub sends the file only for the caller's own token, so that the cluster must not keep it."""


@dataclass
class _Tree:
    """The cached facts about a commit's files."""

    file_count: int
    is_gated: bool
    files: dict[str, Entry] | None = None
    """None until they have been listed."""


class _Branch(msgspec.Struct, rename="camel"):
    name: str
    target_commit: str


class _Refs(msgspec.Struct):
    branches: list[_Branch]


class HubCatalog:
    """Finds the commits and files of repositories. The methods raise `HubRefusal`, `Unavailable` and `ListingFailed`."""

    def __init__(self, hub_client: HubClient, lister: Lister, known: KnownModels, clock: Clock) -> None:
        self.lookups = SharedCalls[Hashable, Any]()
        """The running lookups at the hub, by their subject and caller."""
        self._client = hub_client
        self._lister = lister
        self._known = known
        self._clock = clock
        self._trees: dict[HubFolder, _Tree] = {}
        """By repository and commit, the oldest first."""
        self._refs: dict[HubFolder, dict[str, int]] = {}
        """`Commit.refs` by repository and commit. Clients resolve a branch once, and then ask for the files by commit."""
        self._browsed: dict[tuple[str, str], None] = {}
        """The kinds and names of the repositories whose files a client has listed, the oldest first."""

    async def from_hub_or_stored[T](
        self,
        key: Hashable,
        from_hub: Callable[[], Coroutine[Any, Any, T]],
        stored: Callable[[], Awaitable[T | None]],
        caller: Caller,
    ) -> T:
        """Return the result of `from_hub`, or that of `stored` if the hub is away and that is not None.

        A user also gets a stored model that the hub denies, because somebody may have added it with a token. Concurrent
        calls with the same `key` and caller share one lookup.
        """
        if len(self.lookups) >= (MAX_LOOKUPS if caller.is_user else MAX_LOOKUPS // 2):
            if found := await stored():
                return found
            raise Overloaded("request.many_requests")
        lookup: asyncio.Task[T] = self.lookups.start((key, caller), lambda _: from_hub())
        await self._client.wait_briefly(lookup)
        if (not lookup.done() or _allows_stored(lookup.exception(), caller)) and (found := await stored()):
            return found
        await asyncio.wait([lookup])
        return lookup.result()

    # -- descriptions -----------------------------------------------------------------------------------------------

    async def describe(self, name: HubFolder, view: str, question: Question, caller: Caller) -> Answer | Commit:
        """Return the hub's answer to a question about one of the `STORED_VIEWS`, or else a commit from which to answer."""
        if view in ("", "revision", "tree"):
            self._browsed[name.kind, name.id] = None
            drop_oldest(self._browsed, MAX_COMMITS)

        async def from_hub() -> Answer | Commit:
            try:
                answer = await self._client.ask(question)
            except HubRefusal as refusal:
                if not refusal.is_unknown_route:
                    raise
                with suppress(AriaClusterError):
                    return await self._listed(name, caller)
                raise
            if answer.location and view in ("", "revision", "refs"):
                # The repository was renamed. The client will ask for its files under the old name, by their commit.
                with suppress(AriaClusterError):
                    await self._resolve(name, caller)
            elif answer.body and not answer.location and view != "raw":
                if "json" not in answer.headers.get("Content-Type", ""):
                    raise ListingFailed("listing.malformed")
                self._note_answer(name, view, answer.body)
            return answer

        return await self.from_hub_or_stored(question, from_hub, lambda: self._stored(name, caller), caller)

    async def whole_commit(self, name: HubFolder, caller: Caller) -> Commit:
        """Return the commit that the revision of `name` stands for, with all its files."""
        return await self.from_hub_or_stored(
            ("commit", name), lambda: self._listed(name, caller), lambda: self._stored(name, caller), caller
        )

    async def _stored(self, name: HubFolder, caller: Caller) -> Commit | None:
        commits = await self._known.commits_of(name, only_public=not caller.is_user)
        return next((commit for commit in commits if commit.is_whole), None)

    def _note_answer(self, name: HubFolder, view: str, body: bytes) -> None:
        """Note the commit to which an answer of the hub has resolved a branch or tag, if it names one."""
        with suppress(ListingFailed, msgspec.MsgspecError, UnicodeError, RecursionError):
            if view in ("", "revision"):
                self._note_ref(name, revision_in(body).sha)
            elif view == "refs":
                for branch in msgspec.json.decode(body, type=_Refs).branches:
                    if branch.name == name.revision:
                        self._note_ref(name, branch.target_commit)

    def _note_ref(self, name: HubFolder, commit: str) -> HubFolder:
        """Note that the revision of `name` stands for this commit now. Return the repository at that commit."""
        pinned = name._replace(revision=commit, path="")
        if not commit.startswith(name.revision):
            self._refs[pinned] = self._refs.pop(pinned, {}) | {name.revision: self._clock.now()}
            drop_oldest(self._refs, MAX_COMMITS)
        return pinned

    def _commit(self, pinned: HubFolder, files: dict[str, Entry], caller: Caller, *, is_whole: bool) -> Commit:
        """Return a commit that the hub has described. Callers that are no users only get here for public repositories."""
        refs = self._refs.get(pinned, {})
        return Commit(pinned, files, is_whole, refs, is_from_hub=True, is_public=not caller.is_user)

    # -- files ------------------------------------------------------------------------------------------------------

    async def find_file(self, name: HubFolder, caller: Caller) -> FoundFile:
        """Return the commit from which the caller gets the file at the path of `name`."""
        pinned = name._replace(path="")
        tree = self._trees.get(pinned)
        # A commit never changes, but only the hub can say what a token or a stranger may have.
        if tree and tree.files and not tree.is_gated and caller == USER:
            return FoundFile(self._commit(pinned, tree.files, caller, is_whole=True))
        return await self.from_hub_or_stored(
            ("file", name), lambda: self._file_at_hub(name, caller), lambda: self._stored_file(name, caller), caller
        )

    async def _file_at_hub(self, name: HubFolder, caller: Caller) -> FoundFile:
        """Ask for the file without the caller's own token first, because only that shows whether the cluster may keep it."""
        cluster = Caller(caller.is_user)
        try:
            return FoundFile(await self._commit_with(name, cluster))
        except HubRefusal as refusal:
            # The hub has a lower rate limit for requests without a token.
            if not (refusal.is_denial or refusal.answer.status == 429):
                raise
            denial = refusal
        if caller.own_token:
            try:
                return FoundFile(await self._commit_with(name, caller), needs_own_token=True)
            except HubRefusal as refusal:
                if not refusal.is_denial:
                    raise
                denial = refusal
        # Anybody may list a gated repository, and a user's download of it may have the file, even from an earlier commit.
        if caller.is_user and denial.answer.error_code == "GatedRepo" and self._known.groups_of(name):
            commit = await self._listed(name, cluster)
            file = commit.files.get(name.path)
            if file is None or await self._known.places_of(commit.repository, file):
                return FoundFile(commit)
        raise denial

    async def _commit_with(self, name: HubFolder, caller: Caller) -> Commit:
        """Return a commit that lists the file, after a single request if the hub describes files as Hugging Face does."""
        try:
            described = await self._client.describe(name, caller)
        except HubRefusal as refusal:
            if not refusal.is_unknown_route:
                raise
            described = None
        if described is None:
            return await self._listed(name, caller)
        commit, file = described
        return self._commit(self._note_ref(name, commit), {name.path: file}, caller, is_whole=False)

    async def _stored_file(self, name: HubFolder, caller: Caller) -> FoundFile | None:
        """Choose the commit for serving a file without the hub: the most useful one whose file is at home.

        The search stops at the best completely known commit, if the repository has no such file there.
        """
        commits = await self._known.commits_of(name, only_public=not caller.is_user)
        best_whole = next((commit for commit in commits if commit.is_whole), None)
        for commit in commits:
            file = commit.files.get(name.path)
            if file and await self._known.at_home(commit.repository, [file]):
                return FoundFile(commit)
            if commit is best_whole and file is None:
                return FoundFile(commit)
        return None

    # -- trees ------------------------------------------------------------------------------------------------------

    def start_listing(self, commit: Commit, caller: Caller) -> asyncio.Task[Commit]:
        """Return a task that adds all other files to a commit, so that it can be served without the hub.

        A repository with several pages of files is listed only if a client has done so, too, and would need the list
        without the hub. So one file costs a few requests. Without a list, the task returns the commit as it is.
        """
        pinned = commit.repository
        max_files = PAGE_ENTRIES if (pinned.kind, pinned.id) in self._browsed else FILES_PER_PAGE

        async def whole(_: object) -> Commit:
            with suppress(AriaClusterError):
                tree = self._trees.get(pinned) or (await self._resolve(pinned, caller))[1]
                if tree.files or tree.file_count <= max_files:
                    return self._commit(pinned, await self._files_of(pinned, tree, caller), caller, is_whole=True)
            return commit

        return self.lookups.start((("whole", pinned), caller), whole)

    async def _listed(self, name: HubFolder, caller: Caller) -> Commit:
        """Ask the hub for the commit of a revision, and list all its files unless they are cached."""
        pinned, tree = await self._resolve(name, caller)
        return self._commit(pinned, await self._files_of(pinned, tree, caller), caller, is_whole=True)

    async def _resolve(self, name: HubFolder, caller: Caller) -> tuple[HubFolder, _Tree]:
        """Ask the hub for the commit of a revision. Return the repository at that commit, and its tree."""
        revision = revision_in(await self._client.read(name._replace(path="").api_link("revision"), name.hub, caller))
        pinned, tree = self._note_ref(name, revision.sha), _Tree(len(revision.siblings), bool(revision.gated))
        # The cache serves other callers, so it gets nothing that needs a caller's own token.
        if not caller.own_token:
            tree = self._trees.setdefault(pinned, tree)
            drop_oldest(self._trees, MAX_COMMITS)
        return pinned, tree

    async def _files_of(self, pinned: HubFolder, tree: _Tree, caller: Caller) -> dict[str, Entry]:
        if tree.files is None:
            listing = self.lookups.start((("tree", pinned), caller), lambda _: self._list(pinned, caller))
            tree.files = await asyncio.shield(listing)
            while sum(len(kept.files or ()) for kept in self._trees.values()) > MAX_FILES:
                del self._trees[next(iter(self._trees))]
        return tree.files

    async def _list(self, pinned: HubFolder, caller: Caller) -> dict[str, Entry]:
        session = await self._client.session(pinned.hub, caller)
        spec = TaskSpec(
            urls=(pinned.link("tree"),),
            headers=self._client.headers_for(caller),
            options=OPTIONS,
            group=GroupSpec(source=SOURCE, is_for_hub_mirror=True),
        )
        listing = await self._lister.list_files(spec, local_servers=session.local_servers)
        with closing(listing.entries):
            if listing.file_count > MAX_FILES:
                raise ListingFailed("hub_mirror.too_many_files", most=MAX_FILES)
            files = await by_path((entry for _, entry in listing.entries), pinned.hub)
        if listing.revision != pinned.revision or any(entry.size is None for entry in files.values()):
            raise ListingFailed("listing.malformed")
        return files


def _allows_stored(error: BaseException | None, caller: Caller) -> bool:
    """Return whether a lookup that has ended with this error leaves the answer to a stored commit."""
    if isinstance(error, HubRefusal):
        return error.is_outage or (caller.is_user and error.is_denial)
    return error is not None
