"""Tell users what a torrent's HTTP trackers have answered, which aria2 keeps to itself. UDP trackers bypass the gateway."""

import re
import zlib
from contextlib import suppress
from typing import NamedTuple

from ariacluster.credential_detection import redact_message
from ariacluster.domain.url_parser import has_token, split
from ariacluster.messages import message
from ariacluster_node.aria2.document_file import GZIP
from ariacluster_node.gateway.aria2_responses import MAX_ANNOUNCE_BYTES
from ariacluster_node.gateway.errors import GatewayError

MAX_WORDS_CHARS = 200
"""The most characters of a tracker's text that users see. It travels in every status report."""

_TEXT = re.compile(rb"(14:failure reason|15:warning message)([0-9]{1,7}):")
"""Matches the start of a text in a tracker's answer (BEP 3). Parsing a whole answer could block the event loop."""

_POSSIBLE_KEY = re.compile(r"[A-Za-z0-9]{6,}")


class _Answer(NamedTuple):
    is_accepted: bool
    has_words: bool
    """Whether the tracker itself has said something, unlike one that is down."""
    message: str = ""


class TrackerAnswers:
    """The latest answer of each tracker of one download."""

    def __init__(self) -> None:
        self._answers: dict[str, _Answer] = {}

    def record(self, link: str, outcome: bytes | GatewayError) -> None:
        """Record the body with which the tracker at `link` has answered an announce, or the error of that request."""
        host, error = split(link).host, outcome if isinstance(outcome, GatewayError) else None
        body = _decompress(outcome.body if isinstance(outcome, GatewayError) else outcome)
        if found := _TEXT.search(body):
            words = _printable(body[found.end() :][: int(found[2])], link)
            is_accepted = not error and b"14:failure reason" not in body
            self._answers[link] = _Answer(is_accepted, True, message("tracker.says", host=host, words=words))
        elif error or not body.startswith(b"d"):
            reason = redact_message(error.message) if error else "failure.response"
            self._answers[link] = _Answer(False, False, message("tracker.fails", host=host, error=reason))
        else:
            self._answers[link] = _Answer(True, False)

    def describe(self, *, needs_peers: bool, has_udp_tracker: bool) -> str:
        """Return the message for users; empty if there is nothing to worry about.

        Public torrents list many dead trackers. So a failure counts only if no other tracker works, as far as that is known.
        """
        answers = self._answers.values()
        if accepted := [answer for answer in answers if answer.is_accepted]:
            return next((answer.message for answer in accepted if answer.message), "")
        if not answers or (has_udp_tracker and not needs_peers):
            return ""
        clearest = max(answers, key=lambda answer: answer.has_words)
        return clearest.message if clearest.has_words or needs_peers else ""


def _decompress(body: bytes) -> bytes:
    with suppress(zlib.error):
        if body.startswith(GZIP):
            return zlib.decompressobj(wbits=31).decompress(body, MAX_ANNOUNCE_BYTES)
    return body


def _printable(words: bytes, link: str) -> str:
    """Return a tracker's text as one short line, without the passkey in its `link`, which some trackers repeat."""
    url = split(link)
    keys = set(_POSSIBLE_KEY.findall(f"{url.login} {url.path} {url.query}".lower())) - {"announce", "passkey"}
    # More is read than shown, because a passkey that was cut in two would not be recognized.
    text = redact_message(words[: 8 * MAX_WORDS_CHARS].decode(errors="replace"))
    text = _POSSIBLE_KEY.sub(lambda run: "***" if run[0].lower() in keys or has_token(run[0]) else run[0], text)
    return "".join(char if char.isprintable() else " " for char in text[:MAX_WORDS_CHARS]).strip()
