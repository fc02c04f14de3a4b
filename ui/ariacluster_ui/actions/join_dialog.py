"""Join another cluster: ask which one, show the node's question, and say what has happened."""

from typing import Any

from ariacluster.messages import message_or_text
from ariacluster.protocol.joining import JoinResource
from ariacluster_ui.actions.access_dialogs import require_owner
from ariacluster_ui.form_dialog import copy_field, open_dialog, text_field
from ariacluster_ui.i18n import t, translate
from ariacluster_ui.layout import Layout


def open_join_dialog(layout: Layout) -> None:
    """Open the dialog that asks which cluster this node should join. Only an owner gets it."""
    if not require_owner(layout):
        return

    async def submit(values: dict[str, Any]) -> None:
        await _join(layout, str(values.get("target", "")).strip())

    fields = [text_field("target", t("join_dialog.target"), help=t("join_dialog.target_help"))]
    text = t("join_dialog.text", node=layout.store.node_name)
    open_dialog(t("join_dialog.title"), text, action=t("join_dialog.action"), submit=submit, fields=fields)


async def _join(layout: Layout, target: str, confirm: str = "") -> None:
    """Ask the node to join the cluster at `target`, and show its answer.

    The answer may be a question. If the user agrees, this function is called again, with the question's `confirm` code.
    """
    result = await layout.store.client.join(target, confirm=confirm)
    if layout.client.is_deleted:
        return  # The new cluster is locked, so the browser is already loading the login form.

    async def answer_yes(_: object) -> None:
        await _join(layout, target, result.confirm)

    title, text = t("join_dialog.title"), _text_of(result)
    match result.outcome:
        case "question":
            open_dialog(title, text, action=t("join_dialog.confirm"), submit=answer_yes, danger=True)
        case "elsewhere":
            open_dialog(title, text, fields=[copy_field("command", t("add_machine.copy"), result.command)])
        case "joined":
            layout.toast(text, tone="ok")


def _text_of(result: JoinResource) -> str:
    """Return the node's sentences in the visitor's language, one on each line."""
    sentences = zip(result.sentence_codes, result.sentence_values, result.sentences, strict=True)
    return "\n".join(translate(message_or_text(code, values, english)) for code, values, english in sentences)
