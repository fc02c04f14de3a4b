"""Mutations that each remove one safeguard of the domain logic. The simulation must detect all of them."""

import math
from collections.abc import Callable, Collection, Iterable, Mapping
from typing import Any, NamedTuple

import pytest

from ariacluster.domain.task import Task
from ariacluster_node.peers.status_report import NodeView
from ariacluster_node.scheduler import decisions, placement, takeover
from ariacluster_node.state.cluster_state import ClusterState
from ariacluster_node.state.commands import Refusal
from ariacluster_node.storage.interface import StagingFolder
from ariacluster_node.worker import reconcile
from ariacluster_node.worker.reconcile import Action, AddDownload, StopTransfer
from tests.support.models import node as node_model


class Mutation(NamedTuple):
    name: str
    apply: Callable[[pytest.MonkeyPatch], None]
    first: int = 1
    """The seed at which the search begins, for a fault that few rounds show."""


def _no_fence(patch: pytest.MonkeyPatch) -> None:
    def current(self: ClusterState, task_id: str, _attempt: int) -> Task | Refusal:
        return self.find(task_id)

    patch.setattr(ClusterState, "current", current)


def _plan(patch: pytest.MonkeyPatch, change: Callable[..., list[Action]]) -> None:
    patch.setattr(node_model, "plan", change)


def _source_forgets(patch: pytest.MonkeyPatch) -> None:
    judge = reconcile._check_folder

    def without(node: str, task_id: str, folder: StagingFolder, tasks: Mapping[str, Task]) -> Any:
        task = tasks.get(task_id)
        if task is not None and task.assigned_to not in (None, node):
            return reconcile.DeleteStaging(task_id)
        return judge(node, task_id, folder, tasks)

    patch.setattr(reconcile, "_check_folder", without)


def _does_not_fetch(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Task, "holder", None)


def _stops_fetching_last(patch: pytest.MonkeyPatch) -> None:
    def plan(*args: Any, **named: Any) -> list[Action]:
        actions = reconcile.plan(*args, **named)
        return sorted(actions, key=lambda action: isinstance(action, StopTransfer))

    _plan(patch, plan)


def _always_restart(patch: pytest.MonkeyPatch) -> None:
    def plan(*args: Any, **named: Any) -> list[Action]:
        actions = reconcile.plan(*args, **named)
        return [AddDownload(action.task, True) if isinstance(action, AddDownload) else action for action in actions]

    _plan(patch, plan)


def _ignores_late_results(patch: pytest.MonkeyPatch) -> None:
    finished = reconcile._report_published

    def only_now(folder: StagingFolder | None, task: Task) -> Any:
        found = finished(folder, task)
        return found if found and found.receipt.attempt == task.attempt else None

    patch.setattr(reconcile, "_report_published", only_now)


def _ignores_receipts(patch: pytest.MonkeyPatch) -> None:
    def plan(
        node: str,
        assigned: Iterable[Task],
        downloads: Any,
        attempts: Any,
        staged: Mapping[str, StagingFolder],
        *rest: Any,
        **named: Any,
    ) -> list[Action]:
        bare = {task_id: StagingFolder(None) for task_id in staged}
        return reconcile.plan(node, assigned, downloads, attempts, bare, *rest, **named)

    _plan(patch, plan)


def _never_releases(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(decisions._Decision, "_release", lambda _self: iter(()))


def _forgets_gaps(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(takeover, "_is_expected_back", lambda _node, _report: False)


def _never_waits(patch: pytest.MonkeyPatch) -> None:
    def patience_s(_state: ClusterState, _task: Task, node: NodeView, *_: Any) -> float:
        return math.inf if node.recent_gap_s else 0

    patch.setattr(decisions, "patience_s", patience_s)


def _assigns_to_any_node(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(placement.Candidate, "matches", lambda _self, _demand: True)


def _ignores_origin_limits(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(decisions._Decision, "_connections", lambda _self, _task, _origins: 0)


def _assigns_to_drained_nodes(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(placement, "unavailable_reason", lambda _view, _policy: "")


def _ignore_disk_space(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(placement.Candidate, "open_slots", 1000)


def _fills_the_disk(patch: pytest.MonkeyPatch) -> None:
    def plan(*args: Any, held: Collection[str] = (), full: bool = False) -> list[Action]:
        return reconcile.plan(*args, held=held, full=False)

    _plan(patch, plan)


def _removed_comes_back(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(ClusterState, "drop", lambda _self, _task: None)


def _forgets_to_uncount(patch: pytest.MonkeyPatch) -> None:
    unindex = ClusterState._unindex

    def without(self: ClusterState, task: Task) -> None:
        unindex(self, task)
        if task.assigned_to is not None and len(self.tasks) % 7 == 0:
            self._expected[task.assigned_to] = self._expected.get(task.assigned_to, 0) + task.size

    patch.setattr(ClusterState, "_unindex", without)


MUTATIONS = (
    Mutation("old attempts are accepted", _no_fence),
    Mutation("the source discards its data too early", _source_forgets),
    Mutation("a download resumes without its hand-off", _does_not_fetch),
    Mutation("aria2 starts before the hand-off has stopped", _stops_fetching_last),
    Mutation("every attempt restarts from zero", _always_restart),
    Mutation("complete files of earlier attempts are ignored", _ignores_late_results),
    Mutation("receipts are ignored", _ignores_receipts),
    Mutation("lost nodes keep their tasks", _never_releases),
    Mutation("a node that flaps loses its tasks in each gap", _forgets_gaps, first=150),
    Mutation("every download is taken over early", _never_waits),
    Mutation("tags are ignored", _assigns_to_any_node),
    Mutation("origin limits and holds are ignored", _ignores_origin_limits),
    Mutation("drained and lost nodes get tasks", _assigns_to_drained_nodes),
    Mutation("slots are ignored", _ignore_disk_space),
    Mutation("a full disk is ignored", _fills_the_disk),
    Mutation("a removed task stays", _removed_comes_back),
    Mutation("reservations are not released", _forgets_to_uncount),
)
