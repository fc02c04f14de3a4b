"""Let a node without a leader accept and run its own downloads, and hand them over when a leader is back.

Entry point: `mode_switch.py`. `ownership.py` says which tasks are a node's own, `local_changes.py` changes them,
`journal.py` stores the changes, and `hand_over.py` gives them to the cluster.

Invariants:
- Local changes go to a copy of the state. The replicated state changes only through the log.
- A node changes only tasks that it runs, keeps or waits for. It starts one that another node has only if a user asks for
  that, or if that node is lost and this one is the only target, or is always on and was receiving it from a laptop.
- Pausing or deleting a task never affects its other keepers.
- A change is on disk before it is confirmed, and stays there until the cluster has committed it.
- Local changes write no history, because the cluster numbers the events. The hand-over records their results.
"""
