"""Parsing of transcript commands, and formatting of their output."""

import errno
import re
import shlex
from collections.abc import Collection, Iterator

from ariacluster.domain.error_codes import NO_CONNECTION
from ariacluster.domain.task import Task, TaskState
from ariacluster.messages import to_text
from ariacluster.units import format_size, format_wait
from ariacluster_node.aria2.interface import Download
from ariacluster_node.gateway.errors import host_error, status_error
from ariacluster_node.gateway.origin_session import name_of_server
from ariacluster_node.state.cluster_state import Change
from ariacluster_node.state.commands import Refusal
from ariacluster_node.worker.reconcile import (
    Action,
    AddDownload,
    DeleteStaging,
    FollowDocument,
    PublishFiles,
    RemoveDownload,
    ReportCompleted,
    ReportFailed,
    ReportResult,
    ReportStarted,
    ReportTransferred,
    StartTransfer,
    StopTransfer,
)
from tests.support.models.node import NodeModel

SIZES = {"MB": 10**6, "GB": 10**9, "TB": 10**12}
TIMES = {"s": 1, "min": 60, "h": 3600, "d": 86_400}

Words = list[str]
Named = dict[str, str]


# -- parsing ------------------------------------------------------------------------------------------------------


def parse(line: str) -> tuple[Words, Named]:
    words, named = [], {}
    for part in shlex.split(line):
        if match := re.fullmatch(r"([a-z_-]+)=(.*)", part, re.DOTALL):
            named[match[1]] = match[2]
        else:
            words.append(part)
    return words, named


def pairs(text: str) -> dict[str, str]:
    return dict(pair.split("=", 1) for pair in text.split(",")) if text else {}


def size(text: str) -> int:
    return int(float(text[:-2]) * SIZES[text[-2:]])


def time(text: str) -> int:
    """Milliseconds."""
    match = re.fullmatch(r"([0-9.]+)([a-z]+)", text)
    assert match, text
    return int(float(match[1]) * TIMES[match[2]] * 1000)


def download(task: str, status: str, named: Named, link: str) -> Download:
    """Build a download. `status=` and `errno=` are errors of the gateway, `code=` and `message=` those of aria2."""
    error, retry_after = None, time(named.get("retry-after", "0s"))
    if "status" in named:
        error = status_error(int(named["status"]), name_of_server(link), retry_after)
    elif "errno" in named:
        error = host_error(NO_CONNECTION, name_of_server(link), OSError(getattr(errno, named["errno"]), ""))
    return Download(
        gid=task,
        status=status,
        completed=size(named.get("size", "700MB")),
        error_code=error.code if error else int(named.get("code", "0")),
        error_message=error.message if error else named.get("message", ""),
        error_kind=error.kind if error else None,
        retry_after=retry_after,
    )


# -- output -------------------------------------------------------------------------------------------------------


def answer(outcome: Refusal | None) -> str:
    return f"refused ({outcome.code}): {to_text(outcome.detail)}" if outcome else "ok"


def format_changes(changes: tuple[Change, ...], now: int) -> list[str]:
    return [changed(change, now) for change in changes]


def changed(change: Change, now: int) -> str:
    before, after = change
    if after is None:
        assert before is not None
        return f"{before.id}: {before.state} → gone"
    if before is not None and (before.state, before.attempt) == (after.state, after.attempt):
        return f"{after.id}: {format_update(before, after, now)}"
    step = f"{before.state} → {format_state(after)}" if before else format_state(after)
    if after.connections and after.assigned_to:
        step += f", {after.connections} connections"
    if after.not_before > now:
        step += f", next try in {(after.not_before - now) / 1000:g} s"
    if after.reason and (before is None or before.reason != after.reason):
        step += f" — {to_text(after.reason)}"
    return f"{after.id}: {step}"


def format_update(before: Task, after: Task, now: int) -> str:
    """Describe the changes to a task whose state is unchanged."""
    changes = []
    if after.size != before.size:
        changes.append(format_size(after.size))
    if after.data_node != before.data_node:
        changes.append(f"its bytes are on {after.data_node}")
    if after.spec.urls != before.spec.urls:
        changes.append(f"from {', '.join(after.spec.urls)}")
    if after.not_before != before.not_before:
        changes.append(
            f"waits for {format_wait((after.not_before - now) / 1000)}"
            if after.not_before > now
            else "no longer delayed"
        )
    return "; ".join(changes) or "as before"


def format_state(row: Task) -> str:
    if row.assigned_to:
        where = f"{row.state} on {row.node}, attempt {row.attempt}"
        return f"{where}, bytes to come from {row.holder}" if row.holder else where
    if row.state is TaskState.COMPLETED and row.result:
        files = ", ".join(entry.path for entry in row.result.files)
        return f"{row.state} on {row.node}, {format_size(row.result.total_bytes)}: {files}"
    return f"{row.state}, bytes on {row.data_node}" if row.data_node else str(row.state)


def step(action: Action, node: NodeModel, emptied: Collection[str] = ()) -> str:
    """Describe a worker action. `emptied`: tasks whose folder was just removed."""
    match action:
        case AddDownload(task, fresh):
            there = task.id in node.staged
            again = fresh and (there or task.id in emptied)
            how = "from scratch" if again else "resuming" if there else "new"
            return f"add {task.id} to aria2, {how}"
        case RemoveDownload(gid):
            return f"drop {gid} from aria2"
        case StartTransfer(task):
            return f"fetch what {task.holder} has of {task.id}"
        case StopTransfer(task_id):
            return f"stop fetching {task_id}"
        case ReportTransferred(task):
            return f"report that the bytes of {task.id} are here"
        case ReportStarted(task):
            return f"report that {task.id} began"
        case FollowDocument(task):
            return f"follow the document of {task.id}"
        case ReportResult(task):
            return f"report that {task.id} is complete without files"
        case PublishFiles(task):
            return f"publish {task.id}"
        case ReportCompleted(task, receipt):
            return f"report that {task.id} is complete, by the receipt of attempt {receipt.attempt}"
        case ReportFailed(task, download):
            return f"report that {task.id} failed with aria2's code {download.error_code}"
        case DeleteStaging(task_id):
            return f"discard the folder of {task_id}"


def holds(node: NodeModel) -> Iterator[str]:
    yield f"aria2: {', '.join(f'{gid} ({d.status})' for gid, d in sorted(node.downloads.items())) or 'empty'}"
    folders = (
        f"{task} (receipt of attempt {f.receipt.attempt})" if f.receipt else task for task, f in node.staged.items()
    )
    yield f"folders: {', '.join(folders) or 'none'}"
    yield f"published: {', '.join(sorted(node.published)) or 'nothing'}"
