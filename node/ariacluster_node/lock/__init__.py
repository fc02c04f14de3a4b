"""The cluster's lock: its password, logins and tokens.

Entry point: `lock_and_login.py` changes the lock; `authentication.py` tells who sends a request.

Invariants:
- Each node checks credentials by itself, without a leader, against `LocalNode.access`.
- The state machine checks a write's credential again, because the node that accepted it may have missed a change.
- Neither the sender's address nor the cluster key grants anything in a locked cluster.
"""
