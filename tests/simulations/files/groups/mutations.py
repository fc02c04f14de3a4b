"""Mutations that each take one safeguard for groups out of the node. The simulation must notice all of them."""

from ariacluster_node.files.groups.group_copy import GroupCopy
from ariacluster_node.files.groups.group_transfer import GroupTransfer
from ariacluster_node.files.proven_deletion import ProvenDeletion
from ariacluster_node.groups.folder_sync_planning import FolderPlanner
from ariacluster_node.state import file_locations, keepers
from ariacluster_node.state.handlers import file_handlers
from ariacluster_node.storage.group_parts import PartPublisher
from ariacluster_node.storage.interface import ManifestFile
from ariacluster_node.storage.stored_files import StoredFiles
from ariacluster_node.storage.superseded_files import SupersededFiles
from ariacluster_node.worker.groups.group_run import GroupRun
from tests.simulations.files.mutations import Mutation

MUTATIONS = {
    "keepers-stay": Mutation(
        keepers.reopened,
        "keeping = ",
        "task = with_copies(task, [*map(_dismissed, task.copies[:-1]), *task.copies[-1:]], at); keeping = ",
        "a keeper has lost a file",
        "add rest add rest",
    ),
    "all-keepers-awaited": Mutation(
        file_locations.is_delivered,
        " and not is_due",
        "",
        "is completed, but a keeper lacks files",
        "add rest add rest update rest",
    ),
    "versions-in-rows": Mutation(
        ManifestFile.is_for,
        " and self.changed_at == entry.changed_at",
        "",
        "is completed before",
        "add rest update rest",
    ),
    "compared-copies": Mutation(
        GroupCopy._has_same_bytes,
        "return row.digests == offer.row.digests",
        "return True",
        "a keeper lacks files|two versions",
        "add add rest kill update rest",
    ),
    "superseded-files-leave": Mutation(
        SupersededFiles.move_aside,
        "owner and may_supersede(head, owner)",
        "False",
        "a model has files of two commits",
        "add rest interrupted_update rest roll_back sync rest",
    ),
    "whole-commits": Mutation(
        FolderPlanner._at_commit,
        "not self._listing.revision",
        "True",
        "a model has files of two commits",
        "add rest interrupted_update rest sync rest",
    ),
    "newer-files-stay": Mutation(
        ManifestFile.precedes,
        "self.attempt < other.attempt",
        "self.attempt > other.attempt",
        "older content has replaced newer",
        "add rest add_without_keeper wait remove rest",
        seed=4,
    ),
    "batch-digests": Mutation(
        GroupTransfer._fetch_batch,
        " and digest_of_small(data) == row.digests",
        "",
        "wrong bytes were published",
        "add rest damage copy rest",
    ),
    "edits-stay": Mutation(
        PartPublisher._plan,
        "self._replaceable(head, row, owners)",
        "fingerprint_of(os.lstat(target))",
        "a file of the user was overwritten",
        "add rest change_file update rest",
    ),
    "edits-reported": Mutation(
        file_handlers._with_kept,
        "kept is None or not copy.is_keeper",
        "True",
        "the kept files are not those of the user",
        "add rest change_file update rest",
    ),
    "one-bad-file": Mutation(
        GroupRun._download,
        "error.kind is FailureKind.NODE and",
        "",
        "a bad file has kept others away",
        "spoil add rest",
    ),
    "proof-of-each-file": Mutation(
        ProvenDeletion._proven_files,
        "if theirs.fault:",
        "if False:",
        "the last copy was deleted",
        "add rest copy rest remove_copy_and_delete_kept_file wait",
        seed=2,
    ),
    "one-keeper-is-tidied": Mutation(
        file_locations.accepts_moved_files,
        " and len({*keeping_folders(task, folders), *leaving}) <= 1",
        "",
        "although a keeper has it",
        "add rest copy rest delete_file delete_file check rest",
    ),
    "models-stay-whole": Mutation(
        file_locations.accepts_moved_files,
        "task.is_subscription",
        "task.spec.sync_schedule is not None",
        "half a model is completed",
        "add rest delete_file check rest",
    ),
    "all-pages-dropped": Mutation(
        ProvenDeletion.drop,
        "await self.files.pages(task.id)",
        "(await self.files.pages(task.id))[:1]",
        "a temporary copy is left",
        "add rest move rest",
    ),
    "all-pages-deleted": Mutation(
        StoredFiles.delete,
        "await self.pages(manifest_id)",
        "(await self.pages(manifest_id))[:1]",
        "a file of a deleted group is left",
        "add rest",
    ),
}
