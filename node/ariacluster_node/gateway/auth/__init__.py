"""The means by which a request proves who makes it: cookies, and passwords over HTTP.

Entry point: `gateway/origin_session.py` uses these modules for each request.

Invariants:
- A secret goes only to the server for which it was entered, or which has set it.
"""
