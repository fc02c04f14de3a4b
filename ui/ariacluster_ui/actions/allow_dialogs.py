"""Let newcomers in: a node or a browser by the code that it shows, or a phone by the QR code of a link."""

from urllib.parse import urlsplit

from ariacluster.protocol.codes import parse_code
from ariacluster.protocol.routes import WEB_LOGIN_LINK
from ariacluster_ui.actions.confirm_nodes import confirm_nodes
from ariacluster_ui.components import Newcomers
from ariacluster_ui.form_dialog import Field, is_loopback, link_field, open_dialog, text_field
from ariacluster_ui.i18n import t
from ariacluster_ui.layout import Layout


async def allow(layout: Layout, entered: object) -> None:
    """Let in the newcomer that shows the entered code, and name it in a toast. Raises an `AriaClusterError`."""
    code = parse_code(str(entered))
    await confirm_nodes(layout.store)
    newcomer = await layout.store.client.allow(code)
    layout.toast(t("allow.done", name=newcomer.name, address=newcomer.address), tone="ok")


def code_field(help: str) -> Field:
    """Return a dialog's field for a newcomer's code."""
    return text_field("code", t("newcomers.code"), help=help, placeholder=t("newcomers.code_format"))


def add_newcomers(layout: Layout) -> None:
    """Add the card that shows who is waiting to the page that is being built, and handle its field for codes."""
    Newcomers().on_action("allow", lambda code: allow(layout, code))


def open_code_dialog(layout: Layout) -> None:
    """Open a dialog that takes a code, also of a newcomer that the dashboard doesn't list."""
    open_dialog(
        t("newcomers.enter"),
        action=t("newcomers.allow"),
        submit=lambda values: allow(layout, values.get("code")),
        fields=[code_field(t("newcomers.help"))],
        progress=t("newcomers.progress"),
    )


async def open_phone_dialog(layout: Layout, web_app_url: str) -> None:
    """Show the QR code of a one-time link. `web_app_url` is the address at which the user's browser has the web app."""
    url = (await layout.store.client.create_login_link()).url
    # A node knows neither the address of a reverse proxy, nor where its container's ports are published.
    if not is_loopback(web_app_url):
        url = f"{web_app_url}{WEB_LOGIN_LINK}#{urlsplit(url).fragment}"
    advice = t("task.share.loopback" if is_loopback(url) else "add_phone.scan")
    open_dialog(t("add_phone.title"), advice, warnings=[t("add_phone.secret")], fields=[link_field("link", url)])
