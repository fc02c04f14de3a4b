"""Validate every field of a submitted task, and return it as a `TaskSpec`.

An error names the field and says what to do. Links are cleaned up first, see `pasted_links`.
"""

import re
import unicodedata
from collections.abc import Mapping, Sequence
from pathlib import PurePosixPath
from typing import Any

import msgspec

from ariacluster.domain.aria2_options import OPTIONS
from ariacluster.domain.checksums import DIGESTS, GIT_BLOB, normalize_checksum
from ariacluster.domain.documents import file_selection
from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.file_names import (
    MAX_NAME_BYTES,
    STAGING,
    is_absolute,
    is_printable,
    is_reserved,
    parse_index_out,
    split_path,
)
from ariacluster.domain.hub_links import is_bare_name, is_hub_link, to_content_link
from ariacluster.domain.pasted_links import clean_link, expand_links, find_links
from ariacluster.domain.task_spec import DEFAULT_PRIORITY, PRIORITIES, Copies, Listed, Priority, TaskSpec, spec_size
from ariacluster.domain.url_parser import SCHEMES, fields, info_hash_of, lower, split

MAX_URLS = 64
MAX_URL_CHARS = 8_192
MAX_RAW_CHARS = 128 * 1024
"""The most characters of a task's links, or of an option, before they are cleaned up. Cleaning blocks the event loop."""

MAX_PATH_CHARS = 1_024
MAX_TAGS = 32
MAX_TAG_CHARS = 128
MAX_SPEC_BYTES = 24 * 1024
"""The size limit of an encoded `TaskSpec`.

With its last failures, a task must fit into one log entry (32 KB) when clusters merge.
"""

MAX_HEADERS = 64
MAX_HEADER_CHARS = 16_384
MAX_OPTION_CHARS = 12_288
MAX_COPIES = 999
MAX_ATTEMPTS = 100
MAX_AHEAD_MS = 10 * 366 * 86_400_000
"""How far ahead `not_before` may be: ten years. A later start is probably a mistake, such as ns instead of ms."""

LAST_MS = 4_102_444_800_000
"""The year 2100, used as the current time if the caller has no clock."""

METALINKS = (".metalink", ".meta4")

DOCUMENTS = (".torrent", *METALINKS)
"""File name extensions of torrents and Metalinks, which list the files to download."""

_HEADER = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+:[^\r\n\0\ud800-\udfff]*")

_PLAIN = re.compile(r"(https?|s?ftp)://[A-Za-z0-9.-]+(?::(?:[1-9][0-9]{0,3}|[1-5][0-9]{4}))?(?:[/?#][!-~]*)?")
"""Matches a simple, valid link. Most links do, and need no further checks."""

_TASK_ID = re.compile(r"[0-9a-f]{16}")
_SHA256 = re.compile(r"[0-9a-f]{64}")

_CONTROL = re.compile(r"[\0-\x1f\x7f\ud800-\udfff]")
"""Control characters, and surrogates, which cannot be encoded."""


def validate_task(
    *,
    urls: Sequence[str],
    out: str | None = None,
    dir: str = "",
    options: Mapping[str, Any] | None = None,
    headers: Sequence[str] = (),
    checksum: str | None = None,
    priority: str = DEFAULT_PRIORITY,
    tags: Mapping[str, str] | None = None,
    prefer_tags: Mapping[str, str] | None = None,
    node: str | None = None,
    deliver_to: str | None = None,
    copies: Copies | None = None,
    max_attempts: int | None = None,
    not_before: int = 0,
    now: int = 0,
    listed: Listed | None = None,
) -> TaskSpec:
    """Return the validated task, or raise `InvalidInput`.

    `options` may also contain `out`, `dir` and `tags`. `max_attempts` is None to use the cluster's setting. `not_before` and
    `now` are in ms since the epoch; 0 means "at once" for the first, and "unknown" for the second.
    """
    given = dict(options or {})
    if given.get("parameterized-uri") in ("true", True) and sum(map(len, urls)) <= MAX_RAW_CHARS:
        urls = expand_links(urls, MAX_URLS)
    urls = _cleaned(urls)
    if (selected := file_selection.selection_of(urls)) and file_selection.SELECT_FILE not in given:
        given[file_selection.SELECT_FILE] = selected
    out_field = dir_field = ""
    if "out" in given and out is None:
        out, out_field = _text(given.pop("out"), "options.out"), "options."
    if "dir" in given and not dir:
        dir, dir_field = _text(given.pop("dir"), "options.dir"), "options."
    preferred = dict(prefer_tags or {})
    if "tags" in given:
        preferred |= checked_tags(given.pop("tags"), "options.tags")
    if max_attempts is not None and not 1 <= max_attempts <= MAX_ATTEMPTS:
        raise InvalidInput("input.range", least=1, most=MAX_ATTEMPTS, field="max_attempts")
    if not_before < 0:
        raise InvalidInput("input.time", field="not_before")
    if not_before > (now or LAST_MS) + MAX_AHEAD_MS:
        raise InvalidInput("input.distant_time", field="not_before")
    if node is not None and (not node or len(node) > MAX_TAG_CHARS or _CONTROL.search(node)):
        raise InvalidInput("input.node", field="node")
    if deliver_to is not None and (len(deliver_to) > MAX_TAG_CHARS or _CONTROL.search(deliver_to)):
        raise InvalidInput("input.target", field="deliver_to")
    if isinstance(copies, int) and not 1 <= copies <= MAX_COPIES:
        raise InvalidInput("input.copies", most=MAX_COPIES, field="copies")
    spec = TaskSpec(
        urls=_urls(urls),
        out=None if out is None else _name(out, f"{out_field}out"),
        dir=validate_folder(dir, f"{dir_field}dir"),
        options=_options(given),
        headers=_headers(headers),
        checksum=None if checksum is None else _checksum(checksum, urls, given, listed),
        priority=_priority(priority),
        tags=checked_tags(tags or {}, "tags"),
        prefer_tags=checked_tags(preferred, "prefer_tags"),
        node=node,
        deliver_to=deliver_to,
        copies=copies,
        max_attempts=max_attempts or 0,
        not_before=not_before,
        listed=listed,
    )
    validate_size(spec)
    return spec


def validate_links(
    urls: Sequence[str], headers: Sequence[str] | None, spec: TaskSpec | None = None
) -> tuple[tuple[str, ...], tuple[str, ...] | None]:
    """Return the validated new links and headers of an existing task, or raise `InvalidInput`.

    `headers` is None to keep the current ones. With the task's `spec`, the links are also checked against its other fields.
    """
    links = _urls(_cleaned(urls))
    fields = None if headers is None else _headers(headers)
    if spec is not None and spec.checksum is not None:
        _checksum(spec.checksum, links, spec.options, spec.listed)
    known = spec or TaskSpec(urls=links)
    validate_size(msgspec.structs.replace(known, urls=links, headers=known.headers if fields is None else fields))
    return links, fields


def check_before_download(task_id: str, spec: TaskSpec) -> None:
    """Raise `InvalidInput` if a node must not download this task.

    The task comes from the log, a snapshot or another cluster, where it may not have been validated. The secrets in `spec` must
    be decrypted.
    """
    if not _TASK_ID.fullmatch(task_id):
        raise InvalidInput("input.task_id", field="id")
    if spec.document is None:
        if spec.urls or not spec.group:  # The links of a named list are in its listing.
            _urls(spec.urls)
    elif spec.document.kind not in ("torrent", "metalink") or not _SHA256.fullmatch(spec.document.digest):
        raise InvalidInput("input.document", field="document")
    if spec.out is not None:
        _name(spec.out, "out")
    validate_folder(spec.dir, "dir")
    _options(spec.options)
    _headers(spec.headers)
    if spec.checksum is not None:
        _checksum(spec.checksum, spec.urls, spec.options, spec.listed)


def validate_size(spec: TaskSpec) -> None:
    """Raise `InvalidInput` if the task is too large for a log entry."""
    if spec_size(spec) > MAX_SPEC_BYTES:
        raise InvalidInput("input.too_large", size=MAX_SPEC_BYTES // 1024, field="urls")


def _urls(urls: Sequence[str]) -> tuple[str, ...]:
    if not urls:
        raise InvalidInput("input.no_url", field="url")
    if len(urls) > MAX_URLS:
        raise InvalidInput("input.mirrors", n=len(urls), most=MAX_URLS, field="urls")
    kinds = set()
    for position, url in enumerate(urls):
        field = "url" if len(urls) == 1 else f"urls[{position}]"
        kinds.add(_url(url, field))
    if len(urls) > 1 and "magnet" in kinds:
        raise InvalidInput("input.magnet_mirrors", field="urls")
    return tuple(urls)


def _cleaned(urls: Sequence[str]) -> list[str]:
    if len(urls) > MAX_URLS or sum(map(len, urls)) > MAX_RAW_CHARS:
        _urls(urls)  # Checking the links first raises a more specific error than `too_large`, if one applies.
        raise InvalidInput("input.too_large", size=MAX_SPEC_BYTES // 1024, field="urls")
    return [_fit_magnet(to_content_link(clean_link(url))) for url in urls]


def _fit_magnet(url: str) -> str:
    """Drop the last trackers of a magnet link that is too long. Some sites add hundreds."""
    excess = len(url) - MAX_URL_CHARS
    if excess <= 0 or not url.startswith("magnet:"):
        return url
    kept = []
    for part in reversed(url.split("&")):
        if excess > 0 and part.startswith("tr="):
            excess -= len(part) + 1
        else:
            kept.append(part)
    return "&".join(reversed(kept))


def check_link(url: str, *, max_chars: int = MAX_URL_CHARS) -> None:
    """Raise `InvalidInput` unless a task could have this link with up to `max_chars` characters."""
    _url(url, "url", max_chars)


def _url(url: str, field: str, max_chars: int = MAX_URL_CHARS) -> str:
    """Validate a link and return its scheme. Raises `InvalidInput` if aria2 cannot download it."""
    if len(url) > max_chars:
        raise InvalidInput("input.long_url", n=len(url), most=max_chars, field=field)
    if plain := _PLAIN.fullmatch(url):
        return plain[1]
    if " " in url or _CONTROL.search(url):
        if len(find_links(url)) > 1:
            raise InvalidInput("input.several_links", field=field)
        raise InvalidInput("input.no_link", field=field)
    parts = split(url)
    if parts.scheme not in SCHEMES:
        raise _scheme_error(url, parts.scheme, field)
    if parts.scheme == "magnet":
        if not info_hash_of(url):
            if any(lower(topic).startswith("urn:btmh:") for topic in fields(parts.query, "xt")):
                raise InvalidInput("input.torrent_version", field=field)
            raise InvalidInput("input.info_hash", field=field)
    elif not parts.host or _hides_delimiter(parts.host):
        raise InvalidInput("input.server_name", field=field)
    elif parts.login is not None and (parts.login[:1] in ("", ":") or set(parts.login) & set("[]")):
        raise InvalidInput("input.login", field=field)
    return parts.scheme


def _hides_delimiter(host: str) -> bool:
    """Return whether Unicode normalization would put a delimiter of URLs into a host name, as `℀` becomes `a/c`."""
    delimiters = set(unicodedata.normalize("NFKC", host)) & set("/?#@:")
    return bool(delimiters - set(host))


def _scheme_error(url: str, scheme: str, field: str) -> InvalidInput:
    """Return the error for a link without a supported scheme, with a hint if it looks like a folder or model."""
    if scheme == "s3" or is_hub_link(url):
        return InvalidInput("input.folder_link", field=field)
    if is_bare_name(url):
        return InvalidInput("input.model_name", name=url, field=field)
    code = "input.unknown_scheme" if scheme else "input.no_scheme"
    return InvalidInput(code, scheme=scheme, schemes=", ".join([*SCHEMES, "hf", "s3"]), field=field)


def _text(value: Any, field: str) -> str:
    if not isinstance(value, str):
        raise InvalidInput("input.string", field=field)
    return value


def _name(out: str, field: str) -> str:
    """Return `out` if it is a valid file name without folders. Raises `InvalidInput`."""
    if not out or out in (".", "..") or "/" in out or "\\" in out or not is_printable(out) or is_absolute(out):
        raise InvalidInput("input.file_name", field=field)
    if len(out.encode()) > MAX_NAME_BYTES:
        raise InvalidInput("input.long_name", most=MAX_NAME_BYTES, field=field)
    if is_reserved(out):
        raise InvalidInput("input.reserved_name", prefix=STAGING, field=field)
    return out


def validate_folder(path: str, field: str) -> str:
    """Return a normalized path inside the download folder; empty for the download folder itself."""
    if not path:
        return ""
    if len(path) > MAX_PATH_CHARS:
        raise InvalidInput("input.long_folder", most=MAX_PATH_CHARS, field=field)
    if "\\" in path or (path and not is_printable(path)):
        raise InvalidInput("input.folder_characters", field=field)
    pure = PurePosixPath(path)
    if is_absolute(str(pure)) or ".." in pure.parts or path.startswith("~"):
        raise InvalidInput("input.folder_outside", field=field)
    if any(len(part.encode()) > MAX_NAME_BYTES or is_reserved(part) for part in pure.parts):
        raise InvalidInput("input.folder_name", field=field)
    split_path("/".join((*pure.parts, "x" * MAX_NAME_BYTES)), field)  # The longest file name must still fit.
    return "/".join(pure.parts)


def _options(options: Mapping[str, Any]) -> dict[str, str]:
    checked = {}
    for key, value in options.items():
        field = f"options.{key}"
        if key not in OPTIONS:
            raise InvalidInput("input.unknown_option", field=field)
        if reason := OPTIONS[key].reason:
            raise InvalidInput("input.option_refused", reason=reason, field=field)
        if isinstance(value, bool):
            value = "true" if value else "false"
        if not isinstance(value, str | int | float):
            raise InvalidInput("input.option_type", field=field)
        if isinstance(value, int) and value.bit_length() > 64:  # `str` would raise for a huge number.
            raise InvalidInput("input.large_number", field=field)
        text = str(value)
        if len(text) > MAX_OPTION_CHARS or _CONTROL.search(text.replace("\n", "") if key == "index-out" else text):
            raise InvalidInput("input.single_line", most=MAX_OPTION_CHARS, field=field)
        if key == file_selection.SELECT_FILE:
            file_selection.parse_ranges(text)
        if key == "index-out":
            parse_index_out(text)
        _check_option_value(key, text, field)
        checked[key] = text
    return checked


def shorten_trackers(trackers: str, max_chars: int = MAX_OPTION_CHARS) -> str:
    """Cut a list of trackers after the last one that fits."""
    return trackers if len(trackers) <= max_chars else trackers[: max_chars + 1].rpartition(",")[0]


def _check_option_value(key: str, text: str, field: str) -> None:
    known = OPTIONS[key].value
    try:
        known.normalize(text)
    except ValueError:
        raise InvalidInput("input.expected", expected=known.expected, field=field) from None


def is_header(line: str) -> bool:
    """Return whether the line is a valid header field (RFC 9110, section 5)."""
    return _HEADER.fullmatch(line) is not None


def _headers(headers: Sequence[str]) -> tuple[str, ...]:
    if len(headers) > MAX_HEADERS:
        raise InvalidInput("input.many_headers", most=MAX_HEADERS, field="headers")
    for position, header in enumerate(headers):
        if len(header) > MAX_HEADER_CHARS or not is_header(header):
            raise InvalidInput("input.header", field=f"headers[{position}]")
    return tuple(headers)


def is_one_file(spec: TaskSpec) -> bool:
    """Return whether the task is neither a torrent nor a Metalink, which may have thousands of files."""
    return spec.document is None and not has_document_link(spec)


def has_document_link(spec: TaskSpec) -> bool:
    """Return whether the task has a link to a torrent or Metalink. In a group, a torrent is a file like any other."""
    return spec.listed is None and any(map(is_document, spec.urls))


def is_document(url: str) -> bool:
    """Return whether the URL is a torrent, magnet link or Metalink. Its size is then not that of the download."""
    parts = split(url)
    return parts.scheme in ("magnet", "urn") or lower(parts.path).endswith(DOCUMENTS)


def is_followed_document(url: str, options: Mapping[str, Any]) -> bool:
    """Return whether the URL is a torrent or Metalink whose files the task downloads, instead of the document itself."""
    link = split(url)
    kind = "torrent" if lower(link.path).endswith(".torrent") else "metalink"
    return link.scheme in ("magnet", "urn") or (is_document(url) and options.get(f"follow-{kind}") != "false")


def _checksum(checksum: str, urls: Sequence[str], options: Mapping[str, Any], listed: Listed | None) -> str:
    """Return `TYPE=DIGEST` in lower case. `sha256` is accepted as `sha-256`."""
    kind, _, digest = normalize_checksum(checksum).partition("=")
    if DIGESTS.get("sha-1" if kind == GIT_BLOB else kind) != len(digest) or not re.fullmatch(r"[0-9a-f]+", digest):
        raise InvalidInput("input.checksum", types=", ".join(DIGESTS), field="checksum")
    if not listed and any(is_followed_document(url, options) for url in urls):
        # The checksum would be compared with the torrent or Metalink, not with the downloaded files.
        raise InvalidInput("input.own_checksums", field="checksum")
    return f"{kind}={digest}"


def _priority(name: str) -> Priority:
    try:
        return Priority[name.upper()]
    except KeyError:
        known = ", ".join(PRIORITIES)
        raise InvalidInput("input.priority", name=repr(name), valid=known, field="priority") from None


def checked_tags(tags: Any, field: str) -> dict[str, str]:
    """Return a copy of the tags of a task or a node. Raises `InvalidInput` for `field` if they are not valid."""
    if not isinstance(tags, Mapping) or len(tags) > MAX_TAGS:
        raise InvalidInput("input.tags", most=MAX_TAGS, field=field)
    for key, value in tags.items():
        is_valid = isinstance(key, str) and isinstance(value, str) and key and "=" not in key
        if not is_valid or max(len(key), len(value)) > MAX_TAG_CHARS or _CONTROL.search(key + value):
            raise InvalidInput("input.tag", most=MAX_TAG_CHARS, field=f"{field}.{key}")
    return dict(tags)
