"""Parse a list of downloads: one link per line, aria2's input format, or text with links in it.

aria2's format (`aria2c -i`; aria2 manual, "Input File") is also that of its sessions and of the lists of browser scripts.
Options that the cluster sets itself are skipped. Links and all other options are validated by the node.
"""

import re
from collections.abc import Iterator
from pathlib import PurePosixPath
from typing import NamedTuple

import msgspec

from ariacluster.domain.aria2_options import OPTIONS
from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.file_names import fit
from ariacluster.domain.pasted_links import find_links, have_same_name, with_scheme
from ariacluster.domain.task_validation import MAX_URLS, shorten_trackers
from ariacluster.messages import message
from ariacluster.protocol.requests import TaskCreate

MAX_REPEATED = 100
"""The most headers, and the most skipped options, that are kept for one download. The node accepts fewer headers."""

MAX_LINE_CHARS = 256 * 1024
"""The longest line of a list. It has room for more links than fit into one task."""

_OPTION = re.compile(r"\s*+([\w-]*)\s*=")


class InputEntry(NamedTuple):
    """One download in a list: the mirrors of one file, and the options in the lines below them."""

    line: int
    """The number of the line with the links, counted from 1."""
    urls: list[str]
    out: str | None
    folder: str | None
    checksum: str | None
    headers: list[str]
    options: dict[str, str]
    skipped: list[str]
    """The names of the options that were left out, because the cluster sets them itself."""
    paused: bool = False

    def to_task(self, defaults: TaskCreate) -> TaskCreate:
        """Return the request for this download, with the defaults for missing values. As in aria2, `out` may have folders."""
        out = PurePosixPath(self.out.replace("\\", "/").lstrip("/")) if self.out else None
        folder = defaults.dir if self.folder is None else self.folder
        if out is not None and len(out.parts) > 1:
            folder = str(PurePosixPath(folder) / out.parent)
        return msgspec.structs.replace(
            defaults,
            url=None,
            urls=self.urls,
            out=fit(out.name) if out else defaults.out,
            dir=folder,
            checksum=self.checksum or defaults.checksum,
            headers=[*defaults.headers, *self.headers],
            options=defaults.options | self.options,
            paused=defaults.paused or self.paused,
        )


class LineError(NamedTuple):
    """An invalid line of a list, with the reason."""

    line: int
    message: str
    entry: int = 0
    """The line of the download that the invalid line belongs to; 0 if there is none."""


class ParsedInput(NamedTuple):
    """The downloads and the invalid lines, in order."""

    entries: list[InputEntry]
    errors: list[LineError]


def parse(text: str) -> list[InputEntry]:
    """Return the downloads in a list. Raises `InvalidInput` for the first invalid line."""
    entries, problems = read(text)
    if problems:
        raise InvalidInput(problems[0].message)
    return entries


def read(text: str, limit: int | None = None) -> ParsedInput:
    """Return the downloads in a list, and all its invalid lines.

    `#` starts a comment line. Options above the first link apply to all downloads, as in `aria2.conf`. Raises `InvalidInput` if
    there are more than `limit` downloads and invalid lines.
    """
    common = InputEntry(0, [], None, None, None, [], {}, [])
    entries: list[InputEntry] = []
    problems: list[LineError] = []
    for number, line in enumerate(_lines(text.removeprefix("\ufeff")), 1):
        if not line or line.isspace() or line.lstrip().startswith("#"):
            continue
        if limit is not None and len(entries) + len(problems) > limit:
            raise InvalidInput("input.long_list", most=limit, field="text")
        if len(line) > MAX_LINE_CHARS:
            problems.append(LineError(number, message("input.long_line", line=number)))
        elif _is_option(line, is_first=not entries):
            if reason := _option_error(line, number, has_link=bool(entries)):
                problems.append(LineError(number, reason, entries[-1].line if entries else 0))
                continue
            key, _, value = (part.strip() for part in line.partition("="))
            if entries:
                entries[-1] = _with_option(entries[-1], key, value)
            else:
                common = _with_option(common, key, value)
        else:
            entries += [
                common._replace(
                    line=number,
                    urls=urls,
                    headers=[*common.headers],
                    options=dict(common.options),
                    skipped=[*common.skipped],
                )
                for urls in _downloads_in(line)
            ]
    return ParsedInput(entries, problems)


def _is_option(line: str, *, is_first: bool) -> bool:
    """Return whether the line is an option. Pasted text often lacks the indentation."""
    found = _OPTION.match(line)
    if line[0] in " \t":
        return found is not None or not find_links(with_scheme(line.strip()))
    return found is not None and (found[1] in OPTIONS or (is_first and not find_links(line)))


def _option_error(line: str, number: int, *, has_link: bool) -> str:
    """Return the message for an option line that is malformed or has no link above it; empty for a valid line."""
    found = _OPTION.match(line)
    if not has_link and line[0] in " \t":
        return message("input.option_without_url", line=number)
    return "" if found and found[1] else message("input.option_line", line=number)


def _downloads_in(line: str) -> list[list[str]]:
    """Return the links of each download in a line.

    Links are mirrors of one download if they are separated by tabs or have the same file name. A line without a link is
    returned as it is.
    """
    words = line.split(maxsplit=MAX_URLS)
    if len(words) > 1 and all(find_links(with_scheme(word)) for word in words):
        # A single link gets its scheme from the node, which knows whether it leads to its mirror of Hugging Face.
        line = re.sub(r"\S+", lambda word: with_scheme(word[0]), line)
    links = find_links(line)
    is_tab_separated = "\t" in line and all(map(find_links, filter(str.strip, line.split("\t"))))
    if len(links) > 1 and not is_tab_separated and not have_same_name(links):
        return [[link] for link in links]
    return [links or [line.strip()]]


def _lines(text: str) -> Iterator[str]:
    """Yield the lines one by one: a list of millions of short ones would take a hundred times the memory of the text."""
    start = 0
    while (end := text.find("\n", start)) >= 0:
        yield text[start:end]
        start = end + 1
    yield text[start:]


def _with_option(entry: InputEntry, key: str, value: str) -> InputEntry:
    """Return the entry with one more option. An option that the cluster decides itself is only noted in `skipped`."""
    match key:
        case "out":
            return entry._replace(out=value)
        case "dir" if not value.startswith(("/", "\\", "~", "${HOME}")) and value[1:2] != ":":
            return entry._replace(folder=value.replace("\\", "/"))
        case "checksum":
            return entry._replace(checksum=value)
        case "pause":
            return entry._replace(paused=value == "true")
        case "max-connection-per-server" if value.isdecimal() and int(value[:3]) > 16:
            # Lists from Motrix may have more than aria2's maximum of 16 connections. Such a value is skipped, not refused.
            _append(entry.skipped, key)
        case "min-split-size" if re.fullmatch("[0-9]{1,3}[Kk]", value):
            # Lists from patched builds of aria2 may have a size below aria2's minimum of 1M. Such a value is skipped, too.
            _append(entry.skipped, key)
        case "dry-run" | "header" | "load-cookies" | "select-file" if value in ("", "false"):
            pass
        case "header":
            _append(entry.headers, value)
        case "bt-tracker":
            entry.options[key] = shorten_trackers(value)
        case _ if _is_sent_to_node(entry, key, value):
            entry.options[key] = value
        case _:
            _append(entry.skipped, key)
    return entry


def _is_sent_to_node(entry: InputEntry, key: str, value: str) -> bool:
    """Return whether an option goes into the request, either to take effect or so that the node refuses the download."""
    option = OPTIONS.get(key)
    if option is None:
        # The node refuses an unknown option of one download. Above the first link, such an option is only skipped.
        return bool(entry.urls)
    # The node also refuses an option without which the download would not be what the user wants.
    return not option.reason or option.refuses(value)


def _append(items: list[str], item: str) -> None:
    """Append an item unless the list has `MAX_REPEATED`. The limit matters because each download copies the common options."""
    if len(items) < MAX_REPEATED:
        items.append(item)
