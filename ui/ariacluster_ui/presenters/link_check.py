"""Check the text that a user types or pastes into the dialog for new downloads."""

from bisect import bisect_right
from collections.abc import Mapping
from typing import Any

from ariacluster.domain import folder_links, hub_links
from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.pasted_links import with_scheme
from ariacluster.domain.task_validation import validate_links
from ariacluster.protocol import input_file
from ariacluster.protocol.error_documents import error_from
from ariacluster.protocol.routes import MAX_BATCH
from ariacluster.protocol.task_resources import BatchItem
from ariacluster_ui.i18n import t, translate

MAX_LISTED = 20
"""The most invalid lines or rejected downloads that the dialog lists one by one."""

MAX_TEXT = 400_000
"""The most characters in the dialog's text, enough for about 4,000 links. The CLI takes longer lists."""


def check_text(text: str, hub: str = "") -> dict[str, Any]:
    """Count the links in the dialog's text, and find its invalid lines. `hub` is the cluster's mirror of Hugging Face.

    The result has these keys:
        links, magnets, invalid: The number of each.
        lines: The first invalid lines, with their reasons.
        only_link: If the text is a single link, whether it is or may be a folder or a model. Otherwise None.
    """
    try:
        entries, errors = input_file.read(text, MAX_BATCH)
    except InvalidInput as error:
        entries, errors = [], [input_file.LineError(1, error.message)]
    lines = text.split("\n")
    invalid = {error.line: translate(error.message) for error in errors}
    links = magnets = 0
    only_link = None
    for entry in entries:
        link = entry.urls[0]
        is_alone = len(entries) == 1 and link in (text.strip(), with_scheme(text.strip()))
        is_folder = folder_links.is_folder(link, hub)
        if is_folder and not (is_alone or hub_links.may_be_hub_file(link, hub)):
            invalid[entry.line] = t("folder.not_alone")
            continue
        # A link to Hugging Face gets a preview only if it is alone. Among other links, it is added without one.
        is_model = is_alone and hub_links.is_hub_link(link, hub)
        try:
            address = folder_links.resolve(link, hub)[0] if is_folder or is_model else link
            validate_links([address, *entry.urls[1:]], None)
        except InvalidInput as error:
            invalid.setdefault(entry.line, translate(error.message))
            continue
        if link.startswith("magnet:"):
            magnets += 1
            continue
        links += 1
        if is_alone:
            kinds = {"is_folder": is_folder, "may_be_folder": is_model or folder_links.may_be_folder(link)}
            only_link = {"url": link, "is_model": is_model, **kinds}
    first = sorted(invalid.items())[:MAX_LISTED]
    listed = [{"line": line, "text": lines[line - 1].strip()[:200], "reason": reason} for line, reason in first]
    return {"links": links, "magnets": magnets, "invalid": len(invalid), "lines": listed, "only_link": only_link}


def rejected_text(text: str, rejected: Mapping[int, BatchItem]) -> str:
    """Return the lines of the text that belong to rejected downloads, including the option lines below their links.

    `rejected` is keyed by line number, from 1.
    """
    lines = text.split("\n")
    starts = [entry.line for entry in input_file.read(text).entries]
    kept: list[str] = []
    for line in sorted(rejected):
        next_entry = bisect_right(starts, line)
        begins_entry = next_entry > 0 and starts[next_entry - 1] == line
        if not begins_entry:
            kept += lines[line - 1 : line]
        elif next_entry < len(starts):
            kept += lines[line - 1 : starts[next_entry] - 1]
        else:
            kept += lines[line - 1 :]
    return "\n".join(kept).rstrip()


def rejected_rows(items: Mapping[str, BatchItem]) -> list[dict[str, Any]]:
    """Return rows with the reasons for the first `MAX_LISTED` rejected downloads. `items` is keyed by link or file name."""
    rows = []
    for name, item in list(items.items())[:MAX_LISTED]:
        problem = item.problem
        if problem is None:
            continue
        reason = t("add.duplicate") if problem.code == "duplicate" else translate(error_from(problem).message)
        rows.append({"text": name[:200], "reason": reason, "code": problem.code, "task": problem.task})
    return rows
