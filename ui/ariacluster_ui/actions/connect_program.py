"""The section "Connect a program" of the settings: the values to enter in Sonarr, AriaNg and other aria2 clients."""

from typing import Any

import msgspec

from ariacluster.domain.errors import UnconfirmedNodes
from ariacluster.protocol.requests import SeedingRequest
from ariacluster_ui.actions.access_dialogs import open_token_dialog
from ariacluster_ui.actions.confirm_nodes import confirm_nodes
from ariacluster_ui.actions.task_dialogs import limit_field
from ariacluster_ui.components import ConnectProgram
from ariacluster_ui.form_dialog import open_dialog
from ariacluster_ui.i18n import t, translate
from ariacluster_ui.layout import Layout
from ariacluster_ui.presenters.nodes import always_on_setup
from ariacluster_ui.presenters.task_limits import SEEDING_LIMITS, limit_text, parse_limits


def add_connect_program(layout: Layout) -> None:
    """Add the section "Connect a program" to the page that is being built, and handle its events."""
    limits: dict[str, str] = {}

    async def load() -> None:
        with layout.showing_errors():
            setup = always_on_setup(await layout.store.client.client_setup(), layout.store.nodes.values())
            limits.update({name: limit_text(name, setup.seeding) for name in SEEDING_LIMITS})
            layout.send({"type": "client_setup", "setup": msgspec.to_builtins(setup), "limits": limits})

    async def ask_about_nodes(_: object) -> None:
        """Ask now, because a program can't ask when it sends its first cookie or password."""
        try:
            await confirm_nodes(layout.store)
        except UnconfirmedNodes as advice:
            open_dialog(t("account.members"), translate(advice.message))

    async def save_seeding(values: dict[str, Any]) -> None:
        numbers = {name: float(text) for name, text in parse_limits(values, {}).items() if text}
        seeding = SeedingRequest(ratio=numbers.get("seed-ratio"), minutes=numbers.get("seed-time"))
        await layout.store.client.set_client_seeding(seeding)
        await load()

    def edit_seeding(_: object) -> None:
        fields = [limit_field(name, text) for name, text in limits.items()]
        open_dialog(
            t("connect.seeding"), t("connect.seeding.form"), action=t("save"), submit=save_seeding, fields=fields
        )

    page = ConnectProgram()
    page.on_query("load", lambda _: load())
    page.on_query("opened", ask_about_nodes)
    page.on_action("seeding", edit_seeding)
    page.on_action("token", lambda name: open_token_dialog(layout, load, name))
