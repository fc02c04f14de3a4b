"""The means by which a request proves who makes it: cookies, passwords over HTTP, and remembered logins.

Entry point: `gateway/origin_session.py` uses these modules for each request. `interface.py` names what it needs from above.

Invariants:
- A secret goes only to the server for which it was entered, or which has set it.
"""
