"""Hash and verify the cluster's password. Hashing blocks for some tens of milliseconds, so it belongs in a thread."""

import secrets
import unicodedata

from cryptography.exceptions import InvalidKey
from cryptography.hazmat.primitives.kdf.argon2 import Argon2id

from ariacluster_node.peers.access import Lock

# These costs are OWASP's recommendation for Argon2id with one lane, which a small NAS can afford.
MEMORY_KIB = 19 * 1024
ITERATIONS = 2


def create_lock(password: str | None) -> Lock:
    """Return a lock with a new signing key and no tokens. With None, it has no password, and the call doesn't block."""
    return Lock("" if password is None else hash_password(password), secrets.token_bytes(32))


def hash_password(password: str) -> str:
    """Return the salted hash as a PHC string."""
    argon2 = Argon2id(salt=secrets.token_bytes(16), length=32, iterations=ITERATIONS, lanes=1, memory_cost=MEMORY_KIB)
    return argon2.derive_phc_encoded(_encode(password))


def verify_password(password: str, password_hash: str) -> bool:
    """Return whether the password has this hash. An invalid hash matches none."""
    try:
        Argon2id.verify_phc_encoded(_encode(password), password_hash)
    except InvalidKey, ValueError:
        return False
    return True


def _encode(password: str) -> bytes:
    """Return a password as normalized UTF-8, because keyboards differ in how they compose an umlaut (RFC 8265, section 4.2)."""
    return unicodedata.normalize("NFC", password).encode(errors="surrogatepass")
