"""Formats events for the timeline."""

from ariacluster_node.state.commands import Assign, Command, Complete, Move, Outcome, Submit
from ariacluster_node.worker.reconcile import (
    Action,
    AddDownload,
    DeleteStaging,
    RemoveDownload,
    ReportFailed,
    StopTransfer,
)


def describe_command(by: str, command: Command, outcome: Outcome) -> str:
    refused = f" — refused: {outcome.detail}" if outcome is not None else ""
    match command:
        case Assign() | Move():
            bytes_too = ", with its bytes" if command.transfer else ""
            what = f"{command.task} to {command.node} (attempt {command.attempt}{bytes_too}): {command.reason}"
        case Complete():
            what = f"{command.task} (attempt {command.attempt})"
        case Submit():
            what = command.task
        case _:
            what = ", ".join(str(getattr(command, name)) for name in command.__struct_fields__)
    return f"{by} proposes: {type(command).__name__} {what}{refused}"


def describe_action(action: Action) -> str:
    match action:
        case AddDownload(task, fresh):
            return f"adds {task.id} (attempt {task.attempt}{', from scratch' if fresh else ''})"
        case DeleteStaging(task_id):
            return f"discards the folder of {task_id}"
        case RemoveDownload(task_id) | StopTransfer(task_id):
            return f"{type(action).__name__} {task_id}"
        case ReportFailed(task, download):
            return f"reports that {task.id} failed: {download.error_code}"
    return f"{type(action).__name__} {action.task.id} (attempt {action.task.attempt})"
