"""The log stores the kind of a `Sync` as three flags, which must keep their meaning."""

import msgspec
import pytest
from msgspec.structs import replace

from ariacluster_node.state.commands import Sync, SyncKind
from tests.support.models.group_cluster import GroupCluster, listed


@pytest.mark.parametrize(
    ("kind", "flags", "general_kind"),
    [
        (SyncKind.REQUESTED, set(), SyncKind.REQUESTED),
        (SyncKind.ADD_FILES, {"only_adds"}, SyncKind.REQUESTED),
        (SyncKind.SCHEDULED, {"is_scheduled"}, SyncKind.SCHEDULED),
        (SyncKind.DROP_MOVED_FILES, {"is_scheduled", "only_drops"}, SyncKind.SCHEDULED),
        (SyncKind.EVICT_FILES, {"is_scheduled", "only_drops"}, SyncKind.SCHEDULED),
    ],
)
def test_kind_is_stored_as_its_flags_and_read_back(kind: SyncKind, flags: set[str], general_kind: SyncKind) -> None:
    group = GroupCluster(group=replace(listed(1), is_for_hub_mirror=kind is SyncKind.EVICT_FILES), node="a").task
    command = Sync.of_kind(kind, group, group.spec)
    assert {name for name, value in msgspec.to_builtins(command).items() if value is True} == flags
    assert command.kinds_for(group) == {kind, general_kind}
