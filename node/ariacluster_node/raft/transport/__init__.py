"""Encrypted connections between the members.

Entry point: `connection_pool.py`; only `sockets.py` does IO.

Invariants:
- Nothing is parsed before the peer has proved that it has the cluster's key.
"""
