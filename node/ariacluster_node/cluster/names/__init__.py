"""Keep each name to one node, so that a target or a pin stays the node that the user has chosen.

Entry point: `choice.py`, which chooses the name with which a node joins and registers. `imports.py` adapts the state of a
cluster that is merged into this one.

Invariants:
- Only what is proposed changes. The state machine accepts any name, as that of version 0.1.0 does.
- Two members have one name only while one is the other's replacement, or until the younger one has registered again.
"""
