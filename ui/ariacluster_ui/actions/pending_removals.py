"""Removals that the user can still undo. They are sent to the node only after some seconds, because it can't restore a task."""

import asyncio
from collections.abc import Sequence

from nicegui import background_tasks

from ariacluster_ui.actions.confirm_and_undo import ManyTasks, TaskActions
from ariacluster_ui.i18n import t
from ariacluster_ui.layout import Layout

DELAY_S = 7.0
"""How long a removal waits before it is sent to the node."""

UNDO_S = 6.0
"""How long the Undo button is shown. This is shorter than `DELAY_S`, so that a click never comes too late."""


class Removal:
    """One removal of tasks from the list, which waits for `DELAY_S` so that the user can undo it."""

    def __init__(self, ids: Sequence[str], visitor: str) -> None:
        self.ids = ids
        self.visitor = visitor
        """The IP address of the browser. By it, a reloaded tab finds its removals again."""
        self.undone: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        """Becomes true if the user undoes the removal, and false once it is too late for that."""
        self.finished = asyncio.Event()
        """Set when the removal has been undone, or the request to the node has ended."""
        self._timer = asyncio.get_running_loop().call_later(DELAY_S, self.confirm)

    def postpone(self) -> None:
        """Start the time for an undo again."""
        self._timer.cancel()
        self._timer = asyncio.get_running_loop().call_later(DELAY_S, self.confirm)

    def confirm(self) -> None:
        """End the time for an undo, so that the removal is sent to the node, unless it was undone."""
        if not self.undone.done():
            self.undone.set_result(False)


_removals_of_all_tabs: set[Removal] = set()


async def finish_removals() -> None:
    """Send the removals of all tabs to the node now, and wait for it.

    Call this when the web app stops, and before downloads are added: the node would refuse a link as a duplicate if its
    download is still about to be removed.
    """
    removals = [*_removals_of_all_tabs]
    for removal in removals:
        removal.confirm()
    for removal in removals:
        await removal.finished.wait()


class PendingRemovals:
    """The removals that the user of one tab can still undo, including those from before the tab was reloaded."""

    def __init__(self, layout: Layout, actions: TaskActions) -> None:
        self._layout = layout
        self._actions = actions
        self._pending: set[Removal] = set()
        self._visitor = layout.client.ip or ""
        for removal in _removals_of_all_tabs:
            if removal.visitor == self._visitor and not removal.undone.done():
                layout.client.on_connect(removal.postpone)
                removal.postpone()
                self._show(removal)

    @property
    def ids(self) -> frozenset[str]:
        """The ids of the tasks that are about to be removed, which the list must hide."""
        return frozenset(task_id for removal in self._pending for task_id in removal.ids)

    async def add(self, ids: Sequence[str]) -> None:
        """Remove the tasks after `DELAY_S`, and show a toast with Undo meanwhile.

        Raises an `AriaClusterError` at once if the node would refuse the removal, for example without a majority.
        """
        await ManyTasks.with_ids(ids).run(self._layout.store, "remove", dry_run=True)
        removal = Removal(ids, self._visitor)
        _removals_of_all_tabs.add(removal)
        background_tasks.create(self._send(removal), name="remove downloads")
        self._show(removal)

    def _show(self, removal: Removal) -> None:
        """Hide the removal's tasks in this tab, and show its toast with Undo."""

        async def undo() -> None:
            if removal.undone.done():
                self._layout.toast(t("tasks.too_late"), tone="error")
            else:
                removal.undone.set_result(True)

        async def refresh_afterwards() -> None:
            await removal.finished.wait()
            self._pending.remove(removal)
            self._layout.dismiss_toast(toast_id)
            await self._actions.on_change()

        self._pending.add(removal)
        background_tasks.create(refresh_afterwards(), name="remove downloads")
        toast_id = self._layout.toast(t("tasks.done.remove", n=len(removal.ids)), undo=undo, seconds=UNDO_S)

    async def _send(self, removal: Removal) -> None:
        """Wait until the time for an undo is over, and then have the node remove the tasks, unless the user has undone that."""
        try:
            if not await removal.undone:
                with self._layout.showing_errors(t("tasks.not_removed", n=len(removal.ids))):
                    self._actions.show_unchanged(
                        await ManyTasks.with_ids(removal.ids).run(self._layout.store, "remove")
                    )
        finally:
            _removals_of_all_tabs.remove(removal)
            removal.finished.set()
