"""Find the links in the HTML of an index page, in linear time."""

import html
import re
from collections.abc import AsyncIterator
from typing import NamedTuple

from ariacluster_node.system.concurrency import in_turns

MAX_TEXT_BYTES = 2_048
"""The most bytes of a link's content that are searched for its text. Icons in SVG may come before the text."""

# HTML is split with a regex whose matches each take bounded time. `html.parser` takes quadratic time for some pages,
# and is several times slower for all.
_TOKEN = re.compile(
    rb"""<(?P<tag>a|base|link)\s(?P<attributes>(?:
            [^<>=]{1,16384}+ | =\s{0,99}+(?:"[^"]{0,16384}+"|'[^']{0,16384}+'|(?!["'])[^\s<>]{0,16384}+)
        ){1,48}+)>
        (?:(?P<text>[^<]{0,1024}+)</a>
            (?:\ {1,99}+\d\d-\w{3}-\d{4}\ \d\d:\d\d\ {1,99}+(?P<size>\d{1,18})\r?\n)?  # nginx
        )?
    | <(?P<boundary>/?(?:address|footer|header|nav|pre|table|ul|hr|p))(?=[\s/>])
    | (?P<skipped><!--(?!-?>)|<script\b) | .[^<]{0,65536}+""",
    re.IGNORECASE | re.VERBOSE | re.DOTALL,
)
_HREF = re.compile(rb"""(?:^|\s)href\s*+=\s*+(?:"([^"]*+)"|'([^']*+)'|(\S++))""", re.IGNORECASE)
_REL_NEXT = re.compile(rb"""(?:^|\s)rel\s*+=\s*+(?:["'][\w ]{0,99}?)?\bnext\b""", re.IGNORECASE)
_ENTITY = re.compile(r"&#?\w{1,32};")
"""Matches an HTML entity in an attribute. The semicolon is required, because `&copy` without it is part of a query there."""
_END_OF_ANCHOR = re.compile(rb"</?a[\s>]", re.IGNORECASE)
_TAG = re.compile(rb"<[^<>]*+>?")

_FRAME = (b"address", b"footer", b"header", b"nav")


class Anchor(NamedTuple):
    """An HTML tag with an `href`, and its position on the page."""

    tag: bytes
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
    """Yield the links of an HTML page in their order, except those in comments and scripts."""
    skip_to = b""
    section = frame_depth = 0
    is_in_table = False
    async for token in in_turns(_TOKEN.finditer(body)):
        if skip_to:
            if skip_to in token[0].lower():
                skip_to = b""
        elif token["skipped"]:
            skip_to = b"-->" if token[0] == b"<!--" else b"</script"
        elif token["boundary"]:
            boundary = token["boundary"].lower()
            section += 1
            if boundary.removeprefix(b"/") in (b"pre", b"table"):
                is_in_table = not boundary.startswith(b"/")
            elif boundary in _FRAME:
                frame_depth += 1
            elif boundary[1:] in _FRAME:
                frame_depth = max(frame_depth - 1, 0)
        elif token["attributes"] and (found := _HREF.search(token["attributes"])):
            href = b"".join(found.groups(b"")).strip().decode(errors="surrogateescape")
            yield Anchor(
                tag=token["tag"].lower(),
                href=_ENTITY.sub(lambda entity: html.unescape(entity[0]), href),
                text=_text_of(token),
                size=int(token["size"]) if token["size"] else None,
                is_next=bool(_REL_NEXT.search(token["attributes"])),
                section=section,
                is_in_table=is_in_table,
                is_in_frame=frame_depth > 0,
            )


def _text_of(token: re.Match[bytes]) -> str:
    if (text := token["text"]) is None:
        start = token.end()
        end = _END_OF_ANCHOR.search(token.string, start, start + MAX_TEXT_BYTES)
        text = _TAG.sub(b"", token.string[start : end.start() if end else start + MAX_TEXT_BYTES])
    return html.unescape(text.decode(errors="surrogateescape")).strip()
