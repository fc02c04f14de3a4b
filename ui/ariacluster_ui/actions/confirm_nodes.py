"""The question before the cluster's first secret: are the nodes that have joined by themselves the user's?"""

import asyncio
from typing import Any, Literal

from nicegui import ui

from ariacluster.domain.errors import UnconfirmedNodes
from ariacluster_ui.form_dialog import button_field, open_dialog
from ariacluster_ui.i18n import t
from ariacluster_ui.store import Store

Answer = Literal["yes", "no", "later"]


async def confirm_nodes(store: Store) -> bool:
    """Ask the question in the current tab if it is still open, and return whether the user has now confirmed the nodes.

    A no raises `UnconfirmedNodes` with advice. The form that the user has sent shows that as its error, and keeps its input.
    """
    nodes = (await store.client.waiting()).unconfirmed
    if not nodes:
        return False
    answer = await _ask([node.name for node in nodes])
    if answer == "no":
        raise UnconfirmedNodes("allow.not_mine")
    if answer == "yes":
        await store.client.confirm_nodes([node.id for node in nodes])
    return answer == "yes"


async def _ask(names: list[str]) -> Answer:
    """Open the dialog, and wait for the answer. Closing the dialog or the tab counts as `later`."""
    tab = ui.context.client
    if tab.is_deleted:
        return "later"
    answers = asyncio.Queue[Answer]()

    async def submit(values: dict[str, Any]) -> None:
        answers.put_nowait("no" if values.get("not_mine") else "yes")

    open_dialog(
        t("account.members"),
        t("allow.question", nodes=names),
        action=t("account.members_confirm"),
        cancel=t("confirm_nodes.later"),
        submit=submit,
        fields=[button_field("not_mine", t("confirm_nodes.no"), t("confirm_nodes.why"))],
        on_cancel=lambda: answers.put_nowait("later"),
        careful=True,
    )
    tab.on_delete(lambda: answers.put_nowait("later"))
    return await answers.get()
