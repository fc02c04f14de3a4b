"""Keep the files of other commits out of a model's folder on this node.

Such files are left by an update, or by a removed download of the same link. A node calls `check_updatable` before it fetches
any file of a model, and `move_superseded` once it has all of them. Both do nothing for other groups, and raise `Unavailable` if
the disk or the listing can't be read.
"""

from math import inf

from ariacluster.domain import path_patterns
from ariacluster.domain.errors import Conflict
from ariacluster.domain.listing import Entry, StoredListing
from ariacluster.domain.name_conflicts import superseded_folder
from ariacluster.domain.task import Task
from ariacluster.host.paths import valid_path
from ariacluster_node.files.group_transfer import TransferContext, head_of
from ariacluster_node.storage.interface import ManifestFile
from ariacluster_node.storage.manifests import Manifest
from ariacluster_node.storage.publisher import is_used_by_others
from ariacluster_node.storage.superseded_files import may_supersede
from ariacluster_node.system.check_meter import checking
from ariacluster_node.system.concurrency import in_turns


async def check_updatable(context: TransferContext, group: Task) -> None:
    """Raise `Conflict` if this keeper has files of another commit that the model may neither replace nor move aside."""
    head = head_of(group, context.files.folder)
    if not (group.is_model and head.is_kept):
        return
    if other := _other_model_in_folder(context, group):
        raise Conflict("group.listed_commit", id=group.id, other=other.id)
    await _recognize_users_files(context, group, head)
    for owner in await context.files.unchanged_at(head, await _paths_of_other_commits(context, group, head)):
        if is_used_by_others(head, [owner]):
            raise Conflict("group.listed_commit", id=group.id, other=owner.head.task)
        if not may_supersede(head, owner):
            code = "group.users_commit" if owner.file.is_borrowed else "group.earlier_commit"
            raise Conflict(code, id=group.id, folder=superseded_folder(group.spec.path))


async def move_superseded(context: TransferContext, group: Task) -> None:
    """Move the unchanged files of other commits to the model's `superseded_folder`."""
    head = head_of(group, context.files.folder)
    await context.files.move_aside(head, await _paths_of_other_commits(context, group, head))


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


def _other_model_in_folder(context: TransferContext, group: Task) -> Task | None:
    """Return the download that was first in the model's folder on this node, if it is at another commit."""
    state = context.replica.state
    models, arrived_at = [], {}
    for model in (state.tasks[task_id] for task_id in state.groups):
        copy = model.copy_in(context.files.folder)
        if model.is_model and model.spec.path == group.spec.path and copy and copy.is_keeper:
            models.append(model)
            arrived_at[model.id] = copy.arrived_at or inf
    first = min(models, key=lambda model: (arrived_at[model.id], model.seq), default=group)
    assert first.spec.group is not None
    assert group.spec.group is not None
    return first if first.id != group.id and first.spec.group.revision != group.spec.group.revision else None


async def _paths_of_other_commits(context: TransferContext, group: Task, head: Manifest) -> list[str]:
    """Return the paths at which the manifests have recorded a file that the model's commit lacks, or has with other content."""
    spec = group.spec.group
    if spec is None or not group.is_model:
        return []
    manifest_ids = await context.files.predecessors(head)
    if spec.listing.replaced_at:
        manifest_ids.append(group.id)
    rows = await _rows_in_folder(context, group, manifest_ids)
    if not rows:
        return []
    paths = []
    for index in range(len(spec.listing.pages)):
        async for entry in in_turns((await context.read_page(spec.listing, index)).values()):
            if (row := rows.pop(entry.path, None)) and _is_of_other_commit(row, entry):
                paths.append(row.path)
    if rows and spec.tree:
        tree = await context.read_page(StoredListing(pages=(spec.tree,)), 0)
        files = {entry.path: entry for entry in tree.values()}
        return paths + [
            row.path for path, row in rows.items() if path not in files or _is_of_other_commit(row, files[path])
        ]
    # The listing has every selected file of the commit, so the commit lacks a selected file that has no entry.
    is_selected = path_patterns.group_selector(spec)
    return paths + [row.path async for path, row in in_turns(rows.items()) if is_selected(path)]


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
