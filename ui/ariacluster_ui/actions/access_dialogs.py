"""Dialogs about access: tokens, remembered logins, unlocking the cluster, and actions that need the owner."""

from collections.abc import Awaitable, Callable
from typing import Any, get_args

from nicegui import ui

from ariacluster.protocol.lock import Scope
from ariacluster.protocol.requests import ServerLogin, SettingsPatch
from ariacluster_ui.actions.login_dialogs import ask_to_renew
from ariacluster_ui.components import AccessSettings
from ariacluster_ui.form_dialog import copy_field, open_dialog, radio_field, text_field
from ariacluster_ui.i18n import t
from ariacluster_ui.layout import Layout
from ariacluster_ui.presenters.logins import login_rows

SCOPES = get_args(Scope)

OWNER_COMMAND = "ariacluster ui"
"""The command that prints a link with which a node's owner logs in."""


class AccessActions:
    """Handles the buttons of the settings' access section: it manages tokens and remembered logins, and unlocks the cluster."""

    def __init__(self, layout: Layout, settings: AccessSettings) -> None:
        self._layout = layout
        self._settings = settings
        settings.on("load", self._load)
        settings.on("create", lambda: open_token_dialog(layout, self._load_tokens))
        settings.on("revoke", lambda event: self._revoke_token(str(event.args)))
        settings.on("unlock", self._unlock)
        settings.on("renew", lambda event: ask_to_renew(layout, str(event.args), self._load_logins))
        settings.on("retry", lambda event: self._retry_login(str(event.args)))
        settings.on("forget", lambda event: self._forget_login(str(event.args)))

    async def _load(self) -> None:
        await self._load_tokens()
        await self._load_logins()

    async def _load_logins(self) -> None:
        with self._layout.showing_errors():
            self._settings.props["logins"] = login_rows(await self._layout.store.client.settings())

    async def _change_login(self, server: str, login: ServerLogin | None, done: str) -> None:
        settings = await self._layout.store.client.update_settings(SettingsPatch(logins={server: login}))
        self._settings.props["logins"] = login_rows(settings)
        self._layout.toast(done)

    async def _retry_login(self, server: str) -> None:
        with self._layout.showing_errors():
            await self._change_login(server, ServerLogin(), t("login.retried", server=server))

    def _forget_login(self, server: str) -> None:
        async def submit(_: object) -> None:
            await self._change_login(server, None, t("login.forgotten", server=server))

        heading, text = t("logins.forget_name", server=server), t("logins.forget_text")
        open_dialog(heading, text, action=t("logins.forget"), submit=submit, danger=True)

    async def _load_tokens(self) -> None:
        with self._layout.showing_errors():
            self._settings.props["tokens"] = [
                {"name": token.name, "scope": token.scope, "created": token.created_at.timestamp()}
                for token in await self._layout.store.client.tokens()
            ]

    def _revoke_token(self, name: str) -> None:
        async def submit(_: object) -> None:
            change = await self._layout.store.client.revoke_token(name)
            await self._load_tokens()
            done = t("token_list.revoked", name=name)
            if change.offline:
                open_dialog(done, warnings=[t("account.offline_nodes", nodes=", ".join(change.offline))])
            else:
                self._layout.toast(done)

        heading, text = t("token_list.revoke_name", name=name), t("token_list.revoke_text")
        open_dialog(heading, text, action=t("token_list.revoke"), submit=submit, danger=True)

    async def _unlock(self) -> None:
        async def submit(_: object) -> None:
            await self._layout.store.client.unlock()

        heading, text = t("account.unlock_title"), t("account.unlock_text")
        # Unlocking ends this tab's login, so only the question can name the logins to change.
        with self._layout.showing_errors():
            servers = list((await self._layout.store.client.settings()).logins)
            warnings = [t("login.unlock_warning", n=len(servers), servers=servers)] if servers else []
            open_dialog(heading, text, action=t("account.unlock"), submit=submit, danger=True, warnings=warnings)


def require_owner(layout: Layout) -> bool:
    """Return whether this tab may do what only an owner may. If not, open a dialog that explains how to log in as one.

    In a locked cluster, every tab has logged in, which is enough. The node checks each action itself.
    """
    if layout.tab.credential:
        return True

    async def reload(_: object) -> None:
        """Reload this tab, so that it sends the cookie that the owner's link has set in another tab."""
        ui.navigate.reload()

    text = t("owner.text", node=layout.store.node_name)
    fields = [copy_field("command", t("add_machine.copy"), OWNER_COMMAND)]
    open_dialog(t("owner.title"), text, fields=fields, action=t("account.continue"), submit=reload)
    return False


def open_token_dialog(layout: Layout, on_created: Callable[[], Awaitable[None]], suggested_name: str = "") -> None:
    """Open a dialog that asks for a name and a scope, creates that API token, and shows it once."""

    async def submit(values: dict[str, Any]) -> None:
        name = str(values.get("name", "")).strip()
        scope: Scope = "admin" if values.get("scope") == "admin" else "downloads"
        created = await layout.store.client.create_token(name, scope)
        await on_created()
        open_dialog(
            t("token_list.created", name=name),
            t("token_list.created_text"),
            warnings=[t("token_list.shown_once")],
            fields=[copy_field("token", t("token_list.copy"), created.token)],
        )

    scopes = [(scope, t(f"token_list.scope.{scope}"), t(f"token_list.scope.{scope}.text")) for scope in SCOPES]
    fields = [
        text_field("name", t("token_list.name"), suggested_name, help=t("token_list.name_help"), placeholder="sonarr"),
        radio_field("scope", t("token_list.scope"), "downloads", scopes),
    ]
    open_dialog(t("token_list.create"), action=t("token_list.create"), submit=submit, fields=fields)
