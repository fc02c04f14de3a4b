"""Let a joining node and a member prove to each other that they know an invitation code or the join secret.

The secret is never sent. Each proof covers the certificates of both nodes, so it is worthless on a connection to anybody
else (channel binding, RFC 5056). An impostor can test guesses against a proof, so secrets must be long and random.
"""

import hmac
from collections.abc import Iterable
from typing import Literal, NamedTuple

Step = Literal["request", "response"]


class Channel(NamedTuple):
    """The two ends of a join request: the certificates (DER) of the joining node and of the member that it asks."""

    joiner: bytes
    member: bytes

    def transcript(self, step: Step) -> bytes:
        """Return the bytes that a proof or signature covers: the step of the exchange, and both certificates."""
        return f"ariacluster join {step} {self.joiner.hex()} {self.member.hex()}".encode()

    def prove(self, step: Step, key: bytes) -> bytes:
        """Return an HMAC that proves knowledge of `key` (see `join_key`) between these two nodes; empty if the key is empty."""
        return hmac.digest(key, self.transcript(step), "sha256") if key else b""

    def proven_key(self, step: Step, proof: bytes, keys: Iterable[bytes]) -> bytes:
        """Return the key among `keys` with which `proof` was made; empty if there is none."""
        return next((key for key in keys if hmac.compare_digest(self.prove(step, key), proof)), b"")
