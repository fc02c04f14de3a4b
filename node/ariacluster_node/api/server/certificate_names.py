"""The host names in the user's certificate. A browser accepts HTTPS only under one of them, so links must use them."""

from collections.abc import Sequence

from cryptography import x509

LOOPBACK_NAMES = ("localhost", "127.0.0.1", "::1")


def names_in(pem: bytes) -> list[str]:
    """Return the DNS names, which may be wildcards, and then the IP addresses of the first certificate."""
    try:
        extensions = x509.load_pem_x509_certificate(pem).extensions
        names = extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except ValueError, x509.ExtensionNotFound:
        return []
    return [
        *map(str.lower, names.get_values_for_type(x509.DNSName)),
        *map(str, names.get_values_for_type(x509.IPAddress)),
    ]


def host_for_links(names: Sequence[str], preferred: Sequence[str]) -> str | None:
    """Return the host name to use in HTTPS links to this node, whose certificate is valid for `names`.

    That is the first of `preferred` that the certificate covers, or else the certificate's first name that other machines can
    use. None if there is no such name.
    """
    valid = [host for host in map(str.lower, preferred) if host in names or f"*.{host.partition('.')[2]}" in names]
    valid += [name for name in names if "*" not in name and name not in LOOPBACK_NAMES]
    return valid[0] if valid else None
