"""The cluster's lock: its keys, tokens and logins, and its password if it has one. Every cluster has a lock from its start.

Entry point: `lock_and_login.py` changes the lock; `authentication.py` tells who sends a request.

Where each rule is (some lie in lower packages, because the CLI or the state machine needs them):
- Valid passwords: `protocol/lock.py`. Their hashes: `peers/passwords.py`. The delay after wrong ones: `guess_limit.py`.
- Logins and tickets: `sessions.py`. One-time links: `authentication.py`. The web app's side: `ariacluster_ui/login_check.py`.
- Codes, and the question before the first secret: `newcomers.py`. The local user: `api/server/local_user.py`.
- Names and number of tokens: `lock_and_login.py`. The stored lock and tokens: `peers/access.py`.
- The scope that a request needs: at its route in `api/`, enforced by `api/authorization.py`. The handlers: `api/lock.py`.
- Invitations: `cluster/invitations.py`. Admitting a node: `cluster/join_requests.py` and `cluster/unasked_joins.py`.
- What a removed node could still use: `removed_access.py`.
- A cluster that version 0.1.0 has left open: `upgrade.py`.

Invariants:
- Each node checks credentials by itself, without a leader, against `LocalNode.access`. After a sleep, it first tries to learn
  of revocations (`wake_check.py`).
- The state machine checks a write's credential again, because the node that accepted it may have missed a change.
- Neither the sender's address nor the cluster key grants anything.
- A node stores the newest member list and lock that it has seen, and enforces them after a restart and during a merge, too.
"""
