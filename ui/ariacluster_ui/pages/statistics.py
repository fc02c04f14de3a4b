"""`/statistics`: bytes per day by node or tag, and how much of its data cap each uplink has used."""

from collections.abc import Callable
from typing import Any

from ariacluster_ui.components import Statistics
from ariacluster_ui.i18n import t
from ariacluster_ui.layout import Layout


def routes(layout: Layout) -> dict[str, Callable[..., Any]]:
    return {"/statistics": lambda: build(layout)}


def build(layout: Layout) -> None:
    layout.start_page(t("nav.statistics"))

    async def load() -> None:
        with layout.showing_errors():
            layout.send({"type": "statistics", "statistics": await layout.store.client.statistics()})

    Statistics().on("load", load)
