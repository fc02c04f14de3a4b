"""Find the secrets of a task: headers, passwords, and the passwords, tokens and passkeys in its links.

`_map_named_secrets` alone decides what is secret. A secret is hidden from readers, is stored encrypted in the place where it
was submitted, and goes only to the servers and by the route that it was entered with. The node's credential store encrypts.
"""

import re
from collections.abc import Callable, Mapping, Sequence
from functools import lru_cache

import msgspec

from ariacluster.domain.aria2_options import TRUSTED_HOSTS
from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.task_spec import TaskSpec
from ariacluster.domain.url_parser import decoded, has_token, lower, split

Change = Callable[[str], str]

NamedChange = Callable[[str, str], str]
"""Gets the name and the text of a secret, and returns its replacement."""

MARK = "~"
"""Prefix of an encrypted secret. Any text that looks encrypted is a secret, so encryption doesn't change their places."""

_ENCRYPTED = re.compile(MARK + "[A-Za-z0-9_-]{14,}+")

_URL_IN_TEXT = re.compile(r'\b[A-Za-z][A-Za-z0-9+.-]{0,15}:(?://|\?)[^\s"\\]+')

_LOGIN = re.compile(r"\A(\s*+(?:[A-Za-z][A-Za-z0-9+.-]*+:)?//|)([^/?#]*)@")

_LOGIN_OF_PROXY = re.compile(r"\A((?:[a-z0-9]++://)?)([^/]*)@")
"""aria2 also accepts proxies without a scheme."""

_QUERY_FIELD = re.compile(r"(?<=[?&;#])(?:([^=&;#?]++)=([^&;#]+)|[^&;#?]++)")
"""A field of a query or fragment. It may have no name."""

_SECRET_NAME = re.compile(r"token|sig|key|pass|pwd|auth|secret|cred|session|policy|\A(?:k|pw|sid)\Z", re.IGNORECASE)
"""Parts of the names of query fields in signed links. copyparty calls its keys `k`, and its password `pw`."""

_PASSKEY = re.compile(rf"(%2[Ff]|%3[Dd]|/|=)({_ENCRYPTED.pattern}|[A-Za-z0-9]{{16}}[A-Za-z0-9_-]*+)")
"""The user's passkey in the URL of a private tracker."""

PUBLIC_HEADERS = frozenset(
    {"accept", "accept-language", "accept-encoding", "cache-control", "dnt", "pragma", "range", "referer", "user-agent"}
)
"""Headers that any server may see. All others count as secrets: many sites have a token header of their own."""

LOGIN_OPTIONS = frozenset({"http-user", "http-passwd", "ftp-user", "ftp-passwd"})

ROUTE_OPTIONS = frozenset(
    {
        "all-proxy",
        "http-proxy",
        "https-proxy",
        "ftp-proxy",
        "no-proxy",
        "ssh-host-key-md",
        "bt-tracker",
        "metalink-base-uri",
        TRUSTED_HOSTS,
    }
)
"""Options that decide which other machines can read a request. An empty one counts, too: it replaces that of the node.
Tasks can't set `check-certificate`."""

ROUTE_HEADERS = frozenset({"host", "forwarded", "x-forwarded-host", "x-original-url", "x-rewrite-url"})
"""Headers with which a proxy, or a server of several sites, chooses who gets a request, or for which link."""


# -- what is secret ---------------------------------------------------------------------------------------------


def _map_named_secrets(spec: TaskSpec, change: NamedChange) -> TaskSpec:
    if not (spec.headers or spec.options) and not any(map(_may_have_secrets, spec.urls)):
        return spec  # the common case
    urls = tuple(_url(url, change) for url in spec.urls)
    headers = tuple(_header(header, change) for header in spec.headers)
    options = {key: _option(key, value, change) for key, value in spec.options.items()}
    if urls == spec.urls and headers == spec.headers and options == spec.options:
        return spec
    return msgspec.structs.replace(spec, urls=urls, headers=headers, options=options)


def _may_have_secrets(url: str) -> bool:
    return "@" in url or "?" in url or "#" in url


def _option(key: str, value: str, change: NamedChange) -> str:
    if key == "header":
        return "\n".join(_header(line, change) for line in value.split("\n"))
    if key.endswith("-passwd") or (key.endswith("-user") and _is_token(value)):
        return change(key, value)
    if key.endswith("-proxy"):
        return _login(value, change, key, _LOGIN_OF_PROXY)
    if key in ("referer", "metalink-base-uri"):
        return _url(value, change, key)
    if key in ("bt-tracker", "bt-exclude-tracker") and _has_private_tracker(value):
        return ",".join(_tracker(url, change) for url in value.split(","))
    return value


@lru_cache(maxsize=16)  # a global option gives all tasks the same hundreds of trackers
def _has_private_tracker(trackers: str) -> bool:
    return any(_tracker(url, _hide) != url for url in trackers.split(","))


def _header(header: str, change: NamedChange) -> str:
    name, colon, value = header.partition(":")
    if not colon:
        return change("header", header)
    if _name_of(header) not in PUBLIC_HEADERS or is_encrypted(value.strip()):
        return f"{name}: {change(f'header {name}', value.strip())}"
    return f"{name}: {_url(value.strip(), change, 'referer')}" if _name_of(header) == "referer" else header


def _url(url: str, change: NamedChange, owner: str = "the link", *, is_nested: bool = False) -> str:
    def field(found: re.Match[str]) -> str:
        name, value = found.groups()
        if name is None:
            return change(f"token of {owner}", found[0]) if _is_token(decoded(found[0])) else found[0]
        if name in ("xt", "dn"):  # of a magnet link
            return found[0]
        if name.partition(".")[0] == "tr" and not is_nested:
            return f"{name}={_tracker(value, change)}"
        is_secret = _SECRET_NAME.search(name) or _is_token(decoded(value)) or (not is_nested and _wraps_secret(value))
        return f"{name}={change(f'token of {owner}', value)}" if is_secret else found[0]

    start, fields = _split_at_fields(url)
    if "@" in start and not lower(start).startswith("magnet:"):
        start = _login(start, change, owner, _LOGIN)
    return start + _QUERY_FIELD.sub(field, fields)


def _split_at_fields(url: str) -> tuple[str, str]:
    """Split the link before its query or fragment."""
    start = url.partition("?")[0].partition("#")[0]
    return start, url[len(start) :]


def _login(url: str, change: NamedChange, owner: str, pattern: re.Pattern[str]) -> str:
    if (found := pattern.match(url)) is None:
        return url
    prefix, login = found.groups()
    user, colon, password = login.partition(":")
    user = change(f"token of {owner}", user) if _is_token(user) else user
    password = change(f"password of {owner}", password) if colon else ""
    return f"{prefix}{user}{colon}{password}@{url[found.end() :]}"


def _tracker(url: str, change: NamedChange) -> str:
    """`url` may be percent-encoded. If it has other secrets than passkeys, all of it is secret."""
    name = "passkey of a tracker"
    if is_encrypted(url) or _wraps_secret(_PASSKEY.sub(r"\1***", url)):
        return change(name, url)
    return _PASSKEY.sub(lambda found: found[1] + change(name, found[2]), url)


def _wraps_secret(text: str) -> bool:
    """Return whether the text is a link with a secret, which may be percent-encoded."""
    link = decoded(text)
    return "/" in link and _url(link, _hide, is_nested=True) != link


def _is_token(text: str) -> bool:
    return has_token(text) or is_encrypted(text)


def _name_of(header: str) -> str:
    return lower(header.partition(":")[0].strip())


def is_encrypted(text: str) -> bool:
    """Return whether the text has the form of an encrypted secret."""
    return _ENCRYPTED.fullmatch(text) is not None


def map_secrets(spec: TaskSpec, change: Change) -> TaskSpec:
    """Return the spec with `change` applied to every secret; the same object if it has none."""
    return _map_named_secrets(spec, lambda _, secret: change(secret))


def _secrets_of(spec: TaskSpec) -> list[tuple[str, str]]:
    found: list[tuple[str, str]] = []

    def collect(name: str, secret: str) -> str:
        found.append((name, secret))
        return secret

    _map_named_secrets(spec, collect)
    return found


# -- what readers see -------------------------------------------------------------------------------------------


def _hide(_name: str, _secret: str) -> str:
    return "***"


def secret_fields(spec: TaskSpec) -> list[str]:
    """Return the names of the secrets, without duplicates: `header Cookie`, `http-passwd`, `password of the link`."""
    return list(dict.fromkeys(name for name, _ in _secrets_of(spec)))


def display_option(option: str, value: str) -> str:
    """Return the value of an option with its secrets redacted."""
    return _option(option, value, _hide)


def restore_headers(headers: Sequence[str], known: Sequence[str]) -> list[str]:
    """Return the headers with each redacted one replaced by the known header that it stands for."""
    originals: dict[str, list[str]] = {}
    for header in known:
        originals.setdefault(display_option("header", header), []).append(header)
    return [originals[header].pop(0) if originals.get(header) else header for header in headers]


def redact_url(url: str) -> str:
    """Return the URL without its password, tokens, signatures and the passkeys of trackers."""
    return _url(url, _hide) if _may_have_secrets(url) else url


def redact_tracker(url: str) -> str:
    """Return the URL of a tracker without its secrets."""
    return _tracker(redact_url(url), _hide)


def redact_message(text: str) -> str:
    """Return the text with its links redacted."""
    return _URL_IN_TEXT.sub(lambda found: redact_url(found[0]), text) if ":" in text else text


# -- who gets the secrets ---------------------------------------------------------------------------------------


def is_trusted(url: str, given: Sequence[str]) -> bool:
    """Return whether `url` may receive the secrets that were given for the URLs `given`: it is one of them, or leads to the
    same server (scheme, host and port; HTTPS may replace HTTP)."""
    if url in given:
        return True
    target = split(url)
    servers = [(target.scheme, target.port)]
    if target.scheme == "https":
        servers += [("http", target.port), ("http", 80 if target.port == 443 else target.port)]
    return bool(target.host) and any(
        target.host == known.host and (known.scheme, known.port) in servers for known in map(split, given)
    )


def with_links(spec: TaskSpec, urls: Sequence[str], *, drops_secrets: bool = False) -> TaskSpec:
    """Return the spec with other links. If one of them leads to a server for which the secrets were not given, the spec loses
    its secrets, as a browser's request does after a redirect. With `drops_secrets`, it loses them in any case."""
    if not drops_secrets and all(is_trusted(url, spec.urls) for url in urls):
        return msgspec.structs.replace(spec, urls=tuple(urls))
    headers, options = public_headers(spec.headers), public_options(spec.options)
    return msgspec.structs.replace(spec, urls=tuple(urls), headers=headers, options=options)


def has_server_secrets(spec: TaskSpec) -> bool:
    """Return whether the headers or options have a secret for the server of the links. That of a proxy doesn't count."""
    return with_links(spec, spec.urls, drops_secrets=True) != spec


def secrets_in_link(url: str) -> tuple[str, ...]:
    """Return the password and the tokens in a link."""
    return tuple(secret for _, secret in _secrets_of(TaskSpec(urls=(url,))))


def without_login(url: str) -> str:
    return _LOGIN.sub(r"\1", url)


def with_login(url: str, login: str) -> str:
    """Return the link with this `user:password` in place of its own."""
    return _LOGIN.sub(r"\1", url).replace("//", f"//{login}@", 1)


def with_trusted_hosts(spec: TaskSpec, hosts: Sequence[str], login: TaskSpec) -> TaskSpec:
    """Return the spec with these trusted hosts, and with the options and headers of `login` in place of all secrets that such
    hosts get. Raises like `check_inherited`."""
    trusted = {TRUSTED_HOSTS: ",".join(hosts)}
    new = msgspec.structs.replace(
        spec,
        urls=tuple(_LOGIN.sub(r"\1", url) for url in spec.urls),
        headers=public_headers(spec.headers) + login.headers,
        options=public_options(spec.options) | login.options | trusted,
    )
    if not (spec.document and spec.document.has_secrets):  # the logins in a document can't be replaced
        spec = msgspec.structs.replace(spec, options=spec.options | trusted)
    check_inherited(new, spec, login)  # the tokens in links stay, and a header may change their route
    options = {name: value for name, value in new.options.items() if hosts or name != TRUSTED_HOSTS}
    return msgspec.structs.replace(new, options=options)


def public_headers(headers: Sequence[str]) -> tuple[str, ...]:
    """Return the headers as any server may get them."""
    public = []
    for header in headers:
        name, _, value = header.partition(":")
        if not _secrets_of(TaskSpec(urls=(), headers=(header,))):
            public.append(header)
        elif _name_of(header) == "referer":
            public.append(f"{name}: {public_link(value.strip())}")
    return tuple(public)


def public_options(options: Mapping[str, str]) -> dict[str, str]:
    """Return the options as they apply to any server. Proxies and trackers keep their own secrets."""
    public = {key: value for key, value in options.items() if key not in LOGIN_OPTIONS and key != "header"}
    if "header" in options and (headers := public_headers(options["header"].split("\n"))):
        public["header"] = "\n".join(headers)
    if "referer" in options:
        public["referer"] = public_link(options["referer"])
    return public


def public_link(url: str) -> str:
    """Return the link as a referer for any server: without login, query and fragment if it has secrets. Servers that check
    the referer need only the site."""
    return _LOGIN.sub(r"\1", _split_at_fields(url)[0]) if secret_fields(TaskSpec(urls=(url,))) else url


def check_inherited(new: TaskSpec, old: TaskSpec, entered: TaskSpec) -> None:
    """Raise `InvalidInput` if `new` has secrets of `old` that others could read there: somebody else may have entered them.

    `entered`: the links, headers and options that the request itself contains. All three are decrypted.
    """
    if has_same_route(old, new):
        return
    names = added_secrets(entered, new)
    if new.document is not None and new.document.has_secrets:
        names.add(f"links in the {new.document.kind}")
    if names:
        raise InvalidInput("input.exposed_secrets", secrets=", ".join(sorted(names)), field="options")


def added_secrets(old: TaskSpec, new: TaskSpec) -> set[str]:
    """Return the names of the secrets that only `new` has."""
    return {name for name, _ in set(_secrets_of(new)) - set(_secrets_of(old))}


def has_same_route(old: TaskSpec, new: TaskSpec) -> bool:
    """Return whether the requests of both pass the same machines."""
    return _route_of(old) == _route_of(new)


def _route_of(spec: TaskSpec) -> tuple[dict[str, str], list[str]]:
    headers = (*spec.headers, spec.options.get("header", ""))
    return (
        {key: value for key, value in spec.options.items() if key in ROUTE_OPTIONS},
        [f"{_name_of(line)}:{line.partition(':')[2].strip()}" for line in headers if _name_of(line) in ROUTE_HEADERS],
    )
