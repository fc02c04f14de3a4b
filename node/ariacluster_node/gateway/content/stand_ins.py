"""Tell a page, a message or a pointer that stands in for a file from one that the user wants.

No host is known by its name. The evidence is what the link promises, and what the response shows of itself. It needs no
certainty: the node keeps what it has refused, and the user can still ask for it.
"""

import re

from ariacluster.domain.file_types import SCRIPTS, extension_of, is_binary, type_of
from ariacluster.domain.url_parser import Url, decoded, has_token, split
from ariacluster_node.gateway.error_pages import (
    MAX_FORM_TEXT_CHARS,
    MAX_FORWARD_TEXT_CHARS,
    MESSAGE_BYTES,
    Obstacle,
    forward_in,
    is_api_error,
    is_link_to_page,
    may_be_page,
    names_page,
    text_of,
)

MAX_MESSAGE_CHARS = 400
"""The most text of a response that has nothing to say but that something went wrong."""

MAX_HEADING_WORDS = 6
"""The most words of a heading that reports an error. A longer one belongs to an article about that error."""

# -- what a link promises -----------------------------------------------------------------------------------------

_FILE_ADDRESS = re.compile(
    r"""[?&](?:(?:dl|raw|download)=(?:[01]|true)|\w{1,20}=download)(?:&|$)
    | /(?:download|dl|attachment|get_?file)(?:\.\w{2,4})?/?\?(?:[^&]{0,200}&){0,9}\w{0,20}(?:id|file|key|token|hash)=
    | /(?:download|attachment)s?/(?:[a-z]{1,20}/)?\d{5,20}/?(?:\?|$)
    | /[\w-]{0,99}\d[\w-]{0,99}/download/?(?:\?|$)""",
    re.I | re.X,
)
"""Matches the path and query of a link that asks for one certain file, such as `/download?id=7`."""

_SHARE_PATH = re.compile(
    r"""/(?:file|document|spreadsheets|presentation)/(?:u/\d/)?d/[\w-]++(?:/(?:view|edit|preview))?/?$  # Google
    | ^/drive/(?:u/\d/)?folders/
    | ^/scl/f[io]/  # Dropbox
    | ^/:[a-z]:/  # SharePoint
    | ^/sharing/(?![a-z]++/?$)[A-Za-z0-9]{9}/?$ | ^/d/[fs]/\w{12,}+  # Synology
    | /[fd]/[0-9a-f]{20}/?$  # Seafile
    | /s/[A-Za-z0-9]{15}(?:/?$|/(?!download))  # Nextcloud, ownCloud and Dropbox
    | ^/[^/]++/[^/]++/(?:-/)?blob/[^/]++/.  # GitHub and GitLab""",
    re.X,
)
"""The paths of share pages, on any host. Their viewers show the file's text, so their content can't tell them from articles."""

_FILE_WORD = re.compile(r"/(?:downloads?|dl|get|fetch|files?|raw|export|attachments?)(?:\.\w{2,4})?(?:/|$)", re.I)
_PLAIN_PATH = re.compile(r"/?(?:[a-z_-]*+(?:\.[a-z]{1,5})?|[\d.]++)/?", re.I)


def _asks_for_file(url: Url) -> bool:
    """Return whether a link clearly asks for a file, so that no web page can be the right answer."""
    return bool(_FILE_ADDRESS.search(f"{url.path}?{url.query}")) and "html" not in url.query.lower()


def _hints_at_file(url: Url) -> bool:
    """Return whether a link has a word such as `download`, or a file's name. Links to real pages may have them, too."""
    parts = re.split(r"[/&=]", decoded(f"{url.path}/{url.query}"))
    has_file_name = any("." in part and is_binary(part.removesuffix(".html")) for part in parts)
    return has_file_name or bool(_FILE_WORD.search(url.path)) or _asks_for_file(url)


def _may_lead_to_file(url: Url) -> bool:
    """Return whether a link is more than the name of a page, such as `/about`: only then can it expire or have a quota."""
    return bool(url.query) or not _PLAIN_PATH.fullmatch(url.path) or has_token(url.path) or _hints_at_file(url)


# -- what a page shows --------------------------------------------------------------------------------------------

_TROUBLE = re.compile(
    r"\b(?:(?:quota|limit|bandwidth|traffic) (?:\w{1,9} ){0,3}(?:exceeded|reached|exhausted)"
    r"|(?:exceeded|reached) (?:\w{1,12} ){0,4}(?:quota|limit)|rate.?limited|too many (?:requests|downloads|users|connections)"
    r"|expired|not found|(?:no longer|not) (?:available|exists?)|unavailable|(?:been|was) (?:deleted|removed)"
    r"|(?:access|permission) denied|forbidden|unauthori[sz]ed|invalid (?:link|token|key|signature)|try again later"
    r"|(?:under|for) maintenance|something went wrong|error occurred|(?:log|sign).?in required|(?:must|please) (?:log|sign).?in"
    r"|abgelaufen|nicht (?:gefunden|mehr verfügbar)|überschritten|zugriff verweigert|introuvable|expiré|dépassé|no encontrado)",
    re.I,
)

_HEADING = re.compile(
    r"""<(?:title|h1)\b[^<>]{0,200}>([^<]{1,300})|["']og:title["']\s{1,9}content=["']([^"<>]{1,300})["']""", re.I
)
_HEADING_BREAK = re.compile(r" [|·•:–—-] |: | \(")
_NOT_CONTENT = re.compile(r"<(title|noscript)\b.*?(?:</\1>|\Z)", re.I | re.S)
_SCRIPT = re.compile(r"<script\b", re.I)
_WAITING = re.compile(r"loading|please wait|javascript", re.I)
_DOWNLOAD_BUTTON = re.compile(r"<(?:a|button)\b[^<>]{0,500}(?:download|>\s{0,99}download)", re.I)
_VIDEO = re.compile(r"""["']og:type["']\s{1,9}content=["']video""", re.I)
_PLAYER = re.compile(r"""["'](?:og:video(?::url)?|twitter:player)["']""", re.I)
_REFRESH = re.compile(r"""http-equiv=["']?refresh""", re.I)


def find_stand_in(link: str, address: str, page: str) -> Obstacle | None:
    """Return what the HTML `page` is, if it stands in for a file; None if it may be the page that the user wants.

    `address` is the URL to which `link` has redirected. Logins and confirmations are the subject of `find_obstacle`.
    """
    asked, reached = split(link), split(address)
    is_share_link = any(_SHARE_PATH.search(url.path) for url in (asked, reached))
    asks_for_file = _asks_for_file(asked) or _asks_for_file(reached)
    names_file = is_binary(asked.path.removesuffix(".html"))
    if is_link_to_page(asked) and not (is_share_link or asks_for_file or names_file):
        return None
    text = text_of(_NOT_CONTENT.sub(" ", page))
    has_little_text = len(text) <= MAX_FORM_TEXT_CHARS
    headings = [part.strip() for found in _HEADING.findall(page)[:5] for part in _HEADING_BREAK.split("".join(found))]
    if _may_lead_to_file(asked) and _reports_trouble(link, headings, text):
        return Obstacle.MESSAGE
    if _VIDEO.search(page) and _PLAYER.search(page):
        return Obstacle.STREAM
    offers_file = has_little_text or bool(_DOWNLOAD_BUTTON.search(page))
    if is_share_link or (offers_file and any(_is_file_name(heading, reached) for heading in headings)):
        return Obstacle.SHARE_PAGE
    if _is_only_script(page, text) or _forwards_to_file(page, has_little_text):
        return Obstacle.SHARE_PAGE
    if asks_for_file or (has_little_text and _hints_at_file(asked)):
        return Obstacle.MESSAGE
    return None


def _reports_trouble(link: str, headings: list[str], text: str) -> bool:
    """Return whether a page says that something went wrong, in words that its link doesn't have."""
    short = [heading for heading in headings if len(heading.split()) <= MAX_HEADING_WORDS]
    said = "\n".join([*short, text if len(text) <= MAX_MESSAGE_CHARS else ""])
    own_words = re.sub(r"[\W_]", "", decoded(link).lower())
    return any(re.sub(r"\W", "", words.lower()) not in own_words for words in _TROUBLE.findall(said))


def _is_file_name(heading: str, url: Url) -> bool:
    """Return whether a heading ends in the name of a file. A site's name, such as `example.pt`, may look like one."""
    has_type = bool(extension_of(heading)) and (is_binary(heading) or type_of(heading) != "other")
    return has_type and not names_page(heading) and heading.split()[-1].lower() not in url.host


def _is_only_script(page: str, text: str) -> bool:
    """Return whether a page shows nothing until a browser has run its script."""
    is_empty = not text or (len(text) <= MAX_FORWARD_TEXT_CHARS and bool(_WAITING.search(text)))
    return is_empty and bool(_SCRIPT.search(page))


def _forwards_to_file(page: str, has_little_text: bool) -> bool:
    """Return whether a page starts a download by itself. In a large page, a script may do that only after a click."""
    target = forward_in(page)
    is_automatic = has_little_text or bool(_REFRESH.search(page))
    return bool(target) and is_automatic and _hints_at_file(split(f"http://host/{target}"))


# -- messages and pointers ----------------------------------------------------------------------------------------

_POINTER = re.compile(
    rb"""version\ https?://\S{1,200}\s{1,9}(?:ext-\S{1,200}\ \S{1,200}\s{1,9}){0,9}oid\ \w{1,20}:[0-9a-f]{32}  # Git LFS
    | (?:[./]{0,200}\.git)?/annex/objects/  # git-annex
    | \#\$\#\ git-fat\ | \#\ xet\ version""",
    re.X,
)
"""Matches the start of a file that a repository has in place of a large one."""

_DESCRIPTION = re.compile(rb"(?=.*\bsize\b).*\b[0-9a-f]{32,128}\b", re.I | re.S)
"""Matches any other text that gives a file's hash and size, as that of DVC does."""

_LINK_TARGET = re.compile(rb"(?:\[InternetShortcut\]\s++URL=)?(?:\.\.?/|https?://)\S++\s*+")
_FILE_NAME = re.compile(rb"[\w.+-][\w./+-]*+")


def is_pointer(name: str, size: int, head: bytes) -> bool:
    """Return whether a response of `size` bytes clearly is a repository's pointer, although `name` is not that of one."""
    is_wanted = "pointer" in name.lower() or extension_of(name) in ("lfs", "ptr")
    return 0 < size <= MESSAGE_BYTES and not is_wanted and _POINTER.match(head) is not None


def find_note(link: str, name: str, size: int, head: bytes) -> Obstacle | None:
    """Return what a short text without HTML is, if it stands in for the file `name`; else None. `size` is in bytes."""
    if not (0 < size <= MESSAGE_BYTES and may_be_page(size, head)):
        return None
    if is_binary(name) and _refers_to_other_file(name, head):
        return Obstacle.POINTER
    url = split(link)
    has_no_type = extension_of(name) in ("", *SCRIPTS)
    if has_no_type and _asks_for_file(url) and is_api_error(head):
        return Obstacle.MESSAGE
    expects_file = is_binary(name) or (has_no_type and _hints_at_file(url))
    text = head.decode(errors="replace")
    return Obstacle.MESSAGE if expects_file and _reports_trouble(link, [], text) else None


def _refers_to_other_file(name: str, text: bytes) -> bool:
    """Return whether a text only describes a file, or says where it is. Git stores a symbolic link as its target's path."""
    if _DESCRIPTION.match(text) or _LINK_TARGET.fullmatch(text):
        return True
    other = text.decode() if _FILE_NAME.fullmatch(text) else name
    return not other.endswith(name) and extension_of(other) == extension_of(name)
