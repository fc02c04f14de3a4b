"""Faults and user actions for one task, each a function of its `Stage`."""

from collections.abc import Callable
from typing import NamedTuple

from ariacluster.domain.task import TaskState
from ariacluster_node.state.commands import Cancel, Drain, Pause, Relink, Remove, Resume

from .checks import Asked
from .machine import Machine
from .states import LEADER, TASK, Stage
from .world import MIN_FREE

LONG_MS = 30_000
"""Longer than `node_timeout`."""

SHORT_MS = 5_000

GAP_MS = 7_000
"""Long enough for a node to be offline."""

MOVE_TIMEOUT_TICKS = 40
"""The time allowed for a requested move to start, which may include a retry delay."""


def leader_lost(stage: Stage) -> None:
    _away(stage, stage.fleet.machines[stage.fleet.leader or LEADER], LONG_MS)


def node_lost(stage: Stage) -> None:
    _gone(stage.node)


def node_back_late(stage: Stage) -> None:
    _away(stage, stage.node, LONG_MS)


def node_back_soon(stage: Stage) -> None:
    _away(stage, stage.node, SHORT_MS)


def aria2c_dies(stage: Stage) -> None:
    stage.node.aria2c_dies()


def disk_full(stage: Stage) -> None:
    fill(stage.node)
    node = stage.node
    stage.fleet.later(60_000, lambda: setattr(node, "junk", 0))


def cut_off(stage: Stage) -> None:
    node = stage.node
    stage.fleet.note(f"{node.id} is cut off")
    node.isolated = True
    stage.fleet.later(LONG_MS, lambda: setattr(node, "isolated", False))


def flap(machine: Machine, gaps: int, gap_ms: int, every_ms: int) -> None:
    """Cut the machine off several times, as bad Wi-Fi does."""
    fleet = machine.fleet

    def set_isolated(is_isolated: bool) -> None:
        fleet.note(f"{machine.id} is {'cut off' if is_isolated else 'back'}")
        machine.isolated = is_isolated

    for begin_ms in range(0, gaps * every_ms, every_ms):
        fleet.later(begin_ms, lambda: set_isolated(True))
        fleet.later(begin_ms + gap_ms, lambda: set_isolated(False))


def source_lost(stage: Stage) -> None:
    source = _move(stage)
    _gone(source)


def target_lost(stage: Stage) -> None:
    _move(stage)
    _gone(stage.node)


def answer_lost(stage: Stage) -> None:
    stage.node.deaf_until = stage.fleet.now + 3_000


def cancel(stage: Stage) -> None:
    stage.fleet.request(Cancel(TASK))


def pause_and_resume(stage: Stage) -> None:
    stage.fleet.request(Pause(TASK))
    stage.fleet.later(3_000, lambda: stage.fleet.request(Resume(TASK)))


def remove(stage: Stage) -> None:
    stage.fleet.request(Remove(TASK))


def drain(stage: Stage) -> None:
    stage.fleet.request(Drain(stage.node.id, 0))


def relink(stage: Stage) -> None:
    stage.fleet.request(Relink(TASK, ("http://origin.example/other",)))


def fill(machine: Machine) -> None:
    """Fill the disk's reserve with unrelated files."""
    machine.fleet.note(f"{machine.id}: its disk is full")
    machine.junk += machine.disk_free - MIN_FREE // 4


def _gone(machine: Machine) -> None:
    machine.dies()
    machine.gone = True


def _away(stage: Stage, machine: Machine, ms: int) -> None:
    machine.dies()
    stage.fleet.later(ms, machine.comes_back)


def _move(stage: Stage) -> Machine:
    """Start a move if the task has a node and isn't moving yet. Return the source."""
    row = stage.fleet.truth.tasks[TASK]
    if row.holder is not None:
        return stage.fleet.machines[row.holder]
    source = stage.node
    stage.fleet.request(Drain(source.id, 0))
    if row.state is TaskState.PAUSED:
        stage.fleet.request(Resume(TASK))
    for _ in range(MOVE_TIMEOUT_TICKS):
        if stage.node is not source:
            break
        stage.fleet.tick()
    return source


class Fault(NamedTuple):
    name: str
    strike: Callable[[Stage], None]


FAULTS = (
    Fault("leader lost", leader_lost),
    Fault("its node lost permanently", node_lost),
    Fault("its node lost, back after node_timeout", node_back_late),
    Fault("its node lost, back before", node_back_soon),
    Fault("its aria2c dies", aria2c_dies),
    Fault("its node's disk full", disk_full),
    Fault("its node cut off", cut_off),
    Fault("its node flapping", lambda stage: flap(stage.node, gaps=3, gap_ms=GAP_MS, every_ms=2 * GAP_MS)),
    Fault("moved, and the source lost", source_lost),
    Fault("moved, and the target lost", target_lost),
    Fault("response lost", answer_lost),
    Fault("canceled", cancel),
    Fault("paused and resumed", pause_and_resume),
    Fault("removed", remove),
    Fault("its node drained", drain),
    Fault("relinked", relink),
)

ASKED: dict[str, Asked] = {"canceled": {TASK: Cancel}, "removed": {TASK: Remove}}


def outcome(stage: Stage) -> str:
    """Return the outcome as it appears in the state."""
    row = stage.fleet.truth.tasks.get(TASK)
    if row is None:
        return "gone"
    return str(row.state) if row.state is not TaskState.COMPLETED else "done"
