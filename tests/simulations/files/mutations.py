"""Mutations that each take one safeguard out of a function of the node. The simulation must notice all of them."""

import inspect
import textwrap
from collections.abc import Callable
from typing import Any, NamedTuple

import pytest

from ariacluster_node.files.copy_placement import plan
from ariacluster_node.files.folder_reconciler import FolderReconciler
from ariacluster_node.files.proven_deletion import ProvenDeletion
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.handlers import file_handlers
from ariacluster_node.storage import safe_paths
from ariacluster_node.storage.checked_files import CheckedFiles
from ariacluster_node.storage.download_folder import Marker
from ariacluster_node.storage.file_deletion import FileDeleter
from ariacluster_node.storage.finished_downloads import FinishedDownloads
from ariacluster_node.storage.manifests import Manifests
from ariacluster_node.storage.transfer import Transfer


class Mutation(NamedTuple):
    """Replaces the text `old` in `function` by `new`. A round with this `script` and this `seed` breaks the `promise` then."""

    function: Callable[..., Any]
    old: str
    new: str
    promise: str
    script: str
    seed: int = 1

    def apply(self, patch: pytest.MonkeyPatch) -> None:
        source = textwrap.dedent(inspect.getsource(self.function))
        assert self.old in source, f"{self.function.__qualname__} has changed: update its mutation"
        defined: dict[str, Any] = {}
        exec(source.replace(self.old, self.new), self.function.__globals__, defined)
        patch.setattr(self.function, "__code__", defined[self.function.__name__].__code__)


MUTATIONS = {
    "proof": Mutation(
        ProvenDeletion._proof,
        "proven = {folder: at for folder, at in arrivals.items() if folder in folders}",
        "proven = dict.fromkeys(folders, time.time())",
        "the last copy was deleted",
        "add rest move arrival kill rest delete_file wait",
    ),
    "permission-to-drop": Mutation(
        file_handlers._drop_copy,
        "not may_drop(task, command.folder, command.kept)",
        "False",
        "too few copies|the last copy was deleted",
        "add rest move_twice wait",
        seed=3,
    ),
    "digests": Mutation(
        CheckedFiles._compare,
        "is_same = await",
        "is_same = True or await",
        "wrong bytes were served|a file of the user was deleted",
        "add rest change_file read rest remove",
    ),
    "ctime": Mutation(
        safe_paths.fingerprint_of,
        "{status.st_ctime_ns}",
        "",
        "wrong bytes were served|a file of the user was deleted",
        "add rest change_file read rest remove",
    ),
    "block-comparison": Mutation(
        Transfer._check, "!= ours", "is None", "wrong bytes were published", "add damage rest copy rest"
    ),
    "path-ownership": Mutation(
        Manifests.files_of,
        "if has_lost_path",
        "if False",
        "the last copy was deleted|too few copies|is not",
        "add add rest delete_file delete_file add rest",
        seed=8,
    ),
    "fresh-proof": Mutation(
        FileDeleter._delete,
        "time.time() > proof.valid_until",
        "False",
        "the last copy was deleted",
        "add rest move arrival hang rest delete_file rest",
        seed=3,
    ),
    "tombstones": Mutation(
        ClusterState.note_removed,
        "] = with_data",
        "] = False",
        "a file of a deleted task is left",
        "add rest kill remove rest",
        seed=2,
    ),
    "scan-after-restart": Mutation(
        FolderReconciler._scan,
        "enumerate(manifests, 1)",
        "()",
        "a file of a deleted task is left|not listed",
        "add rest kill remove rest",
        seed=3,
    ),
    "marker": Mutation(
        Marker._read,
        "return False",
        "return True",
        "to the mount point|overwritten",
        "add rest unmount add copy rest",
    ),
    # The repair poses as a user's request. The state would cancel or refuse a job for `copies`, which is a second safeguard.
    "jobs-done-once": Mutation(
        plan,
        "stored = stored_folders(task, folders)",
        "stored = stored_folders(task, folders)\n    if task.state is TaskState.COMPLETED and (damaged := ["
        "one for one in task.copies if one.state is CopyState.DAMAGED and not one.job]):\n"
        "        return [WantCopy(task.id, damaged[0].folder, CopyJob.USER)]",
        "a file has returned",
        "add rest copy rest delete_file read rest",
        seed=4,
    ),
    "current-reports": Mutation(
        file_handlers._report_copy,
        "command.expected != copy_hash(known)",
        "False",
        "a job has ended without",
        "add rest slow copy arrival delete_file move move",
        seed=2,
    ),
    "completed-on-arrival": Mutation(
        file_handlers.add_files, "not is_delivered(task, folders)", "False", "is completed before", "add rest"
    ),
    "audit": Mutation(
        FolderReconciler._audit, "self.enqueue([task_id])", "pass", "copies are lacking", "add rest delete_file", seed=2
    ),
    "hash-before-publishing": Mutation(
        FinishedDownloads._hash_in_steps,
        "request.checksum and",
        "",
        "wrong bytes|is left|is not stored",
        "add arrival change_file read rest remove",
    ),
}
