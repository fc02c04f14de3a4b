"""Give each connected tab a ticket, with which it takes its login to another node if this one fails.

A tab needs the ticket beforehand, because a failed node can't create one. `ConnectionMessage.vue` uses it.
"""

from nicegui import ui

from ariacluster.domain.errors import AriaClusterError
from ariacluster_ui.layout import Layout
from ariacluster_ui.store import access_state

CHECK_INTERVAL_S = 1.0
"""How often a tab checks whether its ticket is due for renewal."""

RENEW_AFTER_S = 300.0
"""The age at which a ticket is replaced. It lasts an hour, so a tab can still use it long after the failure."""

RETRY_AFTER_S = 5.0
"""How long a tab waits after the node has refused to create a ticket."""


def keep_ticket(layout: Layout) -> None:
    """Send the tab a ticket once it is connected, and a new one every few minutes and after each change of access."""
    store = layout.store
    asked_at, wait_s = 0.0, 0.0
    known_access: object = None

    async def renew_if_due() -> None:
        nonlocal asked_at, wait_s, known_access
        if not (layout.tab.is_connected and store.connected and store.status):
            return
        access = access_state(store.status)
        # This is the wall clock, because a ticket also expires while the machine sleeps.
        if access == known_access and 0 <= store.now - asked_at < wait_s:
            return
        asked_at, known_access = store.now, access
        try:
            created = await store.client.create_ticket()
        except AriaClusterError:
            wait_s = RETRY_AFTER_S
        else:
            wait_s = RENEW_AFTER_S
            layout.send({"type": "ticket", "ticket": created.ticket})

    ui.timer(CHECK_INTERVAL_S, renew_if_due)
