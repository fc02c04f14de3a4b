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
    """A proxy server with its login, and where it was configured."""

    scheme: str
    """`http`, `https`, `socks4`, `socks4a`, `socks5` or `socks5h`."""
    host: str
    port: int
    user: str
    password: str
    source: str
    """A message for users that says where the proxy is set."""
    of_node: bool
    """Whether the node's owner has set the proxy, and not a task."""

    @property
    def is_socks(self) -> bool:
        """Whether the proxy speaks SOCKS, and not HTTP."""
        return self.scheme.startswith("socks")


class _Variable(NamedTuple):
    """An environment variable, such as `https_proxy`."""

    name: str
    value: str


class _Candidate(NamedTuple):
    """A proxy's address as an option, the node's setting or a variable gives it."""

    prefix: str = ""
    """The start of the names of the options with this proxy's login: `all` for `all-proxy-user`."""
    address: str = ""
    source: str = ""
    of_node: bool = False


class ProxySettings:
    """The node's proxies: its setting `proxy`, and the variables of its environment."""

    def __init__(self, setting: str = "", environment: Mapping[str, str] | None = None) -> None:
        self._setting = setting
        self._variables: dict[str, _Variable] = {}
        """The proxy variables that are set, by the part of their name before `_proxy`, in lower case."""
        for prefix in ("http", "https", "ftp", "all", "no"):
            # Web servers set HTTP_PROXY from a request's header, so curl ignores this one name in capitals.
            names = ["http_proxy"] if prefix == "http" else [f"{prefix}_proxy", f"{prefix.upper()}_PROXY"]
            for name in names:
                if value := (environment or {}).get(name, "").strip():
                    self._variables.setdefault(prefix, _Variable(name, value))

    def __bool__(self) -> bool:
        return bool(self._setting or self._variables.keys() - {"no"})

    def choose(self, target: Url, options: Mapping[str, str]) -> Proxy | None:
        """Return the proxy for a link of a task with these options; None for a direct connection."""
        scheme = "ftp" if target.scheme == "sftp" else target.scheme
        prefix, address, source, of_node = next(self._candidates(scheme, options), _Candidate())
        node_exceptions = self._variables["no"].value if of_node and "no" in self._variables else ""
        exceptions = options.get("no-proxy", node_exceptions)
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

    def _candidates(self, scheme: str, options: Mapping[str, str]) -> Iterator[_Candidate]:
        """Yield the proxies that are configured for a scheme, the most specific first.

        An empty option yields an empty address, which turns the node's proxy off for the task.
        """
        given = [prefix for prefix in (scheme, "all") if f"{prefix}-proxy" in options]
        for prefix in sorted(given, key=lambda prefix: not options[f"{prefix}-proxy"]):
            yield _Candidate(prefix, options[f"{prefix}-proxy"], message("proxy.option", name=f"{prefix}-proxy"), False)
        if self._setting:
            yield _Candidate("all", self._setting, "proxy.setting", True)
        for prefix in (scheme, "all"):
            if prefix in self._variables:
                name, value = self._variables[prefix]
                yield _Candidate(prefix, value, message("proxy.variable", name=name), True)


def _covers(entry: str, target: Url) -> bool:
    """Return whether an entry of `no_proxy` covers the target: `*`, an address, a network, or a domain with its subdomains."""
    host = target.host.strip("[]").rstrip(".")
    with contextlib.suppress(ValueError):
        return contains([ipaddress.ip_network(entry.strip("[]"), strict=False)], host)
    domain = entry.removesuffix(f":{target.port}").removeprefix("*.").strip(".")
    return domain in ("*", host) or (host.endswith(f".{domain}") and not ip_of(host))
