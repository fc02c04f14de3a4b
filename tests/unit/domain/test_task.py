"""The task state transitions."""

import ast
from pathlib import Path

import msgspec
import pytest

import ariacluster_node
from ariacluster.domain.task import ASSIGNED, FINAL, TRANSITIONS, Task, TaskState, after_transition
from ariacluster.domain.task_spec import Priority, TaskSpec

BY_A_PERSON = {"sync", "retry", "redeliver", "redownload", "relink", "add_keeper", "review"}


def test_every_state_is_reachable_and_can_be_left() -> None:
    reached = {TaskState.PENDING} | {move.target for move in TRANSITIONS.values()}
    left = {state for move in TRANSITIONS.values() for state in move.sources}
    assert reached == set(TaskState)
    assert left == set(TaskState)


def test_final_state_is_left_only_by_user_action_late_completion_or_take_over() -> None:
    leaving = {name for name, move in TRANSITIONS.items() if move.sources & FINAL}
    assert leaving - BY_A_PERSON == {"complete", "deliver", "take_over"}
    assert (TRANSITIONS["complete"].sources | TRANSITIONS["deliver"].sources) & FINAL == {TaskState.FAILED}


def test_only_assign_and_move_give_a_task_to_a_node() -> None:
    entering = {name for name, m in TRANSITIONS.items() if m.target in ASSIGNED and not m.sources <= ASSIGNED}
    assert entering == {"assign", "move"}


def test_few_transitions_leave_the_states_completed_and_canceled() -> None:
    assert [name for name, move in TRANSITIONS.items() if TaskState.COMPLETED in move.sources] == [
        "add_keeper",
        "review",
        "redownload",
        "take_over",
        "sync",
    ]
    assert {name for name, move in TRANSITIONS.items() if TaskState.CANCELED in move.sources} == {
        "review",
        "retry",
        "redeliver",
        "sync",
    }


def test_only_restarting_transitions_keep_the_state() -> None:
    keeping = {name for name, move in TRANSITIONS.items() if move.target in move.sources}
    assert keeping == {"move", "relink", "sync", "take_over", "review"}


def test_transition_from_another_state_raises() -> None:
    task = Task(id="t", spec=TaskSpec(urls=()), seq=1, created_at=0, updated_at=0)
    with pytest.raises(ValueError, match="arrive"):
        after_transition(task, "arrive", 1)


def _syntax_of_files_with(text: str) -> list[ast.AST]:
    """Return all syntax nodes of those modules of the node that contain the text."""
    sources = (path.read_text(encoding="utf-8") for path in Path(ariacluster_node.__file__).parent.rglob("*.py"))
    return [node for source in sources if text in source for node in ast.walk(ast.parse(source))]


def _is_call(node: ast.AST, name: str) -> bool:
    return isinstance(node, ast.Call) and ast.unparse(node.func).endswith(name)


def test_every_transition_has_a_caller() -> None:
    functions = [
        list(ast.walk(node)) for node in _syntax_of_files_with("transition(") if isinstance(node, ast.FunctionDef)
    ]
    callers = [nodes for nodes in functions if any(_is_call(node, "transition") for node in nodes)]
    named = {node.value for nodes in callers for node in nodes if isinstance(node, ast.Constant)}
    assert TRANSITIONS.keys() - named == set()


def test_node_never_replaces_the_state_of_a_task_directly() -> None:
    calls = [node for node in _syntax_of_files_with("state=") if _is_call(node, "replace")]
    arguments = [ast.unparse(node) for call in calls for node in ast.iter_child_nodes(call)]
    assert [text for text in arguments if text.startswith("state=") and "TaskState" in text] == []


@pytest.mark.parametrize("state", TaskState)
def test_task_is_assigned_only_while_a_node_works_on_it(state: TaskState) -> None:
    spec = TaskSpec(urls=("http://one/f",))
    task = Task(id="t", spec=spec, seq=1, state=state, node="a", attempt=1, created_at=0, updated_at=0)
    at_work = state in {TaskState.QUEUED, TaskState.DOWNLOADING}
    assert task.assigned_to == ("a" if at_work else None)
    for data_node, holder in ((None, None), ("a", None), ("b", "b")):
        assert msgspec.structs.replace(task, data_node=data_node).holder == (holder if at_work else None)


def test_priorities_are_ordered() -> None:
    assert list(Priority) == sorted(Priority)
    assert Priority.URGENT > Priority.HIGH > Priority.NORMAL > Priority.LOW


def test_tasks_are_frozen() -> None:
    with pytest.raises(AttributeError):
        TaskSpec(urls=()).dir = "x"
    assert msgspec.structs.replace(TaskSpec(urls=()), dir="x").dir == "x"
