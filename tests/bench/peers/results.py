"""The results of one run, and their tables in the README and on the page of the benchmarks."""

import re
from collections.abc import Mapping, Sequence
from typing import Literal

import msgspec

Unit = Literal["s", "s of CPU", "MB"]

TIE = 1.1
"""Two results count as equal if they differ by less than this factor, because runs differ as much."""


class Row(msgspec.Struct, frozen=True, kw_only=True):
    """One comparison with another program. Less is better in every unit."""

    what: str
    """The case, in words that fit on one line of the chart."""
    peer: str
    ours: float
    theirs: float
    unit: Unit = "s"
    is_in_readme: bool = False

    @property
    def factor(self) -> float:
        """The worse result, divided by the better one."""
        return max(self.ours, self.theirs) / min(self.ours, self.theirs)

    @property
    def outcome(self) -> Literal["won", "lost", "tie"]:
        """The outcome for Aria Cluster."""
        if self.factor < TIE:
            return "tie"
        return "won" if self.ours < self.theirs else "lost"


def table(rows: Sequence[Row], heading: str) -> str:
    """Return the rows in Markdown, with the better result of each in bold."""
    lines = [f"| {heading} | Aria Cluster | Others |", "|---|---|---|"]
    for row in rows:
        ours = _amount(row.ours, row.unit, is_bold=row.outcome == "won")
        theirs = _amount(row.theirs, row.unit, is_bold=row.outcome == "lost")
        lines.append(f"| {row.what} | {ours} | {row.peer}: {theirs} |")
    return "\n".join(lines)


def failover_table(results: Mapping[str, str]) -> str:
    """Return the results of the failover in Markdown."""
    rows = (f"| {what} | {amount} |" for what, amount in results.items())
    return "\n".join(["| One of three nodes fails | Result |", "|---|---|", *rows])


def replace_generated(page: str, marker: str, text: str) -> str:
    """Return the page with `text` between the two markers of this name."""
    begin, end = f"<!--{marker}-->", f"<!--/{marker}-->"
    changed, count = re.subn(f"{begin}\n.*?{end}", lambda _: f"{begin}\n\n{text}\n\n{end}", page, flags=re.DOTALL)
    assert count == 1, f"the page needs {begin} and {end} once"
    return changed


def _amount(value: float, unit: Unit, *, is_bold: bool) -> str:
    text = f"{value:.1f} {unit}" if value < 20 else f"{value:.0f} {unit}"
    return f"**{text}**" if is_bold else text
