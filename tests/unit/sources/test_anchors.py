"""The links in HTML. `test_lister.py` has the pages of real servers."""

import pytest

from ariacluster.domain.errors import ListingFailed
from ariacluster_node.sources import anchors
from ariacluster_node.sources.anchors import MAX_TAG_CHARS, anchors_in

PAGE = (
    b"<!-- <a href=comment> --><script>'<a href=script>'</script><pre>"
    b'<a href="a?x=1&copy=2&amp;y=3" href=second><b>A</b> &amp; B</a>     01-Jan-2024 10:00     1234\r\n'
    b"<A HREF=caf\xe9 REL='Next nofollow'>caf\xe9</A></pre>"
)


async def links_in(page: bytes) -> list[tuple[str, str, int | None, bool]]:
    return [(anchor.href, anchor.text, anchor.size, anchor.is_next) async for anchor in anchors_in(page)]


async def test_links_are_the_same_wherever_the_page_is_split(monkeypatch: pytest.MonkeyPatch) -> None:
    for size in range(1, len(PAGE) + 1):
        monkeypatch.setattr(anchors, "CHUNK_CHARS", size)
        assert await links_in(PAGE) == [
            ("a?x=1&copy=2&y=3", "A & B", 1234, False),
            ("caf\udce9", "caf\udce9", None, True),
        ]


@pytest.mark.parametrize("page", [b"<a " + b"b=c " * MAX_TAG_CHARS, b"&#" + b"1" * 5_000 + b";"], ids=["tag", "number"])
async def test_page_that_the_parser_cannot_take_is_refused(page: bytes) -> None:
    with pytest.raises(ListingFailed):
        await links_in(page)


async def test_long_script_and_long_text_are_passed() -> None:
    filler = b"x" * 3 * MAX_TAG_CHARS
    assert await links_in(b"<script>%b</script>%b<a href=a>A</a>" % (filler, filler)) == [("a", "A", None, False)]
