"""Turn a link to one file on Hugging Face into ordinary downloads, which need no folder of their own.

Only the hub's listing tells whether a link names a file, which checksum that has, and which further parts belong to it. So
clients ask for a preview with `detect`, and add its `single_files` as tasks.
"""

from dataclasses import dataclass
from itertools import islice

from msgspec.structs import replace

from ariacluster.domain.errors import Duplicate, InvalidInput
from ariacluster.domain.hub_links import may_be_hub_file, parse_address, parse_link
from ariacluster.domain.listing import Entry
from ariacluster.domain.task import Task, name_of
from ariacluster.domain.task_spec import TaskSpec
from ariacluster.domain.task_validation import is_followed_document
from ariacluster.protocol.groups import MAX_TREE_ENTRIES, Changes, GroupCreate, GroupPreview, SingleFile, TreeEntry
from ariacluster_node.groups.plan import Plan
from ariacluster_node.state.queries.same_files import MAX_SOURCES, blocking_duplicates
from ariacluster_node.state.replica import Replica
from ariacluster_node.system.concurrency import in_turns
from ariacluster_node.tasks.submit import Submissions

_EXACT_NAME = ("auto-file-renaming", "false")


@dataclass(frozen=True)
class HubFiles:
    """Finds the single downloads that one request for a preview stands for."""

    request: GroupCreate
    hub: str
    """The address of the server that is asked."""
    replica: Replica
    submissions: Submissions

    def listing_request(self) -> GroupCreate:
        """Return the request with which to list the link. If that may be a file, it lacks the fields that a folder refuses."""
        if not self._may_be_file:
            return self.request
        return replace(self.request, defaults=replace(self.request.defaults, out=None, checksum=None))

    async def preview(self, plan: Plan, as_folder: GroupPreview) -> GroupPreview:
        """Return the preview of the single downloads, or `as_folder` if the link names no file.

        Raises `Duplicate` if the list has another version of a file at the same place, and `InvalidInput` for `replace`.
        """
        entries = await self._wanted_entries(plan) if self._may_be_file else []
        if not entries:
            return as_folder
        if self.request.replace:
            raise InvalidInput("group.replace_file")
        defaults = self.request.defaults
        tree = [
            TreeEntry(
                path=defaults.out or entry.path, total_bytes=entry.size or 0, unsized_count=int(entry.size is None)
            )
            for entry in entries
        ]
        return replace(
            as_folder,
            single_files=[
                await self._single_file(entry, plan.target, is_part=len(entries) > 1)
                async for entry in in_turns(entries)
            ],
            name=tree[0].path,
            folder=defaults.dir,
            tree=tree,
            file_count=len(tree),
            total_bytes=sum(file.total_bytes for file in tree),
            unsized_count=sum(file.unsized_count for file in tree),
            group=None,
            changes=Changes(),
        )

    @property
    def _link(self) -> str:
        return (self.request.url or "").strip()

    @property
    def _may_be_file(self) -> bool:
        request = self.request
        wants_folder = request.include or request.exclude or request.sync_every
        return request.detect and not wants_folder and may_be_hub_file(self._link, self.hub)

    async def _wanted_entries(self, plan: Plan) -> list[Entry]:
        """Return the file that the link names, with its other parts. The list is empty for a folder."""
        if plan.listing is None or plan.listing.file_count > MAX_TREE_ENTRIES:
            return []
        by_path = {parse_address(entry.url, self.hub).path: entry async for _, entry in in_turns(plan.listing.entries)}
        named = by_path.get(parse_link(self._link, self.hub).path)
        if named is None:
            return []
        # A name or checksum can only be meant for one part.
        if self.request.defaults.out or self.request.defaults.checksum:
            return [named]
        return list(by_path.values())

    async def _single_file(self, entry: Entry, target: str | None, *, is_part: bool) -> SingleFile:
        defaults = self.request.defaults
        # The link keeps the user's branch instead of the listed commit. Otherwise, the same file would no longer count as a
        # duplicate after any commit, even one to the README. The checksum ensures that the content is the listed one.
        revision = parse_link(self._link, self.hub).revision
        url = parse_address(entry.url, self.hub)._replace(revision=revision).link("resolve")
        file = SingleFile(
            url=url, out=defaults.out, checksum=defaults.checksum, deliver_to=target, force=defaults.force
        )
        if is_followed_document(url, defaults.options):  # A torrent or Metalink has its own names and checksums.
            return file
        file = replace(file, out=file.out or entry.path, checksum=file.checksum or entry.checksum)
        if is_part:  # Programs find the parts by their names, and would load an older file that has one of them.
            file = replace(file, options=(_EXACT_NAME,))
        spec = self.submissions.validate(file.to_task(defaults))
        return replace(file, force=file.force or await self._needs_force(spec))

    async def _needs_force(self, spec: TaskSpec) -> bool:
        """Return whether the download would be refused as a duplicate, although no other one saves this file at that path.

        Raises `Duplicate` if one has other content there. That file must not pass for the one that the hub has now.
        """
        known = islice(self.replica.state.duplicates_of(spec), MAX_SOURCES)
        await self.submissions.refresh_copies(task.id for task in known)
        duplicates = blocking_duplicates(self.replica.state, spec)
        at_path = [
            task for task in duplicates if (task.spec.dir, task.spec.out or name_of(task)) == (spec.dir, spec.out)
        ]
        if at_path and all(_has_other_content(task, spec) for task in at_path):
            old = at_path[0]
            raise Duplicate("refused.other_version", name=name_of(old), id=old.id, task=old.id)
        return bool(duplicates) and not at_path


def _has_other_content(task: Task, spec: TaskSpec) -> bool:
    """Return whether both have a checksum of the same kind, and these differ."""
    old_kind, _, old_digest = (task.spec.checksum or "").partition("=")
    new_kind, _, new_digest = (spec.checksum or "").partition("=")
    return old_kind == new_kind and old_digest != new_digest
