"""Facts about this machine. All functions block briefly."""

import contextlib
import os
import ssl
import sys
from pathlib import Path

import psutil

if sys.platform == "win32":
    from ariacluster.host.windows.machine import search_domains

    HOSTS_FILE = Path(os.environ.get("SYSTEMROOT", "C:/Windows"), "System32/drivers/etc/hosts")
    _CA_BUNDLES: tuple[str, ...] = ()  # Python reads the certificate store by itself.
else:
    from ariacluster.host.posix.machine import search_domains

    HOSTS_FILE = Path("/etc/hosts")
    if sys.platform == "darwin":
        _CA_BUNDLES = ("/etc/ssl/cert.pem",)
    else:
        _CA_BUNDLES = ("/etc/ssl/certs/ca-certificates.crt", "/etc/pki/tls/certs/ca-bundle.crt")  # Debian and Red Hat

if sys.platform == "linux":
    from ariacluster.host.linux.machine import has_battery, in_container
else:

    def has_battery() -> bool:
        """Return whether the machine has a battery. Windows counts that of a UPS, too."""
        return psutil.sensors_battery() is not None

    def in_container() -> bool:
        """Return False, because containers run in a virtual machine with Linux here."""
        return False


__all__ = ["HOSTS_FILE", "has_battery", "in_container", "search_domains", "system_tls_context"]


def system_tls_context() -> ssl.SSLContext:
    """Return a client's TLS context that trusts the system's CAs, or those in the file that `SSL_CERT_FILE` names.

    Windows trusts both. On macOS, the CAs that a user has added to the keychain are missing.
    """
    context = ssl.create_default_context()
    if not os.environ.get("SSL_CERT_FILE"):
        # A Python with an OpenSSL of its own, such as conda's or the one from python.org, doesn't look for these.
        for bundle in _CA_BUNDLES:
            with contextlib.suppress(OSError):
                context.load_verify_locations(bundle)
    return context
