"""`/nodes`: all nodes; `/nodes/{id or name}`: one node with its speed, events and running downloads."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import msgspec
from nicegui import ui

from ariacluster_ui.actions.node_dialogs import NodeActions
from ariacluster_ui.components import EmptyState, LatestEvents, NodeCards, NodeHeader, NodeTasks, SpeedChart
from ariacluster_ui.i18n import t
from ariacluster_ui.layout import Layout
from ariacluster_ui.live_updates import FLOWS, HISTORY, NODE_STATS
from ariacluster_ui.presenters.nodes import node_task_rows

MAX_TASKS = 10
"""The most running downloads that a node's page lists. A link leads to the others."""

REFRESH_S = 5.0
"""How often to ask which downloads run on the node. Their progress is updated every second."""

NODES_TIMEOUT_S = 5.0
"""How long the first page of a web app that has just started waits for the list of nodes."""


async def wait_for_nodes(layout: Layout) -> None:
    """Wait until the store knows the nodes if a new tab opens the page of one, because that needs its name and id."""
    if layout.client.request.url.path.startswith("/nodes/"):
        with suppress(TimeoutError):
            await asyncio.wait_for(layout.store.has_nodes.wait(), NODES_TIMEOUT_S)


def routes(layout: Layout) -> dict[str, Callable[..., Any]]:
    """Return the functions that build the pages about nodes, by path."""

    def one_node(ref: str) -> None:
        build_one(layout, ref)

    async def open_removal(ref: str) -> None:
        with layout.showing_errors():
            await NodeActions(layout).remove(ref)

    def removal(ref: str) -> None:
        """Build a node's page with its removal dialog open. The banner about a lost majority links here."""
        build_one(layout, ref)
        ui.timer(0, lambda: open_removal(ref), once=True)

    return {"/nodes": lambda: build_all(layout), "/nodes/{ref}": one_node, "/nodes/{ref}/remove": removal}


def build_all(layout: Layout) -> None:
    """Build the page with the map and a card for each node."""
    layout.start_page(t("nav.nodes"), NODE_STATS, FLOWS, speed=False)
    actions = NodeActions(layout)
    cards = NodeCards()
    cards.on_action("action", actions.handle)
    cards.on_action("invite", actions.invite)
    cards.on_action("join", lambda _: layout.open_join_dialog())


def build_one(layout: Layout, ref: str) -> None:
    """Build the page of one node. `ref` is the node's id or name."""
    store = layout.store
    node = store.nodes.get(ref) or next((node for node in store.nodes.values() if node.name == ref), None)
    if node is None and store.nodes:
        _build_missing(layout, ref)
        return
    name, node_id = (node.name, node.id) if node else (ref, ref)
    layout.start_page(name, NODE_STATS, FLOWS, HISTORY, back="/nodes", back_text=t("nav.nodes"))
    NodeHeader(node=node_id).on_action("action", NodeActions(layout).handle)
    task_list = NodeTasks(node=node_id, name=name)
    with ui.element("div").classes("ac-columns"):
        SpeedChart(node=node_id)
        LatestEvents(node=node_id)
    listed: list[str] = []

    def progress() -> str | None:
        if task_list.is_deleted:
            return None
        tasks = [store.tasks[task_id] for task_id in listed if task_id in store.tasks]
        rows = node_task_rows(store.nodes[node_id], tasks, store.now) if node_id in store.nodes else []
        return msgspec.json.encode({"type": "node_tasks", "rows": rows}).decode()

    async def refresh() -> None:
        with layout.showing_errors():
            page = await store.client.page(states=["downloading"], node=node_id, sort="-speed", limit=MAX_TASKS)
            waits_for = store.nodes[node_id].waits_for if node_id in store.nodes else []
            listed[:] = waits_for or [task.id for task in page.tasks]
            await layout.watch_tasks(listed)
            layout.tab.page_message = progress

    ui.timer(REFRESH_S, refresh)


def _build_missing(layout: Layout, ref: str) -> None:
    """Build the page of a node that is not in the cluster. Old history entries link to those that were removed."""
    removed = layout.store.status.cluster.removed if layout.store.status else []
    node = next((node for node in reversed(removed) if ref in (node.id, node.name)), None)
    layout.start_page(node.name if node else t("node.not_found"), HISTORY, back="/nodes", back_text=t("nav.nodes"))
    heading = t("node.removed", node=node.name) if node else t("node.not_found")
    text = t("node.removed_text" if node else "node.not_found_text")
    with ui.element("div").classes("ac-card"):
        EmptyState(icon="server", heading=heading, text=text, action=t("nodes.back"), to="/nodes")
    if node:
        LatestEvents(node=node.id)
