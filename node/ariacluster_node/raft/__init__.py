"""The replicated log, built on PySyncObj. `README.md` describes the design.

Entry point: `consensus.py`, which implements `interface.py`.

Invariants:
- A proposal is confirmed only after a majority of the voters has synced it to disk.
- The core (`core.py` and its base classes) has no IO, clock or randomness of its own. So `tests/simulations/raft` can run the
  same objects under simulated failures.
- An unexpected error in the Raft thread stops the node. Raft tolerates a node that stops, but not one that continues wrongly.
"""
