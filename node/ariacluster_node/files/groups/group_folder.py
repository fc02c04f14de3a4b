"""Keep other downloads, and the files of a model's other commits, out of a group's folder on this node.

Such files are left by an update, or by a removed download of the same link. A node calls `check_updatable` before it fetches
any file of a group, and `move_superseded` once it has all of them. Both raise `Unavailable` if the disk or the listing can't be
read.
"""

from collections.abc import Collection
from functools import partial
from math import inf

from msgspec.structs import replace

from ariacluster.domain import path_patterns
from ariacluster.domain.errors import Conflict, InvalidInput
from ariacluster.domain.listing import Entry, StoredListing, numbers_of_page
from ariacluster.domain.name_conflicts import naming_of, superseded_folder
from ariacluster.domain.task import Task
from ariacluster.host.paths import valid_path
from ariacluster_node.files.groups.group_space import ReadPage
from ariacluster_node.files.groups.group_transfer import TransferContext, head_of
from ariacluster_node.files.groups.model_weights import Weights
from ariacluster_node.storage.interface import ManifestFile
from ariacluster_node.storage.manifests import Manifest, Manifests
from ariacluster_node.storage.publisher import is_used_by_others
from ariacluster_node.storage.stored_files import StoredFiles
from ariacluster_node.storage.superseded_files import may_supersede
from ariacluster_node.system.check_meter import checking
from ariacluster_node.system.concurrency import in_turns


class InTheWay(Conflict):
    """The error that a model can't pass through this node, because its folder here has another commit."""


async def check_updatable(context: TransferContext, group: Task) -> None:
    """Raise `Conflict` if the folder belongs to another download, or has files of a commit that must stay."""
    head = head_of(group, context.files.folder)
    if not head.is_kept:
        await _check_passable(context, group, head)
        return
    if other := _other_download_in_folder(context, group):
        raise Conflict("group.listed_commit", id=group.id, other=other.id)
    if not group.is_model:
        return
    await _recognize_users_files(context, group, head)
    versions = await _other_commits(context, group, head)
    owners = await context.files.unchanged_at(head, list(versions))
    await _check_weights(context, group, head, [owner.file for owner in owners if not owner.belongs_to(head)])
    for owner in owners:
        if is_used_by_others(head, [owner]):
            raise Conflict("group.listed_commit", id=group.id, other=owner.head.task)
        if not (may_supersede(head, owner) and owner.gives_way_to(head, versions[owner.file.path])):
            is_users = owner.file.is_borrowed and not head.naming.may_move_users_files
            code = "group.users_commit" if is_users else "group.earlier_commit"
            raise Conflict(code, id=group.id, folder=superseded_folder(group.spec.path))


async def _check_weights(context: TransferContext, group: Task, head: Manifest, outdated: list[ManifestFile]) -> None:
    """Raise `Conflict` if the weights of a removed download would move aside, and the patterns leave out the new ones.

    `outdated` has that download's files of other commits. The planner makes the same check for the model's own files.
    """
    spec = group.spec.group
    if not (outdated and spec and spec.tree):
        return
    tree = {entry.path: entry for entry in (await context.read_page(StoredListing(pages=(spec.tree,)), 0)).values()}
    earlier = await _rows_in_folder(context, group, await context.files.predecessors(head))
    is_selected, weights = path_patterns.group_selector(spec), Weights()
    outdated_paths = {row.path for row in outdated}
    async for path, row in in_turns(earlier.items()):
        if row.path in outdated_paths and path not in tree and is_selected(path):
            weights.lose(path, row.size)
    for index in range(len(spec.listing.pages)):
        async for entry in in_turns((await context.read_page(spec.listing, index)).values()):
            if not entry.is_dropped and entry.path in tree:
                del tree[entry.path]
                (weights.keep if entry.path in earlier else weights.gain)(entry.path, entry.size)
    for entry in tree.values():
        weights.leave_out(entry.path, entry.size)
    try:
        weights.check()
    except InvalidInput as error:
        raise Conflict(error.message) from None


async def _check_passable(context: TransferContext, group: Task, head: Manifest) -> None:
    """Raise `InTheWay` if a temporary copy of a model would lie among another download's files of another commit.

    Such a copy replaces none of them, and yet it counts as the model if the keepers leave the cluster.
    """
    if not group.is_model:
        return
    as_keeper = replace(head, naming=naming_of(group, is_destination=True))
    owners = await context.files.unchanged_at(as_keeper, list(await _other_commits(context, group, as_keeper)))
    if _other_download_in_folder(context, group) or not all(owner.belongs_to(head) for owner in owners):
        node = context.replica.state.name_of(context.replica.node_id)
        raise InTheWay("group.passing_commit", id=group.id, node=node)


async def move_superseded(context: TransferContext, group: Task) -> None:
    """Move the unchanged files of a model's other commits to its `superseded_folder`."""
    head = head_of(group, context.files.folder)
    await context.files.move_aside(head, list(await _other_commits(context, group, head)))


async def first_outdated(
    files: StoredFiles, read_page: ReadPage, group: Task, numbers: Collection[int] = ()
) -> tuple[int, Entry] | None:
    """Return the number and entry of a file that this folder has never had, or only in an earlier version. No file is read.

    That includes a file which the model's commit no longer has. If `numbers` are given, only these files count.
    """
    listing = group.listing
    assert listing is not None
    for index in range(len(listing.pages)):
        page_numbers = numbers_of_page(index)
        wanted = [number for number in numbers if number in page_numbers] if numbers else page_numbers
        page = await read_page(listing, index) if wanted else {}
        entries = {number: page[number] for number in wanted if number in page}
        rows = await files.from_manifests(partial(Manifests.files_of, manifest_id=group.id, numbers=entries))
        async for number, entry in in_turns(entries.items()):
            if _is_outdated(rows.get(number), entry):
                return number, entry
    return None


def _is_outdated(row: ManifestFile | None, entry: Entry) -> bool:
    if entry.is_dropped:
        return entry.is_superseded and row is not None and bool(row.path)
    return row is None or row.changed_at < entry.changed_at


async def _recognize_users_files(context: TransferContext, group: Task, head: Manifest) -> None:
    """Record the files that the user has put into the folder, if they have the content from before the model's last update."""
    listing = group.listing
    if listing is None or not listing.replaced_at or not await context.files.exists(group.spec.path):
        return
    with checking():
        for index in range(len(listing.pages)):
            async for number, entry in in_turns((await context.read_page(listing, index)).items()):
                if entry.earlier:
                    size, checksum = entry.earlier
                    row = ManifestFile(name=f"{group.spec.out}/{entry.path}", size=size, modified=0, checksum=checksum)
                    await context.files.borrow(head, number, row)


def _other_download_in_folder(context: TransferContext, group: Task) -> Task | None:
    """Return the download that was first to keep the group's folder on this node, unless both are the same model.

    Requests for a second one are refused, but a node without a leader or another cluster can't know of the first.
    """
    state = context.replica.state
    rivals, arrived_at = [], {}
    for rival in (state.tasks[task_id] for task_id in state.groups):
        copy = rival.copy_in(context.files.folder)
        if rival.spec.path == group.spec.path and copy and copy.is_keeper:
            rivals.append(rival)
            arrived_at[rival.id] = copy.arrived_at or inf
    first = min(rivals, key=lambda rival: (arrived_at[rival.id], rival.seq), default=group)
    assert first.spec.group is not None
    assert group.spec.group is not None
    is_same_commit = group.is_model and first.spec.group.revision == group.spec.group.revision
    return None if first.id == group.id or is_same_commit else first


async def _other_commits(context: TransferContext, group: Task, head: Manifest) -> dict[str, int]:
    """Return the paths at which the manifests have recorded a file that the model's commit lacks, or has with other content.

    Each path has the `changed_at` of its entry, or 0 if the model doesn't list it.
    """
    spec = group.spec.group
    if spec is None or not group.is_model:
        return {}
    manifest_ids = await context.files.predecessors(head)
    if spec.listing.replaced_at:
        manifest_ids.append(group.id)
    rows = await _rows_in_folder(context, group, manifest_ids)
    if not rows:
        return {}
    versions = {}
    for index in range(len(spec.listing.pages)):
        async for entry in in_turns((await context.read_page(spec.listing, index)).values()):
            if (row := rows.pop(entry.path, None)) and _is_of_other_commit(row, entry):
                versions[row.path] = entry.changed_at
    if rows and spec.tree:
        tree = await context.read_page(StoredListing(pages=(spec.tree,)), 0)
        files = {entry.path: entry for entry in tree.values()}
        return versions | {
            row.path: 0 for path, row in rows.items() if path not in files or _is_of_other_commit(row, files[path])
        }
    # The listing has every selected file of the commit, so the commit lacks a selected file that has no entry.
    is_selected = path_patterns.group_selector(spec)
    return versions | {row.path: 0 async for path, row in in_turns(rows.items()) if is_selected(path)}


async def _rows_in_folder(context: TransferContext, group: Task, manifest_ids: list[str]) -> dict[str, ManifestFile]:
    """Return the rows of these manifests that own a path in the model's folder, by their path in the listing."""
    prefix, rows = f"{valid_path(group.spec.path)}/", {}
    for manifest_id in manifest_ids:
        for numbers in await context.files.pages(manifest_id):
            async for row in in_turns(await context.files.placed_rows(manifest_id, numbers)):
                if row.path.startswith(prefix):
                    # A row has no name once its file has left the group.
                    rows[row.entry_path or row.path.removeprefix(prefix)] = row
    return rows


def _is_of_other_commit(row: ManifestFile, entry: Entry) -> bool:
    if entry.is_superseded:
        return True
    if row.checksum and entry.checksum:
        return row.checksum != entry.checksum
    return row.changed_at < entry.changed_at
