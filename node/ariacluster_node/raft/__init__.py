"""The replicated log, built on PySyncObj. `README.md` describes the design.

Entry point: `consensus.py`, which implements `interface.py`.

Invariants:
- A proposal is confirmed only after a majority of the voters has synced it to disk.
- The core has no IO, clock or randomness of its own, so `tests/raft_simulation` runs the same objects.
- An unexpected error in the Raft thread stops the node. Raft tolerates a node that stops, but not one that continues wrongly.
"""
