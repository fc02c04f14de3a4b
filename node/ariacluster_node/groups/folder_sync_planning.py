"""Compare a new listing of a folder or model with the files that its group has, and record the differences in a plan."""

import asyncio
from collections.abc import Iterator
from itertools import accumulate

from msgspec.structs import replace

from ariacluster.credential_detection import redact_message
from ariacluster.domain import path_patterns, task_validation
from ariacluster.domain.errors import Conflict, InvalidInput, ListingFailed
from ariacluster.domain.hub_links import SOURCE, parse_address, with_part
from ariacluster.domain.listing import Entry, SkippedEntry
from ariacluster.domain.name_conflicts import superseded_folder
from ariacluster.domain.task import TaskState
from ariacluster.domain.task_spec import GroupSpec
from ariacluster.domain.url_parser import split
from ariacluster.messages import shorten
from ariacluster.protocol.groups import LISTING_TIMEOUT_S
from ariacluster.timing import loop_time
from ariacluster_node.files.groups.model_weights import Weights
from ariacluster_node.gateway import versions
from ariacluster_node.gateway.origin_probe import MAX_PER_SERVER
from ariacluster_node.groups.downloaded_files import DownloadedFiles, KnownFile
from ariacluster_node.groups.model_commits import at_commit
from ariacluster_node.groups.plan import Plan
from ariacluster_node.sources.gguf import Quantizations, is_gguf
from ariacluster_node.sources.interface import Listing
from ariacluster_node.sources.paths import MAX_SHOWN_CHARS, shown
from ariacluster_node.sources.walk import MAX_REASON_CHARS
from ariacluster_node.system.concurrency import in_turns, run_all
from ariacluster_node.tasks.listings import file_spec
from ariacluster_node.tasks.tagged_sources import TaggedSources


class FolderPlanner:
    """Fills in a plan by comparing the source's listing with the group's files.

    `requested` has the file patterns of this request. Only the files that match them are checked for changes,
    except in a model, which moves to the listed commit as a whole.
    """

    def __init__(
        self,
        plan: Plan,
        listing: Listing,
        requested: GroupSpec,
        quantizations: Quantizations,
        sources: TaggedSources,
    ) -> None:
        self._plan = plan
        self._listing = listing
        self._sources = sources
        self._is_requested = quantizations.selector(requested)
        self._is_selected = quantizations.selector(plan.group)
        self._may_be_selected = path_patterns.folder_selector(plan.group)
        self._is_accepted = path_patterns.acceptor(plan.group)
        self._is_known = bytearray()
        """For each entry of the source's listing, by number, whether the group has an entry with the same path."""
        self._kept_ggufs: set[str] = set()
        """The GGUF files of which the user has kept at least one part, as paths without the part's number."""
        self._weights = Weights()
        self._valid_folder: str | None = None
        self._probe_deadline = loop_time() + LISTING_TIMEOUT_S

    async def run(self, downloaded: DownloadedFiles) -> None:
        """Plan the group's existing files, and then the files that are new at the source.

        Raises `ListingFailed`, `InvalidInput` if a model would lose its weights, and `Conflict` if the request may not move
        the user's files out of a model's folder.
        """
        plan = self._plan
        if namesakes := self._listing.namesakes:
            async for entry in downloaded.entries(plan.known):
                namesakes.restore(entry)
        self._is_known = bytearray(self._listing.entries.next_number)
        async for page in downloaded.pages(plan.known):
            await self._add_page(page)
        async for skipped in in_turns(self._listing.entries.skipped()):
            self._skip(skipped)
        earlier_paths = await downloaded.repository_paths(plan.known)
        unusable_count = 0
        async for number, listed in in_turns(self._listing.entries):
            if not self._is_selected(listed.path):
                is_new = bool(earlier_paths) and listed.path not in earlier_paths
                self._weights.leave_out(listed.path, listed.size, is_new=is_new)
            elif not self._is_known[number]:
                if problem := self._problem_of(listed):
                    self._skip(SkippedEntry(shown(listed.path), problem, is_blocking=True))
                    unusable_count += 1
                    continue
                self._count_new(listed)
                plan.draft.append_new(_without_login(listed))
            if self._is_requested(listed.path):
                plan.select(listed)
        plan.excluded_count = self._listing.file_count - plan.selected.count - unusable_count
        self._weights.check()

    def _count_new(self, entry: Entry) -> None:
        self._plan.count_new(entry)
        self._weights.gain(entry.path, entry.size)

    def _skip(self, entry: SkippedEntry) -> None:
        """Count an entry of the source that can't be read or saved, unless the group's patterns exclude it anyway."""
        is_cut_off = len(entry.path) == MAX_SHOWN_CHARS
        if is_cut_off or self._may_be_selected(entry.path) or self._is_selected(entry.path):
            self._plan.draft.skipped.add(replace(entry, is_blocking=entry.is_blocking and not self._is_accepted(entry)))

    async def _add_page(self, page: list[KnownFile]) -> None:
        """Plan one page of the group's existing files, and append their entries to the draft."""
        pairs = [(file, self._find(file.entry.path)) async for file in in_turns(page)]
        kept = (file.entry.path for file in page if not (file.is_taken_away or file.entry.is_dropped))
        self._kept_ggufs.update(with_part(path, "") for path in kept if is_gguf(path))
        # A moved file is compared only if a newer version would be downloaded.
        differences = await self._compare([pair for pair in pairs if self._plan.replaces or not pair[0].is_moved_away])
        async for file, listed in in_turns(pairs):
            self._plan.has_gaps |= file.is_left_over
            updated = self._at_commit(file.entry)
            if file.is_moved_away:
                entry = self._plan_moved_file(file, listed, differences.get(file.entry.path))
            elif updated != file.entry:
                entry = self._plan_update(file, updated)
            elif listed:
                entry = self._plan_listed_file(file, listed, differences.get(listed.path))
            else:
                entry = self._plan_unlisted_file(file)
            if not (entry.is_dropped or file.entry.is_dropped):
                self._weights.keep(entry.path, entry.size)
            self._plan.draft.append(entry, is_changed=file.is_restored or entry != file.entry)

    def _at_commit(self, entry: Entry) -> Entry:
        """Return the entry as the listed commit of a model has it. In any other folder, it stays as it is."""
        if not self._listing.revision:
            return entry
        return _without_login(at_commit(entry, self._listing.entries, self._plan.draft.listed_at))

    def _plan_moved_file(self, file: KnownFile, listed: Entry | None, is_changed: bool | None) -> Entry:
        """Count a file that the user has moved away, and return its entry for the next listing."""
        plan = self._plan
        if listed and self._is_requested(listed.path) and (is_changed or not plan.drops_moved_files):
            # As a new version, the file no longer counts as moved away, however long its download has to wait.
            plan.count_new(listed)
            return replace(_without_login(listed), changed_at=plan.draft.listed_at)
        if not file.entry.is_dropped:
            plan.dropped.add(file.entry)
        return file.moved_entry

    def _plan_update(self, file: KnownFile, updated: Entry) -> Entry:
        """Count a file of a model that differs in the listed commit, and return its entry for the next listing.

        The request's own patterns can't hold a file back, because a model takes a commit as a whole.
        """
        plan, old = self._plan, file.entry
        if file.is_borrowed and not plan.may_move_users_files:
            raise Conflict("group.users_commit", id=plan.id, folder=superseded_folder(plan.spec.path))
        plan.has_gaps = True
        is_unwanted = (old.is_dropped and not old.is_superseded) or self._is_given_up(file)
        is_wanted = self._is_selected(old.path) and (self._is_requested(old.path) or not is_unwanted)
        if updated.is_superseded and is_wanted and not old.is_dropped:
            self._weights.lose(old.path, old.size)
        if updated.is_superseded or not is_wanted:
            if not old.is_dropped:
                (plan.gone if updated.is_superseded and plan.replaces else plan.dropped).add(old)
            return replace(updated, is_dropped=True)
        if old.is_dropped:
            self._count_new(updated)
        elif plan.replaces:
            plan.count_changed(updated, file.size)
        else:
            plan.retried.add(updated)
        return replace(updated, is_dropped=False)

    def _is_given_up(self, file: KnownFile) -> bool:
        """Return whether the user has taken the file away, or has canceled its first download."""
        known = self._plan.known
        is_canceled = known is not None and known.state is TaskState.CANCELED and not known.has_canceled_update
        is_unwanted = file.is_taken_away and not self._is_part_of_model(file.entry.path)
        return is_unwanted or (is_canceled and not file.is_downloaded)

    def _is_part_of_model(self, path: str) -> bool:
        """Return whether the group's other files are useless without this one.

        That doesn't go for the files of a data set, nor for GGUF files, among which a user chooses. But the parts of one GGUF
        file need each other.
        """
        if is_gguf(path):
            return bool(self._listing.revision) and with_part(path, "") in self._kept_ggufs
        is_data_set = self._listing.source == SOURCE and parse_address(self._plan.spec.urls[0]).kind == "datasets"
        return bool(self._listing.revision) and not is_data_set

    def _find(self, path: str) -> Entry | None:
        """Return the source's entry for a path that the group has; None if the path is gone or no longer selected."""
        if not (found := self._listing.entries.find(path)):
            return None
        self._is_known[found[0]] = True
        return found[1] if self._is_selected(path) else None

    async def _compare(self, pairs: list[tuple[KnownFile, Entry | None]]) -> dict[str, bool | None]:
        """Return for each path whether the source has another version of the file than the group; None if that is unknown.

        If the listing doesn't tell, the server is asked for the file's ETag or date.
        """
        differences: dict[str, bool | None] = {}
        undecided = []
        async for file, listed in in_turns(pairs):
            if listed and (self._is_requested(listed.path) or not file.may_exist):
                differences[listed.path] = has_changed(file, listed)
                if differences[listed.path] is None and file.validator:
                    undecided.append((file, listed))
                if differences[listed.path] is None and file.is_restored:
                    # An earlier sync has found a newer version, and that counts unless the server tells otherwise.
                    differences[listed.path] = True

        async def ask_server(files: Iterator[tuple[KnownFile, Entry]]) -> None:
            async for file, listed in in_turns(files):
                request = file_spec(self._plan.request, listed)
                found = await self._sources.probe(request, local_servers=self._plan.local_servers)
                if found and found.validator:
                    differences[listed.path] = not versions.match(file.validator, found.validator)

        left = iter(undecided)
        try:
            async with asyncio.timeout_at(self._probe_deadline if undecided else None):
                await run_all(*(ask_server(left) for _ in range(MAX_PER_SERVER)))
        except TimeoutError:
            raise ListingFailed("group.slow_comparison") from None
        return differences

    def _plan_listed_file(self, file: KnownFile, listed: Entry, is_changed: bool | None) -> Entry:
        """Count a file that both the group and the source have, and return its entry for the group's next listing.

        `is_changed` tells whether the source has another version, and is None if that is unknown.
        """
        plan, old = self._plan, file.entry
        if old.is_dropped and not self._is_requested(old.path):
            return old
        if old.is_dropped:
            self._count_new(listed)
            return replace(old, is_dropped=False) if file.is_downloaded else self._current(old, listed)
        if self._is_given_up(file) and not self._is_requested(old.path):
            plan.dropped.add(old)
            return replace(old, is_dropped=True)
        if not (file.is_downloaded or plan.group.revision) and old.url != (url := _without_login(listed).url):
            # The access key in the old link may have expired. A link with another key still leads to the same file.
            old = replace(old, url=url)
            plan.has_gaps = True
        if is_changed and file.may_exist:
            if not self._is_requested(old.path):
                return old
            plan.count_changed(listed, file.size)
            plan.has_gaps |= file.needs_retry
            return replace(_without_login(listed), changed_at=plan.draft.listed_at) if plan.replaces else old
        if is_changed or file.needs_retry:
            plan.retried.add(listed)
            return old if file.may_exist else self._current(old, listed)
        if self._is_requested(old.path):
            plan.unchanged_count += 1
            plan.unverified_count += is_changed is None and file.is_downloaded
        return old

    def _current(self, old: Entry, listed: Entry) -> Entry:
        """Return the entry for a file that no node has yet. It takes the source's current link, which may name a new commit."""
        is_same = (old.size, old.checksum, old.version) == (listed.size, listed.checksum, listed.version)
        changed_at = old.changed_at if is_same else self._plan.draft.listed_at
        return replace(_without_login(listed), changed_at=changed_at, earlier=old.earlier)

    def _plan_unlisted_file(self, file: KnownFile) -> Entry:
        """Count a file that is gone from the source or no longer selected, and return its entry for the next listing.

        The entry is dropped if the group could not complete with it.
        """
        plan, old = self._plan, file.entry
        if old.is_dropped:
            return old
        is_selected = self._is_selected(old.path)
        unread = self._unread_place_of(old.path)
        if unread and is_selected and not self._is_accepted(unread):
            plan.has_gaps |= file.needs_retry
            return old
        if self._is_requested(old.path) and not unread:
            plan.gone.add(replace(old, size=file.size))
        if self._stays_in_group(file, is_selected=is_selected):
            plan.has_gaps |= file.needs_retry
            return old
        plan.dropped.add(old)
        return replace(old, is_dropped=True)

    def _stays_in_group(self, file: KnownFile, *, is_selected: bool) -> bool:
        """Return whether a file remains part of the group although the source's listing no longer offers it."""
        if file.needs_retry and not is_selected:
            return False
        # A keeper that can't be asked now may have the only copy.
        is_kept = file.is_downloaded or (is_selected and file.may_exist)
        return is_kept and not self._is_in_the_way(file.entry.path)

    def _unread_place_of(self, path: str) -> SkippedEntry | None:
        """Return the folder above `path`, or `path` itself, that could not be listed completely; None if there is none.

        A file in such a place may be missing from the listing without being gone from the source.
        """
        for place in ("", *accumulate(path.split("/"), "{}/{}".format)):
            if self._listing.entries.may_hide_files(shown(place)):
                return SkippedEntry(shown(place), "")
        return None

    def _is_in_the_way(self, path: str) -> bool:
        """Return whether the source has turned this file into a folder, or one of its folders into a file."""
        entries, parents = self._listing.entries, accumulate(path.split("/")[:-1], "{}/{}".format)
        return entries.is_folder(path) or any(entries.find(parent) and self._is_selected(parent) for parent in parents)

    def _problem_of(self, listed: Entry) -> str:
        """Return a message if the link or the folder name of a listed file is invalid; else an empty string."""
        folder = listed.path.rpartition("/")[0]
        try:
            task_validation.check_link(listed.url)
            if folder != self._valid_folder:
                task_validation.validate_folder(f"{self._plan.spec.path}/{folder}", "dir")
        except InvalidInput as error:
            return shorten(redact_message(error.message), MAX_REASON_CHARS)
        self._valid_folder = folder
        return ""


def _without_login(listed: Entry) -> Entry:
    """Return the entry without the user name and password in its link, which is how entries are stored."""
    if "@" in listed.url and (login := split(listed.url).login) is not None:
        return replace(listed, url=listed.url.replace(f"{login}@", "", 1))
    return listed


def has_changed(file: KnownFile, listed: Entry) -> bool | None:
    """Return whether the source has another file than the group has or expects; None if the listing doesn't tell."""
    old = file.entry
    # The listed sizes are compared if possible, because a file that is stored compressed has another size on the disk.
    size = file.size if old.size is None else old.size
    if size is not None and listed.size not in (None, size):
        return True
    if old.checksum and listed.checksum and old.checksum.partition("=")[0] == listed.checksum.partition("=")[0]:
        return old.checksum != listed.checksum
    return old.version != listed.version if old.version and listed.version else None
