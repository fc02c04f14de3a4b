"""Each case of `table.txt` ends as it says, for a file and for a folder, whichever node downloads."""

from collections.abc import Iterator

import pytest

from .rounds import CaseRound
from .table import FILE, FOLDER, Case, read_cases


def _runs() -> Iterator[object]:
    for case in read_cases():
        for kind in (FILE, FOLDER):
            for downloader in case.downloaders:
                run = f"{kind}-{downloader}"
                # The target and a third node are enough for CI.
                marks = [pytest.mark.slow] if downloader in case.downloaders[1:-1] else []
                yield pytest.param(case, kind, downloader, id=f"{case.name.replace(' ', '_')}-{run}", marks=marks)


@pytest.mark.parametrize(("case", "kind", "downloader"), list(_runs()))
def test_case_ends_as_the_table_says(case: Case, kind: str, downloader: str) -> None:
    played = CaseRound(case, kind, downloader)
    try:
        played.play()
    finally:
        # Pytest shows this if the case fails.
        print("\n".join(played.timeline))  # noqa: T201
