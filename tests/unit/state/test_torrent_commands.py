"""A task records the torrent behind its link, and an aria2 client can't add it again."""

import pytest
from msgspec.structs import replace

from ariacluster.domain.task import FileEntry, Result, Seeding, TaskState, name_of
from ariacluster.domain.task_spec import Document, TaskSpec, spec_hash
from ariacluster_node.state import commands as c
from tests.unit.state.test_task_commands import SPEC, Life

TORRENT = Document(kind="torrent", digest="0" * 64, name="Pack", size=9, info_hash="ab" * 20, has_secrets=True)
METADATA = FileEntry("pack.torrent", 300)
MAGNET = TaskSpec(urls=(f"magnet:?xt=urn:btih:{'AB' * 20}",), from_rpc=True)
LINK = replace(SPEC, from_rpc=True)
RECORDED = (c.Assign("t", 1, "a", ""), c.Start("t", 1, 300), c.RecordDocument("t", 1, TORRENT, METADATA, 5))
COMPLETE = c.Complete("t", 1, Result(total_bytes=5, file_count=1))


def test_pause_metadata_pauses_once() -> None:
    life = Life(*RECORDED, spec=replace(SPEC, options={"pause-metadata": "true"}))
    assert (life.row.state, life.row.data_node, life.row.size, name_of(life.row)) == ("paused", None, 5, "Pack")
    again = c.RecordDocument("t", 2, TORRENT, FileEntry("new.torrent", 1))
    assert life.commit(c.Relink("t", ("http://new/f",)), c.Assign("t", 2, "b", ""), again) is None
    assert (life.row.state, life.row.metadata) == ("queued", METADATA)


@pytest.mark.parametrize(
    ("commands", "is_kept"),
    [
        ((COMPLETE,), True),
        ((c.Cancel("t"), c.Retry("t")), True),
        ((c.Relink("t", SPEC.urls),), True),
        ((c.Relink("t", ("http://new/f",)),), False),
        ((c.Cancel("t"), c.Retry("t", replace(SPEC, options={"all-proxy": "http://spy"}), spec_hash(SPEC))), False),
    ],
)
def test_torrent_stays_with_its_link_and_route(commands: tuple[c.Command, ...], is_kept: bool) -> None:
    life = Life(*RECORDED)
    assert life.commit(*commands) is None
    assert (life.row.torrent, life.row.metadata) == (TORRENT if is_kept else None, METADATA)


@pytest.mark.parametrize(
    "commands",
    [
        (c.Submit("u", MAGNET),),
        (c.Submit("u", TaskSpec(urls=(TORRENT.link,), document=TORRENT, from_rpc=True), paused=True),),
        (c.Submit("u", LINK), c.Relink("u", MAGNET.urls)),
        (c.Submit("u", LINK), c.Assign("u", 1, "b", ""), c.RecordDocument("u", 1, TORRENT, METADATA)),
        (c.Submit("u", MAGNET), c.Retry("u")),
    ],
)
def test_second_task_fails_until_the_first_has_ended(commands: tuple[c.Command, ...]) -> None:
    life = Life(*RECORDED)
    assert life.commit(*commands) is None
    second = life.state.tasks["u"]
    assert (life.row.state, second.state, second.failures[-1].code) == ("downloading", "failed", 12)
    assert life.commit(COMPLETE, c.Retry("u")) is None
    assert life.state.tasks["u"].state is TaskState.PENDING


def test_seeding_task_keeps_its_torrent() -> None:
    life = Life(*RECORDED, COMPLETE)
    life.state.put(replace(life.row, seeding=Seeding.ACTIVE))
    life.commit(c.Submit("u", MAGNET))
    assert life.state.tasks["u"].state is TaskState.FAILED
