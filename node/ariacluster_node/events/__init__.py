"""Report what happens in the cluster: live events for clients, the history, and notifications to webhooks, ntfy and e-mail.

Entry point: `subscriptions.py` for live events, `history_query.py` for the history, and `notifications.py` for the targets in
the settings.

Invariants:
- An event is encoded once for all subscribers, and a slow subscriber delays nobody else.
- The leader marks an event as sent in the log before it sends the notification, so two leaders never send the same one.
"""
