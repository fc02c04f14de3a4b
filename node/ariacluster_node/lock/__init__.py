"""The cluster's lock: its password, logins and tokens. Without a lock, the cluster is *open* to everybody on its LAN.

Entry point: `lock_and_login.py` changes the lock; `authentication.py` tells who sends a request.

Where each rule is (some lie in lower packages, because the CLI or the state machine needs them):
- Valid passwords: `protocol/lock.py`. Their hashes: `peers/passwords.py`. The delay after wrong ones: `guess_limit.py`.
- Lifetimes of logins and one-time links: `authentication.py`. The web app's side: `ariacluster_ui/login_check.py`.
- Names and number of tokens: `lock_and_login.py`. The stored lock and tokens: `peers/access.py`.
- The scope that a request needs: at its route in `api/`, enforced by `api/authorization.py`. The handlers: `api/lock.py`.
- Invitations: `cluster/invitations.py`. Admitting a node: `cluster/join_requests.py`.
- Settings and downloads that locking resets or pauses: `state/handlers/lock_handlers.py`.

Four similar terms:
- A request is *trusted* if it proves that its sender is an owner or an administrator (`Principal.is_trusted`).
- A request is *anonymous* if it has no credential, which only an open node accepts. It marks its task (`Task.provenance`).
- A task is *unowned* if it is anonymous, or came from the owner of a node that is now removed (`state/trust.py`).
- An anonymous request to a standalone node *may be a stranger's*, because that node may have missed the locking of its
  cluster (`Submissions.may_be_stranger`).

Invariants:
- Each node checks credentials by itself, without a leader, against `LocalNode.access`.
- The state machine checks a write's credential again, because the node that accepted it may have missed a change.
- Neither the sender's address nor the cluster key grants anything in a locked cluster.
- A locked node never opens by accident. It stores the newest member list and lock that it has seen, and enforces them after a
  restart and during a merge, too.
- Nothing that a stranger has set up in an open cluster stays in force once it is locked. The state records which settings and
  tasks come from an owner. Locking resets the other sensitive settings, and pauses the other risky tasks. The same happens to
  the state that a merge or a hand-over brings in (`state/merge_rules.py`).
"""
