"""Finished files across the cluster: serve and share them, and keep them where `deliver_to` and `copies` say.

Entry point: `task_files.py` finds and reads a task's files. On the leader, `leader_loop.py` runs the plan of
`copy_placement.py`, which gives folders the job of fetching a copy. On each node, `folder_reconciler.py` makes the download
folder match the cluster's state: it fetches (`fetch_and_verify.py`, and `groups/` for groups) and deletes.
`folder_plan.py` decides which of these steps a copy needs.
`README.md` explains the roles of copies, and how a download gets bytes from other nodes.

Invariants:
- A download folder has at most one copy of a task.
- A delivery, copy or move is done once, and not again if the user takes the files away. Only `copies` is enforced all the time.
- All bytes of a copy are compared with the digests of the download before the copy counts.
- Files are deleted only if a user has asked for it (`removals.py`), or with fresh proof that another copy has the same bytes
  (`proven_deletion.py`).
- A copy that fails shows its error and is retried without limit. It doesn't hold up other copies meanwhile.
"""
