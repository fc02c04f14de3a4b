"""`rm --from`: delete the copy on one node, and keep the others."""

import asyncio
from collections.abc import Iterable, Mapping

from rich.text import Text

from ariacluster.cli.exit_codes import ExitCode
from ariacluster.cli.output import Output
from ariacluster.cli.safe_text import plain
from ariacluster.cli.task_options import node_on_this_machine
from ariacluster.cli.task_selection import Selection, for_each, select
from ariacluster.cli.typer_setup import Invocation
from ariacluster.client.client import NodeClient
from ariacluster.domain.event_kinds import Kind
from ariacluster.domain.task_spec import HERE
from ariacluster.messages import message, to_text
from ariacluster.protocol.cluster_resources import NodeResource
from ariacluster.protocol.task_resources import LocationResource, TaskResource

POLL_INTERVAL_S = 0.5


async def remove_copies(invocation: Invocation, selection: Selection, source: str, yes: bool) -> int:
    """Remove the copies of the selected tasks from the node `source`, and wait until they are deleted or held up.

    The exit code is 0 only if all of them are deleted, because a script may count on the space.
    """
    output = invocation.output
    async with invocation.client() as client:
        node = await client.node(await node_on_this_machine(client, "--from") if source == HERE else source)
        targets = await select(
            output,
            client,
            selection,
            applies=lambda task: task.result and _copy_on(task, node),
            needs_files=True,
            question=f"Remove the copies of {{}} from {node.name}? Those on other nodes stay.",
            yes=yes,
        )

        async def release(ref: str) -> TaskResource:
            before = await client.task(ref)
            task = await client.remove_copy(before.id, node.id)
            if task.copies == "all":
                output.note(f"{task.name} keeps `--copies all`, which leaves out {node.name} from now on.")
            elif task.copies != before.copies:
                output.note(f"{task.name} now has `--copies {task.copies}` instead of {before.copies}.")
            return task

        newest_event = max((event.seq for event in await client.history(limit=1)), default=0)
        released, code = await for_each(output, targets, release)
        sharing = [other for other in await client.nodes() if other.folder_id == node.folder_id]
        if released and len(sharing) > 1:
            output.note(to_text(message("copies.remove.shared", nodes=[other.name for other in sharing])))
        tasks = await _wait(output, client, node, {task.id: task for task in released})
        kept = await _kept_files(client, sharing, newest_event)
    for sentence in kept:
        output.say(sentence)
    if not output.for_people:
        output.document(tasks)
    has_files_left = kept or any(_copy_on(task, node) for task in tasks)
    return code or (ExitCode.FAILED if has_files_left else ExitCode.DONE)


async def _wait(
    output: Output, client: NodeClient, node: NodeResource, pending: Mapping[str, TaskResource]
) -> list[TaskResource]:
    """Print the outcome for each task as soon as its copy is deleted or held up, and return the tasks as they are then."""
    results = []
    if any(_is_being_deleted(task, node) for task in pending.values()):
        output.note(f"{node.name} deletes the files once another copy has been checked. Ctrl-C only stops waiting.")
    while True:
        for task in pending.values():
            if not _is_being_deleted(task, node):
                results.append(task)
                if output.for_people:
                    output.sentence(Text(plain(_outcome(task, node))))
        left = [task for task in pending.values() if _is_being_deleted(task, node)]
        if not left:
            return results
        await asyncio.sleep(POLL_INTERVAL_S)
        pending = await client.tasks_by_id(task.id for task in left)
        for task in left:
            if task.id not in pending:
                results.append(task)
                output.note(f"{task.name} was removed from the list meanwhile. Its files may still be on {node.name}.")


def _outcome(task: TaskResource, node: NodeResource) -> str:
    if copy := _copy_on(task, node):
        reason = copy.reason if copy.temporary else "Somebody has asked for it there again."
        return f"{task.name} is still on {node.name}. {reason}"
    others = ", ".join(place.node.name for place in task.locations if not place.temporary)
    return f"Removed {task.name} from {node.name}. It stays on {others}."


async def _kept_files(client: NodeClient, nodes: Iterable[NodeResource], after: int) -> list[str]:
    """Return the texts of the events after the number `after` in which these nodes say that they have kept changed files."""
    events = [event for node in nodes for event in await client.history(node=node.id, kinds=[Kind.FILES_KEPT])]
    return [event.text for event in events if event.seq > after]


def _copy_on(task: TaskResource, node: NodeResource) -> LocationResource | None:
    return next((place for place in (*task.locations, *task.damaged, *task.partial) if place.node.id == node.id), None)


def _is_being_deleted(task: TaskResource, node: NodeResource) -> bool:
    copy = _copy_on(task, node)
    return copy is not None and copy.temporary and not copy.deletion_waits
