"""The dialog for new downloads: check the text as it is typed, preview a folder, submit it, and report what was rejected."""

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, NamedTuple

import msgspec
from nicegui import ui

from ariacluster.client.client import NodeClient
from ariacluster.domain.aria2_options import CHECK_INTEGRITY, TRUSTED_HOSTS
from ariacluster.domain.causes import Cause, causes_in, refused_key_in
from ariacluster.domain.documents.file_selection import PAUSE_METADATA, format_ranges
from ariacluster.domain.errors import AriaClusterError, InvalidInput
from ariacluster.domain.hub_links import may_be_hub_file, quantization_of
from ariacluster.domain.task_spec import DEFAULT_PRIORITY
from ariacluster.domain.url_parser import server_of
from ariacluster.protocol import input_file
from ariacluster.protocol.conversion import convert
from ariacluster.protocol.error_documents import problem_of
from ariacluster.protocol.groups import GroupCreate, SingleFile
from ariacluster.protocol.requests import ServerLogin, TaskCreate, TaskFilter
from ariacluster.protocol.task_resources import BatchItem, ServerKey
from ariacluster.protocol.text_values import read_tags
from ariacluster.units import format_size
from ariacluster_ui.actions.login_dialogs import ask_for_folder
from ariacluster_ui.actions.pending_removals import finish_removals
from ariacluster_ui.actions.server_key_dialog import ask_to_accept_key
from ariacluster_ui.actions.task_dialogs import parse_interval
from ariacluster_ui.components import AddDownloads
from ariacluster_ui.i18n import t, translate
from ariacluster_ui.layout import HINT_S, Layout
from ariacluster_ui.presenters.groups import Choice, choices_of, narrow_patterns, preview_row, result_text, stored_note
from ariacluster_ui.presenters.link_check import MAX_TEXT, check_text, rejected_rows, rejected_text
from ariacluster_ui.presenters.logins import refusal_in
from ariacluster_ui.presenters.task_limits import LIMITS, parse_limits
from ariacluster_ui.presenters.tasks import cache_problem
from ariacluster_ui.uploads import Uploads, to_base64

MAX_UNDO = 1000
"""The toast about new downloads has an Undo button only if there are at most this many."""

SETTINGS_TIMEOUT_S = 1.0
"""How long the check of typed links waits for the cluster's settings.

The user waits for the check, which needs them only to recognize links to a Hugging Face mirror, and to show the default target.
"""


class AddResult(NamedTuple):
    """The outcome of a submitted form. The dialog closes if nothing was rejected."""

    added: int = 0
    rejected: Sequence[dict[str, Any]] = ()
    """A row for each of the first rejected links and files."""
    unlisted: int = 0
    """The number of further rejected ones."""
    text: str = ""
    """The part of the text that stays in the dialog."""


class AddDialog:
    """Handles the events of the dialog for new downloads in one tab."""

    def __init__(self, layout: Layout, uploads: Uploads) -> None:
        self._layout = layout
        self._uploads = uploads
        self._listing: asyncio.Task[Any] | None = None
        """The asyncio task that lists the folder for the latest preview. A newer preview cancels it."""
        self._choices: list[Choice] = []
        """The rows of the latest preview of a folder. The browser names the checked ones by number."""
        self._hub = ""
        """The URL of the Hugging Face mirror in the cluster's settings (`hf_endpoint`), or empty."""
        self._defaults: dict[str, Any] | None = None
        """Where the cluster's settings save new downloads (`deliver_to`), and whether tags can change that (`has_rules`)."""
        self._folder_logins: dict[str, ServerLogin] = {}
        """The login that the user has entered only for the previewed folder, by that folder's link."""
        layout.client.on_delete(self._stop_listing)
        dialog = AddDownloads(limits=LIMITS)
        dialog.on_query("check", self._check)
        dialog.on_action("checkFirst", self._check)
        dialog.on_query("preview", self._preview)
        dialog.on_action("login", self._ask_for_login)
        dialog.on_action("submit", self._submit)

    async def _check(self, event: dict[str, Any]) -> None:
        """Tell the browser how many links the typed text has, and which lines are invalid."""
        text = str(event.get("text", ""))[:MAX_TEXT]
        with suppress(AriaClusterError, TimeoutError):
            async with asyncio.timeout(SETTINGS_TIMEOUT_S):
                settings = await self._layout.store.client.settings()
            self._hub = settings.hf_endpoint
            self._defaults = {"deliver_to": settings.deliver_to or "", "has_rules": bool(settings.delivery_rules)}
        reply = {"type": "links_checked", "request": event.get("request"), "defaults": self._defaults}
        self._layout.send(reply | check_text(text, self._hub))

    def _stop_listing(self) -> None:
        if self._listing is not None:
            self._listing.cancel()

    async def _preview(self, event: dict[str, Any]) -> None:
        """Cancel the previous listing, and send the browser the files of the event's `folder`, if the event has one."""
        self._stop_listing()
        if not event.get("folder"):
            self._folder_logins = {}
            return
        self._listing, client = asyncio.current_task(), self._layout.store.client
        reply = {"type": "folder_listed", "request": event.get("request")}
        await finish_removals()
        try:
            preview = await client.preview_group(self._group_request(event))
            if preview.group:  # The folder was added before, so the dialog starts with the patterns from then.
                known = (await client.task(preview.group)).group
                if known:
                    reply["patterns"] = {"include": "\n".join(known.include), "exclude": "\n".join(known.exclude)}
        except AriaClusterError as error:
            self._layout.send(reply | {"error": translate(error.message), "code": error.code} | _login_problem(error))
            if key := refused_key_in(error.message):
                self._listing = None
                ask_to_accept_key(self._layout, ServerKey(*key), lambda: self._preview(event))
        else:
            self._choices = choices_of(preview)
            self._layout.send(reply | {"preview": preview_row(preview), "files": self._choices})

    def _ask_for_login(self, event: dict[str, Any]) -> None:
        """Ask for the login of the previewed folder, and then let the browser list that folder again."""
        link = str(event.get("url", ""))

        def use(login: ServerLogin | None) -> None:
            self._folder_logins = {link: login} if login else {}
            self._layout.send({"type": "folder_login"})

        if server := server_of(link):
            ask_for_folder(self._layout, server, use, renews=bool(event.get("renews")))

    def _group_request(self, form: dict[str, Any]) -> GroupCreate:
        """Return the result of `parse_group`, with the login that the user has entered for that folder."""
        request = parse_group(form)
        if (login := self._folder_logins.get(request.url or "")) is None:
            return request
        protocol = "http" if server_of(request.url or "").startswith("http") else "ftp"
        options = _login_options(login.user, login.password, [protocol])
        defaults = msgspec.structs.replace(
            request.defaults,
            options=request.defaults.options | options,
            headers=[*request.defaults.headers, *login.headers],
        )
        return msgspec.structs.replace(request, defaults=defaults)

    async def _submit(self, form: dict[str, Any]) -> dict[str, Any]:
        await finish_removals()
        return (await self._add(form))._asdict()

    async def _add(self, form: dict[str, Any]) -> AddResult:
        """Add the links and uploaded files of the submitted form, and return which of them the node has rejected."""
        text, tokens = str(form.get("text", "")), [str(token) for token in form.get("files", [])]
        if len(text) > MAX_TEXT:
            raise InvalidInput("add.too_long", field="text")
        if not text.strip() and not tokens:
            raise InvalidInput("add.nothing", field="text")
        if (form.get("folder") or {}).get("is_file"):
            return await self._add_hub_file(form)
        if form.get("folder") or form.get("values", {}).get("name"):
            return await self._add_group(form)
        options = parse_options(form.get("values", {}), force=bool(form.get("force")))
        client = self._layout.store.client
        key = str(form.get("key", "")) or None  # With this idempotency key, a repeated click adds nothing twice.
        added: list[str] = []
        rejected: dict[str, BatchItem] = {}
        warnings: set[str] = set()
        remaining = ""  # The rejected part of the text stays in the dialog.
        pause = {PAUSE_METADATA: "true"} if form.get("values", {}).get("choose_files") else {}
        if text.strip():
            for_links = msgspec.structs.replace(options, options=options.options | pause)
            results, rest = await add_hub_files(client, text, for_links, self._hub)
            if rest.strip():
                batch = await client.submit_list(rest, for_links, key=key and f"{key}-list")
                results += batch.results
                warnings.add(batch.warning_code)
            added += [item.id for item in results if item.id]
            rejected_by_line = {item.line: item for item in results if item.problem is not None}
            lines = text.split("\n")
            listed = sorted(line for line in rejected_by_line if 0 < line <= len(lines))
            rejected = {lines[line - 1].strip(): rejected_by_line[line] for line in listed}
            remaining = rejected_text(text, rejected_by_line)
        files = {token: self._uploads.get(token) for token in tokens}
        for token, file in files.items():
            wanted_numbers = map(int, form.get("selections", {}).get(token, []))
            selected = format_ranges(wanted_numbers, (number for number, _, _ in file.files))
            chosen = {"select-file": selected} if selected else {}
            task = msgspec.structs.replace(
                options, **{file.kind: to_base64(file.data)}, options=options.options | chosen
            )
            result = await client.submit_all([task], key=key and f"{key}-{token}")
            [item] = result.results
            warnings.add(result.warning_code)
            if item.replaced_trackers:  # It doesn't count as added, or Undo would remove the existing download.
                self._layout.toast(t("tracker.replaced", id=item.id), tone="ok", seconds=HINT_S)
                self._uploads.discard(token)
            elif item.problem is None:
                added.append(item.id or "")
                self._uploads.discard(token)
            else:
                rejected[file.name] = item
        outcome = await self._report(added, rejected, remaining)
        for warning in filter(None, warnings):
            self._layout.toast(translate(warning), seconds=HINT_S)
        if pause and added and not rejected:
            ui.navigate.to(f"/downloads/{added[0]}" if len(added) == 1 else "/downloads")
        return outcome

    async def _add_hub_file(self, form: dict[str, Any]) -> AddResult:
        """Add the file on Hugging Face that the dialog has previewed, with its checked parts, and report the result."""
        client, request = self._layout.store.client, parse_group(form)
        wanted = set(form["folder"].get("wanted", []))
        unchecked = {choice.path for choice in self._choices if choice.number not in wanted}
        files = [file for file in await _find_hub_files(client, request) if file.out not in unchecked]
        tasks = [file.to_task(request.defaults) for file in files]
        results = (await client.submit_all(tasks, key=str(form.get("key", "")) or None)).results
        rejected = {file.url: item for file, item in zip(files, results, strict=True) if item.problem}
        return await self._report([item.id for item in results if item.id], rejected, form["text"])

    async def _add_group(self, form: dict[str, Any]) -> AddResult:
        """Add the form's folder, or its links under one name, as a single download, and report the result."""
        client, request = self._layout.store.client, self._group_request(form)
        if folder := form.get("folder"):
            wanted = set(folder.get("wanted", []))
            # If the link names a model's quantization, such as `:Q4_K_M`, the node adds all its files to `include`.
            # Then only `exclude` can leave out one of them.
            may_include = not quantization_of(request.url or "", self._hub)
            include, exclude = narrow_patterns(
                self._choices, wanted, request.include, request.exclude, may_include=may_include
            )
            request = msgspec.structs.replace(request, include=include, exclude=exclude)
        result = await client.add_group(request)
        if result.task.is_out_of_reach and not result.new_keepers:
            row = {"text": result.task.name, "task": result.task.id, **_out_of_reach_fields()}
            return AddResult(rejected=[row], text=form["text"])
        # If the link was tried as a single file before and has failed, the new folder replaces that failed download.
        if failed := form.get("failed_task"):
            # Ignore an error of the removal, because the folder has been added anyway.
            with suppress(AriaClusterError):
                await client.bulk_action("remove", TaskFilter(ids=[str(failed)], status=["failed"]))
            ui.navigate.to(f"/downloads/{result.task.id}")
        self._layout.toast(
            result_text(result, replace=request.replace),
            tone="ok",
            undo=(lambda: self._undo([result.task.id])) if result.created else None,
        )
        if note := stored_note(result.changes):
            self._layout.toast(note, seconds=HINT_S)
        if absent_count := result.changes.absent.count:
            self._layout.toast(t("folder.changes.absent", n=absent_count), seconds=HINT_S)
        if superseded := result.changes.superseded_folder:
            self._layout.toast(t("folder.superseded", folder=superseded), seconds=HINT_S)
        if result.suggests_hf_cache:
            self._layout.toast(t("hf_cache.hint"), seconds=HINT_S)
        if problem := cache_problem(result.task):
            self._layout.toast(translate(problem), seconds=HINT_S)
        return AddResult()

    async def _is_out_of_reach(self, task_id: str) -> bool:
        """Return whether an existing download is completed, but all copies of its files are offline."""
        with suppress(AriaClusterError):  # After an error, the download is reported like any other duplicate.
            return (await self._layout.store.client.task(task_id)).is_out_of_reach
        return False

    async def _report(self, added: list[str], rejected: dict[str, BatchItem], remaining: str) -> AddResult:
        """Show a toast about the added downloads, and return the dialog's rows for the rejected ones.

        `added` has task ids, and `rejected` the node's answers by link or file name. The text `remaining` stays in the dialog.
        """
        rows = rejected_rows(rejected)
        for row in rows:
            if row["code"] == "duplicate" and row["task"] and await self._is_out_of_reach(row["task"]):
                row |= _out_of_reach_fields()
        if added:
            undo = (lambda: self._undo(added)) if len(added) <= MAX_UNDO else None
            self._layout.toast(t("add.done", n=len(added)), tone="ok", undo=undo)
        return AddResult(len(added), rows, max(0, len(rejected) - len(rows)), remaining)

    async def _undo(self, ids: list[str]) -> None:
        """Remove the added downloads from the list again, and say if that leaves finished files behind."""
        client, added = self._layout.store.client, TaskFilter(ids=ids)
        _, files = await client.preview_action("delete", [added])
        await client.bulk_action("remove", added)
        if files.freed_on:
            text = t("add.undone_files_stay", size=format_size(files.freed_bytes), nodes=files.freed_on)
            self._layout.toast(text, seconds=HINT_S)


async def add_hub_files(client: NodeClient, text: str, defaults: TaskCreate, hub: str) -> tuple[list[BatchItem], str]:
    """Add each link to a single file on Hugging Face with its checksum and its other parts.

    Return a result for each download, and the text with the lines of those links left empty.
    """
    lines = text.split("\n")
    results: list[BatchItem] = []
    seen: set[tuple[str, str | None, str]] = set()
    entries, errors = input_file.read(text)
    invalid_lines = {error.line for error in errors}
    invalid_entries = {error.entry for error in errors}
    ends = [*(entry.line - 1 for entry in entries[1:]), len(lines)]
    for entry, end in zip(entries, ends, strict=False):
        link, task = entry.urls[0], msgspec.structs.replace(entry.to_task(defaults), urls=None)
        is_hub_file = len(entry.urls) == 1 and may_be_hub_file(link, hub)
        if not is_hub_file or entry.line in invalid_entries:
            continue
        try:
            files = await _find_hub_files(client, GroupCreate(url=link, defaults=task))
            # Each part of a split file brings all parts, and the user may have given several of them.
            new_files = [file for file in files if (task.dir, file.out, file.url) not in seen]
            batch = await client.submit_all([file.to_task(task) for file in new_files])
            seen.update((task.dir, file.out, file.url) for file in new_files)
            results += [msgspec.structs.replace(item, line=entry.line) for item in batch.results]
        except AriaClusterError as error:
            results.append(BatchItem(problem=problem_of(error), line=entry.line))
        for number in set(range(entry.line, end + 1)) - invalid_lines:
            lines[number - 1] = ""
    return results, "\n".join(lines)


async def _find_hub_files(client: NodeClient, request: GroupCreate) -> list[SingleFile]:
    """Return the file on Hugging Face that the request names, and its other parts. Raises `InvalidInput` for a folder."""
    preview = await client.preview_group(msgspec.structs.replace(request, detect=True))
    if not preview.single_files:
        raise InvalidInput("folder.not_alone", field="text")
    return preview.single_files


def _out_of_reach_fields() -> dict[str, str]:
    """Return the fields that mark a rejected link as a duplicate whose files can't be reached now."""
    return {"code": "out_of_reach", "reason": t("add.out_of_reach")}


def _login_problem(error: AriaClusterError) -> dict[str, str]:
    """Return the fields that make the preview offer the login dialog, if the listing has failed for lack of a login."""
    if refusal := refusal_in(error.message):
        return {"login": "refused", "error": translate(refusal)}
    causes = causes_in(error.message)
    return {"login": "needed"} if Cause.LOGIN_NEEDED in causes and Cause.REDIRECT_FAILED not in causes else {}


def _login_options(user: str, password: str, protocols: list[str]) -> dict[str, str]:
    """Return aria2's options for a login with these protocols, `http` or `ftp`; none if there is no user."""
    login = {"user": user, "passwd": password} if user else {}
    return {f"{protocol}-{name}": value for protocol in protocols for name, value in login.items()}


def _lines(text: object) -> list[str]:
    return [line.strip() for line in str(text).split("\n") if line.strip()]


def parse_group(form: dict[str, Any]) -> GroupCreate:
    """Turn the submitted form into the request for a group: for its `folder` if it has one, or else for its links.

    Raises `InvalidInput` with the wrong field.
    """
    values, folder = form.get("values", {}), form.get("folder") or {}
    if not folder.get("is_file"):
        values = values | {"out": "", "checksum": ""}  # The files of a group have their own names and checksums.
    name = str(values.get("name", "")).strip() or None
    defaults = parse_options(values, force=bool(form.get("force")))
    if not folder:
        return GroupCreate(text=str(form.get("text", "")), name=name, defaults=defaults)
    if token := str(folder.get("token", "")).strip():
        defaults = msgspec.structs.replace(defaults, headers=[*defaults.headers, f"Authorization: Bearer {token}"])
    return GroupCreate(
        url=str(folder.get("url", "")),
        name=name,
        include=_lines(folder.get("include", "")),
        exclude=_lines(folder.get("exclude", "")),
        defaults=defaults,
        hub=str(folder.get("hub", "")).strip(),
        replace=bool(folder.get("replace")),
        listing=str(folder.get("listing") or ""),
        detect=bool(folder.get("detect")),
        sync_every=parse_interval(folder) or None,
    )


def parse_options(values: dict[str, Any], *, force: bool) -> TaskCreate:
    """Turn the form's fields into the options that all its new downloads share. Raises `InvalidInput` with the wrong field."""
    hosts = str(values.get("trusted_hosts", "")).replace(",", " ").split()
    user, password = str(values.get("user", "")).strip(), str(values.get("password", ""))
    if password and not user:
        raise InvalidInput("add.no_user", field="user")
    login = _login_options(user, password, ["http", "ftp"])
    check = {CHECK_INTEGRITY: "true"} if values.get("check_existing") else {}
    options: dict[str, Any] = {
        "out": str(values.get("out", "")).strip() or None,
        "dir": str(values.get("dir", "")).strip(),
        "node": str(values.get("node", "")).strip() or None,
        "deliver_to": str(values.get("deliver_to", "")).strip() or None,
        "copies": values.get("copies") or None,
        "priority": str(values.get("priority", "")) or DEFAULT_PRIORITY,
        "tags": read_tags(str(values.get("tags", "")), "tags"),
        "prefer_tags": read_tags(str(values.get("prefer_tags", "")), "prefer_tags"),
        "headers": _lines(values.get("headers", "")),
        "checksum": str(values.get("checksum", "")).strip() or None,
        "not_before": values.get("not_before") or None,
        "paused": bool(values.get("paused")),
        "options": parse_limits(values, {}) | login | check | ({TRUSTED_HOSTS: ",".join(hosts)} if hosts else {}),
        "force": force,
    }
    return convert(options, TaskCreate)
