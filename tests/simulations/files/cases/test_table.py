"""Each case of `table.txt` ends as it says, for a file and for a folder, whichever node downloads."""

from collections.abc import Iterator

import pytest

from .rounds import CaseRound
from .table import FILE, FOLDER, Case, read_cases


def _runs() -> Iterator[object]:
    for number, case in enumerate(read_cases()):
        # CI runs one kind on the target and the other on a third node. They swap from case to case.
        in_ci = (case.downloaders[0], case.downloaders[-1])
        for kind, quick in zip((FILE, FOLDER), in_ci[::-1] if number % 2 else in_ci, strict=True):
            for downloader in case.downloaders:
                run = f"{kind}-{downloader}"
                marks = [] if downloader == quick else [pytest.mark.slow]
                yield pytest.param(case, kind, downloader, id=f"{case.name.replace(' ', '_')}-{run}", marks=marks)


@pytest.mark.parametrize(("case", "kind", "downloader"), list(_runs()))
def test_case_ends_as_the_table_says(case: Case, kind: str, downloader: str) -> None:
    played = CaseRound(case, kind, downloader)
    try:
        played.play()
    finally:
        # Pytest shows this if the case fails.
        print("\n".join(played.timeline))  # noqa: T201
