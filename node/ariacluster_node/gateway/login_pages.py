"""Detect the page that a site shows before it gives out a file: a login, a captcha, or a request for consent.

A link such as `/api/download/297334` may lead to a file or to a page, so HTML alone proves nothing. The redirect and the page's
form tell the difference, mostly without depending on its language.
"""

import re
from enum import Enum
from urllib.parse import unquote

from ariacluster.domain.url_parser import Url, split
from ariacluster_node.gateway.error_pages import summary_of, text_of

MAX_FORM_TEXT_CHARS = 1_500
"""A page with more text has content of its own, such as an article with a login form in its sidebar."""


class Obstacle(Enum):
    LOGIN = "login"
    CONFIRMATION = "confirmation"
    """A captcha, terms to accept, or another button to press."""


_LOGIN_WORDS = (
    r"log[ _-]?[io]n|sign[ _-]?[io]n|anmeld(?:en|ung)|einloggen|connexion|se.connecter|iniciar.sesi[oó]n|accedi|inloggen"
    r"|entrar|logga.in|zaloguj|logowanie|вход|войти|登录|登入|ログイン|로그인"
)
_CONFIRMATION_WORDS = r"\w{0,2}captcha|consent|challenge|just a moment|before you continue|not a (?:ro)?bot"

# In an address or title, the word must stand alone: `/blog/login-forms-explained` is an article.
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
    """Return what the HTML `page` asks for; None if it may be what the user wants. `address`: where `link` has led."""
    asked, reached = split(link), split(address)
    if _obstacle_at("/" + asked.path.rstrip("/").rpartition("/")[2]):
        return None  # The user has asked for the login page itself.
    has_little_text = len(text_of(page)) <= MAX_FORM_TEXT_CHARS
    if _place_of(asked) != _place_of(reached):
        if obstacle := _obstacle_after_redirect(asked, reached, page, has_little_text):
            return obstacle
    elif _is_link_to_page(asked):
        return None
    is_download = bool(_DOWNLOAD_LINK.search(f"{asked.path}?{asked.query}".removesuffix("?")))
    if _LOGIN_FIELD.search(page) and (is_download or _LOGIN_TITLE.search(_title_of(page))):
        return Obstacle.LOGIN
    if not has_little_text:
        return None
    return _obstacle_in(page) or (Obstacle.CONFIRMATION if is_download and _FORM.search(page) else None)


def _obstacle_after_redirect(asked: Url, reached: Url, page: str, has_little_text: bool) -> Obstacle | None:
    """Two of three signs are enough: the address has the name of an obstacle, it leads back to the link, the page is a form."""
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


def _is_link_to_page(url: Url) -> bool:
    is_home_page = not (url.path.strip("/") or url.query)
    return is_home_page or url.path.lower().endswith((".htm", ".html"))


def _obstacle_in(page: str) -> Obstacle | None:
    """Return what a page that is a form asks for."""
    title = _title_of(page)
    if _LOGIN_FIELD.search(page) or _LOGIN_TITLE.search(title):
        return Obstacle.LOGIN
    if _CAPTCHA.search(page) or _CONFIRMATION_TITLE.search(title):
        return Obstacle.CONFIRMATION
    if _POST_FORM.search(page) and _CONSENT.search(text_of(page)):
        return Obstacle.CONFIRMATION
    forward = _FORWARD.search(page)
    return _obstacle_at(forward[1]) if forward else None


def _obstacle_at(address: str) -> Obstacle | None:
    """Return the obstacle that a host or path is named after."""
    if _CONFIRMATION_ADDRESS.search(address):
        return Obstacle.CONFIRMATION
    return Obstacle.LOGIN if _LOGIN_ADDRESS.search(address) else None


def _place_of(url: Url) -> str:
    """Return the path, without the slash that a server may add. A page stays the same under HTTPS or `www`."""
    return url.path.rstrip("/") or url.host.removeprefix("www.")


def _title_of(page: str) -> str:
    return summary_of(page.encode(errors="replace"), "")
