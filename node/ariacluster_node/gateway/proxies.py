"""Choose the proxy for a link, by the rules of curl (curl manual, "ENVIRONMENT")."""

import contextlib
import ipaddress
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from ariacluster.domain.url_parser import Url, decoded, split
from ariacluster.messages import message
from ariacluster.protocol.allowed_networks import contains, ip_of

SOCKS_PORT = 1080


class Proxy(NamedTuple):
    """A proxy. `scheme`: `http`, `https`, `socks4`, `socks4a`, `socks5` or `socks5h`. `source`: a message that says where it
    is set. `of_node`: the node's owner has set it, not a task."""

    scheme: str
    host: str
    port: int
    user: str
    password: str
    source: str
    of_node: bool

    @property
    def is_socks(self) -> bool:
        return self.scheme.startswith("socks")


class ProxySettings:
    """The node's proxies: its setting `proxy`, and the variables of its environment."""

    def __init__(self, setting: str = "", environment: Mapping[str, str] | None = None) -> None:
        self._setting = setting
        self._variables: dict[str, tuple[str, str]] = {}
        """Name and value by the part before `_proxy`."""
        for prefix in ("http", "https", "ftp", "all", "no"):
            # Web servers set HTTP_PROXY from a request's header, so curl ignores this one name in capitals.
            for name in (f"{prefix}_proxy", *([] if prefix == "http" else [f"{prefix.upper()}_PROXY"])):
                if value := (environment or {}).get(name, "").strip():
                    self._variables.setdefault(prefix, (name, value))

    def __bool__(self) -> bool:
        return bool(self._setting or self._variables.keys() - {"no"})

    def choose(self, target: Url, options: Mapping[str, str]) -> Proxy | None:
        """Return the proxy for a link of a task with these options; None for a direct connection."""
        scheme = "ftp" if target.scheme == "sftp" else target.scheme
        prefix, address, source, of_node = next(self._candidates(scheme, options), ("", "", "", False))
        exceptions = options.get("no-proxy", self._variables.get("no", ("", ""))[1] if of_node else "")
        if not address or any(_covers(entry, target) for entry in exceptions.lower().replace(",", " ").split()):
            return None
        url = split(address if "://" in address else f"http://{address}")
        user, _, password = (url.login or "").partition(":")
        return Proxy(
            scheme={"ftp": "http", "socks": "socks5"}.get(url.scheme, url.scheme),
            host=url.host,
            port=url.port or SOCKS_PORT,
            user=options.get(f"{prefix}-proxy-user", decoded(user)),
            password=options.get(f"{prefix}-proxy-passwd", decoded(password)),
            source=source,
            of_node=of_node,
        )

    def _candidates(self, scheme: str, options: Mapping[str, str]) -> Iterator[tuple[str, str, str, bool]]:
        """Yield prefix, address, source and `of_node`, the most specific first. An empty option turns the node's proxy off."""
        given = [prefix for prefix in (scheme, "all") if f"{prefix}-proxy" in options]
        for prefix in sorted(given, key=lambda prefix: not options[f"{prefix}-proxy"]):
            yield prefix, options[f"{prefix}-proxy"], message("proxy.option", name=f"{prefix}-proxy"), False
        if self._setting:
            yield "all", self._setting, "proxy.setting", True
        for prefix in (scheme, "all"):
            if prefix in self._variables:
                name, value = self._variables[prefix]
                yield prefix, value, message("proxy.variable", name=name), True


def _covers(entry: str, target: Url) -> bool:
    """Return whether an entry of `no_proxy` covers the target: `*`, an address, a network, or a domain with its subdomains."""
    host = target.host.strip("[]").rstrip(".")
    with contextlib.suppress(ValueError):
        return contains([ipaddress.ip_network(entry.strip("[]"), strict=False)], host)
    domain = entry.removesuffix(f":{target.port}").removeprefix("*.").strip(".")
    return domain in ("*", host) or (host.endswith(f".{domain}") and not ip_of(host))
