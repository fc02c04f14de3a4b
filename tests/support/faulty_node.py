"""A node with bugs: `python -m tests.support.faulty_node …`

Each step of `STEPS` raises for the task whose file has the step's name. Each service raises when it first runs. With
`HANG_S` in the environment it has no such bugs; then SIGUSR1 blocks its event loop, and SIGUSR2 keeps the GIL forever.
"""

import inspect
import os
import re
import signal
import time
from collections.abc import Callable
from typing import Any, get_args

import msgspec

from ariacluster.domain import task_validation
from ariacluster.domain.task import name_of
from ariacluster_node import main, node
from ariacluster_node.aria2 import gateway_jobs, linked_documents
from ariacluster_node.aria2.downloader import Aria2Downloader
from ariacluster_node.files import copy_placement
from ariacluster_node.files.fetch_and_verify import CopyFetcher
from ariacluster_node.files.proven_deletion import ProvenDeletion
from ariacluster_node.scheduler import decisions
from ariacluster_node.state.replica import Replica
from ariacluster_node.storage.finished_downloads import FinishedDownloads
from ariacluster_node.storage.publisher import Publisher
from ariacluster_node.system import lifecycle
from ariacluster_node.wiring import core as wiring
from ariacluster_node.worker import completion, reconcile, reuse
from ariacluster_node.worker.plan_execution import ActionRunner

ACTIONS: dict[str, Any] = {kind.__name__: kind for kind in get_args(reconcile.Action)}

STEPS: dict[str, tuple[Any, str, Callable[..., str]]] = {
    "schedule": (decisions, "choose", lambda task, *_: task.id),
    "validate": (task_validation, "check_before_download", lambda task_id, _: task_id),
    "plan": (reconcile, "_follow", lambda task, *_: task.id),
    "observe": (Aria2Downloader, "_folded", lambda _self, gid, _: gid),
    "split": (gateway_jobs, "addresses_to_split", lambda job, *_: job.gid),
    "verify": (linked_documents, "_check", lambda ended: ended.job.gid),
    "flush": (FinishedDownloads, "sync", lambda _self, request: request.task_id),
    "rename": (Publisher, "_run", lambda _self, manifest, *_: manifest.task),
    "transfer": (reuse.ContentSearch, "fetch", lambda _self, task, _: task.id),
    "copy": (CopyFetcher, "fetch", lambda _self, task, _: task.id),
    "place": (copy_placement, "plan", lambda task, *_: task.id),
    "delete": (ProvenDeletion, "delete", lambda _self, task_id, *_: task_id),
}
"""Work besides the actions: where it is done, and how to get the task's id from the arguments."""

SERVICES = {
    name: kind
    for name, kind in (vars(node) | vars(wiring)).items()
    if inspect.isclass(kind) and kind is not node.Node and inspect.iscoroutinefunction(getattr(kind, "run", None))
}

_names: dict[str, str] = {}


def _patch(owner: Any, name: str, call: Callable[..., Any]) -> None:
    """Replace a function with `call`, which gets the original first."""
    original = getattr(owner, name)
    setattr(owner, name, lambda *args, **options: call(original, *args, **options))


def _raise_for(task_id: str, step: str) -> None:
    if _names.get(task_id) == step:
        raise RuntimeError(f"bug in {step}")


def _break_step(step: str, owner: Any, name: str, task_of: Callable[..., str]) -> None:
    def call(original: Any, *args: Any, **options: Any) -> Any:
        _raise_for(task_of(*args), step)
        return original(*args, **options)

    _patch(owner, name, call)


def _break_service(name: str, kind: Any) -> None:
    original = kind.run

    async def run(self: Any) -> Any:
        if hasattr(kind, "has_failed"):
            return await original(self)
        kind.has_failed = True
        raise ExceptionGroup("in a task group", [RuntimeError(f"bug in {name}")])

    kind.run = run


def _remember_names(original: Any, replica: Replica, *args: Any) -> None:
    original(replica, *args)
    _names.update((task.id, name_of(task)) for task in replica.state.tasks.values())


def _plan_named_action(original: Any, me: str, tasks: Any, *args: Any, **options: Any) -> list[reconcile.Action]:
    """Plan the action whose name a task has, because some are rare."""
    kinds: dict[str, Any] = ACTIONS | {"transfer": reconcile.StartTransfer}
    actions = []
    for task in tasks:
        if kind := kinds.get(_names.get(task.id, "")):
            fields = {"task": task, "task_id": task.id, "gid": task.id}
            actions.append(kind(*map(fields.get, kind._fields)))
    return [*actions, *original(me, [task for task in tasks if _names.get(task.id) not in kinds], *args, **options)]


def _break_actions(original: Any, runner: ActionRunner, *args: Any, **options: Any) -> None:
    def broken(handler: Any) -> Any:
        async def handle(actions: list[reconcile.Action]) -> Any:
            for action in actions:
                _raise_for(reconcile.task_of(action), type(action).__name__)
            return await handler(actions)

        return handle

    original(runner, *args, **options)
    runner._handlers = {kind: broken(handler) for kind, handler in runner._handlers.items()}


def _unencodable_report(original: Any, task: Any, *args: Any) -> Any:
    command = original(task, *args)
    return msgspec.structs.replace(command, validator="\udcff") if _names.get(task.id) == "report" else command


def _add_bugs() -> None:
    _patch(Replica, "apply", _remember_names)
    _patch(reconcile, "plan", _plan_named_action)
    _patch(ActionRunner, "__init__", _break_actions)
    _patch(completion, "attempt_completed", _unencodable_report)
    for step, place in STEPS.items():
        _break_step(step, *place)
    for name, kind in SERVICES.items():
        _break_service(name, kind)


def _add_hangs(seconds: int) -> None:
    patched: Any = lifecycle
    patched.HANG_S, patched.WATCHDOG_INTERVAL_S = seconds, 0.2

    def block_forever(*_: object) -> None:
        time.sleep(3600)

    def backtrack_forever(*_: object) -> None:
        re.match("(a*)*b", "a" * 100)

    signal.signal(signal.SIGUSR1, block_forever)
    signal.signal(signal.SIGUSR2, backtrack_forever)


if __name__ == "__main__":
    if "HANG_S" in os.environ:
        _add_hangs(int(os.environ["HANG_S"]))
    else:
        _add_bugs()
    main.main()
