"""The dialog in which the user accepts the new key of an SFTP server."""

from collections.abc import Awaitable, Callable
from typing import Any

from ariacluster.protocol.task_resources import ServerKey
from ariacluster_ui.form_dialog import open_dialog
from ariacluster_ui.i18n import t, translate
from ariacluster_ui.layout import Layout


def ask_to_accept_key(layout: Layout, key: ServerKey, then: Callable[[], Awaitable[None]]) -> None:
    """Show a key's fingerprint, and offer to accept exactly that key. `then` is awaited once it is accepted."""

    async def submit(_: dict[str, Any]) -> None:
        result = await layout.store.client.accept_server_keys(key.server, [key.fingerprint])
        layout.toast(translate(result.confirmation), tone="ok")
        await then()

    with layout.client.content:
        open_dialog(
            t("server_key.title"),
            t("server_key.text", server=key.server, fingerprint=key.fingerprint),
            warnings=[t("server_key.warning")],
            action=t("task.do.accept_key"),
            submit=submit,
            danger=True,
        )
