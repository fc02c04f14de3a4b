"""Encrypted connections between the members.

Entry point: `connection_pool.py`; only `sockets.py` does IO and TLS.

Invariants:
- Nothing is parsed before the peer has authenticated with a member's certificate.
"""
