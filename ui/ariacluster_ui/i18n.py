"""Translate texts into the language of each browser. The texts are in `ariacluster/lang`, with those of the nodes."""

from contextvars import ContextVar
from typing import Any

from starlette.requests import HTTPConnection
from starlette.types import ASGIApp, Receive, Scope, Send

from ariacluster.messages import ENGLISH, LANGUAGE_COOKIE, choose_language, fill, languages, texts, to_text

TEXTS = {code: texts(code) for code in languages()}
"""All texts, by language code and then by key: `TEXTS["de"]["nav.nodes"]`."""

language: ContextVar[str] = ContextVar("language", default=ENGLISH)
"""The language of the browser whose request or event is being handled. Tasks and timers that it starts inherit it."""


def t(key: str, /, **values: Any) -> str:
    """Return the text of `key` in the visitor's language, with its placeholders replaced by the values."""
    return fill(key, values, language.get())


def translate(message: str) -> str:
    """Turn a node's message, which is a code with values, into a sentence in the visitor's language."""
    return to_text(message, language.get()).replace("`", "")


class LanguageMiddleware:
    """Set the context variable `language` for every request and WebSocket, from a cookie or `Accept-Language`."""

    def __init__(self, app: ASGIApp) -> None:
        self._app = app

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] in ("http", "websocket"):
            connection = HTTPConnection(scope)
            accepted = connection.headers.get("accept-language", "")
            language.set(choose_language(connection.cookies.get(LANGUAGE_COOKIE, ""), accepted))
        await self._app(scope, receive, send)
