"""HTTP client for a node, used by the CLI and the web app.

Entry point: `NodeClient` in `client.py`; `events.py` follows changes, and `failover.py` keeps access if a node dies.

Invariants:
- Responses are typed resources, and failures are the errors of `domain/errors.py`.
- A request is repeated only if that can't apply it twice.
- A saved session goes only to the address that has proved its code, and to the nodes that this cluster has listed.
"""
