"""Decide whether a group can be trusted to have the real files of a repository on Hugging Face."""

from ariacluster.credential_detection import redact_url
from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.hub_links import DEFAULT_HUB, SOURCE, HubFolder, normalize_hub, parse_address
from ariacluster.domain.listing import Entry
from ariacluster.domain.task import Task
from ariacluster.messages import message
from ariacluster_node.state import trust
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.storage.interface import ManifestFile


def genuine_repository(group: Task, state: ClusterState, default_hub: str) -> HubFolder | None:
    """Return the repository that the group's link names, if its listing can only have come from a trusted hub. Else None.

    `default_hub` is the node's `HF_ENDPOINT`. The trust covers the rows of the group's manifest, not the paths in its
    folder, where another download or the user may have put a file. So read a file only through an intact row.
    """
    repository = _repository_of(group)
    return repository if repository and not _distrust(group, repository, state, default_hub) else None


def is_file_of_commit(row: ManifestFile, entry: Entry, listed: Entry) -> bool:
    """Return whether a program may get the file of an intact manifest row as the file `listed` of a commit.

    It may only if the file was verified with the digest that the commit lists. `entry` is the row's entry in its group, which
    has that digest even if a gated repository hides it from `listed`.
    """
    is_verified = row.is_for(entry) and row.checksum == (entry.checksum or "")
    return is_verified and entry.has_content_of(listed)


def why_unlinked(group: Task, state: ClusterState, default_hub: str) -> str:
    """Return a message that says why a model's files are not linked into the cache of Hugging Face; empty if they are."""
    if group.spec.group is None or (repository := _repository_of(group)) is None:
        return ""
    return _distrust(group, repository, state, default_hub)


def _repository_of(group: Task) -> HubFolder | None:
    if group.spec.group is None or group.spec.group.source != SOURCE or len(group.spec.urls) != 1:
        return None
    try:
        return parse_address(group.spec.urls[0])
    except InvalidInput:
        return None


def _distrust(group: Task, repository: HubFolder, state: ClusterState, default_hub: str) -> str:
    """Return a message if an untrusted party may have influenced the group's listing, or else an empty string."""
    if trust.may_be_forged(group, state.members):
        return message("hf_cache.untrusted", id=group.id)
    if repository.hub not in trusted_hubs(state, default_hub):
        return message("hf_cache.other_hub", hub=redact_url(repository.hub))
    return ""


def trusted_hubs(state: ClusterState, default_hub: str) -> set[str]:
    """Return the addresses of Hugging Face itself and of the hubs that an admin has chosen."""
    return {DEFAULT_HUB, normalize_hub(default_hub), state.settings.hf_endpoint}
