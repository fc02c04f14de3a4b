"""Only a group whose listing comes from a trusted hub stands for the repository that it names."""

from secrets import token_hex
from typing import Any

import pytest
from msgspec.structs import replace

from ariacluster.domain.hub_links import DEFAULT_HUB, SOURCE, HubFolder
from ariacluster.domain.listing import Entry
from ariacluster.domain.settings import ClusterSettings
from ariacluster.domain.task_spec import TaskSpec, spec_hash
from ariacluster_node.groups.model_trust import genuine_repository, is_file_of_commit
from ariacluster_node.state import commands as c
from ariacluster_node.state.state_machine import apply
from ariacluster_node.storage.interface import ManifestFile
from tests.support.models.copy_cluster import CopyCluster
from tests.support.models.group_cluster import GROUP, listed

MIRROR = "http://mirror"
ROUTES = [{"options": {"all-proxy": "http://thief"}}, {"headers": ("Host: thief",)}]


def model(hub: str = DEFAULT_HUB, source: str = SOURCE, **fields: Any) -> TaskSpec:
    return replace(GROUP, urls=(f"{hub}/org/name/tree/main",), group=replace(listed(1), source=source), **fields)


def send(cluster: CopyCluster, command: c.Command, **sender: Any) -> CopyCluster:
    proposal = c.Proposal(id=token_hex(8), at=1, node="a", commands=(command,), **sender)
    assert not any(apply(cluster.state, proposal).outcomes)
    return cluster


def added(spec: TaskSpec, **sender: Any) -> CopyCluster:
    return send(CopyCluster("ab"), c.Submit("t", spec), **sender)


def repository_of(cluster: CopyCluster, default_hub: str = "") -> HubFolder | None:
    return genuine_repository(cluster.task, cluster.state, default_hub)


def test_model_from_hugging_face_is_genuine_whoever_has_added_it() -> None:
    assert repository_of(added(model(), is_untrusted=True)) == HubFolder(DEFAULT_HUB, "models", "org/name", "main", "")


@pytest.mark.parametrize("spec", [model(MIRROR), model(f"{DEFAULT_HUB}/thief"), model(source="index")])
def test_endpoint_of_one_request_is_not_trusted(spec: TaskSpec) -> None:
    assert repository_of(added(spec)) is None


def test_endpoint_of_the_node_is_trusted() -> None:
    assert repository_of(added(model(MIRROR)), f"{MIRROR}/")


def test_endpoint_of_the_cluster_is_trusted() -> None:
    cluster = added(model(MIRROR))
    cluster.state.settings = ClusterSettings(hf_endpoint=MIRROR)
    assert repository_of(cluster)


@pytest.mark.parametrize("route", ROUTES)
def test_route_of_a_caller_without_admin_counts_after_it_is_removed(route: dict[str, Any]) -> None:
    cluster = added(model(**route), is_untrusted=True)
    send(cluster, c.Edit("t", model(), spec_hash(cluster.task.spec)))
    assert repository_of(cluster) is None


@pytest.mark.parametrize("route", ROUTES)
def test_edit_without_admin_counts_only_if_it_changes_the_route(route: dict[str, Any]) -> None:
    cluster = added(model(**route))
    send(cluster, c.Edit("t", model(**route, max_attempts=3), spec_hash(cluster.task.spec)), is_untrusted=True)
    assert repository_of(cluster)
    other = model(options={"http-proxy": "http://other"})
    assert repository_of(send(cluster, c.Edit("t", other, spec_hash(cluster.task.spec)), is_untrusted=True)) is None


def test_anonymous_model_is_not_trusted() -> None:
    assert repository_of(added(model(), is_anonymous=True, is_untrusted=True)) is None


@pytest.mark.parametrize(
    ("verified", "in_group", "in_commit", "expected"),
    [
        ("new", "new", "new", True),
        ("old", "new", "new", False),
        ("old", "old", "new", False),
        ("", "new", "new", False),
        pytest.param("new", "new", None, True, id="gated"),
        pytest.param("old", "new", None, False, id="gated and old"),
    ],
)
def test_link_of_a_commit_does_not_stand_in_for_its_digest(
    verified: str, in_group: str, in_commit: str | None, expected: bool
) -> None:
    entry = Entry(path="weights", url=f"{DEFAULT_HUB}/org/name/resolve/new/weights", size=1, checksum=in_group)
    row = ManifestFile(name="name/weights", path="name/weights", size=1, modified=0, checksum=verified)
    assert is_file_of_commit(row, entry, replace(entry, checksum=in_commit)) is expected
