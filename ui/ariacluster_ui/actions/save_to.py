"""The dialog "Save to" for one or many downloads. It copies or moves finished files, and changes where unfinished ones go."""

from collections.abc import Awaitable, Callable
from typing import Any

import msgspec

from ariacluster.client.client import NodeClient
from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.task import UNFINISHED_STATES
from ariacluster.protocol.cluster_resources import NodeResource
from ariacluster.protocol.requests import TaskPatch
from ariacluster.protocol.task_resources import TaskResource
from ariacluster_ui.actions.confirm_and_undo import ManyTasks, Result, Target
from ariacluster_ui.form_dialog import Field, open_dialog, radio_field, save_to_field, select_field
from ariacluster_ui.i18n import t
from ariacluster_ui.store import Store

KEEP = "keep"
"""The choice that keeps the existing files, so that they are copied to the new node."""

REMOVE = "remove"
"""The choice that moves the files. The dialog for one download instead offers the id of each node that has them."""


def ask_for_one(store: Store, task: TaskResource, on_saved: Callable[[], Awaitable[None]]) -> None:
    """Open the dialog "Save to" for one download. `on_saved` is awaited if the user has changed anything."""

    async def submit(values: dict[str, Any]) -> None:
        if await _save_one(store.client, task, values):
            await on_saved()

    if task.status == "completed":
        fields = _fields_for_finished(task)
    elif task.group:
        # Show the nodes that keep the folder now. `deliver_to` may name a node from which the folder has since been moved.
        fields = [save_to_field("", t("save_to.unchanged", nodes=[node.name for node in task.group.keepers]))]
    else:
        fields = [save_to_field(task.deliver_to or "")]
    node_count = len(_storing_nodes(store))
    if node_count > 1 or task.copies:
        fields.append(_copies_field(node_count, str(task.copies or "")))
    open_dialog(t("save_to.title", name=task.name), action=t("save"), submit=submit, fields=fields)


def _storing_nodes(store: Store) -> list[NodeResource]:
    """Return the nodes that are offered as targets: all but those that were started drained, which take no files."""
    return [node for node in store.nodes.values() if not node.drained_at_start]


def _fields_for_finished(task: TaskResource) -> list[Field]:
    """Return the fields for a completed download: the node that gets the files, and whether an existing copy is deleted."""
    holders = {place.node.id: place.node.name for place in task.locations}
    names = list(holders.values())
    options = [(KEEP, t("save_to.keep", nodes=names), t("sync.all_keep") if task.is_synced else "")]
    options += [(node, t("save_to.remove", node=name), t("save_to.remove_help")) for node, name in holders.items()]
    return [
        save_to_field("", t("save_to.unchanged", nodes=names), nodes_only=True),
        {**radio_field("present", t("save_to.present"), KEEP, options), "needs": "deliver_to"},
    ]


def _copies_field(node_count: int, copies: str) -> Field:
    """Return the drop-down list for the number of nodes that keep the files. `copies` is the current choice."""
    options = {"": t("save_to.any_copies")} | {str(number): str(number) for number in range(1, node_count + 1)}
    options["all"] = t("save_to.all")
    options.setdefault(copies, copies)
    return {**select_field("copies", t("add.copies"), copies, options), "help": t("add.copies.help")}


async def _save_one(client: NodeClient, task: TaskResource, values: dict[str, Any]) -> bool:
    """Send the values of the dialog for one download to the node. Return whether they have changed anything."""
    target, present = str(values.get("deliver_to", "")), str(values.get("present", KEEP))
    changes: dict[str, Any] = {}
    copies = str(values.get("copies", ""))
    if copies != str(task.copies or ""):
        changes["copies"] = _parse_copies(copies)
    is_transfer = task.status == "completed" and bool(target)
    shown_target = "" if task.group else task.deliver_to or ""
    if task.status != "completed" and target != shown_target:
        changes["deliver_to"] = target or None
    if changes:
        await client.edit(task.id, msgspec.structs.replace(TaskPatch(), **changes))
    if is_transfer and present == KEEP:
        await client.copy(task.id, target)
    elif is_transfer:
        await client.move(task.id, target, source=present)
    return is_transfer or bool(changes)


def _parse_copies(text: str) -> int | str | None:
    """Turn the choice of copies into the API's value: a number, "all", or None for the default."""
    return int(text) if text.isdecimal() else text or None


async def keep_here(client: NodeClient, task: TaskResource) -> None:
    """Complete a download on the node that has its files, instead of waiting for their delivery."""
    # A folder must have a target, so it gets this node. A single file simply loses its target.
    target = task.locations[0].node.id if task.group and task.locations else None
    await client.edit(task.id, TaskPatch(deliver_to=target))


def ask_for_many(
    store: Store, tasks: ManyTasks, on_saved: Callable[[Result], Awaitable[None]], source: str = ""
) -> None:
    """Open the dialog "Save to" for several downloads.

    `source` is the node by which the list is filtered, if any. Then only finished downloads on that node are copied or moved.
    """

    async def submit(values: dict[str, Any]) -> None:
        if not (target := str(values.get("deliver_to", ""))):
            raise InvalidInput("save_to.missing", field="deliver_to")
        action = "move" if values.get("present") == REMOVE else "copy"
        # Handle the completed downloads first. The edit below may complete others, which must not be copied as well.
        finished = await tasks.with_status("completed").on_node(source).run(store, action, node=target)
        # Leave out the downloads just handled: a folder counts as unfinished while it is copied, and would be edited, too.
        others = ManyTasks.with_ids(sorted(set(_ids_of(tasks)) - set(_ids_of(finished.changed))))
        unfinished = await others.with_status(*UNFINISHED_STATES).run(
            store, "edit", changes=TaskPatch(deliver_to=target)
        )
        await on_saved(_combined(finished, unfinished))

    remove_label = t("save_to.many.remove_from", node=source) if source else t("save_to.many.remove")
    options = [(KEEP, t("save_to.many.keep"), ""), (REMOVE, remove_label, t("save_to.many.remove_help"))]
    fields = [
        save_to_field("", t("save_to.choose"), nodes_only=True),
        radio_field("present", t("save_to.many.present"), KEEP, options),
    ]
    open_dialog(t("save_to.many.title", n=tasks.number), action=t("save"), submit=submit, fields=fields)


def _ids_of(tasks: Target | None) -> list[str]:
    return [task_id for part in tasks.filters for task_id in part.ids] if isinstance(tasks, ManyTasks) else []


def _combined(first: Result, second: Result) -> Result:
    ids = _ids_of(first.changed) + _ids_of(second.changed)
    unchanged = first.unchanged + second.unchanged
    return Result(ManyTasks.with_ids(ids) if ids else None, unchanged, first.reason or second.reason)
