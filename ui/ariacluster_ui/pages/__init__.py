"""The pages and their paths, one module each.

Entry point: each module's `routes`, collected here.

Invariants:
- A page keeps its view, such as filters and sort order, in the query of its URL, so a reload loses nothing.
"""

from collections.abc import Callable
from typing import Any

from nicegui import ui
from nicegui.elements.sub_pages import SubPages

from ariacluster_ui.components import EmptyState
from ariacluster_ui.i18n import t
from ariacluster_ui.layout import Layout
from ariacluster_ui.pages import activity, dashboard, nodes, settings, task_list, task_page

MODULES = (dashboard, task_list, task_page, nodes, activity, settings)


class Pages(SubPages):
    """The content of a tab: the page that belongs to the URL, or a message if there is none or it has failed."""

    def __init__(self, layout: Layout) -> None:
        self._layout = layout
        routes: dict[str, Callable[..., Any]] = {}
        for page in MODULES:
            routes |= page.routes(layout)
        super().__init__(routes)

    def _render_404(self) -> None:
        heading, text = t("not_found.heading"), t("not_found.text")
        self._show_message(t("not_found.title"), icon="map-pin", heading=heading, text=text)

    def _render_error(self, error: Exception) -> None:
        super()._render_error(error)
        self.clear()
        with self:
            self._show_message(t("error.title"), icon="circle-alert", heading=t("error.heading"), text=t("error.text"))

    def _show_message(self, title: str, **texts: str) -> None:
        self._layout.start_page(title)
        with ui.element("div").classes("ac-card"):
            EmptyState(action=t("not_found.action"), to="/", **texts)
