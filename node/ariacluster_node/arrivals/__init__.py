"""Run the owner's command (`on_arrival`) when a download or a whole group has arrived on this node.

Entry point: `arrival_command.py`.

Invariants:
- The command comes from this node's configuration. Names reach it only through its environment.
- `DOWNLOAD_PATH` holds nothing but the task's files, so the command may move or delete it.
- Arrivals follow from the state, and not from events, so a snapshot or a merge neither hides nor repeats one.
- A run is on the disk before it starts. One that a crash interrupts is reported, and not repeated.
"""
