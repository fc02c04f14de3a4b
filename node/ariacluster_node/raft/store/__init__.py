"""The log and the snapshots on disk.

Entry point: `wal.py` and `snapshots.py`.

Invariants:
- Everything before a `sync` survives a power cut.
- A half-written record at the end of the log (a torn write) is dropped. Damage anywhere else keeps the node from starting.
"""
