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
"""Ids per request: 100 kB, of the megabyte that a node accepts."""


class Result(NamedTuple):
    """`changed`: the tasks that were changed, if any; `unchanged`: how many were not, with the first `reason`."""

    changed: "Target | None"
    unchanged: int = 0
    reason: str = ""
    needs_more: bool = False
    """True if a retry is not enough for the `unchanged` tasks. The web app then hides `reason`, which names a CLI command."""


class Confirmation(NamedTuple):
    """The texts of a question. `deletable_bytes`: of the finished files that a removal can delete, too.
    `deletable`: the downloads that this size includes, and so the only ones whose files may be deleted."""

    heading: str
    text: str
    action: str
    cancel: str
    deletable_bytes: int
    deletable: "Target"
    nodes: Sequence[str] = ()
    """The names of the nodes that have these files."""
    warnings: Sequence[str] = ()


class Target(Protocol):
    """The downloads that an action applies to."""

    async def run(self, store: Store, action: str) -> Result: ...
    def done_text(self, action: str) -> str: ...
    async def confirmation(self, store: Store, action: str) -> Confirmation: ...


class OneTask(NamedTuple):
    """A single download; messages use its name."""

    task: TaskResource

    async def run(self, store: Store, action: str) -> Result:
        if action in ("remove", "delete"):
            await store.client.remove(self.task.id, data=action == "delete")
        else:
            await store.client.run_action(self.task.id, ACTIONS[action].request or action)
        return Result(self)

    def done_text(self, action: str) -> str:
        return t(f"task.done.{action}", name=self.task.name)

    async def confirmation(self, store: Store, action: str) -> Confirmation:
        key, text, places = f"task.ask.{action}", "text", self.task.locations or self.task.damaged
        if action == "remove" and self.task.has_lost_files:
            text = "text_lost"
        elif action == "delete" and self.task.spared_keepers:
            text = "text_alone"
        elif self.task.group and not places:
            text = "text_group"
        elif action in ("remove", "cancel") and (self.task.result or places):
            text = "text_done"
        elif action == "delete" and not any(place.online for place in places):
            text = "text_offline"
        size = format_size(self.task.stored_bytes)
        nodes = ", ".join(place.node.name for place in places) or self.task.node_name
        text = t(f"{key}.{text}", size=size, node=nodes, others=", ".join(self.task.spared_keepers))
        heading = t(key, name=self.task.name)
        holders = [] if self.task.spared_keepers else [place.node.name for place in places]
        return Confirmation(heading, text, t(f"{key}.yes"), t("task.ask.no"), self.task.stored_bytes, self, holders)


class ManyTasks(NamedTuple):
    """All downloads that match one of the filters; messages use their number.

    `all_matching`: the user chose everything that matches the filter of the list, on every page.
    """

    filters: Sequence[TaskFilter]
    number: int
    all_matching: bool = False

    @classmethod
    def with_ids(cls, ids: Sequence[str]) -> Self:
        parts = [TaskFilter(ids=list(ids[start : start + MAX_IDS])) for start in range(0, len(ids), MAX_IDS)]
        return cls(parts, len(ids))

    def with_status(self, *statuses: str) -> Self:
        """Return those that have one of the statuses. The filters must have ids, because they lose their own statuses."""
        return self._replace(filters=[replace(part, status=list(statuses)) for part in self.filters])

    def on_node(self, node: str) -> Self:
        """Return those that run on the node or have files there; all of them if `node` is empty."""
        return self._replace(filters=[replace(part, node=node) for part in self.filters]) if node else self

    async def run(self, store: Store, action: str, **values: Any) -> Result:
        """Run one of `ACTIONS`, or a bulk action of the API, on all these tasks. `values`: for `bulk_action`."""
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
        needs_more = request == "retry" and any(ATTENTION in part.status for part in self.filters)
        return Result(ManyTasks.with_ids(changed) if changed else None, unchanged, reason, needs_more)

    def done_text(self, action: str) -> str:
        return t(f"tasks.done.{action}", n=self.number)

    async def confirmation(self, store: Store, action: str) -> Confirmation:
        key, n = f"tasks.ask.{action}", self.number
        parts, preview = self.filters, BulkResult.total([])
        if action in ("remove", "delete"):
            parts, preview = await store.client.preview_deletion(self.filters)
        spared = preview.refused_count
        warnings = [t("tasks.ask.spared", n=spared)] if spared else []
        if action == "delete":
            n = preview.done_count
            if not n:
                heading = t("tasks.ask.nothing_to_delete")
                return Confirmation(
                    heading, text="", action="", cancel="", deletable_bytes=0, deletable=self, warnings=warnings
                )
        elif not preview.freed_bytes:  # The question has no checkbox for the files, so nothing is spared.
            warnings = []
        text = t(f"{key}.{'all' if self.all_matching else 'some'}", n=n, size=format_size(preview.freed_bytes))
        if action == "delete" and preview.freed_on:
            text = f"{t('tasks.ask.delete.nodes', nodes=preview.freed_on)} {text}"
        return Confirmation(
            heading=t(key, n=n),
            text=text,
            action=t(f"{key}.yes", n=n),
            cancel=t("tasks.ask.no", n=n),
            deletable_bytes=preview.freed_bytes,
            deletable=self._replace(filters=parts),
            nodes=preview.freed_on,
            warnings=warnings,
        )


async def _do_nothing() -> None:
    return None


class TaskActions:
    """Runs actions on downloads for one tab: asks first if necessary, shows the result as a toast, and offers Undo."""

    def __init__(self, layout: Layout, on_change: Callable[[], Awaitable[None]] = _do_nothing) -> None:
        self._layout = layout
        self.on_change = on_change
        """Awaited after an action that may have changed tasks, so that the page can show the result at once."""

    async def run(self, action: str, target: Target) -> None:
        """Run the action, after a question if it is final."""
        if ACTIONS[action].final:
            with self._layout.showing_errors():
                self._confirm(action, target, await target.confirmation(self._layout.store, action))
            return
        with self._layout.showing_errors():
            await self._run_now(action, target)
        await self.on_change()

    def show_unchanged(self, result: Result) -> None:
        """Tell the user how many tasks were not changed, and why."""
        if result.unchanged and result.needs_more:
            self._layout.toast(t("tasks.need_more", n=result.unchanged), tone="error")
        elif result.unchanged:
            self._layout.toast(t("tasks.unchanged", n=result.unchanged, reason=result.reason), tone="error")

    def _confirm(self, action: str, target: Target, question: Confirmation) -> None:
        async def submit(values: dict[str, Any]) -> None:
            chosen = "delete" if fields and values.get("delete") else action
            await self._run_now(chosen, deletable if chosen == "delete" else target)
            await self.on_change()

        heading, text, label, cancel, size, deletable, nodes, warnings = question
        fields = []
        if action == "remove" and size:
            key = "task.ask.remove.files_on" if len(nodes) > 1 else "task.ask.remove.files"
            fields.append(checkbox_field("delete", t(key, size=format_size(size), nodes=nodes)))
        with self._layout.client.content:
            open_dialog(
                heading,
                text,
                action=label,
                cancel=cancel,
                submit=submit,
                fields=fields,
                danger=bool(label),
                warnings=warnings,
            )

    async def _run_now(self, action: str, target: Target) -> None:
        result = await target.run(self._layout.store, action)
        if result.changed is not None:
            reverse = ACTIONS[action].undo
            undo = self._undo(reverse, result.changed) if reverse else None
            self._layout.toast(result.changed.done_text(action), undo=undo)
        elif not result.unchanged:
            self._layout.toast(t(f"tasks.nothing.{action}"))
        self.show_unchanged(result)

    def _undo(self, reverse: str, target: Target) -> Undo:
        async def undo() -> None:
            self.show_unchanged(await target.run(self._layout.store, reverse))
            await self.on_change()

        return undo
