"""Report what happens in the cluster: live events for clients, the history, and notifications to webhooks, ntfy and e-mail.

Entry point: `subscriptions.py` for live events, `history_query.py` for the history, and `notifications.py` for the targets in
the settings. `terminal_messages.py` prints events for a person who has started the node.

Invariants:
- An event is encoded once for all subscribers, and a slow subscriber delays nobody else.
- The leader marks an event as sent in the log once its target has accepted it, so a new leader may repeat one, but loses none.
"""
