"""Mutations that each take one safeguard out of a function of the program. The year must notice all of them."""

from ariacluster.cli.task_watch import Watch
from ariacluster_node.standalone import hand_over, local_changes, ownership
from ariacluster_node.storage.disk_account import DiskAccount
from ariacluster_node.storage.manifests import Owner
from tests.simulations.files.mutations import Mutation

MUTATIONS = {
    "watch-own-target": Mutation(
        Watch.missed_nodes,
        "task.id not in self._targets",
        "True",
        "--watch has exited with 0",
        "add:b rest leave:b wait wait wait add_for_nas:b wait wait",
    ),
    "take-over": Mutation(
        ownership.must_take_over,
        "if not all(node in reach.lost_since for node in holders):",
        "if True:",
        "doesn't finish its own folder",
        "add:a add:b leave:b stay",
    ),
    "requested-update": Mutation(
        ownership._is_requested,
        "return ",
        "return False and ",
        "doesn't finish its own folder",
        "add:a add:b rest update:a add:b leave:b stay",
    ),
    "nas-goes-on": Mutation(
        ownership.must_take_over,
        "if not all(node in reach.lost_since for node in holders):",
        "if True:",
        "the NAS doesn't fetch its file",
        "add_files:a close_lids:b stay",
    ),
    "only-targets-take-over": Mutation(
        ownership.is_only_target,
        "named = target_folders(task, folders)",
        "return True",
        "has sent a laptop to the origin",
        "add_everywhere:a leave:b wait wait wait wait come_home:b",
    ),
    "keeper-may-change": Mutation(
        local_changes.LocalTable.is_own,
        "ownership.concerns(task, self._me, self._folders)",
        "False",
        "a deletion was refused",
        "add:b rest add:a rest update:a rest leave:b wait delete:b",
    ),
    "delete-only-here": Mutation(
        hand_over._is_shared,
        "return ",
        "return False and ",
        "a keeper has lost files",
        "add:a add:b rest leave:b wait delete:b",
    ),
    "inheritance": Mutation(
        Owner.is_left_to,
        "return ",
        "return False and ",
        "files are left|exited with 0|failed for no reason",
        "add:a rest tidy:a add:a",
    ),
    "min-free": Mutation(
        DiskAccount._usable_bytes,
        " - self._min_free_on(folder, disk)",
        "",
        "min_free is broken",
        "leave:b wait add_everywhere:a stay fill:b wait wait come_home:b wait wait",
    ),
}
