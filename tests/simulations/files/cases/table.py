"""Read `table.txt`, whose first lines explain the format."""

import re
from pathlib import Path
from typing import NamedTuple

NODES = "abc"
FILE, FOLDER = "file", "folder"


class Line(NamedTuple):
    """Steps such as `move b --from a`, and what must be true after them."""

    steps: list[str]
    outcome: str
    """Empty if the case simply goes on with its next line."""

    def outcome_for(self, kind: str) -> str:
        by_kind = dict(re.findall(rf"({FILE}|{FOLDER}): ([^|]+)", self.outcome))
        return by_kind[kind].strip() if by_kind else self.outcome


class Case(NamedTuple):
    name: str
    downloaders: list[str]
    lines: list[Line]


def read_cases() -> list[Case]:
    cases: list[Case] = []
    for text in Path(__file__).with_name("table.txt").read_text(encoding="utf-8").splitlines():
        if text.startswith(" "):
            steps, _, outcome = text.partition("=>")
            cases[-1].lines.append(Line([step.strip() for step in steps.split(";")], outcome.strip()))
        elif text and not text.startswith("#"):
            name, _, downloaders = text.removesuffix(")").partition(" (downloaded by ")
            cases.append(Case(name, downloaders.split() or list(NODES), []))
    return cases
