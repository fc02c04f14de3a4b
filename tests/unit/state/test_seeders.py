"""The choice of a torrent's seeder, and how users start and stop seeding."""

from typing import Any

import pytest
from msgspec.structs import replace

from ariacluster.domain.task import Copy, CopyRole, CopyState, Result, Seeding, TaskState
from ariacluster.domain.task_spec import Document, TaskSpec, spec_hash
from ariacluster.messages import split
from ariacluster_node.state import commands as c
from ariacluster_node.state.file_locations import better_seeder, folders_of
from tests.unit.state.test_task_commands import Life

TORRENT = Document(kind="torrent", digest="0" * 64, name="Pack", info_hash="ab" * 20)
START = c.Resume("t", starts_seeding=True)
STORED = CopyState.STORED


def downloaded(options: dict[str, str], document: Document = TORRENT) -> Life:
    """Return a state in which the node `a` has downloaded a torrent of 100 bytes."""
    spec = TaskSpec(urls=(document.link,), document=document, options=options)
    return Life(c.Assign("t", 1, "a", ""), c.Complete("t", 1, Result(total_bytes=100, file_count=1)), spec=spec)


def seeding(keepers: str, temporary: str = "") -> Life:
    life = downloaded({"seed-ratio": "2"})
    copies = [Copy(folder=name, state=STORED, role=CopyRole.KEEPER, arrived_at=1) for name in keepers]
    copies += [Copy(folder=name, state=STORED, role=CopyRole.TRANSIT) for name in temporary]
    life.state.put(replace(life.row, copies=tuple(copies)))
    return life


def change(life: Life, node: str, **fields: Any) -> None:
    life.state.put_member(replace(life.state.members[node], **fields))


def settle(life: Life) -> str | None:
    """Let the leader choose, and return the seeder. A second choice must change nothing."""
    state = life.state
    if node := better_seeder(life.row, folders_of(state.members), state.settings):
        assert life.commit(c.Move("t", 1, node, "")) is None
    assert better_seeder(life.row, folders_of(state.members), state.settings) is None
    return life.row.seeder


def edit(life: Life, options: dict[str, str]) -> c.Outcome:
    return life.commit(c.Edit("t", replace(life.row.spec, options=options), spec_hash(life.row.spec)))


def code_of(outcome: c.Outcome) -> str:
    assert outcome is not None
    return split(outcome.detail)[0]


@pytest.mark.parametrize(
    "drawback",
    [{"lost_since": 1}, {"vote_released": True}, {"folder_away": True}, {"drain_until": 5}, {"machine": "laptop"}],
    ids=str,
)
def test_seeding_leaves_a_worse_node_only_if_another_is_able(drawback: dict[str, Any]) -> None:
    alone, life = seeding("a"), seeding("ab")
    assert settle(life) == "a"
    history = len(life.state.history.entries)
    change(alone, "a", **drawback)
    change(life, "a", **drawback)
    assert (settle(alone), settle(life), life.row.attempt) == ("a", "b", 1)
    assert (life.state.seeders, len(life.state.history.entries)) == ({"b": {"t"}}, history)


def test_absent_node_never_becomes_the_seeder() -> None:
    life = seeding("b", temporary="a")
    change(life, "b", lost_since=1)
    assert settle(life) == "a"
    life.state.drop_member("a")
    assert settle(life) == "a"


def test_node_that_shares_the_folder_takes_over_from_a_removed_one() -> None:
    life = seeding("a")
    change(life, "c", folder_marker="a")
    life.state.drop_member("a")
    assert settle(life) == "c"


@pytest.mark.parametrize("obstacle", ["has_proxy", "away"])
def test_seeding_leaves_a_node_with_a_proxy_or_away_from_home_but_old_moves_still_apply(obstacle: str) -> None:
    life = seeding("ab")
    change(life, "a", **{obstacle: True})
    assert settle(life) == "b"
    assert life.commit(c.Move("t", 1, "a", "")) is None


@pytest.mark.parametrize(("command_version", "seeder"), [(3, "a"), (4, "b")])
def test_older_node_never_seeds_a_result_without_its_symbolic_links(command_version: int, seeder: str) -> None:
    life = seeding("b", temporary="a")
    life.state.put(replace(life.row, result=replace(life.row.result, home_notes=("torrent.links_left_out",))))
    change(life, "a", command_version=4)
    change(life, "b", command_version=command_version)
    assert settle(life) == seeder


def test_temporary_copy_stays_until_a_keeper_may_seed() -> None:
    life, drop = seeding("b", temporary="a"), c.DropCopy("t", "a", ("b",))
    life.state.settings = replace(life.state.settings, torrent_nodes="a")
    assert settle(life) == "a"
    assert code_of(life.commit(c.Move("t", 1, "b", ""))) == "refused.wrong_node"
    assert code_of(life.commit(c.Pause("t"), drop)) == "copy.stays_seeding"
    life.state.settings = replace(life.state.settings, torrent_nodes="")
    assert life.commit(c.Resume("t")) is None
    assert (settle(life), life.commit(drop)) == ("b", None)
    assert code_of(life.commit(c.Move("t", 1, "a", ""))) == "refused.wrong_node"


def test_counts_of_two_seeders_keep_the_maximum() -> None:
    life = seeding("ab")
    life.commit(c.Move("t", 1, "b", ""), c.RecordSeeding("t", 1, 50, 3), c.RecordSeeding("t", 1, 20, 9))
    assert (life.row.uploaded, life.row.seeded_s) == (50, 9)


def test_limits_start_and_end_seeding() -> None:
    life = downloaded({})
    assert code_of(life.commit(START)) == "refused.seeded_enough"
    assert (edit(life, {"seed-ratio": "2"}), life.row.seeder) == (None, "a")
    life.commit(c.RecordSeeding("t", 1, 150, 0))
    assert (edit(life, {"seed-ratio": "1.5"}), life.row.seeding) == (None, Seeding.NONE)
    assert code_of(life.commit(START)) == "refused.seeded_enough"
    assert (edit(life, {"seed-ratio": "0"}), life.row.seeder) == (None, "a")


def test_stopped_torrent_starts_only_on_request() -> None:
    life = downloaded({"seed-ratio": "2"})
    life.commit(c.StopSeeding("t"))
    assert life.commit(c.Resume("t")) is not None
    assert (edit(life, {"seed-ratio": "3"}), life.row.seeder) == (None, None)
    life.state.put(replace(life.row, hidden=True))
    assert (life.commit(START, START), life.row.seeder, life.row.hidden) == (None, "a", False)


def test_torrent_that_another_task_runs_is_refused() -> None:
    life = downloaded({})
    life.commit(c.Submit("u", life.row.spec))
    assert (code_of(edit(life, {"seed-ratio": "2"})), life.row.spec.options) == ("refused.same_torrent", {})


def test_metalink_and_unfinished_task_are_refused() -> None:
    life = downloaded({}, Document(kind="metalink", digest="0" * 64, name="Pack"))
    assert code_of(life.commit(START)) == code_of(edit(life, {"seed-ratio": "2"})) == "seeding.metalink"
    assert code_of(Life(c.Pause("t")).commit(START)) == "refused.cannot_seed"


def test_torrent_stops_waiting_for_existing_files_when_the_option_goes() -> None:
    life = downloaded({"check-integrity": "true"})
    life.state.put(replace(life.row, state=TaskState.PENDING, result=None, copies=(), not_before=2**50))
    assert (edit(life, {"check-integrity": "false"}), life.row.not_before) == (None, 0)
