"""Mutual TLS 1.3 between nodes. Each node has a self-signed certificate, and the members pin each other's."""

import ssl
from collections.abc import Callable, Mapping
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial

import msgspec
from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from ariacluster.host.key_files import as_file

MAX_CERTIFICATE_BYTES = 512
"""The size limit of a node's certificate, which has about 300 bytes. Those of all members must fit into one log entry."""


class Identity(msgspec.Struct, frozen=True):
    """A node's id, certificate (DER) and private key (DER, PKCS #8). They never change."""

    node_id: str
    certificate: bytes
    private_key: bytes

    # The text leaves out the key, which must never be logged.
    def __repr__(self) -> str:
        return f"Identity({self.node_id!r})"

    def load_key(self) -> ec.EllipticCurvePrivateKey:
        """Return the private key. Raises `ValueError` unless id, certificate and key belong together."""
        key = serialization.load_der_private_key(self.private_key, None)
        expected = _public_key(self.node_id, self.certificate)
        if not isinstance(key, ec.EllipticCurvePrivateKey) or key.public_key() != expected:
            raise ValueError("the key does not belong to the certificate")
        return key

    def sign(self, data: bytes) -> bytes:
        """Return the signature of the data with this node's key (ECDSA with SHA-256); see `is_signed_by`."""
        return self.load_key().sign(data, ec.ECDSA(hashes.SHA256()))


def create_identity(node_id: str) -> Identity:
    """Create a P-256 key and a self-signed certificate that is valid at any date, because a machine may lack a clock."""
    key, name = ec.generate_private_key(ec.SECP256R1()), _subject(node_id)
    certificate = x509.CertificateBuilder(
        issuer_name=name,
        subject_name=name,
        public_key=key.public_key(),
        serial_number=1,
        not_valid_before=datetime(1969, 1, 1, tzinfo=UTC),
        not_valid_after=datetime(9999, 12, 31, tzinfo=UTC),
    ).sign(key, hashes.SHA256())
    der = serialization.Encoding.DER
    private_key = key.private_bytes(der, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    return Identity(node_id, certificate.public_bytes(der), private_key)


def is_signed_by(node_id: str, certificate: bytes, data: bytes, signature: bytes) -> bool:
    """Return whether the certificate is valid for that node, and its key has signed the data."""
    if (key := _public_key(node_id, certificate)) is None:
        return False
    try:
        key.verify(signature, data, ec.ECDSA(hashes.SHA256()))
    except InvalidSignature:
        return False
    return True


class PeerTls:
    """The TLS contexts of one node, which accept only the pinned certificates. Any thread may read them.

    After a handshake, ask `member_of` who the peer is: a server also accepts clients without a certificate, so that they
    can join, and a member may have been removed meanwhile.
    """

    def __init__(self, identity: Identity) -> None:
        self.identity = identity
        self._members: dict[bytes, str] = {}
        """The node id of each pinned certificate (DER)."""
        self._watchers: list[Callable[[], None]] = []
        self._contexts: dict[bool, ssl.SSLContext] = {}
        """The cached TLS contexts: the server's under True, and the client's under False."""

    def trust(self, certificates: Mapping[str, bytes]) -> None:
        """Pin these certificates (DER, by node id) and no others. Invalid ones are left out."""
        members = {
            der: node for node, der in certificates.items() if self.member_of(der) == node or _public_key(node, der)
        }
        if members != self._members:
            self._members = members
            self._contexts = {}  # A context can't forget a certificate, so new ones are needed.
            for watcher in list(self._watchers):
                watcher()

    def member_of(self, certificate: bytes | None) -> str | None:
        """Return the id of the member with exactly this certificate, if there is one."""
        return self._members.get(certificate or b"")

    def is_member(self, node_id: str) -> bool:
        """Return whether a certificate of this node is pinned now."""
        return node_id in self._members.values()

    def watch(self, callback: Callable[[], None]) -> Callable[[], None]:
        """Call `callback` after each change of the members, in the thread of `trust`. Return a function that unsubscribes."""
        self._watchers.append(callback)
        return partial(self._watchers.remove, callback)

    @property
    def client_context(self) -> ssl.SSLContext:
        """The context for the next outgoing connection."""
        return self._current_context(is_server=False)

    @property
    def server_context(self) -> ssl.SSLContext:
        """The context for the next incoming connection."""
        # With one context and an `sni_callback`, Python would print a traceback for each invalid server name.
        return self._current_context(is_server=True)

    def _current_context(self, *, is_server: bool) -> ssl.SSLContext:
        # If `trust` replaces the cache in another thread meanwhile, the outdated context goes into the old cache.
        contexts = self._contexts
        if is_server not in contexts:
            context = self._create_context(is_server=is_server)
            for certificate in self._members:
                # Skip a certificate that OpenSSL rejects, so that the other members can still connect.
                with suppress(ssl.SSLError):
                    context.load_verify_locations(cadata=certificate)
            contexts[is_server] = context
        return contexts[is_server]

    def _create_context(self, *, is_server: bool) -> ssl.SSLContext:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if is_server else ssl.PROTOCOL_TLS_CLIENT)
        context.minimum_version = ssl.TLSVersion.TLSv1_3
        context.check_hostname = False
        if is_server:
            context.verify_mode = ssl.CERT_OPTIONAL
            # Issue no session tickets, because a resumed session would skip the check of the certificate.
            context.num_tickets = 0
        key = self.identity.load_key().private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )
        with as_file(ssl.DER_cert_to_PEM_cert(self.identity.certificate).encode()) as chain, as_file(key) as key_file:
            context.load_cert_chain(chain, key_file)
        return context


def _subject(node_id: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(x509.NameOID.COMMON_NAME, node_id)])


def _public_key(node_id: str, certificate: bytes) -> ec.EllipticCurvePublicKey | None:
    """Return the key of a certificate that names this node; None for any other input."""
    with suppress(ValueError, TypeError, UnsupportedAlgorithm, x509.InvalidVersion):
        if len(certificate) <= MAX_CERTIFICATE_BYTES:
            parsed = x509.load_der_x509_certificate(certificate)
            key = parsed.public_key()
            if parsed.subject == _subject(node_id) and isinstance(key, ec.EllipticCurvePublicKey):
                return key
    return None
