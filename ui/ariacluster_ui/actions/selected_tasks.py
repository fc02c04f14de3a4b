"""Actions from the list of downloads: on one row, on the selected rows, or on everything that matches the filter."""

from collections.abc import Awaitable, Callable
from typing import Any

from ariacluster.domain.task import TRANSITIONS
from ariacluster.protocol.task_resources import TaskResource
from ariacluster_ui.actions.confirm_and_undo import ManyTasks, Result, TaskActions
from ariacluster_ui.actions.pending_removals import PendingRemovals
from ariacluster_ui.actions.save_to import ask_for_many
from ariacluster_ui.actions.task_dialogs import TaskDialogs, edit_many, move_many
from ariacluster_ui.i18n import t
from ariacluster_ui.layout import Layout
from ariacluster_ui.presenters.allowed_actions import ACTIONS, matching_filter
from ariacluster_ui.presenters.tasks import node_of_view


class ListActions(TaskActions):
    """The list actions of one tab. They outlive the page, because removals are still pending when the user leaves it."""

    def __init__(self, layout: Layout) -> None:
        super().__init__(layout, on_change=self._refresh_latest_list)
        self.refresh_list: Callable[[], Awaitable[None]] | None = None
        """Loads the rows of the list again.

        Each `TasksPage` sets it when it opens, because these actions exist before the page and outlast it.
        """
        self._removals = PendingRemovals(layout, self)

    @property
    def removed_ids(self) -> frozenset[str]:
        """Tasks that the node still has, but the list must not show."""
        return self._removals.ids

    async def handle(self, event: dict[str, Any], view: dict[str, Any]) -> None:
        """`event`: an `action` with `ids`, or with `all` for everything that `view` matches."""
        name, ids = str(event.get("action")), [str(task_id) for task_id in event.get("ids") or []]
        action = ACTIONS.get(name)
        if action is None:
            return
        if event.get("all") and action.bulk:
            await self._run_on_all(name, view)
        elif not ids:
            return
        elif not action.bulk or (len(ids) == 1 and (action.form or name in ("cancel", "delete"))):
            await self._open_dialog(name, ids[0])
        elif action.form:
            self._open_form(name, ManyTasks.with_ids(ids), view)
        elif action.delayed:
            with self._layout.showing_errors():
                await self._removals.add(ids)
            await self.on_change()
        else:
            await self.run(name, ManyTasks.with_ids(ids))

    async def _refresh_latest_list(self) -> None:
        if self.refresh_list is not None:
            await self.refresh_list()

    async def _open_dialog(self, action: str, task_id: str) -> None:
        with self._layout.showing_errors():
            task: TaskResource = await self._layout.store.client.task(task_id)
            dialogs = TaskDialogs(self._layout, lambda: task, self.on_change)
            with self._layout.client.content:
                await dialogs.handle(action)

    async def _run_on_all(self, action: str, view: dict[str, Any]) -> None:
        matching = matching_filter(view, action)
        if matching is None:
            self._layout.toast(t(f"tasks.nothing.{action}"))
            return
        parts = [matching]
        with self._layout.showing_errors():
            if ACTIONS[action].final or ACTIONS[action].form:  # the dialog says how many there are
                parts = await self._layout.store.client.freeze_filter(matching, exclude=self.removed_ids)
            target = ManyTasks(parts, sum(len(part.ids) for part in parts), all_matching=True)
            if ACTIONS[action].form:
                self._open_form(action, target, view)
            else:
                await self.run(action, target)

    def _open_form(self, action: str, target: ManyTasks, view: dict[str, Any]) -> None:
        async def report(result: Result) -> None:
            if result.changed is not None:
                self._layout.toast(result.changed.done_text(action), tone="ok")
            elif not result.unchanged:
                self._layout.toast(t(f"tasks.nothing.{action}"))
            self.show_unchanged(result)
            await self.on_change()

        async def run(**values: Any) -> None:
            # A move of a finished download would take its files away, which "Save to" asks about.
            tasks = target.with_status(*sorted(TRANSITIONS["move"].sources)) if action == "move" else target
            await report(await tasks.run(self._layout.store, action, **values))

        with self._layout.client.content:
            if action == "save_to":
                ask_for_many(self._layout.store, target, report, node_of_view(view))
            elif action == "edit":
                edit_many(self._layout, target.number, run)
            else:
                move_many(self._layout, target.number, run)
