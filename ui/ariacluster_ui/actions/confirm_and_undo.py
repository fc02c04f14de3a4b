"""Run an action on one or many downloads: ask first if it is final, report the result, and offer to undo it."""

from collections.abc import Awaitable, Callable, Sequence
from typing import Any, NamedTuple, Protocol, Self

from msgspec.structs import replace

from ariacluster.domain.task import ATTENTION
from ariacluster.protocol.requests import TaskFilter
from ariacluster.protocol.task_resources import BulkResult, TaskResource
from ariacluster.units import format_size
from ariacluster_ui.form_dialog import checkbox_field, open_dialog
from ariacluster_ui.i18n import t
from ariacluster_ui.layout import Layout, Undo
from ariacluster_ui.presenters.allowed_actions import ACTIONS, refusals
from ariacluster_ui.store import Store

MAX_IDS = 5000
"""The most task ids in one bulk request. They take 100 kB, well below the megabyte that a node accepts."""


class Result(NamedTuple):
    """The outcome of an action on one or many downloads."""

    changed: Target | None
    """The downloads that the action has changed; None if there are none."""
    unchanged: int = 0
    """The number of downloads for which the node has refused the action."""
    reason: str = ""
    """Why the node has refused the first of them, as a sentence in the visitor's language."""
    needs_more: bool = False
    """Whether the refused downloads need more than a retry, such as a login.

    The web app then hides `reason`, because that names a command of the CLI.
    """


class Confirmation(NamedTuple):
    """The question that a dialog asks before an action that can't be undone, in the visitor's language."""

    heading: str
    text: str
    action: str
    """The label of the button that confirms."""
    cancel: str
    """The label of the button that cancels."""
    deletable_bytes: int
    """The size of the finished files that are deleted if the user agrees to that."""
    deletable: Target
    """The downloads that `deletable_bytes` counts. The user has agreed only to these, so no other files may be deleted."""
    nodes: Sequence[str] = ()
    """The names of the nodes that have the files to delete."""
    warnings: Sequence[str] = ()


class NothingToDelete(NamedTuple):
    """Shown instead of a `Confirmation` if the node would delete the files of none of the selected downloads."""

    warnings: Sequence[str]
    """Sentences that say how many downloads the node refuses to delete."""


class Target(Protocol):
    """The downloads that an action applies to: `OneTask` or `ManyTasks`."""

    async def run(self, store: Store, action: str) -> Result:
        """Send the action, a key of `ACTIONS`, to the node without asking the user."""

    def done_text(self, action: str) -> str:
        """Return the text of the toast that reports the action's success."""

    async def confirmation(self, store: Store, action: str) -> Confirmation | NothingToDelete:
        """Return what to ask the user before `cancel`, `remove` or `delete`."""


class OneTask(NamedTuple):
    """A single download as the target of an action. Questions and toasts call it by its name."""

    task: TaskResource

    async def run(self, store: Store, action: str) -> Result:
        """Send the action to the node. Raises an `AriaClusterError` if the node refuses it."""
        if action in ("remove", "delete"):
            await store.client.remove(self.task.id, data=action == "delete")
        else:
            await store.client.run_action(self.task.id, ACTIONS[action].request or action)
        return Result(self)

    def done_text(self, action: str) -> str:
        """Return the text of the toast that reports the action's success, with the download's name."""
        return t(f"task.done.{action}", name=self.task.name)

    async def confirmation(self, store: Store, action: str) -> Confirmation:
        """Return what to ask the user before `cancel`, `remove` or `delete`. The text says what happens to the files."""
        task = self.task
        key = f"task.ask.{action}"
        places = task.locations or task.damaged
        holders = [place.node.name for place in places]
        text = t(
            f"{key}.{self._text_variant(action)}",
            size=format_size(task.stored_bytes),
            node=", ".join(holders) or task.node_name,
            others=", ".join(task.spared_keepers),
        )
        warnings = _schedule_warnings([task.name] if task.is_synced and action != "cancel" else [])
        if action == "remove" and task.group and task.group.revision and task.locations:
            warnings += _model_warnings([task.name])
        return Confirmation(
            heading=t(key, name=task.name),
            text=text,
            action=t(f"{key}.yes"),
            cancel=t("task.ask.no"),
            deletable_bytes=task.stored_bytes,
            deletable=self,
            nodes=[] if task.spared_keepers else holders,
            warnings=warnings,
        )

    def _text_variant(self, action: str) -> str:
        """Choose the question's text by where the download's files are. Return the last part of its key."""
        task = self.task
        places = task.locations or task.damaged
        if action == "remove" and task.has_lost_files:
            return "text_lost"
        if action == "delete" and task.spared_keepers:
            return "text_alone"
        if task.group and not places:
            return "text_group"
        if action in ("remove", "cancel") and (task.result or places):
            return "text_done"
        if action == "delete" and not any(place.online for place in places):
            return "text_offline"
        return "text"


class ManyTasks(NamedTuple):
    """Several downloads as the target of an action. Questions and toasts give their number instead of their names."""

    filters: Sequence[TaskFilter]
    """A download belongs to the target if it matches any of these filters. Each is sent in a request of its own."""
    number: int
    """The number of downloads, as far as it is known before the action."""
    all_matching: bool = False
    """Whether the user chose everything that matches the filter of the list, on every page, instead of single rows."""

    @classmethod
    def with_ids(cls, ids: Sequence[str]) -> Self:
        """Return the target for these task ids, split into filters that each fit into one request."""
        parts = [TaskFilter(ids=list(ids[start : start + MAX_IDS])) for start in range(0, len(ids), MAX_IDS)]
        return cls(parts, len(ids))

    def with_status(self, *statuses: str) -> Self:
        """Narrow the target to the downloads that have one of the statuses.

        The filters must select by id, because any statuses that they had before are replaced.
        """
        return self._replace(filters=[replace(part, status=list(statuses)) for part in self.filters])

    def on_node(self, node: str) -> Self:
        """Narrow the target to the downloads that run on the node or have files there. An empty `node` keeps them all."""
        return self._replace(filters=[replace(part, node=node) for part in self.filters]) if node else self

    async def run(self, store: Store, action: str, **values: Any) -> Result:
        """Send an action for all these downloads to the node.

        `action` is a key of `ACTIONS`, or the name of a bulk action of the API. `values` go to `NodeClient.bulk_action`.
        """
        request = action
        if action in ACTIONS:
            request = ACTIONS[action].request or action
        changed: list[str] = []
        unchanged, reason = 0, ""
        for part in self.filters:
            result = await store.client.bulk_action(request, part, **values)
            changed += result.done
            refused, first_reason = refusals(result)
            unchanged += refused
            reason = reason or first_reason
            if request == "remove" and result.skipped_count:
                unchanged += result.skipped_count
                reason = reason or t("tasks.mirror_stays")
        needs_more = request == "retry" and any(ATTENTION in part.status for part in self.filters)
        return Result(ManyTasks.with_ids(changed) if changed else None, unchanged, reason, needs_more)

    def done_text(self, action: str) -> str:
        """Return the text of the toast that reports the action's success, with the number of downloads."""
        return t(f"tasks.done.{action}", n=self.number)

    async def confirmation(self, store: Store, action: str) -> Confirmation | NothingToDelete:
        """Return what to ask the user before `cancel`, `remove` or `delete`."""
        if action == "remove":
            return await self._confirm_removal(store)
        if action == "delete":
            return await self._confirm_deletion(store)
        return self._question(action, self.number, self.filters, BulkResult.total([]))

    async def _confirm_removal(self, store: Store) -> Confirmation:
        """Return the question before a removal from the list. A dry run tells which files could be deleted, too."""
        deletable, preview = await store.client.preview_action("delete", self.filters)
        question = self._question("remove", self.number, deletable, preview)
        removal = preview
        if preview.refused_count:  # A removal also takes the downloads that a deletion spares.
            _, removal = await store.client.preview_action("remove", self.filters)
        warnings = _schedule_warnings(removal.ended_schedules) + _model_warnings(removal.removed_models)
        if preview.freed_bytes:  # Otherwise, the dialog has no checkbox for deleting files.
            warnings += _refusal_warnings(preview)
        return question._replace(warnings=warnings)

    async def _confirm_deletion(self, store: Store) -> Confirmation | NothingToDelete:
        """Return the question before files are deleted. It counts only the downloads that a dry run has accepted."""
        deletable, preview = await store.client.preview_action("delete", self.filters)
        warnings = _refusal_warnings(preview)
        if not preview.done_count:
            return NothingToDelete(warnings)
        question = self._question("delete", preview.done_count, deletable, preview)
        text = question.text
        if preview.freed_on:
            text = f"{t('tasks.ask.delete.nodes', nodes=preview.freed_on)} {text}"
        return question._replace(text=text, warnings=_schedule_warnings(preview.ended_schedules) + warnings)

    def _question(self, action: str, count: int, deletable: Sequence[TaskFilter], preview: BulkResult) -> Confirmation:
        """Return the question about `count` downloads. The last two arguments are the result of `preview_action`."""
        key = f"tasks.ask.{action}"
        extent = "all" if self.all_matching else "some"
        return Confirmation(
            heading=t(key, n=count),
            text=t(f"{key}.{extent}", n=count, size=format_size(preview.freed_bytes)),
            action=t(f"{key}.yes", n=count),
            cancel=t("tasks.ask.no", n=count),
            deletable_bytes=preview.freed_bytes,
            deletable=self._replace(filters=deletable),
            nodes=preview.freed_on,
        )


def _refusal_warnings(preview: BulkResult) -> list[str]:
    """Return a warning with the number of downloads whose files the node refuses to delete; none if it refuses none."""
    return [t("tasks.ask.spared", n=preview.refused_count)] if preview.refused_count else []


def _schedule_warnings(names: list[str]) -> list[str]:
    """Return the warning that these folders will no longer be synced; none if there are no names."""
    return [t("tasks.ask.ends_sync", names=names)] if names else []


def _model_warnings(names: list[str]) -> list[str]:
    """Return the warning that these models need the internet again; none if there are no names."""
    return [t("hub_mirror.ends_offline_use", names=names)] if names else []


async def _do_nothing() -> None:
    return None


class TaskActions:
    """Runs actions on downloads for one tab: asks first if necessary, shows the result as a toast, and offers Undo."""

    def __init__(self, layout: Layout, on_change: Callable[[], Awaitable[None]] = _do_nothing) -> None:
        self._layout = layout
        self.on_change = on_change
        """Awaited after an action that may have changed tasks, so that the page can show the result at once."""

    async def run(self, action: str, target: Target) -> None:
        """Run an action of `ACTIONS`. If it can't be undone, only open a dialog that runs it when the user confirms."""
        if not ACTIONS[action].final:
            try:
                await self._run_now(action, target)
            finally:
                await self.on_change()
            return
        question = await target.confirmation(self._layout.store, action)
        if isinstance(question, NothingToDelete):
            with self._layout.client.content:
                open_dialog(t("tasks.ask.nothing_to_delete"), warnings=question.warnings)
        else:
            self._confirm(action, target, question)

    def show_unchanged(self, result: Result) -> None:
        """Tell the user how many tasks were not changed, and why."""
        if result.unchanged and result.needs_more:
            self._layout.toast(t("tasks.need_more", n=result.unchanged), tone="error")
        elif result.unchanged:
            self._layout.toast(t("tasks.unchanged", n=result.unchanged, reason=result.reason), tone="error")

    def _confirm(self, action: str, target: Target, question: Confirmation) -> None:
        """Open a dialog with the question. For `remove`, it has a checkbox that deletes the files, too."""
        fields = []
        if action == "remove" and question.deletable_bytes:
            key = "task.ask.remove.files_on" if len(question.nodes) > 1 else "task.ask.remove.files"
            label = t(key, size=format_size(question.deletable_bytes), nodes=question.nodes)
            fields.append(checkbox_field("delete", label))

        async def submit(values: dict[str, Any]) -> None:
            has_checked_delete = bool(fields and values.get("delete"))
            if action == "delete" or has_checked_delete:
                await self._run_now("delete", question.deletable)
            else:
                await self._run_now(action, target)
            await self.on_change()

        with self._layout.client.content:
            open_dialog(
                question.heading,
                question.text,
                action=question.action,
                cancel=question.cancel,
                submit=submit,
                fields=fields,
                danger=True,
                warnings=question.warnings,
            )

    async def _run_now(self, action: str, target: Target) -> None:
        """Send the action to the node, and report the result in a toast, with Undo if the action has an opposite."""
        result = await target.run(self._layout.store, action)
        if result.changed is not None:
            reverse = ACTIONS[action].undo
            undo = self._undo(reverse, result.changed) if reverse else None
            self._layout.toast(result.changed.done_text(action), undo=undo)
        elif not result.unchanged:
            self._layout.toast(t(f"tasks.nothing.{action}"))
        self.show_unchanged(result)

    def _undo(self, reverse: str, target: Target) -> Undo:
        """Return the handler of an Undo button, which runs the opposite action `reverse`."""

        async def undo() -> None:
            self.show_unchanged(await target.run(self._layout.store, reverse))
            await self.on_change()

        return undo
