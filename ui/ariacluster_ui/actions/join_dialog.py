"""Join another cluster: ask which one, show the node's question or code, and say what has happened."""

import asyncio
from typing import Any

from nicegui import background_tasks

from ariacluster.domain.errors import AriaClusterError
from ariacluster.messages import message_or_text
from ariacluster.protocol.joining import JoinResource
from ariacluster_ui.form_dialog import Dialog, Field, copy_field, open_dialog, text_field
from ariacluster_ui.i18n import t, translate
from ariacluster_ui.layout import Layout

RETRY_INTERVAL_S = 2.0
"""How often the node asks again to join, while the dialog shows its code."""


def open_join_dialog(layout: Layout) -> None:
    """Open the dialog that asks which cluster this node should join."""

    async def submit(values: dict[str, Any]) -> None:
        await _join(layout, str(values.get("target", "")).strip())

    fields = [text_field("target", t("join_dialog.target"), help=t("join_dialog.target_help"))]
    text = t("join_dialog.text", node=layout.store.node_name)
    open_dialog(t("join_dialog.title"), text, action=t("join_dialog.action"), submit=submit, fields=fields)


async def _join(layout: Layout, target: str, confirm: str = "") -> None:
    """Ask the node to join the cluster at `target`, and show its answer.

    The answer may be a question. If the user agrees, this function is called again, with the question's `confirm` code.
    """
    _show(layout, target, confirm, await layout.store.client.join(target, confirm=confirm))


def _show(layout: Layout, target: str, confirm: str, result: JoinResource) -> None:
    """Show the node's answer to a request with this `target` and `confirm`."""
    if layout.client.is_deleted:
        return  # The tab's login is not valid in the new cluster, so the browser is already loading the login page.

    async def answer_yes(_: object) -> None:
        await _join(layout, target, result.confirm)

    title, text = t("join_dialog.title"), _text_of(result)
    match result.outcome:
        case "question":
            open_dialog(title, text, action=t("join_dialog.confirm"), submit=answer_yes, danger=True)
        case "elsewhere":
            open_dialog(title, text, fields=_command_of(result))
        case "code":
            dialog = open_dialog(title, text, fields=_command_of(result), progress=t("join_dialog.waiting"))
            dialog.props["waiting"] = True
            background_tasks.create(_repeat(layout, dialog, target, confirm), name="join")
        case "joined":
            layout.toast(text, tone="ok")


async def _repeat(layout: Layout, dialog: Dialog, target: str, confirm: str) -> None:
    """Repeat the request until the other cluster has allowed the code in the dialog, or the user has closed the dialog."""
    while True:
        await asyncio.sleep(RETRY_INTERVAL_S)
        if dialog.is_deleted:
            return
        try:
            result = await layout.store.client.join(target, confirm=confirm)
        except AriaClusterError as error:
            dialog.props["warnings"] = [translate(error.message)]
            continue
        if result.outcome != "code":
            break
        dialog.props.update(text=_text_of(result), fields=_command_of(result), warnings=[])
    if not dialog.is_deleted:
        dialog.delete()
    with layout.client:
        _show(layout, target, confirm, result)


def _command_of(result: JoinResource) -> list[Field]:
    return [copy_field("command", t("add_machine.copy"), result.command)]


def _text_of(result: JoinResource) -> str:
    """Return the node's sentences in the visitor's language, one on each line."""
    sentences = zip(result.sentence_codes, result.sentence_values, result.sentences, strict=True)
    return "\n".join(translate(message_or_text(code, values, english)) for code, values, english in sentences)
