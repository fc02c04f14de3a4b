"""Dialogs that ask for the login of a download server: for one download, for a new folder, or to renew a remembered one."""

from collections.abc import Awaitable, Callable
from typing import Any

from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.url_parser import split
from ariacluster.protocol.requests import ServerLogin, SettingsPatch, TrustRequest
from ariacluster.protocol.task_resources import TaskResource
from ariacluster_ui.form_dialog import Field, checkbox_field, open_dialog, text_field
from ariacluster_ui.i18n import t
from ariacluster_ui.layout import HINT_S, Layout


def ask_for_task(layout: Layout, task: TaskResource, on_change: Callable[[], Awaitable[None]]) -> None:
    """Open the dialog that continues a download with a login, which the cluster can also remember for its server.

    If other hosts are involved, for example after a redirect, it asks instead which of them may get the login.
    """
    server, *mirrors = task.login_servers or {""}
    can_remember = server and not (mirrors or task.hosts_to_trust)

    async def submit(values: dict[str, Any]) -> None:
        client, hosts = layout.store.client, str(values.get("hosts", "")).replace(",", " ").split()
        if task.login_host and not hosts:
            raise InvalidInput("task.trust.missing", field="hosts")
        login = _parse_login(values)
        is_remembered = can_remember and values.get("remember")
        if is_remembered:
            await _remember(layout, server, login)
        # A download that has a wrong login of its own doesn't get the remembered one.
        if not is_remembered or (await client.task(task.id)).status == "failed":
            request = TrustRequest(hosts=hosts, user=login.user, password=login.password, headers=login.headers)
            await client.trust(task.id, request)
            layout.toast(t("task.done.retry", name=task.name), tone="ok")
        await on_change()

    fields = _login_fields()
    if others := ", ".join(task.hosts_to_trust):
        fields.insert(0, text_field("hosts", t("task.trust.hosts"), others, help=t("task.trust.help")))
    if can_remember:
        fields.append(_remember_field(server, is_checked=bool(task.awaited_login)))
    hosts = sorted({split(url).host for url in task.urls} - {""}) or [task.name]
    text = t("task.trust.text" if others else "task.log_in.text", servers=hosts)
    action = t("task.do.trust" if task.login_host else "task.do.retry")
    heading = t("task.trust.title" if task.login_host else "task.do.log_in")
    open_dialog(heading, text, action=action, submit=submit, fields=fields)


def ask_for_folder(
    layout: Layout, server: str, on_entered: Callable[[ServerLogin | None], None], *, renews: bool
) -> None:
    """Open the dialog for the login of a folder that can't be listed. With `renews`, the remembered login was refused.

    `on_entered` gets the folder's own login, or None if the cluster has remembered it for the server.
    """

    async def submit(values: dict[str, Any]) -> None:
        login = _parse_login(values)
        if values.get("remember"):
            await _remember(layout, server, login)
        on_entered(None if values.get("remember") else login)

    fields = [*_login_fields(), _remember_field(server, is_checked=renews)]
    text = t("logins.sent_to", server=server)
    open_dialog(t("task.do.log_in"), text, action=t("account.continue"), submit=submit, fields=fields)


def ask_to_renew(layout: Layout, server: str, on_saved: Callable[[], Awaitable[None]]) -> None:
    """Open the dialog that replaces the remembered login of a server."""

    async def submit(values: dict[str, Any]) -> None:
        await _remember(layout, server, _parse_login(values))
        await on_saved()

    heading, text = t("logins.renew_name", server=server), t("logins.consequence")
    open_dialog(heading, text, action=t("save"), submit=submit, fields=_login_fields())


def _login_fields() -> list[Field]:
    return [
        text_field("user", t("task.trust.user")),
        {**text_field("password", t("task.trust.password")), "type": "password"},
        text_field("headers", t("task.relink.header"), help=t("task.trust.header_help"), placeholder="Cookie: …"),
    ]


def _remember_field(server: str, *, is_checked: bool) -> Field:
    return checkbox_field("remember", t("logins.remember", server=server), is_checked, help=t("logins.consequence"))


def _parse_login(values: dict[str, Any]) -> ServerLogin:
    """Return the login in a dialog's fields. Raises `InvalidInput` for an empty one, which would retry the remembered one."""
    user, header = (str(values.get(name, "")).strip() for name in ("user", "headers"))
    if not (user or header):
        raise InvalidInput("input.no_login", field="user")
    return ServerLogin(user=user, password=str(values.get("password", "")), headers=[header] if header else [])


async def _remember(layout: Layout, server: str, login: ServerLogin) -> None:
    await layout.store.client.update_settings(SettingsPatch(logins={server: login}))
    layout.toast(t("login.saved", server=server), tone="ok", seconds=HINT_S)
