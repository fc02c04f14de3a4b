"""`/`: the key figures, the map of the cluster beside its downloads and its activity, then the statistics."""

from collections.abc import Callable
from typing import Any

from nicegui import ui

from ariacluster.domain.task import ATTENTION
from ariacluster.protocol.requests import TaskFilter
from ariacluster_ui.actions.allow_dialogs import add_newcomers, open_phone_dialog
from ariacluster_ui.actions.confirm_and_undo import ManyTasks, TaskActions
from ariacluster_ui.actions.node_dialogs import NodeActions
from ariacluster_ui.components import (
    ClusterMap,
    FastestDownloads,
    FirstSteps,
    KeyFigures,
    LatestEvents,
    NeedsAttention,
    SpeedChart,
    Statistics,
)
from ariacluster_ui.i18n import t
from ariacluster_ui.layout import Layout
from ariacluster_ui.live_updates import FASTEST, FLOWS, HISTORY, NODE_STATS


def routes(layout: Layout) -> dict[str, Callable[..., Any]]:
    """Return the function that builds the dashboard, by its path."""
    return {"/": lambda: build(layout)}


def build(layout: Layout) -> None:
    """Add the dashboard's cards to the tab, and connect their events."""
    layout.start_page(t("nav.dashboard"), NODE_STATS, FLOWS, FASTEST, HISTORY, speed=False, attention=False)
    add_newcomers(layout)
    NeedsAttention().on_action("retry", lambda _: _retry_all(layout))
    with ui.element("div").classes("ac-dashboard"):
        figures = KeyFigures(destination=None)
        ClusterMap()
        with ui.element("div").classes("ac-now"):
            steps = FirstSteps(destination=None)
            FastestDownloads()
            LatestEvents()
        SpeedChart()
    steps.on_action("invite", NodeActions(layout).invite)
    steps.on_action("phone", lambda url: open_phone_dialog(layout, url))
    Statistics().on_query("load", lambda _: _send_statistics(layout))

    async def load_destination(_: object) -> None:
        setup = await layout.store.client.client_setup()
        names = [name for folder in setup.folders for name in folder.nodes]
        steps.props["destination"] = figures.props["destination"] = {"nodes": names, "scattered": setup.scattered}

    figures.on_query("load", load_destination)


async def _retry_all(layout: Layout) -> None:
    """Retry every download that needs attention."""
    await TaskActions(layout).run("retry", ManyTasks([TaskFilter(status=[ATTENTION])], 0, all_matching=True))


async def _send_statistics(layout: Layout) -> None:
    layout.send({"type": "statistics", "statistics": await layout.store.client.statistics()})
