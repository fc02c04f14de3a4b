"""Detect web pages that servers send with status 200 instead of a file.

Examples are login pages, captive portals, expired links, download limits, consent pages and playlists.
`content/stand_ins.py` builds on this for the pages that only their link or their whole content gives away.
"""

import html
import re
from enum import Enum
from urllib.parse import unquote

from ariacluster.domain.file_types import SCRIPTS, extension_of, is_binary, type_of
from ariacluster.domain.url_parser import Url, decoded, split
from ariacluster.messages import message

PAGE_BYTES = 1_000_000
"""The size from which a response counts as an error page only if it is labeled as HTML and looks like HTML."""

MESSAGE_BYTES = 1_024
"""The largest response without HTML tags that may be an error message. A larger one is a file."""

MAX_TEXT_CHARS = 120

INDEX_BYTES = 32_768
"""The number of a page's first bytes that are searched for signs that it is the index of a folder."""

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
"""Extensions of text files. Such a file is no error message just because it is short and labeled as HTML: it may well be one
line, and scripts label all that they send as HTML."""

_DATA_EXTENSIONS = frozenset({"csv", "ics", "json", "jsonl", "srt", "toml", "tsv", "vtt", "yaml", "yml"})
"""Extensions of text files that never are a whole web page, whatever their server calls them."""

_WHOLE_PAGE = re.compile(rb"(?:\xef\xbb\xbf)?\s*+<(?:!doctype\s++)?html\b", re.I)

_TAG = (
    rb"<(?:!doctype\s+html|html|head|body|script|meta|title|h[1-3]|a|b|div|p|br|center|font|form|iframe|link|span|style"
    rb"|table)\b"
)
_HTML = re.compile(rb"(?:\xef\xbb\xbf)?\s*(?:<\?xml[^>]*>\s*)?(?:<!--.*?-->\s*)*+" + _TAG, re.I | re.S)

_SOME_HTML = re.compile(rb"\A\s*+(?:<!--|\Z)|" + _TAG, re.I)
"""Matches weak signs of HTML, such as a tag anywhere. They suffice if the server labels the response as HTML, except for
subtitles, XML and other text that may have the same tags."""

_API_ERROR = re.compile(rb'\s*(?:\{[^{]*?"(?:errors?|errno|message|msg|detail)"\s*:|(?:<\?xml[^>]*>\s*)?<Error>)')
"""The start of an error message in JSON, or in the XML of S3-compatible servers."""

_REFUSAL = re.compile(
    rb"unauthori[sz]ed|forbidden|access ?denied|authenticat|logged.in|log.?in required|invalid.token", re.I
)
"""Matches words that deny access. They mark an API's message as an error even if the link may lead to any answer of an API."""

_FILE_CONTENT = re.compile(rb"[\0-\x08\x0e-\x1a]|%PDF-")
"""Matches bytes that no web page contains: control characters, or the signature of a PDF. That signature may be anywhere,
because PDF readers skip what a script has printed before it."""

_OFFICE_EXPORT = re.compile(rb"urn:schemas-microsoft-com:office|<table", re.I)
"""Matches HTML that is a real document: many web apps export HTML as .xls or .doc, and Office opens it."""

_INDEX = re.compile(
    rb"""<(?:title|h1)[^<>]{0,99}>\s*+(?:Index\ of|Directory\ listing\ (?:for|of)|Listing\ directory)\ /  # most servers
    | <title>Index\ of\ [^<>/]{1,260}+/(?:[^<>/]{1,260}+/){0,99}+</title>  # a path without its first slash
    | <title>[\w.:-]{1,260}\ -\ /[^<>]{0,4096}+</title></head><body><H1>  # IIS
    | href="\?C=N(?:;|&amp;)O=[AD]  # Apache with a header of its own
    | <style[^<>]{0,99}>\s*+\*\ \{\s*+padding:\ 0;[^<]{0,200}(?-i:optimizespeed);\s*+background-color:\ \#f
      # Caddy's title is only the folder's name, so its style sheet must tell""",
    re.I | re.X,
)
_JSON_INDEX = re.compile(rb'\s*+\[\s*+\{ ?"name":"(?:[^"\\]|\\.)*+",(?: "type":"\w+", "mtime"|"size":\d+,"url":"\./)')
"""Matches the first entry of a folder's index in JSON, as nginx and Caddy write it."""

_TITLE = re.compile(r"<title[^<>]*>([^<]+)", re.I)
_MARKUP = re.compile(r"<(script|style)\b.*?(?:</\1|\Z)[^<>]*>?|<[^<>]*>?", re.I | re.S)
_SENTENCE_END = re.compile(r"(?<=[.!?]) ")


def is_page(
    name: str, media_type: str, size: int, head: bytes, *, expected_size: int = 0, is_named: bool = False
) -> bool:
    """Return whether a response that starts with `head` is an error page instead of the file `name`.

    Sizes are in bytes, 0 if unknown. `is_named` says that the response itself gives this name, so the server knows what it
    sends.
    """
    head, extension = _as_utf8(head, media_type)[:MESSAGE_BYTES], extension_of(name)
    if not head or _FILE_CONTENT.search(head):
        return False
    if extension in ("xls", "doc") and _OFFICE_EXPORT.search(head) and expected_size in (0, size):
        return False
    has_tags, is_error = begins_with_tag(head), is_api_error(head)
    if extension in _DATA_EXTENSIONS and _WHOLE_PAGE.match(head):
        return True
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
    """Return whether a response begins with an HTML tag, apart from whitespace, comments and an XML declaration."""
    return _HTML.match(head[:MESSAGE_BYTES]) is not None


def is_api_error(head: bytes) -> bool:
    """Return whether a response begins like the error message of an API."""
    return _API_ERROR.match(head) is not None


def is_html(media_type: str, head: bytes) -> bool:
    """Return whether a response is labeled as HTML, or has no label and begins with a tag."""
    return media_type in HTML if media_type else begins_with_tag(head)


def names_page(name: str) -> bool:
    """Return whether a file name is that of a web page or a server's script, such as `index.html` or `get.php`."""
    return ".htm" in name.lower() or extension_of(name) in _PAGE_EXTENSIONS - {""}


def is_index(media_type: str, head: bytes) -> bool:
    """Return whether a response that starts with `head` clearly is a list of a folder that the server has generated."""
    if media_type in HTML:
        return _INDEX.search(head, 0, INDEX_BYTES) is not None
    return media_type == "application/json" and _JSON_INDEX.match(head, 0, INDEX_BYTES) is not None


def may_be_page(size: int, head: bytes) -> bool:
    """Return whether a file of this size (bytes) that starts with `head` could be a page or message, whatever its name."""
    return size < PAGE_BYTES and not _FILE_CONTENT.search(head)


def is_placeholder(name: str, expected_size: int, media_type: str, size: int, *, redirected: bool = False) -> bool:
    """Return whether a response is an error page or placeholder instead of a file that is partly downloaded.

    `expected_size` is the file's size and `size` that of the response, in bytes; 0 if unknown.
    """
    if size and size == expected_size:
        # A response with the expected size is the file, even if it is labeled as HTML: some servers label every file
        # so.
        return False
    has_shrunk = 0 < size < expected_size // 10
    if media_type in HTML:
        return is_binary(name) or has_shrunk or expected_size > PAGE_BYTES > size
    if media_type.startswith(("audio/", "image/", "video/")):
        # A much smaller media file is a placeholder, such as a picture that says "This video has expired".
        return has_shrunk
    if media_type in OTHER_TEXT and not size:
        is_unexpected_json = media_type.endswith("json") and "json" not in name.lower()
        return expected_size > PAGE_BYTES and (is_binary(name) or is_unexpected_json)
    return has_shrunk and size < PAGE_BYTES and (media_type in OTHER_TEXT or not media_type or redirected)


def replaces_listed(link: str, address: str, *, has_date: bool) -> bool:
    """Return whether an HTML page stands in place of a folder's file, as a login or the index of a subfolder does.

    `address` is the URL to which `link` has redirected. `has_date` says that the response has a modification date.
    """
    name, final = (decoded(split(url).path.rpartition("/")[2]) for url in (link, address))
    # A redirect to another name leads to a page. Only dropping `.html` is harmless, as some servers hide that extension.
    if final not in (name, name.removesuffix(".html")):
        return True
    # Only a modification date shows that the response is a real file: web frameworks give an ETag to every page.
    return not names_page(name) and (is_binary(name) or not has_date)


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
    """Convert the start of an HTML page from UTF-16 to UTF-8. Return any other bytes unchanged."""
    is_wide = media_type in HTML and head.startswith((b"\xff\xfe<\0", b"\xfe\xff\0<"))
    return head.decode("utf-16", errors="replace").encode() if is_wide else head


# -- logins, captchas and consent ---------------------------------------------------------------------------------
# A link such as `/api/download/297334` may lead to a file or to a page, so HTML alone proves nothing. The redirect and the
# page's form tell the difference, mostly without depending on its language.

MAX_FORM_TEXT_CHARS = 1_500
"""The most text that a mere login or consent form has. A page with more has content of its own, such as an article with a login
form in its sidebar."""


class Obstacle(Enum):
    """The thing that stands between a link and its file. Each value is the code of the message for users."""

    LOGIN = "failure.login_page"
    CONFIRMATION = "failure.confirmation_page"
    """A captcha, terms to accept, or another button to press."""
    SHARE_PAGE = "failure.share_page"
    """A file host's page about the file, which has a button to download it."""
    STREAM = "failure.stream"
    """The playlist or the player of a video that comes in many segments."""
    MESSAGE = "failure.web_page"
    """Any other answer in place of the file, such as that a quota is used up."""
    POINTER = "failure.pointer"
    """A few lines that say where the file is, as Git LFS stores them."""
    EMPTY = "failure.empty"
    """Nothing at all, in place of a file that can't be empty."""


_LOGIN_WORDS = (
    r"log[ _-]?[io]n|sign[ _-]?[io]n|anmeld(?:en|ung)|einloggen|connexion|se.connecter|iniciar.sesi[oó]n|accedi|inloggen"
    r"|entrar|logga.in|zaloguj|logowanie|вход|войти|登录|登入|ログイン|로그인"
)
_CONFIRMATION_WORDS = r"\w{0,2}captcha|consent|challenge|just a moment|before you continue|not a (?:ro)?bot"

# In an address or title, a word such as `login` counts only if it stands alone: `/blog/login-forms-explained` is an
# article.
_LOGIN_ADDRESS = re.compile(
    rf"[/.](?:(?:wp-|service|user_?)?(?:{_LOGIN_WORDS})|sso|saml2?|idp|adfs|oauth2?|auth|authorize|authenticate)(?![\w-])",
    re.I,
)
_CONFIRMATION_ADDRESS = re.compile(rf"[/.](?:{_CONFIRMATION_WORDS})(?![\w-])", re.I)
_LOGIN_TITLE = re.compile(
    rf"(?:^|[|:·-] |please |bitte )(?:{_LOGIN_WORDS})(?:\W*$| [|:·-] | to | required| bei )", re.I
)
_CONFIRMATION_TITLE = re.compile(rf"\b(?:{_CONFIRMATION_WORDS})\W*$|^before you continue", re.I)

_SINGLE_SIGN_ON = re.compile(r"(?:^|&)(?:SAMLRequest|redirect_uri|wtrealm)=")
"""The query of a request to an identity provider: SAML, OAuth 2 and OpenID Connect, or WS-Federation."""

_LOGIN_FIELD = re.compile(
    r"""\b(?:type\s?=\s?["']?password|name\s?=\s?["']?SAMLRequest|autocomplete\s?=\s?["']?username)\b""", re.I
)
_CAPTCHA = re.compile(r"g-recaptcha|h-captcha|cf-turnstile|_cf_chl|anubis_challenge|name=.?captcha", re.I)
_CONSENT = re.compile(r"\b(?:cookies|agree|accept|acept|accett|akzeptier|zustimm)", re.I)
_FORM = re.compile(r"<form\b", re.I)
_POST_FORM = re.compile(r"""<form\b[^<>]{0,500}\bmethod\s?=\s?["']?post""", re.I)
_FORWARD = re.compile(
    r"""(?:content=["']\d{1,2}; ?url=['"]?|location(?:\.href|\.replace)? ?[=(] ?["'])([^"'<>]{1,500})""", re.I
)
"""A redirect by a `meta` tag or a script, and its target."""

_DOWNLOAD_LINK = re.compile(r"(?:download|attachment)s?(?:\.\w{2,4})?[/?=&].|.[=/]download$|\bdl=1", re.I)


def find_obstacle(link: str, address: str, page: str) -> Obstacle | None:
    """Return whether the HTML `page` asks for a login or a confirmation; None if it may be the page that the user wants.

    `address` is the URL to which `link` has redirected.
    """
    asked, reached = split(link), split(address)
    if _obstacle_at("/" + asked.path.rstrip("/").rpartition("/")[2]):
        return None  # The user has asked for the login page itself.
    has_little_text = len(text_of(page)) <= MAX_FORM_TEXT_CHARS
    if _place_of(asked) != _place_of(reached):
        if obstacle := _obstacle_after_redirect(asked, reached, page, has_little_text):
            return obstacle
    elif is_link_to_page(asked):
        return None
    is_download = bool(_DOWNLOAD_LINK.search(f"{asked.path}?{asked.query}".removesuffix("?")))
    if _LOGIN_FIELD.search(page) and (is_download or _LOGIN_TITLE.search(_title_of(page))):
        return Obstacle.LOGIN
    if not has_little_text:
        return None
    return _obstacle_in(page) or (Obstacle.CONFIRMATION if is_download and _FORM.search(page) else None)


def _obstacle_after_redirect(asked: Url, reached: Url, page: str, has_little_text: bool) -> Obstacle | None:
    """Return whether the page to which a link has redirected asks for a login or a confirmation; else None.

    Two of three signs are enough: its URL has a word such as `login`, its query leads back to the link, the page is a form.
    """
    if _SINGLE_SIGN_ON.search(reached.query):
        return Obstacle.LOGIN
    new_host = reached.host if reached.host != asked.host else ""
    named = _obstacle_at(f"/{new_host}{reached.path}/{reached.query.partition('=')[0]}")
    is_home_page = not (new_host or reached.path.strip("/"))
    if is_home_page and _LOGIN_FIELD.search(page):
        return Obstacle.LOGIN  # Many sites send a guest to their home page, which has the form.
    # The query of `/login?next=/file` may be encoded twice.
    leads_back = len(asked.path) > 1 and unquote(asked.path) in unquote(unquote(reached.query))
    is_form = has_little_text or bool(_LOGIN_FIELD.search(page) or _POST_FORM.search(page))
    if named and (leads_back or is_form):
        return named
    if leads_back and is_form:
        return _obstacle_in(page) or Obstacle.CONFIRMATION
    return None


def is_link_to_page(url: Url) -> bool:
    """Return whether a link itself says that it leads to a web page."""
    is_home_page = not (url.path.strip("/") or url.query)
    return is_home_page or url.path.lower().endswith((".htm", ".html"))


def _obstacle_in(page: str) -> Obstacle | None:
    """Return whether a page with little text asks for a login or a confirmation, by its fields and its title; else None."""
    title = _title_of(page)
    if _LOGIN_FIELD.search(page) or _LOGIN_TITLE.search(title):
        return Obstacle.LOGIN
    if _CAPTCHA.search(page) or _CONFIRMATION_TITLE.search(title):
        return Obstacle.CONFIRMATION
    if _POST_FORM.search(page) and _CONSENT.search(text_of(page)):
        return Obstacle.CONFIRMATION
    return _obstacle_at(forward_in(page))


def is_login_address(address: str) -> bool:
    """Return whether the target of a redirect, which may be relative, seems to ask for a login or a confirmation."""
    place, _, query = address.partition("?")
    return bool(_obstacle_at(f"/{place}") or _SINGLE_SIGN_ON.search(query))


def forward_in(page: str) -> str:
    """Return the address to which a page sends the browser on; empty if there is none."""
    found = _FORWARD.search(page)
    return found[1] if found else ""


def _obstacle_at(address: str) -> Obstacle | None:
    """Return the obstacle that a host or path is named after, such as `/login` or `/captcha`; else None."""
    if _CONFIRMATION_ADDRESS.search(address):
        return Obstacle.CONFIRMATION
    return Obstacle.LOGIN if _LOGIN_ADDRESS.search(address) else None


def _place_of(url: Url) -> str:
    """Return the part of a URL that tells whether a redirect has led to another page: the path, or the host for a home page.

    A trailing slash, HTTPS and `www` make no difference.
    """
    return url.path.rstrip("/") or url.host.removeprefix("www.")


def _title_of(page: str) -> str:
    return summary_of(page.encode(errors="replace"), "")


# -- streams ------------------------------------------------------------------------------------------------------

_PLAYLIST = re.compile(
    rb"(?:\xef\xbb\xbf)?\s*+(?:\#EXTM3U|(?:<[?!][^>]*+>\s*+)*+<(?:(?:\w++:)?MPD|SmoothStreamingMedia)\b)"
)
"""The start of a playlist of HLS (RFC 8216, section 4.3.1.1), DASH or Smooth Streaming."""

_STATION_LISTS = (b"[playlist]", b"http://", b"https://")
"""The starts of a PLS file and of an M3U file without tags, with which radio stations answer."""

_HLS_TAG = re.compile(rb"#EXT-X-(?!SESSION-DATA)")
"""Matches a tag of HLS, except for the one that lists of TV channels have, too."""


def is_playlist(name: str, head: bytes) -> bool:
    """Return whether a response that starts with `head` is a stream's playlist, although the name is not that of one."""
    is_media = type_of(name) in ("video", "audio")
    if not _PLAYLIST.match(head[:INDEX_BYTES]):
        return is_media and head.startswith(_STATION_LISTS)
    if is_media or is_binary(name):
        return True
    # A name such as `play.php` says nothing. A list of radio stations is then a file, and only a list of segments is not.
    has_segments = _HLS_TAG.search(head) is not None or b"#EXTM3U" not in head
    return has_segments and extension_of(name) not in _TEXT_EXTENSIONS | {"ismc", "mpd"}


# -- captive portals ----------------------------------------------------------------------------------------------

MAX_FORWARD_TEXT_CHARS = 150
"""The most text of a page that only forwards the browser. That is enough for "If you are not redirected, click here"."""

_PORTAL_WORDS = re.compile(
    r"\b(?:wi-?fi|wlan|wireless|hot-?spot|captive|hotel|guest.?(?:net|portal|access)|network.(?:login|access|authentication)"
    r"|internet.?(?:access|zugang)|(?:access|connect to|use) (?:the|this|our) (?:internet|network))",
    re.I,
)


def is_portal(link: str, address: str, head: bytes, *, has_date: bool) -> bool:
    """Return whether the HTML page that starts with `head` may be a network's login page, as in a hotel.

    Ordinary pages may look like one, so the caller confirms the suspicion with the server's home page.
    `address` is the URL to which `link` has redirected. `has_date` says that the response has a modification date.
    """
    if not (page := decode_page(head)) or is_index("text/html", head):
        return False
    asked, reached = split(link), split(address)
    if _site_of(asked) != _site_of(reached) and not _SINGLE_SIGN_ON.search(reached.query):
        return True
    text = text_of(page)
    has_little_text = len(text) <= MAX_FORM_TEXT_CHARS
    is_stored = has_date and link == address
    if len(text) <= MAX_FORWARD_TEXT_CHARS and not is_stored and _forwards_to_other_site(reached, page):
        return True  # Many routers answer with nothing but a script or `meta` tag that leads to their portal.
    # The link to a page or folder accepts almost any page, so one with terms or a form is suspect without further signs.
    is_short_answer = has_little_text and not is_stored and bool(asked.path.strip("/"))
    if is_short_answer and (_obstacle_in(page) or _CONSENT.search(text)) and not find_obstacle(link, address, page):
        return True
    heading = f"{address} {_title_of(page)}"
    if not _speaks_of_network(link, f"{heading} {text}" if has_little_text else heading):
        return False
    # Such a page is not the wanted one if it replaces a file, demands something, or promises to lead back to the link.
    name = unquote(asked.path.rpartition("/")[2])
    leads_back = f"//{asked.host}" in unquote(reached.query)
    if is_page(name, "text/html", len(head), head) or find_obstacle(link, address, page) or leads_back:
        return True
    # The user may want a page, but hardly a short, generated one whose title or address is about the network.
    return has_little_text and not is_stored and _speaks_of_network(link, heading)


def _forwards_to_other_site(url: Url, page: str) -> bool:
    target = forward_in(page)
    return target.startswith(("http://", "https://")) and _site_of(split(target)) != _site_of(url)


def _speaks_of_network(link: str, text: str) -> bool:
    """Return whether a text has a word of captive portals that the link lacks. A page may well repeat the words of its link."""
    own_words = unquote(link).lower()
    return any(word.lower() not in own_words for word in _PORTAL_WORDS.findall(text))


def _site_of(url: Url) -> tuple[str, int]:
    """Return the domain without its subdomains, or else the IP address, and the port; 0 for that of HTTP or HTTPS."""
    is_address = url.host[-1:].isdigit()
    domain = url.host if is_address else ".".join(url.host.split(".")[-2:])
    return domain, 0 if url.port in (80, 443) else url.port


def page_reason(name: str, title: str, obstacle: Obstacle | None) -> str:
    """Return the message that a server has sent the page with this title instead of the file `name`."""
    return message(obstacle.value if obstacle else "failure.web_page", name=name, text=title)
