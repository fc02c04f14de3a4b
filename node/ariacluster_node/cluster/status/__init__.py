"""Describe the cluster to people: its nodes, how they reach each other, and its problems.

Entry point: `ClusterStatus` in `resources.py`.

Invariants:
- Nothing here changes the cluster.
- A node that is known to run is not called offline, and no problem advises you to remove it.
"""
