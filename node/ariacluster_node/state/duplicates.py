"""Normalize URLs to find tasks that download the same file."""

import re
from functools import lru_cache
from hashlib import blake2b

from ariacluster.domain.task import FINAL, Task
from ariacluster.domain.task_spec import TaskSpec
from ariacluster.domain.url_parser import PORTS, info_hash_of, lower, split

_NORMAL = re.compile(r"(?:https?|s?ftp)://[a-z0-9.-]*[a-z0-9-]/[A-Za-z0-9_~/.-]*(?:\?[A-Za-z0-9_~/.=&-]*)?")
"""Matches the links that need no normalization, unless their path has a segment `.` or `..`. This is the fast path."""

_ESCAPE = re.compile("%([0-9A-Fa-f]{2})")

_UNRESERVED = frozenset("ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-._~")


def active_torrent(task: Task | None) -> str:
    """Return the info hash of a task that is unfinished or seeds; else empty."""
    return task.info_hash if task and (task.state not in FINAL or task.seeding) else ""


def identities(spec: TaskSpec) -> dict[int, str]:
    """Return the normalized links of a spec by their hash; none for a group. Tasks that share one download the same file."""
    return {} if spec.group else _identities_of(spec.urls)


# The result is cached, because submitting a task normalizes its links twice.
@lru_cache(maxsize=1024)
def _identities_of(urls: tuple[str, ...]) -> dict[int, str]:
    return {key_of(identity): identity for url in urls if (identity := normalize_url(url))}


def normalize_url(url: str) -> str:
    """Return the normal form of a URL, the same for all spellings; empty if it cannot be parsed."""
    if _NORMAL.fullmatch(url) and "/." not in url:
        return url
    if lower(url[:7]) == "magnet:":
        info_hash = info_hash_of(url)
        return f"btih:{info_hash}" if info_hash else ""
    parts = split(url)
    if parts.scheme in PORTS and not parts.host:
        return ""
    host = parts.host.rstrip(".")
    if parts.port != PORTS.get(parts.scheme, 0):
        host = f"{host}:{parts.port}"
    path = _remove_dot_segments(_normalize_escapes(parts.path)) or "/"
    return f"{parts.scheme}://{host}{path}" + (f"?{_normalize_escapes(parts.query)}" if parts.query else "")


def key_of(identity: str) -> int:
    """Return a 64-bit hash of a normalized link. Collisions are possible, so compare the links, too."""
    return int.from_bytes(blake2b(identity.encode(errors="surrogatepass"), digest_size=8).digest())


def _normalize_escapes(text: str) -> str:
    """Decode the percent escapes of characters that need none, and write the remaining escapes in upper case."""

    def decode(found: re.Match[str]) -> str:
        char = chr(int(found[1], 16))
        return char if char in _UNRESERVED else found[0].upper()

    return _ESCAPE.sub(decode, text) if "%" in text else text


def _remove_dot_segments(path: str) -> str:
    """Remove the segments `.` and `..` (RFC 3986, section 5.2.4); keep empty segments."""
    if "/." not in path:
        return path
    kept: list[str] = []
    segments = path.split("/")
    for segment in segments:
        if segment == "..":
            if len(kept) > 1:
                kept.pop()
        elif segment != ".":
            kept.append(segment)
    if segments[-1] in (".", ".."):
        kept.append("")
    return "/".join(kept)
