"""Generate documents from the code.

`scripts/docs` writes all documents in `GENERATED`; `tests/unit/test_docs.py` checks that they are up to date.
"""

from collections.abc import Callable
from pathlib import Path

from ariacluster.domain.task import ASSIGNED, FINAL, TRANSITIONS, TaskState
from tests.support.documentation.api_reference import api
from tests.support.documentation.cli_reference import reference
from tests.support.documentation.option_reference import aria2_options
from tests.support.documentation.settings_reference import cluster_settings, node_settings

DOCS = Path(__file__).parents[3] / "docs"
REFERENCE = DOCS / "reference"

MEANING = {
    TaskState.PENDING: "waits for a node; the download shows why",
    TaskState.QUEUED: "assigned to a node, not started yet",
    TaskState.DOWNLOADING: "the node's aria2 is downloading it",
    TaskState.DELIVERING: "downloaded, but not yet on the nodes that must have it; the download shows what it waits for",
    TaskState.PAUSED: "paused by a user, or for a review; the partial download is kept",
    TaskState.COMPLETED: "all files are complete, and where you asked for them",
    TaskState.FAILED: "given up; the download shows the reason and all failed attempts",
    TaskState.CANCELED: "canceled by a user; a partial download is deleted, finished files stay",
}


TASK_STATES_HEAD = """\
# Download states

<!-- Generated from TRANSITIONS in ariacluster/domain/task.py. Change that, then run scripts/docs. -->

The usual way of a download is `pending` → `queued` → `downloading` → `delivering` → `completed`.
It changes its state only by the transitions below. Any other request is rejected with the code `invalid_transition`.
Only when clusters merge, or a node returns that has worked alone, can a download skip steps.
"""

TASK_STATES_TAIL = """\
A file stays `completed` during a copy or move; its `transfers` show them. A folder is `delivering` meanwhile, but doesn't wait
for a node that sleeps. `copies` never changes the state of a completed download.

You can remove a download in any state. Requests for it then return `task_not_found`.
"""


def task_states() -> str:
    """Return the page about task states and their transitions."""
    lines = [TASK_STATES_HEAD, "| state | meaning | assigned to a node | final |", "|---|---|---|---|"]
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
    "download-states.md": task_states,
    "cli.md": reference,
    "api.md": api,
    "cluster-settings.md": cluster_settings,
    "node-settings.md": node_settings,
    "aria2-options.md": aria2_options,
}


def write() -> None:
    """Write every generated document."""
    for name, generate in GENERATED.items():
        (REFERENCE / name).write_text(generate(), "utf-8")


if __name__ == "__main__":
    write()
