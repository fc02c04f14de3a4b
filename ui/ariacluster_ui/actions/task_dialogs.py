"""Dialogs for actions on one or many downloads: move, share, new link, edit, sync."""

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from ariacluster.domain import path_patterns
from ariacluster.domain.causes import refused_key_in
from ariacluster.domain.checksums import normalize_checksum
from ariacluster.domain.documents.file_selection import PAUSE_METADATA, SELECT_FILE, format_ranges, selection_of
from ariacluster.domain.errors import AriaClusterError, InvalidInput, InvalidTransition, NotEnoughSpace
from ariacluster.domain.task_spec import PRIORITIES
from ariacluster.domain.task_validation import MAX_OPTION_CHARS
from ariacluster.protocol.conversion import convert
from ariacluster.protocol.groups import SyncRequest
from ariacluster.protocol.requests import DEFAULT_SHARE_LIFETIME_S, ShareRequest, TaskPatch
from ariacluster.protocol.task_resources import LiveResource, ServerKey, TaskResource
from ariacluster.protocol.text_values import read_tags
from ariacluster.units import DAY, HOUR, format_size
from ariacluster_ui.actions.confirm_and_undo import OneTask, TaskActions
from ariacluster_ui.actions.login_dialogs import ask_for_task
from ariacluster_ui.actions.remove_copy import ask_to_remove_copy
from ariacluster_ui.actions.save_to import ask_for_one, keep_here
from ariacluster_ui.actions.server_key_dialog import ask_to_accept_key
from ariacluster_ui.form_dialog import (
    Field,
    button_field,
    checkbox_field,
    files_field,
    is_loopback,
    link_field,
    open_dialog,
    radio_field,
    select_field,
    text_field,
)
from ariacluster_ui.i18n import t, translate
from ariacluster_ui.layout import HINT_S, Layout
from ariacluster_ui.presenters.allowed_actions import ACTIONS, MAX_EXCLUDED_FILES
from ariacluster_ui.presenters.groups import change_rows, interval_options, path_in_group, replace_action, result_text
from ariacluster_ui.presenters.quantities import read_number
from ariacluster_ui.presenters.task_limits import DOWNLOAD_LIMIT, LIMITS, SEEDING_LIMITS, limit_text, parse_limits
from ariacluster_ui.presenters.tasks import file_list_warnings, skipped_rows

LINK_LIFETIMES = {"hour": HOUR, "day": DAY, "week": 7 * DAY}
"""The choices for how long a shared link works, in seconds, by the value of the form field."""

DEFAULT_LINK_LIFETIME = next(key for key, seconds in LINK_LIFETIMES.items() if seconds == DEFAULT_SHARE_LIFETIME_S)


class TaskDialogs(TaskActions):
    """All actions on a single download, with their dialogs. `current_task` returns that download, or None if it is unknown."""

    def __init__(
        self, layout: Layout, current_task: Callable[[], TaskResource | None], on_change: Callable[[], Awaitable[None]]
    ) -> None:
        super().__init__(layout, on_change)
        self._current_task = current_task

    async def handle(self, action: str, *, file: int = 0, node: str = "") -> None:
        """Run an action of `ACTIONS` on the download, or open the action's dialog.

        For `share`, `file` is the number of the file to share; 0 shares the whole download. For `remove_copy`, `node`
        is the id or name of the node that has the copy.
        """
        task = self._current_task()
        if task is None or action not in ACTIONS:
            return
        dialogs: dict[str, Callable[[TaskResource], None]] = {
            "move": self.move,
            "relink": self.relink,
            "correct_checksum": self.correct_checksum,
            "log_in": self.trust,
            "trust": self.trust,
            "edit": self.edit,
            "start_seeding": self.seed,
            "edit_seeding": self.seed,
            "save_to": self.save_to,
            "edit_schedule": self.edit_schedule,
            "share": partial(self.share, file=file),
            "add_folder": self.add_folder,
        }
        dialog = dialogs.get(action)
        if dialog is not None:
            dialog(task)
        elif action in ("sync", "replace_changed"):
            await self.sync(task, replace=action == "replace_changed")
        elif action == "accept_key":
            if task.refused_key:
                ask_to_accept_key(self._layout, task.refused_key, self.on_change)
        elif action == "remove_copy":
            ask_to_remove_copy(self._layout, task, node, self.on_change)
        elif action == "keep_here":
            holder = task.locations[0].node.name if task.locations else task.node_name
            done = t("task.done.keep_here", name=task.name, node=holder)
            await self._finish(keep_here(self._layout.store.client, task), done)
        elif action == "download_first":
            editing = self._layout.store.client.edit(task.id, TaskPatch(first=True))
            await self._finish(editing, t("task.done.download_first", name=task.name))
        elif action == "accept_skipped":
            self.accept_skipped(task)
        elif action == "exclude_failed":
            await self.exclude_failed(task)
        else:
            await self.run(action, OneTask(task))

    def add_folder(self, task: TaskResource) -> None:
        """Open the dialog for new downloads with the link of a task that has turned out to be a folder."""
        values = {name: getattr(task, name) or "" for name in ("dir", "priority", "node", "deliver_to", "copies")}
        folder = {"url": task.url, "task": task.id, "values": values | {"tags": format_tags(task.tags)}}
        self._layout.send({"type": "open_add_dialog", "folder": folder})

    async def sync(self, task: TaskResource, *, replace: bool = False, force: bool = False) -> None:
        """List a group's source again and download its new files. Then show what has changed, and offer to replace that.

        With `replace`, changed files are replaced at once. `force` goes on although there is too little disk space.
        """
        client, heading = self._layout.store.client, t("folder.sync", name=task.name)
        waiting = open_dialog(heading, t("folder.listing"))
        try:
            result = await client.sync_group(task.id, SyncRequest(replace=replace, force=force))
        except AriaClusterError as error:
            if key := refused_key_in(error.message):
                ask_to_accept_key(self._layout, ServerKey(*key), partial(self.sync, task, replace=replace, force=force))
                return
            with self._layout.client.content:
                open_dialog(
                    heading,
                    warnings=[translate(error.message)],
                    action=t("add.anyway") if isinstance(error, NotEnoughSpace) else "",
                    submit=lambda _: self.sync(task, replace=replace, force=True),
                )
            return
        finally:
            if not waiting.is_deleted:
                waiting.delete()
        action = replace_action(task, result.changes)
        with self._layout.client.content:  # The dialog belongs to the tab, because the user may have left the page.
            if replace:
                self._layout.toast(t("folder.replacing", name=task.name), tone="ok")
                if folder := result.changes.superseded_folder:
                    self._layout.toast(t("folder.superseded", folder=folder), seconds=HINT_S)
            else:
                open_dialog(
                    heading,
                    result_text(result),
                    fields=[{"name": "changes", "type": "changes", "rows": change_rows(result.changes)}],
                    action=action,
                    submit=lambda _: self.sync(task, replace=True),
                    cancel=t("folder.keep"),
                    danger=bool(action),
                )
        await self.on_change()

    def accept_skipped(self, task: TaskResource) -> None:
        """Show the entries that the listing of a group has skipped, and offer to complete the group without them."""
        if task.group is None:
            return
        client, skipped = self._layout.store.client, task.group.skipped

        async def submit(_: dict[str, Any]) -> None:
            request = SyncRequest(exclude=skipped.accept_with)
            await self._finish(client.sync_group(task.id, request), t("folder.accept.done", name=task.name))

        fields = [{"name": "changes", "type": "changes", "rows": skipped_rows(skipped)}]
        heading, text, action = t("folder.accept.title"), t("folder.accept.text"), t("task.do.accept_skipped")
        open_dialog(heading, text, action=action, submit=submit, fields=fields)

    async def exclude_failed(self, task: TaskResource) -> None:
        """Show the failed files of a group, and offer to complete the group without them."""
        client, paths = self._layout.store.client, list[str]()
        async for page in client.file_pages(task.id, status="failed"):
            paths += [path_in_group(task, file) for file in page.files]
            if len(paths) > MAX_EXCLUDED_FILES:
                raise InvalidInput("folder.exclude.too_many")

        async def submit(_: dict[str, Any]) -> None:
            request = SyncRequest(exclude=[path_patterns.escape(path) for path in paths])
            await self._finish(client.sync_group(task.id, request), t("folder.exclude.done", name=task.name))

        rows = [{"kind": "failed", "count": len(paths), "size": 0, "paths": paths}]
        fields = [{"name": "changes", "type": "changes", "rows": rows}]
        heading, text, action = t("folder.exclude.title"), t("folder.exclude.text"), t("folder.exclude.action")
        with self._layout.client.content:
            open_dialog(heading, text, action=action, submit=submit, fields=fields)

    def move(self, task: TaskResource) -> None:
        """Open the dialog that moves an unfinished download to another node."""

        async def submit(values: dict[str, Any]) -> None:
            moving = self._layout.store.client.move(task.id, str(values.get("node")))
            await self._finish(moving, t("task.done.move", name=task.name))

        if (field := _node_field(self._layout, task.node_id)) is not None:
            heading, text, action = t("task.do.move"), t("task.move.text"), t("task.move.action")
            open_dialog(heading, text, action=action, submit=submit, fields=[field])

    def save_to(self, task: TaskResource) -> None:
        """Open the dialog that chooses the nodes on which the download's files are saved."""

        async def report() -> None:
            self._layout.toast(t("task.done.save_to", name=task.name), tone="ok")
            await self.on_change()

        ask_for_one(self._layout.store, task, report)

    def share(self, task: TaskResource, *, file: int = 0) -> None:
        """Open the dialog that creates or revokes links to a download's files. `file` is a file's number, or 0 for all."""

        async def submit(values: dict[str, Any]) -> None:
            client = self._layout.store.client
            if values.get("revoke"):
                await self._finish(client.revoke_links(task.id), t("task.share.revoked", name=task.name))
                return
            lifetime = str(values.get("lifetime"))
            link = await client.share(task.id, ShareRequest(file=file, expires_in=LINK_LIFETIMES[lifetime]))
            advice = t("task.share.loopback" if is_loopback(link.url) else "task.share.scan")
            fields = [link_field("link", link.url)]
            heading, text = t("task.share.ready"), f"{t(f'task.share.until.{lifetime}')} {advice}"
            with self._layout.client.content:
                open_dialog(heading, text, fields=fields)
            await self.on_change()

        options = [(key, t(f"task.share.{key}"), "") for key in LINK_LIFETIMES]
        fields = [
            radio_field("lifetime", t("task.share.lifetime"), DEFAULT_LINK_LIFETIME, options),
            button_field("revoke", t("task.share.revoke"), t("task.share.revoke_help")),
        ]
        action = t("task.share.create")
        key = "task.share.file" if file else "task.share"
        open_dialog(t(f"{key}.title"), t(f"{key}.text"), action=action, submit=submit, fields=fields)

    def relink(self, task: TaskResource) -> None:
        """Open the dialog that gives a download a new link, for example because the old one has expired."""

        async def submit(values: dict[str, Any]) -> None:
            links = str(values.get("url", "")).split()
            if not links:
                raise InvalidInput("task.relink.missing", field="url")
            header = str(values.get("headers", "")).strip()
            relinking = self._layout.store.client.relink(task.id, links, headers=[header] if header else None)
            await self._finish(relinking, t("task.relink.done", name=task.name))

        fields = [
            text_field("url", t("task.relink.url"), help=t("task.relink.help"), placeholder="https://…"),
            text_field("headers", t("task.relink.header"), help=t("task.relink.header_help"), placeholder="Cookie: …"),
        ]
        action = t("task.do.relink")
        open_dialog(t("task.relink.title"), t("task.relink.text"), action=action, submit=submit, fields=fields)

    def correct_checksum(self, task: TaskResource) -> None:
        """Open the dialog that corrects or drops the checksum that a download has failed."""

        async def submit(values: dict[str, Any]) -> None:
            checksum = None if values.get("drop") else normalize_checksum(str(values.get("checksum", "")))
            if checksum in ("", task.checksum):
                raise InvalidInput("task.checksum.unchanged", field="checksum")
            editing = self._layout.store.client.edit(task.id, TaskPatch(checksum=checksum))
            await self._finish(editing, t("task.done.correct_checksum", name=task.name))

        actual = t("task.checksum.actual", checksum=task.actual_checksum) if task.actual_checksum else ""
        fields = [
            text_field("checksum", t("task.checksum"), task.checksum or "", help=actual, placeholder="sha-256=…"),
            button_field("drop", t("task.checksum.drop"), t("task.checksum.drop_help")),
        ]
        heading, text = t("task.do.correct_checksum"), t("task.checksum.text")
        open_dialog(heading, text, action=t("task.checksum.action"), submit=submit, fields=fields)

    def trust(self, task: TaskResource) -> None:
        """Open the dialog that continues a download with a login."""
        ask_for_task(self._layout, task, self.on_change)

    def edit(self, task: TaskResource) -> None:
        """Open the dialog for a download's name, priority, tags, node, folder and limits."""

        async def submit(values: dict[str, Any]) -> None:
            patch = parse_changes(values, task)
            if patch != TaskPatch():
                editing = self._layout.store.client.edit(task.id, patch)
                await self._finish(editing, t("task.done.edit", name=task.name))

        priorities = _priorities()
        names = {node.id: node.name for node in self._layout.store.nodes.values()}
        pinned = task.pinned_node_name or ""
        nodes = {name: name for name in sorted(names.values()) if name != pinned} | {task.node or "": pinned}
        is_torrent = task.info_hash or task.url.endswith(".torrent")
        limits = list(LIMITS) if is_torrent else [DOWNLOAD_LIMIT]
        tags, tags_help = format_tags(task.tags), t("task.edit.tags_help")
        fields = [
            select_field("priority", t("task.priority"), task.priority, priorities),
            text_field("tags", t("task.edit.tags"), tags, help=tags_help, placeholder="gpu=yes"),
            select_field("node", t("task.edit.node"), task.node or "", nodes | {"": t("add.any_node")}),
            text_field("dir", t("task.edit.dir"), task.dir, help=t("task.edit.dir_help")),
            text_field("max_attempts", t("task.edit.attempts"), str(task.max_attempts)),
            *(limit_field(name, limit_text(name, task.options)) for name in limits),
        ]
        if task.group:  # A group can't change its directory, because its files must stay together.
            fields = [field for field in fields if field["name"] != "dir"]
        elif not (is_torrent or task.document):  # Torrents and Metalinks name their own files.
            fields.insert(0, text_field("out", t("add.file_name"), task.name))
        open_dialog(t("task.edit.title"), action=t("save"), submit=submit, fields=fields)

    def seed(self, task: TaskResource) -> None:
        """Open the dialog with the limits of a downloaded torrent's seeding. It starts the seeding, if that has ended."""
        action = "edit_seeding" if task.seeding else "start_seeding"
        client, known = self._layout.store.client, task.options

        async def change(values: dict[str, Any]) -> TaskResource:
            nonlocal known
            changes = parse_limits(values, known)
            edited = await client.edit(task.id, TaskPatch(options=changes))
            # The dialog stays open if the limits are too low, and its next try starts from them.
            known = {name: value for name, value in {**known, **changes}.items() if value is not None}
            try:
                return edited if task.seeding else await client.run_action(task.id, "start-seeding")
            except InvalidTransition:
                raise InvalidInput("task.seed.too_low", field="seed-ratio") from None

        async def submit(values: dict[str, Any]) -> None:
            await self._finish(change(values), t(f"task.done.{action}", name=task.name))

        ratio = task.seeding_details.ratio if task.seeding_details else 0.0
        has_limit = any(name in task.options for name in SEEDING_LIMITS)
        shown = task.options if has_limit else {"seed-ratio": str(int(ratio) + 1)}
        open_dialog(
            t(f"task.do.{action}"),
            t("task.seed.text", ratio=f"{ratio:.2f}"),
            action=t("save" if task.seeding else "task.do.start_seeding"),
            submit=submit,
            fields=[limit_field(name, limit_text(name, shown)) for name in SEEDING_LIMITS],
        )

    def edit_schedule(self, task: TaskResource) -> None:
        """Open the dialog that sets how often a group is synced with its source."""

        sync = task.group.sync if task.group else None
        every, replaces = (sync.every, sync.replaces) if sync else (0, False)

        async def submit(values: dict[str, Any]) -> None:
            shown = {"sync_every": every, "sync_replaces": replaces}
            entered = {"sync_every": parse_interval(values), "sync_replaces": bool(values.get("sync_replaces"))}
            if changes := dict(entered.items() - shown.items()):
                editing = self._layout.store.client.edit(task.id, convert(changes, TaskPatch))
                await self._finish(editing, t("task.done.edit", name=task.name))

        fields = [
            select_field("sync_every", t("sync.every"), str(every), interval_options(every)),
            checkbox_field("sync_replaces", t("sync.replaces"), replaces),
        ]
        open_dialog(t("folder.sync", name=task.name), t("sync.help"), action=t("save"), submit=submit, fields=fields)

    def choose_files(self, live: LiveResource) -> None:
        """Open the dialog that changes which files of a torrent are downloaded."""
        if (task := self._current_task()) is None or not live.files:
            return

        async def submit(values: dict[str, Any]) -> None:
            await self._finish(self._select_files(task, live, values), t("task.done.edit", name=task.name))

        heading, text, fields = t("task.choose_files"), t("task.choose_files.text"), [files_field("files", live.files)]
        open_dialog(heading, text, action=t("save"), submit=submit, fields=fields, warnings=file_list_warnings(live))

    async def start_with_files(self, live: LiveResource, values: dict[str, Any]) -> None:
        """Start a torrent that is paused until the user has chosen its files. `values["files"]` has their numbers."""
        if (task := self._current_task()) is not None and task.file_choice:
            await self._select_files(task, live, values)
            await self.run("resume", OneTask(task))

    async def _select_files(self, task: TaskResource, live: LiveResource, values: dict[str, Any]) -> None:
        """Store the chosen files of a torrent in its options. Raises `InvalidInput` if that choice is not possible."""
        numbers, offered = set(map(int, values.get("files", []))), [file.number for file in live.files]
        if not (ranges := format_ranges(numbers, offered)):
            raise InvalidInput("task.choose_files.none", field="files")
        if len(ranges) > MAX_OPTION_CHARS:
            raise InvalidInput("task.choose_files.scattered", field="files")
        # If all files are chosen, the option can go, unless a magnet link has its own selection, which would apply again.
        is_default = numbers.issuperset(offered) and not selection_of(task.urls)
        patch = TaskPatch(options={SELECT_FILE: None if is_default else ranges, PAUSE_METADATA: None})
        await self._layout.store.client.edit(task.id, patch)

    async def _finish(self, request: Awaitable[Any], text: str) -> None:
        """Await a request to the node. If it succeeds, show `text` as a toast and refresh the page."""
        await request
        self._layout.toast(text, tone="ok")
        await self.on_change()


def _priorities() -> dict[str, str]:
    return {priority: t(f"priority.{priority}") for priority in PRIORITIES}


def limit_field(name: str, text: str = "") -> Field:
    """Return the field for one of a download's `LIMITS`."""
    return text_field(name, t(f"option.{name}"), text, help=t(f"option.{name}.help"), unit=LIMITS[name])


def _node_field(layout: Layout, current: str | None = None) -> Field | None:
    """Return radio buttons for the nodes to which a download can move from the node `current`.

    If there are none, show a toast that says so, and return None.
    """
    nodes = [
        node
        for node in sorted(layout.store.nodes.values(), key=lambda node: node.name)
        if node.status in ("online", "busy") and node.id != current
    ]
    if not nodes:
        layout.toast(t("task.move.none"), tone="error")
        return None
    options = []
    for node in nodes:
        disks = [(node.disk_free, node.disk_total), *((disk.free, disk.total) for disk in node.disks if disk.available)]
        free = " + ".join(format_size(space) if total else "?" for space, total in disks)
        options.append((node.id, node.name, t("task.move.free", used=node.used_slots, n=node.total_slots, size=free)))
    return radio_field("node", t("task.move.to"), nodes[0].id, options)


Run = Callable[..., Awaitable[None]]
"""Runs an action on many downloads, with the arguments of `NodeClient.bulk_action`."""


def move_many(layout: Layout, number: int, run: Run) -> None:
    """Open the dialog that moves `number` unfinished downloads to another node."""
    field = _node_field(layout)
    if field is None:
        return

    async def submit(values: dict[str, Any]) -> None:
        await run(node=str(values.get("node")))

    heading, text = t("tasks.move.title", n=number), t("task.move.text")
    open_dialog(heading, text, action=t("task.move.action"), submit=submit, fields=[field])


def edit_many(layout: Layout, number: int, run: Run) -> None:
    """Open the dialog that edits `number` downloads at once. A field that is left empty changes nothing."""

    async def submit(values: dict[str, Any]) -> None:
        if (changes := parse_common_changes(values)) != TaskPatch():
            await run(changes=changes)

    priorities = {"": t("tasks.edit.keep")} | _priorities()
    fields = [
        text_field("tags", t("tasks.edit.tags"), help=t("task.edit.tags_help"), placeholder="gpu=yes"),
        text_field("untag", t("tasks.edit.untag"), help=t("tasks.edit.untag_help"), placeholder="gpu"),
        select_field("priority", t("task.priority"), "", priorities),
        text_field("dir", t("task.edit.dir"), help=t("task.edit.dir_help"), placeholder=t("tasks.edit.keep")),
        text_field("max_attempts", t("task.edit.attempts"), placeholder=t("tasks.edit.keep")),
        limit_field(DOWNLOAD_LIMIT),
    ]
    open_dialog(t("tasks.edit.title", n=number), action=t("save"), submit=submit, fields=fields)


def format_tags(tags: dict[str, str]) -> str:
    """Write tags as `gpu=yes, place=attic`, the form that `read_tags` reads."""
    return ", ".join(f"{key}={value}" for key, value in sorted(tags.items()))


def changed_tags(values: dict[str, Any], before: dict[str, str]) -> dict[str, str | None]:
    """Return the tags that the user has added or changed in a form's field `tags`, and None for each removed one."""
    shown = format_tags(before)
    entered = str(values.get("tags", shown))
    if entered == shown:
        return {}
    tags = read_tags(entered, "tags")
    # As on the command line, `vpn=` removes that tag.
    return {key: tags.get(key) or None for key in before | tags if tags.get(key) != before.get(key)}


def parse_interval(values: dict[str, Any]) -> int:
    """Return the seconds between two syncs that a form asks for; 0 for none."""
    return read_number(str(values.get("sync_every", 0)), "sync_every")


def parse_changes(values: dict[str, Any], task: TaskResource) -> TaskPatch:
    """Turn the values of the edit dialog into a patch with what has changed. Raises `InvalidInput` with the wrong field."""
    changes: dict[str, Any] = {}
    name = str(values.get("out", task.name)).strip()
    if name != task.name.strip():
        changes["out"] = name or None
    priority = str(values.get("priority", task.priority))
    if priority != task.priority:
        changes["priority"] = priority
    if tags := changed_tags(values, task.tags):
        changes["tags"] = tags
    node = str(values.get("node", task.node or "")).strip() or None
    if node != task.node:
        changes["node"] = node
    folder = str(values.get("dir", task.dir)).strip()
    if folder != task.dir:
        changes["dir"] = folder
    if options := parse_limits(values, task.options):
        changes["options"] = options
    attempts = str(values.get("max_attempts", task.max_attempts)).strip()
    if attempts != str(task.max_attempts):
        changes["max_attempts"] = read_number(attempts, "max_attempts")
    return convert(changes, TaskPatch)


def parse_common_changes(values: dict[str, Any]) -> TaskPatch:
    """Turn the filled fields of the dialog for many downloads into a patch. Raises `InvalidInput` with the wrong field."""
    texts = {name: str(value).strip() for name, value in values.items()}
    changes: dict[str, Any] = {name: texts[name] for name in ("priority", "dir") if texts.get(name)}
    removed = (tag.partition("=")[0].strip() for tag in texts.get("untag", "").replace(",", " ").split())
    tags = dict.fromkeys(filter(None, removed)) | read_tags(texts.get("tags", ""), "tags")
    if tags:
        changes["tags"] = tags
    if options := parse_limits(values, {}):
        changes["options"] = options
    if attempts := texts.get("max_attempts"):
        changes["max_attempts"] = read_number(attempts, "max_attempts")
    return convert(changes, TaskPatch)
