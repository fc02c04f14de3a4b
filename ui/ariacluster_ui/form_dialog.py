"""A modal dialog with a text, form fields and buttons."""

from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Any

from nicegui import ui

from ariacluster.domain.errors import AriaClusterError
from ariacluster.protocol.task_resources import LiveFile
from ariacluster_ui.assets import VueComponent
from ariacluster_ui.i18n import translate

Field = Mapping[str, Any]
Submit = Callable[[dict[str, Any]], Awaitable[None]]

MAX_OPEN = 5
"""Dialogs of one tab. A user sees one or two, but a script could open any number."""


class Dialog(VueComponent, script="controls/dialog"):
    """Emits `confirm` with the values of its fields, or `cancel`."""


def text_field(name: str, label: str, value: str = "", *, help: str = "", placeholder: str = "") -> Field:
    return {"name": name, "type": "text", "label": label, "value": value, "help": help, "placeholder": placeholder}


def radio_field(name: str, label: str, value: str, options: Iterable[tuple[str, str, str]]) -> Field:
    """`options`: value, label and description of each."""
    rows = [{"value": option, "label": title, "help": help} for option, title, help in options]
    return {"name": name, "type": "radio", "label": label, "value": value, "options": rows}


def select_field(name: str, label: str, value: str, options: Mapping[str, str]) -> Field:
    """`options`: labels by value."""
    return {"name": name, "type": "select", "label": label, "value": value, "options": [*options.items()]}


def save_to_field(value: str, empty_label: str = "", *, nodes_only: bool = False) -> Field:
    """The control of `controls/save_to.js`. Its name is `deliver_to`."""
    return {"name": "deliver_to", "type": "save_to", "value": value, "empty": empty_label, "nodes_only": nodes_only}


def files_field(name: str, files: Sequence[LiveFile]) -> Field:
    """Its value is the list of the numbers of the selected files."""
    rows = [[file.number, file.path, file.length] for file in files]
    return {"name": name, "type": "files", "files": rows, "value": [file.number for file in files if file.selected]}


def checkbox_field(name: str, label: str, value: bool = False) -> Field:
    return {"name": name, "type": "checkbox", "label": label, "value": value}


def button_field(name: str, label: str, help: str) -> Field:
    """A second way to submit the dialog. Its value is true if it was used."""
    return {"name": name, "type": "button", "label": label, "help": help}


def link_field(name: str, url: str, qr_code: str) -> Field:
    """A link to copy. `qr_code`: image as a data URI, or empty."""
    return {"name": name, "type": "link", "value": url, "image": qr_code}


def copy_field(name: str, label: str, text: str, *, help: str = "") -> Field:
    """A text to copy. `label`: that of the button. `help` is shown above the text."""
    return {"name": name, "type": "copy", "label": label, "value": text, "help": help}


def open_dialog(
    heading: str,
    text: str = "",
    *,
    action: str = "",
    submit: Submit | None = None,
    fields: Iterable[Field] = (),
    cancel: str = "",
    danger: bool = False,
    warnings: Iterable[str] = (),
) -> Dialog:
    """Open a dialog in the tab of the current client. `action` and `cancel`: labels of the buttons.

    `submit` gets the values of the fields. If it raises one of our errors, the dialog stays open and shows it.
    Without `action`, the dialog only has a Close button.
    """
    content = ui.context.client.content
    if len(others := [child for child in content if isinstance(child, Dialog)]) >= MAX_OPEN:
        others[0].delete()
    with content:
        dialog = Dialog(
            heading=heading,
            text=text,
            fields=list(fields),
            action=action,
            cancelLabel=cancel,
            danger=danger,
            warnings=list(warnings),
            error="",
            errorField=None,
        )

    async def confirm(event: Any) -> None:
        dialog.props["busy"] = True
        try:
            if action and submit is not None:
                await submit(event.args or {})
        except AriaClusterError as error:
            dialog.props["error"], dialog.props["errorField"] = translate(error.message), error.field
            dialog.props["busy"] = False
        else:
            if not dialog.is_deleted:  # the action may have ended the tab's login
                dialog.delete()

    dialog.on("confirm", confirm)
    dialog.on("cancel", lambda _: dialog.delete())
    return dialog
