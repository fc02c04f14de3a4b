"""A group and its keepers under any history of commands."""

from hypothesis import given
from hypothesis import strategies as st

from ariacluster.domain.event_kinds import Kind
from ariacluster.domain.task import CopyState, Task, TaskState
from ariacluster_node.files import copy_placement
from ariacluster_node.state import commands as c
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.file_locations import folders_of
from ariacluster_node.state.state_machine import apply
from tests.support.models.group_cluster import GROUP, completion, edit, sync
from tests.support.models.invariants import check, derived

from .strategies import FILE_VERBS, START, Intent, command, intents
from .test_state_machine import plain, run, through_a_snapshot

VERBS = (*FILE_VERBS, *3 * ("download", "arrive", "plan", "sync"), "pause", "resume", "fail", "next")


def commands(verb: str, intent: Intent, state: ClusterState) -> list[c.Command]:
    group, folders = state.tasks["g"], folders_of(state.members)
    match verb:
        case "download":
            assign = c.Assign("g", group.attempt + 1, intent.node, "")
            return [assign, c.Complete("g", assign.attempt, completion(group).result)]
        case "plan":
            return [*copy_placement.plan(group, folders, dict.fromkeys(folders, 10**12))]
        case "sync":
            return [sync(group, intent.node if intent.only else None, intent.way)]
    made = command(intent._replace(action=verb, task="g", result=completion(group).result), state)
    if isinstance(made, c.Edit):
        return [edit(group, deliver_to=made.spec.deliver_to or "a", copies=made.spec.copies)]
    return [] if isinstance(made, c.Remove) else [made]


def may_lose_keeper(before: Task, folder: str, step: c.Command) -> bool:
    """Return whether a move takes the folder away, or a request ends whose files have never all arrived there."""
    copy = before.copy_in(folder)
    assert copy is not None
    if isinstance(step, c.ReportCopy | c.Complete | c.CompleteEarlier):
        has_lost_its_files = isinstance(step, c.ReportCopy) and (step.folder, step.state) == (folder, CopyState.WANTED)
        return has_lost_its_files or any(other.replaces == folder for other in before.copies)
    return isinstance(step, c.Edit | c.Cancel | c.CancelCopy) and bool(copy.job) and not copy.arrived_at


def check_step(before: Task, step: c.Command, state: ClusterState) -> None:
    after, folders = state.tasks["g"], folders_of(state.members)
    keepers = {copy.folder for copy in after.copies if copy.is_keeper}
    for copy in before.copies:
        assert copy.is_temporary or copy.folder in keepers or may_lose_keeper(before, copy.folder, step)
    if after.state is not TaskState.CANCELED:
        assert (after.result is not None) == (after.state in (TaskState.DELIVERING, TaskState.COMPLETED))
    if after.result is None:
        assert all(copy.state is CopyState.PARTIAL for copy in after.copies)
    for copy in after.copies:
        assert copy.job or copy.is_temporary or copy.state is not CopyState.PARTIAL, "a keeper never gets its files"
    if after.state is TaskState.COMPLETED is not before.state:
        assert any(copy.state is CopyState.STORED and copy.folder in folders for copy in after.copies)
        reachable = [copy for copy in after.copies if copy.folder in folders and folders[copy.folder].takes_files]
        assert all(copy.is_temporary or copy.state is not CopyState.PARTIAL for copy in reachable)


@given(st.lists(st.tuples(st.sampled_from(VERBS), intents), min_size=15, max_size=30))
def test_every_step_keeps_the_invariants_and_survives_a_snapshot(steps: list[tuple[str, Intent]]) -> None:
    state = run([]).state
    apply(state, c.Proposal(id="add", at=START, node="a", commands=(c.Submit("g", GROUP),)))
    restored = through_a_snapshot(state)
    for number, (verb, intent) in enumerate(steps):
        for part, step in enumerate(commands(verb, intent, state)):
            before = state.tasks["g"]
            proposal = c.Proposal(id=f"p{number}.{part}", at=START + number, node="a", commands=(step,))
            applied = apply(state, proposal)
            assert not applied.faults
            assert applied == apply(restored, proposal)
            check_step(before, step, state)
            is_completed_now = state.tasks["g"].state is TaskState.COMPLETED is not before.state
            assert [entry.kind for entry in applied.events].count(Kind.TASK_COMPLETED) == is_completed_now
        check(state)
        assert (plain(state), derived(state)) == (plain(restored), derived(restored))
        restored = through_a_snapshot(state)
