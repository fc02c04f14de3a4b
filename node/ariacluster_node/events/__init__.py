"""Tell others what happens: live events for clients, the history, and notifications to webhooks, ntfy and e-mail.

Entry point: `subscriptions.py` for subscribers, `notifications.py` for targets in the settings.

Invariants:
- An event is encoded once for all subscribers, and a slow subscriber delays nobody else.
- The leader claims an event in the log before it sends it, so two leaders never send the same notification.
"""
