"""Read shell commands from the documentation, so that tests run them as they are written."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[3]

EXAMPLE = re.compile(r"```sh\n([^`]*)```\s+```text\n(.*?)```", re.DOTALL)

VARYING = re.compile(
    r"/home/you|/[\w/.-]+/hosts/\w+|\b(nas|laptop|workstation|pi|node\d|[0-9a-f]{8,})\b|\*\*\*[\w-]+|just now|\d+ s ago"
    r"|\d[\d.]*( [kMGT]?B)?"
)
"""The parts of an output that differ between runs: home folders, names of nodes, ids, secrets, ages, numbers and sizes."""


def blocks_of(page: str, language: str, heading: str = "") -> list[str]:
    """Return the texts of a page's code blocks in this language; with a `heading`, only those of that section."""
    text = (ROOT / page).read_text("utf-8")
    if heading:
        text = text.split(f"# {heading}\n")[1].partition("\n## ")[0]
    return re.findall(rf"```{language}\n(.*?)```", text, re.DOTALL)


def commands_of(page: str, heading: str = "") -> list[str]:
    """Return the commands in the `sh` blocks of a page, in order and without comments."""
    return _split("".join(blocks_of(page, "sh", heading)))


def outputs_of(page: str) -> dict[str, str]:
    """Return the sample outputs by command. A `text` block right after an `sh` block belongs to its last command."""
    return {_split(commands)[-1]: output for commands, output in EXAMPLE.findall((ROOT / page).read_text("utf-8"))}


def missing_lines(sample: str, output: str) -> list[str]:
    """Return the lines of a sample that the real output lacks. A line with only `…` stands for any others."""
    output = _normalize(output)
    return [line for line in sample.splitlines() if line.strip() != "…" and _normalize(line) not in output]


def _normalize(text: str) -> str:
    return "".join(VARYING.sub("*", text).split())


def _split(block: str) -> list[str]:
    lines = block.replace("\\\n", "").replace("|\n", "|").splitlines()
    return [command for line in lines if (command := re.sub(r"(^|\s)# .*", "", line).strip())]
