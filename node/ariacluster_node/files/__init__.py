"""Finished files across the cluster: serve and share them, and copy them to where `deliver_to` and `copies` say.

Entry point: `task_files.py` finds a task's files; `copy_scheduler.py` starts copies on the leader.

Invariants:
- A copy is a task until it is completed; then it becomes a location of the original. Its node still lists and deletes the
  files by the ID of the copy.
- All bytes of a copy are compared with the completed download before they count.
"""
