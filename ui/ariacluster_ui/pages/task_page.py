"""`/downloads/{id}`: progress, pieces, files, links, failures and history of one download."""

from collections.abc import Callable
from contextlib import suppress
from typing import Any

import msgspec
from nicegui import ui

from ariacluster.domain.errors import AriaClusterError, NotFound
from ariacluster.domain.event_kinds import Kind
from ariacluster.protocol.task_resources import LiveResource, TaskResource
from ariacluster_ui.actions.task_dialogs import TaskDialogs
from ariacluster_ui.components import EmptyState, TaskDetail
from ariacluster_ui.form_dialog import files_field
from ariacluster_ui.i18n import t, translate
from ariacluster_ui.layout import Layout
from ariacluster_ui.pages.group_files import GroupFiles
from ariacluster_ui.presenters.activity import event_row
from ariacluster_ui.presenters.allowed_actions import ACTIONS
from ariacluster_ui.presenters.tasks import detail_row, file_list_warnings, live_row
from ariacluster_ui.store import LatestTasks

REFRESH_S = 2.0
"""How often the page updates the download's history, pieces, servers and files."""

MAX_HISTORY = 100
"""The most history entries that the page of a download shows."""


def routes(layout: Layout) -> dict[str, Callable[..., Any]]:
    """Return the function that builds the page of a download, by its path."""

    def page(ref: str) -> None:
        TaskPage(layout, ref)

    return {"/downloads/{ref}": page}


class TaskPage:
    """The page of one download in one tab."""

    def __init__(self, layout: Layout, ref: str) -> None:
        self._layout = layout
        self._ref = ref
        self._tasks = LatestTasks(layout.store)
        self._sent: str | None = None
        """The last JSON message that `_changes` has returned, kept so that an unchanged task is not sent twice."""
        self._history_version: object = None
        """The latest history entry that may concern this task, as of the last time that its history was sent."""
        self._published: list[tuple[str, int]] = []
        """The path and size of each finished file in the download folder."""
        self._search = ""
        """The text for which the user searches the download's files."""
        self._details_version: object = None
        """The task's status, options and files when its details were last requested.

        The details of a task that is not running are requested again only if these change.
        """
        self._live = LiveResource(id=ref, running=False)
        """The latest details from the task's node: pieces, files, servers and peers."""
        known = layout.store.tasks.get(ref)
        if known is not None:
            self._tasks.replace([known])
        title = known.name if known else t("task.title")
        self._header = layout.start_page(title, back="/downloads", back_text=t("nav.tasks"))
        self._dialogs = TaskDialogs(layout, lambda: self._task, on_change=self._show_change)
        self._group_files = GroupFiles(layout)
        self._detail = TaskDetail(icons={name: action.icon for name, action in ACTIONS.items()})
        self._detail.on_query("ready", lambda _: self._send_all())
        self._detail.on_query("find", self._find_files)
        self._detail.on_query("files", self._change_file_view)
        self._detail.on_action("action", self._run_action)
        self._detail.on_action("choose", lambda _: self._dialogs.choose_files(self._live))
        self._detail.on_action("start", lambda values: self._dialogs.start_with_files(self._live, values))
        self._placeholder = ui.element("div")
        ui.timer(0, self._load, once=True)
        ui.timer(REFRESH_S, self._refresh)

    @property
    def _task(self) -> TaskResource | None:
        return next(iter(self._tasks.current().values()), None)

    async def _load(self) -> None:
        """Read the task for the first time and begin to watch it, or show that it doesn't exist."""
        try:
            task = await self._read()
        except NotFound:
            self._detail.delete()
            with self._placeholder.classes("ac-card"):
                heading, text, action = t("task.not_found"), t("task.not_found_text"), t("task.all")
                EmptyState(icon="file-down", heading=heading, text=text, action=action, to="/downloads")
            return
        except AriaClusterError as error:
            self._layout.toast(translate(error.message), tone="error")
            return
        self._header.props["title"] = task.name
        await self._layout.watch_tasks([task.id])
        self._layout.tab.page_message = self._changes
        await self._refresh()

    async def _read(self) -> TaskResource:
        task = await self._layout.store.client.task(self._ref)
        self._tasks.replace([task])
        return task

    async def _run_action(self, event: dict[str, Any]) -> None:
        action, node = str(event.get("action")), str(event.get("node", ""))
        await self._dialogs.handle(action, file=int(event.get("file", 0)), node=node)

    async def _change_file_view(self, event: dict[str, Any]) -> None:
        if (task := self._task) is not None:
            await self._group_files.show(task, event)

    def _find_files(self, event: dict[str, Any]) -> None:
        self._search = str(event.get("text"))
        self._layout.send({"type": "task_live", "row": live_row(self._live, self._published, self._search)})

    async def _show_change(self) -> None:
        """Read the task again after an action, so that the result shows at once instead of with the next events."""
        if self._detail.is_deleted:
            return
        with suppress(AriaClusterError):  # The page's frame already shows if the node is unreachable.
            try:
                await self._read()
            except NotFound:
                ui.navigate.to("/downloads")
            else:
                self._send_task()
                await self._refresh()

    def _changes(self) -> str | None:
        """Return a JSON message with the task if it has changed, or None. The publisher calls this once per second."""
        if self._detail.is_deleted or (task := self._task) is None:
            return None
        message = msgspec.json.encode({"type": "task", "row": detail_row(task)}).decode()
        if message == self._sent:
            return None
        self._sent = message
        if self._header.props["title"] != task.name:
            self._header.props["title"] = task.name
        return message

    def _send_task(self) -> None:
        if (task := self._task) is not None and not self._detail.is_deleted:
            self._layout.send({"type": "task", "row": detail_row(task)})

    async def _send_all(self) -> None:
        """Send everything again when the Vue component is ready, because it has missed any earlier messages."""
        self._sent, self._details_version, self._history_version = None, None, None
        self._send_task()
        await self._refresh()

    async def _refresh(self) -> None:
        task = self._task
        if task is None or self._detail.is_deleted or not self._layout.tab.is_active:
            return
        with suppress(AriaClusterError):  # The page's frame already shows if the node is unreachable.
            try:
                await self._send_history(task)
                if task.group:
                    await self._group_files.refresh(task)
                else:
                    await self._send_details(task)
            except NotFound:
                self._layout.send({"type": "task_removed"})

    async def _send_details(self, task: TaskResource) -> None:
        """Send the browser the task's pieces, files, servers and peers, if they may have changed."""
        runs = task.status == "downloading" or task.seeding == "active"
        version = (task.status, task.seeding, task.dir, task.options, task.file_choice, task.files)
        if not runs and version == self._details_version:
            return
        live = self._live = await self._layout.store.client.task_details(task.id)
        if version != self._details_version:
            # This request also makes the node check that the files are still there.
            published = (await self._layout.store.client.files(task.id)).files if task.result else []
            self._published = [(file.path, file.length) for file in published]
        self._details_version = version
        row = live_row(live, self._published, self._search)
        if task.file_choice == "ready" and live.files:
            row["choice"] = {**files_field("files", live.files), "warnings": file_list_warnings(live)}
        self._layout.send({"type": "task_live", "row": row})

    async def _send_history(self, task: TaskResource) -> None:
        """Send the browser the task's history, if the cluster's history has a new entry that may concern it."""
        store = self._layout.store
        # An entry about several tasks doesn't name them all, so it may concern this one.
        known = (*store.history, *store.provisional)
        version = [entry for entry in known if entry.task == task.id or entry.count > 1][-1:]
        if version == self._history_version:
            return
        entries = await self._layout.store.client.history(task=task.id, limit=MAX_HISTORY)
        self._history_version = version
        # Leave out assignments: they only explain the scheduler's choice, and the start that follows names the node, too.
        rows = [event_row(entry) for entry in entries if entry.kind != Kind.TASK_ASSIGNED]
        self._layout.send({"type": "task_history", "rows": rows})
