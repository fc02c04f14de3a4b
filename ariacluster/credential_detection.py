"""Find the secrets of a task: headers, passwords, and the passwords, tokens and passkeys in its links.

Only `_map_named_secrets` and the functions that it calls decide what is a secret. Three rules apply to every secret:

- People who read the task see `***` instead.
- The node stores it encrypted, at the position in the link, header or option where it was submitted.
- It is sent only to the servers that it was entered for, and through the same proxies.

A passkey in the path of a task's link (`url_parser.map_path_keys`) is encrypted in a step of its own, `map_plain_path_keys`.
Version 0.1.0 can't decrypt it, and the files of a folder are found by the path of its link.
"""

import re
from collections.abc import Callable, Mapping, Sequence
from functools import lru_cache

import msgspec

from ariacluster.domain.aria2_options import TRUSTED_HOSTS
from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.task_spec import Document, TaskSpec
from ariacluster.domain.url_parser import (
    decoded,
    fields,
    has_token,
    is_encrypted_key,
    lower,
    map_path_keys,
    server_of,
    split,
)

Change = Callable[[str], str]
"""A function that gets the text of a secret and returns its replacement, such as the encrypted text."""

NamedChange = Callable[[str, str], str]
"""A function that gets the name of a secret (`header Cookie`) and its text, and returns the replacement."""

MARK = "~"
"""The prefix of an encrypted secret.

Any text that looks encrypted counts as a secret, so the same parts of a task are found before and after encryption.
"""

_ENCRYPTED = re.compile(MARK + "[A-Za-z0-9_-]{14,}+")

_PATH_KEY = "passkey of the link"
"""The name of a secret in the path of a link."""

_URL_IN_TEXT = re.compile(r'\b[A-Za-z][A-Za-z0-9+.-]{0,15}:(?://|\?)[^\s"\\]+')

_LOGIN = re.compile(r"\A(\s*+(?:[A-Za-z][A-Za-z0-9+.-]*+:)?//|)([^/?#]*)@")
"""Matches the start of a link up to its `@`. The groups are `SCHEME://` (may be empty) and `USER:PASSWORD`."""

_LOGIN_OF_PROXY = re.compile(r"\A((?:[a-z0-9]++://)?)([^/]*)@")
"""Matches the login of a proxy, with the groups of `_LOGIN`. aria2 also accepts proxies without a scheme."""

_QUERY_FIELD = re.compile(r"(?<=[?&;#])(?:([^=&;#?]++)=([^&;#]+)|[^&;#?]++)")
"""Matches one field of a query or fragment. The groups are its name and value; both are None unless it is `NAME=VALUE`."""

_SECRET_NAME = re.compile(r"token|sig|key|pass|pwd|auth|secret|cred|session|policy|\A(?:k|pw|sid)\Z", re.IGNORECASE)
"""Matches the names of query fields that hold a secret, as in signed links.

The file server copyparty calls its keys `k`, and its password `pw`.
"""

_PASSKEY = re.compile(rf"(%2[Ff]|%3[Dd]|/|=)({_ENCRYPTED.pattern}|[A-Za-z0-9]{{16}}[A-Za-z0-9_-]*+)")
"""Matches the user's passkey in the URL of a private tracker. The groups are the `/` or `=` before it, and the passkey."""

_HUB_VIEW = re.compile(r"/(?:resolve|tree)/(?:[0-9a-f]{40})?")
"""Matches the part of a link to Hugging Face that comes before the revision, and a commit's hash after it."""

_SHARE_PATH = re.compile(r"/(?:s|shares?|sharing|public\.php)/")
"""Matches the start of a share's path at Nextcloud, Dropbox, Synology and others. Its token may be a word that a user chose."""

_LONG_RUN = re.compile(r"[A-Za-z0-9]{8,}")
"""Matches enough letters and digits in a row to be a token."""

_WORDS = re.compile(r"(?:[A-Z]?[a-z]{3,14}(?![a-z])){1,3}[0-9]{0,4}|[A-Z]{1,14}[0-9]{0,4}|[0-9]{1,14}|SHA[0-9]+SUMS")
"""Matches the runs that people write, such as `releases`, `LibreOffice7`, `README` or a date."""

PUBLIC_HEADERS = frozenset(
    {"accept", "accept-language", "accept-encoding", "cache-control", "dnt", "pragma", "range", "referer", "user-agent"}
)
"""Headers that any server may see. All others count as secrets: many sites have a token header of their own."""

BROWSER_HEADERS = frozenset(
    {
        "connection", "origin", "priority", "sec-ch-ua", "sec-ch-ua-mobile", "sec-ch-ua-platform", "sec-fetch-dest",
        "sec-fetch-mode", "sec-fetch-site", "sec-fetch-user", "sec-gpc", "te", "upgrade-insecure-requests",
    }
)  # fmt: skip
"""Further headers that extensions copy from a browser's request. None is a login, or changes what a server does."""

LOGIN_OPTIONS = frozenset({"http-user", "http-passwd", "ftp-user", "ftp-passwd"})
"""The aria2 options that hold the user name and password for a download server."""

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
"""The aria2 options that decide which other machines can read a request, such as a proxy.

An option with an empty value counts, too, because it overrides the node's own value. `check-certificate` is not listed, because
tasks can't set it.
"""

ROUTE_HEADERS = frozenset({"host", "forwarded", "x-forwarded-host", "x-original-url", "x-rewrite-url"})
"""The headers that can make a proxy, or a server with several sites, pass a request to another site or path."""


# -- what is secret ---------------------------------------------------------------------------------------------


def _map_named_secrets(spec: TaskSpec, change: NamedChange) -> TaskSpec:
    """Return the spec with each secret replaced by the result of `change`; the same object if nothing changes."""
    if not (spec.headers or spec.options) and not any(map(_may_have_secrets, spec.urls)):
        return spec  # Most tasks have only plain links, and so no secrets to search for.
    urls = tuple(_url(_encrypted_path_keys(url, change), change) for url in spec.urls)
    headers = tuple(_header(header, change) for header in spec.headers)
    options = {key: _option(key, value, change) for key, value in spec.options.items()}
    if urls == spec.urls and headers == spec.headers and options == spec.options:
        return spec
    return msgspec.structs.replace(spec, urls=urls, headers=headers, options=options)


def _may_have_secrets(url: str) -> bool:
    return "@" in url or "?" in url or "#" in url or "~" in url


def _encrypted_path_keys(url: str, change: NamedChange) -> str:
    """Return the link with `change` applied to the encrypted passkeys in its path."""
    if MARK not in url:
        return url
    return map_path_keys(url, lambda key: change(_PATH_KEY, key) if is_encrypted_key(key) else key)


def map_plain_path_keys(spec: TaskSpec, change: Change) -> TaskSpec:
    """Return the spec with `change` applied to the unencrypted passkeys in its links' paths; the same object without any."""
    urls = tuple(map_path_keys(url, lambda key: key if is_encrypted_key(key) else change(key)) for url in spec.urls)
    return spec if urls == spec.urls else msgspec.structs.replace(spec, urls=urls)


def _path_keys_of(urls: Sequence[str]) -> set[str]:
    """Return the passkeys in the paths of these links."""
    keys: set[str] = set()

    def collect(key: str) -> str:
        keys.add(key)
        return key

    for url in urls:
        map_path_keys(url, collect)
    return keys


def without_path_keys(name: str, urls: Sequence[str]) -> str:
    """Return the name of a file from these links without their passkeys. It has one if the server has not named the file."""
    for key in sorted(_path_keys_of(urls), key=len, reverse=True):
        name = name.replace(key, "download")
    return name


def _option(key: str, value: str, change: NamedChange) -> str:
    """Return the value of an aria2 option with `change` applied to the secrets in it."""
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


# The result is cached, because a global option can give every task the same list of hundreds of trackers.
@lru_cache(maxsize=16)
def _has_private_tracker(trackers: str) -> bool:
    """Return whether any URL in a comma-separated list of trackers contains a secret."""
    return any(_tracker(url, _hide) != url for url in trackers.split(","))


def _header(header: str, change: NamedChange) -> str:
    """Return a header line with `change` applied to its value, unless the header is public."""
    name, colon, value = header.partition(":")
    if not colon:
        return change("header", header)
    if _name_of(header) not in PUBLIC_HEADERS or is_encrypted(value.strip()):
        return f"{name}: {change(f'header {name}', value.strip())}"
    return f"{name}: {_url(value.strip(), change, 'referer')}" if _name_of(header) == "referer" else header


def _url(url: str, change: NamedChange, owner: str = "the link", *, is_nested: bool = False) -> str:
    """Return the link with `change` applied to its password, tokens and passkeys.

    `owner` becomes part of the names of these secrets, as in `token of referer`. `is_nested` says that the link is itself the
    value of a query field; links inside it are then not searched.
    """

    def field(found: re.Match[str]) -> str:
        name, value = found.groups()
        if name is None:
            return change(f"token of {owner}", found[0]) if _is_token(decoded(found[0])) else found[0]
        if name in ("xt", "dn"):  # The hash and the display name of a magnet link are public.
            return found[0]
        if name.partition(".")[0] == "tr" and not is_nested:
            return f"{name}={_tracker(value, change)}"
        is_secret = _SECRET_NAME.search(name) or _is_token(decoded(value)) or (not is_nested and _wraps_secret(value))
        return f"{name}={change(f'token of {owner}', value)}" if is_secret else found[0]

    start, query = _split_at_fields(url)
    if "@" in start and not lower(start).startswith("magnet:"):
        start = _login(start, change, owner, _LOGIN)
    return start + _QUERY_FIELD.sub(field, query)


def _split_at_fields(url: str) -> tuple[str, str]:
    """Split the link before its query or fragment."""
    start = url.partition("?")[0].partition("#")[0]
    return start, url[len(start) :]


def _login(url: str, change: NamedChange, owner: str, pattern: re.Pattern[str]) -> str:
    """Return the link with `change` applied to its password, and to its user name if that looks like a token."""
    if (found := pattern.match(url)) is None:
        return url
    prefix, login = found.groups()
    user, colon, password = login.partition(":")
    user = change(f"token of {owner}", user) if _is_token(user) else user
    password = change(f"password of {owner}", password) if colon else ""
    return f"{prefix}{user}{colon}{password}@{url[found.end() :]}"


def _tracker(url: str, change: NamedChange) -> str:
    """Return a tracker's URL, which may be percent-encoded, with `change` applied to its passkeys.

    If the URL also has other secrets than passkeys, the whole URL counts as one secret.
    """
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
    """Return the name and the text of each secret in the spec."""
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
    """Return the headers with each redacted one (`Cookie: ***`) replaced by its original from `known`."""
    originals: dict[str, list[str]] = {}
    for header in known:
        originals.setdefault(display_option("header", header), []).append(header)
    return [originals[header].pop(0) if originals.get(header) else header for header in headers]


def redact_url(url: str) -> str:
    """Return the URL without its password, tokens, signatures and the passkeys of trackers."""
    return map_path_keys(_url(url, _hide) if _may_have_secrets(url) else url, lambda _: "***")


def redact_link(url: str, torrent: Document | None) -> str:
    """Return a task's link without its secrets. `torrent` is the one that the task has, if any.

    A link that has led to a torrent with a passkey is a secret as a whole, because whoever has it can get that passkey.
    """
    if not (torrent and torrent.has_secrets) or url == torrent.link:
        return redact_url(url)
    return f"{server}/***" if (server := server_of(url)) else f"{torrent.link}&tr=***"


def redact_tracker(url: str) -> str:
    """Return the URL of a tracker without its secrets."""
    return _tracker(redact_url(url), _hide)


def has_passkey(tracker: str) -> bool:
    """Return whether the URL of a tracker has a secret."""
    without_host = tracker.replace(split(tracker).host, "host", 1)  # A long host name would pass for a passkey.
    return redact_tracker(without_host) != without_host


def is_private_magnet(link: str, options: Mapping[str, str]) -> bool:
    """Return whether the link is a magnet link whose torrent seems to be private, because its tracker has a passkey.

    Only its metadata could prove that. The option `bt-tracker` is often one list for all downloads, so it counts only if all
    trackers that the link is left with have a passkey.
    """
    if split(link).scheme != "magnet":
        return False
    excluded = {tracker.strip() for tracker in options.get("bt-exclude-tracker", "").split(",")}
    own = [tracker for tracker in fields(split(link).query, "tr") if tracker not in excluded]
    added = [tracker.strip() for tracker in options.get("bt-tracker", "").split(",") if tracker.strip()]
    if own:
        return any(map(has_passkey, own))
    return bool(added) and all(map(has_passkey, added))


def redact_message(text: str) -> str:
    """Return the text with its links redacted."""
    return _URL_IN_TEXT.sub(lambda found: redact_url(found[0]), text) if ":" in text else text


# -- who gets the secrets ---------------------------------------------------------------------------------------


def is_trusted(url: str, given: Sequence[str]) -> bool:
    """Return whether `url` may receive the secrets that the user has entered for the links in `given`.

    It may if it is one of these links, or has the same scheme, host and port as one of them. HTTPS may replace HTTP.
    """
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
    """Return the spec with other links, and without its secret headers and logins if a link leads to a new server.

    A browser does the same after a redirect. With `drops_secrets`, the secrets are removed in any case.
    """
    if not drops_secrets and all(is_trusted(url, spec.urls) for url in urls):
        return msgspec.structs.replace(spec, urls=tuple(urls))
    headers, options = public_headers(spec.headers), public_options(spec.options)
    return msgspec.structs.replace(spec, urls=tuple(urls), headers=headers, options=options)


def has_server_secrets(spec: TaskSpec) -> bool:
    """Return whether the headers or options hold a secret for the download server. A proxy's password doesn't count."""
    return with_links(spec, spec.urls, drops_secrets=True) != spec


def has_own_login(headers: Sequence[str], options: Mapping[str, str], *, counts_cookies: bool = False) -> bool:
    """Return whether a request has a login option, or a header that is not public and so may be a login or change the request.

    A `Cookie` header with a value counts only with `counts_cookies`.
    """
    lines = (*headers, *options.get("header", "").splitlines())
    names = {_name_of(line) for line in lines if line.partition(":")[2].strip() or _name_of(line) != "cookie"}
    harmless = PUBLIC_HEADERS | BROWSER_HEADERS | (set() if counts_cookies else {"cookie"})
    return not names <= harmless or any(options.get(name) for name in LOGIN_OPTIONS)


def is_public_request(spec: TaskSpec) -> bool:
    """Return whether anybody could make the same request: it has no secret, no route of its own, and only plain links."""
    has_secrets = bool(secret_fields(spec)) or has_server_secrets(spec)
    return not has_secrets and has_same_route(spec, TaskSpec(urls=())) and all(map(_is_plain_link, spec.urls))


def _is_plain_link(url: str) -> bool:
    """Return whether the link has no login, no query, and no part that may be the token of a share.

    Tokens have many forms, so anything but words counts as one. A wrong guess only means that a file is downloaded again.
    """
    if "?" in url or without_login(url) != url:
        return False
    text = decoded(url)
    if _SHARE_PATH.search(text):
        return False
    if _HUB_VIEW.search(text):
        # The names of models are often no words, and the hash of a commit opens nothing.
        return not has_token(_HUB_VIEW.sub("/", text))
    return not has_token(text) and all(_WORDS.fullmatch(run) for run in _LONG_RUN.findall(text))


def secrets_in_link(url: str) -> tuple[str, ...]:
    """Return the password and the tokens in a link."""
    return tuple(secret for _, secret in _secrets_of(TaskSpec(urls=(url,))))


def without_login(url: str) -> str:
    """Return the link without its `user:password@`."""
    return _LOGIN.sub(r"\1", url)


def with_login(url: str, login: str) -> str:
    """Return the link with `login` (`user:password`) in place of the login that it may already have."""
    return _LOGIN.sub(r"\1", url).replace("//", f"//{login}@", 1)


def with_trusted_hosts(spec: TaskSpec, hosts: Sequence[str], login: TaskSpec) -> TaskSpec:
    """Return the spec with a list of further hosts that get its login, and with that login replaced.

    The secret headers and options of `spec` are dropped, so that the new hosts don't get them. Those of `login` take their
    place. Raises `InvalidInput` like `check_inherited`.
    """
    trusted = {TRUSTED_HOSTS: ",".join(hosts)}
    new = msgspec.structs.replace(
        spec,
        urls=tuple(_LOGIN.sub(r"\1", url) for url in spec.urls),
        headers=public_headers(spec.headers) + login.headers,
        options=public_options(spec.options) | login.options | trusted,
    )
    # Adding the hosts to the old spec lets `check_inherited` accept them. That is skipped for a torrent or Metalink with
    # logins, which can't be replaced and must not reach new hosts.
    if not (spec.document and spec.document.has_secrets):
        spec = msgspec.structs.replace(spec, options=spec.options | trusted)
    # The tokens in the links are kept, and a new header such as `Host` could send them elsewhere.
    check_inherited(new, spec, login)
    options = {name: value for name, value in new.options.items() if hosts or name != TRUSTED_HOSTS}
    return msgspec.structs.replace(new, options=options)


def public_headers(headers: Sequence[str]) -> tuple[str, ...]:
    """Return the headers that are safe to send to any server: secret ones are dropped, and a referer is shortened."""
    public = []
    for header in headers:
        name, _, value = header.partition(":")
        if not _secrets_of(TaskSpec(urls=(), headers=(header,))):
            public.append(header)
        elif _name_of(header) == "referer":
            public.append(f"{name}: {public_link(value.strip())}")
    return tuple(public)


def public_options(options: Mapping[str, str]) -> dict[str, str]:
    """Return the aria2 options without the logins and secret headers that are meant for the download server.

    The secrets of proxies and trackers stay, because they go only to that proxy or tracker.
    """
    public = {key: value for key, value in options.items() if key not in LOGIN_OPTIONS and key != "header"}
    if "header" in options and (headers := public_headers(options["header"].split("\n"))):
        public["header"] = "\n".join(headers)
    if "referer" in options:
        public["referer"] = public_link(options["referer"])
    return public


def public_link(url: str) -> str:
    """Return the link in a form that is safe as a referer: if it has secrets, without login, query and fragment.

    Servers that check the referer need only the site.
    """
    return _LOGIN.sub(r"\1", _split_at_fields(url)[0]) if secret_fields(TaskSpec(urls=(url,))) else url


def check_inherited(new: TaskSpec, old: TaskSpec, entered: TaskSpec) -> None:
    """Raise `InvalidInput` if an edit would send a task's existing secrets by another route, such as a new proxy.

    Somebody else may have entered these secrets, and the author of the edit could read them on the new route. All three specs
    must be decrypted.

    Args:
        new: The spec after the edit.
        old: The spec before the edit.
        entered: The links, headers and options in the request itself. Their secrets may take any route.
    """
    if has_same_route(old, new):
        return
    names = added_secrets(entered, new)
    if _path_keys_of(new.urls) - _path_keys_of(entered.urls):
        names.add(_PATH_KEY)
    if new.document is not None and new.document.has_secrets:
        names.add(f"links in the {new.document.kind}")
    if names:
        raise InvalidInput("input.exposed_secrets", secrets=", ".join(sorted(names)), field="options")


def added_secrets(old: TaskSpec, new: TaskSpec) -> set[str]:
    """Return the names of the secrets that only `new` has."""
    return {name for name, _ in set(_secrets_of(new)) - set(_secrets_of(old))}


def has_same_route(old: TaskSpec, new: TaskSpec) -> bool:
    """Return whether the requests of both specs pass the same machines, such as proxies."""
    return _route_of(old) == _route_of(new)


def _route_of(spec: TaskSpec) -> tuple[dict[str, str], list[str]]:
    """Return the spec's `ROUTE_OPTIONS` and `ROUTE_HEADERS`, in a form that can be compared."""
    headers = (*spec.headers, spec.options.get("header", ""))
    return (
        {key: value for key, value in spec.options.items() if key in ROUTE_OPTIONS},
        [f"{_name_of(line)}:{line.partition(':')[2].strip()}" for line in headers if _name_of(line) in ROUTE_HEADERS],
    )
