"""`/settings`: the settings of the cluster and of this browser, access, and the values for programs."""

from collections.abc import Callable
from typing import Any

from ariacluster.domain.errors import Conflict
from ariacluster.domain.settings import ClusterSettings
from ariacluster_ui.actions.access_dialogs import AccessActions
from ariacluster_ui.actions.connect_program import add_connect_program
from ariacluster_ui.components import AccessSettings, SettingsForm
from ariacluster_ui.i18n import t
from ariacluster_ui.layout import Layout
from ariacluster_ui.live_updates import HISTORY
from ariacluster_ui.presenters.settings import STRATEGIES, UNITS, changed_elsewhere, form_values, parse_form


def routes(layout: Layout) -> dict[str, Callable[..., Any]]:
    """Return the function that builds the settings page, by its path."""
    return {"/settings": lambda: build(layout)}


def build(layout: Layout) -> None:
    """Build the settings page, and handle its events: load, save, and send a test notification."""
    layout.start_page(t("nav.settings"), HISTORY)
    client = layout.store.client
    form = SettingsForm(values=None, strategies=STRATEGIES, units=UNITS, slowModeUntil=0)
    with form.add_slot("access"):
        AccessActions(layout, AccessSettings(tokens=[], logins=[], hasLogin=layout.has_login))
    with form.add_slot("programs"):
        add_connect_program(layout)
    shown = ClusterSettings()

    def show(settings: ClusterSettings) -> None:
        nonlocal shown
        shown = settings
        form.props.update(values=form_values(settings), slowModeUntil=settings.slow_mode_until)

    async def load(_: object) -> None:
        show(await client.settings())

    async def save(changes: dict[str, Any]) -> dict[str, Any]:
        patch, current = parse_form(changes, shown), await client.settings()
        # The form follows changes from elsewhere, but it may not have heard of the latest one yet.
        if changed_elsewhere(changes, shown, current):
            show(current)
            raise Conflict("settings.not_saved")
        show(await client.update_settings(patch))
        layout.send({"type": "settings_saved"})
        layout.toast(t("settings.saved"), tone="ok")
        return {"values": form_values(shown)}

    async def test(_: object) -> None:
        await client.test_notifications()
        layout.toast(t("notify.sent"), tone="ok")

    form.on_query("load", load).on_action("save", save).on_action("test", test)
