"""aria2's RPC interface for the whole cluster: JSON-RPC over HTTP and WebSocket, and XML-RPC.

Entry point: `routes.py` receives the calls, and `methods.py` answers them from the same services as the REST API.

Invariants:
- Results and error texts are those of aria2 1.37 (aria2 manual, "RPC INTERFACE").
  `test_aria2_side_by_side.py` compares them with a real aria2c, and `docs/reference/clients.md` lists the main differences.
- Each request has a limit for its number of calls, the size of its response and its CPU time (`bounded_response.py`).
"""
