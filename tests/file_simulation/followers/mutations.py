"""Mutations that each take one safeguard out of following. The rounds with followers must notice all of them."""

from ariacluster_node.storage import followed_files
from ariacluster_node.storage.transfer import IncomingFiles
from tests.file_simulation.mutations import Mutation

MUTATIONS = {
    "generations": Mutation(
        followed_files.is_same_generation,
        " and generation.id == wanted_id",
        "",
        "a mixed file was published",
        "progress change progress progress lose_downloader",
    ),
    "synced-pieces": Mutation(
        IncomingFiles.list_pieces,
        "sync_path(path)",
        "pass",
        "a mixed file was published",
        "progress progress power_cut lose_downloader",
        seed=2,
    ),
}
