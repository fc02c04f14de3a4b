"""Each case of `table.txt` ends as it says, for a file and for a folder, whichever node downloads."""

from collections.abc import Iterator

import pytest

from tests.file_simulation.timeline import Broken

from .rounds import CaseRound
from .table import FILE, FOLDER, Case, read_cases

KNOWN_FAILURES = {
    "copy while delivering": "file-b file-c",
    "edit before the download, to none": "folder-a folder-b folder-c",
    "edit while delivering, to none and back": "folder-b folder-c",
    "edit after completion, to none and back": "folder-a folder-b folder-c",
    "cancel the delivery to a later target": "folder-a folder-b folder-c",
    "two copies include a target that sleeps at first": "file-b file-c folder-b folder-c",
    "copies lowered before the download": "folder-b folder-c",
}
"""By case, the runs that don't yet end as the table says, each as kind and downloader."""


def _runs() -> Iterator[object]:
    for case in read_cases():
        for kind in (FILE, FOLDER):
            for downloader in case.downloaders:
                run = f"{kind}-{downloader}"
                # The target and a third node are enough for CI.
                marks = [pytest.mark.slow] if downloader in case.downloaders[1:-1] else []
                if run in KNOWN_FAILURES.get(case.name, "").split():
                    marks.append(pytest.mark.xfail(raises=Broken, strict=True))
                yield pytest.param(case, kind, downloader, id=f"{case.name.replace(' ', '_')}-{run}", marks=marks)


@pytest.mark.parametrize(("case", "kind", "downloader"), list(_runs()))
def test_case_ends_as_the_table_says(case: Case, kind: str, downloader: str) -> None:
    played = CaseRound(case, kind, downloader)
    try:
        played.play()
    finally:
        # Pytest shows this if the case fails.
        print("\n".join(played.timeline))  # noqa: T201
