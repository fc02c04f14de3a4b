"""The parts of the node's HTTP server that are not the API: limits for clients, TLS, and the web app's port.

Entry point: `client_limits.running_server` serves an application. `webapp_proxy.py` is the application for the web app's port,
and forwards to the child process of `webapp_process.py`. `https.py` has the certificate.

Invariants:
- Only the node listens on the network. The web app has a Unix socket that only the node's user can open.
- The web app learns a visitor's address from the node, never from a header of the visitor.
"""
