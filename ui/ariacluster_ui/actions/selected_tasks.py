"""Actions from the list of downloads: on one row, on the selected rows, or on everything that matches the filter."""

from collections.abc import Awaitable, Callable
from typing import Any

from ariacluster.domain.task import TRANSITIONS
from ariacluster.protocol.task_resources import TaskResource
from ariacluster_ui.actions.confirm_and_undo import ManyTasks, Result, TaskActions
from ariacluster_ui.actions.pending_removals import PendingRemovals
from ariacluster_ui.actions.remove_copy import ask_to_remove_copies
from ariacluster_ui.actions.save_to import ask_for_many
from ariacluster_ui.actions.task_dialogs import TaskDialogs, edit_many, move_many
from ariacluster_ui.i18n import t
from ariacluster_ui.layout import Layout
from ariacluster_ui.presenters.allowed_actions import ACTIONS, matching_filter
from ariacluster_ui.presenters.tasks import node_of_view


class ListActions(TaskActions):
    """The actions of the list of downloads in one tab.

    They outlast the list's page, because removals may still be pending when the user leaves it.
    """

    def __init__(self, layout: Layout) -> None:
        super().__init__(layout, on_change=self._refresh_latest_list)
        self.refresh_list: Callable[[], Awaitable[None]] | None = None
        """Loads the rows of the list again.

        Each `TasksPage` sets it when it opens, because these actions exist before the page and outlast it.
        """
        self._removals = PendingRemovals(layout, self)

    @property
    def removed_ids(self) -> frozenset[str]:
        """The ids of the tasks whose removal can still be undone. The node still has them, but the list must hide them."""
        return self._removals.ids

    async def handle(self, event: dict[str, Any], view: dict[str, Any]) -> None:
        """Run the `action` of an event of the list.

        It applies to the tasks with the event's `ids` or, if the event has `all`, to every task that matches the list's `view`.
        """
        name, ids = str(event.get("action")), [str(task_id) for task_id in event.get("ids") or []]
        action = ACTIONS.get(name)
        if action is None:
            return
        # The dialogs for a single download can show its name and its current values.
        has_own_dialog = len(ids) == 1 and (action.form or name in ("cancel", "delete"))
        if event.get("all") and action.bulk:
            await self._run_on_all(name, view)
        elif not ids:
            return
        elif not action.bulk or has_own_dialog:
            await self._open_dialog(name, ids[0], node_of_view(view))
        elif action.form:
            self._open_form(name, ManyTasks.with_ids(ids), view)
        elif action.delayed:
            await self._removals.add(ids)
            await self.on_change()
        else:
            await self.run(name, ManyTasks.with_ids(ids))

    async def _refresh_latest_list(self) -> None:
        if self.refresh_list is not None:
            await self.refresh_list()

    async def _open_dialog(self, action: str, task_id: str, node: str) -> None:
        """Run the action on a single task, as that task's own page does. `node` is the one by which the list is filtered."""
        task: TaskResource = await self._layout.store.client.task(task_id)
        dialogs = TaskDialogs(self._layout, lambda: task, self.on_change)
        with self._layout.client.content:
            await dialogs.handle(action, node=node)

    async def _run_on_all(self, action: str, view: dict[str, Any]) -> None:
        """Run the action on every task that matches the list's view, on all of its pages."""
        matching = matching_filter(view, action)
        if matching is None:
            self._layout.toast(t(f"tasks.nothing.{action}"))
            return
        parts = [matching]
        if ACTIONS[action].final or ACTIONS[action].form:
            # The dialog names the number of downloads, so fix now which ones they are.
            parts = await self._layout.store.client.freeze_filter(matching, exclude=self.removed_ids)
        target = ManyTasks(parts, sum(len(part.ids) for part in parts), all_matching=True)
        if ACTIONS[action].form:
            self._open_form(action, target, view)
        else:
            await self.run(action, target)

    def _open_form(self, action: str, target: ManyTasks, view: dict[str, Any]) -> None:
        """Open the dialog of `save_to`, `remove_copy`, `edit` or `move` for several downloads."""

        async def report(result: Result) -> None:
            if result.changed is not None:
                self._layout.toast(result.changed.done_text(action), tone="ok")
            elif not result.unchanged:
                self._layout.toast(t(f"tasks.nothing.{action}"))
            self.show_unchanged(result)
            await self.on_change()

        async def run(**values: Any) -> None:
            # Move only unfinished downloads. Moving a finished one deletes its files on the old node, so "Save to" asks first.
            tasks = target.with_status(*sorted(TRANSITIONS["move"].sources)) if action == "move" else target
            await report(await tasks.run(self._layout.store, action, **values))

        with self._layout.client.content:
            if action == "save_to":
                ask_for_many(self._layout.store, target, report, node_of_view(view))
            elif action == "remove_copy":
                ask_to_remove_copies(self._layout.store, target, node_of_view(view), report)
            elif action == "edit":
                edit_many(self._layout, target.number, run)
            else:
                move_many(self._layout, target.number, run)
