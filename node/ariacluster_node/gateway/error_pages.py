"""Detect web pages that servers send with status 200 instead of a file: login pages, captive portals, expired links,
download limits, consent pages."""

import html
import re

from ariacluster.domain.file_types import SCRIPTS, extension_of, is_binary

PAGE_BYTES = 1_000_000
"""A larger response is such a page only if it says that it is HTML, and looks like it."""

MESSAGE_BYTES = 1_024
"""A larger response without tags is a file, not a message."""

MAX_TEXT_CHARS = 120

INDEX_BYTES = 32_768
"""The part of a page that shows whether it is the index of a folder."""

HTML = frozenset({"text/html", "application/xhtml+xml"})
OTHER_TEXT = frozenset({"application/json", "application/problem+json", "application/xml", "text/plain", "text/xml"})
"""Media types of error messages that servers send instead of a file. Some servers send any file as plain text."""

_PAGE_EXTENSIONS = SCRIPTS | {"", "dhtml", "htm", "html", "mht", "mhtml", "phtml", "shtml", "xht", "xhtml"}

_TEXT_EXTENSIONS = frozenset(
    {
        "asc", "cfg", "conf", "css", "csv", "ics", "ini", "js", "json", "jsonl", "log", "m3u", "m3u8", "md", "md5", "pem",
        "pub", "py", "sh", "sha1", "sha256", "sha512", "sql", "srt", "svg", "toml", "tsv", "txt", "vtt", "xml", "yaml", "yml",
    }
)  # fmt: skip
"""Such a file may well be one line of text, and scripts label all that they send as HTML."""

_TAG = (
    rb"<(?:!doctype\s+html|html|head|body|script|meta|title|h[1-3]|a|b|div|p|br|center|font|form|iframe|link|span|style"
    rb"|table)\b"
)
_HTML = re.compile(rb"(?:\xef\xbb\xbf)?\s*(?:<\?xml[^>]*>\s*)?(?:<!--.*?-->\s*)*+" + _TAG, re.I | re.S)

_SOME_HTML = re.compile(rb"\A\s*+(?:<!--|\Z)|" + _TAG, re.I)
"""Enough if the server calls it HTML, except for subtitles, XML and other text that may have the same tags."""

_API_ERROR = re.compile(rb'\s*(?:\{[^{]*?"(?:errors?|errno|message|msg|detail)"\s*:|(?:<\?xml[^>]*>\s*)?<Error>)')
"""The start of an error message in JSON, or in the XML of S3-compatible servers."""

_REFUSAL = re.compile(
    rb"unauthori[sz]ed|forbidden|access ?denied|authenticat|logged.in|log.?in required|invalid.token", re.I
)
"""Makes such a message an error even if the link may lead to any answer of an API."""

_FILE_CONTENT = re.compile(rb"[\0-\x08\x0e-\x1a]|%PDF-")
"""Not in any page. Readers of PDF skip what a script has printed before the file."""

_OFFICE_EXPORT = re.compile(rb"urn:schemas-microsoft-com:office|<table", re.I)
"""Many web apps export HTML as .xls or .doc, and Office opens it."""

_INDEX = re.compile(
    rb"""<(?:title|h1)[^<>]{0,99}>\s*+(?:Index\ of|Directory\ listing\ (?:for|of))\ /  # nginx, Apache, Python, rclone
    | <title>[\w.:-]{1,260}\ -\ /[^<>]{0,4096}+</title></head><body><H1>  # IIS
    | href="\?C=N(?:;|&amp;)O=[AD]  # Apache with a header of its own
    | <style[^<>]{0,99}>\s*+\*\ \{\s*+padding:\ 0;[^<]{0,200}(?-i:optimizespeed);\s*+background-color:\ \#f
      # Caddy's title is only the folder's name, so its style sheet must tell""",
    re.I | re.X,
)
_JSON_INDEX = re.compile(rb'\s*+\[\s*+\{ ?"name":"(?:[^"\\]|\\.)*+",(?: "type":"\w+", "mtime"|"size":\d+,"url":"\./)')
"""The first entry, as nginx and Caddy write it."""

_TITLE = re.compile(r"<title[^<>]*>([^<]+)", re.I)
_MARKUP = re.compile(r"<(script|style)\b.*?(?:</\1|\Z)[^<>]*>?|<[^<>]*>?", re.I | re.S)
_SENTENCE_END = re.compile(r"(?<=[.!?]) ")


def is_page(
    name: str, media_type: str, size: int, head: bytes, *, expected_size: int = 0, is_named: bool = False
) -> bool:
    """Return whether a response that starts with `head` is a page instead of the file `name`.

    Sizes in bytes, 0 if unknown. `is_named`: the name is the one in the response, so the server knows what it sends.
    """
    head, extension = _as_utf8(head, media_type)[:MESSAGE_BYTES], extension_of(name)
    if not head or _FILE_CONTENT.search(head):
        return False
    if extension in ("xls", "doc") and _OFFICE_EXPORT.search(head) and expected_size in (0, size):
        return False
    has_tags, is_error = begins_with_tag(head), bool(_API_ERROR.match(head))
    if is_binary(name):
        if size < PAGE_BYTES and (has_tags or is_error or 0 < size < expected_size // 10):
            return True
    elif is_named:
        return False
    elif extension in _PAGE_EXTENSIONS:
        return is_error and size <= MESSAGE_BYTES and bool(_REFUSAL.search(head))
    is_message = 0 < size <= MESSAGE_BYTES and extension not in _TEXT_EXTENSIONS
    if media_type in HTML:
        may_have_tags = extension in _TEXT_EXTENSIONS or head.startswith(b"<?xml")
        return has_tags or is_message or (not may_have_tags and bool(_SOME_HTML.search(head)))
    return is_message and is_error and media_type in OTHER_TEXT


def begins_with_tag(head: bytes) -> bool:
    return _HTML.match(head[:MESSAGE_BYTES]) is not None


def names_page(name: str) -> bool:
    return ".htm" in name.lower() or extension_of(name) in _PAGE_EXTENSIONS - {""}


def is_index(media_type: str, head: bytes) -> bool:
    """Return whether a response that starts with `head` clearly is a list of a folder that the server has generated."""
    if media_type in HTML:
        return _INDEX.search(head, 0, INDEX_BYTES) is not None
    return media_type == "application/json" and _JSON_INDEX.match(head, 0, INDEX_BYTES) is not None


def may_be_page(size: int, head: bytes) -> bool:
    """Return whether a file of this size (bytes) that starts with `head` could be a page or message, whatever its name."""
    return size < PAGE_BYTES and not _FILE_CONTENT.search(head)


def replaces(name: str, expected_size: int, media_type: str, size: int, *, redirected: bool = False) -> bool:
    """Return whether a response is a page or placeholder instead of a file that is partly downloaded. Sizes in bytes, 0 if
    unknown."""
    if size and size == expected_size:
        return False  # some servers label every file as HTML
    has_shrunk = 0 < size < expected_size // 10
    if media_type in HTML:
        return is_binary(name) or has_shrunk or expected_size > PAGE_BYTES > size
    if media_type.startswith(("audio/", "image/", "video/")):
        return has_shrunk  # a placeholder such as "This video has expired"
    if media_type in OTHER_TEXT and not size:
        is_unexpected_json = media_type.endswith("json") and "json" not in name.lower()
        return expected_size > PAGE_BYTES and (is_binary(name) or is_unexpected_json)
    return has_shrunk and size < PAGE_BYTES and (media_type in OTHER_TEXT or not media_type or redirected)


def summary_of(head: bytes, media_type: str) -> str:
    """Return the title or the first sentence of a page; its media type if it has no text."""
    head = _as_utf8(head, media_type)
    page = "" if _FILE_CONTENT.search(head) else head.decode(errors="replace")
    text = found[1] if (found := _TITLE.search(page)) and found[1].strip() else _MARKUP.sub(" ", page)
    words = " ".join(html.unescape(" ".join(text.split())[:MESSAGE_BYTES]).split())
    sentence = "".join(filter(str.isprintable, _SENTENCE_END.split(words, 1)[0][:MAX_TEXT_CHARS]))
    return sentence or media_type or "…"


def text_of(page: str) -> str:
    """Return the words of a page without its tags, scripts and styles."""
    return " ".join(_MARKUP.sub(" ", page).split())


def decode_page(data: bytes) -> str:
    """Return the source of a page; empty if it is a file that its server has only labeled as HTML."""
    data = _as_utf8(data, "text/html")
    head = data[:MESSAGE_BYTES]
    is_html = _SOME_HTML.search(head) and not _FILE_CONTENT.search(head)
    return data.decode(errors="replace") if is_html else ""


def _as_utf8(head: bytes, media_type: str) -> bytes:
    is_wide = media_type in HTML and head.startswith((b"\xff\xfe<\0", b"\xfe\xff\0<"))
    return head.decode("utf-16", errors="replace").encode() if is_wide else head
