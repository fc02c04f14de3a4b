"""The frame around every page (navigation, connection state, toasts), and the pages' way to send messages to their tab."""

import itertools
import time
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Any

from nicegui import background_tasks

from ariacluster.domain.errors import AriaClusterError, Forbidden
from ariacluster.domain.settings import SlowMode
from ariacluster.domain.speed_limit import is_scheduled, is_slow
from ariacluster.protocol.allowed_networks import is_this_machine
from ariacluster.protocol.requests import SettingsPatch
from ariacluster.time_zones import week_minute
from ariacluster_ui.components import AppFrame, PageHeader
from ariacluster_ui.i18n import t, translate
from ariacluster_ui.live_updates import Tab
from ariacluster_ui.store import Store
from ariacluster_ui.vue_component import send, to_javascript

Undo = Callable[[], Awaitable[object]]
"""The handler of the Undo button of a toast."""

HINT_S = 20
"""How long a toast with a hint stays: long enough to read it and to copy its command."""


class Layout:
    """The frame of one browser tab. Its pages use it to show their header and toasts, and to send messages to the browser.

    A layout lasts while the user moves from page to page. `open_join_dialog` is passed in because its module imports this one.
    """

    def __init__(self, store: Store, tab: Tab, open_join_dialog: Callable[[Layout], None]) -> None:
        self.store = store
        self.tab = tab
        self.client = tab.client
        self._undo_actions: dict[str, Undo] = {}
        """The handlers of the Undo buttons, by the id of their toast."""
        self._toast_numbers = itertools.count(1)
        self._watching = False
        """Whether the store keeps any tasks up to date for the current page."""
        self._open_join_dialog = open_join_dialog

    @property
    def has_login(self) -> bool:
        """Whether the browser has logged in, and so can log out. The local user and a program's token need no login."""
        return self.tab.credential in self.client.request.cookies.values()

    def build(self) -> None:
        """Add the navigation and the area for toasts to the tab, and connect their events."""
        frame = AppFrame(hasLogin=self.has_login)
        frame.on_query("visible", self._set_visible)
        frame.on_action("undo", self._run_undo)
        frame.on_action("slow", self._toggle_slow_mode)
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
        """Begin a new page: end the subscriptions of the previous one, and show the header.

        Args:
            title: The page's heading.
            topics: The further updates that the page needs; see `live_updates.py`.
            speed: Whether the header shows the cluster's speed. A page that shows it itself turns this off.
            attention: Whether the header shows the number of downloads that need attention.
            back: The path of a link back to the parent page.
            back_text: The label of that link.
        """
        self.tab.topics = frozenset(topics)
        self.tab.page_message = None
        if self._watching:
            background_tasks.create(self.watch_tasks(()), name="stop watching")
        header = PageHeader(
            title=title, topics=sorted(topics), showSpeed=speed, showAttention=attention, back=back, backText=back_text
        )
        header.on_action("join", lambda _: self.open_join_dialog())
        header.on_action("home", self._make_network_home)
        return header

    def open_join_dialog(self) -> None:
        """Open the dialog that joins another cluster."""
        self._open_join_dialog(self)

    def send(self, message: dict[str, Any]) -> None:
        """Send a message to this tab at once, outside of the pushes."""
        send(self.client, message)

    async def watch_tasks(self, ids: Iterable[str]) -> None:
        """Keep these tasks up to date in `store.tasks` while the current page is shown."""
        wanted = frozenset(ids) if not self.client.is_deleted else frozenset()
        self._watching = bool(wanted)
        await self.store.watch(self.client.id, wanted)

    def toast(self, text: str, *, tone: str = "plain", undo: Undo | None = None, seconds: float | None = None) -> str:
        """Show a short message that disappears by itself, and return its id.

        `tone` is `plain`, `ok` or `error`. `undo` adds an Undo button.
        """
        toast_id = f"server-{next(self._toast_numbers)}"
        toast: dict[str, Any] = {"id": toast_id, "text": text, "tone": tone}
        if seconds is not None:
            toast["seconds"] = seconds
        if undo is not None:
            toast["action"] = t("undo")
            self._undo_actions[toast_id] = undo
        if not self.client.is_deleted:
            self.client.run_javascript(f"ariacluster.showToast({to_javascript(toast)})")
        return toast_id

    def dismiss_toast(self, toast_id: str) -> None:
        """Take a toast away before its time is over."""
        self.send({"type": "dismiss_toast", "id": toast_id})

    @contextmanager
    def showing_errors(self, prefix: str = "") -> Iterator[None]:
        """Show any `AriaClusterError` of the block as a toast that begins with `prefix`.

        This is for timers and background work. The handler of an event just raises its error.
        """
        try:
            yield
        except AriaClusterError as error:
            self.toast(f"{prefix} {translate(error.message)}".strip(), tone="error")

    def _set_visible(self, is_visible: object) -> None:
        self.tab.visible = bool(is_visible)

    async def _toggle_slow_mode(self, _: object) -> None:
        """Switch slow mode on or off. If the weekly schedule gives the same result right now, follow the schedule again."""
        settings = await self.store.client.settings()
        now = time.time_ns() // 1_000_000
        minute = week_minute(now, settings.time_zone)
        wants_slow = not is_slow(settings, now, minute)
        chosen = SlowMode.ON if wants_slow else SlowMode.OFF
        schedule_agrees = wants_slow == is_scheduled(settings, minute)
        mode = SlowMode.AUTO if schedule_agrees else chosen
        settings = await self.store.client.update_settings(SettingsPatch(slow_mode=mode.value))
        self.send({"type": "slow_mode", "mode": chosen.value, "until": settings.slow_mode_until})

    async def _make_network_home(self, _: object) -> None:
        """Mark the current network as a home network, so that other machines on it can use this node.

        Only a visitor on the node's own machine may do that. The web app has to check this itself, because for the node, all
        its requests come from that machine.
        """
        if not is_this_machine(self.tab.visitor):
            raise Forbidden("home.owner_only")
        await self.store.client.set_home()
        self.toast(t("problem.home_done"), tone="ok", undo=self._forget_network)

    async def _forget_network(self) -> None:
        """Undo `_make_network_home`."""
        await self.store.client.set_home(False)

    async def _run_undo(self, toast_id: object) -> None:
        undo = self._undo_actions.pop(str(toast_id), None)
        if undo is not None:
            await undo()
