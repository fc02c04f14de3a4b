"""When seeding ends, and which edits a download survives."""

import pytest
from msgspec.structs import replace

from ariacluster.domain.errors import InvalidTransition
from ariacluster.domain.member import NodeLimits
from ariacluster.domain.seeding import has_seeded_enough
from ariacluster.domain.task import Result
from ariacluster.domain.task_spec import Document, TaskSpec, spec_hash
from ariacluster.messages import to_text
from ariacluster_node.state.commands import Assign, Complete, Edit, SetNodeLimits, Submit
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


async def test_torrent_without_files_waits_with_a_note() -> None:
    node = await seeding_node()
    async with working(node):
        notes = await until(node.worker.seeding_notes)
    assert to_text(notes[A]) == to_text(node.disk.files.unknown().message)
    assert node.task(A).seeder == node.me.id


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
