"""Let a node without a leader accept and run its own downloads, and hand them over when a leader is back.

Entry point: `service.py`. The rules are in `local_changes.py`, and `journal.py` stores the changes.

Invariants:
- Local changes go to a copy of the state. The replicated state changes only through the log.
- A node changes only its own tasks: those that it has accepted alone, has run last, or that are pinned to it.
- A change is on disk before it is confirmed, and stays there until the cluster has committed it.
- Local changes write no history, because the cluster numbers the events. The hand-over records their results.
"""
