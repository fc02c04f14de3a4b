"""Run the owner's command (`on_arrival`) when a download or a whole group has arrived on this node.

Entry point: `arrival_command.py`.

Invariants:
- The command comes from this node's configuration. The names of downloads reach it only through environment variables.
- `DOWNLOAD_PATH` holds nothing but the task's files, so the command may move or delete it.
- Arrivals are derived from the cluster state, not from events, so a snapshot or a merge neither hides nor repeats an arrival.
- Each run of the command is recorded on the disk before it starts. A run that a crash interrupts is reported, and not repeated.
"""
