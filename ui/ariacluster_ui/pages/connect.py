"""`/connect`: the values to enter in Sonarr, AriaNg and other aria2 clients."""

from collections.abc import Callable
from typing import Any

import msgspec

from ariacluster.protocol.requests import SeedingRequest
from ariacluster_ui.actions.access_dialogs import open_token_dialog
from ariacluster_ui.components import ConnectProgram
from ariacluster_ui.dialog import open_dialog, text_field
from ariacluster_ui.i18n import t
from ariacluster_ui.layout import Layout
from ariacluster_ui.presenters.task_limits import limit_text, parse_limits

SEEDING = ("seed-ratio", "seed-time")


def routes(layout: Layout) -> dict[str, Callable[..., Any]]:
    return {"/connect": lambda: build(layout)}


def build(layout: Layout) -> None:
    layout.start_page(t("nav.connect"))
    limits: dict[str, str] = {}

    async def load() -> None:
        with layout.showing_errors():
            setup = await layout.store.client.client_setup()
            limits.update({name: limit_text(name, setup.seeding) for name in SEEDING})
            layout.send({"type": "client_setup", "setup": msgspec.to_builtins(setup), "limits": limits})

    async def save_seeding(values: dict[str, Any]) -> None:
        numbers = {name: float(text) for name, text in parse_limits(values, {}).items() if text}
        seeding = SeedingRequest(ratio=numbers.get("seed-ratio"), minutes=numbers.get("seed-time"))
        await layout.store.client.set_client_seeding(seeding)
        await load()

    def edit_seeding() -> None:
        fields = [
            text_field(name, t(f"option.{name}"), text, help=t(f"option.{name}.help")) for name, text in limits.items()
        ]
        open_dialog(
            t("connect.seeding"), t("connect.seeding.form"), action=t("save"), submit=save_seeding, fields=fields
        )

    page = ConnectProgram()
    page.on("load", load)
    page.on("seeding", edit_seeding)
    page.on("token", lambda event: open_token_dialog(layout, load, str(event.args)))
