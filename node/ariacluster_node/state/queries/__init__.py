"""The questions about the state that both the handlers and the rest of the node ask.

Entry point: the module of the subject, such as `admission.py` or `verdicts.py`.

Invariants:
- A query changes nothing. A node may ask it before it proposes a command, and a handler asks it again when it applies that.
- A query that a handler asks gives the same result in every release, like `apply` itself.
"""
