"""Form the cluster and keep it together: discovery, joining, liveness, voters, merges and the shared clock.

Entry point: `bootstrap.py` finds the cluster at the start, and `membership.py` takes over from there.
`join_requests.py` admits other nodes, and `manual_join.py` carries out `ariacluster join`.

Invariants:
- A node that has lost its log never returns with the same ID, because it could vote twice.
- A node of a locked cluster learns members and successors only from a pinned member, or with an invitation or the join secret.
- An announcement or report never replaces the address of a member; only the log or the member's certificate does.
- The leader changes one voter at a time.
- Deadlines use the cluster's time (`clock.py`), which continues from the last agreed time until most nodes have another one.
  A starting node proposes nothing before it knows that time.
"""
