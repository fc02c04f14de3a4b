"""Create the services of one node, and connect them.

Entry point: `core.Wiring`. The extras take part in the node's work through `hooks.py`.

Invariants:
- Nothing here starts a service or opens a port. `node.py` does that, so tests and simulations use the same wiring with fakes.
"""
