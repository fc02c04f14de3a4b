"""`/downloads`: the list of all downloads. Its filters, sort order and page number, together its view, are in the URL."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from html import escape
from typing import Any

import msgspec
from nicegui import ui

from ariacluster.domain.errors import AriaClusterError
from ariacluster.protocol.cluster_resources import StatusResource
from ariacluster.protocol.task_resources import TaskResource
from ariacluster_ui.actions.selected_tasks import ListActions
from ariacluster_ui.components import TaskList
from ariacluster_ui.i18n import t, translate
from ariacluster_ui.layout import Layout
from ariacluster_ui.presenters.allowed_actions import ACTIONS, LIST_ACTIONS
from ariacluster_ui.presenters.tasks import (
    DEFAULT_SORTS,
    LIST_TABS,
    PAGE_SIZE,
    STATUS_ICONS,
    changed_rows,
    list_query,
    list_row,
    short_row,
)
from ariacluster_ui.store import LatestTasks

REFRESH_S = 2.0
"""How often to check which downloads belong on the page. Their progress is updated every second."""

PREVIEW_TIMEOUT_S = 1.0
"""How long the HTML of the page waits for the rows of `add_preview`. After that, it is sent without them."""

PROGRESS_FIELDS = {"id", "done", "speed", "percent", "connections", "group"}
"""The fields of a row that only show progress. Their changes wait for the next push, so that the browser draws less often."""

LIVE_SORTS = ("speed", "progress")
"""The sort orders that change without a change in the cluster's log. A list with such an order is always read again."""


def routes(layout: Layout) -> dict[str, Callable[..., Any]]:
    """Return the function that builds the list of downloads, by its path."""
    actions = ListActions(layout)
    return {"/downloads": lambda: TasksPage(layout, actions)}


async def add_preview(layout: Layout, prefix: str) -> None:
    """Put the first rows into the HTML of `/downloads`. On a slow connection, that arrives many seconds before the scripts.

    `prefix` is the result of `assets.path_prefix`. `TaskList.vue` removes these rows when it has the real ones.
    """
    request = layout.client.request
    if request.url.path == "/downloads":
        with suppress(AriaClusterError, TimeoutError):
            async with asyncio.timeout(PREVIEW_TIMEOUT_S):
                page = await layout.store.client.page(**list_query(request.query_params))
            rows = "".join(_preview_row(task, prefix) for task in page.tasks if task.status in STATUS_ICONS)
            ui.add_body_html(
                f'<div class="ac-preview ac-page"><h1>{t("nav.tasks")}</h1><div class="ac-card">{rows}</div></div>'
            )


def _preview_row(task: TaskResource, prefix: str) -> str:
    _, tone = STATUS_ICONS[task.status]
    percent = short_row(task)["percent"]
    return (
        f'<a class="ac-tone-{tone}" href="{prefix}/downloads/{escape(task.id)}">'
        f'<bdi class="ac-truncate">{escape(task.name)}</bdi><span class="ac-pill">{t(f"state.{task.shown_status}")}</span>'
        f'<span class="ac-bar"><i style="width:{percent:.0f}%"></i></span></a>'
    )


def _revision_of(status: StatusResource) -> tuple[int, int]:
    """Return a value that changes whenever a list may have other rows.

    The log's revision is not enough, because a download can come to need attention just by waiting too long.
    """
    return status.revision, status.needs_attention


class TasksPage:
    """The list of downloads in one tab. It reads one page of tasks from the node, and sends the browser what changes."""

    def __init__(self, layout: Layout, actions: ListActions) -> None:
        self._layout = layout
        self._actions = actions
        self._query = list_query({})
        """The arguments of `NodeClient.page` for the current view."""
        self._view_number = 0
        """The number that the browser has given its current view in the `view` event; 0 before the first such event."""
        self._request_count = 0
        self._shown_request = 0
        """The number of the latest request whose response was shown. A late response to an earlier request is dropped."""
        self._tasks = LatestTasks(layout.store)
        self._sent_rows: dict[str, dict[str, Any]] = {}
        """The rows as the browser has them, by task id."""
        self._sent_view = 0
        """The number of the view for which rows were last sent."""
        self._sent_page: dict[str, Any] = {}
        """The order of the rows, their offset and their total, as they were last sent."""
        self._revision: tuple[int, int] | None = None
        """The result of `_revision_of` when the list was last read."""
        actions.refresh_list = self._refresh
        layout.start_page(t("nav.tasks"))
        layout.tab.page_message = self._changes
        self._list = TaskList(
            allowed=LIST_ACTIONS,
            actions={name: action._asdict() for name, action in ACTIONS.items()},
            icons=STATUS_ICONS,
            tabs=LIST_TABS,
            defaultSorts=DEFAULT_SORTS,
            pageSize=PAGE_SIZE,
        )
        self._list.on_query("view", self._change_view)
        self._list.on_action("action", lambda event: actions.handle(event, self._query))
        ui.timer(REFRESH_S, self._refresh_if_changed)

    async def _change_view(self, view: dict[str, Any]) -> None:
        number = view.get("number")
        self._view_number = number if isinstance(number, int) else 0
        self._query = list_query(view)
        await self._refresh()

    async def _refresh_if_changed(self) -> None:
        status = self._layout.store.status
        if not self._layout.tab.is_active or status is None:
            return
        if _revision_of(status) != self._revision or self._query["sort"].lstrip("-") in LIVE_SORTS:
            await self._refresh()

    async def _refresh(self) -> None:
        """Ask the node for the tasks of the current view, and send the browser what has changed."""
        number, status = self._view_number, self._layout.store.status
        if not number or self._list.is_deleted:
            return
        self._request_count += 1
        request, removed = self._request_count, self._actions.removed_ids
        try:
            # The node still has the tasks that are about to be removed: ask for as many more, so that the page is full.
            page = await self._layout.store.client.page(**self._query | {"limit": self._query["limit"] + len(removed)})
        except AriaClusterError as error:
            self._layout.send({"type": "tasks_page", "number": number, "error": translate(error.message)})
            return
        if number != self._view_number or request < self._shown_request or self._list.is_deleted:
            return
        self._shown_request = request
        self._revision = _revision_of(status) if status else None
        tasks = [task for task in page.tasks if task.id not in removed]
        hidden = len(page.tasks) - len(tasks)
        self._tasks.replace(tasks[: self._query["limit"]])
        rows = self._rows()
        self._send_page(number, rows, max(0, page.total - hidden))
        await self._layout.watch_tasks(rows)

    def _send_page(self, number: int, rows: dict[str, dict[str, Any]], total: int) -> None:
        """Send the browser all rows of a new view, or only the changes if it already shows this view."""
        new_view = number != self._sent_view
        page = {"number": number, "ids": [*rows], "total": total, "first": self._query["offset"]}
        changes = changed_rows({} if new_view else self._sent_rows, rows)
        changes_more_than_progress = any(row.keys() - PROGRESS_FIELDS for row in changes)
        if new_view or changes_more_than_progress or page != self._sent_page:
            self._layout.send({"type": "tasks_page", "new_view": new_view, "rows": changes, **page})
            self._sent_rows, self._sent_view, self._sent_page = rows, number, page

    def _changes(self) -> str | None:
        """Return a JSON message with the changes of the page's rows, or None. The publisher calls this once per second."""
        if self._list.is_deleted:
            return None
        rows = self._rows()
        changes = changed_rows(self._sent_rows, rows)
        self._sent_rows = rows
        return msgspec.json.encode({"type": "tasks_changed", "rows": changes}).decode() if changes else None

    def _rows(self) -> dict[str, dict[str, Any]]:
        return {task.id: list_row(task) for task in self._tasks.current().values()}
