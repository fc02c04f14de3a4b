"""The values that nodes exchange: their identities, credentials, announcements and status reports.

Entry point: `mutual_tls.py` proves who a node is; `access.py` has the values that decide who may use the cluster.

Invariants:
- The values are stored on disk or sent to other nodes, so a field keeps its name, place and default.
- No module here opens a connection. `cluster/` and `raft/` send these values.
- Only members can talk to a node as its peers: it accepts only the certificates in the member list (`mutual_tls.py`).
"""
