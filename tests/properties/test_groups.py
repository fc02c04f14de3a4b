"""A group and its files under any history of commands."""

from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from ariacluster.domain.event_kinds import Kind
from ariacluster.domain.task import GroupSpec, Listed, TaskSpec, TaskState, spec_hash
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import (
    AbandonGroup,
    CloseGroup,
    Command,
    ConfirmGroup,
    Dismiss,
    Edit,
    OpenGroup,
    Proposal,
    ReplaceFile,
    Submit,
)
from ariacluster_node.state.state_machine import apply
from tests.support.models.invariants import check, derived

from .strategies import START, Intent, command, intents
from .test_state_machine import plain, run, through_a_snapshot

GROUP = "g"
SPEC = TaskSpec(urls=("http://one/d/",), out="d", deliver_to="a", group=GroupSpec())
VERBS = (
    *6 * ("file",),
    *3 * ("download", "confirm"),
    "close",
    "close",
    "open",
    "abandon",
    "replace",
    "dismiss",
    "group",
)


def file_spec(task: str, size: int | None = None) -> TaskSpec:
    return TaskSpec(
        urls=(f"http://one/d/{task}",), dir="d", out=task, deliver_to="a", parent=GROUP, listed=Listed(size=size)
    )


def commands(verb: str, intent: Intent, state: ClusterState) -> list[Command]:
    """`file` and `group` send any command for tasks to a file, or to the group itself."""
    group, row = state.tasks.get(GROUP), state.tasks.get(intent.task)
    attempt, spec = (group.attempt if group else 0) + intent.offset, file_spec(intent.task, intent.size)
    if verb == "download":
        assign = intent._replace(action="assign", node="ab"[intent.way > 45], offset=0)
        return [command(assign, state), command(assign._replace(action="complete", offset=1), state)]
    special: dict[str, Command] = {
        "open": OpenGroup(GROUP, attempt + 1),
        "close": CloseGroup(GROUP, attempt, 1 + intent.only),
        "confirm": ConfirmGroup(GROUP, attempt),
        "abandon": AbandonGroup(GROUP, attempt),
        "replace": ReplaceFile(intent.task, spec, spec_hash(row.spec) if row else 0),
        "dismiss": Dismiss(intent.task),
    }
    made = special.get(verb) or command(intent._replace(task=GROUP) if verb == "group" else intent, state)
    if isinstance(made, Submit) and made.task != GROUP:
        return [replace(made, spec=spec, group_attempt=attempt)]
    if isinstance(made, Edit) and (edited := state.tasks.get(made.task)):
        new = replace(
            edited.spec, priority=made.spec.priority, deliver_to=made.spec.deliver_to or "a", copies=made.spec.copies
        )
        return [replace(made, spec=new)]
    return [made]


@given(st.integers(1, 3), st.lists(st.tuples(st.sampled_from(VERBS), intents), min_size=15, max_size=30))
def test_every_step_keeps_the_invariants_and_survives_a_snapshot(count: int, steps: list[tuple[str, Intent]]) -> None:
    state = run([]).state
    files = [Submit(f"t{number}", file_spec(f"t{number}")) for number in range(count)]
    apply(state, Proposal(id="add", at=START, node="a", commands=(Submit(GROUP, SPEC), *files, CloseGroup(GROUP, 0))))
    for number, (verb, intent) in enumerate(steps):
        restored, before = through_a_snapshot(state), state.tasks.get(GROUP)
        proposal = Proposal(id=f"p{number}", at=START + number, node="a", commands=tuple(commands(verb, intent, state)))
        applied = apply(state, proposal)
        assert not applied.faults
        check(state)
        assert (applied, plain(state), derived(state)) == (
            apply(restored, proposal),
            plain(restored),
            derived(restored),
        )
        was_done, is_done = (bool(one and one.state is TaskState.COMPLETED) for one in (before, state.tasks.get(GROUP)))
        completions = [entry.task for entry in applied.events if entry.kind is Kind.TASK_COMPLETED]
        assert completions == [GROUP] * (is_done and not was_done)
        assert verb == "confirm" or not completions
