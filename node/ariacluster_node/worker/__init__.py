"""Run the tasks that are assigned to this node, and report their progress and results.

Entry point: `worker.py` runs the loop. In each iteration (a round), `reconcile.py` plans the next actions, and
`plan_execution.py` carries them out. A complete download goes to `publish_plan.py` and `completion.py`.
`groups/` downloads folders, models and named lists.

Invariants:
- Each task from the log is validated like a new one before it starts.
- After an error in a batch, each of its tasks runs alone, so that one task can't stop the others.
- A task moves with its partial file (`handoff.py`). The old node deletes its part only after the new one has reported
  `HandoffDone`, and a download never resumes from an incomplete copy or after the file on the server has changed.
"""
