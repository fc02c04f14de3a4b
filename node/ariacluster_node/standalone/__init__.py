"""Let a node without a leader accept and run its own downloads, and hand them over when a leader is back.

Entry point: `mode_switch.py`. `ownership.py` says which tasks a node may run or change, `local_changes.py` changes them,
`journal.py` stores the changes, and `hand_over.py` turns them into commands for the cluster.

Invariants:
- Local changes go to a copy of the state. The replicated state changes only through the log.
- A node changes only tasks that it runs, or whose files it has or waits for.
- A node starts a task that another node has in only two cases. Either a user asks for that. Or the other node is lost, and this
  node is the only target, or is always on and was receiving the files from a laptop.
- Pausing or deleting a task never affects the other folders that keep its files.
- A change is on disk before it is confirmed, and stays there until the cluster has committed it.
- Only the cluster numbers events. Local changes have a provisional history, until the hand-over records their results.
"""
