"""The hand-over of a task that both a standalone node and its cluster have changed."""

import secrets
from collections.abc import Callable, Sequence
from typing import Any, get_args

import pytest
from msgspec.structs import replace

from ariacluster.domain.member import Member
from ariacluster.domain.task import CopyJob, CopyState, FailureKind, FileEntry, Result, Seeding, Task, TaskState
from ariacluster.domain.task_spec import Document, Priority, TaskSpec, spec_hash
from ariacluster_node.standalone import local_changes
from ariacluster_node.standalone.hand_over import hand_over_commands
from ariacluster_node.standalone.local_changes import LocalTable
from ariacluster_node.standalone.ownership import Reach
from ariacluster_node.state import commands as c
from ariacluster_node.state import replica, snapshot
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.file_locations import copy_hash
from ariacluster_node.state.state_machine import apply

T = "a" * 16
SPEC = TaskSpec(urls=("http://origin/file",))
LAPTOP, NAS = (Member(id=name, name=name, address=name, port=1, raft_address=f"{name}:2") for name in ("laptop", "nas"))
NEEDS_CLUSTER = c.Refusal("no_quorum", "")

Step = c.Command | Callable[[Task], c.Command]


def proposal(*commands: c.Command) -> c.Proposal:
    return c.Proposal(id=secrets.token_hex(8), at=1000, node="", commands=commands)


def edit(**fields: Any) -> Step:
    return lambda task: c.Edit(T, replace(task.spec, **fields), spec_hash(task.spec))


def complete(manifest: str) -> Step:
    return lambda task: c.Complete(
        T, task.attempt, Result(total_bytes=1, file_count=1, files=(FileEntry("f", 1),), manifest=manifest)
    )


def assign(node: str) -> Step:
    return lambda task: c.Assign(T, task.attempt + 1, node, "")


def play(state: ClusterState, steps: Sequence[Step], table: LocalTable | None = None) -> None:
    for step in steps:
        one = proposal(step(state.tasks[T]) if callable(step) else step)
        assert (table.apply(one, NEEDS_CLUSTER) if table else apply(state, one)).outcomes == (None,)


def apart(*common: Step) -> tuple[ClusterState, LocalTable]:
    """Return a cluster whose task runs on the laptop, and the laptop's copy of it."""
    cluster = ClusterState()
    play(cluster, [c.Register(LAPTOP), c.Register(NAS), c.Submit(T, SPEC), assign("laptop"), c.Start(T, 1), *common])
    return cluster, LocalTable(snapshot.restore(snapshot.parts(snapshot.take(cluster))), LAPTOP, {})


def combined(*, here: Sequence[Step], there: Sequence[Step], common: Sequence[Step] = ()) -> tuple[Task, list[str]]:
    """Return the task after the hand-over, and the manifests whose files must stay although they have lost."""
    cluster, table = apart(*common)
    play(table.state, here, table)
    play(cluster, there)
    apply(cluster, proposal(*hand_over_commands(table.changes.values(), cluster, "laptop")))
    return cluster.tasks[T], list(cluster.tasks[T].kept_manifests)


TAKEN_OVER = [c.Release(T, 1, ""), assign("nas"), c.Start(T, 2)]


def test_edits_of_both_sides_and_a_new_link_are_kept() -> None:
    here: list[Step] = [edit(out="renamed"), c.Relink(T, ("http://mirror/file",)), c.Pause(T)]
    task, _ = combined(here=here, there=[edit(priority=Priority.HIGH)])
    assert task.spec == TaskSpec(urls=("http://mirror/file",), out="renamed", priority=Priority.HIGH)
    assert (task.state, task.data_node) == (TaskState.PAUSED, "laptop")


def test_secrets_stay_with_the_links_and_the_proxy_of_their_side() -> None:
    token, proxy, mirror = ("Authorization: Bearer secret",), {"all-proxy": "http://proxy"}, ("http://mirror/file",)
    task, _ = combined(here=[edit(options=proxy)], there=[edit(headers=token)])
    assert task.spec == replace(SPEC, options=proxy)
    task, _ = combined(here=[edit(headers=token)], there=[c.Relink(T, mirror)])
    assert task.spec == replace(SPEC, headers=token)
    task, _ = combined(here=[c.Relink(T, mirror, token)], there=[edit(out="renamed")])
    assert task.spec == TaskSpec(urls=mirror, headers=token, out="renamed")


def test_login_that_a_new_link_has_lost_here_does_not_come_back_in_the_cluster() -> None:
    link = (f"{SPEC.urls[0]}/other",)
    login = edit(options={"http-user": "ada", "http-passwd": "secret"})
    task, _ = combined(common=[login], here=[c.Relink(T, link, drops_secrets=True)], there=[edit(out="renamed")])
    assert task.spec == TaskSpec(urls=link, out="renamed")


def test_link_of_another_node_is_no_duplicate() -> None:
    _, table = apart(*TAKEN_OVER)
    first, second = (proposal(c.Submit(letter * 16, SPEC, reject_duplicate=True)) for letter in "bc")
    assert table.apply(first, NEEDS_CLUSTER).outcomes == (None,)
    [refusal] = table.apply(second, NEEDS_CLUSTER).outcomes
    assert refusal is not None and refusal.code == "duplicate"


def test_link_that_the_usual_target_gets_anyway_stays_on_the_node() -> None:
    _, table = apart(*TAKEN_OVER)
    table.state.settings = replace(table.state.settings, deliver_to="nas")
    table.apply(proposal(c.Submit("b" * 16, SPEC, reject_duplicate=True, resolve_delivery=True)), NEEDS_CLUSTER)
    assert table.state.tasks["b" * 16].spec.deliver_to == "laptop"


def test_resume_ends_a_pause_of_the_cluster_but_progress_does_not() -> None:
    assert combined(here=[c.Pause(T), c.Resume(T)], there=[c.Pause(T)])[0].state is TaskState.PENDING
    assert combined(here=[c.Start(T, 1, 99)], there=[c.Pause(T)])[0].state is TaskState.PAUSED


def test_cancellation_in_the_cluster_survives_a_retry_that_did_not_know_it() -> None:
    assert combined(here=[c.Cancel(T), c.Retry(T)], there=[c.Cancel(T)])[0].state is TaskState.CANCELED


def test_finished_files_complete_a_task_that_was_taken_over() -> None:
    here: list[Step] = [
        c.Pause(T),
        c.Resume(T),
        assign("laptop"),
        c.Pause(T),
        c.Resume(T),
        assign("laptop"),
        complete("own"),
    ]
    task, rejected = combined(here=here, there=TAKEN_OVER)
    assert (task.state, task.node, rejected) == (TaskState.COMPLETED, "laptop", [])


def test_finished_files_that_the_cluster_does_not_take_stay_unless_they_were_to_leave() -> None:
    assert combined(here=[complete("own")], there=[*TAKEN_OVER, complete("theirs")])[1] == ["own"]
    assert combined(here=[complete("own")], there=[edit(node="nas")])[1] == ["own"]
    theirs = [*TAKEN_OVER, complete("theirs")]
    assert combined(common=[edit(deliver_to="nas")], here=[complete("own")], there=theirs)[1] == []
    assert combined(common=[edit(deliver_to="nas")], here=[complete("own"), c.Cancel(T)], there=theirs)[1] == ["own"]
    for staying in (edit(deliver_to="all"), edit(deliver_to="nas", copies=2)):
        assert combined(common=[staying], here=[complete("own")], there=theirs)[1] == ["own"]


def test_new_target_counts_even_if_it_is_too_late_for_other_edits() -> None:
    here = [edit(priority=Priority.HIGH, deliver_to="nas")]
    task, _ = combined(common=[edit(deliver_to="laptop")], here=here, there=[*TAKEN_OVER, complete("theirs")])
    assert task.spec == replace(SPEC, deliver_to="nas")


def test_finished_files_complete_a_task_that_has_failed_in_the_cluster_with_their_edits() -> None:
    failure = c.Fail(T, 2, FailureKind.ORIGIN, 3, "", 0, permanent=True)
    here = [edit(out="better", deliver_to="laptop"), complete("own")]
    task, _ = combined(common=[edit(deliver_to="nas")], here=here, there=[*TAKEN_OVER, failure])
    assert (task.state, task.spec.out, task.spec.deliver_to) == (TaskState.COMPLETED, "better", "laptop")


def test_edit_of_the_request_does_not_end_a_pause_of_the_cluster() -> None:
    task, _ = combined(here=[edit(options={"split": "2"})], there=[c.Relink(T, ("http://mirror/file",)), c.Pause(T)])
    assert task.state is TaskState.PAUSED


def test_canceled_move_ends_in_the_cluster() -> None:
    move = [complete("own"), c.WantCopy(T, "nas", CopyJob.USER, "laptop")]
    task, _ = combined(common=move, here=[c.Cancel(T)], there=[c.RevokeLinks(T)])
    assert [copy.folder for copy in task.copies] == ["laptop"]


@pytest.mark.parametrize("there", [[], TAKEN_OVER], ids=["unchanged", "changed"])
def test_hand_over_that_is_repeated_after_a_crash_keeps_newer_decisions(there: list[Step]) -> None:
    cluster, table = apart()
    play(table.state, [c.Cancel(T)], table)
    play(cluster, there)
    play(cluster, [*hand_over_commands(table.changes.values(), cluster, "laptop"), c.Retry(T)])
    assert not list(hand_over_commands(table.changes.values(), cluster, "laptop"))


def report(folder: str, state: CopyState, **fields: Any) -> Step:
    return lambda task: c.ReportCopy(
        task=T, folder=folder, manifest="lost", expected=copy_hash(task.copy_in(folder)), state=state, **fields
    )


def test_retry_of_lost_files_keeps_a_copy_that_has_arrived_meanwhile() -> None:
    common = [edit(deliver_to="nas"), complete("lost"), c.WantCopy(T, "nas", CopyJob.DELIVERY)]
    here = [report("laptop", CopyState.DAMAGED), c.Retry(T)]
    task, _ = combined(common=common, here=here, there=[report("nas", CopyState.STORED, arrived=True)])
    assert (task.state, task.copies[0].folder) == (TaskState.COMPLETED, "nas")


def test_finished_files_that_are_gone_are_not_listed_as_stored() -> None:
    task, _ = combined(here=[complete("lost"), report("laptop", CopyState.DAMAGED)], there=[c.Pause(T)])
    assert (task.state, [copy.state for copy in task.copies]) == (TaskState.COMPLETED, [CopyState.DAMAGED])


def test_files_that_are_gone_before_their_delivery_complete_nothing() -> None:
    here = [complete("lost"), report("laptop", CopyState.DAMAGED)]
    task, _ = combined(common=[edit(deliver_to="nas")], here=here, there=[c.Pause(T), edit(deliver_to="laptop")])
    assert (task.state, task.result) == (TaskState.PAUSED, None)


def test_second_download_keeps_a_copy_that_was_asked_for_meanwhile() -> None:
    here: list[Step] = [report("laptop", CopyState.DAMAGED), c.Retry(T), assign("laptop"), complete("again")]
    task, _ = combined(common=[complete("lost")], here=here, there=[c.WantCopy(T, "nas", CopyJob.USER)])
    assert [(copy.folder, copy.job) for copy in task.copies] == [("laptop", CopyJob.NONE), ("nas", CopyJob.USER)]


def test_second_download_replaces_the_lost_files() -> None:
    here: list[Step] = [report("laptop", CopyState.DAMAGED), c.Retry(T), assign("laptop"), complete("again")]
    task, rejected = combined(common=[complete("lost")], here=here, there=[edit(deliver_to="nas")])
    assert (task.state, task.result and task.result.manifest, rejected) == (TaskState.DELIVERING, "again", [])


def test_task_stays_own_after_a_part_of_the_changes_was_handed_over() -> None:
    _, table = apart()
    new = "b" * 16
    play(table.state, [c.Submit(new, SPEC)], table)
    del table.changes[new]
    play(table.state, [c.Assign(new, 1, "laptop", "")], table)


def test_seeding_keeps_its_counts_and_stays_ended_if_one_side_has_ended_it() -> None:
    torrent = Document(kind="torrent", digest="d", name="n")
    seeds: list[Step] = [edit(document=torrent, options={"seed-ratio": "10"}), complete("m")]
    here: list[Step] = [c.RecordSeeding(T, 1, 7, 9), edit(options={"seed-ratio": "30"}), c.Pause(T)]
    task, _ = combined(common=seeds, here=here, there=[c.RevokeLinks(T)])
    assert (task.seeding, task.uploaded, task.seeded_s, task.spec.options) == (
        Seeding.PAUSED,
        7,
        9,
        {"seed-ratio": "30"},
    )
    assert not combined(common=seeds, here=here, there=[c.StopSeeding(T)])[0].seeding
    assert not combined(common=seeds, here=[c.StopSeeding(T)], there=[c.Pause(T)])[0].seeding


def test_seeding_that_was_started_alone_goes_on_in_the_cluster() -> None:
    finished: list[Step] = [edit(document=Document(kind="torrent", digest="d", name="n")), complete("m")]
    task, _ = combined(common=finished, here=[edit(options={"seed-ratio": "3"})], there=[c.RevokeLinks(T)])
    assert (task.seeder, task.spec.options) == ("laptop", {"seed-ratio": "3"})


@pytest.mark.parametrize(
    ("machine", "lost", "seeder"),
    [("server", {"laptop": 1}, "nas"), ("server", {}, "laptop"), ("laptop", {"laptop": 1}, "laptop")],
)
def test_server_without_a_leader_seeds_in_place_of_a_lost_node(machine: Any, lost: dict[str, int], seeder: str) -> None:
    torrent = Document(kind="torrent", digest="d", name="n")
    cluster, _ = apart(edit(document=torrent, options={"seed-ratio": "1"}), complete("m"))
    task, me = cluster.tasks[T], replace(NAS, machine=machine)
    cluster.put(replace(task, copies=(*task.copies, replace(task.copies[0], folder="nas"))))
    table = LocalTable(snapshot.restore(snapshot.parts(snapshot.take(cluster))), me, {})
    table.reach = Reach(frozenset(), lost)
    table.follow(cluster, me)
    table.start_work(table.find_work(), proposal())
    assert table.state.tasks[T].seeder == seeder


@pytest.mark.parametrize("is_relinked", [False, True])
def test_torrent_that_was_found_alone_is_kept_for_its_link(is_relinked: bool) -> None:
    torrent, metadata = Document(kind="torrent", digest="0" * 64, name="f"), FileEntry("f.torrent", 9)
    there = c.Relink(T, ("http://other/file",)) if is_relinked else c.Pause(T)
    task, _ = combined(here=[c.RecordDocument(T, 1, torrent, metadata, 5)], there=[there])
    assert (task.metadata, task.torrent) == (metadata, None if is_relinked else torrent)


def test_torrent_of_another_node_is_no_duplicate() -> None:
    magnet = TaskSpec(urls=(f"magnet:?xt=urn:btih:{'a' * 40}",), from_rpc=True)
    _, table = apart(c.Submit("other", magnet))
    play(table.state, [c.Submit("first", magnet), c.Submit("second", magnet)], table)
    assert [table.state.tasks[one].state for one in ("first", "second")] == ["pending", "failed"]


def test_every_local_command_reaches_the_local_table() -> None:
    assert set(get_args(local_changes._LOCAL)) <= set(get_args(replica._ABOUT_TASKS))


@pytest.mark.parametrize("before", [[], [edit(copies=2)]], ids=["removed here", "hidden here"])
def test_cleared_result_stays_hidden_and_keeps_its_new_share_link(before: list[Step]) -> None:
    task, _ = combined(common=[complete("m"), *before], here=[c.Dismiss(T)], there=[c.RecordShare(T, 5000)])
    assert (task.hidden, task.shared_until) == (True, 5000)
