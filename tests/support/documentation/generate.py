"""Generate documents from the code.

`scripts/docs` writes all documents in `GENERATED`; `tests/unit/test_docs.py` checks that they are up to date.
"""

from collections.abc import Callable
from pathlib import Path

from ariacluster.domain.task import ASSIGNED, FINAL, TRANSITIONS, TaskState
from tests.support.documentation.api_reference import api
from tests.support.documentation.cli_reference import reference
from tests.support.documentation.option_reference import aria2_options

DOCS = Path(__file__).parents[3] / "docs"

MEANING = {
    TaskState.PENDING: "waits for a node; the task shows why",
    TaskState.QUEUED: "assigned to a node, not started yet",
    TaskState.DOWNLOADING: "the node's aria2 is downloading it",
    TaskState.DELIVERING: "downloaded, but not yet on the nodes that `deliver_to` names; the task shows what it waits for",
    TaskState.PAUSED: "paused by a user; the partial download is kept",
    TaskState.COMPLETED: "all files are complete, and where you asked for them",
    TaskState.FAILED: "given up; the task shows the reason and all failed attempts",
    TaskState.CANCELED: "canceled by a user; a partial download is deleted, finished files stay",
}


TASK_STATES_HEAD = """\
# Task states

<!-- Generated from TRANSITIONS in ariacluster/domain/task.py. Change that, then run scripts/docs. -->

A task changes its state only by these transitions. Any other change is rejected with the code `invalid_transition`.
"""

TASK_STATES_TAIL = """\
`copies`, and a later copy or move, don't change the state of a completed task; its `transfers` show them.

You can remove a task in any state. Requests for it then return `task_not_found`.

`start`, `complete`, `fail` and `release` contain the number of the attempt. If it is not the current one, or if the attempt has
ended, they are rejected (`stale_attempt`), unless the file is already complete. After a partition a download may therefore run
twice, but it completes once. `assign` and `move` contain the number of the next attempt, so that only one of two concurrent
decisions takes effect.
"""


def task_states() -> str:
    """Return the page about task states, with a diagram of `TRANSITIONS`."""
    lines = [
        TASK_STATES_HEAD,
        "```mermaid",
        "stateDiagram-v2",
        "    [*] --> pending: submit",
        "    [*] --> paused: submit paused",
    ]
    for name, transition in TRANSITIONS.items():
        lines += [f"    {state} --> {transition.target}: {name}" for state in TaskState if state in transition.sources]
    lines += ["```", "", "| state | meaning | assigned to a node | final |", "|---|---|---|---|"]
    for state in TaskState:
        lines.append(f"| `{state}` | {MEANING[state]} | {_mark(state in ASSIGNED)} | {_mark(state in FINAL)} |")
    lines += ["", "| transition | from | to | when |", "|---|---|---|---|"]
    for name, transition in TRANSITIONS.items():
        sources = ", ".join(f"`{state}`" for state in TaskState if state in transition.sources)
        lines.append(f"| `{name}` | {sources} | `{transition.target}` | {transition.when} |")
    lines += ["", TASK_STATES_TAIL]
    return "\n".join(lines)


def _mark(yes: bool) -> str:
    return "yes" if yes else ""


GENERATED: dict[str, Callable[[], str]] = {
    "task-states.md": task_states,
    "cli.md": reference,
    "api.md": api,
    "aria2-options.md": aria2_options,
}


def write() -> None:
    """Write every generated document."""
    for name, generate in GENERATED.items():
        (DOCS / name).write_text(generate(), "utf-8")


if __name__ == "__main__":
    write()
