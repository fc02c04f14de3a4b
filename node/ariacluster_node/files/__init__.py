"""Finished files across the cluster: serve and share them, and keep them where `deliver_to` and `copies` say.

Entry point: `task_files.py` finds a task's files. `leader_loop.py` runs the plan of `copy_placement.py` on the leader, and
`folder_reconciler.py` makes each download folder match the table. `group_copy.py` does that for the files of a group.

Invariants:
- A folder has at most one copy of a task. A job is done once; only `copies` is a standing rule.
- All bytes of a copy are compared with the digests of the download before they count.
- Files are deleted only for a tombstone, or with fresh proof that another copy has the same bytes.
- A failure belongs to one copy: it is shown, retried for ever, and holds no slot.
"""
