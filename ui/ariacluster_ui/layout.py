"""The frame around every page (navigation, connection state, toasts) and what all pages use to talk to the user."""

import itertools
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Any

from nicegui import background_tasks, ui

from ariacluster.domain.errors import AriaClusterError, Forbidden
from ariacluster.domain.settings import SlowMode
from ariacluster.domain.speed_limit import is_scheduled, is_slow
from ariacluster.protocol.allowed_networks import is_this_machine
from ariacluster.protocol.requests import SettingsPatch
from ariacluster.time_zones import week_minute
from ariacluster_ui.components import AppFrame, PageHeader
from ariacluster_ui.i18n import t, translate
from ariacluster_ui.live_updates import Tab, to_javascript
from ariacluster_ui.store import Store

Undo = Callable[[], Awaitable[object]]

WARNING_S = 20
"""Time for which a toast stays that asks the user to decide something."""


def warn_of_exposed_secret() -> None:
    """Tell the user of the current tab who can read the secret that they have just entered, and offer the lock."""
    toast = {
        "id": "exposed-secret",
        "text": t("account.exposed_secret"),
        "seconds": WARNING_S,
        "link": {"path": "/lock", "label": t("account.lock")},
    }
    if not ui.context.client.is_deleted:
        ui.context.client.run_javascript(f"ariacluster.showToast({to_javascript(toast)})")


class Layout:
    """The frame of one tab. Its pages share it."""

    def __init__(self, store: Store, tab: Tab, open_join_dialog: Callable[["Layout"], None]) -> None:
        self.store = store
        self.tab = tab
        self.client = tab.client
        self._undo_actions: dict[str, Undo] = {}
        self._undo_ids = itertools.count(1)
        self._watching = False
        self._open_join_dialog = open_join_dialog

    def build(self) -> None:
        frame = AppFrame()
        frame.on("add", lambda _: self.open_add_dialog())
        frame.on("visible", self._set_visible)
        frame.on("undo", self._run_undo)
        frame.on("slow", self._toggle_slow_mode)
        self.client.on_delete(lambda: self.watch_tasks(()))

    def start_page(
        self,
        title: str,
        *topics: str,
        speed: bool = True,
        attention: bool = True,
        back: str | None = None,
        back_text: str = "",
    ) -> PageHeader:
        """Show the header of a page and subscribe to its `topics` (see `live_updates.py`).

        A page that shows the `speed` of the cluster, or the downloads that need `attention`, turns them off in the header.
        """
        self.tab.topics = frozenset(topics)
        self.tab.page_message = None
        if self._watching:
            background_tasks.create(self.watch_tasks(()), name="stop watching")
        header = PageHeader(
            title=title, topics=sorted(topics), showSpeed=speed, showAttention=attention, back=back, backText=back_text
        )
        header.on("add", lambda _: self.open_add_dialog())
        header.on("join", lambda _: self.open_join_dialog())
        header.on("home", self._make_network_home)
        return header

    def open_add_dialog(self) -> None:
        """Open the dialog for new downloads."""
        self.send({"type": "open_add_dialog"})

    def open_join_dialog(self) -> None:
        """Open the dialog that joins another cluster."""
        self._open_join_dialog(self)

    def send(self, message: dict[str, Any]) -> None:
        """Send a message to this tab only, at once. `onMessage` receives it in the browser, by its `type`."""
        if not self.client.is_deleted:
            self.client.run_javascript(f"ariacluster.receive({to_javascript(message)})")

    async def watch_tasks(self, ids: Iterable[str]) -> None:
        """Keep these tasks up to date in `store.tasks` while the current page is shown."""
        wanted = frozenset(ids) if not self.client.is_deleted else frozenset()
        self._watching = bool(wanted)
        await self.store.watch(self.client.id, wanted)

    def toast(self, text: str, *, tone: str = "plain", undo: Undo | None = None, seconds: float | None = None) -> None:
        """Show a short message. `tone`: `plain`, `ok` or `error`; with `undo`, it has an Undo button."""
        toast: dict[str, Any] = {"text": text, "tone": tone}
        if seconds is not None:
            toast["seconds"] = seconds
        if undo is not None:
            toast["id"] = f"undo-{next(self._undo_ids)}"
            toast["action"] = t("undo")
            self._undo_actions[toast["id"]] = undo
        if not self.client.is_deleted:
            self.client.run_javascript(f"ariacluster.showToast({to_javascript(toast)})")

    @contextmanager
    def showing_errors(self, prefix: str = "") -> Iterator[None]:
        """Show errors of the node as a toast, after `prefix`."""
        try:
            yield
        except AriaClusterError as error:
            self.toast(f"{prefix} {translate(error.message)}".strip(), tone="error")

    def _set_visible(self, event: Any) -> None:
        self.tab.visible = bool(event.args)

    async def _toggle_slow_mode(self, _: object) -> None:
        """Switch slow mode on or off. If the schedule gives the same result right now, follow the schedule again."""
        with self.showing_errors():
            settings = await self.store.client.settings()
            now = time.time_ns() // 1_000_000
            minute = week_minute(now, settings.time_zone)
            wanted = not is_slow(settings, now, minute)
            chosen = SlowMode.ON if wanted else SlowMode.OFF
            mode = SlowMode.AUTO if wanted == is_scheduled(settings, minute) else chosen
            settings = await self.store.client.update_settings(SettingsPatch(slow_mode=mode.value))
            self.send({"type": "slow_mode", "mode": chosen.value, "until": settings.slow_mode_until})

    async def _make_network_home(self, _: object) -> None:
        """The node takes every visitor for this machine, so the web app has to check that itself."""
        with self.showing_errors():
            if not is_this_machine(self.tab.visitor):
                raise Forbidden("home.owner_only")
            await self.store.client.set_home()
            self.toast(t("problem.home_done"), tone="ok", undo=self._forget_network)

    async def _forget_network(self) -> None:
        await self.store.client.set_home(False)

    async def _run_undo(self, event: Any) -> None:
        undo = self._undo_actions.pop(str(event.args), None)
        if undo is not None:
            with self.showing_errors():
                await undo()
