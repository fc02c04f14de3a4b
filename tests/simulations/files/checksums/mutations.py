"""Mutations that let a checksum replace its link, or store a file twice."""

from ariacluster_node.files import link_check
from ariacluster_node.files.link_check import Choice, LinkCheck
from ariacluster_node.storage.publisher import Publisher
from ariacluster_node.worker.groups.group_peers import GroupContent
from tests.simulations.files.mutations import Mutation

REPLACED = "a checksum has replaced its link"

MUTATIONS = {
    "size": Mutation(link_check._contradicts, " or answer.size not in (0, holder.size)", "", REPLACED, "add rest"),
    "digest": Mutation(link_check._contradicts, "return has_other_digest or", "return", REPLACED, "add rest"),
    "missing-file": Mutation(LinkCheck.choose, " if holder.name == name", "", REPLACED, "add rest"),
    "named-list": Mutation(
        GroupContent._choose, "if self._group.spec.urls:", "if True:", REPLACED, "add add_list rest"
    ),
    "note": Mutation(Choice.note_about, "if not self.name or", "if True or", "does not name its source", "add rest"),
    "destination": Mutation(
        Publisher.plan_borrowing, "owner.fate is not Fate.GONE", "True", "a file is stored twice", "add rest"
    ),
}
