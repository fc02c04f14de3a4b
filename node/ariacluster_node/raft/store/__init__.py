"""The log and the snapshots on disk.

Entry point: `wal.py` and `snapshots.py`.

Invariants:
- Everything before a `sync` survives a power cut. A torn tail is truncated; a corrupt middle stops the node.
"""
