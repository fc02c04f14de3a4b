"""Form the cluster and keep it together: discovery, joining, liveness, voters, merges and the shared clock.

Entry point: `bootstrap.py` finds the cluster when the node starts, and `membership.py` keeps track of it from then on.
`join_requests.py` admits other nodes, and `manual_join.py` carries out `ariacluster join`. `member_links.py` finds a path
to each member.

Invariants:
- A node that has lost its Raft log never returns with the same id, because it could vote twice in one election.
- A node trusts only a pinned member (a node whose certificate is in the member list), a node that proves a code, an invitation
  or the join secret, and the nodes of `unasked_joins.py`. Nobody else can tell it the members, or lead it into another cluster.
- Anybody can announce a node, so an announcement never replaces the address of a member. The address changes only through the
  log, or when the member's certificate answers at a new one.
- The leader changes one voter at a time.
- Deadlines use the cluster's time (`clock.py`), so one machine with a wrong clock doesn't move them. A starting node proposes
  nothing before it knows that time.
- A tunnel never makes a home (`home_networks.py`).
- A stranger's words never become our advice. Names, versions and addresses are single words (`domain/member.py`), and the
  error of a node that is no member is shown only in our own sentences (`is_quotable` in `peer_messages.py`).
"""
