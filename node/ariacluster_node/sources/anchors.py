"""Find the links in the HTML of an index page."""

import re
import string
from collections import deque
from collections.abc import AsyncIterator
from html.parser import HTMLParser
from typing import NamedTuple

from ariacluster.domain.errors import ListingFailed
from ariacluster_node.system.concurrency import in_turns

MAX_TEXT_CHARS = 2_048
"""The characters that are kept of the text in a link, and of that after it."""

MAX_TAG_PARTS = 250_000
"""The most spaces, quotes and slashes in one tag. The parser reads a tag in one step, which must not hold up the node."""

_CHUNK = re.compile(r".{1,16384}[#\w]{0,33};?", re.DOTALL)
"""Matches as much as the parser reads in a few milliseconds. It doesn't end within a character reference."""

_PLAIN_AMPERSAND = re.compile(r"&(?!#?\w{1,32};)")
"""Matches an `&` that a server hasn't escaped. The parser would read the link `a&copy.txt` as `a©.txt`."""

_NGINX_SIZE = re.compile(r" +\d\d-\w{3}-\d{4} \d\d:\d\d +(\d{1,18})\r?\n", re.ASCII)
"""Matches the date and size that follow a link in nginx's index pages."""

_FRAME = frozenset({"address", "footer", "header", "nav"})
_BOUNDARIES = _FRAME | {"hr", "p", "pre", "table", "ul"}


class Anchor(NamedTuple):
    """An HTML tag with an `href`, and its position on the page."""

    tag: str
    """The tag's name: `a`, `base` or `link`."""
    href: str
    text: str
    """The link's visible text, without the tags in it, such as an icon."""
    size: int | None
    """The file's size in bytes, if it follows the link as in nginx's index pages."""
    is_next: bool
    """Whether the tag has `rel="next"`."""
    section: int
    """A number that identifies the part of the page with the link. It grows at the start and end of each list, table and
    paragraph."""
    is_in_table: bool
    """Whether the link is in a `table` or `pre`, in which web servers list files."""
    is_in_frame: bool
    """Whether the link is in the header, footer or menu of the page."""


async def anchors_in(body: bytes) -> AsyncIterator[Anchor]:
    """Yield the links of an HTML page in their order, except those in comments and scripts. Raises `ListingFailed`."""
    parser, page = _Parser(), body.decode(errors="surrogateescape")
    async for chunk in in_turns(_CHUNK.finditer(page)):
        parser.feed_chunk(_PLAIN_AMPERSAND.sub("&amp;", chunk[0]))
        while len(parser.anchors) > 1:  # The text and size of the last link may be in the next chunk.
            yield parser.anchors.popleft()
    parser.close()
    for anchor in parser.anchors:
        yield anchor


class _Parser(HTMLParser):
    """Collects the links of a page in `anchors`."""

    def __init__(self) -> None:
        super().__init__()
        self.anchors: deque[Anchor] = deque()
        self._section = 0
        self._frame_depth = 0
        self._is_in_table = False
        self._is_in_script = False
        self._waiting_parts = 0
        """The spaces, quotes and slashes that were fed since the parser last got further."""
        self._in_link: str | None = None
        """The text of the last link so far; None after its end."""
        self._after_link: str | None = None
        """The text since the end of the last link; None once another tag has followed."""

    def feed_chunk(self, chunk: str) -> None:
        """Parse the next part of the page. Raises `ListingFailed` if a tag has too many parts."""
        before = self.getpos()
        self.feed(chunk)
        if self.getpos() != before or self._is_in_script:
            self._waiting_parts = 0
            return
        self._waiting_parts += sum(map(chunk.count, f"{string.whitespace}\"'/"))
        if self._waiting_parts > MAX_TAG_PARTS:
            raise ListingFailed("listing.too_large")

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        self._pass(tag, is_start=True)
        if tag not in ("a", "base", "link"):
            return
        fields = dict(reversed(attrs))  # Of repeated attributes, the first counts.
        if (href := fields.get("href")) is not None:
            is_next = "next" in (fields.get("rel") or "").lower().split()
            place = self._section, self._is_in_table, self._frame_depth > 0
            self.anchors.append(Anchor(tag, href.strip(string.whitespace), "", None, is_next, *place))
        self._in_link = "" if tag == "a" and href is not None else None

    def handle_endtag(self, tag: str) -> None:
        self._pass(tag, is_start=False)
        if tag == "a" and self._in_link is not None:
            self._in_link, self._after_link = None, ""

    def handle_data(self, data: str) -> None:
        if self._in_link is not None and len(self._in_link) < MAX_TEXT_CHARS:
            self._in_link = (self._in_link + data)[:MAX_TEXT_CHARS]
            self.anchors[-1] = self.anchors[-1]._replace(text=self._in_link.strip())
        elif self._after_link is not None:
            self._after_link = (self._after_link + data)[:MAX_TEXT_CHARS]
            if size := _NGINX_SIZE.match(self._after_link):
                self.anchors[-1] = self.anchors[-1]._replace(size=int(size[1]))

    def _pass(self, tag: str, *, is_start: bool) -> None:
        """Note the place on the page that begins or ends with this tag."""
        self._after_link = None
        self._is_in_script = is_start and tag in ("script", "style")
        if tag in _BOUNDARIES:
            self._section += 1
        if tag in ("pre", "table"):
            self._is_in_table = is_start
        elif tag in _FRAME:
            self._frame_depth = max(self._frame_depth + (1 if is_start else -1), 0)
