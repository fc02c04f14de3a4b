"""Work out what a request changes in a named list, without changing anything."""

import re
from collections import Counter
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from ariacluster.credential_detection import has_same_route, redact_url
from ariacluster.domain import path_patterns, task_validation
from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.file_names import DEFAULT_NAME, numbered, to_file_name
from ariacluster.domain.listing import Entry
from ariacluster.domain.task import name_of_url
from ariacluster.domain.task_spec import TaskSpec
from ariacluster.domain.url_parser import is_torrent_request
from ariacluster.messages import message
from ariacluster.protocol import input_file
from ariacluster.protocol.requests import TaskCreate
from ariacluster.protocol.routes import MAX_BATCH
from ariacluster_node.groups.downloaded_files import DownloadedFiles, KnownFile
from ariacluster_node.groups.plan import Plan, has_secrets
from ariacluster_node.sources.entry_table import EntryTable
from ariacluster_node.sources.paths import clean_path, shown
from ariacluster_node.system.concurrency import finish_in_thread, in_turns
from ariacluster_node.tasks.localhost_permits import HARMLESS_OPTIONS
from ariacluster_node.tasks.submit import check_expanded

_NUMBER = re.compile(r"\.[0-9]+")


class _Link(NamedTuple):
    """A link of the request: the number of its line in the list, and the entry that it asks for."""

    line: int
    entry: Entry


_Links = dict[tuple[str, tuple[str, ...], str], _Link]
"""The links of a request, by their URL, their mirrors and the path that their line asks for."""


def shared_options(options: dict[str, str]) -> dict[str, str]:
    """Return the options that apply to a named list as a whole, such as its speed limit. None of them is sent to a server."""
    return {name: value for name, value in options.items() if name in HARMLESS_OPTIONS}


@dataclass(frozen=True)
class ListPlanner:
    """Fills in the plan for a request that adds links to a named list, or excludes files from it."""

    plan: Plan
    downloaded: DownloadedFiles
    check_storing: Callable[[], None]
    """Raises an error if the cluster must not store a secret now."""
    has_torrent_nodes: bool = False
    """Whether only some nodes may fetch a .torrent file. Any node may run a list."""

    async def add_links(self, text: str, defaults: TaskCreate) -> None:
        """Plan to add the links in `text` to the list. Raises `InvalidInput` for the first invalid line."""
        links = await self._read(text, defaults)
        with closing(EntryTable()) as taken:
            async for page in self.downloaded.pages(self.plan.known):
                async for file in in_turns(page):
                    taken.add(Entry(path=file.entry.path, url=""))
                    entry = self._with_edit(file.entry)
                    if link := _pop_link(links, entry):
                        entry = self._repeated(file, entry, link.entry)
                    elif file.is_taken_away:
                        self.plan.dropped.add(entry)
                        entry = replace(entry, is_dropped=True)
                    self.plan.draft.append(entry, is_changed=entry != file.entry)
            numbers = Counter[str]()
            async for link in in_turns(links.values()):
                entry = _claim_path(link, taken, numbers)
                self.plan.select(entry)
                self.plan.count_new(entry)
                self.plan.draft.append_new(entry)

    async def exclude(self, patterns: list[str]) -> None:
        """Plan to drop the matching files that are not downloaded, and to retry the other missing ones."""
        plan, is_excluded = self.plan, path_patterns.matcher(patterns)
        async for page in self.downloaded.pages(plan.known):
            async for file in in_turns(page):
                entry = self._with_edit(file.entry)
                if entry.is_dropped:
                    pass
                elif is_excluded(entry.path) and (file.needs_retry or not file.is_downloaded):
                    plan.dropped.add(entry)
                    entry = replace(entry, is_dropped=True)
                elif file.needs_retry:
                    plan.retried.add(entry)
                else:
                    plan.unchanged_count += 1
                plan.draft.append(entry, is_changed=entry != file.entry)

    async def _read(self, text: str, defaults: TaskCreate) -> _Links:
        lines, problems = await finish_in_thread(input_file.read, text, MAX_BATCH)
        if problems:
            raise _bad_line(problems[0].line, problems[0].message)
        if not lines:
            raise InvalidInput("input.empty_list", field="text")
        check_expanded([len(lines) * len(msgspec.json.encode(defaults))], "text")
        links: _Links = {}
        async for line in in_turns(lines):
            try:
                entry = self._entry_of(line, defaults)
            except InvalidInput as error:
                raise _bad_line(line.line, error.message) from None
            if has_secrets(entry):
                self.check_storing()
            links.setdefault((entry.url, entry.mirrors, entry.path), _Link(line.line, entry))
        return links

    def _entry_of(self, line: input_file.InputEntry, defaults: TaskCreate) -> Entry:
        if line.options or line.paused:
            raise InvalidInput("group.line_option", name=next(iter(line.options), "pause"))
        create = line.to_task(replace(defaults, dir=""))
        folder = task_validation.validate_folder(create.dir, "dir")
        spec = task_validation.validate_task(
            urls=line.urls,
            out=create.out,
            dir=f"{self.plan.spec.path}/{folder}",
            options=create.options,
            headers=create.headers,
            checksum=create.checksum,
        )
        is_reserved = self.has_torrent_nodes and is_torrent_request(spec.urls, spec.out)
        if is_reserved or any(task_validation.is_followed_document(url, spec.options) for url in spec.urls):
            raise InvalidInput("group.line_document")
        name = spec.out or to_file_name(name_of_url(redact_url(spec.urls[0]))) or DEFAULT_NAME
        return Entry(
            path=clean_path(f"{folder}/{name}".lstrip("/")),
            url=spec.urls[0],
            mirrors=spec.urls[1:],
            checksum=spec.checksum,
            headers=spec.headers,
            options={option: value for option, value in spec.options.items() if option not in HARMLESS_OPTIONS},
        )

    def _with_edit(self, entry: Entry) -> Entry:
        """Return the entry with the headers and options that an edit has set for the whole list.

        They are moved into the existing entries, because links that are added later must not get them.
        """
        spec = self.plan.spec
        options = {name: value for name, value in spec.options.items() if name not in HARMLESS_OPTIONS}
        return replace(entry, headers=spec.headers or entry.headers, options=entry.options | options)

    def _repeated(self, file: KnownFile, entry: Entry, requested: Entry) -> Entry:
        """Count a requested link that the list has already, and return its entry for the next listing."""
        if self.plan.is_suspect and not has_same_route(_request_of(entry), _request_of(requested)):
            raise InvalidInput("group.anonymous_route", id=self.plan.id, name=self.plan.spec.out, field="options")
        self.plan.select(entry)
        if entry.is_dropped:
            self.plan.count_new(entry)
        elif file.needs_retry:
            self.plan.retried.add(entry)
        else:
            self.plan.unchanged_count += 1
            return entry
        if has_secrets(replace(requested, url="", mirrors=())):
            entry = replace(entry, headers=requested.headers, options=requested.options)
        if requested.checksum and not file.may_exist:
            entry = replace(entry, checksum=requested.checksum)
        return replace(entry, is_dropped=False)


def _request_of(entry: Entry) -> TaskSpec:
    return TaskSpec(urls=(entry.url,), headers=entry.headers, options=entry.options)


def _pop_link(links: _Links, entry: Entry) -> _Link | None:
    """Remove and return the link in `links` that asks for the existing `entry` again; None if there is none.

    The entry's name may have been given a number (`name.1.ext`) that the link's name doesn't have.
    """
    paths = [entry.path]
    if entry.is_renamed:
        paths += [entry.path[: found.start()] + entry.path[found.end() :] for found in _NUMBER.finditer(entry.path)]
    key = next((key for path in paths if (key := (entry.url, entry.mirrors, path)) in links), None)
    return links.pop(key) if key else None


def _claim_path(link: _Link, taken: EntryTable, numbers: Counter[str]) -> Entry:
    """Return the entry for a new link with a path that is not `taken` yet, and add that path to `taken`.

    If the wanted name is taken, it gets a number, as in `name.1.ext`. `numbers` has the last number used for each wanted
    path. Raises `InvalidInput` if a file and a folder would have the same path.
    """
    wanted = path = link.entry.path
    folder, slash, name = wanted.rpartition("/")
    while obstacle := taken.add(Entry(path=path, url="")):
        if obstacle != path:
            raise _bad_line(link.line, message("group.line_folder", path=shown(obstacle)))
        numbers[wanted] += 1
        path = folder + slash + numbered(name, numbers[wanted])
    return replace(link.entry, path=path, is_renamed=path != wanted)


def _bad_line(line: int, reason: str) -> InvalidInput:
    return InvalidInput("group.bad_line", line=line, reason=reason, field="text")
