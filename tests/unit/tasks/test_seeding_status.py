"""The API and aria2's RPC show "seeding" only while a node reports it, and else name the obstacle."""

from typing import Any

import pytest
from msgspec.structs import replace

from ariacluster.domain.task import Copy, CopyRole, CopyState, FileEntry, Result
from ariacluster.domain.task_spec import Document, TaskSpec
from ariacluster.protocol.task_resources import LiveResource, TaskResource
from ariacluster_node.extras.aria2_rpc.tell_status import status_of
from ariacluster_node.peers.status_report import Progress, StatusReport
from ariacluster_node.state import commands as c
from tests.support.fakes.site import FakeSite
from tests.unit.extras.aria2_rpc.test_methods import served

T, M, N = "1234567800000001", "m" * 8, "n" * 8
TORRENT = Document(kind="torrent", digest="0" * 64, name="Pack", info_hash="ab" * 20)
SEEDS = {T: Progress(attempt=1, seeding=True, uploaded=159, upload_speed=7)}


@pytest.fixture
async def site() -> FakeSite:
    """A site in which the node `n` should seed a torrent of 100 bytes."""
    site = await FakeSite.with_nodes("mn")
    site.report_from("m", "n")
    spec = TaskSpec(urls=(TORRENT.link,), document=TORRENT, options={"seed-ratio": "2"})
    result = Result(total_bytes=100, file_count=1, files=(FileEntry("Pack", 100),))
    await site.commit(c.Submit(T, spec), c.Assign(T, 1, N, ""), c.Complete(T, 1, result))
    return site


def report(site: FakeSite, **fields: Any) -> None:
    site.nodes["m"].node_status.update(StatusReport(node=N, **fields))


def shown(site: FakeSite) -> TaskResource:
    return site.nodes["m"].services.task_actions.show(T)


def text(site: FakeSite) -> tuple[str | None, str]:
    task = shown(site)
    assert task.seeding_details is not None
    return task.seeding, task.seeding_details.text_code


async def test_only_the_report_of_an_online_seeder_counts(site: FakeSite) -> None:
    assert text(site) == ("waiting", "seeding.starting")
    report(site, tasks=SEEDS, seeding_notes={T: "A remark."})
    task = shown(site)
    assert (task.seeding, task.reason) == ("active", "Seeding on n: ratio 1.59, 159 B uploaded.")
    assert task.seeding_details is not None and task.seeding_details.note == "A remark."

    state = site.nodes["m"].replica.state
    state.put_member(replace(state.members[N], vote_released=True))
    assert (text(site), shown(site).upload_speed) == (("waiting", "seeding.absent"), 0)


async def test_note_of_a_node_that_does_not_seed_is_the_obstacle(site: FakeSite) -> None:
    report(site, seeding_notes={T: "No room."})
    assert (shown(site).seeding, shown(site).reason) == ("waiting", "Waiting to seed on n. No room.")
    async with served(site) as rpc:
        found = await rpc.call("tellStatus", T, ["status", "seeder", "errorCode", "errorMessage", "completedLength"])
    assert found == {
        "status": "active",
        "seeder": "false",
        "errorMessage": shown(site).reason,
        "completedLength": "100",
    }


@pytest.mark.parametrize(
    ("torrent_nodes", "pin", "copy_state", "code"),
    [
        ("vpn=yes", None, CopyState.STORED, "seeding.no_node"),
        (8 * "m", "n", CopyState.STORED, "seeding.pinned"),
        (8 * "m", None, CopyState.STORED, "seeding.no_copy"),
        ("", None, CopyState.DAMAGED, "seeding.no_files"),
        ("", None, CopyState.AWAY, "seeding.waiting"),
    ],
)
async def test_obstacle_is_named(
    site: FakeSite, torrent_nodes: str, pin: str | None, copy_state: CopyState, code: str
) -> None:
    state = site.nodes["m"].replica.state
    state.settings = replace(state.settings, torrent_nodes=torrent_nodes)
    copy = Copy(folder=N, state=copy_state, role=CopyRole.KEEPER, arrived_at=1)
    state.put(replace(state.tasks[T], spec=replace(state.tasks[T].spec, node=pin), copies=(copy,)))
    assert text(site) == ("waiting", code)


async def test_bitfield_has_as_many_pieces_as_aria2_counts(site: FakeSite) -> None:
    # The torrent's unselected files have 8 of its 9 pieces, and a long list has no time to read the torrent itself.
    live = LiveResource(id=T, running=True, piece_length=100, piece_count=9)
    found = status_of(site.nodes["m"].task(T), live=live)
    assert (found["numPieces"], found["bitfield"]) == ("9", "ff80")
