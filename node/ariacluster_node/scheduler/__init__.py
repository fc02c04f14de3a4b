"""Decide which node downloads which task, and at what speed.

Entry point: `loop.py` runs on the leader and proposes the result of `decisions.py`.

Invariants:
- A decision depends only on the state and the nodes' reports, so a new leader continues where the old one stopped.
- The cost of a decision grows with the tasks that it assigns, not with those that wait.
- For every pending task, `placement.explain` can say why it waits.
"""
