"""The parts that only use a node: it starts and downloads without them.

Entry point: `all.py` lists them. Each has a `setup.py`, which builds its objects and adds them to the node's `hooks.py`.

Invariants:
- Only `node.py` imports this package, and no extra imports another.
- An extra may read the state, propose the core's commands, add routes and run services. Every node must apply every command,
  so a feature with its own commands or scheduling rules belongs to the core.
"""
