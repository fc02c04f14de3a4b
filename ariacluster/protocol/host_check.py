"""Check the `Host` and `Origin` headers, to protect nodes from web pages of other sites.

Any page can make its visitor's browser send requests to this network. It cannot forge the `Host` header (with DNS
rebinding it sends the attacker's own name) or hide its `Origin`.
"""

import ipaddress
import re
import socket
from collections.abc import Iterable, Mapping
from urllib.parse import urlsplit

from ariacluster.host.machine import search_domains
from ariacluster.protocol import allowed_networks

PRIVATE = (".local", ".localhost", ".lan", ".home", ".internal", ".home.arpa")
"""Domains that do not exist in the public DNS."""

EXTENSIONS = frozenset({"chrome-extension", "moz-extension", "safari-web-extension", "ms-browser-extension"})
"""URL schemes of browser extensions. Web pages cannot pretend to have them."""

_ORIGIN = re.compile(r"(?P<scheme>[a-z][a-z0-9+.-]{0,63})://([a-z0-9_.-]{1,253}|\[[0-9a-f:.]{2,45}\])(:[0-9]{1,5})?")


def strip_port(host: str) -> str:
    """Return the host name of a `Host` header in lower case, without port and trailing dot; empty for an invalid header."""
    try:
        parts = urlsplit(f"//{host.strip()}")
        _ = parts.port
    except ValueError:
        return ""
    if parts.path or parts.query or parts.fragment or parts.username is not None or set(host.strip()) & set("\\ "):
        return ""
    return (parts.hostname or "").rstrip(".").lower()


CONTAINER_HOSTS = ("host.docker.internal", "host.containers.internal")
"""The names under which containers of Docker and Podman reach their machine. No website can have such a name."""


class KnownHosts:
    """The names under which browsers may open this machine: IP addresses, `localhost`, its host name and `names`.

    A name may have a private domain or a search domain of this machine, such as `nas.local` or `nas.fritz.box` for `nas`.

    `loopback` means that the server listens on loopback only. Then only `localhost`, loopback addresses and exactly `names` are
    known, because the network decides where all other names and addresses lead (DNS, mDNS, DHCP).
    """

    def __init__(self, names: Iterable[str] = (), *, loopback: bool = False) -> None:
        self._names = frozenset(map(strip_port, names)) - {""}
        self._loopback = loopback

    def __contains__(self, host: object) -> bool:
        """Return whether the value of a `Host` header is a name of this machine."""
        if not isinstance(host, str) or not (name := strip_port(host)):
            return False
        if self._loopback:
            # `localhost.` with a trailing dot doesn't count, because a resolver may ask the network for that name.
            is_localhost = host.lower().partition(":")[0] == "localhost"
            return is_localhost or name in self._names or allowed_networks.contains(allowed_networks.LOCALHOST, name)
        if _is_address(name) or name in CONTAINER_HOSTS:
            return True
        known = self._names | {"localhost", strip_port(socket.gethostname())}
        if name in known:
            return True
        label, _, domain = name.partition(".")
        if label not in {own.partition(".")[0] for own in known}:
            return False
        return (
            not domain
            or f".{domain}" in PRIVATE
            or domain in {listed.strip(".").lower() for listed in search_domains()}
        )


LOCALHOST_NAMES = KnownHosts(loopback=True)
"""The values of `Host` with which a request can count as the local user's."""


def same_origin(origin: str, host: str) -> bool:
    """Return whether a page of `origin` was served by `host`. The scheme may differ behind a proxy."""
    try:
        parts, own = urlsplit(origin), urlsplit(f"//{host}")
        port = {"http": 80, "https": 443}.get(parts.scheme, 0)
        return (
            port > 0
            and parts.hostname is not None
            and parts.hostname == own.hostname
            and (parts.port or port) == (own.port or port)
        )
    except ValueError:
        return False


def parse_origin(text: str) -> str:
    """Return `SCHEME://HOST[:PORT]` as a browser sends it in `Origin`, or an empty string if `text` has another form.

    The origin `null` has another form on purpose: any website can send it from a sandboxed frame.
    """
    origin = text.lower().removesuffix("/")
    if not (found := _ORIGIN.fullmatch(origin)):
        return ""
    return origin.removesuffix({"http": ":80", "https": ":443"}.get(found["scheme"], ""))


def is_https(scheme: str, headers: Mapping[str, str]) -> bool:
    """Return whether the client uses HTTPS, directly or through a reverse proxy.

    Any client can claim that, so use the result only for that client's own links and cookies.
    """
    forwarded = headers.get("x-forwarded-proto", "").partition(",")[0].strip().lower()
    return scheme in ("https", "wss") or forwarded in ("https", "wss")


def _is_address(name: str) -> bool:
    try:
        ipaddress.ip_address(name.partition("%")[0])
    except ValueError:
        return False
    return True
