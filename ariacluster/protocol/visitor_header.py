"""The header with which a web app tells its node for which browser it sends a request: `ADDRESS SIGNATURE`.

The key is the SHA-256 of the node's owner token. The token itself is not sent, because it would give the visitor its rights.
"""

import hashlib
import hmac

VISITOR = "X-AriaCluster-Visitor"


def visitor_header(address: str, owner_token: str) -> dict[str, str]:
    """Return the header that names the visitor's IP address."""
    return {VISITOR: f"{address} {_signature(address, hashlib.sha256(owner_token.encode()).digest())}"}


def signed_address(header: str, owner_digest: bytes) -> str:
    """Return the address in the header's value; empty unless the node's own web app has signed it."""
    address, _, signature = header.partition(" ")
    is_signed = header.isascii() and hmac.compare_digest(signature, _signature(address, owner_digest))
    return address if is_signed else ""


def _signature(address: str, key: bytes) -> str:
    return hmac.new(key, f"visitor {address}".encode(), "sha256").hexdigest()
