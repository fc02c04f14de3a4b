"""Connect to a member wherever it is, also behind a firewall, NAT or VPN.

A *link* is an idle WebSocket between two members, over mutual TLS. It proves that a path works, so each connection to that
member takes the path of its best link, the *route*. Syncthing does likewise: it dials an identity at several addresses, and
needs one open side.

Entry point: `table.py` has the open links, and `connector.py` makes connections along them. `cluster/member_links.py` opens
the links.

Invariants:
- A request for a member is sent only after that very member's certificate has answered.
- If only the other node can connect, it calls back (`call_backs.py`).
- A call back goes only to the address of the link that asks for it, and serves only that link's member.
- A ticket works once, and grants nothing.
- A connection ends with its link, so nothing waits on a dead path.
- Requests name a member, not an address. Each node dials all addresses of each member, and prefers the LAN to a tunnel.
- A dead address is given up within seconds. A handshake gets more time, but waits for its turn (`handshake_queue.py`).
- A path is missing only if both ends say so (`missing_paths.py`). A dead node can't, so a crash never costs a vote that way.
"""
