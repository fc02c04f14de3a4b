"""Connect to a member wherever it is, also behind a firewall, NAT or VPN.

A *link* is an idle WebSocket between two members, over mutual TLS. It proves that a path works, so each connection to that
member takes the same path. Syncthing does likewise: it dials an identity at several addresses, and needs one open side.

Entry point: `table.py` has the open links, and `connector.py` makes connections along them. `cluster/member_links.py` opens
the links.

Invariants:
- A request for a member is sent only after that very member's certificate has answered.
- A call back goes only to the address of the link that asks for it, and serves only that link's member.
- A ticket works once, and grants nothing.
- A connection ends with its link, so nothing waits on a dead path.
"""
