"""Keep other downloads, and the files of a model's other commits, out of a group's folder on this node.

Such files are left by an update, or by a removed download of the same link. A node calls `check_updatable` before it fetches
any file of a group, and `move_superseded` once it has all of them. Both raise `Unavailable` if the disk or the listing can't be
read.
"""

from collections import Counter
from functools import partial
from math import inf
from posixpath import dirname

from msgspec.structs import replace

from ariacluster.domain import path_patterns
from ariacluster.domain.errors import Conflict, InvalidInput
from ariacluster.domain.file_types import extension_of, is_binary, type_of
from ariacluster.domain.listing import Entry, StoredListing
from ariacluster.domain.name_conflicts import naming_of, superseded_folder
from ariacluster.domain.task import Task
from ariacluster.host.paths import valid_path
from ariacluster_node.files.group_space import ReadPage
from ariacluster_node.files.group_transfer import TransferContext, head_of
from ariacluster_node.storage.interface import ManifestFile
from ariacluster_node.storage.manifests import Manifest, Manifests
from ariacluster_node.storage.publisher import is_used_by_others
from ariacluster_node.storage.stored_files import StoredFiles
from ariacluster_node.storage.superseded_files import may_supersede
from ariacluster_node.system.check_meter import checking
from ariacluster_node.system.concurrency import in_turns

LARGE_BYTES = 16 << 20
"""From this size on, a file counts as weights whatever its extension is."""

MIN_SUCCESSOR_SHARE = 0.4
"""How large other weights must be to stand in for lost ones. Half the precision takes half the bytes."""

MAX_TRIVIAL_SHARE = 0.01
"""Up to this share of the weights that stay, a lost file is a part of the training, such as `training_args.bin`."""


class InTheWay(Conflict):
    """The error that a model can't pass through this node, because its folder here has another commit."""


class Weights:
    """Collects what a new commit does to the files with a model's weights, or with the rows of a data set.

    It counts bytes by subfolder, because weights may be split anew, and a pipeline has a model in each subfolder.
    """

    def __init__(self) -> None:
        self._lost: Counter[str] = Counter()
        self._largest_lost: dict[str, tuple[int, str]] = {}
        """The size and the path of the largest lost file of each subfolder."""
        self._gained: Counter[str] = Counter()
        self._kept: dict[str, Counter[str]] = {}
        """The bytes that stay in each subfolder, by extension."""
        self._left_out = (0, "")
        """The size and the path of the largest file that is not selected."""

    def lose(self, path: str, size: int | None) -> None:
        """Note a selected file that the commit no longer has."""
        if weight := _weight_of(path, size):
            folder = dirname(path)
            self._lost[folder] += weight
            self._largest_lost[folder] = max(self._largest_lost.get(folder, (0, "")), (weight, path))

    def gain(self, path: str, size: int | None) -> None:
        """Note a selected file that the model didn't have."""
        if weight := _weight_of(path, size):
            self._gained[dirname(path)] += weight

    def keep(self, path: str, size: int | None) -> None:
        """Note a selected file that both commits have."""
        if weight := _weight_of(path, size):
            self._kept.setdefault(dirname(path), Counter())[extension_of(path)] += weight

    def leave_out(self, path: str, size: int | None) -> None:
        """Note a file of the commit that the patterns don't select."""
        if weight := _weight_of(path, size):
            self._left_out = max(self._left_out, (weight, path))

    def check(self) -> None:
        """Raise `InvalidInput` if lost weights get no successor, although the commit may have one under another name."""
        if not (left_out := self._left_out[1]):
            return
        lacking = [folder for folder in self._lost if not self._is_made_up_for(folder)]
        moved_bytes = sum(size for folder, size in self._gained.items() if folder not in self._lost)
        if moved_bytes < MIN_SUCCESSOR_SHARE * sum(self._lost[folder] for folder in lacking):
            _, path = max(self._largest_lost[folder] for folder in lacking)
            raise InvalidInput("group.weights_gone", path=path, other=left_out)

    def _is_made_up_for(self, folder: str) -> bool:
        """Return whether the subfolder gets new weights, keeps them in another format, or loses next to nothing."""
        lost, kept = self._lost[folder], self._kept.get(folder, Counter())
        in_other_formats = kept.total() - kept[extension_of(self._largest_lost[folder][1])]
        has_successor = self._gained[folder] + in_other_formats >= MIN_SUCCESSOR_SHARE * lost
        return has_successor or lost <= MAX_TRIVIAL_SHARE * kept.total()


def _weight_of(path: str, size: int | None) -> int:
    """Return the size of a file with weights, which is at least 1; else 0."""
    # Formats such as `.bin` and `.parquet` have no type of their own.
    is_known_format = is_binary(path) and type_of(path) in ("model", "other")
    return (size or 1) if is_known_format or (size or 0) >= LARGE_BYTES else 0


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


async def is_outdated(files: StoredFiles, read_page: ReadPage, group: Task) -> bool:
    """Return whether this folder has never had one of the group's files, or only an earlier version. No file is read."""
    listing = group.listing
    assert listing is not None
    for index in range(len(listing.pages)):
        entries = await read_page(listing, index)
        rows = await files.from_manifests(partial(Manifests.files_of, manifest_id=group.id, numbers=entries))
        async for number, entry in in_turns(entries.items()):
            if not entry.is_dropped and (number not in rows or rows[number].changed_at < entry.changed_at):
                return True
    return False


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
