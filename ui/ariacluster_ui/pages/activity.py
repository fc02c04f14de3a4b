"""`/activity`: the history of the cluster. The filter is in the URL (`show`, `node`) and applied in the browser."""

from collections.abc import Callable
from typing import Any

from ariacluster.protocol.cluster_resources import in_order_of_time
from ariacluster_ui.components import Activity
from ariacluster_ui.i18n import t
from ariacluster_ui.layout import Layout
from ariacluster_ui.live_updates import HISTORY
from ariacluster_ui.presenters.activity import EVENT_FILTERS, OUTCOMES, event_row

PAGE_SIZE = 100
"""How many older history entries the page loads at a time."""


def routes(layout: Layout) -> dict[str, Callable[..., Any]]:
    """Return the function that builds the activity page, by its path."""
    return {"/activity": lambda: build(layout)}


def build(layout: Layout) -> None:
    """Build the activity page, which loads older entries when the user scrolls down."""
    layout.start_page(t("nav.activity"), HISTORY)

    async def load_older(query: dict[str, Any]) -> dict[str, Any]:
        entries = await layout.store.client.history(
            node=str(query.get("node") or ""),
            kinds=EVENT_FILTERS.get(str(query.get("show")), OUTCOMES),
            limit=PAGE_SIZE,
            before=query.get("before") if isinstance(query.get("before"), int) else None,
        )
        # The pushes bring the provisional entries, and take them away again.
        ordered = in_order_of_time(entry for entry in reversed(entries) if not entry.provisional)
        return {"rows": [event_row(entry) for entry in reversed(ordered)], "ended": len(entries) < PAGE_SIZE}

    Activity(filters=EVENT_FILTERS).on_query("older", load_older)
