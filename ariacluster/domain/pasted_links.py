"""Find links in text as people paste it, write them as aria2 reads them, and expand their parameters.

Links come from web pages, chats, mails, terminals and other programs: in quotes or brackets, with HTML entities, escaped as a
whole, or with spaces. Text without a link is returned unchanged, so that validation can say what is wrong with it.
"""

__lazy_modules__ = ["idna"]  # It loads large tables, and few links need them.

import base64
import binascii
import html
import re
from collections.abc import Sequence
from functools import reduce
from urllib.parse import quote

import idna

from ariacluster.domain.errors import InvalidInput
from ariacluster.domain.file_types import BINARY
from ariacluster.domain.url_parser import MAX_FIELDS, decoded, lower, split

MAX_DECODINGS = 3
"""The most layers of escaping that are removed from a link; `%253A` has two."""

_CLEAN = re.compile(r"(?:https?|s?ftp)://[a-z0-9.-]+(?::[0-9]+)?(?:/[\w~/.%+-]*(?:\?[\w~/.=&%+-]*)?)?(?<!\.)", re.ASCII)
"""Matches a link that needs no cleaning. Most links do, so they skip the slow path."""

_INVISIBLE = re.compile("[\u00ad\u200b\u200e\u200f\u202a-\u202e\u2060-\u2064\u2066-\u2069\ufeff]")
_STRAY_JOINERS = re.compile("(?<![^\0-\x7f])[\u200c\u200d]+")
"""Matches zero-width joiners that have slipped into ASCII text.

Joiners after non-ASCII characters stay: they are part of Persian and Indic words, and of emoji.
"""

_ENTITY = re.compile(r"&(?:amp|quot|apos|lt|gt|nbsp|#[0-9]{1,6}|#[xX][0-9a-fA-F]{1,5});")
_JSON_ESCAPE = re.compile(r"\\(?:u00|x)([2-7][0-9a-fA-F])")
_SHELL_ESCAPE = re.compile(r"\\(?=[!-/:-@\[\]^_`{-~])")

_START = re.compile(
    r"""(?<![A-Za-z0-9])(?<!blob:)(?:
        (?:h?ttps?|hxxps?|s?ftp)(?::|：|%(?:25)*3A)(?:[/\\／]|%(?:25)*2F)
        | magnet(?::|：|%(?:25)*3A)(?=[/?x]|%)
        | (?:thunder|flashget|qqdl)://
        | www\.(?=[A-Za-z0-9-]+\.[A-Za-z0-9])
    )""",
    re.IGNORECASE | re.VERBOSE,
)
"""Matches the start of a link, also with a mangled or percent-encoded scheme such as `ttp://` or `https%3A%2F`."""

_SCHEME = re.compile(r"(h?ttps?|hxxps?|s?ftp)[:：]([/\\／]+)", re.IGNORECASE)
_SEPARATORS = '\\s<>"`«»“”„‘’「」『』《》【】，。；！？、'
_END = re.compile(f"[{_SEPARATORS}]")
_END_OR_MARK = re.compile(rf"\[/|[{_SEPARATORS}()\[\]{{}}']")
_UNSAFE = re.compile(rf"[{_SEPARATORS}\\\u200c\u200d]")
_WORD = re.compile(f"[^{_SEPARATORS}]+")
_NEXT_LINK = rf"(?!(?<=&tr=|&[wxa]s=)[hf])(?!www\.[\w.-]{{1,253}}(?![\w./:-])){_START.pattern}"
"""The pattern for the start of a further link.

The trackers and sources of a magnet link, and sites in a file name, are not links of their own.
"""

_LINE_END = re.compile(rf"[\r\n\t<>`]|{_NEXT_LINK}", _START.flags)
"""Matches the latest possible end of a link with spaces that begins the text."""

_MAGNET_END = re.compile(f'["«»“”]|{_LINE_END.pattern}', _START.flags)
"""Matches the latest possible end of a magnet link with spaces inside the text."""

_URL_END = re.compile(f"{_MAGNET_END.pattern}|{_START.pattern}", _START.flags)
"""Matches the latest possible end of any other link with spaces inside the text."""

_LISTED = re.compile(r"(?<![^\s,;|])((?:https?|s?ftp)://[^\s,;|?]+)[,;|](?=(?:https?|s?ftp)://)")
"""Matches a link without a query, and the comma, semicolon or bar that separates it from the next link."""

_HAS_PATH = re.compile(r"[\w\]][/\\]")
_CLOSING = {")": "(", "]": "[", "}": "{"}

_HASH = re.compile(r"(?:(?:urn:)?btih:)?([0-9A-Fa-f]{40})")
"""Matches an info hash by itself, which torrent clients take for a magnet link."""

_TOPIC = re.compile(r"urn:btih:([0-9A-Fa-f]{40}|[A-Za-z2-7]{32})(?![0-9A-Za-z])", re.IGNORECASE)
_WELL_FORMED = re.compile(
    r"magnet:\?(?>(?:[!-%'-~]+&)*?xt=urn:btih:(?:[0-9A-Fa-f]{40}|[A-Za-z2-7]{32})(?![^&]))(?:&[!-%'-~]+)*", re.ASCII
)
"""Matches a magnet link that aria2 can read as it is."""

_FILE_TYPES = BINARY | {
    "csv", "htm", "html", "json", "md5", "meta4", "metalink", "sha1", "sha256", "sha512", "sig", "srt", "torrent",
    "txt", "xml",
}  # fmt: skip

_BARE_SERVER = re.compile(
    r"""(?:[\w-]{1,63}\.){1,10}(?P<domain>[^\W\d_]{2,24}|xn--[a-z0-9-]{1,59})(?::[0-9]{1,5}(?![^/?])|[/?])
        | (?:[0-9]{1,3}(?:\.[0-9]{1,3}){3}|\[[0-9a-f:]{2,39}\]|localhost)(?::[0-9]{1,5})?/
        | [\w-]{1,63}:[0-9]{1,5}/""",
    re.IGNORECASE | re.VERBOSE,
)
"""Matches the start of a link without a scheme. It needs a path or port, because `debian.torrent` looks like a host, too."""

_PUNCTUATION = ".,;:!?'\"*…"
"""The characters that follow a link in a sentence, and so are stripped from its end."""

_WRAPPED_CHARS = 60
"""Shortest line that a mail program or a terminal breaks a link into."""

_PARAMETER = re.compile(
    r"\{([^{}]*+)\}|\[([0-9]{1,9}-[0-9]{1,9}|[a-z]{1,6}-[a-z]{1,6}|[A-Z]{1,6}-[A-Z]{1,6})(?::([1-9][0-9]{0,8}))?\]"
)
"""Matches a list such as `{a,b}`, or a range of numbers or letters with an optional step, such as `[01-10:2]`."""


def clean_link(text: str) -> str:
    """Return the link in `text`, cleaned up. Return `text` without surrounding white space if it has none or several."""
    if _CLEAN.fullmatch(text):
        return text
    text = _join_lines(text.strip())
    if found := _HASH.fullmatch(text):
        return f"magnet:?xt=urn:btih:{lower(found[1])}"
    links = find_links(with_scheme(text))
    return links[0] if len(links) == 1 else text


def with_scheme(text: str) -> str:
    """Put `https://` before a text that begins like `example.org/a.zip` or `nas:8080/a.zip`. Return other text as it is."""
    found = _BARE_SERVER.match(text)
    is_server = found is not None and lower(found["domain"] or "") not in _FILE_TYPES
    return f"https://{text}" if is_server else text


def find_links(text: str) -> list[str]:
    """Return the links in `text` in order, cleaned up, without duplicates."""
    if _CLEAN.fullmatch(text):
        return [text]
    text = _unescape(_STRAY_JOINERS.sub("", _INVISIBLE.sub("", text))).strip()
    text = _LISTED.sub(lambda found: f"{found[1]}\n" if _has_file_type(found[1]) else found[0], text)
    links: list[str] = []
    at = 0
    while found := _START.search(text, at):
        at = _end_of(text, found.start())
        links.append(_clean(text[found.start() : at]))
        at = max(at, found.end())
    return list(dict.fromkeys(links))


def have_same_name(links: list[str]) -> bool:
    """Return whether the links end with the same file name, as those of mirrors do."""
    names = {split(link).path.rpartition("/")[2] for link in links}
    return len(names) == 1 and "" not in names


def _unescape(text: str) -> str:
    """Remove the escapes of HTML, JSON and shells."""
    for _ in range(MAX_DECODINGS):
        if text == (plain := _ENTITY.sub(lambda found: html.unescape(found[0]), text)):
            break
        text = plain
    if "\\" in text:
        text = _JSON_ESCAPE.sub(lambda found: chr(int(found[1], 16)), text)
        text = _SHELL_ESCAPE.sub("", text)
    return text


def _join_lines(text: str) -> str:
    """Join a link that was broken over several lines."""
    lines = text.split()
    if len(lines) < 2 or [line.strip() for line in text.splitlines()] != lines:
        return text
    wrapped = min(map(len, lines[:-1])) >= _WRAPPED_CHARS and not any(map(_START.match, lines[1:]))
    return "".join(lines) if wrapped else text


def _end_of(text: str, start: int) -> int:
    """Return the end of the link that begins at `start`."""
    is_magnet = lower(text[start : start + 6]) == "magnet"
    before = text[start - 1 : start]
    ends_at_bracket = not is_magnet or before in "([{="
    end = _token_end(text, start, ends_at_bracket=ends_at_bracket)
    if is_magnet:  # The name in a magnet link often has unescaped spaces.
        end += len(_text_until(_MAGNET_END if start else _LINE_END, text, end))
    elif _HAS_PATH.search(text, start, end) and (start == 0 or text[end : end + 1] in " \xa0【《「"):
        rest = _text_until(_URL_END if start else _LINE_END, text, end)
        end += _unescaped_part(text[start:end], rest, is_first=start == 0)
    link = text[start:end]
    if start == 0 and end == len(text):
        bare = link.rstrip(_PUNCTUATION + (">" if _inside_brackets(link) == link else ")]}>"))
        return len(bare if _has_file_type(bare) and "?" not in bare else link.rstrip("\"',;"))
    if before == "'":
        link = link.partition("'")[0]
    link = link.partition("[/")[0]  # In BBCode, `[/url]` follows the link.
    if ends_at_bracket:
        link = _inside_brackets(link)
    # Signatures and other tokens in base64 can end with an underscore.
    return start + len(link.rstrip(_PUNCTUATION + "_" if before == "_" else _PUNCTUATION))


def _token_end(text: str, start: int, *, ends_at_bracket: bool) -> int:
    """Return the position of the first separator after the link that begins at `start`.

    If the link doesn't begin the text, the quote or bracket that closes it counts as a separator. Otherwise, each of many links
    in a row would read all the following ones, which takes quadratic time.
    """
    open_brackets: list[str] = []
    for found in (_END_OR_MARK if start else _END).finditer(text, start):
        mark = found[0]
        if mark in "([{":
            open_brackets.append(mark)
        elif mark in _CLOSING:
            if ends_at_bracket and (not open_brackets or open_brackets.pop() != _CLOSING[mark]):
                return found.start()
        elif mark != "'" or text[start - 1] == "'":
            return found.start()
    return len(text)


def _text_until(end: re.Pattern[str], text: str, start: int) -> str:
    found = end.search(text, start)
    return text[start : found.start() if found else len(text)].rstrip()


def _unescaped_part(link: str, rest: str, *, is_first: bool) -> int:
    """Return how many characters of `rest` still belong to `link`, which has unescaped spaces or punctuation.

    The link goes on up to the last field of its query, or up to the first word with a known file extension. Without either, it
    may take all of `rest`, but only if the text begins with the link (`is_first`).
    """
    if is_first and "?" in link and (query := re.match(r'.*&[\w-]+=\S*|"\S*[]}]', rest)):
        return query.end()
    if _has_file_type(link.rstrip(_PUNCTUATION + ")]}")):
        return 0
    for word in _WORD.finditer(rest):
        bare = word[0].rstrip(_PUNCTUATION + ")]}")
        if _has_file_type(f"name{bare}"):  # The word may be only the extension, as in `file .zip`.
            return word.start() + len(bare)
    if not is_first or re.search("[?&=]", link):
        return 0
    if rest[:1] in " \xa0":
        return 0 if link.endswith("/") else len(rest)
    has_extension = re.search(r"\.[A-Za-z0-9]{1,5}(?:$|\?)", rest)
    return len(rest) if has_extension else 0


def _has_file_type(text: str) -> bool:
    name, dot, extension = re.split("[?#]", text, maxsplit=1)[0].rpartition("/")[2].rpartition(".")
    return bool(name and dot) and lower(extension) in _FILE_TYPES


def _inside_brackets(link: str) -> str:
    """Cut a link at the first closing bracket that has no opening one inside the link."""
    open_brackets: list[str] = []
    for at, char in enumerate(link):
        if char in "([{":
            open_brackets.append(char)
        elif char in _CLOSING and (not open_brackets or open_brackets.pop() != _CLOSING[char]):
            return link[:at]
    return link


def _clean(link: str, *, is_packed: bool = False) -> str:
    """Return one link as aria2 reads it: unpacked, with a repaired scheme and host, and with unsafe characters escaped.

    `is_packed` means that the link was already inside a link such as `thunder://`, and is not unpacked again.
    """
    for _ in range(MAX_DECODINGS):
        if not re.match(r"[A-Za-z]+%", link):
            break
        link = decoded(link)
    scheme = lower(re.split("[:：]", link, maxsplit=1)[0])
    if scheme == "magnet":
        return _clean_magnet(link)
    if scheme in ("thunder", "flashget", "qqdl"):
        inner = _packed_link(link)
        return _clean(inner, is_packed=True) if not is_packed and _START.match(inner) else _escape(link)
    if lower(link[:4]) == "www.":
        link = f"https://{link}"
    found = _SCHEME.match(link)
    while found and (repeated := _SCHEME.match(link, found.end())):  # The last scheme of `http://https://…` counts.
        found = repeated
    if found is None:
        return _escape(link)
    scheme, slashes, rest = lower(found[1]), found[2], link[found.end() :]
    if "ftp" not in scheme:
        scheme = "https" if scheme[-1] == "s" else "http"
    address, question, query = rest.partition("?")
    address = address.replace("\\", "/")
    if scheme == "ftp":
        # An FTP link may end in `;type=i` (RFC 1738), which aria2 would take for a part of the file's name.
        address = re.sub(";type=[aidAID]$", "", address)
    # More than two slashes mean that the host is missing.
    link = f"{scheme}:{'//' if len(slashes) < 3 else '///'}{_ascii_host(address)}{question}{query}"
    return _escape(link)


def _escape(link: str) -> str:
    return _UNSAFE.sub(lambda found: quote(found[0]), link.replace("\xa0", " "))


def _ascii_host(address: str) -> str:
    """Write the host in lower case, and an international name as aria2 needs it (`xn--…`)."""
    authority = re.split("[/#]", address, maxsplit=1)[0]
    login, at, host = authority.rpartition("@")
    if not host.isascii():
        name, colon, port = host.partition(":")
        try:
            host = idna.encode(name, uts46=True).decode() + colon + port
        except idna.IDNAError:
            return address
    login = login.replace("@", "%40")  # An `@` in the password is escaped, because aria2 would end the login there.
    return f"{login}{at}{lower(host)}{address[len(authority) :]}"


def _packed_link(link: str) -> str:
    """Return the link that is encoded in a link of the download managers Thunder, FlashGet or QQ Downloader."""
    packed = re.split("[/&]", link.partition("://")[2], maxsplit=1)[0]
    try:
        text = base64.b64decode(packed + "=" * (-len(packed) % 4)).decode()
    except binascii.Error, ValueError:
        return link
    return text.removeprefix("AA").removesuffix("ZZ").removeprefix("[FLASHGET]").removesuffix("[FLASHGET]")


def _clean_magnet(link: str) -> str:
    """Return the magnet link with its parts in the usual order, and percent-encoded exactly once.

    A link without an info hash only gets its unsafe characters escaped.
    """
    link = re.sub(r"&tr\.[0-9]+=", "&tr=", link)  # aria2 ignores numbered trackers, so `tr.1=` becomes `tr=`.
    if _WELL_FORMED.fullmatch(link):
        return link
    query = re.sub(r"^magnet[:：](?:[/?\s]|%(?:25)*3F)*", "", link, flags=re.IGNORECASE)
    for _ in range(MAX_DECODINGS):
        if built := _build_magnet(query):
            return built
        query = decoded(query)
    return _escape(link)


def _build_magnet(query: str) -> str:
    """Return a well-formed magnet link for a query; empty if it has no info hash or must be decoded once more."""
    topic, others = "", []
    for field in query.split("&")[:MAX_FIELDS]:
        key, _, value = field.partition("=")
        key, value = lower(decoded(key)).strip(), decoded(value.replace("+", " ")).strip()
        if key.partition(".")[0] == "xt":
            if "&" in value:  # The whole query was escaped twice.
                return ""
            topic = topic or next(iter(_TOPIC.findall(value)), "")
        elif key and value:
            others.append(f"{key}={quote(value if key == 'dn' else _END.split(value)[0], safe='', errors='replace')}")
    return "&".join([f"magnet:?xt=urn:btih:{topic}", *others]) if topic else ""


def expand_links(urls: Sequence[str], limit: int) -> list[str]:
    """Return the links for all values of their parameters: `a[1-2]` becomes `a1` and `a2`.

    Source: aria2 manual, `--parameterized-uri`.
    Raises `InvalidInput` if there would be more than `limit` links, or if one link has more than `limit` parameters.
    """
    expanded: list[str] = []
    for url in urls:
        links, end = [""], 0
        for count, found in enumerate(_PARAMETER.finditer(url), 1):
            values = _parameter_values(found, limit + 1)
            if max(count, len(expanded) + len(links) * len(values)) > limit:
                raise InvalidInput("input.many_parameters", most=limit, field="urls")
            text_before = url[end : found.start()]
            links = [link + text_before + value for link in links for value in values]
            end = found.end()
        expanded += [link + url[end:] for link in links]
    return expanded


def _parameter_values(parameter: re.Match[str], limit: int) -> list[str]:
    """Return at most `limit` values of one parameter. A range of letters counts like a number in base 26."""
    choices, bounds, step = parameter.groups()
    if bounds is None:
        return choices.split(",")[:limit]
    first, last = bounds.split("-")
    if first.isdigit():
        zero, base = "0", 10
    elif first.islower():
        zero, base = "a", 26
    else:
        zero, base = "A", 26

    def read(text: str) -> int:
        return reduce(lambda number, digit: number * base + ord(digit) - ord(zero), text, 0)

    def write(number: int) -> str:
        return (write(number // base) if number >= base else "") + chr(ord(zero) + number % base)

    width = len(first) if len(first) == len(last) else 0
    return [write(number).rjust(width, zero) for number in range(read(first), read(last) + 1, int(step or 1))[:limit]]
