"""`/`: speeds, the cluster, the fastest downloads and the latest events."""

from collections.abc import Callable
from typing import Any

from nicegui import ui

from ariacluster_ui.components import FastestDownloads, KeyFigures, LatestEvents, SpeedChart, Topology
from ariacluster_ui.i18n import t
from ariacluster_ui.layout import Layout
from ariacluster_ui.push import FASTEST, HISTORY, NODE_STATS


def routes(layout: Layout) -> dict[str, Callable[..., Any]]:
    return {"/": lambda: build(layout)}


def build(layout: Layout) -> None:
    layout.start_page(t("nav.dashboard"), NODE_STATS, FASTEST, HISTORY, speed=False)
    KeyFigures()
    with ui.element("div").classes("ac-columns"):
        SpeedChart()
        Topology()
    with ui.element("div").classes("ac-columns"):
        FastestDownloads()
        LatestEvents()
