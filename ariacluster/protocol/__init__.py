"""The HTTP API as both sides see it, and the checks that the node and the web app apply to every request.

Entry point: `routes.py` has the paths, `requests.py` the request bodies, and `task_resources.py` and
`cluster_resources.py` the responses.

Invariants:
- Server and client use the same types, and the OpenAPI document is generated from them.
- Errors are RFC 9457 problem documents with a stable `code` (`error_documents.py`).
"""
