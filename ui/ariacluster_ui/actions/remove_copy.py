"""The dialogs that delete one node's copy of one or many downloads, and keep the other copies."""

from collections.abc import Awaitable, Callable
from typing import Any

from ariacluster.protocol.cluster_resources import NodeResource
from ariacluster.protocol.task_resources import TaskResource
from ariacluster_ui.actions.confirm_and_undo import ManyTasks, Result
from ariacluster_ui.form_dialog import open_dialog
from ariacluster_ui.i18n import t
from ariacluster_ui.layout import Layout
from ariacluster_ui.store import Store


def ask_to_remove_copy(layout: Layout, task: TaskResource, ref: str, on_change: Callable[[], Awaitable[None]]) -> None:
    """Open the dialog that removes a download's copy from the node with the id or name `ref`."""
    store = layout.store
    if (node := _find(store, ref)) is None:
        return
    sharing = {other.id for other in _sharing_folder(store, node)}
    others = [place.node.name for place in task.locations if not place.temporary and place.node.id not in sharing]
    if not others:
        open_dialog(t("file_error.last_copy", name=task.name), t("copies.remove.last"))
        return

    async def submit(_: dict[str, Any]) -> None:
        await store.client.remove_copy(task.id, node.id)
        layout.toast(t("task.done.remove_copy", name=task.name, node=node.name))
        await on_change()

    sentences = [t("copies.remove.text", node=node.name, others=others)]
    if task.copies == "all":
        sentences.append(t("copies.remove.all", node=node.name))
    elif task.copies not in (None, 1):
        sentences.append(t("copies.remove.number", n=task.copies))
    _ask(store, node, t("copies.remove.title", name=task.name, node=node.name), sentences, submit)


def ask_to_remove_copies(
    store: Store, tasks: ManyTasks, ref: str, on_done: Callable[[Result], Awaitable[None]]
) -> None:
    """Open the dialog that removes the copies of several downloads from the node with the id or name `ref`."""
    if (node := _find(store, ref)) is None:
        return

    async def submit(_: dict[str, Any]) -> None:
        await on_done(await tasks.run(store, "remove_copy", node=node.id))

    heading = t("copies.remove.many.title", n=tasks.number, node=node.name)
    _ask(store, node, heading, [t("copies.remove.many.text", node=node.name)], submit)


def _ask(
    store: Store,
    node: NodeResource,
    heading: str,
    sentences: list[str],
    submit: Callable[[dict[str, Any]], Awaitable[None]],
) -> None:
    sharing = [other.name for other in _sharing_folder(store, node)]
    warnings = [t("copies.remove.shared", nodes=sharing)] if len(sharing) > 1 else []
    action = t("task.do.remove_copy", node=node.name)
    open_dialog(heading, " ".join(sentences), action=action, submit=submit, danger=True, warnings=warnings)


def _find(store: Store, ref: str) -> NodeResource | None:
    return store.nodes.get(ref) or next((node for node in store.nodes.values() if node.name == ref), None)


def _sharing_folder(store: Store, node: NodeResource) -> list[NodeResource]:
    """Return the nodes that have the download folder of `node`, including itself."""
    return [other for other in store.nodes.values() if other.folder_id == node.folder_id]
