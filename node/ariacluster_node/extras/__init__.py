"""The parts that only use a node.

Entry point: each folder's docstring.

Invariants: no extra imports another.
"""
