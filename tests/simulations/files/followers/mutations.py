"""Mutations that each take one safeguard out of following. The rounds with followers must notice all of them."""

from ariacluster_node.files.task_files import TaskFiles
from ariacluster_node.gateway import versions
from ariacluster_node.storage import followed_files
from ariacluster_node.storage.transfer import IncomingFiles
from tests.simulations.files.mutations import Mutation

_MIXED_FILE = "a mixed file was published|a reader got two versions"
"""A reader often notices a mixed file before it is published."""

MUTATIONS = {
    "generations": Mutation(
        followed_files.is_same_generation,
        " and generation.id == wanted_id",
        "",
        _MIXED_FILE,
        "progress change progress progress lose_downloader",
    ),
    "synced-pieces": Mutation(
        IncomingFiles.list_pieces,
        "sync_path(path)",
        "pass",
        _MIXED_FILE,
        "progress progress power_cut lose_downloader",
        seed=2,
    ),
    "etag-of-version": Mutation(
        versions.content_id_of,
        "{first.validator} ",
        "",
        "a reader got two versions",
        "progress progress change progress progress",
    ),
    "etag-of-finished-file": Mutation(
        TaskFiles.open,
        "row.content_id or ",
        "",
        "a reader can't go on",
        "progress progress lose_downloader",
    ),
}
