"""Decide whether programs may take the files of a group for those of a repository on Hugging Face."""

from ariacluster.credential_detection import redact_url
from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.hub_links import DEFAULT_HUB, SOURCE, HubFolder, normalize_hub, parse_address
from ariacluster.domain.task import Task
from ariacluster.messages import message
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.handlers.lock_handlers import unowned_settings


def genuine_repository(group: Task, state: ClusterState, default_hub: str) -> HubFolder | None:
    """Return what the group's link names, if only a trusted hub has decided on its listing; else None.

    `default_hub`: the node's `HF_ENDPOINT`. The result vouches for the rows of the group's manifest, not for the paths in
    its folder: another download or the user may have put a file there. So read a file only through an intact row.
    """
    repository = _repository_of(group)
    return repository if repository and not _distrust(group, repository, state, default_hub) else None


def why_unlinked(group: Task, state: ClusterState, default_hub: str) -> str:
    """Return why the files of a model don't get into the cache of Hugging Face, and what to do; empty if they do."""
    if group.spec.group is None or (repository := _repository_of(group)) is None:
        return ""
    mixed = message("hf_cache.mixed", id=group.id) if group.spec.group.is_mixed else ""
    return _distrust(group, repository, state, default_hub) or mixed


def _repository_of(group: Task) -> HubFolder | None:
    if group.spec.group is None or group.spec.group.source != SOURCE or len(group.spec.urls) != 1:
        return None
    try:
        return parse_address(group.spec.urls[0])
    except InvalidInput:
        return None


def _distrust(group: Task, repository: HubFolder, state: ClusterState, default_hub: str) -> str:
    """Return why a stranger may have decided on the group's listing; empty if none has."""
    # A proxy or a `Host` header may have supplied the listing, and with it the checksums, even if it is gone by now.
    if group.is_rerouted or (state.lock and state.is_unowned(group)):
        return message("hf_cache.untrusted", id=group.id)
    if repository.hub not in _trusted_hubs(state, default_hub):
        return message("hf_cache.other_hub", hub=redact_url(repository.hub))
    return ""


def _trusted_hubs(state: ClusterState, default_hub: str) -> set[str]:
    hubs = {DEFAULT_HUB, normalize_hub(default_hub)}
    if "hf_endpoint" not in unowned_settings(state):
        hubs.add(state.settings.hf_endpoint)
    return hubs
