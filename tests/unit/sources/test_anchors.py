"""The links in HTML. `test_lister.py` has the pages of real servers."""

import pytest

from ariacluster.domain.errors import ListingFailed
from ariacluster_node.sources.anchors import MAX_TAG_PARTS, anchors_in

PAGE = (
    b"<!-- <a href=comment> --><script>'<a href=script>'</script><pre>"
    b'<a href="a&reg_1?x=1&copy=2&amp;y=3" href=second><b>A</b> &amp; B</a>     01-Jan-2024 10:00     1234\r\n'
    b"<A HREF=caf\xe9 REL='Next nofollow'>caf\xe9</A></pre>"
)


async def links_in(page: bytes) -> list[tuple[str, str, int | None, bool]]:
    return [(anchor.href, anchor.text, anchor.size, anchor.is_next) async for anchor in anchors_in(page)]


async def test_links_are_the_same_wherever_the_page_is_split() -> None:
    expected = [("a&reg_1?x=1&copy=2&y=3", "A & B", 1234, False), ("caf\udce9", "caf\udce9", None, True)]
    for first_part in range(len(PAGE)):
        assert await links_in(b" " * (16_384 - first_part) + PAGE) == expected


async def test_tag_with_endless_attributes_is_refused() -> None:
    with pytest.raises(ListingFailed):
        await links_in(b"<a " + b"b=c " * 3 * MAX_TAG_PARTS)


@pytest.mark.parametrize(
    "start",
    [
        b"<script>%b</script>" % (b"x " * 1_000_000),
        b'<img src="data:,%b">' % (b"x" * 2_000_000),
        b"&#%b;" % (b"1" * 5_000),
    ],
    ids=["script", "picture", "number"],
)
async def test_long_parts_before_a_link_are_passed(start: bytes) -> None:
    assert await links_in(start + b"<a href=a>A</a>") == [("a", "A", None, False)]
