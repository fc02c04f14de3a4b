"""Certificates for Raft nodes that run without a cluster state."""

from collections.abc import Iterable

from ariacluster_node.peers.mutual_tls import PeerTls
from tests.support.fakes.site import identity_of


def certificates_of(members: Iterable[str]) -> dict[str, bytes]:
    return {member: identity_of(member).certificate for member in members}


def tls_of(me: str, members: Iterable[str]) -> PeerTls:
    """Return the TLS of the node `me`, which has pinned these members."""
    tls = PeerTls(identity_of(me))
    tls.trust(certificates_of(members))
    return tls
