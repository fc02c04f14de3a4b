"""When seeding ends, and which edits a download survives."""

import pytest
from msgspec.structs import replace

from ariacluster.domain.errors import InvalidTransition
from ariacluster.domain.member import NodeLimits
from ariacluster.domain.seeding import MAX_INTERRUPTION_S, has_seeded_enough
from ariacluster.domain.task import Result
from ariacluster.domain.task_spec import Document, TaskSpec, spec_hash
from ariacluster.messages import to_text
from ariacluster.protocol.requests import NodePatch
from ariacluster_node.peers.status_report import NodeView
from ariacluster_node.scheduler.decisions import decide
from ariacluster_node.state.commands import Assign, Complete, Edit, SetNodeLimits, StopSeeding, Submit
from ariacluster_node.worker import seeder, worker
from ariacluster_node.worker.reconcile import content_hash
from tests.support.fakes.site import SPEC, FakeSite, SiteNode, working
from tests.support.waiting import until

A = "a" * 16
TORRENT = Document(kind="torrent", digest="d" * 64, name="n", info_hash="1" * 40)
SEED = TaskSpec(urls=(TORRENT.link,), document=TORRENT, options={"seed-ratio": "1.0"})


async def seeding_node(spec: TaskSpec = SEED) -> SiteNode:
    site = FakeSite()
    [node] = await site.up("a")
    await site.commit(
        SetNodeLimits(node.me.id, NodeLimits(tags=dict(spec.tags))),
        Submit(A, spec),
        Assign(A, 1, node.me.id, ""),
        Complete(A, 1, Result(total_bytes=9, file_count=1)),
    )
    assert node.task(A).seeder == node.me.id
    return node


@pytest.mark.parametrize(
    ("options", "uploaded", "seconds", "is_enough"),
    [
        ({"seed-ratio": "1.5"}, 149, 10**9, False),
        ({"seed-ratio": "1.5"}, 150, 0, True),
        ({"seed-ratio": "0", "seed-time": "0.5"}, 10**9, 29, False),
        ({"seed-ratio": "0", "seed-time": "0.5"}, 0, 30, True),
        ({"seed-time": "60"}, 100, 0, True),
        ({}, 0, 0, True),
    ],
)
def test_first_limit_ends_seeding(options: dict[str, str], uploaded: int, seconds: int, is_enough: bool) -> None:
    assert has_seeded_enough(options, 100, uploaded, seconds) is is_enough


async def test_leader_ends_seeding_of_a_node_that_is_removed_or_stays_away() -> None:
    node = await seeding_node()
    lost = NodeView(member=replace(node.me, lost_since=1), report=None, silent_for=60, online=False)

    def decided(now_s: int, *views: NodeView) -> list[type]:
        return list(map(type, decide(node.replica.state, views, 1000 * now_s, node_timeout=10)))

    assert decided(60, lost) == []
    assert decided(MAX_INTERRUPTION_S + 1, lost) == decided(60) == [StopSeeding]


async def test_seeding_ends_on_a_node_that_has_lost_the_required_tag() -> None:
    node = await seeding_node(replace(SEED, tags={"vpn": "yes"}))
    await node.node_actions.set_limits("a", NodePatch(tags={"vpn": None}))
    async with working(node):
        await until(lambda: not node.task(A).seeding)
    assert to_text(node.task(A).reason) == "Seeding ended early. a lacks vpn=yes."


async def test_torrent_that_cannot_start_is_given_up(monkeypatch: pytest.MonkeyPatch) -> None:
    """No node has its document."""
    monkeypatch.setattr(seeder, "MAX_INTERRUPTION_S", 1)
    monkeypatch.setattr(worker, "POLL_INTERVAL_S", 0.01)
    node = await seeding_node()
    monkeypatch.setattr(node.storage, "seed_folder", lambda task_id: node.storage.open(task_id, discard_existing=False))
    async with working(node):
        await until(lambda: not node.task(A).seeding)
    assert node.task(A).reason.startswith("seeding.ended")


@pytest.mark.parametrize(
    "spec", [replace(SEED, dir="other"), replace(SEED, options=SEED.options | {"select-file": "1"})]
)
async def test_files_of_a_seeding_task_cannot_change(spec: TaskSpec) -> None:
    node = await seeding_node()
    with pytest.raises(InvalidTransition):
        await node.replica.change(Edit(A, spec, spec_hash(SEED)))


def test_complete_download_survives_options_without_effect_on_its_files() -> None:
    options = {"max-download-limit": "1K", "min-split-size": "1M", "use-head": "true", "allow-overwrite": "true"}
    assert content_hash(replace(SPEC, options=options)) == content_hash(SPEC)
    assert content_hash(replace(SPEC, options={"select-file": "1"})) != content_hash(SPEC)
