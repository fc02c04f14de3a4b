"""Announce this node and find the others over multicast DNS.

Entry point: `discovery.py`.

Invariants:
- Anybody on the LAN can send records, so they are only hints. Records that differ from our format are ignored.
"""
