"""`/settings`: the settings of the cluster and of this browser, access, and the values for programs."""

from collections.abc import Callable
from typing import Any

from ariacluster.domain.errors import AriaClusterError
from ariacluster.domain.settings import ClusterSettings
from ariacluster_ui.actions.access_dialogs import AccessActions
from ariacluster_ui.actions.connect_program import add_connect_program
from ariacluster_ui.components import AccessSettings, SettingsForm
from ariacluster_ui.i18n import t, translate
from ariacluster_ui.layout import Layout
from ariacluster_ui.live_updates import HISTORY
from ariacluster_ui.presenters.settings import STRATEGIES, form_values, parse_form


def routes(layout: Layout) -> dict[str, Callable[..., Any]]:
    """Return the function that builds the settings page, by its path."""
    return {"/settings": lambda: build(layout)}


def build(layout: Layout) -> None:
    """Build the settings page, and handle its events: load, save, and send a test notification."""
    layout.start_page(t("nav.settings"), HISTORY)
    client = layout.store.client
    form = SettingsForm(values=None, strategies=STRATEGIES, error="", errorField=None, slowModeUntil=0, saveCount=0)
    with form.add_slot("access"):
        AccessActions(layout, AccessSettings(tokens=[], logins=[], hasLogin=layout.has_login))
    with form.add_slot("programs"):
        add_connect_program(layout)
    shown = ClusterSettings()

    def show(settings: ClusterSettings) -> None:
        nonlocal shown
        shown = settings
        form.props.update(
            values=form_values(settings), slowModeUntil=settings.slow_mode_until, error="", errorField=None
        )

    async def load(_: Any = None) -> None:
        try:
            show(await client.settings())
        except AriaClusterError as error:
            form.props["error"] = translate(error.message)

    async def save(event: Any) -> None:
        try:
            after = await client.update_settings(parse_form(event.args, shown))
        except AriaClusterError as error:
            form.props["error"], form.props["errorField"] = translate(error.message), error.field
        else:
            show(after)
            form.props["saveCount"] += 1
            layout.send({"type": "settings_saved"})
            layout.toast(t("settings.saved"), tone="ok")

    async def test() -> None:
        with layout.showing_errors():
            await client.test_notifications()
            layout.toast(t("notify.sent"), tone="ok")

    form.on("test", test)
    form.on("load", load)
    form.on("save", save)
