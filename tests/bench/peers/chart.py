"""The chart of a run: one bar for each comparison, to the right if we win and to the left if we lose."""

import math
from collections.abc import Sequence
from html import escape

from .results import Row, Unit

WIDTH = 400
"""In pixels, like all lengths here. A phone shows this at nearly its full size."""

MARGIN, HEAD_HEIGHT, ROW_HEIGHT, BAR_HEIGHT, GAP = 12, 36, 48, 16, 6
MIDDLE = WIDTH // 2
LONGEST_BAR = MIDDLE - MARGIN

WORDS: dict[Unit, dict[str, str]] = {
    "s": {"won": "faster than", "lost": "slower than"},
    "s of CPU": {"won": "less than", "lost": "more than"},
    "MB": {"won": "less than", "lost": "more than"},
}

# The chart has its own background, because a page may be dark while the system is light.
STYLE = """<style>
text { font: 14px system-ui, sans-serif; fill: #1f2328 }
.note { font-size: 13px; fill: #59636e } .head { font-weight: 600 }
.paper { fill: #fff; stroke: #d1d9e0 } .won { fill: #0969da } .lost { fill: #bc4c00 } .tie { fill: #59636e }
@media (prefers-color-scheme: dark) {
text { fill: #e6edf3 } .note, .tie { fill: #9ea7b3 }
.paper { fill: #161b22; stroke: #3d444d } .won { fill: #58a6ff } .lost { fill: #f0883e }
}
</style>"""


def chart(rows: Sequence[Row]) -> str:
    """Return the SVG, with our best result first. The scale is logarithmic, so half and double are equally long."""
    height = HEAD_HEIGHT + len(rows) * ROW_HEIGHT + MARGIN
    scale = LONGEST_BAR / math.log(max(2, *(row.factor for row in rows)))
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" viewBox="0 0 {WIDTH} {height}">',
        "<title>Aria Cluster compared with other programs</title>",
        STYLE,
        f'<rect class="paper" x="0.5" y="0.5" width="{WIDTH - 1}" height="{height - 1}" rx="6"/>',
        _text("← Others are better", MARGIN, 24, "start", "head lost"),
        _text("Aria Cluster is better →", WIDTH - MARGIN, 24, "end", "head won"),
    ]
    for number, row in enumerate(sorted(rows, key=lambda row: row.ours / row.theirs)):
        lines += _bar(row, HEAD_HEIGHT + number * ROW_HEIGHT, scale)
    return "\n".join([*lines, "</svg>\n"])


def _bar(row: Row, top: int, scale: float) -> list[str]:
    """Return a row's name, its bar, and its factor on the other side of the middle."""
    length = max(2, round(scale * math.log(row.factor)))
    if row.outcome == "tie":
        verdict = f"about equal to {row.peer}"
    else:
        verdict = f"{row.factor:.1f}× {WORDS[row.unit][row.outcome]} {row.peer}"
    if row.ours <= row.theirs:
        left, note = MIDDLE, _text(verdict, MIDDLE - GAP, top + 37, "end", "note")
    else:
        left, note = MIDDLE - length, _text(verdict, MIDDLE + GAP, top + 37, "start", "note")
    return [
        _text(row.what, MIDDLE, top + 18, "middle", "name"),
        f'<rect class="{row.outcome}" x="{left}" y="{top + 24}" width="{length}" height="{BAR_HEIGHT}" rx="2"/>',
        note,
    ]


def _text(text: str, x: int, y: int, anchor: str, classes: str) -> str:
    return f'<text class="{classes}" x="{x}" y="{y}" text-anchor="{anchor}">{escape(text)}</text>'
