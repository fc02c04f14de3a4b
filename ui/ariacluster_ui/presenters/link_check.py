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
"""Invalid lines that are listed one by one."""

MAX_TEXT = 400_000
"""Characters, about 4,000 links. The command line takes longer lists."""


def check_text(text: str, hub: str = "") -> dict[str, Any]:
    """Return the number of `links`, `magnets` and `invalid` lines, and the first invalid lines with the reason.

    `only_link`: set if the text is a single link that the user could add as a folder. `hub`: the cluster's mirror of
    Hugging Face.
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
        if is_folder and not is_alone:
            invalid[entry.line] = t("folder.not_alone")
            continue
        # Among other links, a file on the hub is added without a preview.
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
    """Return the part of the text with the rejected downloads (by line, from 1 on) and their options."""
    lines = text.split("\n")
    starts = [entry.line for entry in input_file.read(text).entries]
    kept: list[str] = []
    for line in sorted(rejected):
        after = bisect_right(starts, line)
        end = starts[after] if after < len(starts) else len(lines) + 1
        kept += lines[line - 1 : end - 1] if after and starts[after - 1] == line else lines[line - 1 : line]
    return "\n".join(kept).rstrip()


def rejected_rows(items: Mapping[str, BatchItem]) -> list[dict[str, Any]]:
    """Return the first rejected downloads, by name or link, with the reason."""
    return [
        {
            "text": name[:200],
            "reason": t("add.duplicate")
            if item.problem.code == "duplicate"
            else translate(error_from(item.problem).message),
            "code": item.problem.code,
            "task": item.problem.task,
        }
        for name, item in list(items.items())[:MAX_LISTED]
        if item.problem is not None
    ]
