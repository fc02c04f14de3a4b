"""Import aiohttp without CA certificates, which saves 2 MB. The node imports this module first.

aiohttp loads all certificates twice, into its default TLS contexts. So HTTPS requests of a node need their own context, as in
`gateway/connections.py`.
"""

import os

_configured = os.environ.get("SSL_CERT_FILE")
os.environ["SSL_CERT_FILE"] = os.devnull
import aiohttp  # noqa: E402, F401

if _configured is None:
    del os.environ["SSL_CERT_FILE"]
else:
    os.environ["SSL_CERT_FILE"] = _configured
