"""Detect web pages that servers send with status 200 instead of a file: login pages, captive portals, expired links,
download limits, consent pages."""

import re

from ariacluster.domain.file_types import is_binary
from ariacluster.domain.task import Task, name_of

PAGE_BYTES = 1_000_000
"""Larger responses are not such pages."""

HTML = frozenset({"text/html", "application/xhtml+xml"})
OTHER_TEXT = frozenset({"application/json", "application/problem+json", "application/xml", "text/plain", "text/xml"})
"""Media types of error messages that servers send instead of a file. Some servers send any file as plain text."""


_HTML = re.compile(
    rb"(?:\xef\xbb\xbf)?\s*(?:<\?xml[^>]*>\s*)?(?:<!--.*?-->\s*)*+<(?:!doctype\s+html|html|head|body|script|meta|title|h[1-3]|a|b|div|p|br|center|font|form|iframe|link|span|style|table)\b",
    re.I | re.S,
)

_API_ERROR = re.compile(rb'\s*(?:\{[^{]*?"(?:errors?|errno|message|msg|detail)"\s*:|(?:<\?xml[^>]*>\s*)?<Error>)')
"""The start of an error message in JSON, or in the XML of S3-compatible servers."""

_OFFICE_EXPORT = re.compile(rb"urn:schemas-microsoft-com:office|<table", re.I)
"""Many web apps export HTML as .xls or .doc, and Office opens it."""

_TEXT = re.compile(rb"[\t\r\n\x20-\x7e]+")


def may_be_page(task: Task, size: int) -> bool:
    """Return whether the file is too small for its type and could be a web page."""
    return size < PAGE_BYTES and is_binary(name_of(task))


def replaces(task: Task, media_type: str, size: int, *, redirected: bool = False) -> bool:
    """Return whether a response is a page instead of the file that `task` has partially downloaded. `size` in bytes, 0
    if unknown."""
    if size and size == task.size:
        return False  # some servers label every file as HTML
    has_shrunk = 0 < size < task.size // 10
    if media_type in HTML:
        return is_binary(name_of(task)) or has_shrunk or task.size > PAGE_BYTES > size
    if media_type.startswith(("audio/", "image/", "video/")):
        return has_shrunk  # a placeholder such as "This video has expired"
    if media_type in OTHER_TEXT and not size:
        is_unexpected_json = media_type.endswith("json") and "json" not in name_of(task).lower()
        return task.size > PAGE_BYTES and (is_binary(name_of(task)) or is_unexpected_json)
    return has_shrunk and size < PAGE_BYTES and (media_type in OTHER_TEXT or not media_type or redirected)


def is_page(task: Task, size: int, head: bytes) -> bool:
    """Return whether the downloaded file, `size` bytes starting with `head`, is a web page instead of the expected
    one."""
    if task.spec.checksum:
        return False  # aria2 has verified it
    if name_of(task).lower().endswith((".xls", ".doc")) and _OFFICE_EXPORT.search(head) and task.size in (0, size):
        return False
    if _HTML.match(head) or (_API_ERROR.match(head) and b"\0" not in head):
        return True
    return bool(task.size and size < task.size // 10 and _TEXT.fullmatch(head))
