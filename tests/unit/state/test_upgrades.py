"""Nodes of different releases reach the same state."""

import pytest
from msgspec.structs import replace

from ariacluster.domain.settings import ClusterSettings, settings_hash
from ariacluster.domain.task import FailureKind
from ariacluster_node.state.commands import Assign, Command, Fail, Release, Start, Submit
from ariacluster_node.state.queries import verdicts
from tests.support.fakes.site import SPEC, FakeSite
from tests.support.models.group_cluster import GROUP, settled, sync

TASK = "1" * 16


@pytest.mark.parametrize(
    "end", [Release(TASK, 1, "Lost."), *(Fail(TASK, 1, kind, 1, "Failed.", 0.5) for kind in FailureKind)]
)
async def test_failure_is_applied_without_the_retry_rules(end: Command, monkeypatch: pytest.MonkeyPatch) -> None:
    site = FakeSite()
    proposer, _, upgraded = await site.up("abc")
    await site.commit(Submit(TASK, SPEC), Assign(TASK, 1, proposer.me.id, ""), Start(TASK, 1))
    site.consensus.cut(upgraded.me.id)
    await site.commit(end)
    monkeypatch.delattr(verdicts, "retry")
    site.consensus.heal(upgraded.me.id)
    await site.settled()
    expected, state = proposer.replica.state, upgraded.replica.state
    assert (state.tasks, state.holds, state.outages) == (expected.tasks, expected.holds, expected.outages)


def test_new_setting_keeps_the_hashes_in_the_log_valid() -> None:
    class NextSettings(ClusterSettings, frozen=True, kw_only=True):
        added: int = 1

    assert settings_hash(NextSettings(slots=2)) == settings_hash(ClusterSettings(slots=2))
    assert settings_hash(NextSettings(slots=2, added=2)) != settings_hash(ClusterSettings(slots=2))


def test_sync_of_the_first_release_still_absorbs_a_second_download_of_its_folder() -> None:
    cluster = settled()
    assert cluster.apply(Submit("u", replace(GROUP, deliver_to="b"))) == [None]
    assert cluster.apply(replace(sync(cluster.task), absorbs=("u",))) == [None]
    assert (list(cluster.state.tasks), cluster.keepers()) == (["t"], "ab")
