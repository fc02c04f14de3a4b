"""Tell a page, a message or a pointer that stands in for a file from one that the user wants.

No host is known by its name. The evidence is what the link promises, and what the response shows of itself. It needs no
certainty: the node keeps what it has refused, and the user can still ask for it.
"""

import re

from ariacluster.domain.file_types import BINARY, SCRIPTS, extension_of, is_binary, type_of
from ariacluster.domain.url_parser import Url, decoded, has_token, split
from ariacluster_node.gateway.error_pages import (
    HTML,
    MAX_FORM_TEXT_CHARS,
    MAX_FORWARD_TEXT_CHARS,
    MESSAGE_BYTES,
    OTHER_TEXT,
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

MAX_UNREADABLE_SHARE = 0.1
"""The largest share of a text that is no UTF-8, such as the umlauts of Latin-1. In binary data, it is about 0.4."""

# -- what a link promises -----------------------------------------------------------------------------------------

_FILE_ADDRESS = re.compile(
    r"""[?&](?:(?:dl|raw|download)=(?:[01]|true)|\w{1,20}=download)(?:&|$)
    | /(?:download|dl|attachment|get_?file)(?:\.\w{2,4})?/?\?(?:[^&]{0,200}&){0,9}\w{0,20}(?:id|file|key|token|hash)=
    | /(?:download|attachment)s?/(?:[a-z]{1,20}/)?\d{5,20}/?(?:\?|$)
    | /[\w-]{0,99}\d[\w-]{0,99}/download/?(?:\?|$)""",
    re.I | re.X,
)
"""Matches the path and query of a link that asks for one certain file, such as `/download?id=7`."""

_NAMED_FILE = re.compile(
    r"[?&](?:f|file|filename)=[^&]{1,300}\.(\w++)(?:&|$)|[?&](?:format|output)=(\w++)(?:&|$)|\.(\w++)/(?:content|download)\?",
    re.I,
)
"""Matches the path and query of a link that has a file's extension elsewhere than at its end, such as `/export?format=csv`."""

_MAY_BE_TEXT = frozenset({"bin", "br", "doc", "img", "pkg", "pkl", "pt", "pth", "vmdk", "xls"})
"""The binary extensions that text files have, too, or whose format has no signature."""

_NEVER_TEXT = BINARY - _MAY_BE_TEXT
_TABLES = frozenset({"csv", "tsv"})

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
_LIST_OF_FILES = re.compile(r"/(?:downloads|files|attachments)/?$", re.I)
_ASKS_FOR_HTML = re.compile(r"[=.]x?html?(?:&|$)", re.I)
_ID_FIELD = re.compile(r"(?:^|&)id=([^&]*)")
_PLAIN_PATH = re.compile(r"/?(?:[a-z_-]*+(?:\.[a-z]{1,5})?|[\d.]++)/?", re.I)


def _asks_for_file(url: Url) -> bool:
    """Return whether a link clearly asks for a file, so that no web page can be the right answer."""
    address = f"{url.path}?{url.query}"
    extensions = {"".join(found).lower() for found in _NAMED_FILE.findall(address)}
    names_file = bool(extensions & (_NEVER_TEXT | _TABLES))
    return (names_file or bool(_FILE_ADDRESS.search(address))) and not _ASKS_FOR_HTML.search(url.query)


def _hints_at_file(url: Url) -> bool:
    """Return whether a link has a word such as `download`, or a file's name. Links to real pages may have them, too."""
    parts = re.split(r"[/&=]", decoded(f"{url.path}/{url.query}"))
    has_file_name = any("." in part and is_binary(part.removesuffix(".html")) for part in parts)
    is_list = _LIST_OF_FILES.search(url.path) and not url.query
    has_file_word = bool(_FILE_WORD.search(url.path)) and not is_list
    return has_file_name or has_file_word or _asks_for_file(url)


def _may_lead_to_file(url: Url) -> bool:
    """Return whether a link is more than the name of a page, such as `/about`: only then can it expire or have a quota."""
    is_plain = _PLAIN_PATH.fullmatch(url.path) and not (url.query or has_token(url.path))
    return not is_plain or _names_other_file(url.path) or _hints_at_file(url)


def _names_other_file(name: str) -> bool:
    """Return whether a name has an extension, and it is not that of a page or a server's script."""
    return bool(extension_of(name)) and not names_page(name)


# -- what a page shows --------------------------------------------------------------------------------------------

_TROUBLE = re.compile(
    r"\b(?:(?:quota|limit|bandwidth|traffic) (?:\w{1,9} ){0,3}(?:exceeded|reached|exhausted)"
    r"|(?:exceeded|reached) (?:\w{1,12} ){0,4}(?:quota|limit)|rate.?limited|too many (?:requests|downloads|users|connections)"
    r"|expired|not found|no such file|(?:no longer|not) (?:available|exists?)|unavailable|(?:been|was) (?:deleted|removed)"
    r"|(?:access|permission) denied|forbidden|unauthori[sz]ed|invalid (?:link|token|key|signature)|try again later"
    r"|(?:under|for) maintenance|something went wrong|error occurred|(?:log|sign).?in required|(?:must|please) (?:log|sign).?in"
    r"|abgelaufen|nicht (?:gefunden|mehr verfügbar)|überschritten|zugriff verweigert|introuvable|expiré|dépassé|no encontrado)",
    re.I,
)

_WORD_OF_ERRORS = re.compile(
    r"error|sorry|oops|[45]\d\d|file|folder|link|url|page|download|transfer|share|item|content|resource|service|server|site"
    r"|session|account|access|daily|rate|requested|temporarily|currently|please|the|this|your|you|is|has|have|was|does"
    r"|fehler|datei|seite|der|die|ist|wurde|erreur|fichier|lien|le|archivo|enlace"
)
"""The words that the heading of an error has besides `_TROUBLE`. "Forbidden Planet" has another one."""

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
    # The title of an article may have the words of an error, or end in a file's name.
    may_be_article = not (has_little_text or _hints_at_file(asked))
    errors = [heading for heading in headings if not may_be_article or _is_only_error(link, heading)]
    if _may_lead_to_file(asked) and _reports_trouble(link, errors, text):
        return Obstacle.MESSAGE
    if _VIDEO.search(page) and _PLAYER.search(page):
        return Obstacle.STREAM
    offers_file = has_little_text or bool(_DOWNLOAD_BUTTON.search(page))
    names = [heading for heading in headings if not may_be_article or is_binary(heading) or " " not in heading]
    if is_share_link or (offers_file and any(_is_file_name(name, reached) for name in names)):
        return Obstacle.SHARE_PAGE
    if _is_only_script(page, text) or _forwards_to_file(page, has_little_text):
        return Obstacle.SHARE_PAGE
    # In any language, a sentence or two is not what a link with a secret id is for.
    is_curt = len(text) <= MAX_MESSAGE_CHARS and any(map(has_token, _ID_FIELD.findall(asked.query)))
    if asks_for_file or is_curt or (has_little_text and _hints_at_file(asked)):
        return Obstacle.MESSAGE
    return None


def _reports_trouble(link: str, headings: list[str], text: str) -> bool:
    """Return whether a page says that something went wrong, in words that its link doesn't have."""
    short = [heading for heading in headings if len(heading.split()) <= MAX_HEADING_WORDS]
    said = "\n".join([*short, text if len(text) <= MAX_MESSAGE_CHARS else ""])
    own_words = re.sub(r"[\W_]", "", decoded(link).lower())
    return any(re.sub(r"\W", "", words.lower()) not in own_words for words in _TROUBLE.findall(said))


def _is_only_error(link: str, heading: str) -> bool:
    """Return whether a heading has no other words than those of errors and of its link, such as the site's name."""
    words = re.findall(r"\w+", _TROUBLE.sub(" ", heading).lower())
    return all(_WORD_OF_ERRORS.fullmatch(word) or word in link.lower() for word in words)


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


_SENTENCE = re.compile(r"\s*+(?:[^\n\t,;]|, )++\s*+")
"""Matches one line that is no row of a table."""

_PROSE = frozenset({"log", "md", "out", "rst", "text", "txt"})
"""The extensions of files that may say anything."""


def is_pointer(name: str, size: int, head: bytes) -> bool:
    """Return whether a response of `size` bytes clearly is a repository's pointer, although `name` is not that of one."""
    is_wanted = name.lower().endswith((".lfs", ".pointer", ".ptr"))
    return 0 < size <= MESSAGE_BYTES and not is_wanted and _POINTER.match(head) is not None


def find_failed_script(link: str, name: str, body: bytes, media_type: str) -> Obstacle | None:
    """Return what a short response of a script is, if its form alone shows that it is not the file `name`; else None."""
    extension, text = extension_of(name), body.decode(errors="replace")
    is_unnamed_file = extension in ("", *SCRIPTS) and _asks_for_file(split(link))
    promises_data = is_unnamed_file or is_binary(name) or extension in _TABLES
    if not text.strip():
        # A script that fails quietly leaves its default type, which is HTML.
        has_wrong_type = media_type in HTML and (is_unnamed_file or _names_other_file(name))
        is_blank = extension in _NEVER_TEXT or has_wrong_type or (is_binary(name) and media_type in OTHER_TEXT)
        return Obstacle.EMPTY if is_blank else None
    is_json = media_type.endswith("json") and text.lstrip().startswith("{")
    is_sentence = media_type in HTML and "<" not in text and _is_sentence(text)
    return Obstacle.MESSAGE if promises_data and (is_json or is_sentence) else None


def find_note(link: str, name: str, size: int, head: bytes, media_type: str = "") -> Obstacle | None:
    """Return what a text without HTML is, if it stands in for the file `name`; else None. `size` is in bytes, 0 if unknown."""
    if not (head and may_be_page(size, head)) or head.startswith(b"#!"):
        return None
    is_short = 0 < size <= MESSAGE_BYTES
    if is_short and is_binary(name) and _refers_to_other_file(name, head):
        return Obstacle.POINTER
    url, extension, text = split(link), extension_of(name), head.decode(errors="replace")
    has_no_type = extension in ("", *SCRIPTS)
    is_readable = text.count("\N{REPLACEMENT CHARACTER}") <= MAX_UNREADABLE_SHARE * len(text)
    # The words don't matter if the format can't be text, and the server itself calls the response a text.
    if extension in _NEVER_TEXT and media_type in OTHER_TEXT and is_readable:
        return Obstacle.MESSAGE
    if not is_short:
        return None
    if is_api_error(head) and (extension in _TABLES or (has_no_type and _asks_for_file(url))):
        return Obstacle.MESSAGE
    if has_no_type:
        may_be_message = _hints_at_file(url) or is_api_error(head)
    else:
        may_be_message = is_binary(name) or (extension not in _PROSE and (_is_sentence(text) or is_api_error(head)))
    return Obstacle.MESSAGE if may_be_message and _reports_trouble(link, [], text) else None


def _is_sentence(text: str) -> bool:
    return " " in text and bool(_SENTENCE.fullmatch(text)) and not text.lstrip().startswith(("{", "[", "<"))


def _refers_to_other_file(name: str, text: bytes) -> bool:
    """Return whether a text only describes a file, or says where it is. Git stores a symbolic link as its target's path."""
    if _DESCRIPTION.match(text) or _LINK_TARGET.fullmatch(text):
        return True
    other = text.decode() if _FILE_NAME.fullmatch(text) else name
    extension = extension_of(name)
    return bool(extension) and extension_of(other) == extension and not other.endswith(name)
