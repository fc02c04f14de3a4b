"""The list of files on the page of a group. It shows one page of files at a time, filtered by state and name."""

from typing import Any

from ariacluster.domain.errors import AriaClusterError
from ariacluster.protocol.task_resources import TaskFileResource, TaskResource
from ariacluster_ui.i18n import translate
from ariacluster_ui.layout import Layout
from ariacluster_ui.presenters.groups import FileView, group_file_row
from ariacluster_ui.presenters.tasks import PAGE_SIZE


class GroupFiles:
    """Keeps the page of a group's files that one tab shows up to date, with at most one request per refresh on average."""

    def __init__(self, layout: Layout) -> None:
        self._layout = layout
        self._view: FileView | None = None
        self._version: object = None
        """The result of `_version_of` when the page was last read. The page is read again only if that changes."""
        self._request_count = 0
        """The number of refreshes to skip. Each request to the node adds one, and each call of `refresh` subtracts one.

        This slows down the refreshes of a search in a large group, which takes many requests.
        """
        self._is_reading = False

    async def show(self, task: TaskResource, view: dict[str, Any]) -> None:
        """Send the browser the files for the filter, search and page that the user has chosen."""
        self._view, self._request_count = FileView.parse(view), 0
        await self._send(task, self._view)

    async def refresh(self, task: TaskResource) -> None:
        """Send the browser the current page of files again, if they may have changed."""
        if self._view is None or self._is_reading:
            return
        self._request_count = max(0, self._request_count - 1)
        if _version_of(task, self._view) != self._version and not self._request_count:
            await self._send(task, self._view)

    async def _send(self, task: TaskResource, view: FileView) -> None:
        self._version, self._is_reading = _version_of(task, view), True
        message: dict[str, Any] = {"type": "group_files", "number": view.number}
        try:
            files = await self._find(task, view)
        except AriaClusterError as error:
            self._version = None
            message["error"] = translate(error.message)
        else:
            message["rows"] = [group_file_row(task, file) for file in files[:PAGE_SIZE]]
            message |= {"has_more": len(files) > PAGE_SIZE, "page_size": PAGE_SIZE}
        finally:
            self._is_reading = False
        self._layout.send(message)

    async def _find(self, task: TaskResource, view: FileView) -> list[TaskFileResource]:
        """Return the files of the page and, if there is a next page, at least one more."""
        files: list[TaskFileResource] = []
        after: int | None = view.after
        # The node can't search by name, so a search reads large pages and filters them here.
        limit = None if view.words else PAGE_SIZE + 1
        while after is not None and len(files) <= PAGE_SIZE and view is self._view:
            self._request_count += 1
            page = await self._layout.store.client.files(task.id, after=after, limit=limit, status=view.status)
            files += [file for file in page.files if all(word in file.name.lower() for word in view.words)]
            after = page.next_after
        return files


def _version_of(task: TaskResource, view: FileView) -> object:
    """Return a value that changes whenever the files in the view may have changed."""
    if task.group and view.status == "failed":
        return task.status, task.attempt, task.group.files_by_status.get("failed")
    return task.status, task.updated_at, task.completed_bytes, task.group, task.locations, task.damaged
