"""The REST API: one module of handlers per resource, and the checks and limits that apply to every request.

Entry point: `app.py`. A handler is declared together with its description, from which `openapi.py` builds the document.

Invariants:
- Handlers parse, call a service and respond. They know only the interfaces of Raft, aria2 and the disk.
- No client can take all connections, memory or threads (`server/client_limits.py`).
"""
