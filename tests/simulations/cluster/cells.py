"""The outcome of a task for every combination of state and fault."""

import sys
from dataclasses import replace

from ariacluster.domain.task import TaskState
from ariacluster_node.state.commands import Resume

from .checks import judge
from .faults import ASKED, FAULTS, Fault, outcome
from .states import SIZE, STATES, TASK, Stage, State
from .world import FaultRates

SETTLES_S = 300.0
"""Simulated seconds after which an unfinished task counts as stuck."""

ALLOWANCE = 2 * 1024 * 1024
"""Bytes that may be downloaded twice without counting as a restart, in addition to those unsaved at an aria2c crash."""


def play(
    state: State, fault: Fault, seed: int = 1, *, fault_rates: FaultRates | None = None, known: list[str] | None = None
) -> str:
    """Bring a task into the state, inject the fault, and return the outcome. Raise `Broken` on a violation.

    `fault_rates` applies from the fault on. `known` receives the events.
    """
    stage = Stage(seed)
    fleet = stage.fleet
    state.reach(stage)
    if fault_rates is not None:
        fleet.fault_rates = replace(fault_rates, loses_report=fleet.fault_rates.loses_report)
    fleet.note(f"-- {fault.name}")
    fault.strike(stage)
    stage.hold()
    stage.release()
    if not fleet.settle(SETTLES_S):
        raise fleet.broken("the task is stuck", TASK)
    row = fleet.truth.tasks.get(TASK)
    if row is not None and row.state is TaskState.PAUSED:
        fleet.request(Resume(TASK))
        if not fleet.settle(SETTLES_S):
            raise fleet.broken("the task is stuck", TASK)
    judge(fleet, ASKED.get(fault.name, {TASK: None}))
    if known is not None:
        known.append(fleet.event_log(last=sys.maxsize))
    ended = outcome(stage)
    if ended == "done" and fleet.fetched[TASK] - fleet.unsaved.get(TASK, 0) > SIZE + ALLOWANCE:
        return "restarted"
    return ended


def table() -> dict[tuple[str, str], str]:
    """Run every cell without random faults."""
    return {(state.name, fault.name): play(state, fault) for state in STATES for fault in FAULTS}


def markdown(outcomes: dict[tuple[str, str], str]) -> str:
    """Format the table with a row per fault and a column per state."""
    lines = ["| | " + " | ".join(state.name for state in STATES) + " |", "|---|" + "---|" * len(STATES)]
    for fault in FAULTS:
        cells = (outcomes[state.name, fault.name] for state in STATES)
        lines.append(f"| **{fault.name}** | {' | '.join(cells)} |")
    return "\n".join(lines)


def cells_of(text: str) -> dict[tuple[str, str], str]:
    """Parse the output of `markdown` in a text into outcomes by state and fault."""
    rows = [line.strip("| ").split(" | ") for line in text.splitlines() if line.startswith("| **")]
    states = [state.name for state in STATES]
    return {
        (state, fault.strip("*")): cell for fault, *cells in rows for state, cell in zip(states, cells, strict=True)
    }
