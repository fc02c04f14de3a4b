"""Runs the transcripts (`*.txt`) and compares their output. `GOLDEN_UPDATE=1` updates them instead."""

import os
from pathlib import Path

import pytest

from .stage import Stage

HERE = Path(__file__).parent
TRANSCRIPTS = sorted(HERE.glob("*.txt"))


def perform(text: str) -> str:
    """Return the transcript with its titles, comments and commands, and freshly generated output."""
    stage, lines, answering = Stage(), list[str](), False
    for line in text.splitlines():
        if line.startswith(">"):
            lines += [line, *stage.play(line[1:])]
            answering = True
        elif not line or line.startswith("#"):
            lines.append(line)
            answering = False
        elif not answering:
            raise AssertionError(f"neither command (>), comment (#) nor output: {line!r}")
    return "\n".join(lines) + "\n"


@pytest.mark.parametrize("path", TRANSCRIPTS, ids=lambda path: path.stem)
def test_transcript(path: Path) -> None:
    text = path.read_text("utf-8")
    played = perform(text)
    if os.environ.get("GOLDEN_UPDATE"):
        path.write_text(played, "utf-8")
    else:
        assert played == text, (
            "the output differs; to accept it, run GOLDEN_UPDATE=1 pytest tests/simulations/scenarios"
        )


def test_transcripts_exist() -> None:
    assert len(TRANSCRIPTS) >= 10


def test_wrong_output_is_detected() -> None:
    right = "# one\n> node a\n> submit iso\niso: pending\n"
    assert perform(right) == right
    assert perform(right.replace("pending", "completed")) == right
    assert perform("> node a\n> submit iso\n") == "> node a\n> submit iso\niso: pending\n"
    with pytest.raises(AssertionError, match="neither"):
        perform("> node a\n\na stray line\n")
